//! `GROUP BY` without windows: at each mark the old result of each changed group is retracted, and the new one emitted.

mod expiry;
mod migrate;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array, UInt64Array, make_comparator, new_null_array};
use arrow::compute::{SortOptions, cast, take};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use tiderace_storage::{RecordRef, Shard, TableId};

use super::aggregates::Aggregates;
use super::arithmetic::numeric::array;
use super::call::AggregateCall;
use super::evaluate::Evaluated;
use super::load::Access;
use super::migrate::Gaps;
use crate::batch::{DeltaBatch, Weights};
use crate::connect::Rejected;
use crate::error::{Code, Diagnostic, Result};
use crate::expiry::Forget;
use crate::format::cells::row_json;
use crate::group_finder::GroupFinder;
use crate::ids::{CoreId, NodeId};
use crate::key::{KeyCodec, Keys, RowCodec};
use crate::state::loading::step_rows_of;
use crate::state::{TableIds, Tables, stateful};
use crate::touched::Touched;
use crate::types::data_type_name;
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// A grouping as the planner sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupPlan {
    /// The group's columns, of `input`; none for one group over all rows, which then has a row even when there is no input.
    pub keys: Vec<usize>,
    /// The aggregates computed for each group; none for `SELECT DISTINCT`.
    pub calls: Vec<AggregateCall>,
    /// The columns of the rows that are grouped.
    pub input: SchemaRef,
    /// No row is ever retracted.
    pub append_only: bool,
}

impl GroupPlan {
    /// The result's columns: the keys, then one column per call.
    #[must_use]
    pub fn output_schema(&self) -> SchemaRef {
        let keys = self.keys.iter().map(|c| Arc::new(self.input.field(*c).clone()));
        Arc::new(Schema::new(keys.chain(self.calls.iter().map(|c| c.output.clone())).collect::<Vec<_>>()))
    }

    /// Whether the output is append-only: nothing is computed, and nothing retracted.
    #[must_use]
    pub fn emits_append_only(&self) -> bool {
        self.append_only && self.calls.is_empty() && !self.keys.is_empty()
    }

    fn compiled(&self) -> Result<Aggregates> {
        KeyCodec::new(&self.input, &self.keys)?;
        Aggregates::new(&self.calls, &self.input, self.append_only, &mut TableIds::of(NodeId(0), CoreId(0)))
    }

    /// Rejects a plan that the operator would reject.
    pub fn check(&self) -> Result<()> {
        self.compiled().map(|_| ())
    }

    /// Whether it can be done in two phases; see [`super::phases`].
    pub fn splits(&self) -> Result<bool> {
        Ok(!self.calls.is_empty() && self.compiled()?.can_split())
    }

    /// The columns that need a `DistinctCount` each when it is done in two phases.
    pub fn distinct_columns(&self) -> Result<Vec<usize>> {
        Ok(self.compiled()?.distinct_columns())
    }

    /// The columns between the phases: the keys, then partial results.
    pub fn partial_schema(&self) -> Result<SchemaRef> {
        let keys = self.keys.iter().map(|c| self.input.field(*c).clone());
        Ok(Arc::new(Schema::new(keys.chain(self.compiled()?.partial_fields()).collect::<Vec<_>>())))
    }
}

/// The operator of `GROUP BY` and `SELECT DISTINCT`. Input: rows by [`crate::route::Route::Hash`] of the keys, or `Single` without
/// keys. Output at each mark: for each group whose result changed in the epoch the old row with weight −1 and the new one with +1.
///
/// State: one slot per group ([`Aggregates`]). The emitted row isn't kept: the slot is copied when the epoch first touches its
/// group, and evaluating the copy gives the same bits. The copies live until the mark, so their memory is bounded by the groups
/// that one epoch touches. A group without rows is deleted.
///
/// A result that its type can't hold leaves the group without a row, under the node's row policy, until it fits again.
///
/// **Totals.** Among grouping sets, the one without keys has a row even when there are no rows ([`with_totals`](Self::with_totals)), on the core
/// that its key belongs to. Its record is never removed.
pub struct GroupAggregate {
    plan: GroupPlan,
    schema: SchemaRef,
    codec: KeyCodec,
    tables: Tables,
    groups: TableId,
    global: bool,
    /// The input is partial results.
    merges: bool,
    aggregates: Aggregates,
    /// The global group's first row was emitted.
    started: bool,
    /// The grouping sets without keys.
    total_sets: Vec<u64>,
    /// The keys of this core's totals, and whether each was emitted.
    totals: Keys,
    are_totals_out: bool,
    /// A total without rows is only emitted at the last mark.
    withholds_empty_totals: bool,
    /// The epoch's groups.
    touched: Touched,
    emitted: usize,
    dead: Keys,
    // One batch's scratch.
    keys: Keys,
    finder: GroupFinder,
    records: Vec<RecordRef>,
}

