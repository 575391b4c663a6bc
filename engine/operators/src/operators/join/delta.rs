//! Changes of one side, grouped by key: each key's state is then read and written once a batch.

use std::ops::Range;

use arrow::array::ArrayRef;
use arrow::buffer::NullBuffer;
use hashbrown::HashTable;

use crate::batch::Weights;
use crate::key::{self, Keys};
use crate::state::Rows;
use crate::state::row_table::{Counts, Head};

/// Where changes come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Origin {
    #[default]
    Input,
    /// Deletes that didn't find their rows when they came, at the end of their epoch.
    EarlyDeletes,
    /// Rows whose time to live is over.
    Expiry,
}

/// The change of one row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Change {
    /// Its place in the batch.
    pub row: u32,
    /// What is added to the row's weight.
    pub weight: i64,
    /// The weight with which the other side sees the change.
    pub effect: i64,
    /// The row's numbers before. Probing counts the matches of a new row here.
    pub stored: Counts,
}

/// The changes of one key.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    /// A row of the batch that has the key.
    pub row: u32,
    /// Its part of [`Delta::changes`].
    pub changes: Range<usize>,
    /// The sum of their weights.
    pub weight: i64,
    /// The key's heads of both sides.
    pub heads: [Head; 2],
}

/// A batch on its way through the join. The buffers are used again for the next one.
#[derive(Debug, Default)]
pub(super) struct Delta {
    pub side: usize,
    pub origin: Origin,
    pub key_columns: Vec<ArrayRef>,
    pub value_columns: Vec<ArrayRef>,
    /// Each row's key, and its values as they are stored.
    pub row_keys: Keys,
    pub rows: Rows,
    /// Each group's key.
    pub keys: Keys,
    pub groups: Vec<Group>,
    pub changes: Vec<Change>,
    seen: HashTable<(u64, u32)>,
    /// Row, group and weight, in the order of the batch.
    unsorted: Vec<(u32, u32, i64)>,
}

impl Delta {
    /// Puts the side's number behind the keys with a NULL, so that they equal no key of the other side.
    pub(super) fn set_apart(&mut self, nulls: &NullBuffer) {
        self.keys.clear();
        for (row, hash) in self.row_keys.hashes.iter().enumerate() {
            self.keys.push(self.row_keys.key(row), *hash);
            if nulls.is_null(row) {
                self.keys.bytes.push(self.side as u8);
                self.keys.offsets[row + 1] += 1;
            }
        }
        std::mem::swap(&mut self.keys, &mut self.row_keys);
    }

    /// Fills `keys`, `groups` and `changes` from `row_keys` and `rows`. With `nets`, equal rows become one change.
    pub(super) fn group(&mut self, weights: &Weights, nets: bool) {
        self.keys.clear();
        self.groups.clear();
        self.unsorted.clear();
        self.seen.clear();
        for (row, hash) in self.row_keys.hashes.iter().enumerate() {
            let key = self.row_keys.key(row);
            // The top bits are nearly the same for all keys of a core, and the table would take its tags from them.
            let mixed = hash.rotate_left(24);
            let group = match self.seen.find(mixed, |(_, group)| self.keys.key(*group as usize) == key) {
                Some((_, group)) => *group,
                None => {
                    let group = self.groups.len() as u32;
                    self.seen.insert_unique(mixed, (mixed, group), |(hash, _)| *hash);
                    self.keys.push(key, *hash);
                    self.groups.push(Group { row: row as u32, ..Group::default() });
                    group
                }
            };
            self.unsorted.push((row as u32, group, weights.get(row)));
        }
        if nets && self.groups.len() < self.unsorted.len() {
            self.net();
        }
        self.sort();
    }

    fn net(&mut self) {
        self.seen.clear();
        for at in 0..self.unsorted.len() {
            let (row, group, weight) = self.unsorted[at];
            let bytes = self.rows.row(at);
            let hash = key::hash(bytes) ^ self.row_keys.hashes[at].rotate_left(24);
            let is_same = |first: usize| self.unsorted[first].1 == group && self.rows.row(first) == bytes;
            if let Some(&(_, first)) = self.seen.find(hash, |(_, first)| is_same(*first as usize)) {
                self.unsorted[first as usize].2 += weight;
                self.unsorted[at].2 = 0;
            } else {
                self.seen.insert_unique(hash, (hash, row), |(hash, _)| *hash);
            }
        }
        self.unsorted.retain(|(_, _, weight)| *weight != 0);
    }

    /// A counting sort by group.
    fn sort(&mut self) {
        for (_, group, _) in &self.unsorted {
            self.groups[*group as usize].changes.end += 1;
        }
        let mut start = 0;
        for group in &mut self.groups {
            start += std::mem::replace(&mut group.changes, start..start).end;
        }
        self.changes.resize(start, Change::default());
        for &(row, group, weight) in &self.unsorted {
            let group = &mut self.groups[group as usize];
            self.changes[group.changes.end] = Change { row, weight, effect: weight, stored: Counts::default() };
            group.changes.end += 1;
            group.weight += weight;
        }
    }
}
