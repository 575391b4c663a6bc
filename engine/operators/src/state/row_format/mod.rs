//! The row format of state: compact, exact, and the same bytes for the same values. The encoding doesn't preserve order.
//!
//! A row is the concatenation of its values. Each begins with a varint, and a NULL is just that varint:
//!
//! | value | varint | followed by |
//! |---|---|---|
//! | integers, dates, times, BOOLEAN | the number, in zigzag | |
//! | REAL, DOUBLE | its bits, the bytes reversed, so that round numbers are short | |
//! | DECIMAL, INTERVAL | its lowest 64 bits, in zigzag | a varint for each further 64, 0 where they only repeat the sign |
//! | strings, binaries | the length | the bytes |
//! | a string in its operator's `Dictionary` | 2³² + its number | |
//! | ROW | the length | its fields |
//! | ARRAY, MAP | the length | its elements |
//!
//! An Arrow dictionary is written as its values, and Arrow's three string layouts are encoded identically.

mod decode;
mod dictionary;
mod encode;
mod number;

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, SchemaRef};

pub(crate) use self::dictionary::Dictionary;
pub(crate) use self::number::{NULL_VALUE, Number};
use super::{Rows, varint};
use crate::error::{Code, Diagnostic, Result};

/// Encodes and decodes rows of one schema. Floats are kept bit for bit, so −0.0 is not 0.0.
#[derive(Clone, Debug)]
pub struct RowFormat {
    columns: Vec<usize>,
    schema: SchemaRef,
    null_row: Vec<u8>,
}

impl RowFormat {
    /// The format version, recorded in checkpoints.
    pub const VERSION: u16 = 1;

    /// The format for all columns of `schema`; refuses types that SQL doesn't have.
    pub fn new(schema: &SchemaRef) -> Result<Self> {
        Self::of_columns(schema, &(0..schema.fields().len()).collect::<Vec<_>>())
    }

    /// The format for these columns of batches of `schema`.
    pub fn of_columns(schema: &SchemaRef, columns: &[usize]) -> Result<Self> {
        let schema = Arc::new(schema.project(columns).map_err(Diagnostic::internal)?);
        if let Some(field) = schema.fields().iter().find(|field| !can_keep(field.data_type())) {
            let what = format!("column `{}`: values of type {} cannot be stored in state", field.name(), field.data_type());
            return Err(Diagnostic::new(Code::TypeMismatch, what).hint("cast the column to another type"));
        }
        Ok(Self { columns: columns.to_vec(), schema, null_row: vec![varint::NULL; columns.len()] })
    }

    /// The columns that are kept.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// The row whose values are all NULL.
    #[must_use]
    pub fn null_row(&self) -> &[u8] {
        &self.null_row
    }

    /// Encodes each row of a batch; `out` is emptied first.
    pub fn encode(&self, batch: &RecordBatch, out: &mut Rows) -> Result<()> {
        let columns: Vec<ArrayRef> = self.columns.iter().map(|column| batch.column(*column).clone()).collect();
        encode::rows(&columns, batch.num_rows(), out)
    }

    /// Decodes rows into a batch of [`schema`](Self::schema). Bytes after a row are ignored.
    pub fn decode<'r>(&self, rows: impl IntoIterator<Item = &'r [u8]>) -> Result<RecordBatch> {
        let mut rows: Vec<&[u8]> = rows.into_iter().collect();
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        let columns = decode::columns(self.schema.fields(), &mut rows, &Rows::default())?;
        RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).map_err(Diagnostic::internal)
    }

    /// Takes the encoded value of `column` off the front of `row`.
    pub(crate) fn take_value<'r>(&self, column: usize, row: &mut &'r [u8]) -> Result<&'r [u8]> {
        let all = *row;
        decode::skip(self.schema.field(column).data_type(), row).ok_or_else(decode::damaged)?;
        Ok(&all[..all.len() - row.len()])
    }

    /// Like `decode`, but returns columns, which may have NULLs where the schema has none.
    pub fn decode_columns<'r>(&self, rows: impl IntoIterator<Item = &'r [u8]>) -> Result<Vec<ArrayRef>> {
        decode::columns(self.schema.fields(), &mut rows.into_iter().collect::<Vec<_>>(), &Rows::default())
    }
}

fn can_keep(data_type: &DataType) -> bool {
    use DataType as T;

    match data_type {
        T::Null | T::Boolean | T::Utf8 | T::LargeUtf8 | T::Utf8View => true,
        T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_) => true,
        T::Dictionary(_, values) => can_keep(values),
        T::Struct(fields) => fields.iter().all(|field| can_keep(field.data_type())),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) | T::Map(item, _) => can_keep(item.data_type()),
        other => other.primitive_width().is_some(),
    }
}
