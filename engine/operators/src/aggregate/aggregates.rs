//! A compiled set of calls: the layout of a group's slot, the loops that add rows to it, and the results.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, Field, Int32Type, SchemaRef};
use foldhash::HashSet;
use tiderace_storage::{PointTable, RecordRef, Shard, TableId};

use super::arithmetic::exact::{EXACT_BYTES, Exact, Numeric, far_handle, is_rounded};
use super::arithmetic::numeric::array;
use super::call::AggregateCall;
use super::columns::Columns;
use super::cursor::{Added, Cursor};
use super::evaluate::{Evaluated, Evaluation};
use super::migrate::Gaps;
use super::numbers::in_group;
use super::sets::{DistinctSet, Multiset, SketchSet};
use super::state::{HANDLE_BYTES, Locals, MultisetPart, StateKind, WeightSlice};
use super::value::{Handle, Values};
use crate::SLICE_ROWS;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::key::{Keys, RowCodec};
pub use crate::state::TableIds;

/// Bytes before the states of a slot: `rows: i64`, the group's index in the current batch (`u32`, scratch), and a `u32` for the
/// operator's own scratch. Scratch is valid only if the list that it points to agrees, so it needs no reset.
///
/// In groups with sets, the header is followed by the group's number (`u64`), which prefixes the keys of their entries.
pub(crate) const HEADER_BYTES: usize = 16;
pub(super) const ID_AT: usize = HEADER_BYTES;
const BATCH_INDEX_AT: usize = 8;
/// The offset of the operator's scratch `u32` in a slot.
pub const OPERATOR_SCRATCH_AT: usize = 12;

/// Which rows a state counts, and how often.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Source {
    /// A column that must be true.
    pub(crate) filter: Option<usize>,
    /// A second column that must be true.
    pub(crate) truth: Option<usize>,
    /// A column that must not be NULL.
    pub(crate) present: Option<usize>,
    /// An INT column that says how often a row counts; not at all unless it is positive.
    pub(crate) frequency: Option<usize>,
    /// Only rows that add or remove a value of this set and lane.
    pub(crate) distinct: Option<(usize, usize)>,
}

/// Where the weights of a source are, for one batch.
#[derive(Clone, Copy, Debug)]
enum Resolved {
    Ones,
    Batch,
    Own,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) kind: StateKind,
    pub(crate) source: usize,
    pub(crate) at: usize,
    pub(crate) locals: Locals,
}

/// The sort order that picks the first or last row of append-only input.
#[derive(Debug)]
pub(crate) struct Order {
    pub(super) columns: Vec<(usize, SortOptions)>,
    codec: RowCodec,
    keys: Keys,
}

/// The states that a batch is accumulated into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All states.
    All,
    /// States without distinct values.
    Plain,
    /// States over the distinct values of one set.
    Distinct(usize),
}

impl Scope {
    fn covers(self, source: &Source) -> bool {
        match self {
            Self::All => true,
            Self::Plain => source.distinct.is_none(),
            Self::Distinct(set) => source.distinct.is_some_and(|(s, _)| s == set),
        }
    }
}

/// A compiled set of aggregate calls over one input schema; belongs to one operator on one core.
///
/// A group's state is a *slot*: [`Aggregates::slot_width`] bytes at the start of its record's value in a [`PointTable`], all zeros for a
/// new group, `rows: i64` (the sum of the weights of its rows) first. [`update`](Self::update) adds rows. [`settle`](Self::settle)
/// completes the slots of touched groups before they are evaluated. After it [`evaluate`](Self::evaluate) depends on the slot's bytes
/// alone, so a copy of the slot gives the same bits until [`release`](Self::release) is called. That is how an old row is retracted without
/// being kept.
///
/// State that doesn't fit into a slot has tables of its own: values of any length, distinct values with their weights, multisets, sketches.
/// Call [`forget`](Self::forget) before a group's record is removed.
#[derive(Debug)]
pub struct Aggregates {
    pub(super) input: SchemaRef,
    pub(super) append_only: bool,
    pub(super) states: Vec<State>,
    pub(super) sources: Vec<Source>,
    pub(super) distincts: Vec<DistinctSet>,
    pub(super) multisets: Vec<Multiset>,
    pub(super) sketches: Vec<SketchSet>,
    pub(super) width: usize,
    pub(super) evaluations: Vec<(Evaluation, DataType)>,
    pub(super) orders: Vec<Order>,
    pub(super) values: Values,
    pub(super) next_id: u64,
    /// Whether sums were ever moved to the value table; then groups must be forgotten one by one.
    has_far: bool,
    has_layout_1: bool,
    extra: usize,
    /// Steps are halved this many times, because groups were larger than assumed.
    pub(super) step_halvings: u32,
    // One batch's scratch.
    weights: Vec<Vec<i64>>,
    resolved: Vec<Resolved>,
    group_indexes: Vec<u32>,
    groups: Vec<RecordRef>,
    group_ids: Vec<u64>,
    row_ids: Vec<u64>,
}

