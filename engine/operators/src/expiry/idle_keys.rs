//! When each key last had a row: `key → time (i64 LE)`, and one timer per key.
//!
//! A row only writes the record. The timer stays at an earlier time of its key, and is rescheduled when it fires too early. Both
//! hold times of rows, not deadlines, so a changed TTL applies to old keys, too.

use tiderace_storage::{Entry, TableId};

use super::ExpiryPlan;
use crate::OpCx;
use crate::error::Result;
use crate::key::Keys;
use crate::rank::{damaged, take_i64};
use crate::state::{Due, Tables, Timers};
use crate::time_join::step_rows;

const TIME_BYTES: usize = 8;
/// Maximum number of keys that expire in one call; each may have many rows.
const KEYS_MAX: usize = 512;

pub(super) struct IdleKeys {
    ttl_us: i64,
    renews: bool,
    times: TableId,
    timers: Timers,
    entries: Vec<Entry>,
    due: Due,
}

impl IdleKeys {
    pub(super) fn new(plan: &ExpiryPlan, tables: &mut Tables) -> Self {
        Self {
            ttl_us: plan.ttl_us,
            renews: plan.renews,
            times: tables.point("times of keys", 1, TIME_BYTES),
            timers: tables.timers("expiry of keys", 1),
            entries: Vec::new(),
            due: Due::default(),
        }
    }

    pub(super) fn fetch(&self, keys: &Keys, cx: &mut OpCx<'_>) -> bool {
        cx.fetch(self.times, TIME_BYTES, &keys.as_batch())
    }

    pub(super) fn touch(&mut self, keys: &Keys, cx: &mut OpCx<'_>) {
        let (table, now) = (cx.shard.point(self.times, TIME_BYTES), cx.time_us.to_le_bytes());
        self.entries.clear();
        table.entries(&keys.as_batch(), &mut self.entries);
        for entry in self.entries.iter().filter(|entry| entry.is_new || self.renews) {
            table.value_mut(entry.record).copy_from_slice(&now);
        }
        for (row, _) in self.entries.iter().enumerate().filter(|(_, entry)| entry.is_new) {
            self.timers.set(cx.shard, cx.time_us, keys.hashes[row], keys.key(row), &[]);
        }
    }

    /// Fills `expired` with some expired keys, possibly none. Returns whether any timer was due.
    pub(super) fn take(&mut self, now_us: i64, cx: &mut OpCx<'_>, expired: &mut Keys) -> Result<bool> {
        let (through_us, most) = (now_us.saturating_sub(self.ttl_us), step_rows(cx).min(KEYS_MAX));
        self.timers.take_due(cx.shard, through_us, most, &mut self.due);
        expired.clear();
        for (at, hash) in self.due.keys.hashes.iter().enumerate() {
            let (table, key) = (cx.shard.point(self.times, TIME_BYTES), self.due.keys.key(at));
            let last_us = take_i64(&mut table.get(*hash, key).ok_or_else(damaged)?)?;
            if last_us <= through_us {
                table.remove(*hash, key);
                expired.push(key, *hash);
            } else {
                self.timers.set(cx.shard, last_us, *hash, key, &[]);
            }
        }
        Ok(!self.due.is_empty())
    }
}
