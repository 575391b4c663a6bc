//! Takes columns and times from the rows of a source.

use arrow::array::{Array, AsArray, RecordBatch, RecordBatchOptions, TimestampMicrosecondArray, new_null_array};
use arrow::datatypes::{FieldRef, SchemaRef};

use crate::connect::composite::TimeExprs;
use crate::error::{Diagnostic, Result};

/// The columns of `schema`, by name. Those that the rows lack are NULL.
pub fn project(rows: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let nulls = |field: &FieldRef| new_null_array(field.data_type(), rows.num_rows());
    let columns = schema.fields().iter().map(|field| rows.column_by_name(field.name()).cloned().unwrap_or_else(|| nulls(field)));
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    RecordBatch::try_new_with_options(schema.clone(), columns.collect(), &options).map_err(Diagnostic::internal)
}

/// The event time of each row; NULL where its expression fails.
pub fn event_times(exprs: &TimeExprs, rows: &RecordBatch) -> Result<TimestampMicrosecondArray> {
    evaluate(exprs, rows, false)
}

/// The watermark of each row, likewise.
pub fn watermarks(exprs: &TimeExprs, rows: &RecordBatch) -> Result<TimestampMicrosecondArray> {
    evaluate(exprs, rows, true)
}

fn evaluate(exprs: &TimeExprs, rows: &RecordBatch, is_watermark: bool) -> Result<TimestampMicrosecondArray> {
    let expr = if is_watermark { &exprs.watermark } else { &exprs.time };
    let count = rows.num_rows();
    match expr.evaluate(&project(rows, &exprs.inputs)?).and_then(|value| value.into_array(count)) {
        Ok(times) => times
            .as_primitive_opt()
            .cloned()
            .ok_or_else(|| Diagnostic::internal(format!("expected a TIMESTAMP in microseconds, found {}", times.data_type()))),
        Err(_) if count <= 1 => Ok(TimestampMicrosecondArray::new_null(count)),
        Err(_) => {
            let first = evaluate(exprs, &rows.slice(0, count / 2), is_watermark)?;
            let second = evaluate(exprs, &rows.slice(count / 2, count - count / 2), is_watermark)?;
            Ok(first.iter().chain(&second).collect())
        }
    }
}