impl Aggregates {
    /// Compiles calls over the columns of `input`. `append_only`: no row ever has a negative weight; picks the cheaper states.
    /// Refuses (TR-1520) functions that can't retract rows when rows may be retracted, and (TR-1006) arguments of wrong types.
    pub fn new(calls: &[AggregateCall], input: &SchemaRef, append_only: bool, tables: &mut TableIds) -> Result<Self> {
        let mut this = Self {
            input: input.clone(),
            append_only,
            states: Vec::new(),
            sources: Vec::new(),
            distincts: Vec::new(),
            multisets: Vec::new(),
            sketches: Vec::new(),
            width: HEADER_BYTES,
            evaluations: Vec::new(),
            orders: Vec::new(),
            values: Values::new(tables.next(), tables.core()),
            next_id: u64::from(tables.core().0) << 48 | 1,
            has_far: false,
            has_layout_1: false,
            extra: 0,
            step_halvings: 0,
            weights: Vec::new(),
            resolved: Vec::new(),
            group_indexes: Vec::new(),
            groups: Vec::new(),
            group_ids: Vec::new(),
            row_ids: Vec::new(),
        };

        // The row count is an ordinary state, stored at the start of the slot.
        this.sources.push(Source::default());
        this.states.push(State { kind: StateKind::Count, source: 0, at: 0, locals: StateKind::Count.locals() });

        for call in calls {
            let evaluation = this.compile(call, tables)?;
            this.evaluations.push((evaluation, call.output.data_type().clone()));
        }

        if tables.has_overflowed() {
            return Err(Diagnostic::new(Code::QueryTooLarge, "the query has too many aggregates that keep their own state")
                .hint("split the aggregates over several queries"));
        }

        if this.has_sets() {
            for state in &mut this.states {
                state.at += if state.at >= HEADER_BYTES { 8 } else { 0 };
            }
            for (evaluation, _) in &mut this.evaluations {
                evaluation.shift(8);
            }
            this.width += 8;
        }

        this.weights = vec![Vec::new(); this.sources.len()];
        Ok(this)
    }

    /// Saves the next group and value numbers, and whether any sums are in the value table. Call between epochs.
    pub(crate) fn save(&self) -> Vec<u64> {
        vec![self.next_id, self.values.next(), self.has_far.into()]
    }

    /// Resumes the numbering of a previous run.
    pub(crate) fn restore(&mut self, saved: &[u64]) -> Result<()> {
        let (next_id, next_value, has_far) = saved_numbers(saved)?;
        self.has_far = has_far;
        self.has_layout_1 = saved.len() == 2;
        self.next_id = next_id;
        self.values.resume(next_value);
        Ok(())
    }

    /// Whether it continues from a checkpoint whose slots have layout 1.
    pub(crate) fn has_layout_1(&self) -> bool {
        self.has_layout_1
    }

    /// Removes the entries of groups that are in none of these tables. Entries of closed windows are removed some time later, and only the
    /// running operator knows which they are; so this is called once after a restart.
    pub(crate) fn forget_others(&mut self, shard: &mut Shard, tables: impl Iterator<Item = TableId>) {
        if self.distincts.iter().all(|set| set.is_empty(shard)) {
            return;
        }

        let mut ids = HashSet::default();
        let width = self.record_width();
        for table in tables {
            let table = shard.point(table, width);
            let mut cursor = Some(0);
            while let Some(at) = cursor {
                self.groups.clear();
                cursor = table.scan(at, SLICE_ROWS, &mut self.groups);
                ids.extend(self.groups.iter().map(|record| u64::from_le_bytes(array(table.value(*record), ID_AT))));
            }
        }

        self.groups.clear();
        for set in &self.distincts {
            set.forget_others(shard, &ids);
        }
    }

    /// How many results a group has.
    pub(crate) fn calls(&self) -> usize {
        self.evaluations.len()
    }

    pub(super) fn has_sets(&self) -> bool {
        !(self.distincts.is_empty() && self.multisets.is_empty() && self.sketches.is_empty())
    }

    /// Reserves `bytes` for the operator after each slot. All records must then be created with
    /// [`record_width`](Self::record_width).
    #[must_use]
    pub fn with_extra(mut self, bytes: usize) -> Self {
        self.extra = bytes;
        self
    }

    /// Bytes of a group's slot.
    #[must_use]
    pub fn slot_width(&self) -> usize {
        self.width
    }

