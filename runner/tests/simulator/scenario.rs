//! One simulation: a job meets the faults of its script. Rows must flow again after each, and end up as the oracle's.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tiderace_base::error::Code;
use tiderace_connect::connect::Ring;
use tiderace_runtime::runtime::restore::{self, StoredCheckpoint};

use crate::damage;
use crate::machine::network::{Cut, network};
use crate::machine::scheduler::{self, NEVER, Timing, unsimulated};
use crate::machine::{disk, sandbox};
use crate::models::bucket::{self, bucket};
use crate::models::source::{Reading, SourceRecord};
use crate::models::{sinks, source};
use crate::programs::{CHECKPOINTS, COPIED_US, Deployment, Launch, State, Tuning};
use crate::queries::Input;
use crate::random::Random;
use crate::script::{Fault, Script, Trouble, WORKERS_MAX};
use crate::supervisor::{Order, Supervisor};
use crate::trace::{self, Promise};
use crate::workload::{self, Workload};

/// The longest wait for the moment of a fault, µs.
const MOMENT_US_MAX: u64 = 4_000_000;
/// The longest wait for a checkpoint while the targets are down; with a store, none completes. In µs.
const OUTAGE_US_MAX: u64 = 1_500_000;
/// A job that takes longer than this to recover, to stop, to finish or to be refused counts as stuck, µs.
const STUCK_US: u64 = 60_000_000;
/// The same for a failover on quick disks, µs.
const FAILOVER_US_MAX: u64 = 20_000_000;
/// By then a job has postponed the cut after a checkpoint that the bucket holds up, µs.
const POSTPONED_US: u64 = 2_000_000;
/// Long enough for a standby to try to take over, µs.
const ABSENCE_US: u64 = 4_000_000;
/// How many checkpoints a job may take after all its input has arrived. One interval is enough to read all of it.
const DRAINING_CHECKPOINTS_MAX: u64 = 8;

struct Scenario {
    random: Random,
    has_bucket: bool,
    workload: Workload,
    deployment: Deployment,
    supervisor: Supervisor,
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

    let input = create_topics(random);
    let mut scenario = Scenario::draw(script);
    scenario.launch();

    for (nth, fault) in (1..).zip(&faults) {
        // In some simulations the last fault hits a job that is finishing.
        let may_finish = nth == faults.len() && !matches!(fault, Fault::Edit | Fault::RefusedStart | Fault::FlippedBits(..));
        scenario.percent = if may_finish && scenario.random.one_in(5) { 100 } else { 100 * nth / (faults.len() + 1) };

        if matches!(fault, Fault::FlippedBits(..)) {
            // The input must last for all files.
            scenario.percent = 0;
        }
        source::produce(scenario.percent, scenario.random.within(0..=300_000));
        scenario.inject(*fault);

        // Otherwise the next fault hits the recovery.
        if scenario.random.one_in(3) {
            scenario.expect_rows(&format!("after {fault:?}"));
        }
    }

    scenario.finish();
    scenario.workload.check(&input);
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

impl Scenario {
    fn draw(Script { has_bucket, workload, layout, mut random, .. }: Script) -> Self {
        let tick_ms = random.pick(&[50, 100]);
        let tuning = Tuning {
            tick_ms,
            checkpoint_interval_ms: tick_ms * random.within(2..=3) * if has_bucket { 2 } else { 1 },
            poll_rows: random.pick(&[3, 16, 64]),
            edge_bytes_max: random.pick(&[1, 4 << 20, 4 << 20]),
            spills: workload.has("texts") || random.one_in(8),
        };

        // On the slowest disks a checkpoint takes longer than its interval.
        let sync_us_max = random.pick(&[200, 1_000, 3_000, 3_000, 10_000, if has_bucket { 200 } else { 60_000 }]);
        for host in 0..WORKERS_MAX {
            disk::of_host(host, |disk| disk.sync_us_max = sync_us_max);
        }

        network().latency_us_max = random.pick(&[200, 3_000]);
        trace::note(format_args!("{tuning:?}, syncs take up to {sync_us_max} µs"));
        if has_bucket {
            bucket::start();
        }

        let location = new_location("checkpoints", has_bucket);
        let deployment = Deployment { sql: workload.sql(), layout, tuning, location, savepoint: None };
        Self { supervisor: Supervisor::new(random.pick(&[0, 0, 200_000])), random, has_bucket, workload, deployment, percent: 0 }
    }

    fn launch(&mut self) {
        trace::note(format_args!(
            "launch {:?} on {:?} in {}",
            self.workload,
            self.deployment.layout,
            self.deployment.location.display()
        ));
        self.deployment.sql = self.workload.sql();
        self.supervisor.start(Order::Prepare(self.deployment.clone()));
    }

