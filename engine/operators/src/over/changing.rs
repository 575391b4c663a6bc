//! `OVER` in any order, over input with retractions.
//!
//! Results aren't stored. The *stretch* of a partition that changes can affect is computed before and after them, and the
//! difference is emitted. With bounded `ROWS` frames a stretch is the changed rows and a margin. Results in the margin lack their
//! outer rows and are wrong, but equally so both times, and never emitted.

mod migrate;

use std::ops::{Bound, Range};

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Int64Type};
use tiderace_storage::{Shard, TableId};

use super::OverPlan;
use super::evaluator::{Cursor, Evaluator};
use super::frame::{FrameUnits, Position, Sequence};
use crate::aggregate::migrate::tagged::STARTS_AFTER;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::{CoreId, NodeId};
use crate::key::Keys;
use crate::rank::counted::{CountedRow, CountedRows};
use crate::rank::gathered::Gathered;
use crate::rank::partitions::Partitions;
use crate::rank::pending_retractions::PendingRetractions;
use crate::rank::slots::{overflow, push_part};
use crate::rank::{Clock, batch_of, take_delta, take_rows};
use crate::state::late_start::LateStart;
use crate::state::{Consistency, Due, RowFormat, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_BYTES, SLICE_ROWS};

/// Maximum rows of one partition recomputed at once; all of them are held in memory.
pub const RECOMPUTED_ROWS_MAX: u64 = 1_000_000;
/// The byte limit for those rows.
const RECOMPUTED_BYTES_MAX: usize = 1 << 30;
/// Up to this many changes are buffered, as each pass may recompute whole partitions.
const GATHERED_ROWS_MAX: usize = 8 * SLICE_ROWS;
const DAY_US: i128 = 86_400_000_000;

/// The operator of `OVER` for changing input, an order that isn't time, or frames that end with the partition. State: every row.
pub struct ChangingOver {
    plan: OverPlan,
    window: Option<Clock>,
    consistency: Consistency,
    format: RowFormat,
    results_format: RowFormat,
    tables: Tables,
    rows: TableId,
    closing: Timers,
    late_start: LateStart,
    evaluator: Evaluator,
    gathered: Gathered,
    pending_retractions: PendingRetractions,
    /// The weights of the changes in progress, and their next partition.
    work: Option<(Weights, usize)>,
    // Scratch.
    partitions: Partitions,
    encoded: Rows,
    counted: CountedRows,
    changes: Vec<Change>,
    stretches: RowRanges,
}

/// A row of the batch, with its old and new count in the partition.
#[derive(Clone, Copy)]
struct Change {
    row: u32,
    counts: [u64; 2],
}

/// Stretches that wait to be computed.
#[derive(Default)]
struct RowRanges {
    rows: Rows,
    /// For each row: its old and new count, and whether it begins a group of peers.
    counts: Vec<([u64; 2], bool)>,
    /// The hash of each stretch's partition, and its rows.
    spans: Vec<(u64, Range<usize>)>,
    /// The last stretch's row count, including duplicates.
    copies: u64,
    last_order: Vec<u8>,
}

impl RowRanges {
    fn begin(&mut self, hash: u64) {
        self.spans.push((hash, self.counts.len()..self.counts.len()));
        self.copies = 0;
    }

    fn push(&mut self, order: &[u8], row: &[u8], counts: [u64; 2]) -> Result<()> {
        self.copies = self.copies.saturating_add(counts[0].max(counts[1]));
        if self.copies > RECOMPUTED_ROWS_MAX || self.rows.byte_len() + row.len() > RECOMPUTED_BYTES_MAX {
            let what = format!(
                "an OVER window would have to recompute more than {RECOMPUTED_ROWS_MAX} rows or 1 GiB of one \
                     partition at once"
            );
            return Err(Diagnostic::new(Code::MemoryExceeded, what)
                .hint("use smaller partitions, order by event time, bound the frame with ROWS, or limit the rank; the changed job may lose its state"));
        }

        self.rows.push(row);
        self.counts.push((counts, order != self.last_order));
        order.clone_into(&mut self.last_order);
        if let Some((_, span)) = self.spans.last_mut() {
            span.end += 1;
        }

        Ok(())
    }

    fn push_unchanged(&mut self, kept: CountedRow<'_>) -> Result<()> {
        self.push(kept.order, kept.row, [kept.count; 2])
    }

