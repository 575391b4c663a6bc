//! The faults that can hit a job on any platform.

use std::collections::BTreeSet;
use std::path::Path;

use tiderace_base::error::Code;

use super::{Changes, MOMENT_US_MAX, SLOW_SYNC_US, Scenario, checkpoints};
use crate::damage;
use crate::machine::disk;
use crate::machine::network::{Cut, network};
use crate::machine::scheduler::{self, unsimulated};
use crate::models::bucket::{self, bucket};
use crate::models::{sinks, source};
use crate::script::{Fault, Trouble};
use crate::supervisor::Supervisor;
use crate::trace::{self, Promise};

/// A failover on quick disks that takes longer than this counts as stuck, µs.
const FAILOVER_US_MAX: u64 = 20_000_000;
/// The same on the slowest disks, where each checkpoint takes seconds.
const SLOW_FAILOVER_US_MAX: u64 = 30_000_000;
/// By then a job has postponed the cut after a checkpoint that the bucket holds up, µs.
const POSTPONED_US: u64 = 2_000_000;
/// Long enough for a standby to try to take over, µs.
const ABSENCE_US: u64 = 4_000_000;

impl<S: Supervisor> Scenario<S> {
    pub(super) fn inject(&mut self, fault: Fault)
    where
        Self: Changes,
    {
        let needs_rows = fault.needs_rows();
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
            // The wait for the repair of an earlier loss has ended with the first worker's end.
            Fault::LostHost if self.supervisor.is_ending() && !self.has_one_fault => {}
            Fault::LostHost => self.lose_host(victim),
            Fault::LostVolume if self.supervisor.is_ending() => {}
            Fault::LostVolume => {
                trace::count("lost volumes");
                self.supervisor.kill(victim);
                self.lose_volume(victim);
                self.expect_rows("after a worker has lost its volume");
            }
            Fault::Isolation => {
                trace::count("zombies");
                network().cuts.extend(all_others.flat_map(|host| [Cut::Packets(victim, host), Cut::Packets(host, victim)]));
                self.expect_rows("while one worker is cut off");
            }
            Fault::HalfAlive(trouble) => {
                let is_slow = disk::of_host(victim, |disk| disk.sync_us_max) == SLOW_SYNC_US;
                let limit_us = if is_slow { SLOW_FAILOVER_US_MAX } else { FAILOVER_US_MAX };
                let hangs_until_us = if trouble == Trouble::HungDisk { until_us + limit_us } else { 0 };
                disk::of_host(victim, |disk| disk.stalled_until_us = hangs_until_us);
                network().cuts = match trouble {
                    Trouble::MissesPeer => vec![Cut::Packets(victim, other), Cut::Packets(other, victim)],
                    Trouble::CannotConnect => all_others.map(|host| Cut::Connections(victim, host)).collect(),
                    Trouble::CannotAccept => all_others.map(|host| Cut::Connections(host, victim)).collect(),
                    Trouble::MissesBucket => vec![Cut::Connections(victim, bucket::HOST)],
                    Trouble::HungDisk => Vec::new(),
                };

                if !self.do_rows_flow(limit_us) {
                    trace::fail(Promise::Progress, format!("no rows flow around a pod with {trouble:?}"));
                }

                if !self.supervisor.has_finished() {
                    trace::count(&format!("pods with {trouble:?}"));
                }
                self.run_until(hangs_until_us.saturating_sub(scheduler::now_us()), |_| false);
            }
            _ => self.change(fault),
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

    pub(super) fn lose_power(&mut self, victim: usize) {
        let job = &mut self.supervisor;
        if job.outlasts_one_host() && !self.random.one_in(4) {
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
        let workers = self.deployment.layout.processes();
        self.supervisor.hosts().lost = Some(victim);
        self.supervisor.kill(victim);
        self.expect_rows("while one worker is gone");

        if !self.has_bucket {
            trace::count("takeovers from copies");
        } else if self.random.one_in(2) && workers == 3 && !self.supervisor.has_finished() {
            let second = (victim + 1 + self.random.index(2)) % workers;
            trace::count("groups of two");
            self.supervisor.kill(second);
            self.lose_volume(second);
            self.expect_rows("while one worker of three is gone, and another has lost its volume");
        }

        if self.random.one_in(2) {
            self.lose_volume(victim);
        }
        self.supervisor.hosts().lost = None;
    }

    /// After each flip the damaged worker restarts, or the one whose state it is, or that one stays away for a while.
    fn flip_bits(&mut self, host: usize, parts: &[&str]) {
        self.supervisor.hosts().tolerated.push(Code::CheckpointDamaged);
        let volumes = Vec::from_iter((0..self.deployment.layout.processes()).map(|worker| self.deployment.folder_of(worker)));
        let mut done = BTreeSet::new();
        while let Some(victim) = unsimulated(|| damage::next_victim(&volumes, host, &done)) {
            done.insert(victim.kind.clone());
            if !parts.iter().any(|part| victim.kind.contains(part)) {
                continue;
            }

            trace::note(format_args!("FAULT flips a bit in {}", victim.path.display()));
            trace::count(&format!("flips in {}", victim.kind));
            unsimulated(|| damage::flip_a_bit(&victim.path, &mut self.random));

            if self.random.one_in(3) {
                self.supervisor.hosts().lost = Some(victim.owner);
                self.supervisor.kill(victim.owner);
                self.run_until(ABSENCE_US, |_| false);
                self.supervisor.hosts().lost = None;
            } else {
                self.supervisor.kill(self.random.pick(&[host, victim.owner]));
            }

            self.expect_copies();
            self.expect_rows(&format!("after a flip in {}", victim.kind));
            self.produce(1);
            self.await_moment(0);
        }
    }

    pub(super) fn lose_volume(&mut self, host: usize) {
        trace::note(format_args!("host {host} loses its volume"));
        let _absent = unsimulated(|| std::fs::remove_dir_all(self.deployment.folder_of(host)));
        self.supervisor.note_new_volume(host);
    }

    fn run_with_wrong_clock(&mut self, victim: usize, ahead_us: i64) {
        trace::count("wrong clocks");
        self.supervisor.hosts().tolerated.extend([Code::PeerMismatch, Code::CheckpointInFuture]);
        self.supervisor.hosts().wrong_clock = Some((victim, ahead_us));
        self.supervisor.kill(victim);
        self.run_until(MOMENT_US_MAX, |_| false);
        self.supervisor.hosts().wrong_clock = None;
        self.supervisor.kill(victim);
    }
}
