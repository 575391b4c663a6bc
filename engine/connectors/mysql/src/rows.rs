//! Rows as a query returns them, and the batches that are built from them.
//!
//! The log's values are brought into the same form, so an old row always equals the row that it retracts.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::timezone::Tz;
use chrono::{DateTime, Offset, TimeZone};
use serde_json::{Map, Value};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Code, Result};
use tiderace_connect::connect::copy::ReplacedCount;
use tiderace_connect::connect::{Rejected, SourceBatch};
use tiderace_connect::connection::capture::ROWS;
use tiderace_connect::format::columns::{Column, Decode, FieldSet, Kind, TextRules, flaw};
use tiderace_connect::format::rejected;
use tiderace_connect::format::scalar::{as_text, parse_timestamp};

use crate::charset::Charset;
use crate::client::{Attempt, Cursor, Fault};
use crate::options::{Origin, Settings};

/// A batch ends at this many rows, or bytes of input.
const BATCH_ROWS_MAX: usize = 4096;
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// What a value takes in a batch, apart from its text.
pub const CELL_BYTES: usize = 16;

/// What the bytes of a value mean.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Form {
    Number,
    /// A date, perhaps with a time of day.
    Local,
    /// A date and time in UTC.
    Instant,
    /// A big-endian number.
    Bits,
    Bytes,
    Text(Charset),
}

impl Form {
    pub const UTF8: Self = Self::Text(Charset::UTF8);

    /// `None` if the character set is not supported.
    pub fn of_charset(name: &str) -> Option<Self> {
        if matches!(name, "binary" | "") { Some(Self::Bytes) } else { Charset::named(name).map(Self::Text) }
    }

    /// See [`crate::offset::TableOffset::has_server_charsets`].
    pub fn as_on_the_web(self) -> Self {
        if let Self::Text(charset) = self { Self::Text(charset.as_on_the_web()) } else { self }
    }
}

#[derive(Clone, Default)]
pub struct Row {
    pub bytes: Vec<u8>,
    pub cells: Vec<Option<Range<usize>>>,
}

impl Row {
    /// Makes it a row of `count` NULLs.
    pub fn reset(&mut self, count: usize) {
        self.bytes.clear();
        self.cells.clear();
        self.cells.resize(count, None);
    }

    /// Makes it a query's row with so many cells.
    pub fn read(&mut self, mut cells: Cursor<'_>, count: usize) -> Attempt<()> {
        self.reset(count);
        for at in 0..count {
            if let Some(cell) = cells.cell().ok_or(Fault::Malformed("row"))? {
                self.cells[at] = Some(self.bytes.len()..self.bytes.len() + cell.len());
                self.bytes.extend_from_slice(cell);
            }
        }
        Ok(())
    }

    pub fn cell(&self, at: usize) -> Option<&[u8]> {
        self.cells[at].clone().map(|range| &self.bytes[range])
    }

    pub fn size(&self) -> usize {
        self.bytes.len() + CELL_BYTES * (1 + self.cells.len())
    }
}

/// The rows of a table that were read and not yet delivered.
pub struct Batches {
    settings: Arc<Settings>,
    fields: FieldSet,
    /// Those of the valid rows.
    weights: Vec<i64>,
    rejected: Vec<Rejected>,
    bytes: usize,
    full: Vec<SourceBatch>,
    /// See [`crate::offset::TableOffset::has_server_charsets`].
    pub has_server_charsets: bool,
    pub replaced: ReplacedCount,
}

impl Batches {
    pub fn new(settings: &Arc<Settings>) -> Result<Self> {
        Ok(Self {
            fields: FieldSet::new(&settings.schema)?,
            settings: settings.clone(),
            weights: Vec::new(),
            rejected: Vec::new(),
            bytes: 0,
            full: Vec::new(),
            has_server_charsets: true,
            replaced: ReplacedCount::default(),
        })
    }

    /// Old and new rows are checked alike, so a row that was rejected is never retracted.
    pub fn push(&mut self, row: &Row, forms: &[Form], weight: i64, time_us: i64) -> Result<()> {
        let settings = &self.settings;
        let count = self.fields.rows();
        let form = |at: usize| if self.has_server_charsets { forms[at] } else { forms[at].as_on_the_web() };
        let appended = self.fields.columns.iter_mut().zip(&settings.origins).try_for_each(|(column, origin)| match *origin {
            Origin::Cell(at) => append_or_replace(column, row.cell(at), form(at), settings).map(|is_replaced| {
                if is_replaced {
                    self.replaced.add(column.field.name(), weight);
                }
            }),
            Origin::Database => column.append_text(&settings.database, TextRules::default()),
            Origin::Table => column.append_text(&settings.table, TextRules::default()),
            Origin::Time => {
                match &mut column.kind {
                    Kind::Timestamp(times, _) => times.append_value(time_us),
                    _ => column.append_filler(),
                }
                Ok(())
            }
        });

        match appended {
            Ok(()) => {
                self.fields.end_row();
                self.weights.push(weight);
            }
            Err(flaw) => {
                self.fields.kill_from(count);
                let named = |(at, name): (usize, &String)| (name.clone(), Value::from(row.cell(at).map(String::from_utf8_lossy)));
                let raw = Value::from(Map::from_iter(settings.columns.iter().enumerate().map(named))).to_string();
                self.rejected.push(Rejected { position: None, ..rejected(*flaw, &settings.full_name(), 0, raw.as_bytes()) });
            }
        }

        self.bytes += row.size();
        if self.fields.rows() >= BATCH_ROWS_MAX || self.bytes >= BATCH_BYTES_MAX { self.seal() } else { Ok(()) }
    }

