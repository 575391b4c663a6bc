//! Arrow batches as Flight's messages.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::buffer::Buffer;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use arrow::ipc::convert::fb_to_schema;
use arrow::ipc::reader::read_record_batch;
use arrow::ipc::root_as_message;
use arrow::ipc::writer::{DictionaryTracker, EncodedData, IpcDataGenerator, IpcWriteOptions, write_message};
use bytes::Bytes;
use tiderace_base::error::{Code, Diagnostic, Result};

use crate::messages::{Data, malformed};

/// Without views and dictionaries, which not all clients read.
pub(crate) fn portable(fields: &[FieldRef]) -> SchemaRef {
    Arc::new(Schema::new(Vec::from_iter(fields.iter().map(portable_field))))
}

fn portable_field(field: &FieldRef) -> FieldRef {
    let with_type = |data_type| Arc::new(field.as_ref().clone().with_data_type(data_type));
    match field.data_type() {
        DataType::Utf8View => with_type(DataType::Utf8),
        DataType::BinaryView => with_type(DataType::Binary),
        DataType::Dictionary(_, values) => portable_field(&with_type(values.as_ref().clone())),
        DataType::List(item) => with_type(DataType::List(portable_field(item))),
        DataType::Map(entries, is_sorted) => with_type(DataType::Map(portable_field(entries), *is_sorted)),
        DataType::Struct(fields) => with_type(DataType::Struct(fields.iter().map(portable_field).collect())),
        _ => field.clone(),
    }
}

/// Casts the columns to the types of `schema`.
pub(crate) fn conform(schema: &SchemaRef, columns: &[ArrayRef], rows: usize) -> Result<RecordBatch> {
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let columns = columns.iter().zip(schema.fields()).map(|(column, field)| {
        cast_with_options(column, field.data_type(), &strict)
            .map_err(|error| Diagnostic::new(Code::InvalidCast, format!("column `{}`: {error}", field.name())))
    });
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns.collect::<Result<_>>()?, &options)
        .map_err(|error| Diagnostic::new(Code::InvalidCast, error.to_string()))
}

fn encoded_schema(schema: &Schema) -> EncodedData {
    IpcDataGenerator::default().schema_to_bytes_with_dictionary_tracker(
        schema,
        &mut DictionaryTracker::new(false),
        &IpcWriteOptions::default(),
    )
}

/// As a field of a message.
pub(crate) fn schema_bytes(schema: &Schema) -> Result<Bytes> {
    let mut bytes = Vec::new();
    write_message(&mut bytes, encoded_schema(schema), &IpcWriteOptions::default()).map_err(Diagnostic::internal)?;
    Ok(bytes.into())
}

/// As the first message of a stream.
pub(crate) fn schema_data(schema: &Schema) -> Data {
    Data { header: encoded_schema(schema).ipc_message.into(), ..Data::default() }
}

pub(crate) fn batch_data(batch: &RecordBatch) -> Result<Data> {
    let encoded = IpcDataGenerator::default().encode(
        batch,
        &mut DictionaryTracker::new(false),
        &IpcWriteOptions::default(),
        &mut Default::default(),
    );
    let (_, EncodedData { ipc_message, arrow_data }) = encoded.map_err(Diagnostic::internal)?;
    Ok(Data { header: ipc_message.into(), body: arrow_data.into(), ..Data::default() })
}

/// Arrow panics on some invalid messages.
fn guarded<T>(read: impl FnOnce() -> T) -> Result<T> {
    catch_unwind(AssertUnwindSafe(read)).map_err(|_| malformed("its Arrow data is damaged"))
}

pub(crate) fn read_schema(data: &Data) -> Result<SchemaRef> {
    let schema =
        root_as_message(&data.header).map_err(malformed)?.header_as_schema().ok_or_else(|| malformed("expected a schema"))?;
    guarded(|| Arc::new(fb_to_schema(schema)))
}

/// Compressed batches are refused, as their size is unknown.
pub(crate) fn read_batch(data: &Data, schema: &SchemaRef, values_max: i64) -> Result<RecordBatch> {
    let message = root_as_message(&data.header).map_err(malformed)?;
    let batch = message.header_as_record_batch().filter(|batch| batch.compression().is_none());
    let batch = batch.ok_or_else(|| malformed("expected a batch without dictionaries or compression"))?;
    let counts = batch
        .nodes()
        .into_iter()
        .flatten()
        .map(arrow::ipc::FieldNode::length)
        .chain(batch.variadicBufferCounts().into_iter().flatten());

    if counts.map(i64::saturating_abs).fold(0, i64::saturating_add) > values_max {
        return Err(Diagnostic::new(Code::ClientLimit, format!("a batch has more than {values_max} values")).hint("send fewer"));
    }

    let body = Buffer::from_slice_ref(&data.body);
    guarded(|| read_record_batch(&body, batch, schema.clone(), &HashMap::new(), None, &message.version()))?.map_err(malformed)
}
