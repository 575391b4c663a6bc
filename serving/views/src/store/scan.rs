//! Reads ranges of runs, a batch at a time. The position is a key, so a paused reader keeps no run alive.

use std::collections::VecDeque;
use std::ops::Range;

use tiderace_base::error::Result;

use super::block::{Entries, Entry};
use super::merge::Sum;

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
    pub fn read(&mut self, runs: Sum<'_>, rows_max: usize) -> Result<Entries> {
        let mut found = Entries::default();
        let mut bytes = 0;
        let mut takes = |(row, weight): Entry<'_>| {
            let (copies, weight) = if self.repeats_rows && weight > 0 { (weight, 1) } else { (1, weight) };
            while self.repeated < copies {
                if found.len() >= rows_max.min(BATCH_ROWS) || bytes >= BATCH_BYTES {
                    return false;
                }
                found.push((row, weight));
                bytes += row.len();
                self.repeated += 1;
            }

            self.repeated = 0;
            true
        };

        while let Some(Range { start, end }) = self.ranges.front_mut() {
            if let Some(row) = runs.visit(start.as_slice()..end.as_slice(), self.is_backward, &mut takes)? {
                if self.is_backward {
                    *end = [&row[..], &[0]].concat()
                } else {
                    *start = row
                }
                break;
            }
            self.ranges.pop_front();
        }

        Ok(found)
    }
}