    /// Bytes of a group's record: the slot, then the operator's own bytes.
    #[must_use]
    pub fn record_width(&self) -> usize {
        self.width + self.extra
    }

    /// Registers a sort order; calls with the same order share it.
    pub(super) fn order(&mut self, columns: Vec<(usize, SortOptions)>, codec: RowCodec) -> usize {
        self.orders.iter().position(|o| o.columns == columns).unwrap_or_else(|| {
            self.orders.push(Order { columns, codec, keys: Keys::default() });
            self.orders.len() - 1
        })
    }

    /// Whether parts of a group can be merged, as [`merge_slots`](Self::merge_slots) and a two-phase aggregation need.
    #[must_use]
    pub fn can_merge(&self) -> bool {
        self.states.iter().all(|s| s.kind.merges())
    }

    /// Whether the first phase of a two-phase aggregation can send partial results if one more operator for each set of distinct
    /// values ([`distinct_columns`](Self::distinct_columns)) does so too.
    #[must_use]
    pub fn can_split(&self) -> bool {
        self.states.iter().all(|s| s.kind.merges() || matches!(s.kind, StateKind::Entries(_) | StateKind::NegativeValues(_)))
    }

    /// The change, due to the last batch, in the number of a set's values with a negative weight.
    pub(crate) fn values_below_zero(&self, set: usize) -> i64 {
        self.distincts[set].negative_tally.iter().sum()
    }

    /// The columns with distinct values, one per set.
    #[must_use]
    pub fn distinct_columns(&self) -> Vec<usize> {
        self.distincts.iter().map(|s| s.column).collect()
    }

    /// The table of the distinct values of one set, with keys made by the caller, and the width of its values.
    pub(crate) fn table_of_values(&self, set: usize) -> (TableId, usize) {
        self.distincts[set].table()
    }

    /// Adds the rows of a batch to their groups: row `i` belongs to `records[i]` of table `groups`, whose values are
    /// [`record_width`](Self::record_width) bytes wide.
    pub fn update(&mut self, shard: &mut Shard, groups: TableId, records: &[RecordRef], batch: &DeltaBatch) -> Result<()> {
        self.index_groups(shard.point(groups, self.record_width()), records);
        self.apply(shard, groups, batch)
    }

    /// Numbers the groups of a batch, which are then [`touched`](Self::touched).
    pub(crate) fn index_groups(&mut self, table: &mut PointTable, records: &[RecordRef]) {
        self.group_indexes.clear();
        self.groups.clear();

        for record in records {
            let slot = table.value_mut(*record);
            let index = u32::from_le_bytes(array(slot, BATCH_INDEX_AT));
            if self.groups.get(index as usize) == Some(record) {
                self.group_indexes.push(index);
            } else {
                let index = self.groups.len() as u32;
                slot[BATCH_INDEX_AT..BATCH_INDEX_AT + 4].copy_from_slice(&index.to_le_bytes());
                self.groups.push(*record);
                self.group_indexes.push(index);
            }
        }
    }

    /// Like [`index_groups`](Self::index_groups) for distinct `records`, where row `i` belongs to `records[group_indexes[i]]`. Takes the contents of `group_indexes`.
    pub(crate) fn index_grouped(&mut self, table: &mut PointTable, records: &[RecordRef], group_indexes: &mut Vec<u32>) {
        self.index_groups(table, records);
        std::mem::swap(&mut self.group_indexes, group_indexes);
    }

    /// The groups of the batch, each once.
    pub(crate) fn touched(&self) -> &[RecordRef] {
        &self.groups
    }

    /// The second half of [`update`](Self::update).
    pub(crate) fn apply(&mut self, shard: &mut Shard, groups: TableId, batch: &DeltaBatch) -> Result<()> {
        let mut columns = Columns::new(&batch.rows);
        if self.has_sets() {
            self.number_groups(shard.point(groups, self.record_width()));
        }

        for set in 0..self.distincts.len() {
            let column = columns.array(self.distincts[set].column)?;
            let filters = self.filters_of(set, &mut columns)?;
            let set = &mut self.distincts[set];
            set.encode(&column, &filters, &self.row_ids)?;
            set.apply(shard, &self.group_indexes, self.groups.len(), &batch.weights);
        }

        self.sum_up(batch, &mut columns, self.groups.len(), Scope::All)?;
        for set in &mut self.multisets {
            let arrays: Vec<ArrayRef> = set.columns.iter().map(|(c, _)| columns.array(*c)).collect::<Result<_>>()?;
            let weights = weights_of(&self.resolved, &self.weights, &batch.weights, set.source);
            set.apply(shard, &arrays, &self.row_ids, &self.group_indexes, self.groups.len(), weights)?;
        }

        for set in &mut self.sketches {
            let weights = weights_of(&self.resolved, &self.weights, &batch.weights, set.source);
            set.apply(shard, &columns.array(set.column)?, &self.group_ids, &self.group_indexes, weights)?;
        }
        self.update_cursors(shard, groups, &batch.weights);

        for state in &mut self.states {
            let tally = match state.kind {
                StateKind::Entries(set) => &self.distincts[set].entry_tally,
                StateKind::NegativeValues(set) => &self.distincts[set].negative_tally,
                StateKind::NegativeRows(set) => &self.multisets[set].negative_tally,
                _ => continue,
            };
            if let Locals::Count(locals) = &mut state.locals {
                locals.clone_from(tally);
            }
        }

        self.place_best(shard, groups);
        self.merge_locals(shard, groups);
        Ok(())
    }