    /// Lets the job run until `holds` does or it has finished. It must not be refused.
    fn run_until(&mut self, timeout_us: u64, holds: impl Fn(&Supervisor) -> bool) -> bool {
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
        let are_copied = |_: &Supervisor| COPIED_US[..layout.processes()].iter().all(|at| at.load(Ordering::Relaxed) > since_us);
        if layout.copies > 1 && !self.run_until(STUCK_US, are_copied) {
            trace::fail(Promise::Progress, "the copies are not repaired".to_owned());
        }
    }

    /// Waits for up to two checkpoints, and then for some effects. Returns the slot of the process that is about to have the next.
    fn await_moment(&mut self, checkpoints_max: u64) -> usize {
        let count = checkpoints() + self.random.within(0..=checkpoints_max);
        let layout = self.deployment.layout;
        self.run_until(MOMENT_US_MAX, |_| checkpoints() >= count);
        trace::count_down(self.random.within(1..=40 * (layout.processes() * layout.cores_each) as u64));
        self.run_until(MOMENT_US_MAX, |_| trace::counted_down().is_some());
        let active = trace::counted_down().and_then(|process| self.supervisor.index_of(process));
        active.filter(|_| !self.random.one_in(4)).unwrap_or_else(|| self.random.index(layout.processes()))
    }

    fn inject(&mut self, fault: Fault) {
        // No lease moves before the first checkpoint, and a start by itself can't tell a wrong clock from a long stop.
        let needs_rows = matches!(
            fault,
            Fault::WrongClock(_)
                | Fault::LostHost
                | Fault::LostVolume
                | Fault::Isolation
                | Fault::HalfAlive(_)
                | Fault::Backlog(_)
                | Fault::FlippedBits(..)
        );

        if needs_rows {
            self.expect_rows(&format!("before {fault:?}"));
            self.expect_copies();
        }

        let victim = self.await_moment(if needs_rows { 0 } else { 2 });
        let workers = self.deployment.layout.processes();
        let other = (victim + 1) % workers;
        let duration_us = self.random.within(10_000..=400_000);
        let until_us = scheduler::now_us() + duration_us;
        let long_us = 16 * duration_us;
        let all_others = (0..workers).filter(|host| *host != victim).chain([bucket::HOST]);
        trace::note(format_args!("FAULT {fault:?} at host {victim}"));

        match fault {
            Fault::Kill => self.supervisor.kill(victim),
            Fault::PowerLoss => self.lose_power(victim),
            Fault::FullDisk => disk::of_host(victim, |disk| disk.full_until_us = until_us),
            Fault::StalledDisk => disk::of_host(victim, |disk| disk.stalled_until_us = until_us + duration_us),
            Fault::FailedSync => disk::of_host(victim, |disk| disk.fails_next_sync = true),
            Fault::TargetOutage => sinks::server().down_until_us = until_us + 2 * duration_us,
            Fault::LostReply => sinks::server().loses_next_reply = true,
            Fault::BrokenLink => {
                if network().reset([victim, other]) {
                    trace::count("broken links");
                }
            }
            Fault::OneWayCut => {
                trace::count("one-way cuts");
                network().cuts.push(self.random.pick(&[Cut::Packets(victim, other), Cut::Connections(victim, other)]));
                self.run_until(long_us, |_| false);
            }
            Fault::WrongClock(hours) => self.run_with_wrong_clock(victim, hours * 3_600_000_000),
            Fault::SlowBucket => bucket().slow_until_us = until_us + long_us,
            Fault::FailingBucket => bucket().failing_until_us = until_us + duration_us,
            Fault::UnreachableBucket => {
                trace::count("outages of the bucket");
                network().cuts.extend((0..workers).map(|host| Cut::Packets(host, bucket::HOST)));
                self.run_until(long_us, |_| false);
                let table = self.workload.main_table();
                let before = checkpoints();
                self.produce(2);
                let is_new = long_us >= POSTPONED_US && !source::is_newest_read(table);
                if is_new && self.run_until(POSTPONED_US, |_| source::is_newest_read(table)) && checkpoints() == before {
                    trace::count("rows behind a late checkpoint");
                }
            }
            Fault::FlippedBits(host, parts) => self.flip_bits(host, parts),
            Fault::LostHost => self.lose_host(victim),
            Fault::LostVolume if self.supervisor.is_lingering() => {}
            Fault::LostVolume => {
                trace::count("lost volumes");
                self.supervisor.kill(victim);
                self.lose_volume(victim);
                self.expect_rows("after a worker has lost its volume");
            }
            Fault::Isolation => {
                trace::count("zombies");
                network().cuts.extend(all_others.flat_map(|host| [Cut::Packets(victim, host), Cut::Packets(host, victim)]));
                self.expect_rows("while one worker of three is cut off");
            }
            Fault::HalfAlive(trouble) => {
                let hangs_until_us = if trouble == Trouble::HungDisk { until_us + FAILOVER_US_MAX } else { 0 };
                disk::of_host(victim, |disk| disk.stalled_until_us = hangs_until_us);
                network().cuts = match trouble {
                    Trouble::MissesPeer => vec![Cut::Packets(victim, other), Cut::Packets(other, victim)],
                    Trouble::CannotConnect => all_others.map(|host| Cut::Connections(victim, host)).collect(),
                    Trouble::CannotAccept => all_others.map(|host| Cut::Connections(host, victim)).collect(),
                    Trouble::MissesBucket => vec![Cut::Connections(victim, bucket::HOST)],
                    Trouble::HungDisk => Vec::new(),
                };

                if !self.do_rows_flow(FAILOVER_US_MAX) {
                    trace::fail(Promise::Progress, format!("no rows flow around a pod with {trouble:?}"));
                }

                if !self.supervisor.has_finished() {
                    trace::count(&format!("pods with {trouble:?}"));
                }
                self.run_until(hangs_until_us.saturating_sub(scheduler::now_us()), |_| false);
            }
            Fault::Backlog(_) | Fault::Rescale(_) | Fault::Savepoint(_) | Fault::Edit | Fault::RefusedStart => {
                self.redeploy(fault)
            }
        }

        network().heal();
        // A second crash soon after the first finds what a recovery has relied on without making it durable.
        if matches!(fault, Fault::Kill | Fault::FailedSync | Fault::Rescale(_) | Fault::Savepoint(_) | Fault::Edit)
            && self.random.one_in(4)
        {
            let victim = self.await_moment(0);
            trace::note(format_args!("FAULT PowerLoss at host {victim}"));
            self.lose_power(victim);
        }
    }

