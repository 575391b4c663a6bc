//! The watermark of a source on one core, from those of its splits.

use hashbrown::HashMap;

use crate::ids::SplitId;
use crate::time::Watermark;

#[derive(Debug)]
struct Split {
    /// Running maximum; `Watermark::MIN` until the first row.
    watermark: i64,
    /// Identifies it in other runs.
    key: Option<u64>,
    /// Epoch time that passed without a row while the reader had no data, µs.
    silent_us: i64,
    /// Whether a row came in this epoch.
    active: bool,
    /// Whether it is idle, so that it doesn't hold the source back.
    idle: bool,
    /// Whether it isn't read because it is too far ahead of others.
    held: bool,
    /// Whether `watermark` was taken from other splits; see [`SplitWatermarks::catch_up`].
    borrowed: bool,
    /// The value of [`SplitWatermarks::waited_us`] when the split's last row arrived.
    heard_us: i64,
}

impl Split {
    /// Whether the split holds the watermark back because nothing was read from it yet.
    fn is_unread(&self) -> bool {
        self.watermark == Watermark::MIN.0 && !self.idle
    }
}

/// A split or source whose silence holds the watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Silent {
    /// The split; `None`: the source itself, which has none open.
    pub split: Option<SplitId>,
    /// How long it has been polled without returning rows, in µs of epoch time.
    pub for_us: i64,
}

/// The minimum watermark over the splits of a source that are neither finished nor idle. Never decreases.
///
/// A split that is open and unread counts as [`Watermark::MIN`], and so does a source that has announced no split yet; a split that joins
/// later starts where the source is. Silence makes a split idle after the timeout, and a source that has no open split too.
#[derive(Debug)]
pub struct SplitWatermarks {
    splits: HashMap<SplitId, Split>,
    /// A previous run's watermarks of splits that this one hasn't opened, by key.
    stored: HashMap<u64, i64>,
    /// The number of splits that hold the watermark because nothing was read from them yet; while there are any, others needn't be looked
    /// at.
    unread: usize,
    opened: u64,
    closed: u64,
    reached: i64,
    finished: bool,
    /// As [`Split::silent_us`], while there is no open split.
    vacant_us: i64,
    /// Whether a split was open in this epoch, even if it has ended since.
    occupied: bool,
    idle_timeout_us: Option<i64>,
    /// Epoch time in which the reader had no data, µs.
    waited_us: i64,
    /// The value of `waited_us` when a row last arrived, or a split was opened or finished.
    heard_us: i64,
}

impl SplitWatermarks {
    /// A source without splits. `idle_timeout_us`: how long, in epoch time, a split may be silent; `None`: for ever.
    #[must_use]
    pub fn new(idle_timeout_us: Option<i64>) -> Self {
        let reached = Watermark::MIN.0;
        Self {
            splits: HashMap::new(),
            stored: HashMap::new(),
            unread: 0,
            opened: 0,
            closed: 0,
            reached,
            finished: false,
            vacant_us: 0,
            occupied: false,
            idle_timeout_us,
            waited_us: 0,
            heard_us: 0,
        }
    }

    /// Restores the watermark of a previous run.
    pub fn resume(&mut self, watermark: Watermark) {
        self.reached = self.reached.max(watermark.0);
    }

    /// Restores the watermarks of a previous run's splits, by their keys. Each applies once its split is [identified](Self::identify).
    pub fn resume_splits(&mut self, watermarks: impl IntoIterator<Item = (u64, i64)>) {
        self.stored.extend(watermarks);
    }

    /// Sets the key that identifies an open split in other runs.
    pub fn identify(&mut self, split: SplitId, key: u64) {
        let stored = self.stored.remove(&key);
        if let Some(state) = self.splits.get_mut(&split) {
            self.unread -= usize::from(state.is_unread());
            state.key = Some(key);
            state.watermark = state.watermark.max(stored.unwrap_or(Watermark::MIN.0));
            self.unread += usize::from(state.is_unread());
        }
    }

