//! Gives a worker that has returned its lease back at a checkpoint, so that no input is read again and no state is rolled back.
//!
//! ```text
//! rows flow while the worker loads its state ─▶ the leader stops the run ─▶ last checkpoint ─▶ the lease moves ─▶ next run
//! ```
//! Each wait has a limit, after which the lease moves as after a failure. A new leader only begins the waits again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiderace_protocol::{Cause, Command, Lease, Presence, Proposal, State, StopReason};

/// How long a worker that is ready may take to catch up and load its state.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// How far a process is with planned moves. It is part of each greeting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WarmUp {
    /// The workers that it doesn't run, but has loaded as far as it ever will.
    pub caught_up: BTreeSet<usize>,
    /// It was asked to stop, so its standbys should catch up at once.
    pub is_draining: bool,
}

/// What the leader sees.
pub(crate) struct View<'a> {
    pub state: &'a State,
    pub presences: &'a [Presence],
    pub warm_ups: &'a [WarmUp],
    /// A worker with a new volume waits for a new Raft group. It has loaded its state already.
    pub needs_new_group: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Leases may move at once.
    Assign,
    Wait,
    Propose(Proposal),
}

/// The leader's waits in one run.
pub(crate) struct HandBack {
    /// How long the last checkpoint may take. A sink that is down holds it up, and no lease moves meanwhile.
    stop_timeout: Duration,
    run: u64,
    warming_since: Option<Instant>,
    stopping_since: Option<Instant>,
}

impl HandBack {
    pub fn new(stop_timeout: Duration) -> Self {
        Self { stop_timeout, run: 0, warming_since: None, stopping_since: None }
    }

    pub fn decide(&mut self, now: Instant, view: &View<'_>) -> Decision {
        let state = view.state;
        if self.run != state.run {
            *self = Self { run: state.run, ..Self::new(self.stop_timeout) };
        }

        let is_away = |worker: &usize| state.leases[*worker].is_some_and(|lease| usize::from(lease.worker) != *worker);
        let away = Vec::from_iter((0..state.leases.len()).filter(is_away));
        let Some(&first) = away.first().filter(|_| state.started_us.is_some()) else { return Decision::Assign };

        // Another run ignores the holder's ticket.
        let ticket = state.members[first].ticket.unwrap_or_default();
        let propose = |command| Decision::Propose(Proposal { worker: first as u16, ticket, command });

        // A process that drains has a time limit of its own.
        if state.stop == Some(StopReason::Shutdown) && view.warm_ups.iter().all(|warm_up| !warm_up.is_draining) {
            let is_late = now - *self.stopping_since.get_or_insert(now) >= self.stop_timeout;
            return if is_late { propose(Command::Abort(Cause::Moved(first as u16))) } else { Decision::Wait };
        }

        let returned =
            Vec::from_iter(away.into_iter().filter(|worker| matches!(view.presences[*worker], Presence::Ready { .. })));
        if state.stop.is_some() || !view.are_holders_fit() || returned.is_empty() && !view.needs_new_group {
            self.warming_since = None;
            return Decision::Assign;
        }

        let is_late = now - *self.warming_since.get_or_insert(now) >= WARM_UP_TIMEOUT;
        let are_warm = returned.iter().all(|worker| view.warm_ups[*worker].caught_up.contains(worker));
        if are_warm || is_late { propose(Command::Stop(StopReason::Shutdown)) } else { Decision::Wait }
    }
}

impl View<'_> {
    /// Whether every lease can stay where it is, so that the run can take a last checkpoint.
    fn are_holders_fit(&self) -> bool {
        let is_fit = |worker: usize, lease: Lease| match self.presences[usize::from(lease.worker)] {
            Presence::Ready { process, takes_guests } => {
                process == lease.process && (takes_guests || usize::from(lease.worker) == worker)
            }
            Presence::Away | Presence::Lost => false,
        };
        self.state.leases.iter().enumerate().all(|(worker, lease)| lease.is_some_and(|lease| is_fit(worker, lease)))
    }
}

#[cfg(test)]
mod tests {
    use tiderace_protocol::{Phase, Ticket};

