//! Writes rows as CSV.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use super::CsvOptions;
use crate::connect::RowKind;
use crate::error::Result;
use crate::format::Encoder;
use crate::format::cells::{self, Cells};
use crate::format::scalar::TimestampStandard;

/// The encoder of `csv`.
pub struct CsvEncoder {
    options: CsvOptions,
    header: String,
}

impl CsvEncoder {
    /// For rows of `schema`.
    pub fn new(schema: &SchemaRef, options: CsvOptions) -> Result<Self> {
        let mut header = String::new();
        for (i, field) in schema.fields().iter().enumerate() {
            cells::check_type(field, false)?;
            if i > 0 {
                header.push(char::from(options.delimiter));
            }
            write_cell(field.name(), false, &options, &mut header);
        }

        header.push('\n');
        Ok(Self { options, header })
    }
}

fn has_special(text: &[u8], options: &CsvOptions) -> bool {
    let delimiter = options.delimiter;
    let quote = options.quote;
    let is_special = |b: &u8| (*b == delimiter) | (*b == quote) | (*b == b'\n') | (*b == b'\r');

    // Blocks without an early exit are vectorized.
    let in_block = |block: &[u8; 16]| block.iter().fold(false, |any, b| any | is_special(b));
    match text.last_chunk() {
        Some(last) => in_block(last) || text.as_chunks().0.iter().any(in_block),
        None => text.iter().any(is_special),
    }
}

fn write_cell(text: &str, must_quote: bool, options: &CsvOptions, out: &mut String) {
    let quote = char::from(options.quote);
    if !must_quote && !has_special(text.as_bytes(), options) {
        return out.push_str(text);
    }

    out.push(quote);
    for c in text.chars() {
        if c == quote {
            out.push(quote);
        }
        out.push(c);
    }

    out.push(quote);
}

impl Encoder for CsvEncoder {
    fn start(&mut self, out: &mut Vec<u8>) {
        if self.options.header {
            out.extend_from_slice(self.header.as_bytes());
        }
    }

    fn encode(&mut self, rows: &RecordBatch, _kinds: Option<&[RowKind]>, out: &mut Vec<u8>) -> Result<()> {
        let schema = rows.schema();
        let columns = schema.fields().iter().zip(rows.columns());
        let columns = columns.map(|(field, array)| Cells::new(field, array)).collect::<Result<Vec<_>>>()?;
        let empty = [char::from(self.options.quote); 2].iter().collect::<String>();
        let null = self.options.null_literal.as_deref().unwrap_or("");

        let mut line = String::new();
        let mut cell = String::new();
        for row in 0..rows.num_rows() {
            line.clear();
            for (i, column) in columns.iter().enumerate() {
                if i > 0 {
                    line.push(char::from(self.options.delimiter));
                }

                if column.is_null(row) {
                    line.push_str(null);
                    continue;
                }

                let start = line.len();
                column.write_text(row, TimestampStandard::Sql, &mut line);
                let text = &line[start..];

                // A string that looks like NULL is quoted.
                if (text == null && column.is_text()) || has_special(text.as_bytes(), &self.options) {
                    text.clone_into(&mut cell);
                    line.truncate(start);
                    write_cell(&cell, true, &self.options, &mut line);
                }
            }

            // Readers skip empty lines, and trailing lines that contain only delimiters.
            if line.bytes().all(|byte| byte == self.options.delimiter) {
                line.insert_str(0, &empty);
            }
            line.push('\n');
            out.extend_from_slice(line.as_bytes());
        }

        Ok(())
    }
}
