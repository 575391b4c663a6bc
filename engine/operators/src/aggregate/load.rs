//! Loads groups from the device, then what their slots refer to: long values, set entries and sketches.

use arrow::array::{ArrayRef, RecordBatch};
use tiderace_storage::{KeyBatch, Shard, TableId};

use super::aggregates::{Aggregates, ID_AT, State};
use super::arithmetic::exact::far_handle;
use super::arithmetic::numeric::array;
use super::columns::Columns;
use super::cursor::neighbours;
use super::numbers::in_group;
use super::sets::id_keys;
use super::sketch::REGISTERS;
use super::state::{HANDLE_BYTES, MultisetPart, StateKind};
use super::value::Values;
use crate::error::Result;
use crate::key::Keys;
use crate::state::loading::{self, BLOCK_BYTES, Loader};
use crate::{OpCx, Progress};

/// The assumed memory of a record beside its value: header, key, and its request.
const RECORD_BYTES: usize = 256;
/// The assumed memory of the old and the new version of a long value.
const VALUE_BYTES: usize = 2048;

/// What a step does with its groups.
#[derive(Clone, Copy)]
pub(crate) enum Access<'a> {
    /// Adds these rows: one for each key, or all to a single key.
    Add(&'a RecordBatch),
    /// Adds partial results or other slots to them, or them to others.
    Merge,
    /// Computes their results, and those of these earlier copies of their slots.
    Evaluate(&'a [u8]),
    /// Computes their results, and removes them.
    Remove,
}

impl State {
    /// Its handle in a slot, if it has one.
    pub(super) fn handle<'s>(&self, slot: &'s [u8]) -> Option<&'s [u8]> {
        match self.kind {
            StateKind::Best { .. } | StateKind::SetValue { .. } => Some(&slot[self.at..self.at + HANDLE_BYTES]),
            StateKind::SumFloat(_) | StateKind::Moments { .. } => far_handle(&slot[self.at..]),
            _ => None,
        }
    }
}

impl Aggregates {
    /// The assumed memory of what is loaded for one row or group.
    pub(crate) fn loaded_bytes(&self) -> usize {
        let outside = self.states.iter().map(|state| match state.kind {
            StateKind::Best { .. } => VALUE_BYTES,
            StateKind::SetValue { .. } => VALUE_BYTES + 4 * BLOCK_BYTES,
            StateKind::Estimate(_) => 2 * REGISTERS,
            _ => 0,
        });
        (self.record_width() + RECORD_BYTES * (1 + self.distincts.len()) + outside.sum::<usize>()) << self.step_halvings
    }

    /// How many groups a step may take.
    pub(crate) fn step_rows(&self, shard: &Shard) -> usize {
        loading::step_rows(shard, self.loaded_bytes())
    }

    /// Loads all that a step reads of these groups; returns `false` while it is on its way, so call again. The step
    /// may have become shorter by then.
    pub(crate) fn load(&mut self, cx: &mut OpCx<'_>, groups: TableId, keys: &KeyBatch<'_>, access: Access<'_>) -> Result<bool> {
        if !cx.fetch(groups, self.record_width(), keys) {
            return Ok(false);
        }
        let Some(mut loader) = Loader::new(cx).filter(|_| self.needs_forget()) else { return Ok(true) };
        self.load_outside(&mut loader, groups, keys, access)?;

        // A merge loads two tables, which could disagree for ever.
        if !matches!(access, Access::Merge) {
            if loader.is_full() && (2..=self.step_rows(loader.cx.shard)).contains(&keys.len()) {
                self.step_halvings += 1;
                return Ok(false);
            }
            self.step_halvings = self.step_halvings.saturating_sub(u32::from(loader.is_ready() && loader.has_much_room()));
        }

        Ok(loader.is_ready())
    }

