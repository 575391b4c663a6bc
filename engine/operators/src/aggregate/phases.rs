//! Two-phase aggregation, so that a hot group doesn't keep one core busy.
//!
//! ```text
//!            ┌─ Local ─▶ LocalAggregate ──────────────────── Hash(keys) ─▶┐
//! input ─────┤                                                            ├─ GroupAggregate::merging
//!            └─ Local ─▶ LocalDistinct ─ Hash(keys, column) ─▶ DistinctCount ─ Hash(keys) ─▶┘   (one such pair per column)
//! ```
//! [`GroupPlan::first_phases`] lists the nodes of the first phase with the routes of their inputs, and
//! [`GroupPlan::merging_route`] is the route of all edges to the merging node. In words: one `LocalAggregate` beside the input
//! (`Route::Local`); for each column of [`GroupPlan::distinct_columns`] one `DistinctCount` (`Route::Hash` of the group's columns
//! *and* that column, over the input, or over the output of a `LocalDistinct` beside the input); and a merging `GroupAggregate`
//! whose inputs are all of them, by `Route::Hash` of columns `0..keys.len()` of their common schema
//! [`GroupPlan::partial_schema`], or `Route::Single` without keys. [`GroupPlan::splits`] returns whether that is possible:
//! multisets and sketches need all rows of a group in one place.
//!
//! A partial row is a message: its weight is always +1, and retractions are in its columns.

mod migrate;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;

use super::aggregates::{Aggregates, Scope};
use super::group::GroupPlan;
use crate::batch::DeltaBatch;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::{CoreId, NodeId};
use crate::key::{KeyCodec, KeyGroups, Keys};
pub use crate::legacy::{FirstPhase, PhaseFactory};
use crate::route::Route;
use crate::state::{TableIds, Tables, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};

impl GroupPlan {
    /// The route of partial results to the merging node.
    #[must_use]
    pub fn merging_route(&self) -> Route {
        if self.keys.is_empty() { Route::Single } else { Route::Hash((0..self.keys.len()).collect()) }
    }
}

/// Emits the groups of a batch that accumulated anything.
fn emit_partial(
    aggregates: &Aggregates,
    schema: &SchemaRef,
    keys: &[usize],
    batch: &DeltaBatch,
    firsts: &[u32],
    out: &mut Output,
) -> Result<()> {
    let kept: UInt32Array = (0..firsts.len() as u32).filter(|group| aggregates.has_local(*group as usize)).collect();
    let rows: UInt32Array = kept.values().iter().map(|group| firsts[*group as usize]).collect();
    let mut columns: Vec<ArrayRef> = Vec::with_capacity(schema.fields().len());
    for key in keys {
        columns.push(take(batch.rows.column(*key), &rows, None).map_err(Diagnostic::internal)?);
    }

    for column in aggregates.to_partial(firsts.len()) {
        columns.push(if kept.values().len() == firsts.len() {
            column
        } else {
            take(&column, &kept, None).map_err(Diagnostic::internal)?
        });
    }

    let options = RecordBatchOptions::new().with_row_count(Some(rows.values().len()));
    let rows = RecordBatch::try_new_with_options(schema.clone(), columns, &options).map_err(Diagnostic::internal)?;
    out.emit(PORT_MAIN, DeltaBatch::append(rows));
    Ok(())
}

fn refuse_unsplittable(plan: &GroupPlan, aggregates: &Aggregates) -> Result<()> {
    if aggregates.can_split() {
        return Ok(());
    }
    let calls: Vec<&str> = plan.calls.iter().map(|c| c.function.name()).collect();
    Err(Diagnostic::new(Code::Internal, format!("cannot split an aggregation of {}", calls.join(", "))))
}

/// The first phase: pre-aggregates each batch by group. Keeps no state.
///
/// Turns itself off while it reduces rows by less than half (each row is then its own partial result, without examining keys),
/// and tries again from time to time.
pub struct LocalAggregate {
    schema: SchemaRef,
    key_columns: Vec<usize>,
    codec: KeyCodec,
    aggregates: Aggregates,
    keys: Keys,
    groups: KeyGroups,
    reduction: Reduction,
}

/// Tracks how much the first phase reduces its input.
#[derive(Debug, Default)]
pub(crate) struct Reduction {
    rows: usize,
    groups: usize,
    off: bool,
    batches_off: u32,
}

impl Reduction {
    /// Rows after which the reduction is evaluated.
    const ROWS: usize = 1 << 16;
    /// Batches that pass before an idle first phase is tried again.
    const BATCHES_OFF: u32 = 256;

    /// Whether the next batch is pre-aggregated.
    pub(crate) fn is_on(&mut self) -> bool {
        if self.off {
            self.batches_off += 1;
            if self.batches_off >= Self::BATCHES_OFF {
                *self = Self::default();
            }
        }
        !self.off
    }