    /// Drops the restored watermarks that no split has taken, as their splits are on other cores.
    pub fn forget_unopened(&mut self) {
        if !self.stored.is_empty() {
            self.stored = HashMap::new();
        }
    }

    /// The key and watermark of each split that has both, in no order.
    pub fn by_key(&self) -> impl Iterator<Item = (u64, i64)> {
        let open = self.splits.values().filter_map(|split| Some((split.key?, split.watermark)));
        open.chain(self.stored.iter().map(|(key, us)| (*key, *us))).filter(|(_, us)| *us > Watermark::MIN.0)
    }

    /// Adds a split. Idempotent.
    pub fn open(&mut self, split: SplitId) {
        self.occupied = true;
        self.heard_us = self.waited_us;

        let opened = &mut self.opened;
        let unread = &mut self.unread;
        let heard_us = self.heard_us;
        self.splits.entry(split).or_insert_with(|| {
            *opened += 1;
            *unread += 1;
            let watermark = Watermark::MIN.0;
            Split { watermark, key: None, silent_us: 0, active: true, idle: false, held: false, borrowed: false, heard_us }
        });
    }

    /// Records that `split` delivered rows; `watermark_us` is the greatest value of the watermark expression over them (`None`:
    /// all NULL).
    pub fn advance(&mut self, split: SplitId, watermark_us: Option<i64>) {
        if !self.splits.contains_key(&split) {
            self.open(split);
        }

        if let Some(state) = self.splits.get_mut(&split) {
            self.unread -= usize::from(state.is_unread());
            state.active = true;
            state.idle = false;
            state.borrowed = false;
            state.heard_us = self.waited_us;
            self.heard_us = self.waited_us;
            if let Some(us) = watermark_us {
                state.watermark = state.watermark.max(us);
            }
            self.unread += usize::from(state.is_unread());
        }
    }

    /// Records that the rows to come of an open split are later than all rows so far, so that it starts at the slowest other split.
    /// Splits that wait in the same way don't count: where one is always waking, the watermark would never move.
    pub fn catch_up(&mut self, split: SplitId) {
        let others = self.splits.iter().filter(|(id, other)| **id != split && !other.idle && !other.borrowed);
        let least = others.map(|(_, other)| other.watermark).min();
        self.advance(split, least);
        self.splits.entry(split).and_modify(|state| state.borrowed = true);
    }

    /// Marks a split idle until its next row.
    pub fn rest(&mut self, split: SplitId) {
        if let Some(state) = self.splits.get_mut(&split) {
            self.unread -= usize::from(state.is_unread());
            state.idle = true;
        }
    }

    /// Removes a finished split. The watermark reached so far is kept.
    pub fn finish(&mut self, split: SplitId) {
        self.current();
        if let Some(state) = self.splits.remove(&split) {
            self.unread -= usize::from(state.is_unread());
            self.closed += 1;
            self.heard_us = self.waited_us;
        }
    }

    /// All splits ended and none will come: the watermark is [`Watermark::MAX`].
    pub fn finish_all(&mut self) {
        self.closed += self.splits.len() as u64;
        self.splits.clear();
        self.stored.clear();
        self.unread = 0;
        self.finished = true;
    }

    /// The watermark, and whether nothing holds it (all splits are idle), so that others needn't wait for it.
    pub fn current(&mut self) -> (Watermark, bool) {
        if self.finished {
            self.reached = Watermark::MAX.0;
            return (Watermark::MAX, false);
        }

        if self.unread > 0 {
            return (Watermark(self.reached), false);
        }

        let least = self.splits.values().filter(|split| !split.idle).map(|split| split.watermark).min();
        if let Some(least) = least {
            self.reached = self.reached.max(least);
        }

        let vacant = self.splits.is_empty() && self.idle_timeout_us.is_none_or(|timeout_us| self.vacant_us < timeout_us);
        let idle = least.is_none() && !vacant;
        (Watermark(self.reached), idle)
    }

