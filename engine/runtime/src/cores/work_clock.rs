//! A core's share in the job's [clock of work](WorkTime), by which queues are bounded.
//!
//! Each core adds its own work, and skips ahead to the clock of any core that is further. So one slow core is enough to shorten the
//! queues of all. It doesn't use the core's [`Env`](crate::options::env::Env), whose simulated clock moves when read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::exchange::allowance::WorkTime;

/// How much work a queue may hold.
const WINDOW_NS: u64 = 250_000_000;
/// The same in a job with lookups. A round of them takes a round trip, however few keys it has.
const LOOKUP_WINDOW_NS: u64 = 2_000_000_000;
/// The fewest rows that a poll asks for, in a job without lookups.
const POLL_ROWS_MIN: usize = 32;
/// A core tells the others of its work in steps of this size, as they all read that word in each turn.
const SHARED_STEP_NS: u64 = 10_000_000;
/// After nodes have run for this long in one turn, marks get turns of their own.
const LONG_TURN: Duration = Duration::from_millis(25);

#[derive(Debug)]
pub(super) struct WorkClock {
    now_ns: u64,
    /// The time that other cores know of.
    shared_ns: u64,
    /// The most keys that a node looks up at a time, if any does.
    keys_per_round: Option<usize>,
    /// For how long nodes may still work before sources are polled again.
    for_marks: Duration,
}

impl WorkClock {
    pub fn new(keys_per_round: Option<usize>) -> Self {
        Self { now_ns: 0, shared_ns: 0, keys_per_round, for_marks: Duration::ZERO }
    }

    pub fn time(&self) -> WorkTime {
        WorkTime { now_ns: self.now_ns, window_ns: if self.keys_per_round.is_some() { LOOKUP_WINDOW_NS } else { WINDOW_NS } }
    }

    pub fn poll_rows_min(&self) -> usize {
        self.keys_per_round.unwrap_or(POLL_ROWS_MIN)
    }

    /// Adds a turn's work. `of_job` is the furthest clock of all cores, ns.
    pub fn advance(&mut self, work: Duration, of_job: &AtomicU64) {
        self.now_ns = self.now_ns.saturating_add(work.as_nanos() as u64);
        let furthest_ns = of_job.load(Ordering::Relaxed);
        if furthest_ns >= self.now_ns {
            self.now_ns = furthest_ns;
            self.shared_ns = furthest_ns;
        } else if self.now_ns - self.shared_ns >= SHARED_STEP_NS {
            of_job.fetch_max(self.now_ns, Ordering::Relaxed);
            self.shared_ns = self.now_ns;
        }
    }

    /// Whether sources are polled in this turn, in which nodes have worked for `work`, if at all.
    ///
    /// A mark takes several turns to reach the sinks. If each of them had a slow batch, epochs would fall ever further behind the
    /// clock, and checkpoints with them. So after a long turn, nodes get up to a quarter of its time without new rows.
    pub fn allows_polls(&mut self, work: Option<Duration>) -> bool {
        self.for_marks = match work {
            None => Duration::ZERO,
            Some(work) if self.for_marks.is_zero() && work >= LONG_TURN => work / 4,
            Some(work) => self.for_marks.saturating_sub(work.max(Duration::from_micros(1))),
        };
        self.for_marks.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_follows_the_busiest_core() {
        let of_job = AtomicU64::new(0);
        let mut busy = WorkClock::new(None);
        let mut idle = WorkClock::new(None);
        for _ in 0..10 {
            busy.advance(Duration::from_millis(20), &of_job);
            idle.advance(Duration::from_millis(5), &of_job);
        }
        assert_eq!([busy.time().now_ns, idle.time().now_ns], [200_000_000; 2]);
    }

    #[test]
    fn sources_wait_for_a_part_of_a_long_turn_at_most() {
        let mut clock = WorkClock::new(None);
        let turns_ms = [Some(1), Some(40), Some(6), Some(6), Some(40), None, Some(40), Some(40)];
        let polls = turns_ms.map(|ms| clock.allows_polls(ms.map(Duration::from_millis)));
        assert_eq!(polls, [true, false, false, true, false, true, false, true]);
    }
}
