//! Which process does each worker's part of a job whose volumes are in a bucket, or have copies on other workers.
//!
//! A lease covers a worker's cores, vnodes, partitions and outbox. It has no time limit: it ends when the log
//! has the next one, and the bucket or the copies, and the sinks, fence a holder that doesn't know yet.

use crate::{Command, Outcome, Phase, Proposal, State, StopReason, Ticket};

crate::replicated! {
    /// The right to run a worker.
    #[derive(Copy)]
    pub struct Lease {
        /// Counts the worker's leases from 1. It is the incarnation in the holder's tickets.
        pub number: u64,
        /// The worker whose process holds it.
        pub worker: u16,
        /// A random number of that process.
        pub process: u64,
    }
}

/// A worker, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It answers, and can run its own worker.
    Ready {
        /// See [`Lease::process`].
        process: u64,
        /// It can also run other workers.
        takes_guests: bool,
    },
    /// It is not ready, but may be back soon.
    Away,
    /// It has not been ready for the failover timeout.
    Lost,
}

impl State {
    /// The lease that the leader should propose next, given the presence of each worker.
    #[must_use]
    pub fn next_assignment(&self, workers: &[Presence]) -> Option<Proposal> {
        self.next_assignment_by(workers, &|_, _| false)
    }

    /// Like [`Self::next_assignment`]. A lost worker goes to a host for which `has_copy(worker, host)` holds, if there is one.
    #[must_use]
    pub fn next_assignment_by(&self, workers: &[Presence], has_copy: &dyn Fn(usize, usize) -> bool) -> Option<Proposal> {
        // A move would cost the run its last checkpoint.
        if self.stop.is_some() {
            return None;
        }

        let entries = || (0..).zip(workers.iter().zip(&self.leases));
        let returned = entries().find_map(|(worker, (presence, lease))| match *presence {
            Presence::Ready { process, .. } if lease.is_none_or(|lease| (lease.worker, lease.process) != (worker, process)) => {
                Some((worker, worker, process))
            }
            _ => None,
        });

        let taken_over = || {
            let is_orphan = |presence: &Presence, lease: &Option<Lease>| {
                *presence == Presence::Lost && !lease.is_some_and(|lease| can_stay(&lease, workers))
            };
            let (worker, _) = entries().find(|(_, (presence, lease))| self.allows_takeover() && is_orphan(presence, lease))?;
            self.best_heir(workers, |host| has_copy(worker.into(), host.into())).map(|(host, process)| (worker, host, process))
        };

        let (worker, host, process) = returned.or_else(taken_over)?;
        let lease = Lease { number: self.lease_number(usize::from(worker)) + 1, worker: host, process };
        Some(Proposal { worker, ticket: Ticket::default(), command: Command::Assign(lease) })
    }

    /// 0 if the worker has had no lease.
    pub(crate) fn lease_number(&self, worker: usize) -> u64 {
        self.leases.get(worker).copied().flatten().map_or(0, |lease| lease.number)
    }

    /// Whether leases may move. Until the first checkpoint, a worker may need files that were prepared for the start and are not
    /// in the bucket.
    #[must_use]
    pub fn allows_takeover(&self) -> bool {
        let has_ended = matches!(self.last_outcome, Some(Outcome::Finished | Outcome::Stopped(StopReason::Order(_))));
        self.has_checkpointed && !(self.phase == Phase::Join && has_ended)
    }

    fn best_heir(&self, workers: &[Presence], has_copy: impl Fn(u16) -> bool) -> Option<(u16, u64)> {
        let willing = (0..).zip(workers).filter_map(|(worker, presence)| match *presence {
            Presence::Ready { process, takes_guests: true } => Some((worker, process)),
            _ => None,
        });
        // The last of equal ones, as worker 0 alone serves some sources and sinks.
        let leases_of = |worker: u16| self.leases.iter().flatten().filter(|lease| lease.worker == worker).count();
        willing.min_by_key(|(worker, _)| (!has_copy(*worker), leases_of(*worker), u16::MAX - *worker))
    }
}

/// Whether the holder of a lost worker's lease still runs that worker, or may be back soon.
fn can_stay(lease: &Lease, workers: &[Presence]) -> bool {
    match workers.get(usize::from(lease.worker)) {
        Some(Presence::Ready { process, takes_guests }) => *process == lease.process && *takes_guests,
        Some(Presence::Away) => true,
        Some(Presence::Lost) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{Away, Lost};
    use super::*;
    use crate::Step;

    const READY: Presence = Presence::Ready { process: 1, takes_guests: true };

    /// Applies all assignments, and returns the worker that holds each lease.
    fn settle(state: &mut State, workers: &[Presence]) -> Vec<u16> {
        while let Some(proposal) = state.next_assignment(workers) {
            state.apply(proposal);
        }
        state.leases.iter().flatten().map(|lease| lease.worker).collect()
    }

    #[test]
    fn leases_of_lost_workers_are_spread_and_handed_back() {
        let mut state = State::new(5);
        assert_eq!(settle(&mut state, &[READY; 5]), [0, 1, 2, 3, 4]);
        let two_lost = [Lost, Lost, READY, READY, READY];
        assert_eq!(settle(&mut state, &two_lost), [0, 1, 2, 3, 4], "the group has no checkpoint yet");

        state.has_checkpointed = true;
        assert_eq!(settle(&mut state, &[Away, READY, READY, READY, READY]), [0, 1, 2, 3, 4]);
        assert_eq!(settle(&mut state, &two_lost), [4, 3, 2, 3, 4]);
        assert_eq!(settle(&mut state, &[Lost, Lost, READY, READY, Away]), [4, 3, 2, 3, 4]);

        let declining = Presence::Ready { process: 1, takes_guests: false };
        assert_eq!(settle(&mut state, &[Lost, Lost, READY, READY, declining]), [2, 3, 2, 3, 4]);
        assert_eq!(settle(&mut state, &[Lost, READY, READY, READY, READY]), [2, 1, 2, 3, 4]);

        state.last_outcome = Some(Outcome::Finished);
        assert_eq!(settle(&mut state, &[READY, Lost, READY, READY, READY]), [0, 1, 2, 3, 4], "nothing is left to take over");
    }

    #[test]
    fn only_the_newest_lease_counts() {
        let mut state = State::new(2);
        let assign = |number| Command::Assign(Lease { number, worker: 0, process: number });
        let ticket = |incarnation, attempt| Ticket { incarnation, process: 0, attempt };
        let join = || Command::Join(Box::default());

        for (ticket, command) in [
            (ticket(0, 0), assign(1)),
            (ticket(1, 1), join()),
            (ticket(0, 0), assign(2)),
            (ticket(0, 0), assign(1)),
            (ticket(1, 2), join()),
        ] {
            state.apply(Proposal { worker: 0, ticket, command });
        }

        assert_eq!((state.lease_number(0), state.members[0].ticket), (2, None));
        assert_eq!([1, 2].map(|lease| state.step(0, &ticket(lease, 2))), [Step::Superseded, Step::Wait]);
    }
}
