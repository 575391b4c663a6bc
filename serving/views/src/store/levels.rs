//! Weighted rows as the sum of a few runs, which are merged by size.

use std::cmp::Ordering;
use std::sync::Arc;

use super::run::{Entry, Meter, Run};

/// A run is more than this many times as large as the next one.
const SIZE_RATIO: usize = 2;

/// Clones share their runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Levels {
    /// From the largest to the smallest.
    runs: Vec<Arc<Run>>,
}

impl Levels {
    pub fn runs(&self) -> &[Arc<Run>] {
        &self.runs
    }

    pub fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.bytes()).sum()
    }

    pub fn add(&mut self, run: Arc<Run>, meter: &Meter) {
        if run.is_empty() {
            return;
        }
        let (mut first, mut bytes) = (self.runs.len(), run.bytes());
        while first > 0 && self.runs[first - 1].bytes() <= SIZE_RATIO * bytes {
            first -= 1;
            bytes += self.runs[first].bytes();
        }
        self.runs.push(run);
        self.merge_from(first, meter);
    }

    /// Leaves at most one run.
    pub fn compact(&mut self, meter: &Meter) {
        self.merge_from(0, meter);
    }

    fn merge_from(&mut self, first: usize, meter: &Meter) {
        if self.runs.len() > first + 1 {
            let inputs = self.runs.split_off(first);
            let merged = Run::from_sorted(Merge::new(inputs.iter().map(|run| run.seek(&[])), None), meter);
            self.runs.extend((!merged.is_empty()).then(|| Arc::new(merged)));
        }
    }

    /// What was added since `earlier`, or `None` if that exceeds `bytes_max`. Reads only the runs that the two don't share.
    pub fn changes_since(&self, earlier: &Self, bytes_max: usize, meter: &Meter) -> Option<Run> {
        let shared = self.runs.iter().zip(&earlier.runs).take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        let removed = earlier.runs[shared..].iter().map(|run| run.seek(&[]).negated());
        let changes = Merge::new(self.runs[shared..].iter().map(|run| run.seek(&[])).chain(removed), None);
        let mut bytes = 0;
        let fitting = changes.take_while(|(row, _)| {
            bytes += row.len();
            bytes <= bytes_max
        });
        let run = Run::from_sorted(fitting, meter);
        (bytes <= bytes_max).then_some(run)
    }
}

/// The rows of several cursors in order, without those whose weights cancel.
pub(crate) struct Merge<'a, 'e, C> {
    /// Sorted by their next rows. The largest run mostly stays in front, which takes one comparison.
    heads: Vec<(Entry<'a>, C)>,
    end: Option<&'e [u8]>,
    /// How each row compares with the next.
    direction: Ordering,
}

impl<'a, 'e, C: Iterator<Item = Entry<'a>>> Merge<'a, 'e, C> {
    /// Stops before `end`.
    pub fn new(cursors: impl Iterator<Item = C>, end: Option<&'e [u8]>) -> Self {
        let mut heads: Vec<_> = cursors.filter_map(|mut cursor| Some((cursor.next()?, cursor))).collect();
        heads.sort_unstable_by_key(|((row, _), _)| *row);
        Self { heads, end, direction: Ordering::Less }
    }

    /// For cursors that descend. Stops below `start`.
    pub fn backward(cursors: impl Iterator<Item = C>, start: &'e [u8]) -> Self {
        let mut merge = Self { direction: Ordering::Greater, ..Self::new(cursors, Some(start)) };
        merge.heads.reverse();
        merge
    }

    fn row(&self, at: usize) -> Option<&'a [u8]> {
        self.heads.get(at).map(|((row, _), _)| *row)
    }

    /// Advances the first cursor, and returns the weight that it was at.
    fn pop(&mut self) -> i64 {
        let (head, cursor) = &mut self.heads[0];
        let weight = head.1;
        let Some(next) = cursor.next() else {
            self.heads.remove(0);
            return weight;
        };
        *head = next;
        let mut at = 1;
        while self.row(at).is_some_and(|other| other.cmp(next.0) == self.direction) {
            self.heads.swap(at - 1, at);
            at += 1;
        }
        weight
    }
}

impl<'a, C: Iterator<Item = Entry<'a>>> Iterator for Merge<'a, '_, C> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            let row = self.row(0).filter(|row| self.end.is_none_or(|end| (*row < end) == self.direction.is_lt()))?;
            let mut weight = self.pop();
            while self.row(0) == Some(row) {
                weight = weight.wrapping_add(self.pop());
            }
            if weight != 0 {
                return Some((row, weight));
            }
        }
    }
}
