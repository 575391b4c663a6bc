//! The time before which all records of a table have been read, in all partitions and on all workers. It tells the job when no
//! older record of a deleted key can follow.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Deserialize, Serialize};

use crate::lock;

/// By the end of `epoch`, a core has taken all records that its partitions had at `time_s`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Reached {
    time_s: u32,
    epoch: u64,
}

/// Shared by the readers of a worker.
pub struct Frontier {
    /// A time before the end offsets of this worker's splits were looked up.
    listed_s: AtomicU32,
    /// For each core of the job.
    cores: Mutex<Vec<Reached>>,
    /// What the other workers don't know yet, by core.
    unsent: Mutex<BTreeMap<usize, Reached>>,
}

impl Frontier {
    pub fn new(cores: usize) -> Self {
        Self { listed_s: 0.into(), cores: Mutex::new(vec![Reached::default(); cores]), unsent: Mutex::default() }
    }

    /// All splits have the end offsets of a lookup that began at `time_ms`.
    pub fn set_listed(&self, time_ms: i64) {
        self.listed_s.store((time_ms / 1000) as u32, Ordering::Release);
    }

    pub fn set(&self, core: usize, reached: Reached) {
        if let Some(known) = lock(&self.cores).get_mut(core) {
            *known = reached;
        }
    }

    pub fn take_unsent(&self) -> BTreeMap<usize, Reached> {
        std::mem::take(&mut *lock(&self.unsent))
    }

    /// The time that all cores have reached by `epoch`; 0 if that is unknown.
    pub fn time_s(&self, epoch: u64) -> u32 {
        lock(&self.cores).iter().map(|core| if core.epoch <= epoch { core.time_s } else { 0 }).min().unwrap_or(0)
    }
}

/// One reader's way to the end offsets of a lookup.
#[derive(Default)]
pub struct Goal {
    time_s: u32,
    /// The partitions that haven't reached theirs yet.
    ends: Vec<(u64, i64)>,
    /// The poll by which all had.
    reached_in: Option<u64>,
}

impl Goal {
    /// Call it at the end of poll number `poll`. `is_read` says whether a partition was delivered up to an offset.
    pub fn check(&mut self, poll: u64, is_read: impl Fn(u64, i64) -> bool) {
        while self.ends.pop_if(|(partition, end)| is_read(*partition, *end)).is_some() {}
        self.reached_in = self.reached_in.or(self.ends.is_empty().then_some(poll));
    }

    /// The core has taken `polls` polls by `epoch`. If they reach the goal, reports that and takes `ends` as the next.
    pub fn renew(&mut self, frontier: &Frontier, core: usize, polls: u64, epoch: u64, ends: impl Iterator<Item = (u64, i64)>) {
        let time_s = frontier.listed_s.load(Ordering::Acquire);
        if self.reached_in.is_some_and(|poll| poll <= polls) && time_s != self.time_s {
            let reached = Reached { time_s: self.time_s, epoch };
            frontier.set(core, reached);
            lock(&frontier.unsent).insert(core, reached);
            *self = Self { time_s, ends: ends.collect(), reached_in: None };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_waits_for_the_reader_its_core_and_the_other_cores() {
        let frontier = Frontier::new(2);
        let mut goal = Goal::default();
        frontier.set(1, Reached { time_s: 5, epoch: 0 });

        // Each poll has an epoch and a second of its own, and the partition grows by ten records in it.
        let mut poll = |number: u64, offset: i64, taken_polls: u64| {
            frontier.set_listed(number as i64 * 1000);
            goal.check(number, |_, end| offset >= end);
            goal.renew(&frontier, 0, taken_polls, number, [(0, number as i64 * 10)].into_iter());
            frontier.time_s(number)
        };

        assert_eq!([poll(1, 0, 1), poll(2, 9, 2), poll(3, 10, 2), poll(4, 10, 3)], [0, 0, 0, 1]);
        assert_eq!(frontier.time_s(3), 0);
        assert_eq!([poll(6, 40, 6), poll(7, 60, 7)], [4, 5]);
        assert_eq!(frontier.take_unsent()[&0].time_s, 6);
    }
}