    /// Ends an epoch of `elapsed_us`. `starved`: a poll in this epoch returned no rows, and the source was never held back.
    /// Returns [`Self::current`], except that a source is not idle in an epoch in which it had rows.
    pub fn cut(&mut self, elapsed_us: i64, starved: bool) -> (Watermark, bool) {
        if starved {
            self.waited_us = self.waited_us.saturating_add(elapsed_us);
        }

        if let Some(timeout_us) = self.idle_timeout_us {
            // A small file may be opened, read and finished within one epoch: its rows still count.
            if self.occupied || !self.splits.is_empty() {
                self.vacant_us = 0;
            } else if starved {
                self.vacant_us = self.vacant_us.saturating_add(elapsed_us);
            }
            self.occupied = false;

            for split in self.splits.values_mut() {
                if split.active {
                    split.silent_us = 0;
                } else if starved && !split.held {
                    split.silent_us = split.silent_us.saturating_add(elapsed_us);
                    let was_unread = split.is_unread();
                    split.idle |= split.silent_us >= timeout_us;
                    self.unread -= usize::from(was_unread && split.idle);
                }
            }
        }

        let active = self.splits.values_mut().filter_map(|split| std::mem::take(&mut split.active).then_some(split.watermark));
        match (active.filter(|us| *us > Watermark::MIN.0).min(), self.current()) {
            // Splits may deliver rows and turn idle within one epoch. An idle source's watermark is ignored, so their windows
            // would stay open.
            (Some(least), (_, true)) => {
                self.reached = self.reached.max(least);
                (Watermark(self.reached), false)
            }
            (_, current) => current,
        }
    }

    /// How long the source has been polled without any rows, µs.
    #[must_use]
    pub fn quiet_us(&self) -> i64 {
        self.waited_us - self.heard_us
    }

    /// The split, or the source if it has none, whose silence holds the watermark for at least `least_us`. `None` while that
    /// split still has rows, and once all are idle.
    #[must_use]
    pub fn silent(&self, least_us: i64) -> Option<Silent> {
        // Silence only accrues while the reader waits, so it can't exceed the time waited.
        if self.finished || self.waited_us < least_us {
            return None;
        }

        let last =
            self.splits.iter().filter(|(_, split)| !split.idle).min_by_key(|(id, split)| (split.watermark, split.heard_us, id.0));
        let is_vacant = self.splits.is_empty() && self.idle_timeout_us.is_none_or(|timeout_us| self.vacant_us < timeout_us);
        let found = match last {
            Some((id, split)) if !split.held => Silent { split: Some(*id), for_us: self.waited_us - split.heard_us },
            None if is_vacant => Silent { split: None, for_us: self.quiet_us() },
            _ => return None,
        };
        (found.for_us >= least_us).then_some(found)
    }

    /// Holds the splits that are beyond `limit_us` and releases the others; returns whether that changed anything.
    pub fn hold_beyond(&mut self, limit_us: i64) -> bool {
        let mut changed = false;
        for split in self.splits.values_mut() {
            let held = split.watermark > limit_us && !split.idle;
            changed |= std::mem::replace(&mut split.held, held) != held;
        }
        changed
    }

    /// The splits that are held, in ascending order.
    #[must_use]
    pub fn held(&self) -> Vec<SplitId> {
        let mut held: Vec<SplitId> = self.splits.iter().filter(|(_, split)| split.held).map(|(id, _)| *id).collect();
        held.sort_unstable_by_key(|split| split.0);
        held
    }

