//! What a copy has found out about its table, and must still know after a restart.

use tiderace_storage::Shard;

use crate::state::{Due, Tables, Timers};

/// A fact, with the commit time of the last change that showed it.
/// It is stored with the hash of that change's key, so one core has it after a rescale.
#[derive(Debug)]
pub(super) struct Finding(Timers);

impl Finding {
    pub(super) fn get(&self, shard: &mut Shard) -> Option<i64> {
        self.0.earliest(shard)
    }

    pub(super) fn holds(&self, shard: &mut Shard) -> bool {
        !self.0.is_empty(shard)
    }

    pub(super) fn set(&mut self, shard: &mut Shard, hash: u64, committed_ms: i64) {
        if self.get(shard) == Some(committed_ms) {
            return;
        }
        while self.0.take_due(shard, i64::MAX, usize::MAX, &mut Due::default()) {}
        self.0.set(shard, committed_ms, hash, &[], &[]);
    }
}

#[derive(Debug)]
pub(super) struct Findings {
    /// A key has had two rows.
    pub deferred_key: Finding,
    /// A key has kept its earlier row when a later one was deleted.
    pub earlier_row: Finding,
    /// The table has rows that the copy has forgotten, or has never read; then the time is 0.
    pub unknown_rows: Finding,
    /// The copy has deleted a key which, if it is deferred, may still have a row.
    pub doubtful_delete: Finding,
}

impl Findings {
    pub(super) fn new(tables: &mut Tables) -> Self {
        Self {
            deferred_key: Finding(tables.timers("deferred key", 1)),
            earlier_row: Finding(tables.timers("earlier row", 1)),
            unknown_rows: Finding(tables.timers("unknown rows", 1)),
            doubtful_delete: Finding(tables.timers("doubtful delete", 1)),
        }
    }

    /// Whether the copy has relied on the declared key, although the table, or at least that transaction, has broken it.
    pub(super) fn may_lack_rows(&self, shard: &mut Shard) -> bool {
        let Some(doubtful_ms) = self.doubtful_delete.get(shard) else { return false };
        self.deferred_key.holds(shard) || self.earlier_row.get(shard) == Some(doubtful_ms)
    }
}