    pub(crate) fn observe(&mut self, rows: usize, groups: usize) {
        self.rows += rows;
        self.groups += groups;
        if self.rows >= Self::ROWS {
            *self = Self { off: self.groups * 2 > self.rows, ..Self::default() };
        }
    }
}

impl LocalAggregate {
    /// The operator of one core.
    pub fn new(plan: &GroupPlan, node: NodeId, core: CoreId) -> Result<Self> {
        let aggregates = Aggregates::new(&plan.calls, &plan.input, plan.append_only, &mut TableIds::of(node, core))?;
        refuse_unsplittable(plan, &aggregates)?;

        Ok(Self {
            schema: plan.partial_schema()?,
            key_columns: plan.keys.clone(),
            codec: KeyCodec::new(&plan.input, &plan.keys)?,
            aggregates,
            keys: Keys::default(),
            groups: KeyGroups::default(),
            reduction: Reduction::default(),
        })
    }
}

impl Operator for LocalAggregate {
    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, _cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let rows = batch.num_rows();
        if rows == 0 {
            return Ok(());
        }

        if self.key_columns.is_empty() {
            self.groups.one(rows);
        } else if self.reduction.is_on() {
            self.groups.find_of(&mut self.codec, &batch.rows, &mut self.keys)?;
            self.reduction.observe(rows, self.groups.firsts.len());
        } else {
            self.groups.each_row(rows);
        }

        self.aggregates.sum_up_local(&batch, &self.groups.places, self.groups.firsts.len(), Scope::Plain)?;
        emit_partial(&self.aggregates, &self.schema, &self.key_columns, &batch, &self.groups.firsts, out)
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

/// Keeps the distinct values of one column in each group, and sends the changes of `count(DISTINCT …)` and the like. Its rows are spread by
/// group *and* value, so the values of one group are on all cores.
///
/// State: one record per group and value. For each FILTER it holds a weight, or just a bit for append-only input.
pub struct DistinctCount {
    plan: GroupPlan,
    tables: Tables,
    schema: SchemaRef,
    set: usize,
    group_codec: KeyCodec,
    value_codec: KeyCodec,
    aggregates: Aggregates,
    /// Values with a negative weight.
    below_zero: i64,
    keys: Keys,
    groups: KeyGroups,
}

impl DistinctCount {
    /// The operator of one core, for the column `plan.distinct_columns()[set]`.
    pub fn new(plan: &GroupPlan, set: usize, node: NodeId, core: CoreId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let aggregates = Aggregates::new(&plan.calls, &plan.input, plan.append_only, &mut tables.only_aggregates(core))?;
        refuse_unsplittable(plan, &aggregates)?;

        let columns = aggregates.distinct_columns();
        let Some(column) = columns.get(set) else {
            return Err(Diagnostic::new(Code::Internal, format!("unknown set of distinct values {set}")));
        };

        let value_columns: Vec<usize> = plan.keys.iter().copied().chain([*column]).collect();
        Ok(Self {
            schema: plan.partial_schema()?,
            plan: plan.clone(),
            set,
            group_codec: KeyCodec::new(&plan.input, &plan.keys)?,
            value_codec: KeyCodec::new(&plan.input, &value_columns)?,
            aggregates,
            below_zero: 0,
            tables,
            keys: Keys::default(),
            groups: KeyGroups::default(),
        })
    }
}

impl Operator for DistinctCount {
    stateful!();

    fn save(&self) -> Vec<u64> {
        self.aggregates.save()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.aggregates.restore(saved)
    }

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        if batch.num_rows() == 0 {
            return Ok(true);
        }
        self.value_codec.encode(&batch.rows, &mut self.keys)?;
        let (table, value_width) = self.aggregates.table_of_values(self.set);
        Ok(cx.fetch(table, value_width, &self.keys.as_batch()))
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let rows = batch.num_rows();
        if rows == 0 {
            return Ok(());
        }

        if self.plan.keys.is_empty() {
            self.groups.one(rows);
        } else {
            self.groups.find_of(&mut self.group_codec, &batch.rows, &mut self.keys)?;
        }
        self.value_codec.encode(&batch.rows, &mut self.keys)?;

        let count = self.groups.firsts.len();
        self.aggregates.sum_up_distinct(cx.shard, &batch, &mut self.keys, &self.groups.places, count, self.set)?;
        self.below_zero += self.aggregates.values_below_zero(self.set);
        emit_partial(&self.aggregates, &self.schema, &self.plan.keys, &batch, &self.groups.firsts, out)
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        if self.below_zero != 0 {
            let what = format!("operator `{}`: more rows were retracted from a group than were inserted", cx.rows.node);
            return Err(Diagnostic::new(Code::NegativeWeight, what));
        }
        Ok(Progress::Done)
    }
}
