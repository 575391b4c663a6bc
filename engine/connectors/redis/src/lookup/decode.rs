//! Turns stored values into the table's value columns.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::format::columns::{Column, Decode, FieldSet, Flaw, Kind, TextRules, flaw};
use tiderace_connect::format::records::RecordDecoder;

use super::fetch::Stored;

pub(super) struct Values {
    pub(super) rows: RecordBatch,
    /// For each row, the index of its key.
    pub(super) keys: Vec<usize>,
    /// By the index of the key.
    pub(super) flaws: BTreeMap<usize, Flaw>,
}

fn present(stored: &[Stored]) -> impl Iterator<Item = (usize, &Vec<Option<Vec<u8>>>)> {
    stored.iter().enumerate().filter_map(|(at, stored)| if let Stored::Cells(cells) = stored { Some((at, cells)) } else { None })
}

/// Each cell is the text of one column.
pub(super) fn cells(schema: &SchemaRef, stored: &[Stored]) -> Result<Values> {
    let mut fields = FieldSet::new(schema)?;
    let mut keys = Vec::new();
    let mut flaws = BTreeMap::new();
    for (at, cells) in present(stored) {
        match fields.columns.iter_mut().zip(cells).try_for_each(|(column, cell)| append(column, cell.as_deref())) {
            Ok(()) => {
                fields.end_row();
                keys.push(at);
            }
            Err(flaw) => {
                fields.kill_from(fields.rows());
                flaws.insert(at, *flaw);
            }
        }
    }

    Ok(Values { rows: fields.finish()?, keys, flaws })
}

fn append(column: &mut Column, cell: Option<&[u8]>) -> Decode<()> {
    match (cell, &mut column.kind) {
        (None, _) if column.field.is_nullable() => column.append_null(),
        (None, _) => return flaw(Code::MissingField, format!("field '{}' is missing, but is NOT NULL", column.field.name())),
        (Some(bytes), Kind::Bytes(builder)) => builder.append_value(bytes),
        (Some(bytes), _) => match std::str::from_utf8(bytes) {
            Ok(text) => column.append_text(text, TextRules::default())?,
            Err(_) => return flaw(Code::BadUtf8, format!("the value of column '{}' is not valid UTF-8", column.field.name())),
        },
    }

    Ok(())
}

/// The only cell is a record of all columns.
pub(super) fn records(decoder: &mut dyn RecordDecoder, stored: &[Stored]) -> Result<Values> {
    for (at, cells) in present(stored) {
        for record in cells.iter().flatten() {
            decoder.push(at as u64, record);
        }
    }

    let decoded = decoder.finish()?;
    let mut counts = vec![0; stored.len()];
    for at in &decoded.lines {
        counts[*at as usize] += 1;
    }

    let mut flaws = BTreeMap::new();
    for bad in decoded.rejected {
        let at = bad.position.ok_or_else(|| Diagnostic::internal("a rejected value has no position"))? as usize;
        counts[at] += 1;
        flaws.insert(at, Flaw { code: bad.code, message: bad.message });
    }

    // A format may skip a blank record or split an array, but a key has exactly one row.
    for (at, _) in present(stored).filter(|(at, _)| counts[*at] != 1) {
        let message = format!("expected one record in the value, got {}", counts[at]);
        flaws.entry(at).or_insert(Flaw { code: Code::BadRecord, message });
    }

    let keys = decoded.lines.iter().map(|at| *at as usize);
    let is_single: Vec<bool> = keys.clone().map(|at| counts[at] == 1).collect();
    let rows = filter_record_batch(&decoded.rows, &is_single.into()).map_err(Diagnostic::internal)?;
    Ok(Values { rows, keys: keys.filter(|at| counts[*at] == 1).collect(), flaws })
}
