//! When each key last had a row: `key → time (i64 LE)`, and one timer per key.
//!
//! A row only writes the record. The timer stays at an earlier time of its key, and is rescheduled when it fires too early. Both
//! hold times of rows, not deadlines, so a changed TTL applies to old keys, too. Times are those of the job's
//! clock, less the downtime that was skipped.

use tiderace_storage::{Entry, Shard, TableId};

use super::ExpiryPlan;
use crate::aggregate::migrate::Recode;
use crate::error::Result;
use crate::key::Keys;
use crate::rank::{damaged, take_i64};
use crate::state::scan::scan_point;
use crate::state::{Due, Tables, Timers, make_room};
use crate::time_join::step_rows;
use crate::{OpCx, Progress};

const TIME_BYTES: usize = 8;
/// The time of a key that was stored before it had a time to live. The first mark replaces it.
const UNKNOWN_US: i64 = i64::MIN;
/// Maximum number of keys that expire in one call; each may have many rows.
const KEYS_MAX: usize = 512;

pub(super) struct IdleKeys {
    ttl_us: i64,
    renews: bool,
    /// The downtime that doesn't count.
    pub(super) skipped_us: i64,
    times: TableId,
    timers: Timers,
    entries: Vec<Entry>,
    due: Due,
    /// Whether the records of `due` are being loaded.
    is_loading: bool,
}

impl IdleKeys {
    pub(super) fn new(plan: &ExpiryPlan, tables: &mut Tables) -> Self {
        Self {
            ttl_us: plan.ttl_us,
            renews: plan.renews,
            skipped_us: 0,
            times: tables.point("times of keys", 1, TIME_BYTES),
            timers: tables.timers("expiry of keys", 1),
            entries: Vec::new(),
            due: Due::default(),
            is_loading: false,
        }
    }

    pub(super) fn fetch(&self, keys: &Keys, cx: &mut OpCx<'_>) -> bool {
        cx.fetch(self.times, TIME_BYTES, &keys.as_batch())
    }

    pub(super) fn touch(&mut self, keys: &Keys, cx: &mut OpCx<'_>) {
        let now_us = cx.time_us.saturating_sub(self.skipped_us);
        let table = cx.shard.point(self.times, TIME_BYTES);
        let now = now_us.to_le_bytes();
        self.entries.clear();
        table.entries(&keys.as_batch(), &mut self.entries);

        for entry in self.entries.iter().filter(|entry| entry.is_new || self.renews) {
            table.value_mut(entry.record).copy_from_slice(&now);
        }

        for (row, _) in self.entries.iter().enumerate().filter(|(_, entry)| entry.is_new) {
            self.timers.set(cx.shard, now_us, keys.hashes[row], keys.key(row), &[]);
        }
    }

    /// Fills `expired` with some expired keys, possibly none. Returns `Done` if no timer was due.
    pub(super) fn take(&mut self, now_us: i64, cx: &mut OpCx<'_>, expired: &mut Keys) -> Result<Progress> {
        let now_us = now_us.saturating_sub(self.skipped_us);
        let through_us = now_us.saturating_sub(self.ttl_us);
        let most = step_rows(cx).min(KEYS_MAX);
        expired.clear();

        if !self.is_loading {
            if !self.timers.load_due(cx, through_us, most) {
                return Ok(Progress::Waiting);
            }
            self.timers.take_due(cx.shard, through_us, most, &mut self.due);
        }

        self.is_loading = !self.due.is_empty() && !self.fetch(&self.due.keys, cx);
        if self.is_loading {
            return Ok(Progress::Waiting);
        }

        for (at, hash) in self.due.keys.hashes.iter().enumerate() {
            let table = cx.shard.point(self.times, TIME_BYTES);
            let key = self.due.keys.key(at);
            let last_us = take_i64(&mut table.get(*hash, key).ok_or_else(damaged)?)?;
            if last_us == UNKNOWN_US {
                table.put(*hash, key, &now_us.to_le_bytes());
                self.timers.set(cx.shard, now_us, *hash, key, &[]);
            } else if last_us <= through_us {
                table.remove(*hash, key);
                expired.push(key, *hash);
            } else {
                self.timers.set(cx.shard, last_us, *hash, key, &[]);
            }
        }

        Ok(if self.due.is_empty() { Progress::Done } else { Progress::More })
    }

    /// Starts the time to live of each key of `table` at the next mark.
    pub(super) fn adopt(&mut self, table: TableId, shard: &mut Shard) -> Result<()> {
        scan_point(shard, table, |shard, records| {
            for (hash, key, _) in records.iter() {
                self.insert(shard, hash, key, UNKNOWN_US);
            }
            Ok(())
        })
    }

    /// Copies the times of `old`.
    pub(super) fn convert(&mut self, old: &Self, rekey: Option<&Recode>, from: &mut Shard, to: &mut Shard) -> Result<()> {
        let mut buffer = Keys::default();
        scan_point(from, old.times, |_, records| {
            let keys = Recode::keys(rekey, &records.keys, &mut buffer)?;
            for (at, mut time) in records.values.iter().enumerate() {
                self.insert(to, keys.hashes[at], keys.key(at), take_i64(&mut time)?);
            }
            make_room(to)
        })
    }

    fn insert(&mut self, shard: &mut Shard, hash: u64, key: &[u8], time_us: i64) {
        shard.point(self.times, TIME_BYTES).put(hash, key, &time_us.to_le_bytes());
        self.timers.set(shard, time_us, hash, key, &[]);
    }
}
