//! Reads ranges of runs, a batch at a time. The position is a key, so a paused reader keeps no run alive.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::levels::Merge;
use super::run::{Entry, Run};

pub(crate) const BATCH_ROWS: usize = if cfg!(test) { 16 } else { 1024 };
const BATCH_BYTES: usize = 256 << 10;

pub(crate) type KeyRange = Range<Vec<u8>>;

/// The rows that begin with these encoded columns. No column begins with the byte 0xFF.
pub(crate) fn with_prefix(prefix: &[u8]) -> KeyRange {
    prefix.to_vec()..[prefix, &[0xFF]].concat()
}

#[derive(Clone, Debug)]
pub(crate) struct Scan {
    /// What is left to read: disjoint, in the order of reading.
    ranges: VecDeque<KeyRange>,
    is_backward: bool,
    /// Whether a row of weight n is returned n times with weight 1.
    repeats_rows: bool,
    /// How often the next row was returned already.
    repeated: i64,
}

impl Scan {
    /// Returns each copy of a row in `ranges`.
    pub fn of_rows(ranges: Vec<KeyRange>) -> Self {
        Self { ranges: ranges.into(), is_backward: false, repeats_rows: true, repeated: 0 }
    }

    /// Like [`Self::of_rows`], from the last row of the last range to the first.
    pub fn backward(ranges: Vec<KeyRange>) -> Self {
        Self { is_backward: true, ..Self::of_rows(ranges.into_iter().rev().collect()) }
    }

    /// Returns each row once, with its weight.
    pub fn of_changes(ranges: Vec<KeyRange>) -> Self {
        Self { repeats_rows: false, ..Self::of_rows(ranges) }
    }

    pub fn is_done(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The next batch. `runs` must be the same in each call.
    pub fn read<'a>(&mut self, runs: &'a [Arc<Run>], rows_max: usize) -> Vec<Entry<'a>> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut is_left_over = |&(row, weight): &Entry<'a>| {
            let copies = if self.repeats_rows { weight.max(1) } else { 1 };
            while self.repeated < copies {
                if found.len() >= rows_max.min(BATCH_ROWS) || bytes >= BATCH_BYTES {
                    return true;
                }
                found.push((row, weight / copies));
                bytes += row.len();
                self.repeated += 1;
            }
            self.repeated = 0;
            false
        };
        while let Some(Range { start, end }) = self.ranges.front_mut() {
            let next = match self.is_backward {
                false => Merge::new(runs.iter().map(|run| run.seek(start)), Some(end)).find(&mut is_left_over),
                true => Merge::backward(runs.iter().map(|run| run.seek_back(end)), start).find(&mut is_left_over),
            };
            if let Some((row, _)) = next {
                if self.is_backward {
                    *end = [row, &[0]].concat()
                } else {
                    *start = row.to_vec()
                }
                break;
            }
            self.ranges.pop_front();
        }
        found
    }
}
