//! Ends epochs between ticks, as soon as the input is idle, so that results don't wait for the clock.
//!
//! Marks are aligned by number, so all sources must agree on which epochs end early. The cores of a process do so through one
//! atomic word: whoever first ends an epoch decides. An early epoch doesn't advance the job's time, and doesn't count towards the
//! checkpoint interval.
//!
//! The next one begins only when all cores have completed the last. So epochs get longer under load, and a core needs to remember
//! only one.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crossbeam_utils::CachePadded;

use super::{Core, Stage};
use crate::ids::Epoch;

/// The least time between two requests of a core, µs. It bounds the share of a core that marks take.
const GAP_US_MIN: i64 = 200;

/// What the cores of a job share.
#[derive(Debug)]
pub(crate) struct EpochAgreement {
    /// The last epoch whose end was decided, times two, plus one if it ends early.
    decided: CachePadded<AtomicU64>,
    /// The last early epoch that `decided` has moved on from.
    earlier: AtomicU64,
    /// A core has rows that wait for a mark.
    is_wanted: AtomicBool,
    /// For each core, the last early epoch that it has seen and completed.
    completed: Vec<CachePadded<AtomicU64>>,
}

impl EpochAgreement {
    pub fn new(cores: usize) -> Self {
        let completed = (0..cores).map(|_| CachePadded::default()).collect();
        Self { decided: CachePadded::default(), earlier: AtomicU64::new(0), is_wanted: AtomicBool::new(false), completed }
    }

    /// The last early epoch, or 0, and the value of `decided` that was read.
    fn last_early(&self) -> (u64, u64) {
        let decided = self.decided.load(SeqCst);
        (if decided & 1 == 1 { decided >> 1 } else { self.earlier.load(SeqCst) }, decided)
    }

    /// Decides the epoch after the one in `decided`, unless another core was first.
    fn decide_next(&self, decided: u64, is_early: bool) -> bool {
        if decided & 1 == 1 {
            self.earlier.fetch_max(decided >> 1, SeqCst);
        }
        self.decided.compare_exchange(decided, ((decided >> 1) + 1) << 1 | u64::from(is_early), SeqCst, SeqCst).is_ok()
    }

    /// The value of `decided` if an early epoch is wanted and may follow it.
    fn may_begin(&self) -> Option<u64> {
        let (last, decided) = self.last_early();
        (self.is_wanted.load(SeqCst) && self.completed.iter().all(|core| core.load(SeqCst) >= last)).then_some(decided)
    }
}

/// One core's view of the early epochs.
#[derive(Debug)]
pub(super) struct EarlyEpochs {
    shared: Arc<EpochAgreement>,
    core: usize,
    /// The last one that this core has seen, and how many it has seen.
    last: u64,
    count: u64,
    /// A source has delivered something since this core's last request.
    has_input: bool,
    not_before_us: i64,
}

impl EarlyEpochs {
    pub fn new(shared: Arc<EpochAgreement>, core: usize) -> Self {
        Self { shared, core, last: 0, count: 0, has_input: false, not_before_us: i64::MIN }
    }

    /// Looks for an early epoch that another core has begun; returns whether there is one.
    pub fn refresh(&mut self) -> bool {
        let (last, _) = self.shared.last_early();
        let is_new = last > self.last;
        if is_new {
            self.last = last;
            self.count += 1;
        }
        is_new
    }

    /// Whether `epoch` is known to end early.
    pub fn is_early(&self, epoch: Epoch) -> bool {
        epoch.0 == self.last
    }

    /// The number of the tick that `epoch` is part of. Too high if this core has yet to see the last early epoch.
    pub fn tick_of(&self, epoch: Epoch) -> Epoch {
        // A node that has ended may be any number of early epochs behind.
        Epoch((epoch.0 + u64::from(epoch.0 <= self.last)).saturating_sub(self.count))
    }

    /// Agrees with all cores on how `epoch` ends, before a source ends it. Returns whether it ends early.
    pub fn claim(&mut self, epoch: Epoch) -> bool {
        loop {
            let decided = self.shared.decided.load(SeqCst);
            if decided >> 1 >= epoch.0 || self.shared.decide_next(decided, false) {
                self.refresh();
                return self.is_early(epoch);
            }
        }
    }

    pub fn note_input(&mut self) {
        self.has_input = true;
    }

    /// Called when the core has no work. `running` is the earliest epoch of its open nodes. Returns whether it has begun an
    /// early epoch, for which all cores must be woken.
    pub fn on_idle(&mut self, running: Option<Epoch>, now_us: i64) -> bool {
        // A core that has ended must not hold up the others.
        let completed = running.map_or(Some(u64::MAX), |running| (running.0 > self.last).then_some(self.last));
        if let Some(completed) = completed.filter(|completed| *completed != self.shared.completed[self.core].load(SeqCst)) {
            self.shared.completed[self.core].store(completed, SeqCst);
        }

        if self.has_input && now_us >= self.not_before_us {
            self.has_input = false;
            self.not_before_us = now_us.saturating_add(GAP_US_MIN);
            self.shared.is_wanted.store(true, SeqCst);
        }

        while let Some(decided) = self.shared.may_begin() {
            // Cleared first, so that a request for rows that miss this epoch is not lost.
            if !self.shared.is_wanted.swap(false, SeqCst) {
                break;
            }
            if self.shared.decide_next(decided, true) {
                self.refresh();
                return true;
            }
            self.shared.is_wanted.store(true, SeqCst);
        }

        false
    }