    fn update_cursors(&mut self, shard: &mut Shard, groups: TableId, weights: &Weights) {
        let table = (groups, self.record_width());
        for state in &self.states {
            if let StateKind::SetValue { set, part } = state.kind
                && part.has_cursor()
            {
                let set = &self.multisets[set];
                let weights = weights_of(&self.resolved, &self.weights, weights, set.source);
                let added = Added { set, weights, table, groups: &self.groups, group_indexes: &self.group_indexes };
                added.update_cursors(shard, part, state.at, &mut self.values);
            }
        }
    }

    /// Adds partial results to their groups: row `i`, with the columns of [`partial_fields`](Self::partial_fields), belongs to the group
    /// that [`index_groups`](Self::index_groups) was given for it.
    pub(crate) fn apply_partial(&mut self, shard: &mut Shard, groups: TableId, columns: &[ArrayRef]) -> Result<()> {
        let mut rest = columns;
        let count = self.groups.len();
        for state in &mut self.states {
            state.locals.reset(count);
            if let StateKind::Best { order, last } = state.kind {
                let candidates = rest[0].as_binary::<i32>();
                let keys = &mut self.orders[order].keys;
                keys.clear();
                for i in 0..candidates.len() {
                    keys.push(if candidates.is_null(i) { &[] } else { candidates.value(i) }, 0);
                }
                state.locals.add_best(&self.group_indexes, WeightSlice::Ones, keys, last);
                rest = &rest[1..];
                // Several states may share the order's keys, so store each state's rows before the next one overwrites the keys.
                Self::place_best_of(state, &self.orders, &mut self.values, shard, groups, self.width + self.extra, &self.groups);
            } else {
                rest = state.locals.add_partial(&state.kind, &self.group_indexes, rest);
            }
        }

        self.merge_locals(shard, groups);
        Ok(())
    }

    /// Accumulates a batch by the caller's groups: row `i` belongs to group `group_indexes[i]` of `count`.
    /// [`to_partial`](Self::to_partial) returns the result.
    pub(crate) fn sum_up_local(&mut self, batch: &DeltaBatch, group_indexes: &[u32], count: usize, scope: Scope) -> Result<()> {
        self.group_indexes.clear();
        self.group_indexes.extend_from_slice(group_indexes);
        self.sum_up(batch, &mut Columns::new(&batch.rows), count, scope)
    }

    /// Like [`sum_up_local`](Self::sum_up_local) for the values of one set, whose table is keyed by `keys`: the row's group and value.
    pub(crate) fn sum_up_distinct(
        &mut self,
        shard: &mut Shard,
        batch: &DeltaBatch,
        keys: &mut Keys,
        group_indexes: &[u32],
        count: usize,
        set: usize,
    ) -> Result<()> {
        let mut columns = Columns::new(&batch.rows);
        let filters = self.filters_of(set, &mut columns)?;
        self.distincts[set].encode_by(&filters, batch.num_rows(), keys);
        self.distincts[set].apply(shard, group_indexes, count, &batch.weights);
        self.group_indexes.clear();
        self.group_indexes.extend_from_slice(group_indexes);
        self.sum_up(batch, &mut columns, count, Scope::Distinct(set))
    }

    /// The rows of a batch that may add a new value to a set, ascending; `groups[i]` identifies row `i`'s group.
    pub(crate) fn select_unknown(&mut self, set: usize, batch: &DeltaBatch, groups: &[u64]) -> Result<&[u32]> {
        let mut columns = Columns::new(&batch.rows);
        let filters = self.filters_of(set, &mut columns)?;
        let column = columns.array(self.distincts[set].column)?;
        self.distincts[set].select_unknown(&column, &filters, groups)
    }