    /// Whether there are splits and all are held.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.splits.is_empty() && self.splits.values().all(|split| split.held)
    }

    /// How many splits were opened, and how many of them have ended.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        (self.opened, self.closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SplitId = SplitId(1);
    const B: SplitId = SplitId(2);

    #[test]
    fn splits_that_come_and_go_between_two_looks_move_the_watermark() {
        let mut source = SplitWatermarks::new(None);
        for (split, us) in [(A, 100), (B, 250)] {
            source.open(split);
            source.advance(split, Some(us));
            source.finish(split);
            assert_eq!(source.cut(1000, false).0, Watermark(us));
        }

        source.open(A);
        source.open(B);
        source.advance(A, Some(900));
        source.finish(A);
        assert_eq!(source.current().0, Watermark(250), "B is unread");
    }

    #[test]
    fn a_resumed_split_starts_at_its_own_watermark_whatever_its_id() {
        let mut before = SplitWatermarks::new(None);
        for (split, key, us) in [(A, 70, 900), (B, 80, 100), (SplitId(3), 90, 50)] {
            before.advance(split, Some(us));
            before.identify(split, key);
        }

        let mut source = SplitWatermarks::new(None);
        source.resume_splits(before.by_key());
        assert_eq!(source.by_key().count(), 3, "a checkpoint may come before the first poll");

        for (split, key) in [(B, 70), (A, 80)] {
            source.open(split);
            source.identify(split, key);
        }
        source.forget_unopened();
        assert_eq!((source.current().0, source.by_key().count()), (Watermark(100), 2));

        source.advance(A, Some(2000));
        assert_eq!(source.current().0, Watermark(900));
    }

    #[test]
    fn a_split_that_ends_in_the_epoch_in_which_it_came_ends_idleness_too() {
        let mut source = SplitWatermarks::new(Some(250));
        for (at, split) in [A, B, SplitId(3)].into_iter().enumerate() {
            let us = 1000 * at as i64;
            source.open(split);
            source.advance(split, Some(us));
            source.finish(split);
            assert_eq!(source.cut(1000, true), (Watermark(us), false), "also in an epoch longer than the timeout");
            assert_eq!(source.cut(200, true), (Watermark(us), false));
            assert_eq!(source.cut(200, true), (Watermark(us), true), "nothing came for as long as the timeout");
        }
    }

    #[test]
    fn the_slowest_split_holds_the_watermark_and_unread_ones_hold_it_at_the_start() {
        let mut source = SplitWatermarks::new(None);
        assert_eq!(source.current(), (Watermark::MIN, false), "no split is known yet");

        source.open(A);
        source.open(B);
        source.advance(A, Some(100));
        assert_eq!(source.current(), (Watermark::MIN, false), "B is unread");

        source.advance(B, Some(40));
        source.advance(A, Some(90));
        source.advance(A, None);
        assert_eq!(source.current(), (Watermark(40), false));

        source.finish(B);
        assert_eq!(source.current(), (Watermark(100), false), "a running maximum, of A alone");
        source.open(B);
        assert_eq!(source.current(), (Watermark(100), false), "never back for a split that joins later");

        source.advance(B, Some(50));
        source.advance(A, Some(200));
        assert_eq!(source.current(), (Watermark(100), false));

        source.finish_all();
        assert_eq!(source.current(), (Watermark::MAX, false));
        assert_eq!(source.counts(), (3, 3));
    }

    #[test]
    fn a_split_that_rests_holds_nothing_until_its_next_row() {
        let mut source = SplitWatermarks::new(None);
        source.open(A);
        source.rest(A);
        assert_eq!(source.current(), (Watermark::MIN, true), "unread, and nobody waits for it");

        source.advance(B, Some(30));
        assert_eq!(source.current(), (Watermark(30), false));
        source.advance(A, Some(10));
        assert_eq!(source.current(), (Watermark(30), false), "never back");

        source.advance(B, Some(50));
        assert_eq!(source.current(), (Watermark(30), false), "A counts again");
        source.rest(A);
        assert_eq!(source.current(), (Watermark(50), false));
    }

    #[test]
    fn rows_move_the_watermark_although_their_splits_turn_idle_in_the_same_epoch() {
        let mut source = SplitWatermarks::new(None);
        for (split, us) in [(A, Some(10)), (B, Some(20)), (SplitId(3), None)] {
            source.advance(split, us);
            source.rest(split);
        }
        assert_eq!(source.cut(100, true), (Watermark(10), false));
        assert_eq!(source.cut(100, true), (Watermark(10), true));
    }

    #[test]
    fn splits_that_keep_waking_hold_the_watermark_only_where_they_woke() {
        let mut source = SplitWatermarks::new(None);
        source.advance(A, Some(10));
        source.catch_up(B);

        for step in 2..5 {
            source.advance(A, Some(10 * i64::from(step)));
            source.catch_up(SplitId(step + 1));
            assert_eq!(source.current().0, Watermark(10 * i64::from(step - 1)));
            source.advance(SplitId(step), Some(1000));
        }
    }

    #[test]
    fn who_holds_the_watermark_by_silence_is_told() {
        let mut source = SplitWatermarks::new(None);
        let silent = |split, for_us| Some(Silent { split, for_us });
        source.cut(100, true);
        assert_eq!((source.silent(100), source.silent(101)), (silent(None, 100), None), "no split has come");

        source.open(A);
        source.open(B);
        source.advance(A, Some(10));
        source.advance(B, Some(20));

        for _ in 0..3 {
            source.advance(B, Some(30));
            source.cut(100, true);
        }
        assert_eq!((source.silent(200), source.quiet_us()), (silent(Some(A), 300), 100));

        source.cut(1000, false);
        assert_eq!(source.silent(200), silent(Some(A), 300), "a reader that was busy says nothing of its splits");
        source.advance(A, Some(25));
        assert_eq!(source.silent(200), None, "A is behind, but speaks");

        source.advance(A, Some(40));
        source.cut(300, true);
        assert_eq!(source.silent(200), silent(Some(B), 400), "now B is the last");

        source.finish(A);
        source.finish(B);
        assert_eq!(source.silent(1), None);

        source.cut(100, true);
        assert_eq!(source.silent(1), silent(None, 100), "more may come");
        source.finish_all();
        assert_eq!(source.silent(0), None);

        let mut source = SplitWatermarks::new(Some(200));
        source.open(A);
        source.cut(100, true);
        source.cut(100, true);
        assert_eq!(source.silent(100), silent(Some(A), 200));

        source.cut(100, true);
        assert_eq!(source.silent(100), None, "it is idle and holds nobody");
    }

    #[test]
    fn splits_beyond_the_limit_are_held_and_their_silence_does_not_count() {
        let mut source = SplitWatermarks::new(Some(100));
        assert!(!source.hold_beyond(0) && !source.is_held(), "there is no split");

        source.advance(A, Some(60));
        source.advance(B, Some(40));
        assert!(source.hold_beyond(50) && !source.hold_beyond(50), "told once");
        assert_eq!((source.held(), source.is_held()), (vec![A], false));

        source.cut(100, true);
        for _ in 0..3 {
            source.advance(B, Some(45));
            source.cut(100, true);
        }

        assert!(source.hold_beyond(30) && source.is_held());
        assert!(source.hold_beyond(i64::MAX) && source.held().is_empty());
        assert_eq!(source.cut(50, true), (Watermark(45), false), "A was held, not idle");
    }

    #[test]
    fn a_silent_split_stops_counting_after_the_timeout_and_counts_again_with_its_next_row() {
        let mut source = SplitWatermarks::new(Some(250));
        source.advance(A, Some(10));
        source.advance(B, Some(20));

        for _ in 0..3 {
            source.advance(B, Some(300));
            assert_eq!(source.cut(100, true).0, Watermark(10));
        }
        source.advance(B, Some(400));
        assert_eq!(source.cut(100, false), (Watermark(10), false), "held back: that time does not count");

        source.advance(B, Some(500));
        assert_eq!(source.cut(100, true), (Watermark(500), false), "A was silent for 300 µs");

        for _ in 0..2 {
            assert!(!source.cut(100, true).1);
        }
        assert_eq!(source.cut(100, true), (Watermark(500), true), "all are idle: the last value is kept");

        source.advance(A, Some(30));
        assert_eq!(source.cut(100, true), (Watermark(500), false), "A counts again, and the watermark does not go back");

        source.finish(A);
        source.finish(B);
        assert_eq!(source.cut(200, true), (Watermark(500), false), "others may join");
        assert_eq!(source.cut(200, true), (Watermark(500), true));

        source.open(A);
        assert_eq!(source.cut(200, true), (Watermark(500), false));
    }
}
