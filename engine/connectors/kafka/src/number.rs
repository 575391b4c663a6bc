//! The format `raw` for a column of integers or floats: big endian, as Kafka's own serializers write keys.

use std::sync::Arc;

use arrow::array::{Array, ArrayData, RecordBatch, RecordBatchOptions, make_array};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use tiderace_base::batch::Weights;

use crate::connect::{Rejected, RowKind};
use crate::error::{Code, Result};
use crate::format::Decoded;
use crate::format::records::{Decoders, Encoders, RecordDecoder, RecordEncoder, RecordFormat, RecordTable, Records};
use crate::internal;

/// `format`, or this one in place of `raw` if the only column is a number.
pub fn for_columns(format: &RecordFormat, columns: &[FieldRef]) -> RecordFormat {
    if format.spec.name == "raw" && width(columns) > 0 { RecordFormat { decoders, encoders, ..*format } } else { *format }
}

/// The byte width of the only column if it is numeric, else 0.
fn width(columns: &[FieldRef]) -> usize {
    let is_number = |kind: &DataType| kind.is_integer() || kind.is_floating();
    match columns {
        [only] if is_number(only.data_type()) => only.data_type().primitive_width().unwrap_or(0),
        _ => 0,
    }
}

/// From big endian to the machine's order, or back.
fn append_swapped(number: &[u8], out: &mut Vec<u8>) {
    if cfg!(target_endian = "little") { out.extend(number.iter().rev()) } else { out.extend_from_slice(number) }
}

fn decoders(table: &RecordTable<'_>) -> Result<Decoders> {
    let schema = table.schema.clone();
    let width = width(table.declared.fields());
    Ok(Arc::new(move || {
        Ok(Box::new(Decoder { schema: schema.clone(), width, bytes: Vec::new(), lines: Vec::new(), rejected: Vec::new() }))
    }))
}

fn encoders(_table: &RecordTable<'_>) -> Result<Encoders> {
    Ok(Arc::new(|| Ok(Box::new(Encoder))))
}

struct Decoder {
    /// Without a column if the job doesn't read it.
    schema: SchemaRef,
    width: usize,
    bytes: Vec<u8>,
    lines: Vec<i64>,
    rejected: Vec<Rejected>,
}

impl RecordDecoder for Decoder {
    fn push(&mut self, ordinal: u64, record: &[u8]) {
        if record.len() == self.width {
            append_swapped(record, &mut self.bytes);
            return self.lines.push(ordinal as i64);
        }

        self.rejected.push(Rejected {
            code: Code::BadRecord,
            message: format!(
                "expected a binary number of {} bytes, got {} bytes; use the format 'csv' for numbers written as text",
                self.width,
                record.len()
            ),
            origin: String::new(),
            position: Some(ordinal),
            raw: record.escape_ascii().take(Rejected::RAW_BYTES_MAX).map(char::from).collect(),
        });
    }

    fn finish(&mut self) -> Result<Decoded> {
        let lines = std::mem::take(&mut self.lines);
        let values = Buffer::from_slice_ref(self.bytes.as_slice());
        self.bytes.clear();

        let column = |field: &FieldRef| {
            ArrayData::builder(field.data_type().clone()).len(lines.len()).add_buffer(values.clone()).build().map(make_array)
        };
        let columns = self.schema.fields().iter().map(column).collect::<Result<Vec<_>, _>>().map_err(internal)?;
        let options = RecordBatchOptions::new().with_row_count(Some(lines.len()));
        let rows = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).map_err(internal)?;
        Ok(Decoded { rows, weights: Weights::Ones(lines.len()), lines, rejected: std::mem::take(&mut self.rejected) })
    }
}

struct Encoder;

impl RecordEncoder for Encoder {
    fn encode(&mut self, rows: &RecordBatch, _kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let column = rows.column(0).to_data();
        let width = width(rows.schema_ref().fields());
        let numbers = column.buffers()[0].as_slice().chunks_exact(width).skip(column.offset()).take(column.len());
        for (row, number) in numbers.enumerate() {
            if column.is_null(row) {
                out.absent(row);
            } else {
                append_swapped(number, &mut out.bytes);
                out.end(row);
            }
        }

        Ok(())
    }
}
