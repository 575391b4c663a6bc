//! Changes of a job of nodes, with faults inside them.

use tiderace_base::error::Code;
use tiderace_crds::admin::v1::AbsentWorker;

use super::{Changes, SLOW_SYNC_US, STUCK_US, Scenario, new_location};
use crate::deployment::{Layout, Platform};
use crate::machine::disk::{self, LARGE_BYTES, Volume};
use crate::machine::network::network;
use crate::machine::scheduler::{NEVER, unsimulated};
use crate::models::{sinks, source};
use crate::nodes::cluster::Cluster;
use crate::script::Fault;
use crate::supervisor::Supervisor;
use crate::trace::{self, Promise};
use crate::workload::Target;

/// A new worker loses its volume within this many effects after it has begun to join its group.
const JOINING_EFFECTS_MAX: u64 = 30;
/// The size of a tight volume, as a share of the most that any has held.
const TIGHT_PERCENT: u64 = 110;
/// Long enough for the survivors to begin new copies, µs.
const REPAIR_US: u64 = 2_000_000;
/// How long records keep arriving while a worker leaves or returns, µs.
const MOVE_US: u64 = 2_000_000;
/// Long enough for a greeting to arrive, µs.
const GREETING_US: u64 = 200_000;
/// How long a standby lags after an eviction has begun, µs. A drain waits for longer.
const LAG_US: u64 = 1_000_000;
/// Longer than plain machines wait before they share the vnodes of a lost one, µs.
const LONG_OUTAGE_US: u64 = 8_000_000;

impl Changes for Scenario<Cluster> {
    fn change(&mut self, fault: Fault) {
        self.await_change();
        self.expect_copies();

        let workers = self.deployment.layout.processes();
        match fault {
            Fault::Backlog(bytes) => {
                self.leave_unpublished_output(bytes);
                self.supervisor.kill_all();
                return self.launch();
            }
            Fault::Eviction => return self.evict(),
            Fault::SwappedAddresses => return self.swap_addresses(),
            Fault::Absence => return self.go_on_without_a_worker(),
            Fault::DroppedHost => return self.drop_the_last_host(),
            Fault::LostNewVolume => return self.lose_the_volume_of_a_new_worker(),
            Fault::TightVolumes => return self.lose_a_host_with_tight_volumes(),
            Fault::FailoverInOutage => return self.fail_over_during_an_outage(),
            Fault::Edit => {
                self.edit();
                self.redeploy(workers, Vec::new());
            }
            Fault::Rescale(layout) if self.may_lose_a_worker(layout) && self.random.one_in(2) => {
                return self.rescale_without_a_worker(layout);
            }
            Fault::Rescale(layout) => {
                self.deployment.layout = layout;
                self.redeploy(workers, Vec::new());
            }
            Fault::RescaleInPlace(workers) => {
                self.deployment.layout.workers = Some(workers);
                self.supervisor.rescale_in_place(&self.deployment, Vec::new());
            }
            Fault::Savepoint(layout) => {
                self.deployment.layout = layout;
                self.deployment.location = new_location("checkpoints", self.has_bucket);
                self.supervisor.move_by_savepoint(&self.deployment, &new_location("savepoint", true));
            }
            Fault::Snapshot => self.supervisor.take_snapshot(&new_location("snapshot", true)),
            _ => unreachable!("nodes don't meet {fault:?}"),
        }

        self.disturb_the_change();
        self.await_change();
        trace::count(&format!("{} on {:?}", fault.name(), self.deployment.platform));
    }
}

impl Scenario<Cluster> {
    /// A worker that has missed the end must learn of it.
    pub(super) fn expect_all_to_finish(&mut self) {
        if !self.supervisor.run_until(STUCK_US, Cluster::have_all_finished) {
            trace::fail(Promise::Termination, "a worker doesn't learn that the job has finished".to_owned());
        }
    }

    fn expect(&mut self, what: &str, holds: impl Fn(&Cluster) -> bool) {
        if !self.run_until(STUCK_US, holds) {
            trace::fail(Promise::Progress, format!("waited in vain for {what}"));
        }
    }

    fn await_change(&mut self) {
        if !self.run_until(STUCK_US, |cluster| cluster.steps_left() == 0) {
            trace::fail(Promise::Progress, format!("a change is stuck in {}", self.supervisor.step()));
        }
    }

