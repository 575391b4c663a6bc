//! Evaluates the calls over sorted rows. A first pass walks the partitions and records only numbers and indices; the results are
//! then built column by column.

mod migrate;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch, new_null_array};
use arrow::compute::{cast, interleave};
use tiderace_storage::Shard;

pub(super) use self::migrate::FrameMappings;
use super::frame::{Frame, Sequence};
use super::sliding::Sliding;
use super::{OverCall, OverFunction, OverPlan};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;
use crate::key::Keys;
use crate::rank::slots::{Slots, push_part};
use crate::rank::{batch_of, take_rows};
use crate::state::Tables;

/// How far a partition has been computed.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// The position of the next row.
    pub(super) next: i64,
    /// The frames of the row before it, one for each of [`Evaluator::frames`].
    pub(super) frames: Vec<Range<i64>>,
}

/// Rows with their results.
pub(super) struct Results {
    pub(super) rows: RecordBatch,
    /// For each row, a column whose result doesn't fit its type.
    pub(super) failed: Vec<Option<usize>>,
}

/// The data recorded for one call; its function decides which of the lists is used.
#[derive(Default)]
struct Notes {
    /// The frame's index in [`Evaluator::frames`].
    frame: usize,
    numbers: Vec<i64>,
    shares: Vec<f64>,
    /// (0, a row of the values) or (1, a row of the defaults).
    picks: Vec<(usize, usize)>,
}

pub(super) struct Evaluator {
    plan: OverPlan,
    /// The distinct frames.
    pub(super) frames: Vec<Frame>,
    /// For each frame with aggregates: the frame, its calls and their state.
    aggregates: Vec<(usize, Vec<usize>, Sliding)>,
    notes: Vec<Notes>,
    /// The recorded rows, and the keys of their partitions' slots.
    current: Vec<u32>,
    partitions: Keys,
}

impl Evaluator {
    pub(super) fn new(plan: &OverPlan, tables: &mut Tables, core: CoreId) -> Result<Self> {
        let mut frames = Vec::new();
        let mut notes = Vec::new();
        let mut aggregates = Vec::new();

        for call in &plan.calls {
            let frame = frames.iter().position(|frame| *frame == call.frame).unwrap_or(frames.len());
            if frame == frames.len() {
                frames.push(call.frame);
            }
            notes.push(Notes { frame, ..Notes::default() });
        }

        for (at, frame) in frames.iter().enumerate() {
            let of_frame = |(number, call): (usize, &OverCall)| match &call.function {
                OverFunction::Aggregate(aggregate) if call.frame == *frame => Some((number, aggregate.clone())),
                _ => None,
            };
            let (numbers, calls): (Vec<_>, Vec<_>) = plan.calls.iter().enumerate().filter_map(of_frame).unzip();
            if !calls.is_empty() {
                let slots =
                    Slots::new(&calls, &plan.numbered_schema(), frame.start.is_none(), tables, &format!("frame {at}"), core)?;
                aggregates.push((at, numbers, Sliding::new(slots)));
            }
        }

        Ok(Self { plan: plan.clone(), frames, aggregates, notes, current: Vec::new(), partitions: Keys::default() })
    }

    /// The saved state of each frame's aggregates, prefixed with its length.
    pub(super) fn save(&self) -> Vec<u64> {
        let mut saved = Vec::new();
        for (_, _, sliding) in &self.aggregates {
            push_saved(&mut saved, &sliding.slots.aggregates.save());
        }
        saved
    }

    pub(super) fn restore(&mut self, mut saved: &[u64]) -> Result<()> {
        self.aggregates.iter_mut().try_for_each(|(_, _, sliding)| sliding.slots.aggregates.restore(take_saved(&mut saved)?))
    }

    pub(super) fn open(&mut self, shard: &mut Shard) {
        for (_, _, sliding) in &mut self.aggregates {
            sliding.slots.open(shard);
        }
    }

    /// Puts a cursor before the first row.
    pub(super) fn rewind(&self, cursor: &mut Cursor) {
        cursor.next = 0;
        cursor.frames.clear();
        cursor.frames.resize(self.frames.len(), 0..0);
    }

    /// How many rows are recorded.
    pub(super) fn pending_rows(&self) -> usize {
        self.current.len()
    }

    /// Records the rows from the cursor up to position `end`. The partition's slots are its part `part`, see [`push_part`].
    pub(super) fn walk(
        &mut self,
        hash: u64,
        key: &[u8],
        part: i64,
        cursor: &mut Cursor,
        end: i64,
        rows: &mut impl Sequence,
    ) -> Result<()> {
        if cursor.next >= end {
            return Ok(());
        }

        let partition = self.partitions.hashes.len();
        push_part(&mut self.partitions, hash, key, part);

        for ordinal in cursor.next..end {
            for (at, (frame, before)) in self.frames.iter().zip(&mut cursor.frames).enumerate() {
                let now = frame.slide(before, ordinal, rows)?;
                if let Some((_, _, sliding)) = self.aggregates.iter_mut().find(|(of, ..)| *of == at) {
                    sliding.step(partition, before, &now, rows)?;
                }
                *before = now;
            }

            let current = rows.index(ordinal)?;
            self.current.push(current);

            for (call, notes) in self.plan.calls.iter().zip(&mut self.notes) {
                let frame = &cursor.frames[notes.frame];
                let count = rows.count();
                match call.function {
                    OverFunction::Place => notes.numbers.push(frame.start + 1),
                    OverFunction::DenseRank => notes.numbers.push(rows.position(ordinal)?.group + 1),
                    OverFunction::PercentRank => notes.shares.push(frame.start as f64 / (count - 1).max(1) as f64),
                    OverFunction::CumeDist => notes.shares.push(frame.end as f64 / count as f64),
                    OverFunction::Ntile(buckets) => notes.numbers.push(bucket(ordinal, count, buckets) + 1),
                    OverFunction::Value { nth, default, .. } => {
                        let picked = nth.map_or(frame.end - 1, |nth| frame.start.saturating_add(nth));
                        let instead = (1, default.map_or(0, |_| current as usize));
                        notes.picks.push(if frame.contains(&picked) { (0, rows.index(picked)? as usize) } else { instead });
                    }
                    OverFunction::Aggregate(_) => {}
                }
            }
        }

        cursor.next = end;
        Ok(())
    }