impl GroupAggregate {
    /// The operator of one core, over rows.
    pub fn new(plan: &GroupPlan, node: NodeId, core: CoreId) -> Result<Self> {
        let codec = KeyCodec::new(&plan.input, &plan.keys)?;
        Self::build(plan, codec, false, node, core)
    }

    /// The operator of one core, over partial results ([`GroupPlan::partial_schema`]) of first phases.
    pub fn merging(plan: &GroupPlan, node: NodeId, core: CoreId) -> Result<Self> {
        let keys: Vec<usize> = (0..plan.keys.len()).collect();
        let codec = KeyCodec::new(&plan.partial_schema()?, &keys)?;
        Self::build(plan, codec, true, node, core)
    }

    fn build(plan: &GroupPlan, codec: KeyCodec, merges: bool, node: NodeId, core: CoreId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let groups = tables.point("groups", 1, 0);
        let aggregates = Aggregates::new(&plan.calls, &plan.input, plan.append_only, &mut tables.only_aggregates(core))?;
        tables.set_width(groups, aggregates.record_width());

        Ok(Self {
            plan: plan.clone(),
            schema: plan.output_schema(),
            codec,
            groups,
            global: plan.keys.is_empty(),
            merges,
            aggregates,
            tables,
            started: false,
            total_sets: Vec::new(),
            totals: Keys::default(),
            are_totals_out: false,
            withholds_empty_totals: false,
            touched: Touched::default(),
            emitted: 0,
            dead: Keys::default(),
            keys: Keys::default(),
            finder: GroupFinder::default(),
            records: Vec::new(),
        })
    }

    /// The last key identifies a grouping set. Sets listed in `sets` have no other key, so each has a row even without input.
    pub fn with_totals(mut self, sets: &[u64]) -> Result<Self> {
        let ascending = SortOptions { descending: false, nulls_first: true };
        let keys = &self.schema.fields()[..self.schema.fields().len() - self.aggregates.calls()];
        let Some((set, others)) = keys.split_last().filter(|_| !sets.is_empty()) else { return Ok(self) };

        let numbers: ArrayRef = Arc::new(UInt64Array::from(sets.to_vec()));
        let numbers = cast(&numbers, set.data_type()).map_err(Diagnostic::internal)?;
        let columns: Vec<ArrayRef> =
            others.iter().map(|key| new_null_array(key.data_type(), sets.len())).chain([numbers]).collect();
        let codec = RowCodec::new(keys.iter().map(|key| (key.data_type().clone(), ascending)).collect())?;
        codec.encode(&columns, sets.len(), None, &mut self.totals)?;
        self.total_sets = sets.to_vec();
        Ok(self)
    }

    /// If set, the global group and the totals have no row while they have no input rows, until the last mark.
    #[must_use]
    pub fn withholding_empty_totals(mut self, withholds: bool) -> Self {
        self.withholds_empty_totals = withholds;
        self
    }

    fn is_total(&self, key: &[u8], hash: u64) -> bool {
        self.totals.hashes.iter().enumerate().any(|(i, total)| *total == hash && self.totals.key(i) == key)
    }

    /// Touches the totals, so that the first mark emits them in any case.
    fn touch_totals(&mut self, shard: &mut Shard) {
        std::mem::swap(&mut self.keys, &mut self.totals);
        self.touch(shard, self.keys.hashes.len());
        std::mem::swap(&mut self.keys, &mut self.totals);
    }

    /// Assigns `rows` rows to the groups of `self.keys`, and saves the slots of groups that are new to this epoch.
    fn touch(&mut self, shard: &mut Shard, rows: usize) {
        let table = shard.point(self.groups, self.aggregates.record_width());
        self.finder.find(table, &self.keys.as_batch(), rows, &mut self.aggregates);
        self.touched.note(table, self.aggregates.touched(), self.aggregates.slot_width());
    }

    fn set_global_key(&mut self) {
        self.keys.clear();
        self.keys.push(&[], crate::key::hash(&[]));
    }

