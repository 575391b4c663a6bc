//! Aggregates a batch by key and slice before it is sent to the cores that own its keys.
//!
//! A partial row has the keys, the event time of one of its rows (if windows use it), and the partial results. Its weight is the number of its rows, so that
//! the receiver, which alone judges lateness, counts late rows exactly. No state is kept, and the plan doesn't change.
//!
//! For sessions a slice is at most a gap long, so its rows are in one session. Their first and last time stand for all of them.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, RecordBatch, TimestampMicrosecondArray, UInt32Array};
use arrow::compute::{max, min, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::aggregate::{WindowPlan, WindowSource};
use super::assign::{WindowTime, timestamps};
use super::spec::{WindowCursor, WindowSpec};
use crate::Combiner;
use crate::aggregate::aggregates::Scope;
use crate::aggregate::phases::Reduction;
use crate::aggregate::{AggregateCall, Aggregates, TableIds};
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::ids::{CoreId, NodeId};
use crate::key::{KeyCodec, KeyGroups, Keys};
use crate::session::SessionPlan;

/// The key in a schema's metadata that marks partial rows.
const PARTIAL: &str = "tiderace.partial";

/// Whether an aggregation's input comes from a [`WindowCombiner`].
pub(crate) fn is_partial(rows: &RecordBatch) -> bool {
    rows.schema_ref().metadata().contains_key(PARTIAL)
}

/// The first phase of an aggregation by window or session.
pub(crate) struct WindowCombiner {
    spec: WindowSpec,
    key_count: usize,
    /// `None` for processing time, which is the same for all rows of an epoch.
    time: Option<usize>,
    /// Set for sessions.
    gap_us: Option<i64>,
    aggregates: Aggregates,
    schema: SchemaRef,
    /// The keys, then the start of the slice.
    sliced_schema: SchemaRef,
    key_codec: KeyCodec,
    sliced_codec: KeyCodec,
    keys: Keys,
    groups: KeyGroups,
    reduction: Reduction,
}

impl WindowCombiner {
    /// `None` if the aggregation needs its rows as they are.
    pub(super) fn new(plan: &WindowPlan) -> Result<Option<Self>> {
        let WindowSource::Assign { time, spec } = plan.windows else { return Ok(None) };
        let time = if let WindowTime::Column(column) = time { Some(column) } else { None };
        if !plan.append_only || plan.late_rows {
            return Ok(None);
        }
        Self::with_slices(&plan.input, &plan.keys, &plan.calls, time, spec, None)
    }

    /// Like [`Self::new`], for sessions. A partial row has its first time, then its last.
    pub(crate) fn for_sessions(plan: &SessionPlan) -> Result<Option<Self>> {
        let (Some(calls), Ok(spec), false) = (&plan.calls, WindowSpec::tumble_us(plan.gap_us), plan.clock.emits_late) else {
            return Ok(None);
        };
        if plan.clock.column != plan.by.keys.len() {
            return Ok(None);
        }
        Self::with_slices(&plan.by.input, &plan.by.keys, calls, Some(plan.clock.column), spec, Some(plan.gap_us))
    }

    fn with_slices(
        input: &SchemaRef,
        key_columns: &[usize],
        calls: &[AggregateCall],
        time: Option<usize>,
        spec: WindowSpec,
        gap_us: Option<i64>,
    ) -> Result<Option<Self>> {
        let aggregates = Aggregates::new(calls, input, true, &mut TableIds::of(NodeId(0), CoreId(0)))?;
        let key_count = key_columns.len();

        // Partial rows are routed like raw ones, so their keys must be in the same columns.
        let has_keys_first = key_columns.iter().copied().eq(0..key_count);
        if !(has_keys_first && aggregates.can_merge() && aggregates.distinct_columns().is_empty()) {
            return Ok(None);
        }

        let keys = || input.fields()[..key_count].iter().map(|field| Field::clone(field));
        let times = time.into_iter().chain(gap_us.and(time)).map(|time| input.field(time).clone());
        let fields: Vec<Field> = keys().chain(times).chain(aggregates.partial_fields()).collect();
        let sliced = Arc::new(Schema::new(keys().chain([Field::new("slice", DataType::Int64, false)]).collect::<Vec<_>>()));

        Ok(Some(Self {
            spec,
            key_count,
            time,
            gap_us,
            aggregates,
            schema: Arc::new(Schema::new_with_metadata(fields, HashMap::from([(PARTIAL.to_owned(), String::new())]))),
            key_codec: KeyCodec::new(input, key_columns)?,
            sliced_codec: KeyCodec::new(&sliced, &(0..=key_count).collect::<Vec<_>>())?,
            sliced_schema: sliced,
            keys: Keys::default(),
            groups: KeyGroups::default(),
            reduction: Reduction::default(),
        }))
    }

    /// Groups the rows by key and slice. Returns `false` if a time is invalid: the receiver rejects that row.
    fn group(&mut self, rows: &RecordBatch) -> Result<bool> {
        let Some(time) = self.time else { return self.group_by_key(rows).map(|()| true) };
        let times = timestamps(rows, time)?;
        let mut cursor = WindowCursor::new(self.spec);
        let values = times.values();
        if times.null_count() > 0 || cursor.seek(values[0]).is_err() {
            return Ok(false);
        }

        let is_within =
            |gap_us: i64| max(times).zip(min(times)).is_some_and(|(last, first)| last.saturating_sub(first) <= gap_us);
        if self.gap_us.is_some_and(is_within) || values.iter().all(|ts_us| cursor.holds(*ts_us)) {
            return self.group_by_key(rows).map(|()| true);
        }

        let slice_of = |ts_us: &i64| cursor.seek(*ts_us).is_ok().then(|| cursor.slice().start_us);
        let Some(slices) = values.iter().map(slice_of).collect::<Option<Vec<i64>>>() else { return Ok(false) };

        let columns = rows.columns()[..self.key_count].iter().cloned().chain([Arc::new(Int64Array::from(slices)) as ArrayRef]);
        let sliced = RecordBatch::try_new(self.sliced_schema.clone(), columns.collect()).map_err(Diagnostic::internal)?;
        self.groups.find_of(&mut self.sliced_codec, &sliced, &mut self.keys)?;
        Ok(true)
    }

    /// The first and the last time of each group.
    fn bounds(&self, times: &TimestampMicrosecondArray) -> [ArrayRef; 2] {
        let count = self.groups.firsts.len();
        let mut firsts = vec![i64::MAX; count];
        let mut lasts = vec![i64::MIN; count];
        for (group, time) in self.groups.places.iter().map(|group| *group as usize).zip(times.values()) {
            firsts[group] = firsts[group].min(*time);
            lasts[group] = lasts[group].max(*time);
        }

        [firsts, lasts]
            .map(|bound| Arc::new(TimestampMicrosecondArray::from(bound).with_data_type(times.data_type().clone())) as _)
    }

    fn group_by_key(&mut self, rows: &RecordBatch) -> Result<()> {
        if self.key_count == 0 {
            self.groups.one(rows.num_rows());
        } else {
            self.groups.find_of(&mut self.key_codec, rows, &mut self.keys)?;
        }
        Ok(())
    }
}

impl Combiner for WindowCombiner {
    fn combine(&mut self, batch: &DeltaBatch) -> Result<Option<DeltaBatch>> {
        let rows = batch.num_rows();
        if rows < 2 || !matches!(batch.weights, Weights::Ones(_)) || !self.reduction.is_on() || !self.group(&batch.rows)? {
            return Ok(None);
        }

        let count = self.groups.firsts.len();
        self.reduction.observe(rows, count);
        if 2 * count > rows {
            return Ok(None);
        }

        self.aggregates.sum_up_local(batch, &self.groups.places, count, Scope::Plain)?;
        let firsts = UInt32Array::from(self.groups.firsts.clone());
        let kept = (0..self.key_count)
            .chain(self.time.filter(|_| self.gap_us.is_none()))
            .map(|column| take(batch.rows.column(column), &firsts, None));

        let mut columns = kept.collect::<Result<Vec<_>, _>>().map_err(Diagnostic::internal)?;
        if let Some(time) = self.gap_us.and(self.time) {
            columns.extend(self.bounds(timestamps(&batch.rows, time)?));
        }
        columns.extend(self.aggregates.to_partial(count));

        let mut weights = vec![0; count];
        for group in &self.groups.places {
            weights[*group as usize] += 1;
        }

        let partial = RecordBatch::try_new(self.schema.clone(), columns).map_err(Diagnostic::internal)?;
        Ok(Some(DeltaBatch::new(partial, Weights::from_vec(weights))))
    }
}
