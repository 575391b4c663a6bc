//! Which workers this one misses. That changes only after a delay, as each change moves vnodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A worker is missed after `delay` without an answer, and until it has been back for half of that.
pub(super) struct Missed {
    delay: Duration,
    pub workers: BTreeSet<usize>,
    /// Since when a worker has been otherwise than `workers` says.
    changed: BTreeMap<usize, Instant>,
    /// When a source or sink of any worker was last known to wait for its server.
    outage: Option<Instant>,
}

impl Missed {
    pub fn new(delay: Duration, workers: BTreeSet<usize>) -> Self {
        Self { delay, workers, changed: BTreeMap::new(), outage: None }
    }

    pub fn note_outage(&mut self, now: Instant) {
        self.outage = Some(now);
    }

    /// Whether a server may still be down. Workers can't tell between two runs, so an outage counts for a while.
    pub fn had_outage(&self, now: Instant) -> bool {
        self.outage.is_some_and(|last| now - last < self.delay)
    }

    /// Whether one of so many `workers` has stopped answering, and is not missed yet.
    pub fn has_newly_silent(&self, workers: usize) -> bool {
        self.changed.range(..workers).any(|(worker, _)| !self.workers.contains(worker))
    }

    /// `is_working` is `None` if the worker has not answered. One that only answers is neither missed nor back.
    pub fn note(&mut self, worker: usize, is_working: Option<bool>, now: Instant) {
        let is_missed = self.workers.contains(&worker);
        let (has_changed, delay) =
            if is_missed { (is_working == Some(true), self.delay / 2) } else { (is_working.is_none(), self.delay) };
        let since = self.changed.remove(&worker).unwrap_or(now);
        if has_changed && now - since < delay {
            self.changed.insert(worker, since);
        } else if has_changed && !self.workers.remove(&worker) {
            self.workers.insert(worker);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unbroken_absence_or_return_counts() {
        let mut missed = Missed::new(Duration::from_secs(60), BTreeSet::new());
        let began = Instant::now();
        for (second, is_working, is_missed) in [
            (0, None, false),
            (50, Some(false), false),
            (60, None, false),
            (119, None, false),
            (120, None, true),
            (130, Some(true), true),
            (150, Some(false), true),
            (160, Some(true), true),
            (190, Some(true), false),
        ] {
            missed.note(2, is_working, began + Duration::from_secs(second));
            assert_eq!(missed.workers.contains(&2), is_missed, "at {second} s");
            assert_eq!(missed.has_newly_silent(3), is_working.is_none() && !is_missed, "at {second} s");
        }
    }
}