    /// Emits the changes of the next groups of the epoch; returns `false` while they are being loaded from the device.
    fn emit_slice(&mut self, is_last: bool, cx: &mut OpCx<'_>, out: &mut Output) -> Result<bool> {
        let width = self.aggregates.slot_width();
        let which =
            self.emitted..(self.emitted + self.aggregates.step_rows(cx.shard).min(SLICE_ROWS / 2)).min(self.touched.len());
        if !self.touched.load(which.clone(), self.groups, &mut self.aggregates, cx)? {
            return Ok(false);
        }

        let mut records = std::mem::take(&mut self.records);
        self.touched.records(which.clone(), cx.shard.point(self.groups, self.aggregates.record_width()), &mut records)?;
        let count = records.len();
        self.aggregates.settle(cx.shard, self.groups, &records).map_err(|e| self.named(e, cx))?;

        // All old slots, then all new ones.
        let mut slots = self.touched.before(which.clone(), width).to_vec();
        self.emitted = which.end;
        self.aggregates.gather(cx.shard, self.groups, &records, &mut slots);

        let mut gaps = Gaps::default();
        self.aggregates.gather_gaps(cx.shard, self.groups, &records, 0, &mut gaps);
        let evaluated = self.aggregates.evaluate_with(cx.shard, &slots, &gaps.twice(count))?;
        let rows_of = |i: usize| i64::from_le_bytes(array(&slots, i * width));

        let table = cx.shard.point(self.groups, self.aggregates.record_width());
        let keys = self.codec.decode(records.iter().map(|r| table.key(*r)))?;
        let mut failed = vec![false; 2 * count];
        for failure in &evaluated.failures {
            failed[failure.row] = true;
            if failure.row >= count {
                let bad = self.overflow(failure.call, &keys, failure.row - count, &cx.rows.node);
                cx.rows.reject(bad)?;
            }
        }

        let same = same_rows(&evaluated, count)?;
        let mut indices = Vec::with_capacity(2 * count);
        let mut weights = Vec::with_capacity(2 * count);
        for i in 0..count {
            let is_total = !self.totals.hashes.is_empty() && self.is_total(table.key(records[i]), table.hash(records[i]));
            let (had_empty_row, has_empty_row) = match self.withholds_empty_totals {
                true => (false, is_last && (self.global || is_total)),
                false => (self.global && self.started || is_total && self.are_totals_out, self.global || is_total),
            };
            let had = (had_empty_row || rows_of(i) > 0) && !failed[i];
            let has = (has_empty_row || rows_of(count + i) > 0) && !failed[count + i];
            if had && has && same(i) {
                continue;
            }

            if had {
                indices.push(i as u32);
                weights.push(-1);
            }

            if has {
                indices.push((count + i) as u32);
                weights.push(1);
            }

            if !self.global && !is_total && rows_of(count + i) == 0 {
                self.dead.push(table.key(records[i]), table.hash(records[i]));
            }
        }

        if !indices.is_empty() {
            let of_key: UInt32Array = indices.iter().map(|i| i % count as u32).collect();
            let of_result = UInt32Array::from(indices);
            let keys = keys.iter().map(|column| take(column, &of_key, None));
            let results = evaluated.columns.iter().map(|column| take(column, &of_result, None));
            let columns: Vec<ArrayRef> = keys.chain(results).collect::<Result<_, _>>().map_err(Diagnostic::internal)?;
            let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(weights.len()));
            let rows = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).map_err(Diagnostic::internal)?;
            out.emit(PORT_MAIN, DeltaBatch::new(rows, Weights::from_vec(weights)));
        }

        self.records = records;
        // With a device the other groups are listed by key, so these can go while they are in memory.
        if cx.shard.has_device() {
            self.remove_dead(cx.shard);
        }

        Ok(true)
    }

    /// Removes groups without rows.
    fn remove_dead(&mut self, shard: &mut Shard) {
        if !self.dead.hashes.is_empty() {
            let table = shard.point(self.groups, self.aggregates.record_width());
            let mut found = Vec::new();
            table.find(&self.dead.as_batch(), &mut found);
            let records: Vec<RecordRef> = found.into_iter().flatten().collect();
            self.aggregates.forget(shard, self.groups, &records);

            let table = shard.point(self.groups, self.aggregates.record_width());
            let dead = self.dead.as_batch();
            for i in 0..dead.len() {
                table.remove(dead.hashes[i], dead.key(i));
            }
            self.dead = Keys::default();
        }
    }

    fn named(&self, mut problem: Diagnostic, cx: &OpCx<'_>) -> Diagnostic {
        problem.message = format!("operator `{}`: {}", cx.rows.node, problem.message);
        problem
    }

    fn overflow(&self, call: usize, keys: &[ArrayRef], row: usize, node: &str) -> Rejected {
        let result = self.schema.field(keys.len() + call);
        let key = self.schema.fields().iter().map(AsRef::as_ref).zip(keys);
        Rejected {
            code: Code::Overflow,
            message: format!("`{}` is out of range for {}", result.name(), data_type_name(result.data_type())),
            origin: node.to_owned(),
            position: None,
            raw: row_json(key, row, Rejected::RAW_BYTES_MAX),
        }
    }
}