    /// The sums of the last batch as columns of [`partial_fields`](Self::partial_fields).
    pub(crate) fn to_partial(&self, count: usize) -> Vec<ArrayRef> {
        let mut out = Vec::new();
        for state in &self.states {
            let best = |row: u32| match state.kind {
                StateKind::Best { order, .. } => self.orders[order].keys.key(row as usize),
                _ => &[],
            };
            state.locals.to_partial(&state.kind, count, best, &mut out);
        }

        out
    }

    /// Whether the last batch added anything to group `local`.
    pub(crate) fn has_local(&self, local: usize) -> bool {
        self.states.iter().any(|s| s.kind.is_sent_as_partial() && !s.locals.is_identity(local))
    }

    fn filters_of(&self, set: usize, columns: &mut Columns<'_>) -> Result<Vec<Option<BooleanArray>>> {
        self.distincts[set].lanes.iter().map(|filter| filter.map(|column| columns.booleans(column)).transpose()).collect()
    }

    /// Gives each group of the batch its number.
    fn number_groups(&mut self, table: &mut PointTable) {
        self.group_ids.clear();
        for record in &self.groups {
            let mut id = u64::from_le_bytes(array(table.value(*record), ID_AT));
            if id == 0 {
                id = in_group(table.hash(*record), self.next_id);
                self.next_id += 1;
                table.value_mut(*record)[ID_AT..ID_AT + 8].copy_from_slice(&id.to_le_bytes());
            }
            self.group_ids.push(id);
        }

        self.row_ids.clear();
        self.row_ids.extend(self.group_indexes.iter().map(|index| self.group_ids[*index as usize]));
    }

    /// Accumulates the rows of a batch, grouped by `group_indexes`.
    fn sum_up(&mut self, batch: &DeltaBatch, columns: &mut Columns<'_>, count: usize, scope: Scope) -> Result<()> {
        if let (true, Weights::Signed(weights)) = (self.append_only, &batch.weights)
            && weights.iter().any(|w| *w < 0)
        {
            return Err(Diagnostic::new(Code::Internal, "an aggregate planned for append-only input received a retraction"));
        }

        self.resolve(batch, columns, scope)?;
        for order in &mut self.orders {
            let arrays: Vec<ArrayRef> = order.columns.iter().map(|(c, _)| columns.array(*c)).collect::<Result<_>>()?;
            order.codec.encode_unhashed(&arrays, batch.num_rows(), None, &mut order.keys)?;
        }

        for state in &mut self.states {
            state.locals.reset(count);
            if !scope.covers(&self.sources[state.source]) {
                continue;
            }

            let weights = weights_of(&self.resolved, &self.weights, &batch.weights, state.source);
            if let StateKind::Best { order, last } = state.kind {
                state.locals.add_best(&self.group_indexes, weights, &self.orders[order].keys, last);
                continue;
            }

            let view = match state.kind.view() {
                Some((column, view)) => Some(columns.numbers(column, view)?),
                None => None,
            };
            state.locals.add(&state.kind, &self.group_indexes, weights, view.as_ref());
        }

        Ok(())
    }

    /// Stores the batch's best rows in the slots whose current row they beat.
    fn place_best(&mut self, shard: &mut Shard, groups: TableId) {
        for state in &self.states {
            Self::place_best_of(state, &self.orders, &mut self.values, shard, groups, self.width + self.extra, &self.groups);
        }
    }

    fn place_best_of(
        state: &State,
        orders: &[Order],
        values: &mut Values,
        shard: &mut Shard,
        groups: TableId,
        record_width: usize,
        records: &[RecordRef],
    ) {
        let (StateKind::Best { order, last }, Locals::Row(rows)) = (&state.kind, &state.locals) else { return };
        let at = state.at;
        let keys = &orders[*order].keys;
        let mut handles: Vec<Handle> = Vec::with_capacity(records.len());
        let table = shard.point(groups, record_width);
        handles.extend(records.iter().map(|r| array::<HANDLE_BYTES>(table.value(*r), at)));

        let hashes: Vec<u64> = records.iter().map(|record| table.hash(*record)).collect();
        let table = shard.point(values.table, 0);
        for ((handle, row), hash) in handles.iter_mut().zip(rows).zip(hashes) {
            let Some(row) = row.checked_sub(1) else { continue };
            let candidate = keys.key(row as usize);
            let have = Values::bytes(table, handle);
            if have.is_empty() || if *last { candidate > have } else { candidate < have } {
                values.retire(table, handle);
                values.group_hash = Some(hash);
                *handle = values.store(table, candidate);
            }
        }

        let table = shard.point(groups, record_width);
        for (record, handle) in records.iter().zip(&handles) {
            table.value_mut(*record)[at..at + HANDLE_BYTES].copy_from_slice(handle);
        }
    }

