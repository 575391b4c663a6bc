//! Weighted rows as an Arrow IPC stream of one packed batch, for links and spill files. Signed weights are an extra last column.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use arrow::error::ArrowError;
use arrow::ipc::MetadataVersion;
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};

use super::compact::compact;
use super::packing::{pack, unpack};
use crate::batch::{DeltaBatch, Weights, rows_bytes};

/// The alignment of the widest Arrow value, so that the reader can use buffers in place.
const ALIGNMENT: usize = 16;
/// Reserved per column for its schema and buffer descriptions.
const COLUMN_BYTES: usize = 256;

/// Whether the encoded batch has a column of weights; [`decode`] must be told.
pub(crate) fn has_weights(batch: &DeltaBatch) -> bool {
    matches!(batch.weights, Weights::Signed(_))
}

/// Appends `batch` to `out`.
pub(crate) fn encode(batch: &DeltaBatch, mut out: Vec<u8>) -> Result<Vec<u8>, ArrowError> {
    let rows = match &batch.weights {
        Weights::Ones(_) => batch.rows.clone(),
        Weights::Signed(weights) => with_weights(&batch.rows, Arc::new(Int64Array::new(weights.clone(), None)))?,
    };

    // IPC writes every buffer that a view column refers to.
    let rows = compact(pack(rows)?, 1)?;
    let bytes = rows_bytes(&rows);
    out.reserve_exact(bytes + bytes / 8 + (rows.num_columns() + 1) * COLUMN_BYTES);

    let options = IpcWriteOptions::try_new(ALIGNMENT, false, MetadataVersion::V5)?;
    let mut writer = StreamWriter::try_new_with_options(out, &rows.schema(), options)?;
    writer.write(&rows)?;
    writer.into_inner()
}

fn with_weights(rows: &RecordBatch, weights: ArrayRef) -> Result<RecordBatch, ArrowError> {
    let fields = rows.schema_ref().fields().iter().cloned().chain([Arc::new(Field::new("", DataType::Int64, false))]);
    let schema = Schema::new_with_metadata(fields.collect::<Vec<_>>(), rows.schema_ref().metadata().clone());
    RecordBatch::try_new(schema.into(), rows.columns().iter().cloned().chain([weights]).collect())
}

/// Decodes and validates a batch. Its text stays in `stream`.
pub(crate) fn decode(mut stream: Buffer, has_weights: bool) -> Result<DeltaBatch, String> {
    // Arrow panics on some invalid offsets. Its messages may quote values, so they are left out.
    let decoded = catch_unwind(AssertUnwindSafe(|| StreamDecoder::new().decode(&mut stream)?.map(unpack).transpose()));
    let Ok(Ok(Some(mut rows))) = decoded else { return Err("cannot decode its rows".to_owned()) };
    if !has_weights {
        return Ok(DeltaBatch::append(rows));
    }

    let last = rows.num_columns().checked_sub(1).map(|last| rows.remove_column(last));
    match last.as_ref().and_then(AsArray::as_primitive_opt::<Int64Type>) {
        Some(weights) if weights.null_count() == 0 && !weights.values().contains(&0) => {
            Ok(DeltaBatch::new(rows, Weights::Signed(weights.values().clone())))
        }
        _ => Err("its weights are invalid".to_owned()),
    }
}