    fn lose_power(&mut self, victim: usize) {
        let job = &mut self.supervisor;
        if job.processes() > 1 && job.is_committed() && !job.is_lingering() && !self.random.one_in(4) {
            trace::count("power losses of one worker");
            job.kill(victim);
            disk::lose_power(&self.deployment.folder_of(victim));
        } else {
            job.kill_all();
            disk::lose_power(Path::new("."));
            self.launch();
        }
    }

    fn lose_host(&mut self, victim: usize) {
        self.supervisor.lost_host = Some(victim);
        self.supervisor.kill(victim);
        self.expect_rows("while one worker of three is gone");

        if !self.has_bucket {
            trace::count("takeovers from copies");
        } else if self.random.one_in(2) && !self.supervisor.has_finished() {
            let second = (victim + 1 + self.random.index(2)) % WORKERS_MAX;
            trace::count("groups of two");
            self.supervisor.kill(second);
            self.lose_volume(second);
            self.expect_rows("while one worker of three is gone, and another has lost its volume");
        }

        if self.random.one_in(2) {
            self.lose_volume(victim);
        }
        self.supervisor.lost_host = None;
    }

    /// After each flip the damaged worker restarts, or the one whose state it is, or that one stays away for a while.
    fn flip_bits(&mut self, host: usize, parts: &[&str]) {
        self.supervisor.tolerated.extend([Code::CheckpointDamaged, Code::RaftFailed]);
        let volumes = Vec::from_iter((0..WORKERS_MAX).map(|worker| self.deployment.folder_of(worker)));
        let mut done = BTreeSet::new();
        while let Some(victim) = unsimulated(|| damage::next_victim(&volumes, host, &done)) {
            done.insert(victim.kind.clone());
            if !parts.iter().any(|part| victim.kind.contains(part)) {
                continue;
            }

            trace::note(format_args!("FAULT flips a bit in {}", victim.path.display()));
            trace::count(&format!("flips in {}", victim.kind));
            unsimulated(|| damage::flip_a_bit(&victim.path, &mut self.random));

            if victim.kind.starts_with("raft") {
                // The worker may need a new volume.
                self.supervisor.kill(host);
                self.run_until(ABSENCE_US, |_| false);
                self.supervisor.kill(host);
                self.lose_volume(host);
            } else if self.random.one_in(3) {
                self.supervisor.lost_host = Some(victim.owner);
                self.supervisor.kill(victim.owner);
                self.run_until(ABSENCE_US, |_| false);
                self.supervisor.lost_host = None;
            } else {
                self.supervisor.kill(self.random.pick(&[host, victim.owner]));
            }

            self.expect_copies();
            self.expect_rows(&format!("after a flip in {}", victim.kind));
            self.produce(1);
            self.await_moment(0);
        }
    }

