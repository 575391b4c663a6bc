//! The model with its volumes in a bucket. Workers are lost, with or without their Raft logs, and a process whose lease has moved
//! goes on as a zombie, for as long as it likes and with any outdated view of the log.

use super::{Checked, End, Process, World};
use crate::{Lease, Outcome, Presence};

/// The most zombies at a time.
const ZOMBIES_MAX: usize = 4;

pub(super) struct Failover {
    /// The process of each worker; `None` while it is lost.
    processes: Vec<Option<u64>>,
    /// Numbers processes and downloads.
    count: u64,
    /// With the workers that they ran.
    zombies: Vec<(usize, Process)>,
    /// The bucket accepts a write from anyone.
    is_unfenced: bool,
    counts: Counts,
}

/// What has happened, to show that the seeds reach it.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    takeovers: u32,
    hand_backs: u32,
    fenced_writes: u32,
}

impl Failover {
    fn next(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    fn is_alive(&self, lease: Lease) -> bool {
        self.processes[usize::from(lease.worker)] == Some(lease.process)
    }
}

impl World {
    fn with_failover(seed: u64, is_unfenced: bool) -> Self {
        let workers = 3 + seed as usize % 3;
        let processes = vec![Some(0); workers];
        let counts = Counts::default();
        let failover = Failover { processes, count: 0, zombies: Vec::new(), is_unfenced, counts };
        Self { failover: Some(failover), ..Self::new(seed, workers, 1, None) }
    }

    /// Copies a worker's volume, unless the process has the newest record already.
    pub(super) fn download(&mut self, worker: usize) {
        let volume = &self.volumes[worker];
        let process = &mut self.processes[worker];
        if let Some(failover) = &mut self.failover
            && (process.session == 0 || volume.owner != process.session)
        {
            process.session = failover.next();
            process.downloaded = volume.records;
        }
    }

    /// Appends a record to the worker's volume. Only the start of a run may take the volume from another process, and only if its
    /// copy is current. A process that is refused leaves its run.
    pub(super) fn write_record(&mut self, worker: usize, is_start: bool) -> bool {
        let Some(failover) = &mut self.failover else { return true };
        let volume = &mut self.volumes[worker];
        let process = &mut self.processes[worker];
        let is_accepted = volume.owner == process.session || is_start && volume.records == process.downloaded;
        if is_accepted || failover.is_unfenced {
            volume.owner = process.session;
            volume.records += 1;
            return true;
        }

        failover.counts.fenced_writes += 1;
        process.ticket = None;
        process.sending = None;
        process.waiting = None;
        false
    }

    /// The leader proposes a lease, and the processes follow the log.
    fn assign(&mut self) {
        let Some(failover) = &self.failover else { return };
        let presence =
            |process: &Option<u64>| process.map_or(Presence::Lost, |process| Presence::Ready { process, takes_guests: true });

        let workers: Vec<Presence> = failover.processes.iter().map(presence).collect();
        if let Some(proposal) = self.history[self.history.len() - 1].next_assignment(&workers) {
            self.delayed.push(proposal.clone());
            self.apply(proposal);
        }

        let Some(failover) = &mut self.failover else { return };
        let view = self.history.len() - 1;
        for (worker, (process, lease)) in self.processes.iter_mut().zip(&self.history[view].leases).enumerate() {
            if process.lease == *lease {
                continue;
            }
            let is_guest = |lease: &Option<Lease>| lease.is_some_and(|lease| usize::from(lease.worker) != worker);
            failover.counts.takeovers += u32::from(is_guest(lease));
            failover.counts.hand_backs += u32::from(is_guest(&process.lease) && !is_guest(lease));
            let before = std::mem::replace(process, Process { lease: *lease, view, ..Process::default() });
            if before.lease.is_some() && failover.zombies.len() < ZOMBIES_MAX {
                failover.zombies.push((worker, before));
            }
        }
    }