    fn fill_a_slice(&self) -> bool {
        self.rows.len() >= SLICE_ROWS / 2 || self.rows.byte_len() >= SLICE_BYTES
    }
}

/// The old or new version of a stretch, with each row repeated by its count.
impl Sequence for Vec<(u32, Position)> {
    fn count(&self) -> i64 {
        self.len() as i64
    }

    fn position(&mut self, ordinal: i64) -> Result<Position> {
        Ok(self[ordinal as usize].1)
    }

    fn index(&mut self, ordinal: i64) -> Result<u32> {
        Ok(self[ordinal as usize].0)
    }
}

impl ChangingOver {
    /// The operator of one core. `window`: a key that is a window's bound; a partition is then emitted once, when the window is
    /// complete, and dropped.
    pub fn new(plan: &OverPlan, window: Option<Clock>, consistency: Consistency, node: NodeId, core: CoreId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let output = plan.output_schema();
        let results: Vec<usize> = (plan.by.input.fields().len()..output.fields().len()).collect();

        Ok(Self {
            plan: plan.clone(),
            window,
            consistency,
            format: RowFormat::new(&plan.by.input)?,
            results_format: RowFormat::of_columns(&output, &results)?,
            rows: tables.ordered("rows", 1),
            closing: tables.timers("closing", 1),
            late_start: LateStart { window_start: window.map_or((0, 0), |end| (end.column, -end.delay_us)), after_us: None },
            evaluator: Evaluator::new(plan, &mut tables, core)?,
            tables,
            gathered: Gathered::default(),
            pending_retractions: PendingRetractions::default(),
            work: None,
            partitions: Partitions::new(&plan.by)?,
            encoded: Rows::default(),
            counted: CountedRows::default(),
            changes: Vec::new(),
            stretches: RowRanges::default(),
        })
    }

    /// For [`Operator::start_after`]: a row's window begins this many µs before the value of this column. Without it, only windows
    /// that had ended are dropped.
    #[must_use]
    pub fn with_window_start(mut self, window_start: Option<(usize, i64)>) -> Self {
        self.late_start.window_start = window_start.unwrap_or(self.late_start.window_start);
        self
    }

    /// Applies the gathered changes, if there are at least `rows`.
    fn advance(&mut self, rows: usize, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let (weights, mut next) = match self.work.take() {
            Some(work) => work,
            None => {
                let Some(batch) = self.gathered.take(rows)? else { return Ok(Progress::Done) };
                self.partitions.group(&batch.rows)?;
                self.format.encode(&batch.rows, &mut self.encoded)?;

                if let Some(window) = &self.window {
                    let times = window.times(&batch.rows)?;
                    for partition in 0..self.partitions.count() {
                        let (hash, key) = self.partitions.key(partition);
                        self.closing.set(cx.shard, times[self.partitions.rows(partition)[0] as usize], hash, key, &[]);
                    }
                }

                (batch.weights, 0)
            }
        };

        while next < self.partitions.count() && !self.stretches.fill_a_slice() {
            self.change(next, &weights, cx.shard)?;
            next += 1;
        }

        self.emit(cx, out)?;
        self.work = (next < self.partitions.count()).then_some((weights, next));
        Ok(if self.work.is_some() { Progress::More } else { Progress::Done })
    }