    fn merge_locals(&mut self, shard: &mut Shard, groups: TableId) {
        let record_width = self.record_width();
        let table = shard.point(groups, record_width);

        // Sums that don't fit in their slot.
        let mut far: Vec<(usize, usize)> = Vec::new();
        for (local, record) in self.groups.iter().enumerate() {
            let slot = table.value_mut(*record);
            for (i, state) in self.states.iter().enumerate() {
                if !state.locals.merge_into(local, slot, state.at) {
                    far.push((i, local));
                }
            }
        }

        self.has_far |= !far.is_empty();
        let values = self.values.table;
        for (i, local) in far {
            let State { kind, at, locals, .. } = &self.states[i];
            let Some(of) = kind.exact_of() else { continue };
            let mut state: [u8; EXACT_BYTES] = array(shard.point(groups, record_width).value(self.groups[local]), *at);
            self.values.group_hash = Some(shard.point(groups, record_width).hash(self.groups[local]));
            locals.merge_far(local, &mut state, of, &mut self.values, shard.point(values, 0));
            shard.point(groups, record_width).value_mut(self.groups[local])[*at..*at + EXACT_BYTES].copy_from_slice(&state);
        }
    }

    /// Computes the weights of each source for a batch.
    fn resolve(&mut self, batch: &DeltaBatch, columns: &mut Columns<'_>, scope: Scope) -> Result<()> {
        let rows = batch.num_rows();
        self.resolved.clear();

        for (i, source) in self.sources.iter().enumerate() {
            if !scope.covers(source) {
                self.resolved.push(Resolved::Ones);
                continue;
            }

            let nulls = match source.present {
                Some(column) => columns.array(column)?.logical_nulls().filter(|n| n.null_count() > 0),
                None => None,
            };
            if source.filter.or(source.truth).or(source.frequency).is_none() && source.distinct.is_none() && nulls.is_none() {
                self.resolved.push(if matches!(batch.weights, Weights::Ones(_)) { Resolved::Ones } else { Resolved::Batch });
                continue;
            }

            let own = &mut self.weights[i];
            own.clear();
            match (source.distinct, &batch.weights) {
                (Some((set, lane)), _) => self.distincts[set].weights_of(lane, own),
                (None, Weights::Ones(_)) => own.resize(rows, 1),
                (None, Weights::Signed(w)) => own.extend_from_slice(w),
            }

            for column in source.filter.iter().chain(&source.truth) {
                let flags = columns.booleans(*column)?;
                let both = flags.nulls().map(|n| flags.values() & n.inner());
                let bits = both.as_ref().unwrap_or_else(|| flags.values());
                for (weight, bit) in own.iter_mut().zip(bits.iter()) {
                    *weight *= i64::from(bit);
                }
            }

            if let Some(column) = source.frequency {
                for (weight, frequency) in own.iter_mut().zip(columns.array(column)?.as_primitive::<Int32Type>()) {
                    *weight = weight.wrapping_mul(frequency.unwrap_or(0).max(0).into());
                }
            }

            if let Some(nulls) = nulls {
                for (weight, valid) in own.iter_mut().zip(nulls.iter()) {
                    *weight *= i64::from(valid);
                }
            }
            self.resolved.push(Resolved::Own);
        }

        Ok(())
    }