    /// One step of a lease's holder, unless it is paused or dead; or of a zombie.
    fn step(&mut self, worker: usize, has_zombies: bool) -> Checked {
        let Some(failover) = &mut self.failover else { return Ok(()) };
        if !has_zombies || failover.zombies.is_empty() || self.random.below(4) > 0 {
            return if self.processes[worker].lease.is_some_and(|lease| failover.is_alive(lease)) {
                self.act(worker)
            } else {
                Ok(())
            };
        }

        let (worker, zombie) = failover.zombies.swap_remove(self.random.below(failover.zombies.len()));
        let holder = std::mem::replace(&mut self.processes[worker], zombie);
        // A worker that is cut off learns nothing more.
        self.processes[worker].is_cut_off = self.random.below(20) > 0;

        let acted = self.act(worker);
        let zombie = std::mem::replace(&mut self.processes[worker], holder);
        if let Some(failover) = self.failover.as_mut().filter(|_| zombie.end.is_none()) {
            failover.zombies.push((worker, zombie));
        }

        acted
    }

    fn disturb(&mut self, worker: usize) {
        let Some(failover) = &mut self.failover else { return };
        let process = failover.next();
        let lost = failover.processes.iter().filter(|process| process.is_none()).count();
        match self.random.below(10) {
            0..=3 if lost < (self.volumes.len() - 1) / 2 => failover.processes[worker] = None,
            0..=5 => {
                for known in failover.processes.iter_mut().filter(|known| known.is_none()).take(1) {
                    *known = Some(process);
                }
            }
            6 => failover.processes[worker] = Some(process),
            7 => {
                // A worker is back with an empty volume, so a new group forms: after a checkpoint also without those that are lost.
                let is_committed = self.history[self.history.len() - 1].has_checkpointed;
                for known in failover.processes.iter_mut().filter(|known| known.is_some() || !is_committed) {
                    *known = Some(process);
                }
                failover.zombies.clear();
                self.new_epoch();
                self.history[0].has_checkpointed = is_committed;
            }
            _ if !self.delayed.is_empty() => {
                let proposal = self.delayed[self.random.below(self.delayed.len())].clone();
                self.apply(proposal);
            }
            _ => {}
        }
    }

    fn run_with_failover(mut self) -> Checked<Counts> {
        let workers = self.volumes.len();
        let calm = workers * (10 + self.random.below(40));
        for step in 0..(super::FAULTY_STEPS + super::QUIET_STEPS) * workers {
            let worker = self.random.below(workers);
            if step < super::FAULTY_STEPS * workers && self.random.below(calm) == 0 {
                self.disturb(worker);
            } else if self.random.below(8) == 0 {
                self.assign();
            } else {
                self.step(worker, step % 200 > 100)?;
            }

            let state = &self.history[self.history.len() - 1];
            let Some(failover) = &mut self.failover else { break };

            if state.last_outcome == Some(Outcome::Finished) {
                return super::require(self.output.iter().all(|end| *end == super::INPUT), "output is missing")
                    .map(|()| failover.counts);
            }

            if self.processes.iter().any(|process| process.end == Some(End::StateLost)) {
                return Err("a volume in the bucket lacks its part".to_owned());
            }

            // Otherwise the job must finish without the workers that are still lost.
            if step == super::FAULTY_STEPS * workers && !state.has_checkpointed {
                let process = failover.next();
                for known in &mut failover.processes {
                    *known = known.or(Some(process));
                }
            }
        }

        Err("the job does not finish".to_owned())
    }
}

#[test]
fn output_is_exactly_once_with_takeovers_hand_backs_and_zombies() {
    let only = std::env::var("TIDERACE_SEED").ok().and_then(|seed| seed.parse().ok());
    let simulate = |seed| World::with_failover(seed, false).run_with_failover();
    let seeds = only.map_or(0..tiderace_testing::rounds(300, 1500), |seed| seed..seed + 1);
    let all: Vec<Counts> = seeds.map(|seed| simulate(seed).unwrap_or_else(|why| panic!("TIDERACE_SEED={seed}: {why}"))).collect();
    let seeds_with = |count: fn(&Counts) -> u32| all.iter().filter(|counts| count(counts) > 0).count();
    let reached = [seeds_with(|c| c.takeovers), seeds_with(|c| c.hand_backs), seeds_with(|c| c.fenced_writes)];
    assert!(only.is_some() || reached.iter().all(|seeds| *seeds >= all.len() / 15), "{reached:?}");
}

#[test]
fn the_bucket_must_fence_zombies() {
    let is_wrong = |seed| World::with_failover(seed, true).run_with_failover().is_err_and(|why| why != "the job does not finish");
    assert!((0..5000).any(is_wrong));
}
