//! Scans that read evicted pages without blocking.

use super::{Shard, TableId};
use crate::page_store::ReadAhead;

/// Pages that a scan reads at a time.
const PAGES_AHEAD: usize = 8;
/// Each scan may read a thirty-second of the budget ahead, so with more than this many each reads one page at a time.
const SCANS_AHEAD_MAX: usize = 2;

impl Shard {
    /// Like [`PointTable::scan`](crate::PointTable::scan), with the same cursors, but passes each record's hash and key to `visit`,
    /// and never blocks: it returns early at a page that is being read. Call [`complete_pending`](Self::complete_pending) if it has
    /// made no progress.
    pub fn scan_keys(&mut self, table: TableId, cursor: u64, max: usize, visit: impl FnMut(u64, &[u8])) -> Option<u64> {
        let mut reads =
            self.scans.remove(&table).unwrap_or_else(|| ReadAhead::new(self.store.clone(), self.options.budget_bytes));
        let pages_max = if self.scans.len() < SCANS_AHEAD_MAX { PAGES_AHEAD } else { 1 };
        let point = self.point.get_mut(&table)?;

        // No more than a caller can fetch.
        let max = if self.store.is_some() { max.min(point.records_within(self.options.budget_bytes / 16)) } else { max };
        let next = point.scan_keys(cursor, max, &mut reads, pages_max, visit)?;
        self.scans.insert(table, reads);
        Some(next)
    }
}
