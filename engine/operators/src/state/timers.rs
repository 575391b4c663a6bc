//! A table ordered by time, for per-key timers and rows that wait until their time.
//!
//! A record's key is `time ‖ hash ‖ key`. So the vnodes of a core are merged as they are written: new timers go to one end of the
//! table, due ones leave the other in whole blocks, and a mark checks one record instead of one per vnode. The hash determines
//! the vnode when keys move.

use std::ops::Bound;

use tiderace_storage::{Shard, TableId};

use super::loading::{BLOCK_BYTES, Loader};
use super::redistribution::damaged;
use super::{Rows, time_bytes, time_of};
use crate::error::Result;
use crate::key::Keys;
use crate::{OpCx, SLICE_BYTES};

const HASH_AT: usize = 8;
const KEY_AT: usize = 16;
/// The assumed size of a timer in a block that is half full.
const TIMER_BYTES: usize = 256;

/// The timers of one operator on one core, from [`Tables::timers`](super::Tables::timers). A time and a key identify a timer.
#[derive(Clone, Debug)]
pub struct Timers {
    table: TableId,
    record: Vec<u8>,
}

/// Due timers, ascending by time, hash and key.
#[derive(Debug, Default)]
pub struct Due {
    /// The time of each.
    pub times: Vec<i64>,
    /// Its key and hash.
    pub keys: Keys,
    /// Its value.
    pub values: Rows,
}

impl Due {
    /// The number of timers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.times.len()
    }

    /// Whether there are no timers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.times.is_empty()
    }
}

impl Timers {
    pub(super) fn new(table: TableId) -> Self {
        Self { table, record: Vec::new() }
    }

    /// Their ordered table, whose keys begin with [`time_bytes`].
    #[must_use]
    pub fn table(&self) -> TableId {
        self.table
    }

    /// The hash in the key of a timer's record.
    #[must_use]
    pub fn hash_of(record: &[u8]) -> Option<u64> {
        record.get(HASH_AT..)?.first_chunk().map(|hash| u64::from_be_bytes(*hash))
    }

    /// The time, hash and key of a timer, from the key of its record.
    pub(crate) fn parse(record: &[u8]) -> Result<(i64, u64, &[u8])> {
        let hash = Self::hash_of(record).ok_or_else(|| damaged("a timer is too short"))?;
        Ok((time_of(record), hash, &record[KEY_AT..]))
    }

    fn record(&mut self, time: i64, key_hash: u64, key: &[u8]) -> &[u8] {
        self.record.clear();
        self.record.extend_from_slice(&time_bytes(time));
        self.record.extend_from_slice(&key_hash.to_be_bytes());
        self.record.extend_from_slice(key);
        &self.record
    }

    /// Sets a timer, or replaces its value.
    pub fn set(&mut self, shard: &mut Shard, time: i64, key_hash: u64, key: &[u8], value: &[u8]) {
        shard.ordered(self.table).put(self.record(time, key_hash, key), value);
    }

    /// Ensures that a key's only timer, currently at `set` if any, fires by `due`. An earlier timer is kept. Returns the timer's
    /// time.
    pub fn bring_forward(&mut self, shard: &mut Shard, set: Option<i64>, due: i64, key_hash: u64, key: &[u8]) -> i64 {
        match set {
            Some(set) if set <= due => return set,
            Some(set) => _ = self.cancel(shard, set, key_hash, key),
            None => {}
        }
        self.set(shard, due, key_hash, key, &[]);
        due
    }

    /// The value of a timer.
    pub fn get<'s>(&mut self, shard: &'s mut Shard, time: i64, key_hash: u64, key: &[u8]) -> Option<&'s [u8]> {
        shard.ordered(self.table).get(self.record(time, key_hash, key))
    }

    /// Removes a timer; returns whether it was set.
    pub fn cancel(&mut self, shard: &mut Shard, time: i64, key_hash: u64, key: &[u8]) -> bool {
        shard.ordered(self.table).remove(self.record(time, key_hash, key))
    }

    /// Requests the block in which a timer would be set or cancelled.
    pub(crate) fn load(&mut self, loader: &mut Loader<'_, '_>, time: i64, key_hash: u64, key: &[u8]) {
        loader.block(self.table, self.record(time, key_hash, key));
    }

    /// Loads what [`take_due`](Self::take_due) reads; returns `false` while it is on its way.
    pub(crate) fn load_due(&self, cx: &mut OpCx<'_>, through: i64, max: usize) -> bool {
        let Some(mut loader) = Loader::new(cx) else { return true };
        let end = time_bytes(through.saturating_add(1));
        let last = [u8::MAX; KEY_AT];
        // It looks at the first timer that isn't due.
        loader.range(self.table, &end, &last, 2 * BLOCK_BYTES);
        loader.range(self.table, &[], &end, 2 * BLOCK_BYTES + max * TIMER_BYTES);
        loader.is_ready()
    }

    /// The time of the first timer.
    pub fn earliest(&self, shard: &mut Shard) -> Option<i64> {
        shard.ordered(self.table).range(Bound::Unbounded, Bound::Unbounded).next().map(|(record, _)| time_of(record))
    }

    /// Whether no timer is set.
    pub fn is_empty(&self, shard: &mut Shard) -> bool {
        shard.ordered(self.table).is_empty()
    }

    /// Moves the first timers at or before `through` into `due`, which is emptied first: at most `max`, and about
    /// [`SLICE_BYTES`]. Returns whether more are due.
    pub fn take_due(&mut self, shard: &mut Shard, through: i64, max: usize, due: &mut Due) -> bool {
        due.times.clear();
        due.keys.clear();
        due.values.clear();

        let table = shard.ordered(self.table);
        let mut last = None;
        let mut more = false;
        for (record, value) in
            table.range(Bound::Unbounded, Bound::Unbounded).take_while(|(record, _)| time_of(record) <= through)
        {
            if due.len() >= max || due.keys.bytes.len() + due.values.byte_len() >= SLICE_BYTES {
                more = true;
                break;
            }
            let hash = record[HASH_AT..].first_chunk().expect("a timer has a hash");
            due.times.push(time_of(record));
            due.keys.push(&record[KEY_AT..], u64::from_be_bytes(*hash));
            due.values.push(value);
            last = Some(record);
        }

        if let Some(last) = last {
            // The least key above the last one.
            self.record.clear();
            self.record.extend_from_slice(last);
            self.record.push(0);
            table.remove_below(&self.record);
        }

        more
    }
}
