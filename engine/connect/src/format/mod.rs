//! From bytes to rows and back.
//!
//! ```text
//! blocks of bytes ─▶ Decoder::push ─▶ lines / records ─▶ typed column builders ─▶ RecordBatch + weights
//!                                          └─ what can't be decoded ─▶ Rejected (file, line, excerpt)
//! ```
//! A bad record never affects its neighbours. Formats know nothing of files: the connector frames, names and counts the bytes.

mod binlog;
mod builders;
#[doc(hidden)]
pub mod cells;
mod changelog;
#[doc(hidden)]
pub mod columns;
pub(crate) mod csv;
pub(crate) mod debezium;
#[doc(hidden)]
pub mod encoding;
pub(crate) mod envelope;
#[doc(hidden)]
pub mod filter;
pub(crate) mod json;
pub(crate) mod lines;
mod marks;
pub(crate) mod names;
mod parquet;
mod raw;
mod recode;
pub mod records;
mod run;
#[doc(hidden)]
pub mod scalar;
#[doc(hidden)]
pub mod stage;
mod table_format;
mod text_options;
pub(crate) mod text_records;
mod type_hints;
mod vector;
pub(crate) mod wire;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, FieldRef, SchemaRef};

use crate::batch::Weights;
use crate::connect::{OptionSpec, OptionType, Options, Rejected, RowKind};
use crate::error::{Code, Diagnostic, Result};
use lines::LineFramer;

pub use csv::CsvOptions;
pub use debezium::DebeziumOptions;
#[doc(hidden)]
pub use debezium::Placeholder;
pub use json::JsonOptions;
#[doc(hidden)]
pub use json::{RecordReader, RecordWriter};
#[doc(hidden)]
pub use lines::{raw_text, rejected};
pub use parquet::ParquetOptions;
pub(crate) use table_format::TableFormat;
pub use text_options::TextOptions;

/// One format: its options and what it can do.
#[derive(Clone, Copy, Debug)]
pub struct FormatSpec {
    /// The value of `'format' = …`.
    pub name: &'static str,
    /// One sentence.
    pub doc: &'static str,
    /// Its options, besides those of the connector and [`COMMON_OPTIONS`].
    pub options: &'static [OptionSpec],
    /// Whether its records only ever insert rows.
    pub is_append_only: bool,
}

/// Options shared by all text formats.
pub const COMMON_OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("max-record-size", OptionType::Bytes).default("1 MiB")
        .doc("Maximum size of a record in a source; longer records are rejected."),
    OptionSpec::new(text_options::ENCODING, OptionType::Text).default("UTF-8")
        .doc("Encoding of text files without a byte order mark, as a WHATWG label: `windows-1252`, `shift_jis`, `utf-16le`. Sinks write UTF-8."),
];

/// All formats, by name.
#[must_use]
pub fn formats() -> &'static [FormatSpec] {
    &[
        FormatSpec {
            name: binlog::CANAL,
            doc: "One Canal message per line: {\"data\": [{…}], \"old\": [{…}], \"type\": \"UPDATE\"}, also INSERT, DELETE.",
            options: binlog::CANAL_OPTIONS,
            is_append_only: false,
        },
        FormatSpec {
            name: "changelog-json",
            doc: "One change per line: {\"data\": {…}, \"op\": \"+I\"}, also -U, +U, -D.",
            options: changelog::CHANGELOG_OPTIONS,
            is_append_only: false,
        },
        FormatSpec { name: "csv", doc: "Comma-separated values, as in RFC 4180.", options: csv::OPTIONS, is_append_only: true },
        FormatSpec {
            name: "debezium-json",
            doc: "One Debezium change event per line: {\"before\": {…}, \"after\": {…}, \"op\": \"u\"}, also c, r, d.",
            options: debezium::OPTIONS,
            is_append_only: false,
        },
        FormatSpec {
            name: "json",
            doc: "JSON objects: one per line, or all in one array.",
            options: json::OPTIONS,
            is_append_only: true,
        },
        FormatSpec {
            name: binlog::MAXWELL,
            doc: "One Maxwell record per line: {\"data\": {…}, \"old\": {…}, \"type\": \"update\"}, also insert, delete.",
            options: binlog::MAXWELL_OPTIONS,
            is_append_only: false,
        },
        FormatSpec {
            name: "parquet",
            doc: "Parquet files; columns are matched by name.",
            options: parquet::OPTIONS,
            is_append_only: true,
        },
        FormatSpec {
            name: "raw",
            doc: "Each line is the value of the table's only column, STRING or BYTES.",
            options: raw::OPTIONS,
            is_append_only: true,
        },
    ]
}