    /// Returns the recorded rows (at least one) with their results. The sequences' indices point into `rows`, whose positions are
    /// in `ordinals`.
    pub(super) fn finish(&mut self, shard: &mut Shard, rows: &RecordBatch, ordinals: Vec<i64>) -> Result<Results> {
        let mut results: Vec<Option<ArrayRef>> = Vec::new();
        for (call, notes) in self.plan.calls.iter().zip(&mut self.notes) {
            let Notes { numbers, shares, picks, frame } = std::mem::take(notes);
            notes.frame = frame;
            results.push(match call.function {
                OverFunction::Place | OverFunction::DenseRank | OverFunction::Ntile(_) => {
                    Some(Arc::new(Int64Array::from(numbers)))
                }
                OverFunction::PercentRank | OverFunction::CumeDist => Some(Arc::new(Float64Array::from(shares))),
                OverFunction::Value { column, default, .. } => {
                    let values = rows.column(column);
                    let kind = rows.column(column).data_type();
                    let defaults =
                        default.map_or_else(|| Ok(new_null_array(kind, 1)), |default| cast(rows.column(default), kind));
                    Some(
                        interleave(&[values.as_ref(), defaults.map_err(Diagnostic::internal)?.as_ref()], &picks)
                            .map_err(Diagnostic::internal)?,
                    )
                }
                OverFunction::Aggregate(_) => None,
            });
        }

        let numbered = rows.columns().iter().cloned().chain([Arc::new(Int64Array::from(ordinals)) as ArrayRef]).collect();
        let numbered = batch_of(&self.plan.numbered_schema(), numbered, rows.num_rows())?;
        let mut failed = vec![None; self.current.len()];
        for (_, calls, sliding) in &mut self.aggregates {
            let (columns, failures) = sliding.finish(shard, &self.partitions, &numbered)?;
            for (call, column) in calls.iter().zip(columns) {
                results[*call] = Some(column);
            }
            for (row, call) in failures {
                failed[row] = Some(rows.num_columns() + calls[call]);
            }
        }

        let mut columns = take_rows(rows, &self.current)?.columns().to_vec();
        columns.extend(results.into_iter().flatten());
        self.current.clear();
        self.partitions.clear();
        Ok(Results { rows: batch_of(&self.plan.output_schema(), columns, failed.len())?, failed })
    }

    /// Removes the slots of partitions, by the keys of their parts.
    pub(super) fn forget(&mut self, shard: &mut Shard, parts: &Keys) {
        for (_, _, sliding) in &mut self.aggregates {
            sliding.slots.remove(shard, parts);
        }
    }

    /// The first position that later rows may need, besides those of [`pinned`](Self::pinned).
    pub(super) fn needed_from(&self, cursor: &Cursor) -> i64 {
        let needs = self.plan.calls.iter().zip(&self.notes).map(|(call, notes)| {
            let frame = &cursor.frames[notes.frame];
            match (&call.function, call.frame.start) {
                (_, Some(_)) => frame.start,
                (OverFunction::Value { nth: None, .. }, None) => (frame.end - 1).max(0),
                (_, None) => frame.end,
            }
        });
        needs.fold(cursor.next, i64::min)
    }

    /// The positions that all later rows need: the nth row of frames that begin with the partition.
    pub(super) fn pinned(&self) -> Vec<i64> {
        let unbounded = self.plan.calls.iter().filter(|call| call.frame.start.is_none());
        unbounded.filter_map(|call| if let OverFunction::Value { nth, .. } = call.function { nth } else { None }).collect()
    }
}

fn push_saved(saved: &mut Vec<u64>, of_frame: &[u64]) {
    saved.push(of_frame.len() as u64);
    saved.extend_from_slice(of_frame);
}

/// Takes the numbers of one frame from the front.
fn take_saved<'s>(saved: &mut &'s [u64]) -> Result<&'s [u64]> {
    let Some((own, rest)) = saved.split_first().and_then(|(count, rest)| rest.split_at_checked(*count as usize)) else {
        return Err(Diagnostic::new(Code::CheckpointMismatch, "the state saved in the checkpoint does not match this operator"));
    };
    *saved = rest;
    Ok(own)
}

/// The bucket of a row, from 0. The first buckets have one row more than the others.
fn bucket(ordinal: i64, count: i64, buckets: i64) -> i64 {
    let size = count / buckets;
    let larger = count % buckets;
    if ordinal < larger * (size + 1) { ordinal / (size + 1) } else { (ordinal - larger) / size }
}
