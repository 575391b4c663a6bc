//! Changes to records.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use super::{BinlogFormat, Producer};
use crate::connect::RowKind;
use crate::error::Result;
use crate::format::Encoder;
use crate::format::changelog::images;
use crate::format::json::RecordWriter;

/// Writes `{"data":…,"old":…,"type":…}`, with one row in each record.
pub struct BinlogEncoder {
    writer: RecordWriter,
    producer: Producer,
}

impl BinlogEncoder {
    pub fn new(schema: &SchemaRef, format: &BinlogFormat) -> Result<Self> {
        Ok(Self { writer: RecordWriter::new(schema, format.json)?, producer: format.producer })
    }
}

impl Encoder for BinlogEncoder {
    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Vec<u8>) -> Result<()> {
        let (open, close, [insert, update, delete]) = match self.producer {
            Producer::Canal => ("[", "]", ["INSERT", "UPDATE", "DELETE"]),
            Producer::Maxwell => ("", "", ["insert", "update", "delete"]),
        };
        let cells = self.writer.cells(rows)?;

        let mut line = String::new();
        for (before, after) in images(rows.num_rows(), kinds) {
            line.clear();
            line.extend(["{\"data\":", open]);
            if let Some(row) = after.or(before) {
                self.writer.write(&cells, row, &mut line);
            }

            let kind = match (before, after) {
                (Some(before), Some(after)) => {
                    line.extend([close, ",\"old\":", open]);
                    self.writer.write_changed(&cells, before, after, &mut line);
                    update
                }
                (Some(_), None) => delete,
                (None, _) => insert,
            };
            line.extend([close, ",\"type\":\"", kind, "\"}\n"]);
            out.extend_from_slice(line.as_bytes());
        }

        Ok(())
    }
}
