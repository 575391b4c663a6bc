//! The rows of `CREATE TABLE … AS`, kept in memory for the session.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayData, RecordBatch};
use arrow::buffer::{Buffer, NullBuffer};
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;

use super::BatchSession;
use super::answer::to_diagnostic;
use super::reading::Reading;
use crate::error::Result;
use crate::parse::ast::CreateView;

#[derive(Debug)]
struct Stored {
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
    /// Counts the rows against the session's memory limit until the table is dropped.
    memory: MemoryReservation,
}

impl PartitionStream for Stored {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        Box::pin(RecordBatchStreamAdapter::new(
            self.schema.clone(),
            futures::stream::iter(self.batches.clone().into_iter().map(Ok)),
        ))
    }
}

impl BatchSession {
    /// Runs the query and stores its rows. If it fails, an existing table of that name is kept.
    pub(crate) fn store(&mut self, create: &CreateView, reading: &Arc<Reading>) -> Result<()> {
        if create.if_not_exists && self.catalog.key(&create.name)?.is_some() {
            return Ok(());
        }

        let limit = self.options.memory_bytes;
        let pool = self.environment.memory_pool.clone();
        let (rows, notes) = self.with_retries(&create.query.query, create.span, reading, |mut answer| {
            answer.begin()?;
            let memory = MemoryConsumer::new("table").register(&pool);
            let mut rows = Stored { schema: answer.schema().clone(), batches: Vec::new(), memory };
            let mut seen = HashSet::new();
            while let Some(batch) = answer.next_batch()? {
                let sizes = batch.columns().iter().map(|column| new_bytes(&column.to_data(), &mut seen));
                rows.memory.try_grow(sizes.sum()).map_err(|error| {
                    to_diagnostic(&error, limit)
                        .hint("CREATE TABLE … AS keeps its rows in memory; use CREATE VIEW, or write a file with -o")
                })?;
                rows.batches.push(batch);
            }

            Ok((rows, answer.notes().to_vec()))
        })?;

        let table =
            StreamingTable::try_new(rows.schema.clone(), vec![Arc::new(rows)]).map_err(|error| to_diagnostic(&error, limit))?;
        if let Some(name) = self.catalog.create_view(create, table.schema())? {
            self.forget(&name);
            self.stored.insert(name, Arc::new(table));
        }
        self.notes = notes;
        Ok(())
    }
}

/// The size of the buffers whose addresses aren't in `seen` yet. Batches may be slices of one large buffer.
fn new_bytes(data: &ArrayData, seen: &mut HashSet<usize>) -> usize {
    let buffers = data.buffers().iter().chain(data.nulls().map(NullBuffer::buffer));
    let own: usize = buffers.filter(|buffer| seen.insert(buffer.data_ptr().addr().get())).map(Buffer::capacity).sum();
    own + data.child_data().iter().map(|child| new_bytes(child, seen)).sum::<usize>()
}