    /// Starts the current deployment in new processes. So many workers have run before.
    fn redeploy(&mut self, workers: usize, absent: Vec<AbsentWorker>) {
        if self.deployment.platform == Platform::Pods {
            return self.supervisor.replace_pods(&self.deployment, absent, self.random.one_in(2));
        }

        // A host exits once a majority has gone on with another job file.
        self.supervisor.hosts().tolerated.push(Code::PeerMismatch);

        let lost = self.supervisor.hosts().lost;
        let mut hosts = Vec::from_iter((0..workers.max(self.deployment.layout.processes())).filter(|host| Some(*host) != lost));
        let first = self.random.index(hosts.len());
        hosts.rotate_left(first);
        self.supervisor.restart_machines(&self.deployment, &hosts);
    }

    /// In two of three changes, a fault hits one of the steps.
    fn disturb_the_change(&mut self) {
        if self.random.one_in(3) {
            return;
        }

        // The last step takes no time.
        let steps = self.supervisor.steps_left() as u64;
        let left = self.random.within(steps.min(2)..=steps) as usize;
        self.run_until(STUCK_US, |cluster| cluster.steps_left() <= left);
        let victim = self.await_moment(0);
        if self.supervisor.steps_left() > 0 {
            trace::count("faults inside changes");
        }

        trace::note(format_args!("FAULT at host {victim} in {}", self.supervisor.step()));
        match self.random.index(5) {
            0 => _ = network().reset([victim, (victim + 1) % self.deployment.layout.processes()]),
            1 | 2 => self.supervisor.kill(victim),
            _ => self.lose_power(victim),
        }
    }

    fn evict(&mut self) {
        let victim = self.random.index(self.deployment.layout.processes());
        if self.has_one_fault && self.deployment.has_failover() && self.deployment.layout.processes() > 2 {
            self.evict_and_return(victim);
        } else {
            self.supervisor.terminate(victim);
            self.expect("a node to exit", |cluster| !cluster.is_terminating(victim));
        }
        trace::count("evictions");
    }

    /// Nothing else may end a run meanwhile.
    fn evict_and_return(&mut self, victim: usize) {
        self.expect_rows("before an eviction");
        let table = self.workload.main_table();
        let repeated = source::repeated_reads(table);

        self.move_out(victim, self.deployment.layout.has_copies());
        self.move_back(victim);

        // As in a rolling update, the next one leaves as soon as its standby is back.
        let workers = self.deployment.layout.processes();
        let next = (victim + workers - 1) % workers;
        self.move_out(next, false);
        self.move_back(next);
        self.expect_rows("after a worker's return");

        match source::repeated_reads(table) - repeated {
            0 => trace::count("returns at a checkpoint"),
            // A checkpoint may then take longer than a drain or a return waits for it.
            _ if disk::of_host(victim, |disk| disk.sync_us_max) == SLOW_SYNC_US => {}
            records => trace::violation(Promise::PlannedMoves, format!("{records} records were read again")),
        }
    }

    fn move_out(&mut self, victim: usize, standbys_lag: bool) {
        self.produce_during_a_move();
        self.supervisor.hosts().lost = Some(victim);
        if standbys_lag {
            self.terminate_while_standbys_lag(victim);
        } else {
            self.supervisor.terminate(victim);
        }

        self.expect("a takeover", |cluster| !cluster.is_terminating(victim) && cluster.standby_of(victim).is_some());
        self.expect_rows("after an eviction");
    }

    fn terminate_while_standbys_lag(&mut self, victim: usize) {
        let hosts = 0..self.deployment.layout.processes();
        let stall = |stalls| {
            for host in hosts.clone() {
                disk::of_host(host, |disk| disk.stalls_preloads = stalls);
            }
        };

        stall(true);
        self.expect("standbys to begin loading", |_| {
            hosts.clone().all(|host| disk::of_host(host, |disk| disk.is_preload_stalled))
        });
        // Their greetings are on the way.
        self.run_until(GREETING_US, |_| false);

        self.supervisor.terminate(victim);
        if self.run_until(LAG_US, |cluster| !cluster.is_at_home(victim)) {
            trace::violation(Promise::PlannedMoves, format!("worker {victim} has stopped before its standby caught up"));
        }
        stall(false);
    }

    fn move_back(&mut self, victim: usize) {
        if self.random.one_in(3) {
            self.lose_volume(victim);
        }
        self.produce_during_a_move();
        self.supervisor.hosts().lost = None;
        self.expect("a worker to get its work back", |cluster| cluster.is_at_home(victim));
    }

    fn produce_during_a_move(&mut self) {
        self.percent = (self.percent + 10).min(99);
        source::produce(self.percent, MOVE_US);
    }