/// Looks up a format by name, ignoring case.
#[must_use]
pub fn format(name: &str) -> Option<&'static FormatSpec> {
    formats().iter().find(|spec| spec.name.eq_ignore_ascii_case(name))
}

/// A format with its options read and checked.
#[derive(Clone, Debug, PartialEq)]
pub struct Format {
    /// The format and its options.
    pub kind: FormatKind,
    /// The longest record that is read, in bytes.
    pub record_bytes_max: usize,
}

/// Which format, with its own options.
#[derive(Clone, Debug, PartialEq)]
pub enum FormatKind {
    /// `changelog-json`
    ChangelogJson(JsonOptions),
    /// `csv`
    Csv(CsvOptions),
    /// `debezium-json`
    DebeziumJson(DebeziumOptions),
    /// `json`
    Json(JsonOptions),
    /// `parquet`
    Parquet(ParquetOptions),
    /// `raw`
    Raw,
}

/// Marks the column that [`record_field`] creates.
const IS_RECORD: &str = "tiderace.record";

/// Marks `field` as the column that holds each row's raw record; see [`Format::keeps_records`].
pub(crate) fn record_field(field: &FieldRef) -> FieldRef {
    Arc::new(Field::clone(field).with_metadata([(IS_RECORD.to_owned(), String::new())].into()))
}

/// The default of `max-record-size`.
pub(crate) const RECORD_BYTES_DEFAULT: usize = 1 << 20;
/// The highest `max-record-size`.
pub(crate) const RECORD_BYTES_MAX: usize = 256 << 20;

impl Format {
    /// Reads `'format'` and its options. Refuses the formats that [`FormatKind`] doesn't have.
    pub fn read(options: &Options) -> Result<Self> {
        let kind = match spec_of(options)?.name {
            "changelog-json" => FormatKind::ChangelogJson(JsonOptions::read(options, "changelog-json")?),
            "csv" => FormatKind::Csv(CsvOptions::read(options)?),
            "debezium-json" => FormatKind::DebeziumJson(DebeziumOptions::read(options)?),
            "json" => FormatKind::Json(JsonOptions::read(options, "json")?),
            "parquet" => FormatKind::Parquet(ParquetOptions::read(options)?),
            "raw" => FormatKind::Raw,
            other => {
                let message = format!("format '{other}' is only supported for files and topics");
                return Err(Diagnostic::new(Code::UnknownFormat, message).at(options.span("format")));
            }
        };
        Ok(Self { kind, record_bytes_max: record_bytes_max(options)? })
    }

    /// Whether its records only ever insert rows.
    #[must_use]
    pub fn is_append_only(&self) -> bool {
        match self.kind {
            FormatKind::ChangelogJson(_) | FormatKind::DebeziumJson(_) => false,
            FormatKind::Csv(_) | FormatKind::Json(_) | FormatKind::Parquet(_) | FormatKind::Raw => true,
        }
    }

    /// Whether its decoder fills the column of a [`record_field`], if it is the last column.
    pub(crate) fn keeps_records(&self) -> bool {
        !matches!(self.kind, FormatKind::Parquet(_) | FormatKind::Raw)
    }

    /// A decoder to the columns `schema` of a table that has the physical columns `declared`; not for Parquet, which is not a
    /// stream of records.
    pub fn decoder(&self, schema: &SchemaRef, declared: &SchemaRef) -> Result<Box<dyn Decoder>> {
        TextOptions::default().decoder(self, schema, declared)
    }

    /// The inner decoder, which only handles UTF-8 without a BOM and `\n` line endings.
    fn decoder_of_utf8(
        &self,
        schema: &SchemaRef,
        declared: &SchemaRef,
        metadata: &[(FieldRef, String)],
        placeholder: &Placeholder,
    ) -> Result<Box<dyn Decoder>> {
        let max = self.record_bytes_max;
        Ok(match &self.kind {
            FormatKind::ChangelogJson(options) => {
                Box::new(json::JsonDecoder::new(changelog::ChangelogLines::new(schema, declared, *options)?, max))
            }
            FormatKind::Csv(options) => Box::new(csv::CsvDecoder::new(schema, declared, options.clone(), max)?),
            FormatKind::DebeziumJson(options) => {
                let rows = debezium::DebeziumLines::new(schema, declared, *options, placeholder.clone())?;
                Box::new(json::JsonDecoder::new(envelope::WithMetadata::new(rows, metadata)?, max))
            }
            FormatKind::Json(options) => Box::new(json::JsonDecoder::new(json::JsonLines::new(schema, declared, *options)?, max)),
            FormatKind::Raw => Box::new(LineFramer::new(raw::RawLines::new(schema, declared)?, max)),
            FormatKind::Parquet(_) => return Err(Diagnostic::internal("Parquet is not a text format")),
        })
    }

