//! Decides which workers answer, but hold the job up. A worker is judged only against the others: if most have the same trouble,
//! nobody is replaced.

use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiderace_protocol::{Phase, Presence, State};

use crate::raft::is_quorum;

/// A barrier's deadline and the first probation, in failover timeouts.
const DEADLINE_TIMEOUTS: u32 = 6;
const PROBATION_TIMEOUTS: u32 = 3;
/// Both grow up to this.
const WAIT_MAX: Duration = Duration::from_secs(30 * 60);

/// Why a worker that answers cannot do its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Fault {
    /// It cannot write to its volume.
    Volume,
    /// It cannot write to the bucket with the checkpoints.
    Bucket,
    /// One of its cores has stopped taking turns.
    StuckCore,
    /// It cannot reach this worker, or the other way round.
    Link(usize),
    /// It has missed the deadline of a checkpoint.
    Late,
}

/// Completes "worker 1 …".
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume => f.write_str("cannot write to its volume"),
            Self::Bucket => f.write_str("cannot write to the checkpoint bucket"),
            Self::StuckCore => f.write_str("has a core that is stuck"),
            Self::Link(peer) => write!(f, "has no working connection with worker {peer}"),
            Self::Late => f.write_str("has missed the deadline of a checkpoint"),
        }
    }
}

/// What a worker has found out about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// Set while a check of its volume, the bucket or its cores fails.
    pub fault: Option<Fault>,
    /// A source or sink waits for its server, as it would on any other worker.
    pub waits_for_connector: bool,
}

/// What a worker tells the leader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub health: Health,
    /// The workers that don't answer its greetings.
    pub unreachable: Vec<usize>,
}

/// The leader's memory of its workers.
pub(crate) struct Judge {
    leader: usize,
    timeout: Duration,
    workers: Vec<WorkerHistory>,
    /// The barrier that most workers have reached, and since when.
    barrier: Option<((u64, u64, Phase), Instant)>,
    /// How long the others may take then.
    deadline: Duration,
    /// The newest complete checkpoint at the last call.
    complete: u64,
}

#[derive(Clone, Copy, Default)]
struct WorkerHistory {
    /// Since when it has a fault while the job waits.
    suspected: Option<Instant>,
    exclusion: Option<Exclusion>,
    /// The length of its last probation, and when that ended.
    probation: Duration,
    released: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Exclusion {
    fault: Fault,
    last_faulty: Instant,
    /// The newest complete checkpoint when it began.
    complete: u64,
}

impl Judge {
    /// `excluded` are the verdicts of the previous leader.
    pub fn new(leader: usize, workers: usize, timeout: Duration, excluded: &[(usize, Fault)], now: Instant) -> Self {
        let workers = vec![WorkerHistory::default(); workers];
        let deadline = timeout * DEADLINE_TIMEOUTS;
        let mut judge = Self { leader, timeout, workers, barrier: None, deadline, complete: 0 };
        for (worker, fault) in excluded {
            judge.exclude(*worker, *fault, now);
        }
        judge
    }

