//! Replaces a table's source while the job is planned, so that a lookup join reads the case's rows and opens nothing.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::compute::{cast, concat_batches, filter_record_batch};
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use tiderace_engine::batch::Weights;
use tiderace_engine::connect::lookup::{LookupClient, LookupRef, LookupTable};
use tiderace_engine::connect::memory::{GivenRows, project};
use tiderace_engine::connect::{
    CheckpointListener, CoreInit, LookupSource, PlannedSource, SourceBatch, SourceCapabilities, SourceEvent, SourcePoll,
    SourceReader, SourceRef,
};
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::ids::SplitId;

/// Has the properties of the real source, so that the job gets the same plan, but holds the given rows.
#[derive(Debug)]
pub(super) struct StandIn {
    pub real: SourceRef,
    pub given: Vec<GivenRows>,
}

impl StandIn {
    /// The given rows in the source's schema. Columns that they lack, such as metadata, are NULL.
    fn rows(&self) -> Result<RecordBatch> {
        let schema = self.schema();
        let convert = |given: &GivenRows| {
            let rows = &given.rows.rows;
            let missing = schema.fields().iter().filter(|field| rows.column_by_name(field.name()).is_none());
            let nulls = |field: &FieldRef| new_null_array(field.data_type(), rows.num_rows());
            let columns = rows.columns().iter().cloned().chain(missing.clone().map(nulls)).collect();
            let fields: Vec<_> = rows.schema().fields().iter().chain(missing).cloned().collect();
            let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
            let all = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options);
            project::project(&all.map_err(Diagnostic::internal)?, &schema)
        };

        let batches = self.given.iter().map(convert).collect::<Result<Vec<_>>>()?;
        concat_batches(&schema, &batches).map_err(Diagnostic::internal)
    }
}

impl PlannedSource for StandIn {
    fn schema(&self) -> SchemaRef {
        self.real.planned().schema()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.ring = self.real.capabilities().ring;
        capabilities.is_bounded = self.real.capabilities().is_bounded;
        capabilities.is_append_only = self.real.capabilities().is_append_only;
        capabilities.time_digits = self.real.capabilities().time_digits;
        if self.real.capabilities().checkpoint_listener.is_some() {
            capabilities.checkpoint_listener = Some(self);
        }
        capabilities.lookups = Some(self);
    }

    fn open(&self, _init: CoreInit) -> Result<Box<dyn SourceReader>> {
        let rows = self.rows()?;
        let rejected = self.given.iter().flat_map(|given| given.rejected.clone()).collect();
        let weights = Weights::Ones(rows.num_rows());
        Ok(Box::new(AllRows(Some(SourceBatch { split: SplitId(0), rows, weights, rejected }))))
    }
}

impl CheckpointListener for StandIn {}

impl LookupSource for StandIn {
    fn lookup(&self, key: &[usize]) -> Result<Option<LookupRef>> {
        if self.real.capabilities().lookups.map_or(Ok(None), |source| source.lookup(key))?.is_none() {
            return Ok(None);
        }
        Ok(Some(Arc::new(KeyedRows { rows: self.rows()?, key: key.to_vec() })))
    }
}

struct AllRows(Option<SourceBatch>);

impl SourceReader for AllRows {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        out.extend(self.0.take().map(SourceEvent::Rows));
        Ok(SourcePoll::Finished)
    }
}

#[derive(Clone, Debug)]
struct KeyedRows {
    rows: RecordBatch,
    key: Vec<usize>,
}

impl KeyedRows {
    fn matching(&self, keys: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let own: Vec<ArrayRef> = self.key.iter().map(|column| self.rows.column(*column).clone()).collect();
        let keys = keys.columns().iter().zip(&own).map(|(key, own)| cast(key, own.data_type())).collect::<Result<Vec<_>, _>>()?;
        let converter = RowConverter::new(own.iter().map(|column| SortField::new(column.data_type().clone())).collect())?;
        let own = converter.convert_columns(&own)?;
        let keys = converter.convert_columns(&keys)?;
        let keys: HashSet<_> = keys.iter().collect();
        filter_record_batch(&self.rows, &own.iter().map(|row| Some(keys.contains(&row))).collect::<BooleanArray>())
    }
}

impl LookupTable for KeyedRows {
    fn connect(&self) -> Result<Box<dyn LookupClient>> {
        Ok(Box::new(self.clone()))
    }
}

impl LookupClient for KeyedRows {
    fn find(&mut self, keys: &RecordBatch) -> Result<RecordBatch> {
        self.matching(keys).map_err(Diagnostic::internal)
    }
}
