//! Keeps a job running: starts its processes, judges how they end, and starts them again.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tiderace_base::error::{Code, Result};
use tiderace_runner::group::Pem;

use crate::machine::process;
use crate::machine::scheduler::{self, Event, ProcessId};
use crate::programs::{self, CHECKPOINTS, Deployment, Epoch, Exit, Launch};
use crate::trace::{self, Promise};

/// The longest wait before a process is started again, µs.
const RESTART_US_MAX: u64 = 150_000;
const START_US_MAX: u64 = 3_000;
/// The errors by which a job may report a full disk, a failed sync or a lost reply.
const FAULT_CODES: [Code; 6] = [
    Code::CheckpointFailed,
    Code::RaftFailed,
    Code::SavepointFailed,
    Code::StateUnavailable,
    Code::SinkUnavailable,
    Code::SinkPoisoned,
];

/// What is to run.
#[derive(Clone)]
pub enum Order {
    /// A job, on whatever checkpoint there is.
    Prepare(Deployment),
    /// A job that needs no preparation.
    Run(Arc<Launch>),
    Savepoint {
        from: PathBuf,
        to: PathBuf,
    },
}

/// The place of one process: first of the one that prepares, then of each worker.
enum Slot {
    Starting { at_us: u64 },
    Running { id: ProcessId, exit: Arc<Mutex<Option<Result<Exit>>>> },
    Finished,
    Stopped,
    Refused,
}

pub struct Supervisor {
    clock_skew_us_max: u64,
    /// A host whose next processes have a clock that is this far ahead.
    pub wrong_clock: Option<(usize, i64)>,
    /// The errors that any process may end with, because of a fault of others.
    pub tolerated: Vec<Code>,
    /// A host on which no process starts.
    pub lost_host: Option<usize>,
    order: Option<Order>,
    /// Set once the order is prepared.
    pub launch: Option<Arc<Launch>>,
    checkpoints_at_launch: u64,
    epoch: Epoch,
    slots: Vec<Slot>,
    /// Workers whose job has ended, and that stay in their group.
    lingering: Vec<ProcessId>,
    must_stop: Arc<AtomicBool>,
}

impl Supervisor {
    pub fn new(clock_skew_us_max: u64) -> Self {
        let epoch = Epoch { number: 0, certificates: Pem::generate().unwrap() };
        Self {
            clock_skew_us_max,
            wrong_clock: None,
            tolerated: Vec::new(),
            lost_host: None,
            order: None,
            launch: None,
            checkpoints_at_launch: 0,
            epoch,
            slots: Vec::new(),
            lingering: Vec::new(),
            must_stop: Arc::default(),
        }
    }

    /// Kills what runs, and carries out the order.
    pub fn start(&mut self, order: Order) {
        self.kill_all();
        self.launch = None;
        self.slots = vec![Slot::Starting { at_us: 0 }];
        self.must_stop = Arc::default();
        if let Order::Run(launch) = self.order.insert(order).clone() {
            self.take(launch);
        }
    }

    /// Asks all processes to stop, and starts none again.
    pub fn stop(&mut self) {
        self.must_stop.store(true, Ordering::Relaxed);
    }

    pub fn kill_all(&mut self) {
        for id in self.lingering.drain(..) {
            process::kill(id, false);
        }
        for slot in self.slots.drain(..) {
            slot.kill();
        }
    }

    /// Kills a process, which is started again later.
    pub fn kill(&mut self, index: usize) {
        if self.slots.get(index).is_some_and(Slot::kill) {
            self.restart(index);
        }
    }

    /// Whether the launch has had a checkpoint, so that its workers no longer depend on a prepared start, which is scratch.
    pub fn is_committed(&self) -> bool {
        self.launch.is_some() && CHECKPOINTS.load(Ordering::Relaxed) > self.checkpoints_at_launch
    }

    fn has_pods(&self) -> bool {
        self.launch.as_ref().is_some_and(|launch| launch.deployment.has_pods())
    }

    pub fn is_lingering(&self) -> bool {
        !self.lingering.is_empty()
    }

    /// The slot of a process.
    pub fn index_of(&self, process: ProcessId) -> Option<usize> {
        self.slots.iter().position(|slot| matches!(slot, Slot::Running { id, .. } if *id == process))
    }

    pub fn processes(&self) -> usize {
        self.slots.len()
    }

    pub fn has_finished(&self) -> bool {
        let finished = self.slots.iter().filter(|slot| matches!(slot, Slot::Finished)).count();
        // A worker that has missed the end learns of it over the admin API, or its parent does.
        finished == self.slots.len()
            || finished > 0 && self.launch.as_ref().is_some_and(|launch| launch.deployment.has_failover())
    }

    pub fn has_stopped(&self) -> bool {
        self.slots.iter().all(|slot| matches!(slot, Slot::Finished | Slot::Stopped))
    }

    pub fn was_refused(&self) -> bool {
        self.slots.iter().any(|slot| matches!(slot, Slot::Refused))
    }

