//! Percentiles and modes remember where their result is in a multiset, so that a change doesn't cost a scan of the group.
//!
//! ```text
//! slot:       handle ‖ weight i64 ‖ total i64
//! percentile: the value is the row at its rank, the next row, and the length of the first (u32); weight: of all rows before it
//! mode:       the value is the most frequent row; weight: its own
//! ```
//! A cursor without a value knows nothing, and scans the group when it settles. So it may always be reset to zeros.

use std::cmp::Reverse;
use std::ops::Bound::{Excluded, Included};

use tiderace_storage::{OrderedTable, RecordRef, Shard, TableId};

use super::arithmetic::numeric::array;
use super::arithmetic::percentile::{continuous_position, discrete_position};
use super::sets::Multiset;
use super::state::{HANDLE_BYTES, MultisetPart, WeightSlice, each_row};
use super::value::{Handle, Values};
use crate::state::Rows;

/// Bytes of a cursor in a slot.
pub(super) const CURSOR_BYTES: usize = HANDLE_BYTES + 16;
/// The keys of a multiset begin with the group's number.
const ID_BYTES: usize = 8;

/// Which row a percentile reads.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rank {
    pub(crate) fraction: f64,
    pub(crate) is_discrete: bool,
}

/// The numbers that follow the handle.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    weight: i64,
    pub(super) total: i64,
}

fn weight_of(entry: &[u8]) -> i64 {
    i64::from_le_bytes(array(entry, 0))
}

/// The two rows in the value of a percentile; empty if there is no value.
pub(super) fn neighbours(value: &[u8]) -> [&[u8]; 2] {
    let rows = value.split_last_chunk().and_then(|(rows, length)| rows.split_at_checked(u32::from_le_bytes(*length) as usize));
    rows.unwrap_or_default().into()
}

impl Cursor {
    pub(super) fn read(state: &[u8]) -> Self {
        Self { weight: weight_of(&state[HANDLE_BYTES..]), total: weight_of(&state[HANDLE_BYTES + 8..]) }
    }

    pub(super) fn write(self, state: &mut [u8]) {
        state[HANDLE_BYTES..CURSOR_BYTES].copy_from_slice([self.weight, self.total].map(i64::to_le_bytes).as_flattened());
    }

    /// Moves to `rank` in group `id`, and replaces `value`. No weight may be negative.
    pub(super) fn seek_rank(&mut self, table: &OrderedTable, id: u64, rank: Rank, value: &mut Vec<u8>) {
        let first = id.to_be_bytes();
        let end = (id + 1).to_be_bytes();
        if value.is_empty() {
            *self = Self { weight: 0, total: table.prefix(&first).map(|(_, entry)| weight_of(entry)).sum() };
        }

        if self.total <= 0 {
            return value.clear();
        }

        let index = match rank.is_discrete {
            true => discrete_position(rank.fraction, self.total),
            false => continuous_position(rank.fraction, self.total).0,
        };
        value.truncate(neighbours(value)[0].len());
        value.splice(..0, first);

        let mut start = value.as_slice();
        if self.weight > index {
            for (key, entry) in table.range(Included(&first[..]), Excluded(start)).rev() {
                start = key;
                self.weight -= weight_of(entry);
                if self.weight <= index {
                    break;
                }
            }
        }

        let mut rows = table.range(Included(start), Excluded(&end[..]));
        value.clear();

        while let Some((key, entry)) = rows.next() {
            let through = self.weight + weight_of(entry);
            if through > index {
                let next = if through > index + 1 { key } else { rows.next().map_or(key, |(next, _)| next) };
                value.extend_from_slice(&key[ID_BYTES..]);
                value.extend_from_slice(&next[ID_BYTES..]);
                return value.extend_from_slice(&((key.len() - ID_BYTES) as u32).to_le_bytes());
            }
            self.weight = through;
        }
    }

    /// Finds the mode of group `id`, unless `value` has it.
    pub(super) fn seek_mode(&mut self, table: &OrderedTable, id: u64, value: &mut Vec<u8>) {
        if value.is_empty()
            && let Some((key, entry)) = table.prefix(&id.to_be_bytes()).min_by_key(|(_, entry)| Reverse(weight_of(entry)))
        {
            self.weight = weight_of(entry);
            value.extend_from_slice(&key[ID_BYTES..]);
        }
    }
}

/// A batch that was just added to a multiset.
pub(super) struct Added<'a> {
    pub(super) set: &'a Multiset,
    pub(super) weights: WeightSlice<'a>,
    /// The table of groups, and the width of its records.
    pub(super) table: (TableId, usize),
    /// The groups of the batch, and which of them each row belongs to.
    pub(super) groups: &'a [RecordRef],
    pub(super) group_indexes: &'a [u32],
}

impl Added<'_> {
    /// Updates the cursor at offset `at` of each group.
    pub(super) fn update_cursors(&self, shard: &mut Shard, part: MultisetPart, at: usize, values: &mut Values) {
        let table = shard.point(self.table.0, self.table.1);
        let states = self.groups.iter().map(|group| &table.value(*group)[at..]);
        let (mut handles, mut cursors): (Vec<Handle>, Vec<Cursor>) =
            states.map(|state| (array::<HANDLE_BYTES>(state, 0), Cursor::read(state))).unzip();
        let stored = shard.point(values.table, 0);

        let mut known = Rows::default();
        for handle in &handles {
            known.push(Values::bytes(stored, handle));
        }

        if known.byte_len() == 0 {
            return;
        }

        if part == MultisetPart::Mode {
            let modes = self.modes(shard.ordered(self.set.table), &known, &mut cursors);
            for (group, mode) in modes.into_iter().enumerate().filter(|(group, mode)| *mode != known.row(*group)) {
                values.group_hash = Some(shard.point(self.table.0, self.table.1).hash(self.groups[group]));
                let stored = shard.point(values.table, 0);
                values.retire(stored, &handles[group]);
                handles[group] = values.store(stored, mode);
            }
        } else {
            each_row(self.group_indexes, self.weights, |row, group, weight| {
                let is_before = &self.set.keys.key(row)[ID_BYTES..] < neighbours(known.row(group))[0];
                cursors[group].weight += weight * i64::from(is_before);
                cursors[group].total += weight;
            });
        }

        let table = shard.point(self.table.0, self.table.1);
        for ((group, handle), cursor) in self.groups.iter().zip(&handles).zip(cursors) {
            let state = &mut table.value_mut(*group)[at..];
            state[..HANDLE_BYTES].copy_from_slice(handle);
            cursor.write(state);
        }
    }

    /// The mode of each group. It is empty if the known one has lost weight and no row of the batch has taken its place.
    fn modes<'m>(&'m self, table: &OrderedTable, known: &'m Rows, cursors: &mut [Cursor]) -> Vec<&'m [u8]> {
        let mut modes: Vec<&[u8]> = known.iter().collect();
        let mut is_outdated = vec![false; known.len()];
        each_row(self.group_indexes, self.weights, |row, group, weight| {
            if weight == 0 || modes[group].is_empty() {
                return;
            }

            let key = self.set.keys.key(row);
            let value = &key[ID_BYTES..];
            let weight = table.get(key).map_or(0, weight_of);
            if (weight, Reverse(value)) >= (cursors[group].weight, Reverse(modes[group])) {
                modes[group] = value;
                cursors[group].weight = weight;
                is_outdated[group] = false;
            } else if value == modes[group] {
                is_outdated[group] = true;
            }
        });

        modes.into_iter().zip(is_outdated).map(|(mode, is_outdated)| if is_outdated { &[][..] } else { mode }).collect()
    }
}
