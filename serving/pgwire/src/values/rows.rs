//! The columns of a result, and its rows as messages, `COPY` lines or strings.

use std::io;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema};
use bytes::BufMut;
use pgwire::api::Type;
use pgwire::messages::data::{FieldDescription, RowDescription};
use tiderace_base::error::Code;

use super::Style;
use super::encode::{Encoder, check_size, write_quoted};
use super::types;
use crate::error::{Error, Result};
use crate::limits::ROW_BYTES_MAX;

pub(crate) type Columns = Arc<[Column]>;

#[derive(Debug)]
pub(crate) struct Column {
    pub name: String,
    pub pg_type: Type,
    modifier: i32,
}

impl Column {
    pub fn new(name: &str, field: &Field) -> Self {
        Self { name: name.replace('\0', "\\0"), pg_type: types::of_field(field), modifier: types::modifier(field) }
    }

    pub fn all(schema: &Schema) -> Columns {
        schema.fields().iter().map(|field| Self::new(field.name(), field)).collect()
    }

    pub fn is_numeric(&self) -> bool {
        types::TYPES.iter().any(|info| info.scalar == self.pg_type && info.category == "N")
    }
}

/// Format codes: none for all text, one for all values, or one for each.
#[derive(Clone, Debug, Default)]
pub(crate) struct Formats(Vec<i16>);

impl Formats {
    pub fn new(codes: Vec<i16>, values: usize) -> Result<Self> {
        if codes.len() > 1 && codes.len() != values || codes.iter().any(|code| !matches!(code, 0 | 1)) {
            return Err(Error::protocol(format!("invalid format codes for {values} values")));
        }
        Ok(Self(codes))
    }

    pub fn is_binary(&self, index: usize) -> bool {
        self.0.get(index).or(self.0.first()) == Some(&1)
    }
}

pub(crate) fn describe(columns: &[Column], formats: &Formats) -> RowDescription {
    let fields = columns.iter().enumerate().map(|(index, Column { name, pg_type, modifier })| {
        FieldDescription::new(
            name.clone(),
            0,
            0,
            pg_type.oid(),
            types::length(pg_type),
            *modifier,
            formats.is_binary(index).into(),
        )
    });
    RowDescription::new(fields.collect())
}

/// Encodes the rows of one batch into a buffer that it reuses.
pub(crate) struct RowEncoder {
    columns: Vec<Encoder>,
    row: Vec<u8>,
    value: Vec<u8>,
}

impl RowEncoder {
    pub fn new(batch: &RecordBatch, columns: &[Column], formats: &Formats, style: Style) -> Result<Self> {
        let pairs = batch.columns().iter().zip(columns).enumerate();
        let columns = pairs.map(|(index, (array, column))| Encoder::new(array, &column.pg_type, formats.is_binary(index), style));
        Ok(Self { columns: columns.collect::<Result<_>>()?, row: Vec::new(), value: Vec::new() })
    }

    /// The body of a `DataRow` message.
    pub fn data_row(&mut self, row: usize) -> Result<&[u8]> {
        self.row.clear();
        self.row.put_u16(self.columns.len() as u16);
        self.columns.iter_mut().try_for_each(|column| column.write_with_length(row, &mut self.row)).map_err(cannot_encode)?;
        Ok(&self.row)
    }

    pub fn copy_line(&mut self, row: usize, is_csv: bool) -> Result<&[u8]> {
        self.row.clear();
        for (index, column) in self.columns.iter_mut().enumerate() {
            write_copy_field(index, value(column, row, &mut self.value)?, is_csv, &mut self.row);
            check_size(&self.row).map_err(cannot_encode)?;
        }
        self.row.push(b'\n');
        Ok(&self.row)
    }

    pub fn value(&mut self, row: usize, column: usize) -> Result<Option<&[u8]>> {
        value(&mut self.columns[column], row, &mut self.value)
    }
}

pub(crate) fn copy_header(columns: &[Column], is_csv: bool) -> Vec<u8> {
    let mut line = Vec::new();
    for (index, column) in columns.iter().enumerate() {
        write_copy_field(index, Some(column.name.as_bytes()), is_csv, &mut line);
    }
    line.push(b'\n');
    line
}

fn value<'a>(column: &mut Encoder, row: usize, buffer: &'a mut Vec<u8>) -> Result<Option<&'a [u8]>> {
    if column.is_null(row) {
        return Ok(None);
    }
    buffer.clear();
    (column.write)(row, buffer).map_err(cannot_encode)?;
    Ok(Some(buffer))
}

fn write_copy_field(index: usize, value: Option<&[u8]>, is_csv: bool, out: &mut Vec<u8>) {
    out.extend((index > 0).then_some(if is_csv { b',' } else { b'\t' }));
    let needs_quotes = |text: &[u8]| matches!(text, b"" | br"\.") || text.iter().any(|byte| b",\"\n\r".contains(byte));
    match (value, is_csv) {
        (None, true) => {}
        (None, false) => out.extend(br"\N"),
        (Some(text), true) if needs_quotes(text) => write_quoted(text, b'"', out),
        (Some(text), true) => out.extend(text),
        (Some(text), false) => {
            for byte in text {
                match byte {
                    b'\\' | b'\t' | b'\n' | b'\r' => out.extend(byte.escape_ascii()),
                    _ => out.push(*byte),
                }
            }
        }
    }
}

fn cannot_encode(error: io::Error) -> Error {
    if error.kind() == io::ErrorKind::OutOfMemory {
        return Error::limit(format!("a row is larger than {} MiB", ROW_BYTES_MAX >> 20), "select fewer or shorter values");
    }

    if error.kind() == io::ErrorKind::InvalidData {
        return Error::new(Code::InvalidCast, "a text in the result has a NUL character, which PostgreSQL's text cannot hold")
            .hint("cast it to bytea, or replace(…, chr(0), '')")
            .state("22021");
    }

    Error::new(Code::Overflow, "a date in the result is out of range").state("22008")
}
