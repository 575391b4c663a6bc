//! One simulation: a job meets the faults of its script. Rows must flow again after each, and end up as the oracle's.

mod faults;
mod local;
mod nodes;

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use tiderace_connect::connect::Ring;

use crate::deployment::{CHECKPOINTS, COPIED_US, Deployment, HOSTS_MAX, Platform, Tuning};
use crate::local::supervisor::LocalJob;
use crate::machine::network::network;
use crate::machine::scheduler::{self, NEVER, Timing, unsimulated};
use crate::machine::{disk, sandbox};
use crate::models::source::{Reading, SourceRecord};
use crate::models::{bucket, sinks, source};
use crate::nodes::cluster::Cluster;
use crate::queries::Input;
use crate::random::Random;
use crate::script::{Fault, Script};
use crate::supervisor::{Hosts, Supervisor};
use crate::trace::{self, Promise};
use crate::workload::Workload;

/// The longest wait for the moment of a fault, µs.
const MOMENT_US_MAX: u64 = 4_000_000;
/// The longest wait for a checkpoint while the targets are down; with a store, none completes. In µs.
const OUTAGE_US_MAX: u64 = 1_500_000;
/// A job that takes longer than this to recover, to stop, to finish or to be refused counts as stuck, µs.
const STUCK_US: u64 = 60_000_000;
/// How many checkpoints a job may take after all its input has arrived. One interval is enough to read all of it.
const DRAINING_CHECKPOINTS_MAX: u64 = 8;
/// The longest sync of the slowest disks, µs.
const SLOW_SYNC_US: u64 = 60_000;

/// The faults that change a job, which each platform does in its own way.
trait Changes {
    fn change(&mut self, fault: Fault);
}

struct Scenario<S> {
    random: Random,
    has_bucket: bool,
    has_one_fault: bool,
    workload: Workload,
    deployment: Deployment,
    supervisor: S,
    /// The share of the input that has been produced; at 100 it ends.
    percent: usize,
}

/// Runs the simulation of a seed, in a process of its own.
pub fn run(seed: u64) -> ! {
    let mut script = Script::of(seed);
    let random = &mut script.random;
    let faults = script.faults.clone();
    sandbox::set_environment(&[&bucket::ENVIRONMENT[..], &[("XDG_CACHE_HOME", &format!("{}/cache", sandbox::ROOT))]].concat());

    let timing = Timing { step_us_max: random.pick(&[20, 100, 300]), stall_odds: random.pick(&[1_000, 5_000, u64::MAX]) };
    scheduler::start(random.next(), timing);
    std::panic::set_hook(Box::new(|panic| unsimulated(|| trace::fail(Promise::CleanFailure, panic.to_string()))));

    sinks::server().has_outboxes = faults == [Fault::FailoverInOutage];
    let input = create_topics(random);
    let deployment = draw_deployment(&mut script);
    let hosts = Hosts { clock_skew_us_max: script.random.pick(&[0, 0, 200_000]), ..Hosts::default() };

    if script.platform == Platform::Local {
        let mut scenario = Scenario::new(script, deployment, LocalJob::new(hosts));
        scenario.meet(&faults);
        scenario.finish(DRAINING_CHECKPOINTS_MAX);
        scenario.workload.check(&input);
    } else {
        let cluster = Cluster::new(hosts, &deployment);
        let mut scenario = Scenario::new(script, deployment, cluster);
        scenario.meet(&faults);
        // The count of their checkpoints is as old as the last poll.
        scenario.finish(u64::MAX);
        scenario.expect_all_to_finish();
        scenario.workload.check(&input);
    }
    trace::finish()
}

pub fn create_topics(random: &mut Random) -> Input {
    let keys = random.within(3..=12);
    let mut records = |count| {
        let ids = 0..random.within(count) as i64;
        ids.map(|id| SourceRecord { id, k: random.within(1..=keys) as i64, v: random.within(0..=20) as i64 }).collect()
    };

    let input = Input { t: records(60..=160), u: records(3..=8) };
    for (table, records) in [("t", &input.t), ("u", &input.u), ("upserts", &input.t), ("changes", &input.t)] {
        let partitions = random.within(1..=4) as usize;
        let ring = if random.one_in(5) { Ring::Core } else { Ring::Io };
        source::create(
            table,
            records.clone(),
            Reading { partitions, ring, follows_checkpoints: ring == Ring::Io && random.one_in(2) },
        );
    }

    input
}

fn checkpoints() -> u64 {
    CHECKPOINTS.load(Ordering::Relaxed)
}

/// A folder or a prefix that nothing has used yet.
fn new_location(name: &str, has_bucket: bool) -> PathBuf {
    Path::new(if has_bucket { bucket::URL } else { "" }).join(format!("{name}-{}", scheduler::now_us()))
}

fn draw_deployment(script: &mut Script) -> Deployment {
    let Script { platform, has_bucket, ref workload, layout, ref mut random, .. } = *script;
    let tick_ms = random.pick(&[50, 100]);
    let tuning = Tuning {
        tick_ms,
        checkpoint_interval_ms: tick_ms * random.within(2..=3) * if has_bucket { 2 } else { 1 },
        poll_rows: random.pick(&[3, 16, 64]),
        edge_bytes_max: random.pick(&[1, 4 << 20, 4 << 20]),
        spills: (workload.has("texts") || random.one_in(8)) && script.faults != [Fault::TightVolumes],
    };

    // On the slowest disks a checkpoint takes longer than its interval.
    let sync_us_max = random.pick(&[200, 1_000, 3_000, 3_000, 10_000, if has_bucket { 200 } else { SLOW_SYNC_US }]);
    for host in 0..HOSTS_MAX {
        disk::of_host(host, |disk| disk.sync_us_max = sync_us_max);
    }

    network().latency_us_max = random.pick(&[200, 3_000]);
    trace::note(format_args!("{tuning:?}, syncs take up to {sync_us_max} µs"));
    // Pods upload their snapshots.
    if has_bucket || platform == Platform::Pods {
        bucket::start();
    }

    let location = new_location("checkpoints", has_bucket);
    Deployment { platform, sql: workload.sql(), layout, tuning, location, savepoint: None }
}