    fn load_outside(&self, loader: &mut Loader<'_, '_>, groups: TableId, keys: &KeyBatch<'_>, access: Access<'_>) -> Result<()> {
        let table = loader.cx.shard.point(groups, self.record_width());
        let mut found = Vec::new();
        table.find(keys, &mut found);

        let mut slots = vec![0; keys.len() * self.width];
        for ((slot, record), hash) in slots.chunks_exact_mut(self.width).zip(found).zip(keys.hashes) {
            if let Some(record) = record {
                slot.copy_from_slice(&table.value(record)[..self.width]);
            } else if self.has_sets() {
                // The group's number will be in the same block of a multiset as this one.
                slot[ID_AT..ID_AT + 8].copy_from_slice(&in_group(*hash, self.next_id).to_le_bytes());
            }
        }

        let earlier = if let Access::Evaluate(earlier) = access { earlier } else { &[] };
        let both = slots.chunks_exact(self.width).chain(earlier.chunks_exact(self.width));
        self.values.load(loader, both.flat_map(|slot| self.states.iter().filter_map(|state| state.handle(slot))));

        // Cursors are among the values.
        if !loader.is_ready() || !self.has_sets() || matches!(access, Access::Merge) {
            return Ok(());
        }

        let mut ids: Vec<u64> = slots.chunks_exact(self.width).map(|slot| u64::from_le_bytes(array(slot, ID_AT))).collect();
        for set in &self.sketches {
            loader.records(set.table, REGISTERS, &id_keys(&ids));
        }

        if let Access::Add(rows) = access {
            ids.resize(rows.num_rows(), ids.first().copied().unwrap_or(0));
            self.load_entries(loader, &ids, rows)?;
        } else {
            self.load_multisets(loader, &ids, &slots, matches!(access, Access::Remove));
        }

        Ok(())
    }

    /// Requests the entries that these rows change.
    fn load_entries(&self, loader: &mut Loader<'_, '_>, ids: &[u64], rows: &RecordBatch) -> Result<()> {
        let mut columns = Columns::new(rows);
        let mut keys = Keys::default();
        for set in &self.distincts {
            set.keys_of(&columns.array(set.column)?, ids, &mut keys)?;
            let (table, width) = set.table();
            loader.records(table, width, &keys);
        }

        for set in &self.multisets {
            if loader.cx.shard.has_evicted(set.table) {
                let arrays: Vec<ArrayRef> =
                    set.columns.iter().map(|(column, _)| columns.array(*column)).collect::<Result<_>>()?;
                set.codec.encode_unhashed(&arrays, ids.len(), Some(ids), &mut keys)?;
                for row in 0..ids.len() {
                    loader.block(set.table, keys.key(row));
                }
            }
        }

        Ok(())
    }

    /// Requests the parts of multisets that results are read from.
    fn load_multisets(&self, loader: &mut Loader<'_, '_>, ids: &[u64], slots: &[u8], removes: bool) {
        let mut from = Vec::new();
        for state in &self.states {
            let StateKind::SetValue { set, part } = state.kind else { continue };
            let table = self.multisets[set].table;
            if !loader.cx.shard.has_evicted(table) {
                continue;
            }

            for (id, slot) in ids.iter().zip(slots.chunks_exact(self.width)) {
                let first = id.to_be_bytes();
                let end = (id + 1).to_be_bytes();
                let value = Values::bytes(loader.cx.shard.point(self.values.table, 0), &slot[state.at..]);
                if removes || part == MultisetPart::All || part.has_cursor() && value.is_empty() {
                    loader.range(table, &first, &end, usize::MAX);
                    continue;
                }

                from.clear();
                from.extend_from_slice(&first);
                let mut blocks = 2;
                if let MultisetPart::Rank(_) = part {
                    // The cursor may move either way.
                    from.extend_from_slice(neighbours(value)[0]);
                    if let Some(before) = loader.cx.shard.ordered(table).block_before(&from) {
                        before.max(&first[..]).clone_into(&mut from);
                    }
                    loader.block(table, &first);
                    blocks = 3;
                }

                loader.range(table, &from, &end, blocks * BLOCK_BYTES);
                loader.block(table, &end);
            }
        }
    }

    /// [`release`](Self::release) in steps, as removing a value reads its record.
    pub(crate) fn release_step(&mut self, cx: &mut OpCx<'_>) -> Progress {
        let progress = self.values.release_step(cx, loading::step_rows(cx.shard, VALUE_BYTES));
        if progress == Progress::Done {
            self.release(cx.shard);
        }
        progress
    }
}
