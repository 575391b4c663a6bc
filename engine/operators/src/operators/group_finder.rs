//! Finds or creates the record of each row's group.

use tiderace_storage::{Entry, KeyBatch, PointTable, RecordRef};

use crate::key::{KeyGroups, Keys};

/// Batches that skip deduplication after one whose keys seldom repeat.
const BATCHES_OFF: u32 = 32;

/// Probes the table once per distinct key of a batch, as long as that at least halves the lookups.
#[derive(Debug, Default)]
pub(super) struct GroupFinder {
    groups: KeyGroups,
    keys: Keys,
    entries: Vec<Entry>,
    off_for: u32,
}

impl GroupFinder {
    /// Sets `records` to the record of each key.
    pub(super) fn find(&mut self, table: &mut PointTable, keys: &KeyBatch<'_>, records: &mut Vec<RecordRef>) {
        self.entries.clear();
        records.clear();
        if self.off_for > 0 {
            self.off_for -= 1;
            table.entries(keys, &mut self.entries);
            return records.extend(self.entries.iter().map(|entry| entry.record));
        }
        if keys.bytes.is_empty() && !keys.is_empty() {
            self.groups.one(keys.len());
        } else {
            self.groups.find(keys);
        }
        self.groups.keys(keys, &mut self.keys);
        table.entries(&self.keys.as_batch(), &mut self.entries);
        records.extend(self.groups.places.iter().map(|group| self.entries[*group as usize].record));
        // Small batches aren't representative.
        if 2 * self.entries.len() > keys.len().max(256) {
            self.off_for = BATCHES_OFF;
        }
    }
}
