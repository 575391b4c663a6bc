//! The event time of a table over all cores. Workers exchange and merge their copies; a stale copy only gives a lower watermark.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Beyond this many steps between the slowest and the fastest core, watermarks wait for a later step.
const PENDING_STEPS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// For each core, the step before which it has taken all rows.
    steps: Vec<u64>,
    /// Those rows belong to this epoch or earlier ones.
    epoch: u64,
    /// The greatest watermark in each commit that some core has yet to finish, µs.
    pending_us: BTreeMap<u64, i64>,
    /// The greatest watermark in the snapshot and in the other commits, µs.
    settled_us: i64,
}

impl Progress {
    pub fn new(cores: usize) -> Self {
        Self { steps: vec![0; cores], epoch: 0, pending_us: BTreeMap::new(), settled_us: i64::MIN }
    }

    /// Records the watermark of a row in `step`.
    pub fn observe(&mut self, step: u64, watermark_us: i64) {
        let merged = if self.pending_us.len() >= PENDING_STEPS_MAX { self.pending_us.pop_last() } else { None };
        let (last_step, last_us) = merged.unwrap_or((0, i64::MIN));
        let pending = self.pending_us.entry(step.max(last_step)).or_insert(i64::MIN);
        *pending = watermark_us.max(last_us).max(*pending);
        self.settle();
    }

    pub fn arrive(&mut self, core: usize, step: u64, epoch: u64) {
        if let Some(known) = self.steps.get_mut(core).filter(|known| **known < step) {
            *known = step;
            self.epoch = self.epoch.max(epoch);
            self.settle();
        }
    }

    pub fn merge(&mut self, other: &Self) {
        for (core, step) in other.steps.iter().enumerate() {
            self.arrive(core, *step, other.epoch);
        }
        for (step, us) in &other.pending_us {
            self.observe(*step, *us);
        }
        self.settled_us = self.settled_us.max(other.settled_us);
    }

    /// The watermark for a core in `epoch`. In earlier epochs, a core with rows to come may still count as idle.
    pub fn watermark_us(&self, epoch: u64) -> i64 {
        if epoch >= self.epoch { self.settled_us } else { i64::MIN }
    }

    fn settle(&mut self) {
        let first_unfinished = self.steps.iter().copied().min().unwrap_or(0).max(1);
        while let Some(entry) = self.pending_us.first_entry().filter(|entry| *entry.key() < first_unfinished) {
            self.settled_us = self.settled_us.max(entry.remove());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watermark_never_comes_from_a_commit_that_a_core_has_yet_to_finish() {
        let mut fast = Progress::new(2);
        let mut slow = Progress::new(2);
        for step in 1..1000 {
            fast.observe(step, step as i64);
        }
        fast.arrive(0, 1000, 7);

        for step in 1..=1000 {
            slow.merge(&fast);
            slow.arrive(1, step, 5);
            assert!(slow.watermark_us(7) < step as i64 && slow.pending_us.len() <= PENDING_STEPS_MAX);
        }
        assert_eq!([6, 7].map(|epoch| slow.watermark_us(epoch)), [i64::MIN, 999]);
    }
}