    fn seal(&mut self) -> Result<()> {
        if std::mem::take(&mut self.bytes) > 0 {
            let weights = Weights::from_vec(std::mem::take(&mut self.weights));
            let rejected = std::mem::take(&mut self.rejected);
            self.full.push(SourceBatch { split: ROWS, rows: self.fields.finish()?, weights, rejected });
        }
        Ok(())
    }

    /// Adds what another reader has [taken](Self::take).
    pub fn append(&mut self, later: Vec<SourceBatch>) -> Result<()> {
        self.seal().map(|()| self.full.extend(later))
    }

    pub fn take(&mut self) -> Result<Vec<SourceBatch>> {
        self.seal().map(|()| std::mem::take(&mut self.full))
    }
}

/// Like [`append`], but returns `true` if it has replaced a value that the target of a copy can't hold.
fn append_or_replace(column: &mut Column, cell: Option<&[u8]>, form: Form, settings: &Settings) -> Decode<bool> {
    let Some(replaced) = settings.replaced_values else { return append(column, cell, form, settings.zone).map(|()| false) };
    if replaced.nul
        && let (Form::Text(charset), Kind::Text(_), Some(bytes)) = (form, &column.kind, cell)
        && bytes.contains(&0)
        && let Some(text) = if form == Form::UTF8 { as_text(bytes).map(Cow::from) } else { charset.decode(bytes) }
    {
        return column.append_text(&text.replace('\0', "\u{FFFD}"), TextRules::default()).map(|()| true);
    }

    match append(column, cell, form, settings.zone) {
        // The slot is NULL.
        Err(_) if column.field.is_nullable() => Ok(true),
        appended => appended.map(|()| false),
    }
}

/// Adds one slot, even on failure.
pub fn append(column: &mut Column, cell: Option<&[u8]>, form: Form, zone: Option<Tz>) -> Decode<()> {
    let is_time = matches!(form, Form::Local | Form::Instant) && !matches!(column.kind, Kind::Text(_));
    let Some(bytes) = cell.filter(|bytes| !(is_time && bytes.starts_with(b"0000-00-00"))) else {
        column.append_filler();
        let message = || format!("column '{}' is declared NOT NULL, but the value is NULL or a zero date", column.field.name());
        return if column.field.is_nullable() { Ok(()) } else { flaw(Code::MissingField, message()) };
    };

    let text = match (form, &mut column.kind) {
        (_, Kind::Bytes(values)) => {
            values.append_value(bytes);
            return Ok(());
        }
        (Form::Bits, _) => Some(bytes.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte)).to_string().into()),
        (Form::Text(charset), _) if form != Form::UTF8 => charset.decode(bytes),
        _ => as_text(bytes).map(Cow::from),
    };

    let Some(text) = text else {
        column.append_filler();
        return flaw(Code::FieldType, format!("field '{}' is not valid text: declare it as BYTES", column.field.name()));
    };

    match (form, &mut column.kind) {
        (Form::Number | Form::Bits, Kind::Bool(values)) => values.append_value(text != "0"),
        (Form::Local | Form::Instant, Kind::Timestamp(values, is_instant)) => match parse_timestamp(&text, false, None) {
            Ok(us) if *is_instant == (form == Form::Instant) => values.append_value(us),
            Ok(us) => values.append_value(zone.and_then(|zone| shift(us, zone, *is_instant)).unwrap_or(us)),
            Err(error) => {
                column.append_filler();
                return column.invalid_value(error, &text);
            }
        },
        _ => return column.append_text(&text, TextRules::default()),
    }

    Ok(())
}

/// Converts a local time to an instant, or the reverse.
pub fn shift(us: i64, zone: Tz, to_instant: bool) -> Option<i64> {
    let time = DateTime::from_timestamp_micros(us)?.naive_utc();
    let local = to_instant.then(|| zone.offset_from_local_datetime(&time).earliest()).flatten();
    let offset_us = i64::from(local.unwrap_or_else(|| zone.offset_from_utc_datetime(&time)).fix().local_minus_utc()) * 1_000_000;
    Some(if to_instant { us - offset_us } else { us + offset_us })
}
