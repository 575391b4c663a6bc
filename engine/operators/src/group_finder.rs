//! Finds or creates the record of each row's group.

use tiderace_storage::{Entry, KeyBatch, PointTable, RecordRef};

use super::aggregate::Aggregates;
use crate::key::{KeyGroups, Keys};

/// Batches that skip deduplication after one whose keys seldom repeat.
const BATCHES_OFF: u32 = 32;

/// Probes the table once per distinct key of a batch, as long as that at least halves the lookups.
#[derive(Debug, Default)]
pub(super) struct GroupFinder {
    groups: KeyGroups,
    keys: Keys,
    entries: Vec<Entry>,
    records: Vec<RecordRef>,
    off_for: u32,
}

impl GroupFinder {
    /// Finds or creates the group of each key, and assigns the rows to them in `aggregates`. A single key stands for all `rows`.
    pub(super) fn find(&mut self, table: &mut PointTable, keys: &KeyBatch<'_>, rows: usize, aggregates: &mut Aggregates) {
        self.entries.clear();
        if keys.len() == 1 {
            self.groups.one(rows);
        } else if self.off_for > 0 {
            self.off_for -= 1;
            table.entries(keys, &mut self.entries);
            self.records.clear();
            self.records.extend(self.entries.iter().map(|entry| entry.record));
            return aggregates.index_groups(table, &self.records);
        } else {
            self.groups.find(keys);
        }

        self.groups.keys(keys, &mut self.keys);
        table.entries(&self.keys.as_batch(), &mut self.entries);
        self.records.clear();
        self.records.extend(self.entries.iter().map(|entry| entry.record));
        aggregates.index_grouped(table, &self.records, &mut self.groups.places);

        // A small batch is too small a sample.
        if 2 * self.entries.len() > keys.len().max(256) {
            self.off_for = BATCHES_OFF;
        }
    }
}
