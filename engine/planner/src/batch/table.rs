//! Exposes a catalog table to DataFusion. A connector reads its rows while the query runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{Schema, SchemaRef};
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::DataFusionError;
use datafusion::datasource::TableType;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};

use super::merge::OrderedRows;
use super::reading::Reading;
use crate::bind::table::{connector_of, in_table};
use crate::catalog::{ColumnSource, TableDef};
use crate::connect::{Connector, Connectors, KnownInput, Options, ScanHints, SourceRef, TableSpec, table_options};
use crate::diagnostics::external;
use crate::error::record::{RefusedRecord, ended_by};
use crate::error::{Code, Diagnostic, Result};
use crate::settings::{LengthPolicy, OnError};

/// Rejects the parts of a table definition that a batch query can't honour.
pub(crate) fn check(def: &TableDef, lengths: LengthPolicy) -> Result<()> {
    let connector = connector_of(def)?;
    if connector.source.is_none() {
        let message = format!("cannot read `{}`: connector '{}' only supports writing", def.name, connector.name);
        return Err(Diagnostic::new(Code::InvalidArgument, message).at(def.span));
    }

    if crate::connect::connector(connector.name).is_none() {
        if def.options.connectors().connector(connector.name).and_then(Connector::describer).is_none() {
            let message = format!("connector '{}' is only supported in jobs", connector.name);
            return Err(Diagnostic::new(Code::UnknownConnector, message)
                .at(def.options.span("connector"))
                .hint("save the statements to a file and run: tiderace run job.sql"));
        }
        check_options(def)?;
    }

    let has_length = def.columns.iter().find(|column| column.length.is_some() || column.has_length_inside);
    if let Some(column) = has_length.filter(|_| lengths != LengthPolicy::Ignore) {
        let message = format!("column `{}` of `{}`: length limits are only enforced in jobs", column.field.name(), def.name);
        return Err(Diagnostic::new(Code::Unsupported, message)
            .at(column.span)
            .hint("use STRING or BYTES, or first SET 'table.exec.sink.type-length-enforcer' = 'ignore'"));
    }

    Ok(())
}

/// Rejects unknown options, and secrets, for which a batch query has no values.
pub(crate) fn check_options(def: &TableDef) -> Result<()> {
    let options = &def.options;
    if let Some((key, _)) = options.iter().find(|(key, _)| options.secret_name(key).is_some()) {
        return Err(options.invalid(key, "can be a SECRET only in a job").hint("run: tiderace run job.sql --secrets FOLDER"));
    }
    table_options::unknown_options(options).into_iter().next().map_or(Ok(()), |error| Err(in_table(error, &def.name, def.span)))
}

/// A queryable table.
#[derive(Debug)]
pub(crate) struct Table {
    name: String,
    /// Physical columns, then metadata columns.
    schema: SchemaRef,
    physical: usize,
    /// The metadata columns' keys.
    keys: Vec<String>,
    partitioned_by: Vec<usize>,
    connector: &'static str,
    connectors: Connectors,
    options: Vec<(String, String)>,
    settings: BTreeMap<String, String>,
    skips: bool,
    /// Set if the schema was inferred from the start of a file.
    found: Option<Found>,
    readers: usize,
    reading: Arc<Reading>,
}

/// A file sampled for schema inference.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// Its path.
    pub path: String,
    /// The FROM item that infers the schema from the whole file.
    pub looks_at_all: String,
    /// Whether a JSON key that the sample lacked is an error, because `*` would omit it.
    pub rejects_new_keys: bool,
}