    fn lose_volume(&self, host: usize) {
        trace::note(format_args!("host {host} loses its volume"));
        unsimulated(|| std::fs::remove_dir_all(self.deployment.folder_of(host))).unwrap();
    }

    fn run_with_wrong_clock(&mut self, victim: usize, ahead_us: i64) {
        trace::count("wrong clocks");
        self.supervisor.tolerated.extend([Code::PeerMismatch, Code::CheckpointInFuture]);
        self.supervisor.wrong_clock = Some((victim, ahead_us));
        self.supervisor.kill(victim);
        self.run_until(MOMENT_US_MAX, |_| false);
        self.supervisor.wrong_clock = None;
        self.supervisor.kill(victim);
    }

    fn redeploy(&mut self, fault: Fault) {
        let is_savepoint = matches!(fault, Fault::Savepoint(_));
        if let Fault::Backlog(bytes) = fault {
            self.leave_unpublished_output(bytes);
        } else if !is_savepoint && self.percent < 100 && self.random.one_in(2) {
            self.leave_unpublished_output(0);
        } else if is_savepoint || self.random.one_in(2) {
            trace::count("stops");
            self.supervisor.stop();
            if !self.run_until(STUCK_US, Supervisor::has_stopped) {
                trace::fail(Promise::Termination, "the job doesn't stop".to_owned());
            }
        }

        self.supervisor.kill_all();
        match fault {
            Fault::RefusedStart => self.try_unfit_job(),
            Fault::Edit => self.workload.edit(self.has_bucket, &mut self.random),
            Fault::Savepoint(_) => self.move_by_savepoint(),
            _ => {}
        }

        if let Fault::Rescale(layout) | Fault::Savepoint(layout) = fault {
            self.deployment.layout = layout;
        }
        self.launch();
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

    fn move_by_savepoint(&mut self) {
        let to = new_location("savepoint", self.has_bucket);
        self.supervisor.start(Order::Savepoint { from: self.deployment.location.clone(), to: to.clone() });
        if !self.run_until(STUCK_US, Supervisor::has_stopped) {
            trace::fail(Promise::Termination, "a savepoint doesn't complete".to_owned());
        }

        if self.supervisor.has_finished() {
            self.deployment.location = new_location("checkpoints", self.has_bucket);
            self.deployment.savepoint = Some(to);
        }
    }

    /// Starts a job that the checkpoint doesn't fit, if there is a checkpoint.
    fn try_unfit_job(&mut self) {
        let stored = unsimulated(|| StoredCheckpoint::open(&self.deployment.location)).ok().flatten();
        let Some((stored, sql)) = stored.zip(self.workload.unfit_sql()) else { return };

        let deployment = Deployment { sql, ..self.deployment.clone() };
        let order = match self.supervisor.launch.as_deref() {
            // The last job with another plan, as after a change of the planner. Only the cores can notice the difference.
            Some(Launch { planner, state: State::Shared { target, .. }, .. })
                if target.volumes == stored.volumes() && !self.random.one_in(4) =>
            {
                unsimulated(|| restore::discard(target)).unwrap();
                let state = State::Shared { target: target.clone(), _working: None };
                Order::Run(Arc::new(Launch { deployment, planner: planner.clone(), reopens_finished: false, state }))
            }
            _ => Order::Prepare(deployment),
        };

        let output = || (workload::output_files(), sinks::server().tables.clone());
        let before = output();
        self.supervisor.start(order);
        if !self.supervisor.run_until(STUCK_US, Supervisor::was_refused) {
            trace::fail(Promise::HarmlessRefusal, "a job that doesn't fit its checkpoint was not refused".to_owned());
        }

        trace::count("refused starts");
        self.supervisor.kill_all();
        if output() != before {
            trace::violation(Promise::HarmlessRefusal, "a refused start has changed the output".to_owned());
        }
    }

    /// Lets the rest of the input arrive at once.
    fn finish(&mut self) {
        self.await_moment(1);
        source::produce(100, 0);

        let before = checkpoints();
        if !self.run_until(STUCK_US, |_| false) {
            trace::fail(Promise::Termination, "the job doesn't finish".to_owned());
        }

        let taken = checkpoints() - before;
        if taken > DRAINING_CHECKPOINTS_MAX {
            trace::violation(
                Promise::Throughput,
                format!("the job needed {taken} checkpoints to read input that had all arrived"),
            );
        }
    }
}
