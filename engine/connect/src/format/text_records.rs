//! The built-in text formats as record formats. A record may hold line ends, and nothing is guessed from the first one.

use std::sync::{Arc, LazyLock};

use arrow::array::RecordBatch;

use super::binlog::BinlogLines;
use super::cells::Cells;
use super::changelog::ChangelogLines;
use super::csv::{CsvDecoder, CsvReading, SKIP_LINES};
use super::debezium::DebeziumLines;
use super::encoding::Charset;
use super::envelope::{WithMetadata, keys_of};
use super::json::JsonLines;
use super::lines::LineFramer;
use super::raw::{RawEncoder, RawLines};
use super::records::{Decoders, Encoders, RecordDecoder, RecordEncoder, RecordFormat, RecordTable, Records};
use super::text_options::RAW_CHARSET;
use super::{Encoder, FormatKind, TableFormat, formats};
use crate::connect::{Options, RowKind};
use crate::error::{Diagnostic, Result};

/// The built-in record formats.
pub(crate) static TEXT_FORMATS: LazyLock<Vec<RecordFormat>> = LazyLock::new(|| {
    let of_text = formats().iter().filter(|spec| spec.name != "parquet");
    of_text.map(|spec| RecordFormat { spec: *spec, of_running: &[], metadata: keys_of(spec.name), decoders, encoders }).collect()
});

fn read(options: &Options) -> Result<TableFormat> {
    let format = TableFormat::read(options)?;
    for key in ["csv.header", "csv.ignore-first-line", "csv.allow-comments"] {
        if matches!(format.kind, FormatKind::Csv(_)) && options.bool(key)? == Some(true) {
            return Err(options.invalid(key, "applies only to files; here each record is one row"));
        }
    }

    if matches!(format.kind, FormatKind::Csv(_)) && options.integer(SKIP_LINES)?.is_some_and(|lines| lines > 0) {
        return Err(options.invalid(SKIP_LINES, "applies only to files; here each record is one row"));
    }

    if format.kind == FormatKind::Raw
        && options.text(RAW_CHARSET).is_some_and(|name| Charset::named(name) != Some(Charset::UTF_8))
    {
        return Err(options.invalid(RAW_CHARSET, "must be UTF-8 for records").hint("declare the column as BYTES"));
    }

    Ok(format)
}

fn no_records() -> Diagnostic {
    Diagnostic::internal("Parquet is not a record format")
}

fn decoders(table: &RecordTable<'_>) -> Result<Decoders> {
    let format = read(table.options)?;
    let kind = format.kind.clone();
    let max = format.record_bytes_max;
    let reading = if matches!(kind, FormatKind::Csv(_)) { CsvReading::read(table.options)? } else { CsvReading::default() };
    let placeholder = super::text_options::placeholder(table.options, &kind)?;
    let schema = table.schema.clone();
    let declared = table.declared.clone();

    let wanted = table.metadata.clone();
    let make = move || -> Result<Box<dyn RecordDecoder>> {
        if let Some(binlog) = &format.binlog {
            return Ok(Box::new(LineFramer::new(
                WithMetadata::new(BinlogLines::new(&schema, &declared, binlog)?, &wanted)?,
                max,
            )));
        }

        Ok(match &kind {
            FormatKind::ChangelogJson(options) => {
                Box::new(LineFramer::new(ChangelogLines::new(&schema, &declared, *options)?, max))
            }
            FormatKind::Csv(options) => Box::new(CsvDecoder::new(&schema, &declared, options.clone(), max)?.reading(reading)),
            FormatKind::DebeziumJson(options) => {
                let rows = DebeziumLines::new(&schema, &declared, *options, placeholder.clone())?;
                Box::new(LineFramer::new(WithMetadata::new(rows, &wanted)?, max))
            }
            FormatKind::Json(options) => {
                Box::new(LineFramer::new(JsonLines::new(&schema, &declared, *options)?.of_no_file(), max))
            }
            FormatKind::Raw => Box::new(LineFramer::new(RawLines::new(&schema, &declared)?, max)),
            FormatKind::Parquet(_) => return Err(no_records()),
        })
    };

    make()?;
    Ok(Arc::new(make))
}

fn encoders(table: &RecordTable<'_>) -> Result<Encoders> {
    let format = read(table.options)?;
    let schema = table.schema.clone();
    format.check_sink(&schema, table.options)?;

    Ok(Arc::new(move || -> Result<Box<dyn RecordEncoder>> {
        let quote = match &format.kind {
            FormatKind::Csv(options) => Some(options.quote),
            FormatKind::ChangelogJson(_) | FormatKind::DebeziumJson(_) | FormatKind::Json(_) => None,
            FormatKind::Raw => return Ok(Box::new(RawEncoder)),
            FormatKind::Parquet(_) => return Err(no_records()),
        };
        Ok(Box::new(Lines { encoder: format.encoder(&schema)?, quote, joins_updates: format.has_updates(), text: Vec::new() }))
    }))
}

/// Turns each line from a file encoder into a record.
struct Lines {
    encoder: Box<dyn Encoder>,
    /// A line end between two quotes belongs to a value.
    quote: Option<u8>,
    /// The old and the new image of an update make one line.
    joins_updates: bool,
    text: Vec<u8>,
}

impl RecordEncoder for Lines {
    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        self.text.clear();
        self.encoder.encode(rows, kinds, &mut self.text)?;

        let mut start = 0;
        let mut row = 0;
        let mut is_quoted = false;
        for at in memchr::memchr2_iter(b'\n', self.quote.unwrap_or(b'\n'), &self.text) {
            if self.text[at] != b'\n' {
                is_quoted = !is_quoted;
            } else if !is_quoted {
                let pair = kinds.and_then(|kinds| kinds.get(row..row + 2));
                row += usize::from(self.joins_updates && matches!(pair, Some([RowKind::UpdateBefore, RowKind::UpdateAfter])));
                out.bytes.extend_from_slice(&self.text[start..at]);
                out.end(row);
                start = at + 1;
                row += 1;
            }
        }

        if row != rows.num_rows() {
            return Err(Diagnostic::internal(format!("{} rows were written as {row} lines", rows.num_rows())));
        }

        Ok(())
    }
}

impl RecordEncoder for RawEncoder {
    fn encode(&mut self, rows: &RecordBatch, _kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let cells = Cells::new(rows.schema().field(0), rows.column(0))?;
        for row in 0..rows.num_rows() {
            if cells.is_null(row) {
                out.absent(row);
            } else {
                out.bytes.extend_from_slice(cells.bytes(row).unwrap_or_default());
                out.end(row);
            }
        }

        Ok(())
    }
}
