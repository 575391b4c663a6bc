//! What a copy has found out about its table, and must still know after a restart.

use tiderace_storage::Shard;

use crate::state::{Due, Tables, Timers};

/// A fact with a number. It is stored with the hash of the key that showed it, so one core has it after a rescale.
#[derive(Debug)]
pub(super) struct Finding(Timers);

impl Finding {
    pub(super) fn get(&self, shard: &mut Shard) -> Option<i64> {
        self.0.earliest(shard)
    }

    pub(super) fn holds(&self, shard: &mut Shard) -> bool {
        !self.0.is_empty(shard)
    }

    pub(super) fn set(&mut self, shard: &mut Shard, hash: u64, number: i64) {
        while self.0.take_due(shard, i64::MAX, usize::MAX, &mut Due::default()) {}
        self.0.set(shard, number, hash, &[], &[]);
    }

    /// Sets it unless it holds already. Returns whether it is new.
    pub(super) fn note(&mut self, shard: &mut Shard, hash: u64) -> bool {
        let is_new = !self.holds(shard);
        if is_new {
            self.set(shard, hash, 0);
        }
        is_new
    }
}

#[derive(Debug)]
pub(super) struct Findings {
    /// A key has had two rows.
    pub deferred_key: Finding,
    /// The table has rows that the copy has forgotten or never read. The number is the commit time of the last forgotten one.
    pub unknown_rows: Finding,
    /// The copy has deleted a key which, if it is deferred, may still have a row.
    pub doubtful_delete: Finding,
}

impl Findings {
    pub(super) fn new(tables: &mut Tables) -> Self {
        Self {
            deferred_key: Finding(tables.timers("deferred key", 1)),
            unknown_rows: Finding(tables.timers("unknown rows", 1)),
            doubtful_delete: Finding(tables.timers("doubtful delete", 1)),
        }
    }
}
