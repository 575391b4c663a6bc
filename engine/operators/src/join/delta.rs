//! Changes of one side, grouped by key: each key's state is then read and written once per batch.

use std::ops::Range;

use arrow::array::ArrayRef;
use arrow::buffer::NullBuffer;
use hashbrown::HashTable;

use crate::batch::Weights;
use crate::key::{self, KeyGroups, Keys};
use crate::state::Rows;
use crate::state::row_table::{Counts, Head};

/// Where changes come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Origin {
    #[default]
    Input,
    /// Deletes that arrived before their rows, retried at the end of the epoch.
    EarlyDeletes,
    /// Rows whose time to live has expired.
    Expiry,
}

/// The change of one row.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Change {
    /// Its index in the batch.
    pub row: u32,
    /// The size of its values.
    pub bytes: u32,
    /// The change in the row's weight.
    pub weight: i64,
    /// The weight with which the other side sees the change.
    pub effect: i64,
    /// The row's counts before the change. Probing counts the matches of a new row here.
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

/// A batch on its way through the join. The buffers are reused for the next one.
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
    by_key: KeyGroups,
    /// Changes by the hash of key and row: that hash, their group and their index.
    seen: HashTable<(u64, u32, u32)>,
}

impl Delta {
    /// Appends the side's number to keys with a NULL, so that they equal no key of the other side.
    pub(super) fn isolate_null_keys(&mut self, nulls: &NullBuffer) {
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
        self.by_key.find(&self.row_keys.as_batch());
        self.by_key.keys(&self.row_keys.as_batch(), &mut self.keys);
        self.by_key.sort();
        self.groups.clear();
        self.changes.clear();
        self.seen.clear();
        for at in 0..self.by_key.firsts.len() {
            let (start, mut sum) = (self.changes.len(), 0);
            self.changes.extend(self.by_key.rows(at).iter().map(|&row| {
                let weight = weights.get(row as usize);
                sum += weight;
                Change { row, bytes: self.rows.row(row as usize).len() as u32, weight, effect: weight, stored: Counts::default() }
            }));
            if nets && self.changes.len() > start + 1 {
                self.net(start);
            }
            let changes = start..self.changes.len();
            self.groups.push(Group { row: self.by_key.firsts[at], changes, weight: sum, heads: Default::default() });
        }
    }

    /// Adds up equal rows among the changes from `start` on, which share a key.
    fn net(&mut self, start: usize) {
        for at in start..self.changes.len() {
            let row = self.changes[at].row as usize;
            let bytes = self.rows.row(row);
            let hash = key::hash(bytes) ^ self.row_keys.hashes[row].rotate_left(24);
            let group = self.groups.len() as u32;
            let is_same = |first: u32| self.rows.row(self.changes[first as usize].row as usize) == bytes;
            if let Some(&(.., first)) = self.seen.find(hash, |(_, of, first)| *of == group && is_same(*first)) {
                self.changes[first as usize].weight += std::mem::take(&mut self.changes[at].weight);
            } else {
                self.seen.insert_unique(hash, (hash, group, at as u32), |(hash, ..)| *hash);
            }
        }
        self.changes.extract_if(start.., |change| change.weight == 0).for_each(drop);
        self.changes[start..].iter_mut().for_each(|change| change.effect = change.weight);
    }
}