    /// Changes the rows of a partition, and records the stretches around the changes.
    fn change(&mut self, partition: usize, weights: &Weights, shard: &mut Shard) -> Result<()> {
        let Self { partitions, encoded, counted, changes, stretches, .. } = self;
        let table = shard.ordered(self.rows);
        let (hash, key) = partitions.key(partition);
        let bytes = |row: u32| (partitions.order(row), encoded.row(row as usize));
        counted.seek_to(hash, key);

        let mut sorted = partitions.rows(partition).to_vec();
        sorted.sort_unstable_by_key(|row| bytes(*row));
        changes.clear();

        for same in sorted.chunk_by(|a, b| bytes(*a) == bytes(*b)) {
            let weight = same.iter().fold(0_i64, |sum, row| sum.saturating_add(weights.get(*row as usize)));
            let (order, row) = bytes(same[0]);
            let before = counted.count(table, order, row)?;
            let now = self.pending_retractions.change(row, before, weight);
            if now != before {
                changes.push(Change { row: same[0], counts: [before, now] });
            }
        }

        let margin = self.plan.reach_rows().unwrap_or(usize::MAX);
        let mut left = if self.window.is_some() { &[] } else { changes.as_slice() };
        while let Some(first) = left.first() {
            let (order, row) = bytes(first.row);
            let from = counted.key(order, row);
            let below = table.range(Bound::Unbounded, Bound::Excluded(from));
            let above = table.range(Bound::Included(from), Bound::Unbounded);
            let is_own = |(key, _): &(&[u8], &[u8])| key.starts_with(counted.prefix());
            let start = below.rev().take_while(is_own).take(margin).last();
            let entries = start.map_or(above, |(key, _)| table.range(Bound::Included(key), Bound::Unbounded));
            let mut entries = entries.take_while(is_own).map(|entry| counted.read(entry));
            stretches.begin(hash);

            // A stretch ends one margin after a change, so no row sees changes of two stretches.
            let mut kept = entries.next().transpose()?;
            let mut room = usize::MAX;
            while room > 0 {
                let change = left.first().filter(|change| kept.is_none_or(|kept| bytes(change.row) <= (kept.order, kept.row)));
                if let Some(change) = change {
                    let (order, row) = bytes(change.row);
                    stretches.push(order, row, change.counts)?;
                    left = &left[1..];
                    room = margin;
                } else {
                    let Some(kept) = kept else { break };
                    stretches.push_unchanged(kept)?;
                    room -= 1;
                }

                if change.is_none_or(|change| change.counts[0] > 0) {
                    kept = entries.next().transpose()?;
                }
            }
        }

        for change in changes {
            let (order, row) = bytes(change.row);
            counted.set(table, order, row, change.counts[1]);
        }

        Ok(())
    }

    /// The values that `RANGE` frames compare; see [`Position::value`].
    fn range_values(&self, rows: &RecordBatch) -> Result<Vec<i128>> {
        let has_range = self.evaluator.frames.iter().any(|frame| frame.units == FrameUnits::Range);
        let Some((column, order)) = self.plan.by.order.first().filter(|_| has_range) else { return Ok(vec![0; rows.num_rows()]) };

        let column = rows.column(*column);
        let unit = if *column.data_type() == DataType::Date32 { DAY_US } else { 1 };
        let unit = if order.descending { -unit } else { unit };
        let null = if order.nulls_first { i128::MIN } else { i128::MAX };
        if let Some(decimals) = column.as_primitive_opt::<Decimal128Type>() {
            return Ok(decimals.iter().map(|value| value.map_or(null, |value| value * unit)).collect());
        }

        let numbers = cast(column, &DataType::Int64).map_err(Diagnostic::internal)?;
        Ok(numbers.as_primitive::<Int64Type>().iter().map(|value| value.map_or(null, |value| i128::from(value) * unit)).collect())
    }