/// Whether results `i` and `count + i` are the same in all columns.
pub(crate) fn same_rows(evaluated: &Evaluated, count: usize) -> Result<impl Fn(usize) -> bool + use<>> {
    let mut comparators = Vec::new();
    let mut different = vec![false; count];
    for column in &evaluated.columns {
        if column.data_type().is_nested() || matches!(column.data_type(), DataType::Null) {
            let compare =
                make_comparator(column.as_ref(), column.as_ref(), SortOptions::default()).map_err(Diagnostic::internal)?;
            comparators.push(compare);
        } else {
            let (old, new) = (column.slice(0, count), column.slice(count, count));
            let unequal = arrow::compute::kernels::cmp::distinct(&old, &new).map_err(Diagnostic::internal)?;
            for (flag, unequal) in different.iter_mut().zip(unequal.values().iter()) {
                *flag |= unequal;
            }
        }
    }

    Ok(move |i: usize| !different[i] && comparators.iter().all(|compare| compare(i, count + i).is_eq()))
}

impl Operator for GroupAggregate {
    stateful!();

    fn epoch_bytes(&self) -> usize {
        self.touched.bytes()
    }

    fn forgetting(&mut self) -> Option<&mut dyn Forget> {
        Some(self)
    }

    fn save(&self) -> Vec<u64> {
        self.aggregates.save()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.aggregates.restore(saved)?;
        // In layout 1, a total had no output row before its first input row.
        self.are_totals_out = !self.aggregates.has_layout_1();
        Ok(())
    }

    fn place(&mut self, is_here: &dyn Fn(u64) -> bool) {
        let all = std::mem::take(&mut self.totals);
        for (i, hash) in all.hashes.iter().enumerate().filter(|(_, hash)| is_here(**hash)) {
            self.totals.push(all.key(i), *hash);
        }
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        self.touched = Touched::none(shard);
        // A restored global group was emitted before, and a total that was emitted has a record.
        let groups = shard.point(self.groups, self.aggregates.record_width());
        let totals = &self.totals;
        self.started = self.global && !groups.is_empty();
        self.are_totals_out &= totals.hashes.iter().enumerate().all(|(i, hash)| groups.get(*hash, totals.key(i)).is_some());
        Ok(())
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        if rest.num_rows() == 0 {
            return Ok(Progress::Done);
        }

        let count = rest.num_rows().min(step_rows_of(cx.shard, &rest.rows, self.aggregates.loaded_bytes()));
        let front = (count < rest.num_rows()).then(|| rest.rows.slice(0, count));
        let rows = front.as_ref().unwrap_or(&rest.rows);
        if self.global {
            self.set_global_key();
        } else {
            self.codec.encode_once_if_equal(rows, &mut self.keys)?;
        }

        let access = if self.merges { Access::Merge } else { Access::Add(rows) };
        if !self.aggregates.load(cx, self.groups, &self.keys.as_batch(), access)? {
            return Ok(Progress::Waiting);
        }

        let batch = if front.is_some() { rest.take_front(count) } else { rest.take() };
        self.touch(cx.shard, count);

        if self.merges {
            let partial = &batch.rows.columns()[self.schema.fields().len() - self.aggregates.calls()..];
            self.aggregates.apply_partial(cx.shard, self.groups, partial)?;
        } else {
            self.aggregates.apply(cx.shard, self.groups, &batch)?;
        }

        Ok(if front.is_some() { Progress::More } else { Progress::Done })
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let releases = self.withholds_empty_totals && mark.last;
        if (releases || !self.are_totals_out) && self.emitted == 0 && !self.totals.hashes.is_empty() {
            self.touch_totals(cx.shard);
        }

        if self.global && (releases || !self.started) && self.touched.len() == 0 && cx.core == CoreId(0) {
            self.set_global_key();
            self.touch(cx.shard, 1);
        }

        if self.emitted < self.touched.len() && !self.emit_slice(mark.last, cx, out)? {
            return Ok(Progress::Waiting);
        }
        if self.emitted < self.touched.len() {
            return Ok(Progress::More);
        }

        self.remove_dead(cx.shard);
        let progress = self.aggregates.release_step(cx);
        if progress == Progress::Done {
            self.touched.clear();
            self.emitted = 0;
            self.started = true;
            self.are_totals_out = true;
        }

        Ok(progress)
    }

    fn key_table(&self) -> Option<TableId> {
        Some(self.groups)
    }
}