    fn swap_addresses(&mut self) {
        let workers = self.deployment.layout.processes();
        let first = self.random.index(workers);
        let second = (first + 1) % workers;
        self.supervisor.kill(first);
        self.supervisor.kill(second);
        self.supervisor.addresses.swap(first, second);

        self.expect_copies();
        self.expect_rows("after two hosts have swapped their addresses");
        trace::count("swapped addresses");
    }

    /// Returns the worker that has taken over.
    fn lose_and_await_takeover(&mut self, victim: usize) -> u32 {
        self.supervisor.hosts().lost = Some(victim);
        self.supervisor.kill(victim);
        self.expect_rows("while one worker is gone");
        self.expect("a takeover", |cluster| cluster.standby_of(victim).is_some());
        self.supervisor.standby_of(victim).unwrap()
    }

    /// Loses a host, and waits until the others share its vnodes. Returns what a start order says of it.
    fn share_the_vnodes_of(&mut self, victim: usize) -> Vec<AbsentWorker> {
        let absent = vec![AbsentWorker::new(victim as u32, self.lose_and_await_takeover(victim))];
        if self.deployment.platform == Platform::Pods {
            self.supervisor.rescale_in_place(&self.deployment, absent.clone());
            self.disturb_the_change();
            self.await_change();
        }

        self.expect("the others to share the vnodes of a lost worker", |cluster| cluster.vnodes_of(victim) == Some(0));
        self.expect_rows("while a worker is absent");
        absent
    }

    fn go_on_without_a_worker(&mut self) {
        let workers = self.deployment.layout.processes();
        let victim = self.random.index(workers);
        let absent = self.share_the_vnodes_of(victim);
        if self.random.one_in(2) {
            self.edit();
            self.redeploy(workers, absent);
            self.disturb_the_change();
            self.await_change();
            trace::count("edits without a worker");
        }

        self.bring_back(victim);
        trace::count(&format!("absent workers on {:?}", self.deployment.platform));
    }

    /// Lets an absent worker return, and waits until it has vnodes.
    fn bring_back(&mut self, victim: usize) {
        if self.random.one_in(2) {
            self.lose_volume(victim);
        }
        // It comes back as a new pod, or with the new job file.
        self.supervisor.note_new_volume(victim);
        self.supervisor.hosts().lost = None;

        if self.deployment.platform == Platform::Pods {
            self.expect("a worker to get its work back", |cluster| cluster.is_at_home(victim));
            self.expect_copies();
            self.supervisor.rescale_in_place(&self.deployment, Vec::new());
            self.await_change();
        }
        self.expect("a worker to get vnodes again", |cluster| cluster.vnodes_of(victim) > Some(0));
    }

    /// Whether the operator would rescale the job to `layout` without one of its pods.
    fn may_lose_a_worker(&self, layout: Layout) -> bool {
        let has_failover = self.deployment.has_failover() && self.deployment.layout.processes() > 2;
        self.deployment.platform == Platform::Pods && has_failover && (self.has_bucket || layout.has_copies())
    }

    fn rescale_without_a_worker(&mut self, layout: Layout) {
        let before = self.deployment.layout.processes();
        let after = layout.processes();
        // Those that stay must be a majority.
        let first = if after > 2 { 0 } else { after };
        let victim = first + self.random.index(before - first);
        let standby = match self.random.one_in(2) {
            true => self.share_the_vnodes_of(victim)[0].hosted_by as usize,
            false => self.lose_and_await_takeover(victim) as usize,
        };

        let mut hosts = [standby].into_iter().chain(0..before);
        let host = hosts.find(|host| *host < after && *host != victim).unwrap();
        self.deployment.layout = layout;
        self.redeploy(before, vec![AbsentWorker::new(victim as u32, host as u32)]);
        self.disturb_the_change();
        self.await_change();
        self.expect_rows("after a rescale without a worker");

        if victim < after {
            self.bring_back(victim);
        } else {
            self.lose_volume(victim);
            self.supervisor.hosts().lost = None;
        }
        trace::count("rescales without a worker");
    }

    fn drop_the_last_host(&mut self) {
        let workers = self.deployment.layout.processes();
        let absent = self.share_the_vnodes_of(workers - 1);
        self.deployment.layout.workers = Some(workers - 1);
        self.redeploy(workers, absent);
        self.disturb_the_change();
        self.await_change();

        self.lose_volume(workers - 1);
        self.supervisor.hosts().lost = None;
        trace::count("dropped hosts");
    }