    /// Computes the stretches before and after the changes, and emits the difference.
    fn emit(&mut self, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let RowRanges { rows, counts, spans, .. } = std::mem::take(&mut self.stretches);
        if rows.is_empty() {
            return Ok(());
        }

        let rows = batch_of(&self.plan.by.input, self.format.decode_columns(rows.iter())?, rows.len())?;
        let values = self.range_values(&rows)?;
        let mut sequence = Vec::<(u32, Position)>::new();
        let mut cursor = Cursor::default();
        let mut parts = Keys::default();

        // Where the next old and the next new result are.
        let mut next = [0; 2];
        for (time, next) in next.iter_mut().enumerate() {
            *next = self.evaluator.pending_rows();
            for (hash, span) in &spans {
                sequence.clear();
                let mut group = -1;
                let mut is_new_group = true;
                for row in span.clone() {
                    is_new_group |= counts[row].1;
                    for _ in 0..counts[row].0[time] {
                        group += i64::from(std::mem::take(&mut is_new_group));
                        sequence.push((row as u32, Position { group, value: values[row] }));
                    }
                }

                let part = parts.hashes.len() as i64;
                push_part(&mut parts, *hash, &[], part);
                self.evaluator.rewind(&mut cursor);
                self.evaluator.walk(*hash, &[], part, &mut cursor, sequence.len() as i64, &mut sequence)?;
            }
        }

        let results = self.evaluator.finish(cx.shard, &rows, (0..rows.num_rows() as i64).collect())?;
        self.evaluator.forget(cx.shard, &parts);

        let mut encoded = Rows::default();
        self.results_format.encode(&results.rows, &mut encoded)?;
        let outcome = |at: Option<usize>| at.map(|at| (encoded.row(at), results.failed[at]));

        let mut changed = Vec::new();
        let mut weights = Vec::new();
        for (counts, _) in counts {
            for copy in 0..counts[0].max(counts[1]) {
                let [old, new] = [0, 1].map(|time| (copy < counts[time]).then_some(next[time] + copy as usize));
                if outcome(old) == outcome(new) {
                    continue;
                }

                for (at, weight) in old.zip(Some(-1)).into_iter().chain(new.zip(Some(1))) {
                    match results.failed[at] {
                        None => {
                            changed.push(at as u32);
                            weights.push(weight);
                        }
                        Some(column) if weight > 0 => {
                            overflow(results.rows.schema_ref().field(column), &results.rows, at, cx.rows)?
                        }
                        Some(_) => {}
                    }
                }
            }

            next = [0, 1].map(|time| next[time] + counts[time] as usize);
        }

        for (rows, weights) in changed.chunks(SLICE_ROWS).zip(weights.chunks(SLICE_ROWS)) {
            out.emit(PORT_MAIN, DeltaBatch::new(take_rows(&results.rows, rows)?, Weights::from_vec(weights.to_vec())));
        }

        Ok(())
    }

    /// Emits and drops the next partitions whose window is complete.
    fn close(&mut self, complete: i64, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let mut due = Due::default();
        let mut keys = Rows::default();
        let mut more = true;
        while more && !self.stretches.fill_a_slice() {
            more = self.closing.take_due(cx.shard, complete, 1, &mut due);
            let Some(hash) = due.keys.hashes.first() else { break };
            self.counted.seek_to(*hash, due.keys.key(0));
            self.stretches.begin(*hash);
            for entry in cx.shard.ordered(self.rows).prefix(self.counted.prefix()) {
                let kept = self.counted.read(entry)?;
                self.stretches.push(kept.order, kept.row, [0, kept.count])?;
                keys.push(entry.0);
            }
        }

        let table = cx.shard.ordered(self.rows);
        for at in 0..keys.len() {
            table.remove(keys.row(at));
        }
        self.emit(cx, out)?;
        Ok(if more { Progress::More } else { Progress::Done })
    }
}

impl Operator for ChangingOver {
    stateful!();

    fn save(&self) -> Vec<u64> {
        STARTS_AFTER.join(self.evaluator.save(), self.late_start.after_us)
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        let (saved, after_us) = STARTS_AFTER.split(saved);
        self.late_start.after_us = after_us;
        self.evaluator.restore(saved)
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        self.evaluator.open(shard);
        Ok(())
    }

    fn waits_for_time(&self) -> bool {
        self.window.is_some_and(|window| !window.is_processing)
    }

    fn on_delta(&mut self, _port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        if let Some(window) = &self.window {
            batch = window.in_time(batch, cx, out)?;
            if let Some(missed) = self.late_start.missed(&batch.rows)? {
                let (late, open): (Vec<u32>, Vec<u32>) = (0..missed.len() as u32).partition(|row| missed[*row as usize]);
                window.late(&batch, &late, cx, out)?;
                batch = take_delta(&batch, &open)?;
            }
        }

        self.gathered.push(batch);
        Ok(())
    }

    fn on_part(&mut self, port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if rest.num_rows() > 0 {
            self.on_delta(port, rest.take(), cx, out)?;
        }
        let is_cheap = self.window.is_some() || self.plan.reach_rows().is_some();
        self.advance(if is_cheap { SLICE_ROWS } else { GATHERED_ROWS_MAX }, cx, out)
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.advance(0, cx, out)? == Progress::More {
            return Ok(Progress::More);
        }
        self.pending_retractions.settle(self.consistency, cx.rows)?;
        match self.window {
            Some(window) => self.close(window.complete_at(mark), cx, out),
            None => Ok(Progress::Done),
        }
    }

    fn start_after(&mut self, event_time_us: i64) {
        self.late_start.after_us = self.late_start.after_us.max(self.waits_for_time().then_some(event_time_us));
    }
}
