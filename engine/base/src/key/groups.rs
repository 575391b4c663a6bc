//! Which rows of a batch have equal keys.

use std::hint::select_unpredictable;

use arrow::array::RecordBatch;
use tiderace_storage::KeyBatch;
use tiderace_storage::key_order::equal;

use super::{KeyCodec, Keys};
use crate::error::Result;

/// The groups of a batch, numbered in the order of their first rows. Its buffers are reused for the next batch.
#[derive(Debug, Default)]
pub struct KeyGroups {
    /// The group of each row.
    pub places: Vec<u32>,
    /// The first row of each group.
    pub firsts: Vec<u32>,
    /// First rows by hash, with linear probing; at most half full.
    slots: Vec<u32>,
    /// The rows, group after group, and where each group ends.
    sorted: Vec<u32>,
    ends: Vec<u32>,
}

impl KeyGroups {
    /// Fills `places` and `firsts`.
    pub fn find(&mut self, keys: &KeyBatch<'_>) {
        // One INT, one BIGINT or two. A constant width spares the offsets and the branches on the length.
        if !(self.find_fixed::<5>(keys) || self.find_fixed::<9>(keys) || self.find_fixed::<18>(keys)) {
            self.find_by(keys.hashes, |a, b| keys.hashes[a] == keys.hashes[b] && equal(keys.key(a), keys.key(b)));
        }
    }

    /// Does nothing and returns `false` unless every key has `WIDTH` bytes.
    fn find_fixed<const WIDTH: usize>(&mut self, keys: &KeyBatch<'_>) -> bool {
        let Some(offsets @ [start, .., end]) = keys.offsets.get(..=keys.len()) else { return false };
        let bytes = &keys.bytes[*start as usize..*end as usize];
        let is_fixed = bytes.len() == WIDTH * keys.len()
            && offsets.windows(2).fold(0, |differs, pair| differs | ((pair[1] - pair[0]) ^ WIDTH as u32)) == 0;
        if is_fixed {
            let fixed = &bytes.as_chunks::<WIDTH>().0[..keys.len()];
            self.find_by(keys.hashes, |a, b| fixed[a] == fixed[b]);
        }

        is_fixed
    }

    #[inline(always)]
    fn find_by(&mut self, hashes: &[u64], are_equal: impl Fn(usize, usize) -> bool) {
        let rows = hashes.len();
        let mask = (2 * rows).next_power_of_two() - 1;
        self.slots.clear();
        self.slots.resize(mask + 1, u32::MAX);
        self.places.resize(rows, 0);
        self.firsts.resize(rows, 0);

        let slots = &mut self.slots[..=mask];
        let places = &mut self.places[..rows];
        let firsts = &mut self.firsts[..rows];
        let mut count = 0;

        // Avoids an unpredictable branch on whether the key is new: in an empty slot, a row finds itself.
        for (row, hash) in hashes.iter().enumerate() {
            let mut slot = *hash as usize & mask;
            let first = loop {
                let first = select_unpredictable(slots[slot] == u32::MAX, row, slots[slot] as usize);
                if are_equal(first, row) {
                    break first;
                }
                slot = (slot + 1) & mask;
            };
            slots[slot] = first as u32;
            places[row] = count as u32;
            places[row] = places[first];
            firsts[count] = row as u32;
            count += usize::from(first == row);
        }

        self.firsts.truncate(count);
    }

    /// Each row is a group of its own.
    pub fn each_row(&mut self, rows: usize) {
        self.places.clear();
        self.places.extend(0..rows as u32);
        self.firsts.clone_from(&self.places);
    }

    /// All rows are one group.
    pub fn one(&mut self, rows: usize) {
        self.places.clear();
        self.places.resize(rows, 0);
        self.firsts.clear();
        self.firsts.push(0);
    }

    /// Groups `rows` by the columns of `codec`. Afterwards `keys` holds each row's key, or a single key if all are equal.
    pub fn find_of(&mut self, codec: &mut KeyCodec, rows: &RecordBatch, keys: &mut Keys) -> Result<()> {
        if codec.encode_once_if_equal(rows, keys)? {
            self.one(rows.num_rows());
        } else {
            self.find(&keys.as_batch());
        }
        Ok(())
    }

    /// Sets `out` to the key of each group.
    pub fn keys(&self, of_rows: &KeyBatch<'_>, out: &mut Keys) {
        out.clear();
        for first in &self.firsts {
            out.push(of_rows.key(*first as usize), of_rows.hashes[*first as usize]);
        }
    }

    /// Prepares [`rows`](Self::rows), by a counting sort.
    pub fn sort(&mut self) {
        self.ends.clear();
        self.ends.resize(self.firsts.len(), 0);
        self.sorted.resize(self.places.len(), 0);

        let ends = self.ends.as_mut_slice();
        let sorted = self.sorted.as_mut_slice();
        for group in &self.places {
            ends[*group as usize] += 1;
        }

        // Convert counts to start offsets, which then advance to the end offsets.
        let mut start = 0;
        for count in &mut *ends {
            start += std::mem::replace(count, start);
        }

        for (row, group) in self.places.iter().enumerate() {
            let place = &mut ends[*group as usize];
            sorted[*place as usize] = row as u32;
            *place += 1;
        }
    }

    /// The rows of a group, ascending.
    #[inline]
    #[must_use]
    pub fn rows(&self, group: usize) -> &[u32] {
        let start = group.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.sorted[start as usize..self.ends[group] as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_one_hash_stay_apart() {
        let mut groups = KeyGroups::default();
        let mut keys = Keys::default();
        for key in ["b", "a", "b", "", "a", "b"] {
            keys.push(key.as_bytes(), u64::MAX);
        }

        groups.find(&keys.as_batch());
        groups.sort();
        assert_eq!(groups.places, [0, 1, 0, 2, 1, 0]);
        assert_eq!(groups.firsts, [0, 1, 3]);
        assert_eq!([groups.rows(0), groups.rows(1), groups.rows(2)], [&[0, 2, 5][..], &[1, 4], &[3]]);

        groups.find(&Keys::default().as_batch());
        assert!(groups.places.is_empty() && groups.firsts.is_empty());
    }
}
