//! Aggregates a batch by key and slice before it is sent to the cores that own its keys.
//!
//! A partial row has the keys, the time of one of its rows, and the partial results. Its weight is the number of its rows, so that
//! the receiver, which alone judges lateness, counts late rows exactly. No state is kept, and the plan doesn't change.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::aggregate::{WindowPlan, WindowSource};
use super::assign::{WindowTime, timestamps};
use super::spec::{WindowCursor, WindowSpec};
use crate::Combiner;
use crate::aggregate::aggregates::Scope;
use crate::aggregate::phases::Reduction;
use crate::aggregate::{Aggregates, TableIds};
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::ids::{CoreId, NodeId};
use crate::key::{KeyCodec, KeyGroups, Keys};

/// The key in a schema's metadata that marks partial rows.
const PARTIAL: &str = "tiderace.partial";

/// Whether a window aggregation's input comes from a [`WindowCombiner`].
pub(super) fn is_partial(rows: &RecordBatch) -> bool {
    rows.schema_ref().metadata().contains_key(PARTIAL)
}

/// The first phase of a window aggregation.
pub(super) struct WindowCombiner {
    spec: WindowSpec,
    key_count: usize,
    time: usize,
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
        let WindowSource::Assign { time: WindowTime::Column(time), spec } = plan.windows else { return Ok(None) };
        let aggregates = Aggregates::new(&plan.calls, &plan.input, plan.append_only, &mut TableIds::of(NodeId(0), CoreId(0)))?;
        let key_count = plan.keys.len();
        // Partial rows are routed like raw ones, so their keys must be in the same columns.
        let has_keys_first = plan.keys.iter().copied().eq(0..key_count);
        let merges = aggregates.can_merge() && aggregates.distinct_columns().is_empty();
        if !(plan.append_only && !plan.late_rows && has_keys_first && merges) {
            return Ok(None);
        }
        let keys = || plan.input.fields()[..key_count].iter().map(|field| Field::clone(field));
        let fields: Vec<Field> = keys().chain([plan.input.field(time).clone()]).chain(aggregates.partial_fields()).collect();
        let sliced = Arc::new(Schema::new(keys().chain([Field::new("slice", DataType::Int64, false)]).collect::<Vec<_>>()));
        Ok(Some(Self {
            spec,
            key_count,
            time,
            aggregates,
            schema: Arc::new(Schema::new_with_metadata(fields, HashMap::from([(PARTIAL.to_owned(), String::new())]))),
            key_codec: KeyCodec::new(&plan.input, &plan.keys)?,
            sliced_codec: KeyCodec::new(&sliced, &(0..=key_count).collect::<Vec<_>>())?,
            sliced_schema: sliced,
            keys: Keys::default(),
            groups: KeyGroups::default(),
            reduction: Reduction::default(),
        }))
    }

    /// Groups the rows by key and slice. Returns `false` if a time is invalid: the receiver rejects that row.
    fn group(&mut self, rows: &RecordBatch) -> Result<bool> {
        let times = timestamps(rows, self.time)?;
        let (mut cursor, values) = (WindowCursor::new(self.spec), times.values());
        if times.null_count() > 0 || cursor.seek(values[0]).is_err() {
            return Ok(false);
        }
        if values.iter().all(|ts_us| cursor.holds(*ts_us)) {
            if self.key_count == 0 {
                self.groups.one(rows.num_rows());
            } else {
                self.groups.find_of(&mut self.key_codec, rows, &mut self.keys)?;
            }
            return Ok(true);
        }
        let slice_of = |ts_us: &i64| cursor.seek(*ts_us).is_ok().then(|| cursor.slice().start_us);
        let Some(slices) = values.iter().map(slice_of).collect::<Option<Vec<i64>>>() else { return Ok(false) };
        let columns = rows.columns()[..self.key_count].iter().cloned().chain([Arc::new(Int64Array::from(slices)) as ArrayRef]);
        let sliced = RecordBatch::try_new(self.sliced_schema.clone(), columns.collect()).map_err(Diagnostic::internal)?;
        self.groups.find_of(&mut self.sliced_codec, &sliced, &mut self.keys)?;
        Ok(true)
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
        let kept = (0..self.key_count).chain([self.time]).map(|column| take(batch.rows.column(column), &firsts, None));
        let mut columns = kept.collect::<Result<Vec<_>, _>>().map_err(Diagnostic::internal)?;
        columns.extend(self.aggregates.to_partial(count));
        let mut weights = vec![0; count];
        self.groups.places.iter().for_each(|group| weights[*group as usize] += 1);
        let partial = RecordBatch::try_new(self.schema.clone(), columns).map_err(Diagnostic::internal)?;
        Ok(Some(DeltaBatch::new(partial, Weights::from_vec(weights))))
    }
}
