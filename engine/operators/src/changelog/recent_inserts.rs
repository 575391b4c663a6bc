//! The rows that a copy has written while their transactions were unfinished.
//!
//! Under a deferred constraint, `UPDATE t SET id = id + 1` inserts the new row 2 before it deletes the old one. If an epoch ends
//! in between, only this table shows that the delete isn't that of the sink's row.

use hashbrown::HashMap;
use tiderace_base::record_stamp::RowImage;
use tiderace_storage::{Shard, TableId};

use super::key_changes::WrittenRow;
use crate::SLICE_ROWS;
use crate::state::{Due, Tables, Timers};

/// How many rows a core remembers, unless a transaction has shown that it displaces rows.
pub(super) const RECENT_INSERTS_MAX: usize = 1 << 16;

#[derive(Debug)]
pub(super) struct RecentInserts {
    /// By key and partition: the number of the change, and a [`WrittenRow`].
    rows: TableId,
    /// Their keys by that number, so that the oldest are forgotten first.
    order: Timers,
    /// The transaction of each partition's last record.
    transactions: HashMap<u64, SourceTransaction>,
    stored: Vec<u8>,
    due: Due,
}

#[derive(Debug, Default)]
struct SourceTransaction {
    committed_ms: i64,
    displaces_rows: bool,
}

impl RecentInserts {
    pub(super) fn new(tables: &mut Tables) -> Self {
        Self {
            rows: tables.point("recent inserts", 1, 0),
            order: tables.timers("order of recent inserts", 1),
            transactions: HashMap::new(),
            stored: Vec::new(),
            due: Due::default(),
        }
    }

    /// Notes a partition's next change, and whether it has proven that its key had two rows.
    pub(super) fn observe(&mut self, partition: u64, image: &RowImage, displaces_row: bool) {
        let Some(position) = image.position else { return };
        let last = self.transactions.entry(partition).or_default();
        last.displaces_rows = displaces_row || last.displaces_rows && last.committed_ms == position.committed_ms;
        last.committed_ms = position.committed_ms;
    }

    /// Removes and returns the row of a key.
    pub(super) fn take(&mut self, shard: &mut Shard, hash: u64, key: &[u8]) -> Option<WrittenRow> {
        let rows = shard.point(self.rows, 0);
        let (number, mut row) = rows.get(hash, key)?.split_first_chunk()?;
        let number = i64::from_le_bytes(*number);
        let row = WrittenRow::take(&mut row);

        rows.remove(hash, key);
        self.order.cancel(shard, number, hash, key);
        row
    }

    /// Whether more changes of the transaction of `row` may come.
    pub(super) fn is_unfinished(&self, partition: u64, row: &WrittenRow) -> bool {
        let (Some(position), Some(last)) = (row.position(), self.transactions.get(&partition)) else { return true };
        // The last record is earlier if the producer is repeating itself.
        last.committed_ms <= position.committed_ms
    }

    pub(super) fn insert(&mut self, shard: &mut Shard, hash: u64, key: &[u8], number: i64, row: &WrittenRow) {
        self.stored.clear();
        self.stored.extend(number.to_le_bytes());
        row.encode(&mut self.stored);

        shard.point(self.rows, 0).put(hash, key, &self.stored);
        self.order.set(shard, number, hash, key, &[]);
    }

    pub(super) fn len(&self, shard: &mut Shard) -> usize {
        shard.point(self.rows, 0).len()
    }

    /// Forgets a slice of the rows beyond the limit. Returns whether there are more.
    pub(super) fn forget_oldest(&mut self, shard: &mut Shard) -> bool {
        let excess = self.len(shard).saturating_sub(RECENT_INSERTS_MAX);
        if excess == 0 || self.transactions.values().any(|transaction| transaction.displaces_rows) {
            return false;
        }

        self.order.take_due(shard, i64::MAX, excess.min(SLICE_ROWS), &mut self.due);
        shard.point(self.rows, 0).remove_all(&self.due.keys.as_batch());
        !self.due.is_empty() && self.due.len() < excess
    }
}
