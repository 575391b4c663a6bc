//! Batches of an epoch, gathered so that a partition is read and written once for many rows.

use arrow::compute::concat_batches;

use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};

/// The memory limit for buffered batches.
const BYTES_MAX: usize = 4 << 20;

/// Buffered batches. They aren't state: the operator consumes them by the next mark.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    batches: Vec<DeltaBatch>,
    rows: usize,
    bytes: usize,
}

impl Gathered {
    pub(crate) fn push(&mut self, batch: DeltaBatch) {
        if batch.num_rows() > 0 {
            self.rows += batch.num_rows();
            self.bytes += batch.charged_bytes();
            self.batches.push(batch);
        }
    }

    /// Takes all rows in arrival order, if there are at least `rows` or the buffer is full.
    pub(crate) fn take(&mut self, rows: usize) -> Result<Option<DeltaBatch>> {
        if self.rows < rows && self.bytes < BYTES_MAX {
            return Ok(None);
        }

        let Self { mut batches, rows, .. } = std::mem::take(self);
        if batches.len() <= 1 {
            return Ok(batches.pop());
        }

        let weights = if batches.iter().all(|batch| matches!(batch.weights, Weights::Ones(_))) {
            Weights::Ones(rows)
        } else {
            Weights::from_vec(batches.iter().flat_map(|batch| (0..batch.num_rows()).map(|row| batch.weights.get(row))).collect())
        };

        let rows = concat_batches(batches[0].rows.schema_ref(), batches.iter().map(|batch| &batch.rows))
            .map_err(Diagnostic::internal)?;
        Ok(Some(DeltaBatch::new(rows, weights)))
    }
}