impl Table {
    /// For the physical and metadata columns of `def`.
    pub fn new(def: &TableDef, on_error: &OnError, readers: usize, reading: &Arc<Reading>) -> Result<Self> {
        let connector = connector_of(def)?;
        let own = OnError::of_table(&def.options)?.map(|(policy, _)| policy);
        let skips = match own.as_ref().unwrap_or(on_error) {
            OnError::Fail => false,
            OnError::Skip => true,
            OnError::DeadLetter(_) => {
                return Err(Diagnostic::new(Code::Unsupported, format!("`{}`: dead_letter is only supported in jobs", def.name))
                    .hint("'on_error' = 'skip' counts invalid records and skips them"));
            }
        };

        let is_physical = |at: &usize| matches!(def.columns[*at].source, ColumnSource::Physical);
        let physical: Vec<usize> = (0..def.columns.len()).filter(is_physical).collect();
        let metadata = def.columns.iter().filter_map(|column| match &column.source {
            ColumnSource::Metadata { key, .. } => Some((column.field.clone(), key.clone())),
            _ => None,
        });
        let (fields, keys): (Vec<_>, Vec<_>) = metadata.unzip();
        let fields = physical.iter().map(|at| def.columns[*at].field.clone()).chain(fields);
        let keys_of = def.options.iter().map(|(key, _)| key.to_owned()).collect::<Vec<_>>();

        Ok(Self {
            name: def.name.clone(),
            schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())),
            keys,
            partitioned_by: def.partitioned_by.iter().filter_map(|at| physical.iter().position(|p| p == at)).collect(),
            physical: physical.len(),
            connector: connector.name,
            connectors: def.options.connectors().clone(),
            options: keys_of
                .into_iter()
                .map(|key| (def.options.text(&key).unwrap_or_default().to_owned(), key))
                .map(|(v, k)| (k, v))
                .collect(),
            settings: BTreeMap::new(),
            skips,
            found: None,
            readers,
            reading: reading.clone(),
        })
    }

    /// Records that the schema was inferred from the start of a file.
    pub fn found(self, found: Option<Found>) -> Self {
        Self { found, ..self }
    }

    /// Sets the defaults of its S3 options.
    pub fn with_settings(self, settings: &BTreeMap<String, String>) -> Self {
        Self { settings: settings.clone(), ..self }
    }

    /// The source of these columns.
    fn source(&self, columns: &[usize]) -> Result<SourceRef> {
        let make = self.connectors.require(self.connector)?.spec().source;
        let make = make.ok_or_else(|| Diagnostic::new(Code::Internal, format!("cannot query `{}`", self.name)))?;

        // A query for all columns must not silently omit a key that the sample lacked.
        let is_strict =
            !self.skips && columns.len() >= self.physical && self.found.as_ref().is_some_and(|found| found.rejects_new_keys);
        let strict = is_strict.then(|| ("json.fail-on-unknown-field".to_owned(), "true".to_owned()));
        let mut options = Options::new(self.options.iter().chain(&strict).map(|(key, value)| (key.clone(), value.clone(), None)));
        options.set_settings(&self.settings);

        let metadata = columns.iter().enumerate().filter(|(_, column)| **column >= self.physical);
        let source = make(&TableSpec {
            name: &self.name,
            schema: Arc::new(Schema::new(columns.iter().map(|at| self.schema.fields()[*at].clone()).collect::<Vec<_>>())),
            physical: Arc::new(Schema::new(self.schema.fields()[..self.physical].to_vec())),
            metadata: metadata.map(|(at, column)| (at, self.keys[*column - self.physical].clone())).collect(),
            primary_key: Vec::new(),
            partitioned_by: self.partitioned_by.clone(),
            options: &options,
        })?;

        if !source.capabilities().is_bounded {
            return Err(Diagnostic::new(Code::Unsupported, "its input is unbounded")
                .hint("bound it (set 'number-of-rows', or remove 'source.monitor-interval' or the streaming option), or run a job with tiderace run"));
        }

        if !source.capabilities().is_append_only {
            return Err(Diagnostic::new(Code::Unsupported, "it is a changelog, not a set of rows")
                .hint("apply the changes in a job: use CREATE MATERIALIZED VIEW and tiderace run job.sql --query"));
        }

        Ok(source)
    }
}

#[async_trait]
impl TableProvider for Table {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>, DataFusionError> {
        let hinted = |source: SourceRef| source.capabilities().pushdown?.with_hints(&ScanHints::default()).ok()?;
        let prunes = self.source(&[]).ok().and_then(hinted).is_some();
        let support = if prunes { TableProviderFilterPushDown::Inexact } else { TableProviderFilterPushDown::Unsupported };
        Ok(vec![support; filters.len()])
    }

