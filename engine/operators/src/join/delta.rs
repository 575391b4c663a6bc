//! Changes of one side, grouped by key: each key's state is then read and written once per batch.

use std::ops::Range;

use arrow::array::ArrayRef;
use arrow::buffer::NullBuffer;
use hashbrown::HashTable;

use super::key_record::KeyRecord;
use crate::batch::Weights;
use crate::key::{self, KeyGroups, Keys};
use crate::state::Rows;
use crate::state::row_table::{Counts, Head, is_same_row};

/// Up to this many changes of a key are compared with each other, instead of being hashed.
const COMPARED_CHANGES_MAX: usize = 8;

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
    /// Where each side's part of [`Delta::inline`] begins and ends.
    inline: [[u32; 2]; 2],
}

impl Group {
    /// A side's part of [`Delta::inline`].
    #[inline]
    pub(super) fn inline(&self, side: usize) -> Range<usize> {
        self.inline[side][0] as usize..self.inline[side][1] as usize
    }

    /// Replaces that part, in `all`.
    #[inline]
    pub(super) fn set_inline(&mut self, side: usize, entries: &[u8], all: &mut Vec<u8>) {
        self.inline[side] = [all.len() as u32, (all.len() + entries.len()) as u32];
        if !entries.is_empty() {
            all.extend_from_slice(entries);
        }
    }

    /// Copies the key's record.
    #[inline]
    pub(super) fn read(&mut self, record: Option<&[u8]>, inline: &mut Vec<u8>) {
        let Some(record) = record else { return };
        KeyRecord::for_each_side(record, |side, head, entries| {
            self.heads[side] = head;
            self.set_inline(side, entries, inline);
        });
    }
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
    /// The entries that are in the records of its keys. They are changed here, and written back with the heads.
    pub inline: Vec<u8>,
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
            let start = self.changes.len();
            let mut sum = 0;
            self.changes.extend(self.by_key.rows(at).iter().map(|&row| {
                let weight = weights.get(row as usize);
                sum += weight;
                Change { row, bytes: self.rows.row(row as usize).len() as u32, weight, effect: weight, stored: Counts::default() }
            }));

            if nets && self.changes.len() > start + 1 {
                self.net(start);
            }

            let changes = start..self.changes.len();
            self.groups.push(Group { row: self.by_key.firsts[at], changes, weight: sum, ..Group::default() });
        }
    }

    /// Adds up equal rows among the changes from `start` on, which share a key.
    fn net(&mut self, start: usize) {
        for at in start..self.changes.len() {
            let row = self.changes[at].row as usize;
            let bytes = self.rows.row(row);
            let is_same = |first: u32| is_same_row(self.rows.row(self.changes[first as usize].row as usize), bytes);
            let first = if self.changes.len() - start <= COMPARED_CHANGES_MAX {
                (start as u32..at as u32).find(|first| is_same(*first))
            } else {
                let hash = key::hash(bytes) ^ self.row_keys.hashes[row].rotate_left(24);
                let group = self.groups.len() as u32;
                let seen = self.seen.entry(hash, |(_, of, first)| *of == group && is_same(*first), |(hash, ..)| *hash);
                Some(seen.or_insert((hash, group, at as u32)).get().2).filter(|first| *first != at as u32)
            };
            if let Some(first) = first {
                self.changes[first as usize].weight += std::mem::take(&mut self.changes[at].weight);
            }
        }

        self.changes.extract_if(start.., |change| change.weight == 0).for_each(drop);
        for change in &mut self.changes[start..] {
            change.effect = change.weight;
        }
    }
}
