//! The result of a batch query, streamed batch by batch.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::common::DataFusionError;
use datafusion::execution::SendableRecordBatchStream;
use futures::StreamExt as _;

use super::reading::Reading;
use crate::diagnostics::{diagnose, external};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::operators::chain::classify;
use crate::time::Zone;

/// Result rows, computed as they are consumed.
pub struct Answer {
    // Must be dropped before the runtime that drives it.
    stream: SendableRecordBatchStream,
    runtime: tokio::runtime::Runtime,
    /// The first batch, computed early to detect errors.
    first: Option<RecordBatch>,
    schema: SchemaRef,
    zone: Zone,
    memory_bytes: usize,
    reading: Arc<Reading>,
    notes: Vec<String>,
    /// For the errors of expressions, if a join's key can fail.
    key_hint: Option<String>,
}

impl Answer {
    pub(crate) fn new(
        stream: SendableRecordBatchStream,
        runtime: tokio::runtime::Runtime,
        zone: Zone,
        memory_bytes: usize,
        reading: &Arc<Reading>,
        notes: Vec<String>,
        key_hint: Option<String>,
    ) -> Self {
        let schema = with_own_names(&stream.schema());
        Self { stream, runtime, first: None, schema, zone, memory_bytes, reading: reading.clone(), notes, key_hint }
    }

    /// Computes the first rows.
    pub(crate) fn begin(&mut self) -> Result<()> {
        self.first = self.compute()?;
        Ok(())
    }

    /// Its columns.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// The time zone in which instants are interpreted.
    #[must_use]
    pub fn zone(&self) -> Zone {
        self.zone
    }

    /// Notes for the user.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The next rows; `None` at the end.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        match self.first.take() {
            Some(batch) => Ok(Some(batch)),
            None => self.compute(),
        }
    }

    fn explained(&self, error: Diagnostic) -> Diagnostic {
        let is_of_expression = matches!(error.code, Code::InvalidCast | Code::Overflow | Code::DivisionByZero);
        match &self.key_hint {
            Some(hint) if is_of_expression && error.hint.is_none() => error.hint(hint.clone()),
            Some(_) | None => error,
        }
    }

    fn compute(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            if self.reading.is_stopped() {
                return Err(Reading::stopped());
            }

            let Self { stream, reading, runtime, .. } = self;
            // A long computation yields periodically, which is when cancellation is checked.
            let next = poll_fn(|context| match reading.is_stopped() {
                true => Poll::Ready(Some(Err(external(Reading::stopped())))),
                false => stream.poll_next_unpin(context),
            });
            let Some(batch) = runtime.block_on(next) else { return Ok(None) };

            let batch = batch.map_err(|error| self.explained(to_diagnostic(&error, self.memory_bytes)))?;
            if batch.num_rows() > 0 {
                let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
                let named = RecordBatch::try_new_with_options(self.schema.clone(), batch.columns().to_vec(), &options);
                return named.map(Some).map_err(|error| to_diagnostic(&error.into(), self.memory_bytes));
            }
        }
    }
}

/// Makes column names unique: the second `id` is `id_1`.
fn with_own_names(schema: &SchemaRef) -> SchemaRef {
    let mut names: Vec<String> = Vec::with_capacity(schema.fields().len());
    let mut fields: Vec<Arc<Field>> = Vec::with_capacity(names.capacity());
    for field in schema.fields() {
        let mut name = field.name().clone();
        let mut number = 1;
        while names.contains(&name) {
            name = format!("{}_{number}", field.name());
            number += 1;
        }
        fields.push(if name == *field.name() { field.clone() } else { Arc::new(field.as_ref().clone().with_name(&name)) });
        names.push(name);
    }

    Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()))
}

/// Translates an execution error into a diagnostic.
pub(crate) fn to_diagnostic(error: &DataFusionError, memory_bytes: usize) -> Diagnostic {
    if let DataFusionError::ResourcesExhausted(_) = error.find_root() {
        let message = format!("the query exceeded its memory limit of {} MiB", memory_bytes >> 20);
        return Diagnostic::new(Code::MemoryExceeded, message)
            .hint("raise the limit with --memory, put the larger table first in a join, or select fewer rows and columns");
    }

    let mut diagnostic = diagnose(error, Span { start: 0, end: 0 });
    if diagnostic.code == Code::Datafusion {
        // Errors that the planner doesn't recognize are row errors.
        (diagnostic.code, diagnostic.message) = classify(error);
    }

    Diagnostic { span: diagnostic.span.filter(|span| span.end > 0), ..diagnostic }
}
