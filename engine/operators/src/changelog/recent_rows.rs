//! The rows of the keys that a copy has changed most recently.
//!
//! Under a deferred constraint, `UPDATE t SET id = id + 1` inserts the new row 2 before it deletes the old one. If the two are
//! equal, only an earlier epoch shows that the key keeps a row.

use std::ops::Bound;

use tiderace_storage::{Shard, TableId};

use super::key_changes::KeyChanges;
use crate::SLICE_ROWS;
use crate::error::Result;
use crate::state::{Due, Tables, Timers};

/// The most that a core remembers, unless its table has shown a deferred key.
const BYTES_MAX: usize = 16 << 20;

/// Nor does it take more than this part of the core's budget.
const BUDGET_DIVISOR: usize = 16;

/// What the two tables need for a key, beside its bytes and its value.
const OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct RecentRows {
    /// The [`KeyChanges`] by key and partition.
    rows: TableId,
    /// Their keys and sizes by the number of the last change, so that the oldest are forgotten first.
    order: Timers,
    /// The keys and their sizes are counted again if the table has other keys, as after a restore or a move of vnodes.
    count: usize,
    bytes: usize,
    oldest: Due,
}

impl RecentRows {
    pub(super) fn new(tables: &mut Tables) -> Self {
        Self {
            rows: tables.point("recent rows", 1, 0),
            order: tables.timers("order of recent rows", 1),
            count: 0,
            bytes: 0,
            oldest: Due::default(),
        }
    }

    /// Moves the entry of a key into `stored`. Returns whether there was one.
    pub(super) fn take(&mut self, shard: &mut Shard, hash: u64, key: &[u8], stored: &mut Vec<u8>) -> Result<bool> {
        self.recount(shard);
        let rows = shard.point(self.rows, 0);
        let Some(value) = rows.get(hash, key) else { return Ok(false) };
        stored.clear();
        stored.extend(value);

        rows.remove(hash, key);
        self.order.cancel(shard, KeyChanges::decode(stored)?.number, hash, key);
        self.count -= 1;
        self.bytes = self.bytes.saturating_sub(size_of_entry(key, stored));
        Ok(true)
    }

    pub(super) fn insert(&mut self, shard: &mut Shard, hash: u64, key: &[u8], number: i64, stored: &[u8]) {
        let size = size_of_entry(key, stored);
        shard.point(self.rows, 0).put(hash, key, stored);
        self.order.set(shard, number, hash, key, &(size as u32).to_le_bytes());
        self.count += 1;
        self.bytes += size;
    }

    pub(super) fn len(&self, shard: &mut Shard) -> usize {
        shard.point(self.rows, 0).len()
    }

    fn recount(&mut self, shard: &mut Shard) {
        if self.count != self.len(shard) {
            self.count = self.len(shard);
            let entries = shard.ordered(self.order.table()).range(Bound::Unbounded, Bound::Unbounded);
            self.bytes = entries.map(|(_, size)| decode_size(size)).sum();
        }
    }

    pub(super) fn exceeds_limit(&mut self, shard: &mut Shard) -> bool {
        self.recount(shard);
        self.count > 0 && self.bytes > limit_bytes(shard)
    }

    /// Forgets a slice of the keys beyond the limit. Returns the hash and the commit time of the last one that had a row.
    pub(super) fn forget_oldest(&mut self, shard: &mut Shard) -> Result<Option<(u64, i64)>> {
        let excess = (self.bytes - limit_bytes(shard)).div_ceil(self.bytes / self.count);
        self.order.take_due(shard, i64::MAX, excess.min(SLICE_ROWS), &mut self.oldest);

        let rows = shard.point(self.rows, 0);
        let mut last = None;
        for at in 0..self.oldest.len() {
            let hash = self.oldest.keys.hashes[at];
            let Some(stored) = rows.get(hash, self.oldest.keys.key(at)) else { continue };
            let changes = KeyChanges::decode(stored)?;
            if changes.has_row() {
                last = Some((hash, changes.committed_ms()));
            }
        }
        rows.remove_all(&self.oldest.keys.as_batch());

        self.count = self.count.saturating_sub(self.oldest.len());
        self.bytes = self.bytes.saturating_sub(self.oldest.values.iter().map(decode_size).sum());
        Ok(last)
    }
}

fn limit_bytes(shard: &Shard) -> usize {
    BYTES_MAX.min(shard.budget_bytes() / BUDGET_DIVISOR)
}

fn size_of_entry(key: &[u8], stored: &[u8]) -> usize {
    OVERHEAD_BYTES + 2 * key.len() + stored.len()
}

fn decode_size(bytes: &[u8]) -> usize {
    bytes.first_chunk().map_or(0, |size| u32::from_le_bytes(*size) as usize)
}