    use super::*;

    const READY: Presence = Presence::Ready { process: 1, takes_guests: true };
    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Rows flow, and worker 1 runs worker 2, which has returned.
    struct Job {
        state: State,
        presences: [Presence; 3],
        warm_ups: [WarmUp; 3],
        needs_new_group: bool,
        leader: HandBack,
        now: Instant,
    }

    impl Job {
        fn new() -> Self {
            let mut state = State::new(3);
            state.leases = [0, 1, 1].map(|worker| Some(Lease { number: 1, worker, process: 1 })).into();
            state.members[2].ticket = Some(Ticket { incarnation: 1, process: 7, attempt: 1 });
            state.phase = Phase::Run;
            state.started_us = Some(0);

            let leader = HandBack::new(TIMEOUT);
            Self {
                state,
                presences: [READY; 3],
                warm_ups: Default::default(),
                needs_new_group: false,
                leader,
                now: Instant::now(),
            }
        }

        /// Lets `time` pass, and applies what the leader proposes then. Returns whether leases may move.
        fn may_assign_after(&mut self, time: Duration) -> bool {
            self.now += time;
            let needs_new_group = self.needs_new_group;
            let view = View { state: &self.state, presences: &self.presences, warm_ups: &self.warm_ups, needs_new_group };

            match self.leader.decide(self.now, &view) {
                Decision::Assign => return true,
                Decision::Wait => {}
                Decision::Propose(proposal) => self.state.apply(proposal),
            }
            false
        }
    }

    #[test]
    fn the_run_stops_once_the_worker_has_caught_up_or_has_had_its_time() {
        for catches_up in [true, false] {
            let mut job = Job::new();
            assert!(!job.may_assign_after(Duration::ZERO) && !job.may_assign_after(WARM_UP_TIMEOUT / 2));
            assert_eq!(job.state.stop, None);

            job.warm_ups[2].caught_up.extend(catches_up.then_some(2));
            assert!(!job.may_assign_after(if catches_up { Duration::ZERO } else { WARM_UP_TIMEOUT / 2 }));
            assert_eq!((job.state.stop, job.state.phase), (Some(StopReason::Shutdown), Phase::Run));
        }
    }

    #[test]
    fn a_new_group_waits_for_a_checkpoint_too() {
        let mut job = Job::new();
        job.presences[2] = Presence::Lost;
        assert!(job.may_assign_after(Duration::ZERO));

        job.needs_new_group = true;
        assert!(!job.may_assign_after(Duration::ZERO));
        assert_eq!(job.state.stop, Some(StopReason::Shutdown));
    }

    #[test]
    fn a_stop_that_hangs_is_aborted_unless_a_process_drains_or_it_was_ordered() {
        let order = StopReason::Order("upgrade".to_owned());
        for (reason, is_draining, phase) in
            [(StopReason::Shutdown, false, Phase::Join), (StopReason::Shutdown, true, Phase::Run), (order, false, Phase::Run)]
        {
            let mut job = Job::new();
            job.state.stop = Some(reason);
            job.warm_ups[0].is_draining = is_draining;
            // The worker that has returned may be gone again.
            job.presences[2] = Presence::Lost;

            job.may_assign_after(Duration::ZERO);
            job.may_assign_after(TIMEOUT / 2);
            assert_eq!(job.state.phase, Phase::Run);
            job.may_assign_after(TIMEOUT / 2);
            assert_eq!(job.state.phase, phase);
        }
    }

    #[test]
    fn nothing_waits_while_no_rows_flow_or_a_holder_has_failed() {
        let mut job = Job::new();
        job.state.started_us = None;
        assert!(job.may_assign_after(Duration::ZERO));

        let restarted = Presence::Ready { process: 2, takes_guests: true };
        let declining = Presence::Ready { process: 1, takes_guests: false };
        for (worker, presence) in [(0, Presence::Lost), (1, Presence::Away), (0, restarted), (1, declining)] {
            let mut job = Job::new();
            job.presences[worker] = presence;
            assert!(job.may_assign_after(Duration::ZERO), "worker {worker} is {presence:?}");
        }
    }
}
