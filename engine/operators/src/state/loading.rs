//! Requests the state for an operator's next step, so that the step doesn't block on the device.
//!
//! A step that asks for more than fits would evict what it has loaded, and wait for nothing. So steps are short, and requests beyond
//! a limit are ignored: that part is read when it is used.

use std::ops::Bound::Included;

use arrow::array::RecordBatch;
use tiderace_storage::{Residency, Shard, TableId};

use crate::OpCx;
use crate::batch::values_bytes;
use crate::key::Keys;

/// A step may load this part of the budget: as much as eviction spares.
const BUDGET_PART: usize = 8;
/// How many rows of a batch are measured.
const SAMPLE_ROWS: usize = 32;
/// The usual size of an ordered table's block.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// Whether any of the shard's state may be on its device only.
pub(crate) fn has_spilled(shard: &Shard) -> bool {
    shard.store_counts().pages_written > 0
}

/// How many rows a step takes if each may need this much state.
pub(crate) fn step_rows(shard: &Shard, row_bytes: usize) -> usize {
    if has_spilled(shard) { (shard.budget_bytes() / BUDGET_PART / row_bytes).max(1) } else { usize::MAX }
}

/// Like [`step_rows`], for rows that may also be keys or values of that state.
pub(crate) fn step_rows_of(shard: &Shard, rows: &RecordBatch, row_bytes: usize) -> usize {
    let count = rows.num_rows().min(SAMPLE_ROWS);
    if count == 0 || !has_spilled(shard) {
        return usize::MAX;
    }
    let bytes: usize = rows.columns().iter().map(|column| values_bytes(column, 0, count)).sum();
    step_rows(shard, row_bytes + 2 * bytes / count)
}

/// Sets `keys` to the next keys of a scan, and returns the next cursor. It stops early at an evicted page if it `may_wait`.
pub(crate) fn scan_keys(
    shard: &mut Shard,
    table: TableId,
    width: usize,
    cursor: u64,
    max: usize,
    may_wait: bool,
    keys: &mut Keys,
) -> Option<u64> {
    keys.clear();
    if may_wait {
        return shard.scan_keys(table, cursor, max, |hash, key| keys.push(key, hash));
    }

    let table = shard.point(table, width);
    let mut records = Vec::new();
    let next = table.scan(cursor, max, &mut records);
    for record in records {
        keys.push(table.key(record), table.hash(record));
    }

    next
}

/// One attempt to load the state of a step. Repeat it until it [is ready](Self::is_ready).
pub(crate) struct Loader<'c, 'a> {
    pub(crate) cx: &'c mut OpCx<'a>,
    left_bytes: usize,
    is_ready: bool,
}

impl<'c, 'a> Loader<'c, 'a> {
    /// `None` if the step needn't or mustn't wait.
    pub(crate) fn new(cx: &'c mut OpCx<'a>) -> Option<Self> {
        let left_bytes = cx.shard.budget_bytes() / BUDGET_PART;
        (cx.may_wait && has_spilled(cx.shard)).then_some(Self { cx, left_bytes, is_ready: true })
    }

    /// Whether all that was requested is in memory.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Counts a long record against the limit; returns whether it may be requested.
    pub(crate) fn admits(&mut self, bytes: usize) -> bool {
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
        self.left_bytes > 0
    }

    /// Whether requests have reached the limit.
    pub(crate) fn is_full(&self) -> bool {
        self.left_bytes == 0
    }

    /// Whether a step that is twice as long would stay well within the limit.
    pub(crate) fn has_much_room(&self) -> bool {
        self.left_bytes > self.cx.shard.budget_bytes() / BUDGET_PART / 4 * 3
    }

    /// Requests records of a point table.
    pub(crate) fn records(&mut self, table: TableId, width: usize, keys: &Keys) {
        self.is_ready &= keys.hashes.is_empty() || self.cx.fetch(table, width, &keys.as_batch());
    }

    /// Requests the block of an ordered table that would contain `key`.
    pub(crate) fn block(&mut self, table: TableId, key: &[u8]) {
        self.range(table, key, key, 1);
    }

    /// Requests about the first `bytes_max` of an ordered table between two keys, inclusive.
    pub(crate) fn range(&mut self, table: TableId, from: &[u8], to: &[u8], bytes_max: usize) {
        let allowed = bytes_max.max(BLOCK_BYTES).min(self.left_bytes);
        let mut left = allowed;
        let residency = self.cx.shard.fetch_range_start(table, Included(from), Included(to), &mut left);
        self.left_bytes -= allowed - left;
        self.is_ready &= !matches!(residency, Ok(Residency::Pending(_)));
    }
}
