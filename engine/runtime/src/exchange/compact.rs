//! Frees the text that a batch holds but doesn't use. `filter` and `take` of a view column keep all of its buffers.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, GenericByteViewArray, RecordBatch, RecordBatchOptions, make_array};
use arrow::datatypes::{ByteViewType, DataType};
use arrow::error::ArrowError;

use crate::error::{Code, Diagnostic, Result};

/// A batch that waits in a queue holds at most this many times the text that it is charged for. Up to this many cores, the even
/// pieces of an exchange are not copied.
const QUEUED_WASTE_MAX: usize = 4;

/// Prepares a batch for waiting in a queue, which charges only the text that it refers to.
pub(crate) fn for_queue(rows: RecordBatch) -> Result<RecordBatch> {
    compact(rows, QUEUED_WASTE_MAX).map_err(|error| Diagnostic::new(Code::Internal, format!("cannot compact rows: {error}")))
}

/// Copies the text of each view column, nested ones too, whose buffers are more than `waste_max` times as large.
pub(crate) fn compact(rows: RecordBatch, waste_max: usize) -> Result<RecordBatch, ArrowError> {
    match compact_all(rows.columns(), waste_max)? {
        None => Ok(rows),
        Some(columns) => RecordBatch::try_new_with_options(
            rows.schema(),
            columns,
            &RecordBatchOptions::new().with_row_count(Some(rows.num_rows())),
        ),
    }
}

/// `None` if no column changes.
fn compact_all(columns: &[ArrayRef], waste_max: usize) -> Result<Option<Vec<ArrayRef>>, ArrowError> {
    let mut changed: Option<Vec<ArrayRef>> = None;
    for (at, column) in columns.iter().enumerate() {
        if let Some(compacted) = compact_column(column, waste_max)? {
            changed.get_or_insert_with(|| columns.to_vec())[at] = compacted;
        }
    }
    Ok(changed)
}

fn compact_column(column: &ArrayRef, waste_max: usize) -> Result<Option<ArrayRef>, ArrowError> {
    match column.data_type() {
        DataType::Utf8View => Ok(compact_views(column.as_string_view(), waste_max)),
        DataType::BinaryView => Ok(compact_views(column.as_binary_view(), waste_max)),
        nested if nested.is_nested() => {
            let data = column.to_data();
            let children: Vec<ArrayRef> = data.child_data().iter().cloned().map(make_array).collect();
            let Some(children) = compact_all(&children, waste_max)? else { return Ok(None) };
            let children = children.iter().map(Array::to_data).collect();
            Ok(Some(make_array(data.into_builder().child_data(children).build()?)))
        }
        _ => Ok(None),
    }
}

fn compact_views<T: ByteViewType>(views: &GenericByteViewArray<T>, waste_max: usize) -> Option<ArrayRef> {
    let held: usize = views.data_buffers().iter().map(arrow::buffer::Buffer::len).sum();
    (held > 0 && held > views.total_buffer_bytes_used() * waste_max).then(|| Arc::new(views.gc()) as ArrayRef)
}