    async fn scan(
        &self,
        _state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>, DataFusionError> {
        let all: Vec<usize> = (0..self.schema.fields().len()).collect();
        let columns = projection.unwrap_or(&all);
        let mut hints = ScanHints::default();
        hints.filter = filters.iter().cloned().reduce(Expr::and);

        let hinted = |source: &SourceRef| source.capabilities().pushdown.map_or(Ok(None), |source| source.with_hints(&hints));
        let source = self
            .source(columns)
            .and_then(|source| Ok(hinted(&source)?.unwrap_or(source)))
            .map_err(|error| external(in_table(error, &self.name, crate::error::Span { start: 0, end: 0 })))?;

        let schema = Arc::new(self.schema.project(columns)?);
        let scan = Scan {
            source,
            schema: schema.clone(),
            skips: self.skips,
            found: self.found.clone(),
            readers: self.readers,
            reading: self.reading.clone(),
        };
        Ok(Arc::new(StreamingTableExec::try_new(schema, vec![Arc::new(scan)], None, [], false, limit)?))
    }
}

/// One pass over a table.
#[derive(Debug)]
struct Scan {
    source: SourceRef,
    schema: SchemaRef,
    skips: bool,
    found: Option<Found>,
    readers: usize,
    reading: Arc<Reading>,
}

impl PartitionStream for Scan {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        if let Some(bytes) = self.source.capabilities().known_input.and_then(KnownInput::bytes_hint) {
            self.reading.expect(bytes);
        }

        let rows = OrderedRows::start(&self.source, self.readers, &self.reading);
        let schema = self.schema.clone();
        let skips = self.skips;
        let found = self.found.clone();
        let reading = self.reading.clone();
        let checked = move |batch: Result<crate::connect::SourceBatch>| -> Result<RecordBatch, DataFusionError> {
            let batch = batch.map_err(external)?;
            if let Some(bad) = batch.rejected.first().filter(|_| !skips) {
                return Err(external(refused(bad, found.as_ref(), &reading)));
            }
            reading.leave_out(&batch.rejected);
            Ok(batch.rows.with_schema(schema.clone())?)
        };

        let rows_max = context.session_config().batch_size();
        let pieces = move |batch: Result<RecordBatch, DataFusionError>| match batch {
            Ok(batch) if batch.num_rows() > rows_max && batch.num_columns() > 0 => split(&batch, rows_max),
            other => vec![other],
        };
        let batches: Box<dyn Iterator<Item = Result<RecordBatch, DataFusionError>> + Send> = match rows {
            Ok(rows) => Box::new(rows.map(checked).flat_map(pieces)),
            Err(error) => Box::new(std::iter::once(Err(external(error)))),
        };
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), futures::stream::iter(batches)))
    }
}

/// Splits a batch into pieces that own their buffers. A sort would otherwise split it itself, count the shared text once per
/// piece, and have no memory left to spill with.
fn split(batch: &RecordBatch, rows_max: usize) -> Vec<Result<RecordBatch, DataFusionError>> {
    let rows = batch.num_rows();
    let step = rows.div_ceil(rows.div_ceil(rows_max));
    let compact =
        |column: &ArrayRef| column.as_string_view_opt().map_or_else(|| column.clone(), |texts| Arc::new(texts.gc()) as ArrayRef);
    let piece = |from: usize| {
        let taken = take_record_batch(batch, &UInt32Array::from_iter_values(from as u32..rows.min(from + step) as u32))?;
        Ok(RecordBatch::try_new(batch.schema(), taken.columns().iter().map(compact).collect())?)
    };
    (0..rows).step_by(step).map(piece).collect()
}

/// The error for a bad record. The user running the query may see the record.
fn refused(bad: &crate::connect::Rejected, found: Option<&Found>, reading: &Reading) -> Diagnostic {
    let mut error = RefusedRecord::new(bad.clone()).told_with(ended_by(bad));
    let hint = match bad.code {
        Code::RecordTooLong => {
            "raise the limit: max_line_size = '256 MiB' in read_csv or read_json, or the table's 'max-record-size'"
        }
        Code::CorruptFile => "replace the file, or SET 'on_error' = 'skip' to skip all of its unreadable rows",
        _ => "fix the record, or SET 'on_error' = 'skip' to skip and count such records",
    };
    error.hint = error.hint.map(|_| hint.to_owned());

    let is_misjudged = matches!(bad.code, Code::FieldType | Code::FieldRange | Code::BadUtf8 | Code::ExtraField);
    if let Some(found) = found.filter(|_| is_misjudged) {
        reading.misjudge(&found.path);
        let again = &found.looks_at_all;
        error.hint = Some(format!("the columns were inferred from the start of the file; to scan all of it, use FROM {again}"));
    }

    error
}
