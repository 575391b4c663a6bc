//! Loads the state that rows and timers of sessions need from the device: first the keys' lists, then what these refer to.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::SessionWindows;
use super::list::Session;
use crate::OpCx;
use crate::aggregate::Access;
use crate::error::Result;
use crate::key::Keys;
use crate::rank::slots::push_part;
use crate::state::loading::{self, BLOCK_BYTES, Loader};
use crate::state::time_bytes;
use crate::window::combine::is_partial;
use crate::window::timestamps;

impl SessionWindows {
    /// How many rows or keys a step may take. Each may need blocks of timers, and of kept rows.
    pub(super) fn step_rows(&self, shard: &Shard) -> usize {
        let blocks = if self.keeps_rows { 4 } else { 1 };
        loading::step_rows(shard, blocks * BLOCK_BYTES + self.slots.as_ref().map_or(0, |slots| slots.aggregates.loaded_bytes()))
    }

    /// Loads what adding these rows reads; returns `false` while it is on its way.
    pub(super) fn load_for_rows(&mut self, rows: &RecordBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        let Some(mut loader) = Loader::new(cx) else { return Ok(true) };
        self.partitions.encode(rows)?;

        let keys = &self.partitions.row_keys;
        let clock = self.plan.clock;
        loader.records(self.lists, 0, keys);
        if !loader.is_ready() {
            return Ok(false);
        }

        if self.keeps_rows {
            self.input_format.encode(rows, &mut self.encoded)?;
        }

        let times = clock.times(rows)?;
        let lasts = if is_partial(rows) { timestamps(rows, clock.column + 1)?.values() } else { times };
        let mut sessions = Keys::default();

        // By key, so that a long list is read once.
        let mut order = Vec::from_iter(0..keys.hashes.len());
        order.sort_unstable_by_key(|row| keys.hashes[*row]);

        for same in order.chunk_by(|a, b| keys.key(*a) == keys.key(*b)) {
            let hash = keys.hashes[same[0]];
            let key = keys.key(same[0]);
            self.list.load(loader.cx.shard.point(self.lists, 0).get(hash, key))?;
            self.counted.seek_to(hash, key);

            for &row in same {
                let start_us = times[row];
                let end_us = lasts[row].saturating_add(self.plan.gap_us);
                for session in &self.list.sessions[self.list.touching(start_us, end_us)] {
                    push_part(&mut sessions, hash, key, session.number);
                }

                let due_us = self.plan.due_us(&Session { start_us, end_us, number: 0, is_emitted: false });
                if self.list.timer_us.is_none_or(|set_us| due_us < set_us) {
                    for time in self.list.timer_us.into_iter().chain([due_us]) {
                        self.timers.load(&mut loader, time, hash, key);
                    }
                }

                if self.keeps_rows {
                    loader.block(self.rows, self.counted.key(&time_bytes(start_us), self.encoded.row(row)));
                }
            }
        }

        self.load_sessions(loader, &sessions, Access::Merge)
    }

    /// Loads what firing the sessions of the due keys reads; returns `false` while it is on its way.
    pub(super) fn load_due(&mut self, complete: i64, cx: &mut OpCx<'_>) -> Result<bool> {
        let sessions_max = self.step_rows(cx.shard);
        let Some(mut loader) = Loader::new(cx) else { return Ok(true) };

        let keys = &self.firing.due.keys;
        loader.records(self.lists, 0, keys);
        if !loader.is_ready() {
            return Ok(false);
        }

        let mut sessions = Keys::default();
        let mut first = Vec::new();
        for (at, hash) in keys.hashes.iter().copied().enumerate() {
            let key = keys.key(at);
            self.list.load(loader.cx.shard.point(self.lists, 0).get(hash, key))?;
            self.counted.seek_to(hash, key);

            let next_times = self.list.sessions.iter().filter_map(|session| {
                if self.plan.due_us(session) > complete || sessions.hashes.len() >= sessions_max {
                    return Some(self.plan.due_us(session));
                }
                push_part(&mut sessions, hash, key, session.number);
                if self.keeps_rows {
                    self.counted.key(&time_bytes(session.start_us), &[]).clone_into(&mut first);
                    let end = self.counted.key(&time_bytes(session.end_us.saturating_add(1)), &[]);
                    loader.range(self.rows, &first, end, usize::MAX);
                }
                Some(session.end_us.saturating_add(self.plan.lateness_us)).filter(|expiry_us| *expiry_us > complete)
            });
            if let Some(time) = next_times.min() {
                self.timers.load(&mut loader, time, hash, key);
            }
        }

        self.load_sessions(loader, &sessions, Access::Remove)
    }

    fn load_sessions(&mut self, mut loader: Loader<'_, '_>, sessions: &Keys, access: Access<'_>) -> Result<bool> {
        loader.records(self.emitted, 0, sessions);
        let has_slots = self.slots.as_mut().map_or(Ok(true), |slots| slots.load(loader.cx, sessions, access))?;
        Ok(has_slots && loader.is_ready())
    }
}
