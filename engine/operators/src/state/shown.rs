//! Stored rows as people read them.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema};

use crate::batch::DeltaBatch;
use crate::error::{Diagnostic, Result};

/// The column that says how many equal rows a stored row stands for.
pub(crate) const COPIES: &str = "copies";

/// The columns `keys`, then the others, then the weights as [`COPIES`].
pub(crate) fn shown(batch: &DeltaBatch, keys: &[usize]) -> Result<RecordBatch> {
    let mut order: Vec<usize> = Vec::new();
    for column in keys.iter().copied().chain(0..batch.rows.num_columns()) {
        if !order.contains(&column) {
            order.push(column);
        }
    }

    let schema = batch.rows.schema_ref();
    let columns = order.iter().map(|at| (schema.field(*at).name().as_str(), batch.rows.column(*at).clone()));
    let copies: ArrayRef = Arc::new(Int64Array::from_iter_values((0..batch.num_rows()).map(|row| batch.weights.get(row))));
    named(columns.chain([(COPIES, copies)]), batch.num_rows())
}

/// A batch of these columns, all nullable.
pub(crate) fn named<'n>(columns: impl IntoIterator<Item = (&'n str, ArrayRef)>, rows: usize) -> Result<RecordBatch> {
    let (fields, columns): (Vec<Field>, Vec<ArrayRef>) =
        columns.into_iter().map(|(name, column)| (Field::new(name, column.data_type().clone(), true), column)).unzip();
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options).map_err(Diagnostic::internal)
}