    /// Completes the slots of touched groups before they are evaluated. `Err` (TR-2006) when one of a group's row counts is
    /// negative.
    pub fn settle(&mut self, shard: &mut Shard, groups: TableId, records: &[RecordRef]) -> Result<()> {
        let table = shard.point(groups, self.record_width());
        let is_looked_at = |state: &&State| {
            use StateKind::{Count, Moments, NegativeRows, NegativeValues, SumFloat};
            matches!(state.kind, SumFloat(_) | Moments { .. } | Count | NegativeRows(_) | NegativeValues(_))
        };
        let looked_at: Vec<&State> = self.states.iter().filter(is_looked_at).collect();

        let mut rounded: Vec<(&State, RecordRef)> = Vec::new();
        for record in records {
            for state in &looked_at {
                let at = state.at;
                let slot = table.value(*record);
                match state.kind {
                    StateKind::SumFloat(_) | StateKind::Moments { .. } if is_rounded(&slot[at..]) => {
                        rounded.push((*state, *record))
                    }
                    StateKind::Count if i64::from_le_bytes(array(slot, at)) < 0 => return Err(below_zero()),
                    StateKind::NegativeRows(_) | StateKind::NegativeValues(_) if i64::from_le_bytes(array(slot, at)) != 0 => {
                        return Err(below_zero());
                    }
                    _ => {}
                }
            }
        }

        for (state, record) in rounded {
            self.values.group_hash = Some(shard.point(groups, self.width + self.extra).hash(record));
            let mut sum: [u8; EXACT_BYTES] = array(shard.point(groups, self.width + self.extra).value(record), state.at);
            let table = shard.point(self.values.table, 0);
            let values = &mut self.values;
            match state.kind {
                StateKind::Moments { of, .. } => Exact::<true>::settle(&mut sum, of, values, table),
                _ => Exact::<false>::settle(&mut sum, Numeric::Float, values, table),
            }
            let slot = shard.point(groups, self.width + self.extra).value_mut(record);
            slot[state.at..state.at + EXACT_BYTES].copy_from_slice(&sum);
        }

        let mut made = Vec::new();
        for state in &self.states {
            let at = state.at;
            match state.kind {
                StateKind::SetValue { set, part } => {
                    for record in records {
                        let table = shard.point(groups, self.width + self.extra);
                        self.values.group_hash = Some(table.hash(*record));
                        let slot = table.value(*record);
                        let id = u64::from_le_bytes(array(slot, ID_AT));
                        let old = array::<HANDLE_BYTES>(slot, at);
                        made.clear();

                        match part {
                            MultisetPart::First | MultisetPart::Last => {
                                self.multisets[set].end(shard, id, part == MultisetPart::Last, &mut made)
                            }
                            MultisetPart::All => self.multisets[set].all(shard, id, &mut made),
                            MultisetPart::Rank(_) | MultisetPart::Mode => {
                                let mut cursor = Cursor::read(&slot[at..]);
                                made.extend_from_slice(Values::bytes(shard.point(self.values.table, 0), &old));
                                let rows = shard.ordered(self.multisets[set].table);
                                match part {
                                    MultisetPart::Rank(rank) => cursor.seek_rank(rows, id, rank, &mut made),
                                    _ => cursor.seek_mode(rows, id, &mut made),
                                }
                                cursor.write(&mut shard.point(groups, self.width + self.extra).value_mut(*record)[at..]);
                            }
                        }

                        let table = shard.point(self.values.table, 0);
                        if Values::bytes(table, &old) != made {
                            self.values.retire(table, &old);
                            let handle = self.values.store(table, &made);
                            let slot = shard.point(groups, self.width + self.extra).value_mut(*record);
                            slot[at..at + HANDLE_BYTES].copy_from_slice(&handle);
                        }
                    }
                }
                StateKind::Estimate(set) => {
                    for record in records {
                        let slot = shard.point(groups, self.width + self.extra).value(*record);
                        let id = u64::from_le_bytes(array(slot, ID_AT));
                        let estimate = self.sketches[set].estimate(shard, id);
                        let slot = shard.point(groups, self.width + self.extra).value_mut(*record);
                        slot[at..at + 8].copy_from_slice(&estimate.to_le_bytes());
                    }
                }
                _ => {}
            }
        }

        Ok(())
    }

    /// Appends copies of slots to `out`.
    pub fn gather(&self, shard: &mut Shard, groups: TableId, records: &[RecordRef], out: &mut Vec<u8>) {
        let table = shard.point(groups, self.record_width());
        for record in records {
            out.extend_from_slice(&table.value(*record)[..self.width]);
        }
    }

    /// The results of concatenated slots, one column per call. A slot of zeros gives the results over no rows. A result that its
    /// type can't hold is NULL and listed in [`Evaluated::failures`].
    pub fn evaluate(&mut self, shard: &mut Shard, slots: &[u8]) -> Result<Evaluated> {
        self.evaluate_with(shard, slots, &Gaps::default())
    }

    /// Like [`evaluate`](Self::evaluate), for groups that may be older than some of the calls.
    pub(crate) fn evaluate_with(&mut self, shard: &mut Shard, slots: &[u8], gaps: &Gaps) -> Result<Evaluated> {
        let mut evaluated = Evaluated { columns: Vec::with_capacity(self.evaluations.len()), failures: Vec::new() };
        let values = shard.point(self.values.table, 0);
        for (call, (evaluation, output)) in self.evaluations.iter().enumerate() {
            let slots = gaps.apply(evaluation, slots, self.width);
            let mut column = evaluation.evaluate(&slots, self.width, values, call, &mut evaluated.failures)?;
            if column.data_type() != output {
                column = cast(&column, output)
                    .map_err(|e| Diagnostic::new(Code::Internal, format!("a result has the wrong type: {e}")))?;
            }
            evaluated.columns.push(column);
        }

        Ok(evaluated)
    }

    /// Adds slot `from[i]` to slot `into[i]`, both among concatenated slots from [`gather`](Self::gather); see
    /// [`can_merge`](Self::can_merge). The result owns its values: write it back to a record that is eventually
    /// [forgotten](Self::forget).
    pub fn merge_slots(&mut self, shard: &mut Shard, from: &[u8], into: &mut [u8]) {
        self.merge_groups(shard, from, into, &[]);
    }