    /// When a request that had to wait is due, µs since 1970.
    pub fn due_us(&self) -> i64 {
        if self.has_input { self.not_before_us } else { i64::MAX }
    }

    /// Whether another core has begun an early epoch.
    pub fn has_news(&self) -> bool {
        self.shared.last_early().0 > self.last
    }
}

impl Core {
    /// Looks for an early epoch that another core has begun; returns whether there is one.
    pub(super) fn learn_of_early_epoch(&mut self) -> bool {
        self.early.as_mut().is_some_and(EarlyEpochs::refresh)
    }

    /// Called when the core has no work: asks for a mark for its input, and returns whether it has begun an early epoch.
    pub(super) fn end_idle_epoch(&mut self, now_us: i64) -> bool {
        let running = self.running_epoch();
        let has_begun = self.early.as_mut().is_some_and(|early| early.on_idle(running, now_us));
        if has_begun {
            self.control.wake_cores();
        }
        has_begun
    }

    /// Has the next epoch end early, on a job's only core. Returns it, or `None` while the last early one is running.
    pub(super) fn end_epoch_now(&mut self) -> Option<Epoch> {
        let Some(running) = self.running_epoch() else { return Some(Epoch(0)) };
        let early = self.early.as_mut().filter(|early| running.0 > early.last)?;
        early.shared.decide_next(early.shared.decided.load(SeqCst), true);
        early.refresh();
        early.has_input = false;
        Some(Epoch(early.last))
    }

    /// In inline mode, makes a source's last epoch an early one: a caller would otherwise wait for the tick at which the other
    /// sources end it. Returns whether the source may end its epoch now.
    pub(super) fn end_with_source(&mut self, at: usize) -> bool {
        let (Stage::Source(source), Some(early), true) = (&self.nodes[at].stage, &self.early, self.control.is_inline) else {
            return true;
        };
        !source.has_ended() || early.shared.decided.load(SeqCst) >> 1 >= source.epoch().0 || self.end_epoch_now().is_some()
    }

    /// The earliest epoch of the nodes that have not ended.
    pub(super) fn running_epoch(&self) -> Option<Epoch> {
        let open = self.nodes.iter().zip(&self.inboxes).filter(|(node, _)| !node.done);
        open.map(|(node, inbox)| if let Stage::Source(source) = &node.stage { source.epoch() } else { inbox.epoch() }).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cores<const N: usize>() -> [EarlyEpochs; N] {
        let shared = Arc::new(EpochAgreement::new(N));
        std::array::from_fn(|core| EarlyEpochs::new(shared.clone(), core))
    }

    #[test]
    fn a_core_that_lags_ends_the_same_epochs_early() {
        let [mut ahead, mut behind] = cores();
        assert!(!ahead.claim(Epoch(1)));
        assert!(!ahead.on_idle(Some(Epoch(2)), 0), "without input");

        ahead.note_input();
        assert!(ahead.on_idle(Some(Epoch(2)), 0));
        assert!(behind.has_news());
        assert_eq!([2, 3, 4].map(|epoch| ahead.claim(Epoch(epoch))), [true, false, false]);
        assert_eq!([1, 2, 3, 4].map(|epoch| behind.claim(Epoch(epoch))), [false, true, false, false]);
        assert_eq!([1, 2, 3, 4].map(|epoch| behind.tick_of(Epoch(epoch)).0), [1, 2, 2, 3]);
    }

    #[test]
    fn the_last_core_to_complete_an_early_epoch_begins_the_next() {
        let [mut reading, mut slow] = cores();
        reading.note_input();
        assert!(reading.on_idle(Some(Epoch(1)), 0));

        reading.note_input();
        assert!(!reading.on_idle(Some(Epoch(2)), GAP_US_MIN - 1));
        assert_eq!(reading.due_us(), GAP_US_MIN);
        assert!(!reading.on_idle(Some(Epoch(2)), GAP_US_MIN));
        assert!(slow.refresh());
        assert!(!slow.on_idle(Some(Epoch(1)), 0));
        assert!(slow.on_idle(Some(Epoch(2)), 0));
        assert!(reading.claim(Epoch(2)));
    }

    #[test]
    fn racing_cores_agree_on_every_epoch() {
        const EPOCHS: u64 = 20_000;

        let run = |mut core: EarlyEpochs| {
            let end = |epoch: u64| {
                core.note_input();
                core.on_idle(Some(Epoch(epoch)), epoch as i64 * GAP_US_MIN);
                if epoch.is_multiple_of(16) {
                    std::thread::yield_now();
                }
                (core.claim(Epoch(epoch)), core.tick_of(Epoch(epoch)))
            };
            (1..=EPOCHS).map(end).collect::<Vec<_>>()
        };

        let seen = cores::<3>().map(|core| std::thread::spawn(move || run(core))).map(|thread| thread.join().expect("no panic"));
        assert!(seen[0].iter().any(|(is_early, _)| *is_early));
        assert!(seen[0] == seen[1] && seen[1] == seen[2]);
    }
}
