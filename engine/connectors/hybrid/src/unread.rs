//! The least event time of the rows that a core has yet to read from the history.

use std::collections::{BTreeSet, HashMap, VecDeque};

use tiderace_base::ids::SplitId;

/// A split takes at most one step of 16 bytes for this many rows.
const STEP_ROWS_MIN: u64 = 4096;

/// Until `end` rows of a split are read, its least unread time is `least_us`.
struct UnreadStep {
    end: u64,
    least_us: i64,
}

#[derive(Default)]
struct Split {
    /// Ascending in both fields.
    steps: VecDeque<UnreadStep>,
    read: u64,
}

impl Split {
    fn least_us(&self) -> i64 {
        self.steps.front().map_or(i64::MAX, |step| step.least_us)
    }

    fn add(&mut self, rows: u64, least_us: i64) {
        let end = self.steps.back().map_or(0, |step| step.end) + rows;
        while self.steps.back().is_some_and(|step| step.least_us >= least_us) {
            self.steps.pop_back();
        }
        match self.steps.back_mut() {
            Some(last) if last.end / STEP_ROWS_MIN == end / STEP_ROWS_MIN => last.end = end,
            _ => self.steps.push_back(UnreadStep { end, least_us }),
        }
    }

    fn advance(&mut self, rows: u64) {
        self.read += rows;
        while self.steps.front().is_some_and(|step| step.end <= self.read) {
            self.steps.pop_front();
        }
    }
}

#[derive(Default)]
pub struct UnreadTimes {
    splits: HashMap<SplitId, Split>,
    by_time: BTreeSet<(i64, SplitId)>,
}

impl UnreadTimes {
    /// Adds the next rows of a split. All rows are added before any is read.
    pub fn add(&mut self, split: SplitId, rows: usize, least_us: i64) {
        self.change(split, |split| split.add(rows as u64, least_us));
    }

    /// Counts rows as read. Those that turn out to be bad needn't be counted: the result is then lower than it could be.
    pub fn advance(&mut self, split: SplitId, rows: usize) {
        self.change(split, |split| split.advance(rows as u64));
    }

    pub fn finish(&mut self, split: SplitId) {
        self.change(split, |split| *split = Split::default());
    }

    /// `i64::MAX` if nothing is left.
    pub fn least_us(&self) -> i64 {
        self.by_time.first().map_or(i64::MAX, |(us, _)| *us)
    }

    pub fn least_us_of(&self, split: SplitId) -> i64 {
        self.splits.get(&split).map_or(i64::MAX, Split::least_us)
    }

    fn change(&mut self, id: SplitId, change: impl FnOnce(&mut Split)) {
        let split = self.splits.entry(id).or_default();
        self.by_time.remove(&(split.least_us(), id));
        change(split);
        self.by_time.insert((split.least_us(), id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_stays_just_below_the_unread_rows_however_they_are_batched() {
        let times = Vec::from_iter((0..60_000).map(|row| if row == 30_000 { 9_000 } else { row + row * 7919 % 500 }));
        let least = |times: &[i64]| times.iter().copied().min().unwrap_or(i64::MAX);
        for (indexed, read) in [(1, 5000), (700, 999), (8192, 1000)] {
            let mut unread = UnreadTimes::default();
            for batch in times.chunks(indexed) {
                unread.add(SplitId(3), batch.len(), least(batch));
            }

            for done in (read..times.len()).step_by(read) {
                unread.advance(SplitId(3), read);
                let allowed = least(&times[done.saturating_sub(indexed + STEP_ROWS_MIN as usize)..])..=least(&times[done..]);
                assert!(allowed.contains(&unread.least_us()), "{done}: {} is not in {allowed:?}", unread.least_us());
            }
            unread.finish(SplitId(3));
            assert_eq!(unread.least_us(), i64::MAX);
        }
    }
}
