//! All versions of each key of the right side.

use std::ops::Bound::{Excluded, Included};
use std::ops::RangeInclusive;

use tiderace_storage::{Shard, TableId};

use super::records::{Key, TIME_BYTES};
use crate::state::{Tables, time_bytes, time_of};
use crate::time_join::Direction;

const HEAD_BYTES: usize = 3 * TIME_BYTES;

/// Where the changelog of a key stands.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub newest_us: i64,
    /// The weight of its rows that pass the filter.
    pub rows: i64,
    /// From when a delete without a time of its own hides the newest version.
    pub hidden_from_us: i64,
}

pub(super) struct History {
    /// [Position](Key::position) ─▶ time ‖ row; empty for a tombstone.
    pub versions: TableId,
    /// Key ─▶ [`Head`], for a changelog.
    pub heads: TableId,
    direction: Direction,
    bounds: [Vec<u8>; 2],
}

impl History {
    pub(super) fn new(tables: &mut Tables, direction: Direction) -> Self {
        let versions = tables.ordered("versions", 1);
        let heads = tables.point("changelog heads", 1, HEAD_BYTES);
        Self { versions, heads, direction, bounds: Default::default() }
    }

    pub(super) fn head(&self, shard: &mut Shard, key: Key<'_>) -> Head {
        let stored = shard.point(self.heads, HEAD_BYTES).get(key.hash, key.bytes);
        let [newest_us, rows, hidden_from_us] =
            stored.map_or([i64::MIN, 0, i64::MAX], |value| [0, 1, 2].map(|at| time_of(&value[at * TIME_BYTES..])));
        Head { newest_us, rows, hidden_from_us }
    }

    pub(super) fn set_head(&self, shard: &mut Shard, key: Key<'_>, head: Head) {
        let value = [head.newest_us, head.rows, head.hidden_from_us].map(time_bytes);
        shard.point(self.heads, HEAD_BYTES).put(key.hash, key.bytes, value.as_flattened());
    }

    /// Stores a version, or a tombstone.
    pub(super) fn put(&mut self, shard: &mut Shard, key: Key<'_>, time_us: i64, row: Option<&[u8]>) {
        let [name, value] = &mut self.bounds;
        value.clear();
        if let Some(row) = row {
            value.extend_from_slice(&time_bytes(time_us));
            value.extend_from_slice(row);
        }
        shard.ordered(self.versions).put(key.position(name, time_us), value);
    }

    /// Removes a key of a join by processing time, whose only version has the time 0.
    pub(super) fn remove(&mut self, shard: &mut Shard, key: Key<'_>) {
        shard.ordered(self.versions).remove(key.position(&mut self.bounds[0], 0));
        shard.point(self.heads, HEAD_BYTES).remove(key.hash, key.bytes);
    }

    /// The version for a left row at `time_us`; empty if there is none.
    pub(super) fn find<'s>(&mut self, shard: &'s mut Shard, key: Key<'_>, time_us: i64) -> &'s [u8] {
        if time_us >= self.head(shard, key).hidden_from_us {
            return &[];
        }

        let table = &*shard.ordered(self.versions);
        let [from, to] = &mut self.bounds;
        let mut range = |first, last| table.range(Included(key.position(from, first)), Included(key.position(to, last)));
        let before = if self.direction == Direction::Forward { None } else { range(i64::MIN, time_us).next_back() };
        let after = if self.direction == Direction::Backward { None } else { range(time_us, i64::MAX).next() };
        let nearest = before.into_iter().chain(after).min_by_key(|(name, _)| key.time_in(name).abs_diff(time_us));
        nearest.map(|(_, version)| version).unwrap_or_default()
    }

    /// The times of the left rows that a change of the version at `time_us` may affect.
    pub(super) fn reach(&mut self, shard: &mut Shard, key: Key<'_>, time_us: i64) -> RangeInclusive<i64> {
        let table = &*shard.ordered(self.versions);
        let [own, end] = &mut self.bounds;
        let own = Excluded(key.position(own, time_us));
        let (mut first, mut last) = (time_us, time_us);
        if self.direction != Direction::Backward {
            let before = table.range(Included(key.position(end, i64::MIN)), own).next_back();
            first = before.map_or(i64::MIN, |(name, _)| key.time_in(name) + 1);
        }

        if self.direction != Direction::Forward {
            let after = table.range(own, Included(key.position(end, i64::MAX))).next();
            last = after.map_or(i64::MAX, |(name, _)| key.time_in(name) - 1);
        }

        first..=last
    }
}
