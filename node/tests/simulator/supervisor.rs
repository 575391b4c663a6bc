//! What keeps a job's processes running, on any platform.

use tiderace_base::error::Code;

use crate::deployment::Deployment;
use crate::machine::process;
use crate::machine::scheduler::{self, Event, ProcessId};
use crate::trace;

/// The longest wait before a process is started again, µs.
pub const RESTART_US_MAX: u64 = 150_000;
pub const START_US_MAX: u64 = 3_000;
/// The errors by which a job may report a full disk, a failed sync or a lost reply.
const FAULT_CODES: [Code; 7] = [
    Code::CheckpointFailed,
    Code::RaftFailed,
    Code::SavepointFailed,
    Code::StateUnavailable,
    Code::SinkUnavailable,
    Code::SinkPoisoned,
    Code::WorkDirectory,
];

/// Starts a job's processes, judges how they end, and starts them again.
pub trait Supervisor: Sized {
    fn hosts(&mut self) -> &mut Hosts;

    /// Starts a job of which no process runs.
    fn launch(&mut self, deployment: &Deployment);

    /// Does all that is due. Returns when the next thing is, µs.
    fn advance(&mut self) -> u64;

    /// Kills a process, which is started again later.
    fn kill(&mut self, host: usize);

    /// Kills all processes, until the next launch.
    fn kill_all(&mut self);

    /// A host has an empty volume from now on.
    fn note_new_volume(&mut self, _host: usize) {}

    fn host_of(&self, process: ProcessId) -> Option<usize>;

    /// Whether the job goes on after a power loss of one host, without a new launch.
    fn outlasts_one_host(&self) -> bool;

    /// Whether any worker has ended its part.
    fn is_ending(&self) -> bool;

    fn has_finished(&self) -> bool;

    fn was_refused(&self) -> bool {
        false
    }

    /// Lets the job run until `holds` does, for at most `timeout_us`; returns whether it does.
    fn run_until(&mut self, timeout_us: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline_us = scheduler::now_us() + timeout_us;
        loop {
            let due_us = self.advance();
            if holds(self) || scheduler::now_us() >= deadline_us {
                return holds(self);
            }
            scheduler::wait(Some(Event::Director), due_us.min(deadline_us));
        }
    }
}

/// The condition of the hosts.
#[derive(Default)]
pub struct Hosts {
    pub clock_skew_us_max: u64,
    /// A host whose next processes have a clock that is this far ahead.
    pub wrong_clock: Option<(usize, i64)>,
    /// The errors that any process may end with, because of a fault of others.
    pub tolerated: Vec<Code>,
    /// A host on which no process starts.
    pub lost: Option<usize>,
}

impl Hosts {
    pub fn spawn(&self, host: usize, role: &str, main: impl FnOnce() + Send + 'static) -> ProcessId {
        let skew_us = scheduler::random(|random| random.within(0..=self.clock_skew_us_max)) as i64;
        let skew_us = self.wrong_clock.filter(|(wrong, _)| *wrong == host).map_or(skew_us, |(_, skew_us)| skew_us);
        let id = process::spawn(host, skew_us, move || {
            main();
            scheduler::wake(Event::Director, 1);
        });

        trace::note(format_args!("start process {id}, {role}"));
        id
    }

    /// Whether a process may end with this error.
    pub fn tolerates(&self, code: Code, has_seen_fault: bool) -> bool {
        // It has abandoned a thread on a stalled disk.
        code == Code::RunInterrupted || self.tolerated.contains(&code) || has_seen_fault && FAULT_CODES.contains(&code)
    }
}

pub fn kill(id: ProcessId) {
    trace::count("kills");
    trace::note(format_args!("kill process {id}"));
    process::kill(id, scheduler::random(|random| random.one_in(2)));
}

/// A random time within this delay from now.
pub fn after_us(delay_us_max: u64) -> u64 {
    scheduler::now_us() + scheduler::random(|random| random.within(0..=delay_us_max))
}
