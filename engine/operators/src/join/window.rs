//! Window joins: handles late rows, and removes keys when their window closes.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, TimestampMicrosecondArray, new_null_array};
use arrow::datatypes::TimestampMicrosecondType;
use tiderace_storage::{Shard, TableId};

use super::delta::Delta;
use super::equi::{partition, step_rows};
use super::key_record::{HEADS_BYTES, KeyRecord};
use super::output::{UnpairedRows, batch};
use super::plan::{JoinPlan, JoinWindow};
use super::side::Side;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::key::Keys;
use crate::state::late_start::LateStart;
use crate::state::loading::Loader;
use crate::state::row_table::{Head, Key, LAYOUT_VERSION};
use crate::state::{Due, Rows, Tables, Timers, hash_of_part};
use crate::{EpochMark, OpCx, Output, PORT_LATE, Progress, SLICE_BYTES, SLICE_ROWS, Watermark};

/// The keys of the open windows. A window's end is part of the join's key.
#[derive(Debug)]
pub(super) struct Windows {
    window: JoinWindow,
    heads: TableId,
    ends: Timers,
    pub late_start: LateStart,
    closing: Due,
    /// How many keys of `closing` are gone, and the heads of the next one if it is partly gone.
    closed: usize,
    rest: Option<[Head; 2]>,
}

impl Windows {
    pub(super) fn new(window: JoinWindow, heads: TableId, tables: &mut Tables) -> Self {
        let ends = tables.timers("window ends", LAYOUT_VERSION);
        let late_start = LateStart { window_start: (window.end, 0), after_us: None };
        Self { window, heads, ends, late_start, closing: Due::default(), closed: 0, rest: None }
    }

    /// The table of the timers that close windows.
    pub(super) fn table(&self) -> TableId {
        self.ends.table()
    }

    pub(super) fn start_after(&mut self, event_time_us: i64) {
        self.late_start.after_us = (!self.window.is_processing).then_some(event_time_us);
    }

    fn now(&self, watermark: Watermark, time_us: i64) -> i64 {
        if self.window.is_processing && watermark != Watermark::MAX { time_us } else { watermark.0 }
    }

