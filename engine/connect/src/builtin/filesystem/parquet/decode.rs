//! Converts a file's rows to a table's columns, and rejects those that don't fit.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::compute::filter;
use arrow::datatypes::{Field, SchemaRef};

use super::convert::{Slot, convert};
use crate::batch::Weights;
use crate::connect::Rejected;
use crate::error::{Code, Diagnostic};
use crate::format::Decoded;
use crate::format::cells::row_json;
use crate::format::columns::sql_type;

/// `indexes`: where `batch` has each column of `schema`. `lines`: each row's number in the file `origin`, from 1.
pub fn decode(
    batch: &RecordBatch,
    indexes: &[Option<usize>],
    schema: &SchemaRef,
    origin: &str,
    lines: Vec<i64>,
) -> Result<Decoded, Diagnostic> {
    let rows = batch.num_rows();
    let mut bad: Vec<Option<(Code, String)>> = Vec::new();
    let mut columns: Vec<ArrayRef> = Vec::with_capacity(indexes.len());
    for (field, index) in schema.fields().iter().zip(indexes) {
        let Some(index) = index else {
            columns.push(new_null_array(field.data_type(), rows));
            continue;
        };

        let (column, slots) = convert(batch.column(*index), field)
            .map_err(|e| Diagnostic::internal(format!("file '{origin}', column '{}': {e}", field.name())))?;
        columns.push(column);
        let Some(slots) = slots else { continue };

        bad.resize(rows, None);
        for (bad, slot) in bad.iter_mut().zip(slots).filter(|(bad, _)| bad.is_none()) {
            *bad = why(field, slot);
        }
    }

    let (columns, lines, rejected, rows) = if bad.is_empty() {
        (columns, lines, Vec::new(), rows)
    } else {
        let alive: BooleanArray = bad.iter().map(Option::is_none).collect::<Vec<_>>().into();
        let names = batch.schema();
        let raw = |row| {
            let columns = names.fields().iter().map(AsRef::as_ref).zip(batch.columns());
            row_json(columns, row, Rejected::RAW_BYTES_MAX)
        };
        let rejected = bad.iter().enumerate().filter_map(|(row, bad)| {
            let (code, message) = bad.clone()?;
            let position = Some(lines[row] as u64);
            Some(Rejected { code, message, origin: origin.to_owned(), position, raw: raw(row) })
        });

        let rejected: Vec<_> = rejected.collect();
        let kept = columns.iter().map(|c| filter(c, &alive)).collect::<std::result::Result<Vec<_>, _>>();
        let kept = kept.map_err(|e| Diagnostic::internal(format!("file '{origin}': {e}")))?;
        let lines = lines.into_iter().zip(&bad).filter(|(_, bad)| bad.is_none()).map(|(line, _)| line).collect();
        let rows = rows - rejected.len();
        (kept, lines, rejected, rows)
    };

    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    let rows = RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)
        .map_err(|e| Diagnostic::internal(format!("file '{origin}': {e}")))?;
    Ok(Decoded { weights: Weights::Ones(rows.num_rows()), rows, lines, rejected })
}

/// The reason to reject a row with this outcome, if any.
fn why(field: &Field, slot: Slot) -> Option<(Code, String)> {
    let name = field.name();
    match slot {
        Slot::Whole => None,
        Slot::OutOfRange => Some((Code::FieldRange, format!("value of column '{name}' does not fit {}", sql_type(field)))),
        Slot::Missing => Some((Code::MissingField, format!("column '{name}' is NULL, but declared NOT NULL"))),
    }
}