    fn lose_the_volume_of_a_new_worker(&mut self) {
        let new = self.deployment.layout.processes();
        self.lose_volume(new);
        self.deployment.layout.workers = Some(new + 1);
        self.redeploy(new, Vec::new());

        let raft = self.deployment.folder_of(new).join(".raft");
        while !unsimulated(|| raft.exists()) && self.supervisor.steps_left() > 0 {
            self.await_effects(1, "a new worker to join");
        }
        let effects = self.random.within(1..=JOINING_EFFECTS_MAX);
        self.await_effects(effects, "a new worker to go on");

        self.supervisor.kill(new);
        self.lose_volume(new);
        self.await_change();
        trace::count("lost volumes of new workers");
    }

    fn lose_a_host_with_tight_volumes(&mut self) {
        let workers = self.deployment.layout.processes();
        for host in 0..workers {
            let volume = Volume { folder: self.deployment.folder_of(host), capacity_bytes: LARGE_BYTES, peak_bytes: 0 };
            disk::of_host(host, |disk| disk.volume = Some(volume));
        }
        self.produce(40);
        self.expect_rows("before the volumes are limited");
        self.expect_copies();

        let volumes = (0..workers).map(|host| disk::of_host(host, |disk| disk.volume.clone().unwrap()));
        let capacity_bytes = volumes.map(|volume| volume.peak_bytes).max().unwrap() / 100 * TIGHT_PERCENT;
        trace::note(format_args!("FAULT each volume has {capacity_bytes} bytes"));
        for host in 0..workers {
            disk::of_host(host, |disk| disk.volume.as_mut().unwrap().capacity_bytes = capacity_bytes);
        }

        let victim = self.random.index(workers);
        self.supervisor.hosts().lost = Some(victim);
        self.supervisor.kill(victim);
        self.expect_rows("while one worker is gone");
        source::produce(99, REPAIR_US);
        self.run_until(REPAIR_US, |_| false);
        self.expect_rows("while the others have no room for more copies");

        self.supervisor.hosts().lost = None;
        for host in 0..workers {
            disk::of_host(host, |disk| disk.volume = None);
        }
        self.expect_copies();
        trace::count("tight volumes");
    }

    fn fail_over_during_an_outage(&mut self) {
        self.expect_rows("before an outage");
        self.produce_during_a_move();
        let victim = self.await_moment(1);

        // Otherwise the worker may be lost in the middle of a commit.
        sinks::server().down_until_us = NEVER;
        if self.random.one_in(2) {
            self.run_until(MOVE_US, |_| false);
        }

        let stays_away = !self.random.one_in(3);
        self.supervisor.hosts().lost = stays_away.then_some(victim);
        if self.has_only_ledgers() && self.random.one_in(3) {
            self.supervisor.terminate(victim);
            self.expect("a node to exit", |cluster| !cluster.is_terminating(victim));
            trace::count("evictions during an outage");
        } else {
            self.supervisor.kill(victim);
        }
        self.expect_run_during_an_outage("after the loss of a worker");

        if stays_away {
            self.run_until(LONG_OUTAGE_US, |_| false);
            self.expect_run_during_an_outage("while a worker stays away");
            // A new Raft group counts as running only once it has a checkpoint.
            if self.has_only_ledgers() && self.random.one_in(2) {
                self.lose_volume(victim);
            }
            self.supervisor.hosts().lost = None;
            self.expect("a worker to get its work back", |cluster| cluster.is_at_home(victim));
            self.expect_run_during_an_outage("after the return of a worker");
        }

        sinks::server().down_until_us = 0;
        if self.random.one_in(2) {
            let victim = self.await_moment(2);
            self.lose_power(victim);
        }
        self.expect_rows("after an outage");
        trace::count("failovers during an outage");
    }

    fn has_only_ledgers(&self) -> bool {
        self.workload.sinks.iter().all(|(_, target)| *target == Target::Ledger)
    }

    /// A store holds up checkpoints while it is down, and so may files that were being published.
    fn expect_run_during_an_outage(&mut self, when: &str) {
        if self.has_only_ledgers() {
            return self.expect_rows(&format!("{when}, with the targets down"));
        }

        self.produce(2);
        self.expect(&format!("a run {when}, with the targets down"), Cluster::runs_without_a_server);
    }

    fn await_effects(&mut self, count: u64, what: &str) {
        trace::count_down(count);
        self.expect(what, |_| trace::counted_down().is_some());
    }
}