impl<S: Supervisor> Scenario<S> {
    fn new(Script { has_bucket, workload, faults, random, .. }: Script, deployment: Deployment, supervisor: S) -> Self {
        Self { random, has_bucket, has_one_fault: faults.len() == 1, workload, deployment, supervisor, percent: 0 }
    }

    /// Launches the job, and injects the faults one after another.
    fn meet(&mut self, faults: &[Fault])
    where
        Self: Changes,
    {
        self.launch();
        for (nth, fault) in (1..).zip(faults) {
            // In some simulations the last fault hits a job that is finishing.
            let may_finish = nth == faults.len() && fault.may_hit_the_end(self.deployment.platform);
            self.percent = if may_finish && self.random.one_in(5) { 100 } else { 100 * nth / (faults.len() + 1) };

            if matches!(fault, Fault::FlippedBits(..)) {
                // The input must last for all files.
                self.percent = 0;
            }
            source::produce(self.percent, self.random.within(0..=300_000));
            self.inject(*fault);

            // Otherwise the next fault hits the recovery.
            if self.random.one_in(3) {
                self.expect_rows(&format!("after {fault:?}"));
            }
        }
    }

    fn edit(&mut self) {
        self.workload.edit(self.has_bucket, &mut self.random);
        self.deployment.sql = self.workload.sql();
    }

    fn launch(&mut self) {
        trace::note(format_args!(
            "launch {:?} on {:?} {:?} in {}",
            self.workload,
            self.deployment.platform,
            self.deployment.layout,
            self.deployment.location.display()
        ));
        self.supervisor.launch(&self.deployment);
    }

    /// Lets the job run until `holds` does or it has finished. It must not be refused.
    fn run_until(&mut self, timeout_us: u64, holds: impl Fn(&S) -> bool) -> bool {
        let held = self.supervisor.run_until(timeout_us, |job| holds(job) || job.has_finished() || job.was_refused());
        if self.supervisor.was_refused() {
            trace::fail(Promise::CleanFailure, "a job that fits its checkpoint was refused".to_owned());
        }
        held
    }

    fn produce(&mut self, more_percent: usize) {
        self.percent = self.percent.max((self.percent + more_percent).min(99));
        source::produce(self.percent, 0);
    }

    /// Whether new records are read in time, and a checkpoint that has begun since completes.
    fn do_rows_flow(&mut self, timeout_us: u64) -> bool {
        self.produce(2);
        let table = self.workload.main_table();
        let deadline_us = scheduler::now_us() + timeout_us;
        let is_read = self.run_until(timeout_us, |_| source::is_newest_read(table));
        let before = checkpoints();
        is_read && self.run_until(deadline_us.saturating_sub(scheduler::now_us()), |_| checkpoints() >= before + 2)
    }

    fn expect_rows(&mut self, when: &str) {
        if !self.do_rows_flow(STUCK_US) {
            trace::fail(Promise::Progress, format!("no rows flow {when}"));
        }
    }

    /// Every worker must get its work back, and a standby.
    fn expect_copies(&mut self) {
        let since_us = scheduler::now_us();
        let layout = self.deployment.layout;
        let are_copied = |_: &S| COPIED_US[..layout.processes()].iter().all(|at| at.load(Ordering::Relaxed) > since_us);
        if layout.has_copies() && !self.run_until(STUCK_US, are_copied) {
            trace::fail(Promise::Progress, "the copies are not repaired".to_owned());
        }
    }

    /// Waits for up to two checkpoints, and then for some effects. Returns the host of the process that is about to have the next.
    fn await_moment(&mut self, checkpoints_max: u64) -> usize {
        let count = checkpoints() + self.random.within(0..=checkpoints_max);
        let layout = self.deployment.layout;
        self.run_until(MOMENT_US_MAX, |_| checkpoints() >= count);
        trace::count_down(self.random.within(1..=40 * (layout.processes() * layout.cores_each) as u64));
        self.run_until(MOMENT_US_MAX, |_| trace::counted_down().is_some());
        let active = trace::counted_down().and_then(|process| self.supervisor.host_of(process));
        active
            .filter(|host| *host < layout.processes() && !self.random.one_in(4))
            .unwrap_or_else(|| self.random.index(layout.processes()))
    }

    /// Takes a checkpoint of some more input while the targets are down.
    fn leave_unpublished_output(&mut self, padding_bytes: usize) {
        self.produce(8);
        sinks::server().down_until_us = NEVER;
        sinks::server().padding_bytes = padding_bytes;
        let count = checkpoints() + if padding_bytes > 0 { 2 } else { 1 };
        self.run_until(OUTAGE_US_MAX, |_| checkpoints() >= count);
        sinks::server().down_until_us = 0;
    }

    /// Lets the rest of the input arrive at once.
    fn finish(&mut self, checkpoints_max: u64) {
        self.await_moment(1);
        source::produce(100, 0);

        let before = checkpoints();
        if !self.run_until(STUCK_US, |_| false) {
            trace::fail(Promise::Termination, "the job doesn't finish".to_owned());
        }

        let taken = checkpoints() - before;
        if taken > checkpoints_max {
            trace::violation(
                Promise::Throughput,
                format!("the job needed {taken} checkpoints to read input that had all arrived"),
            );
        }
    }
}