    /// Counts the rows whose window is closed or began without this operator, and returns the others.
    pub(super) fn in_time(&self, side: usize, rows: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<DeltaBatch> {
        let now_us = self.now(cx.watermark, cx.time_us);
        let ends = rows.rows.column(self.window.end).as_primitive::<TimestampMicrosecondType>();
        let missed = self.late_start.missed(&rows.rows)?;
        if missed.is_none() && ends.values().iter().all(|end| *end > now_us) {
            return Ok(rows);
        }

        let [in_time, late] =
            partition(&rows, |row| ends.value(row) > now_us && missed.as_ref().is_none_or(|missed| !missed[row]))?;
        let count = late.num_rows();
        cx.rows.late += (0..count).map(|row| late.weights.get(row).unsigned_abs()).sum::<u64>();

        if let Some(wanted) = &self.window.late {
            let columns =
                wanted.columns.iter().zip(wanted.schema.fields()).map(|(column_indexes, field)| match column_indexes[side] {
                    Some(at) => late.rows.column(at).clone(),
                    None => new_null_array(field.data_type(), count),
                });
            let watermark: ArrayRef =
                Arc::new(TimestampMicrosecondArray::from_value(now_us, count).with_data_type(ends.data_type().clone()));
            out.emit(PORT_LATE, batch(&wanted.schema, columns.chain([watermark]).collect(), late.weights)?);
        }

        Ok(in_time)
    }

    /// Registers the keys that get their first rows.
    pub(super) fn open(&mut self, delta: &Delta, shard: &mut Shard) {
        let ends = delta.key_columns[self.window.end].as_primitive::<TimestampMicrosecondType>();
        for (at, group) in delta.groups.iter().enumerate().filter(|(_, group)| group.heads == [Head::default(); 2]) {
            self.ends.set(shard, ends.value(group.row as usize), delta.keys.hashes[at], delta.keys.key(at), &[]);
        }
    }

    /// Loads the chunks that are removed next, and returns how many may be removed; `None` while the device reads them.
    fn load_chunks(&self, sides: &mut [Side; 2], cx: &mut OpCx<'_>) -> Option<usize> {
        let most = step_rows(cx);
        let Some(mut loader) = Loader::new(cx) else { return Some(usize::MAX) };
        let table = &*loader.cx.shard.point(self.heads, HEADS_BYTES);
        let mut names = [Keys::default(), Keys::default()];

        let chunks = (self.closed..self.closing.len()).flat_map(|at| {
            let key = Key::of(&self.closing.keys, at);
            let heads =
                self.rest.filter(|_| at == self.closed).unwrap_or_else(|| KeyRecord::read(table.get(key.hash, key.bytes)).heads);
            (0..2).flat_map(move |side| (0..heads[side].chunks).rev().map(move |chunk| (side, key, chunk)))
        });

        for (side, key, chunk) in chunks.take(most) {
            sides[side].rows.push_name(key, chunk, &mut names[side]);
        }

        for (side, names) in sides.iter().zip(&names) {
            loader.records(side.rows.id(), 0, names);
        }

        loader.is_ready().then_some(most)
    }

    /// Requests the places where [`open`](Self::open) registers keys; `false` while the device reads them.
    pub(super) fn load(&mut self, delta: &Delta, cx: &mut OpCx<'_>) -> bool {
        let Some(mut loader) = Loader::new(cx) else { return true };
        let ends = delta.key_columns[self.window.end].as_primitive::<TimestampMicrosecondType>();
        for (at, group) in delta.groups.iter().enumerate().filter(|(_, group)| group.heads == [Head::default(); 2]) {
            self.ends.load(&mut loader, ends.value(group.row as usize), delta.keys.hashes[at], delta.keys.key(at));
        }
        loader.is_ready()
    }

    /// Removes a slice of the rows of closed windows, and emits those that have waited for a match.
    pub(super) fn close(
        &mut self,
        plan: &JoinPlan,
        sides: &mut [Side; 2],
        mark: &EpochMark,
        cx: &mut OpCx<'_>,
        out: &mut Output,
    ) -> Result<Progress> {
        if self.closed == self.closing.len() {
            let now_us = self.now(mark.watermark, mark.time_us);
            let most = step_rows(cx);
            if !self.ends.load_due(cx, now_us, most) {
                return Ok(Progress::Waiting);
            }
            self.ends.take_due(cx.shard, now_us, most, &mut self.closing);
            self.closed = 0;
            if self.closing.is_empty() {
                return Ok(Progress::Done);
            }
        }

        if !cx.fetch(self.heads, HEADS_BYTES, &self.closing.keys.as_batch()) {
            return Ok(Progress::Waiting);
        }
        let Some(mut chunks_left) = self.load_chunks(sides, cx) else { return Ok(Progress::Waiting) };

        let mut waited = [0, 1].map(|side| (UnpairedRows::new(side, plan.sides[side].alone), Rows::default()));
        let first = self.closed;
        let mut visited = 0;
        let mut bytes = 0;

        let first_chunks: Vec<u64> = self.closing.keys.hashes[first..].iter().map(|hash| hash_of_part(*hash, 0)).collect();
        while self.closed < self.closing.len() && chunks_left > 0 && visited < SLICE_ROWS && bytes < SLICE_BYTES {
            let key = Key::of(&self.closing.keys, self.closed);
            let heads = self.rest.get_or_insert_with(|| {
                for side in sides.iter() {
                    side.rows.open(cx.shard).prefetch(&first_chunks[self.closed - first..]);
                }
                let table = cx.shard.point(self.heads, HEADS_BYTES);
                table.prefetch(&self.closing.keys.hashes[self.closed..]);
                let heads = KeyRecord::read(table.get(key.hash, key.bytes)).heads;
                table.remove(key.hash, key.bytes);
                heads
            });

            let Some(side) = heads.iter().position(|head| head.chunks > 0) else {
                self.closed += 1;
                self.rest = None;
                continue;
            };

            heads[side].chunks -= 1;
            chunks_left -= 1;

            let stored = &mut sides[side].rows;
            let alone = plan.sides[side].alone;
            let (unpaired, rows) = &mut waited[side];
            let table = stored.open(cx.shard);
            let layout = stored.layout();
            let chunk = stored.read(table, key, heads[side].chunks);
            visited += 1;
            bytes += chunk.len();

            if alone.is_provisional() {
                for row in layout.rows(chunk) {
                    let matches = if layout.counts_matches { row.counts.matches } else { heads[1 - side].weight };
                    if alone.shows(matches > 0) {
                        unpaired.push((self.closed - first) as u32, rows.len() as u32, row.counts.weight, matches > 0);
                        rows.push(row.bytes);
                    }
                    visited += 1;
                    bytes += key.bytes.len();
                }
            }

            stored.remove(table, key, heads[side].chunks);
        }

        for (side, (unpaired, rows)) in sides.iter().zip(waited).filter(|(_, (_, rows))| !rows.is_empty()) {
            let keys = (first..self.closing.len().min(self.closed + 1)).map(|at| self.closing.keys.key(at));
            unpaired.emit(plan, &side.codec.decode(keys)?, &side.format.decode_columns(rows.iter())?, out)?;
        }

        Ok(Progress::More)
    }
}