    /// Lets the job run until `holds` does, for at most `timeout_us`; returns whether it does.
    pub fn run_until(&mut self, timeout_us: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline_us = scheduler::now_us() + timeout_us;
        loop {
            while (0..self.slots.len()).any(|index| self.advance(index)) {}
            if holds(self) || scheduler::now_us() >= deadline_us {
                return holds(self);
            }
            let starts =
                self.slots.iter().filter_map(|slot| if let Slot::Starting { at_us } = slot { Some(*at_us) } else { None });
            scheduler::wait(
                Some(Event::Director),
                starts.filter(|at_us| *at_us > scheduler::now_us()).fold(deadline_us, u64::min),
            );
        }
    }

    /// Returns whether the slot has changed.
    fn advance(&mut self, index: usize) -> bool {
        match &self.slots[index] {
            Slot::Starting { .. } if self.must_stop.load(Ordering::Relaxed) => self.slots[index] = Slot::Stopped,
            Slot::Starting { at_us } if *at_us <= scheduler::now_us() && self.lost_host != Some(index) => {
                self.slots[index] = self.spawn(index)
            }
            Slot::Running { id, exit } => {
                let id = *id;
                let Some(exit) = exit.lock().unwrap().take() else { return false };
                match exit {
                    Ok(Exit::Finished | Exit::Stopped) => self.lingering.push(id),
                    _ => process::kill(id, false),
                }
                self.judge(index, id, exit);
            }
            Slot::Starting { .. } | Slot::Finished | Slot::Stopped | Slot::Refused => return false,
        }

        true
    }

    fn spawn(&mut self, index: usize) -> Slot {
        let order = self.launch.clone().map(Order::Run).or(self.order.clone()).unwrap();
        let must_stop = self.must_stop.clone();
        let role = if matches!(order, Order::Run(_)) { format!("worker {index}") } else { "a command".to_owned() };
        let exit = Arc::<Mutex<_>>::default();
        let own_exit = exit.clone();
        let epoch = self.epoch.clone();

        let skew_us = scheduler::random(|random| random.within(0..=self.clock_skew_us_max)) as i64;
        let skew_us = self.wrong_clock.filter(|(host, _)| *host == index).map_or(skew_us, |(_, skew_us)| skew_us);
        let id = process::spawn(index, skew_us, move || {
            let result = match order {
                Order::Prepare(deployment) => deployment.prepare(epoch.number),
                Order::Run(launch) => launch.run(index, &epoch, must_stop),
                Order::Savepoint { from, to } => programs::take_savepoint(&from, &to),
            };
            *own_exit.lock().unwrap() = Some(result);
            scheduler::wake(Event::Director, 1);
        });
        trace::note(format_args!("start process {id}, {role}"));
        Slot::Running { id, exit }
    }

    fn judge(&mut self, index: usize, id: ProcessId, exit: Result<Exit>) {
        if let Err(error) = &exit {
            trace::note(format_args!("process {id} fails with {}: {}", error.code, error.message));
        }

        match exit {
            Ok(Exit::Prepared(launch)) => self.take(launch),
            Ok(Exit::Finished) => self.slots[index] = Slot::Finished,
            Ok(Exit::Stopped) => self.slots[index] = Slot::Stopped,
            Err(error) if error.code == Code::CheckpointMismatch => self.slots[index] = Slot::Refused,
            // The stop before it may have been interrupted, with output unpublished.
            Err(_) if matches!(self.order, Some(Order::Savepoint { .. })) => self.slots[index] = Slot::Stopped,
            // It has abandoned a thread on a stalled disk.
            Err(error) if error.code == Code::RunInterrupted || self.tolerated.contains(&error.code) => self.restart(index),
            Err(error) if process::has_seen_fault(id) && FAULT_CODES.contains(&error.code) => self.restart(index),
            Err(error) => trace::fail(Promise::CleanFailure, format!("{}: {}", error.code, error.message)),
        }
    }

    fn take(&mut self, launch: Arc<Launch>) {
        self.epoch.number += 1;
        self.checkpoints_at_launch = CHECKPOINTS.load(Ordering::Relaxed);
        self.slots =
            (0..launch.deployment.layout.processes()).map(|_| Slot::Starting { at_us: after_us(START_US_MAX) }).collect();
        self.launch = Some(launch);
    }

    /// A worker rejoins its group. A single process is prepared anew, and so are pods that need their prepared start.
    fn restart(&mut self, index: usize) {
        self.slots[index] = Slot::Starting { at_us: after_us(RESTART_US_MAX) };
        let is_alone = self.launch.as_ref().is_some_and(|launch| launch.deployment.layout.workers.is_none());
        if matches!(self.order, Some(Order::Prepare(..))) && (is_alone || self.has_pods() && !self.is_committed()) {
            self.kill_all();
            self.launch = None;
            self.slots = vec![Slot::Starting { at_us: after_us(RESTART_US_MAX) }];
        }
    }
}

impl Slot {
    /// Returns whether it had a process.
    fn kill(&self) -> bool {
        let Self::Running { id, .. } = self else { return false };
        trace::count("kills");
        trace::note(format_args!("kill process {id}"));
        process::kill(*id, scheduler::random(|random| random.one_in(2)));
        true
    }
}

fn after_us(delay_us_max: u64) -> u64 {
    scheduler::now_us() + scheduler::random(|random| random.within(0..=delay_us_max))
}