    /// An encoder of rows of `schema`; not for Parquet.
    pub fn encoder(&self, schema: &SchemaRef) -> Result<Box<dyn Encoder>> {
        Ok(match &self.kind {
            FormatKind::ChangelogJson(options) => Box::new(changelog::ChangelogEncoder::new(schema, *options)?),
            FormatKind::Csv(options) => Box::new(csv::CsvEncoder::new(schema, options.clone())?),
            FormatKind::DebeziumJson(options) => Box::new(changelog::DebeziumEncoder::new(schema, options.json)?),
            FormatKind::Json(options) => Box::new(json::JsonEncoder::new(schema, *options)?),
            FormatKind::Raw => Box::new(raw::RawEncoder::new(schema)?),
            FormatKind::Parquet(_) => return Err(Diagnostic::internal("Parquet is not a text format")),
        })
    }

    /// Rejects a schema or options that a sink of this format doesn't support.
    pub fn check_sink(&self, schema: &SchemaRef, options: &Options) -> Result<()> {
        TextOptions::check_sink(options, self)?;
        match &self.kind {
            FormatKind::Parquet(_) => parquet::check(schema),
            FormatKind::DebeziumJson(DebeziumOptions { schema_include: Some(true), .. }) => {
                Err(options.invalid("debezium-json.schema-include", "cannot be true for a sink, which does not write schemas"))
            }
            // A table may be read, too.
            FormatKind::DebeziumJson(_) => {
                Placeholder::read(options, debezium::PLACEHOLDER).and(self.encoder(schema)).map(|_| ())
            }
            _ => self.encoder(schema).map(|_| ()),
        }
    }
}

/// The format that `options` name.
fn spec_of(options: &Options) -> Result<&'static FormatSpec> {
    let available = || format!("available formats: {}", Vec::from_iter(formats().iter().map(|spec| spec.name)).join(", "));
    let name = options.required("format").map_err(|e| e.hint(available()))?;
    format(name).ok_or_else(|| {
        Diagnostic::new(Code::UnknownFormat, format!("unknown format '{name}'")).at(options.span("format")).hint(available())
    })
}

fn record_bytes_max(options: &Options) -> Result<usize> {
    let bytes = options.bytes("max-record-size")?.unwrap_or(RECORD_BYTES_DEFAULT as u64);
    if !(16..=RECORD_BYTES_MAX as u64).contains(&bytes) {
        return Err(options.invalid("max-record-size", "must be between 16 B and 256 MiB"));
    }
    Ok(bytes as usize)
}

/// A decoder's output since the last call.
#[derive(Debug)]
pub struct Decoded {
    /// The rows, in the order of the input.
    pub rows: RecordBatch,
    /// One weight per row.
    pub weights: Weights,
    /// The line on which each row's record starts, from 1.
    pub lines: Vec<i64>,
    /// Rejected records, in input order.
    pub rejected: Vec<Rejected>,
}

/// Decodes bytes into rows. Call `begin`, any number of `push`, `end` or `break_off` for each file, and `finish` whenever the
/// caller wants a batch.
pub trait Decoder: Send {
    /// Starts a file. `origin` is its name in messages.
    fn begin(&mut self, origin: &str);
    /// Splits the file that was just begun into records as release 0.1 did, because a position that it wrote counts them.
    fn keep_old_record_boundaries(&mut self) {}
    /// Lets it leave out the texts of rows that the job will drop.
    #[doc(hidden)]
    fn set_filter(&mut self, _filter: &filter::RowFilter) {}
    /// Takes the next bytes of the file; records may be cut anywhere.
    fn push(&mut self, block: &[u8]);
    /// Ends the file and its last record.
    fn end(&mut self);
    /// Ends a damaged file: drops the partial record and reports `code` and `message` at its line.
    fn break_off(&mut self, code: Code, message: String);
    /// The approximate number of buffered rows.
    fn rows(&self) -> usize;
    /// The number of buffered bad records.
    fn rejections(&self) -> usize;
    /// Takes all buffered output.
    fn finish(&mut self) -> Result<Decoded>;
}

/// Encodes rows as bytes.
pub trait Encoder: Send {
    /// Appends the file header.
    fn start(&mut self, _out: &mut Vec<u8>) {}
    /// Appends rows; `kinds` says what happened to each, `None`: all were inserted.
    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Vec<u8>) -> Result<()>;
}