    /// Like `merge_slots`, given each slot's group hash, so that long values are stored in their group's vnode.
    pub fn merge_groups(&mut self, shard: &mut Shard, from: &[u8], into: &mut [u8], hashes: &[u64]) {
        let values = shard.point(self.values.table, 0);
        for (group, (from, into)) in from.chunks_exact(self.width).zip(into.chunks_exact_mut(self.width)).enumerate() {
            self.values.group_hash = hashes.get(group).copied();
            for state in &self.states {
                let StateKind::Best { last, .. } = state.kind else {
                    state.kind.merge_slot(from, into, state.at, &mut self.values, values);
                    self.has_far |= state.kind.exact_of().is_some() && far_handle(&into[state.at..]).is_some();
                    continue;
                };

                let handles = state.at..state.at + HANDLE_BYTES;
                let candidate = Values::bytes(values, &from[handles.clone()]);
                let have = Values::bytes(values, &into[handles.clone()]);

                let better = have.is_empty() || if last { candidate > have } else { candidate < have };
                if !candidate.is_empty() && better {
                    let candidate = candidate.to_vec();
                    self.values.retire(values, &into[handles.clone()]);
                    into[handles].copy_from_slice(&self.values.store(values, &candidate));
                }
            }
        }
    }

    /// Whether groups hold anything outside their slots, so that whole tables of them can't be dropped without [`forget`](Self::forget).
    #[must_use]
    pub fn needs_forget(&self) -> bool {
        self.has_far || self.has_sets() || self.states.iter().any(|s| matches!(s.kind, StateKind::Best { .. }))
    }

    /// Frees what groups hold outside their slots. Call it before their records are removed, and when no copy of their slots is needed any
    /// more.
    pub fn forget(&mut self, shard: &mut Shard, groups: TableId, records: &[RecordRef]) {
        for record in records {
            let slot = shard.point(groups, self.width + self.extra).value(*record);
            let has_id = !(self.distincts.is_empty() && self.multisets.is_empty() && self.sketches.is_empty());
            let id = if has_id { u64::from_le_bytes(array(slot, ID_AT)) } else { 0 };

            let mut handles = Vec::new();
            let mut entries = Vec::new();
            for state in &self.states {
                handles.extend(state.handle(slot).map(|handle| array::<HANDLE_BYTES>(handle, 0)));
                if let StateKind::Entries(set) = state.kind {
                    entries.push((set, i64::from_le_bytes(array(slot, state.at))));
                }
            }

            let values = shard.point(self.values.table, 0);
            for handle in handles {
                Values::forget(values, &handle);
            }

            if id == 0 {
                continue;
            }

            for (set, entries) in entries {
                self.distincts[set].forget(id, entries);
            }

            for set in &self.multisets {
                set.forget(shard, id);
            }

            for set in &self.sketches {
                set.forget(shard, id);
            }
        }

        for set in &mut self.distincts {
            set.sweep(shard);
        }
    }

    /// Frees values that no slot uses any more. Call it at the end of an epoch, when copies of slots are no longer needed.
    pub fn release(&mut self, shard: &mut Shard) {
        self.values.release(shard.point(self.values.table, 0));
        for set in &mut self.distincts {
            set.sweep(shard);
        }
    }

    /// The partial-result columns that follow the group's keys, sent from the first phase to the second.
    #[must_use]
    pub fn partial_fields(&self) -> Vec<Field> {
        self.states.iter().enumerate().flat_map(|(i, s)| s.kind.partial_fields(i)).collect()
    }
}

/// The next group number, the next value number, and whether any sums are in the value table. Layout 1 saved only two numbers.
pub(super) fn saved_numbers(saved: &[u64]) -> Result<(u64, u64, bool)> {
    match *saved {
        [next_id, next_value] => Ok((next_id, next_value, false)),
        [next_id, next_value, has_far] => Ok((next_id, next_value, has_far != 0)),
        _ => Err(Diagnostic::new(Code::CheckpointMismatch, "the state saved in the checkpoint does not match this operator")),
    }
}

fn below_zero() -> Diagnostic {
    Diagnostic::new(Code::NegativeWeight, "more rows were retracted from a group than were inserted")
        .hint("the input deletes rows that it never inserted; check its source")
}

fn weights_of<'w>(resolved: &[Resolved], own: &'w [Vec<i64>], batch: &'w Weights, source: usize) -> WeightSlice<'w> {
    match (resolved[source], batch) {
        (Resolved::Own, _) => WeightSlice::Signed(&own[source]),
        (Resolved::Batch, Weights::Signed(w)) => WeightSlice::Signed(w),
        _ => WeightSlice::Ones,
    }
}
