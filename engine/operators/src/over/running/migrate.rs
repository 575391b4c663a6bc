//! How partitions survive an edit: new calls must make do with the frames, slots and rows that the old ones kept.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use tiderace_storage::Shard;

use super::RunningOver;
use crate::Operator;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::over::evaluator::FrameMappings;
use crate::over::frame::Frame;
use crate::over::{OverCall, OverFunction};
use crate::rank::{damaged, take_i64};
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::reshape::Reshape;
use crate::state::scan::scan_point;
use crate::state::shown::{named, shown};
use crate::state::{Fit, InputEdit, Redistribution, Rows, StatePart, StoredState, copy_table, make_room};

/// The bytes of a stored row's record before the row.
const POSITION_BYTES: usize = 2 * size_of::<i64>();

/// How the partitions of one operator become those of another.
pub(super) struct Conversion {
    /// The old index of each frame.
    frames: Vec<usize>,
    mappings: FrameMappings,
    reshape: Reshape,
    pub(super) fit: Fit,
}

/// The row of an unbounded frame that a call keeps: its position, or `None` for the last.
fn kept_row(call: &OverCall) -> Option<(Frame, Option<i64>)> {
    match call.function {
        OverFunction::Value { nth, .. } if call.frame.start.is_none() => Some((call.frame, nth)),
        _ => None,
    }
}

impl RunningOver {
    pub(super) fn conversion(&self, old: &Self, edit: &InputEdit) -> Verdict<Conversion> {
        let map = edit.inputs.first().ok_or("its input is unknown")?;
        let before = &old.plan;
        let now = &self.plan;
        require(
            (old.is_by_arrival, old.clock.is_processing) == (self.is_by_arrival, self.clock.is_processing),
            "it has another order",
        )?;
        now.require_partitions(before, map)?;

        let reshape = map.reshape_all(true)?;
        let frames = self.evaluator.frames.iter().map(|frame| old.evaluator.frames.iter().position(|old| old == frame));
        let frames = frames.collect::<Option<Vec<_>>>().ok_or("it has a new frame")?;
        let is_gone = |frame: &Frame| frame.end > Some(0) && !self.evaluator.frames.contains(frame);
        require(!old.evaluator.frames.iter().any(is_gone), "its rows wait for a frame that it no longer has")?;

        let has_rows =
            now.calls.iter().filter_map(kept_row).all(|row| before.calls.iter().any(|call| kept_row(call) == Some(row)));
        let has_partitions = before.range_back().is_none() || now.range_back().is_some();
        require(has_rows && has_partitions, "a new function needs rows that it has not kept")?;

        let mappings = self.evaluator.mappings(&old.evaluator, map)?;
        let fit = reshape.fit().and(now.fit_of_calls(before));
        let fit = mappings.iter().fold(fit, |fit, (_, mapping)| fit.and(mapping.fit.clone()));
        Ok(Conversion { frames, mappings, reshape, fit })
    }
}

impl StoredState for RunningOver {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        self.evaluator.redistribute(&self.tables, from.shard, to)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.conversion(old, edit)?.fit))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let Conversion { frames, mappings, reshape, .. } = accepted(self.conversion(old, edit))?;
        copy_table(from.shard, old.timers.table(), to.shard, self.timers.table())?;
        *to.saved = self.evaluator.convert(&old.evaluator, &mappings, from.shard, to.shard)?;

        scan_point(from.shard, old.heads, |_, heads| {
            for (hash, key, head) in heads.iter() {
                self.head.load(Some(head), &old.evaluator)?;
                self.head.cursor.frames = frames.iter().map(|at| self.head.cursor.frames[*at].clone()).collect();
                self.head.write(&mut self.record);
                to.shard.point(self.heads, 0).put(hash, key, &self.record);
            }
            make_room(to.shard)
        })?;

        let mut encoded = Rows::default();
        scan_point(from.shard, old.rows, |_, records| {
            let rows = records.values.iter().map(|record| record.get(POSITION_BYTES..).ok_or_else(damaged));
            reshape.rewrite(rows.collect::<Result<Vec<_>>>()?, &mut encoded)?;

            for ((hash, key, record), row) in records.iter().zip(encoded.iter()) {
                let (partition, ordinal) = key.split_last_chunk().ok_or_else(damaged)?;
                let partition_hash = if self.plan.by.keys.is_empty() { 0 } else { crate::key::hash(partition) };
                let head = to.shard.point(self.heads, 0).get(partition_hash, partition).ok_or_else(damaged)?;
                self.head.load(Some(head), &self.evaluator)?;

                // Nothing would ever remove a row that only the old calls needed.
                let ordinal = i64::from_le_bytes(*ordinal);
                if ordinal >= self.evaluator.needed_from(&self.head.cursor) || self.pinned.contains(&ordinal) {
                    self.record.clear();
                    self.record.extend_from_slice(&record[..POSITION_BYTES]);
                    self.record.extend_from_slice(row);
                    to.shard.point(self.rows, 0).put(hash, key, &self.record);
                }
            }

            make_room(to.shard)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let names = self.plan.by.keys.iter().map(|key| self.plan.by.input.field(*key).name().as_str()).chain(["rows seen"]);
        scan_point(shard, self.heads, |_, heads| {
            let mut columns = self.partitions.key_codec.decode(heads.iter().map(|(_, key, _)| key))?;
            let counts = heads.values.iter().map(|mut head| take_i64(&mut head)).collect::<Result<Vec<_>>>()?;
            columns.push(Arc::new(Int64Array::from(counts)) as ArrayRef);
            emit("partitions", named(names.clone().zip(columns), heads.len())?)
        })?;

        scan_point(shard, self.rows, |_, records| {
            let rows =
                self.format.decode(records.values.iter().map(|record| record.get(POSITION_BYTES..).unwrap_or_default()))?;
            emit("rows", shown(&DeltaBatch::append(rows), &self.plan.by.keys)?)
        })?;

        Ok(true)
    }
}