    /// Returns the workers that should run elsewhere, and changes their presence so that they do.
    pub fn judge(&mut self, now: Instant, state: &State, reports: &[Report], presences: &mut [Presence]) -> Vec<(usize, Fault)> {
        if !state.allows_takeover() {
            *self = Self::new(self.leader, self.workers.len(), self.timeout, &[], now);
            return Vec::new();
        }

        let all = 0..presences.len();
        let is_ready = |worker: usize| matches!(presences[worker], Presence::Ready { .. });
        let is_moved = |worker: usize| state.leases[worker].is_some_and(|lease| usize::from(lease.worker) != worker);
        let faults = find_faults(self.leader, reports, is_ready, is_moved);
        let is_fit = |worker: &usize| is_ready(*worker) && faults[*worker].is_none();
        let fit = Vec::from_iter(all.clone().filter(|worker| is_fit(worker) && self.workers[*worker].exclusion.is_none()));
        let has_quorum = is_quorum(all.len(), fit.iter().copied());

        // Behind an exchange, a stuck core keeps all workers from their barrier.
        let is_stuck = all.clone().any(|worker| faults[worker] == Some(Fault::StuckCore) && !is_moved(worker));
        let is_waiting =
            std::mem::replace(&mut self.complete, state.complete) == state.complete && (state.is_waiting() || is_stuck);
        for worker in all.clone() {
            let record = &mut self.workers[worker];
            let is_suspect = faults[worker].is_some() && has_quorum && is_waiting;
            record.suspected = is_suspect.then(|| record.suspected.unwrap_or(now));

            match (&mut record.exclusion, faults[worker]) {
                (None, Some(fault)) if record.suspected.is_some_and(|since| now - since >= self.timeout) => {
                    self.exclude(worker, fault, now);
                }
                (None, _) => {}
                // Nobody has taken over, and the job runs again.
                (Some(_), _) if !is_moved(worker) && !is_waiting => record.exclusion = None,
                (Some(exclusion), fault) if !is_fit(&worker) => {
                    exclusion.fault = fault.unwrap_or(exclusion.fault);
                    exclusion.last_faulty = now;
                }
                // Its return ends the run, so without a checkpoint in between the job might never have one.
                (Some(exclusion), _) => {
                    if !has_quorum || now - exclusion.last_faulty >= record.probation && state.complete > exclusion.complete {
                        record.exclusion = None;
                        record.released = Some(now);
                    }
                }
            }
        }

        let is_needed = |worker: usize| !is_quorum(all.len(), fit.iter().copied().filter(|other| *other != worker));
        let is_due = self.is_past_deadline(now, state, reports);

        // A worker that is late on a second host is slow by itself.
        if let Some(worker) =
            state.awaited().find(|worker| is_due && fit.contains(worker) && !is_moved(*worker) && !is_needed(*worker))
        {
            self.exclude(worker, Fault::Late, now);
            self.barrier = None;
            self.deadline = WAIT_MAX.min(self.deadline * 2);
        }

        let verdict = |worker: usize| {
            let fault = self.workers[worker].exclusion.map(|exclusion| exclusion.fault);
            Some((worker, fault.or(faults[worker].filter(|_| is_moved(worker)))?))
        };
        let excluded = Vec::from_iter(all.clone().filter_map(verdict));
        let is_included = |worker: &usize| excluded.iter().all(|(other, _)| other != worker);
        let has_heir =
            all.filter(is_included).any(|worker| matches!(presences[worker], Presence::Ready { takes_guests: true, .. }));
        for (worker, _) in &excluded {
            if let Presence::Ready { process, .. } = presences[*worker] {
                presences[*worker] = if has_heir { Presence::Lost } else { Presence::Ready { process, takes_guests: false } };
            }
        }

        excluded
    }

    fn exclude(&mut self, worker: usize, fault: Fault, now: Instant) {
        let Some(record) = self.workers.get_mut(worker) else { return };
        let is_repeated = record.released.is_some_and(|released| now - released < WAIT_MAX);
        record.probation = if is_repeated { WAIT_MAX.min(record.probation * 2) } else { self.timeout * PROBATION_TIMEOUTS };
        record.exclusion = Some(Exclusion { fault, last_faulty: now, complete: self.complete });
    }

    /// Whether most workers have waited too long for the rest of a checkpoint, and no known trouble explains that.
    fn is_past_deadline(&mut self, now: Instant, state: &State, reports: &[Report]) -> bool {
        let is_explained = reports.iter().any(|report| report.health.fault.is_some())
            || state.awaited().any(|worker| reports[worker].health.waits_for_connector);
        let is_awaited = state.started_us.is_some() && state.phase != Phase::Publish && state.waiting_count() * 2 > reports.len();

        let barrier = (state.run, state.version(), state.phase);
        if let Some(((run, ..), since)) = self.barrier.take_if(|(known, _)| *known != barrier)
            && run == state.run
            && state.started_us.is_some()
        {
            // It was passed after all, so the job's checkpoints may take this long.
            self.deadline = self.deadline.max(WAIT_MAX.min((now - since) * 4));
        }

        self.barrier = (is_awaited && !is_explained).then(|| self.barrier.unwrap_or((barrier, now)));
        self.barrier.is_some_and(|(_, since)| now - since >= self.deadline)
    }
}

/// Leaves a set of workers that reach their storage and each other, by dropping the one with the most broken links until there
/// are none.
fn find_faults(
    leader: usize,
    reports: &[Report],
    is_ready: impl Fn(usize) -> bool,
    is_moved: impl Fn(usize) -> bool,
) -> Vec<Option<Fault>> {
    let own_fault = |(worker, report): (usize, &Report)| report.health.fault.filter(|_| is_ready(worker));
    let mut faults = Vec::from_iter(reports.iter().enumerate().map(own_fault));
    loop {
        let left = Vec::from_iter((0..reports.len()).filter(|worker| is_ready(*worker) && faults[*worker].is_none()));
        let is_broken = |a: usize, b: usize| reports[a].unreachable.contains(&b) || reports[b].unreachable.contains(&a);
        let broken = |worker: usize| left.iter().copied().filter(move |other| is_broken(worker, *other));
        // Worker 0 stays if it can, as it alone serves clients.
        let worst = left.iter().copied().max_by_key(|at| (broken(*at).count(), is_moved(*at), *at != leader, *at));
        let Some((worker, peer)) = worst.and_then(|worker| Some((worker, broken(worker).next()?))) else { return faults };
        faults[worker] = Some(Fault::Link(peer));
    }
}
