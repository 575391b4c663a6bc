//! Source-only options of text formats; [`Format`] has those shared with sinks.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};

use super::csv::{CsvDecoder, CsvReading};
use super::debezium::{PLACEHOLDER, Placeholder};
use super::encoding::Charset;
use super::json::{JsonDecoder, JsonLines};
use super::recode::Recoded;
use super::{Decoder, Format, FormatKind, record_field};
use crate::connect::Options;
use crate::error::{Code, Diagnostic, Result};

/// The option for the character encoding.
pub(super) const ENCODING: &str = "encoding";
/// Flink's name for that option in `raw`.
pub(super) const RAW_CHARSET: &str = "raw.charset";

/// A source's text options.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TextOptions {
    charset: Option<Charset>,
    csv: CsvReading,
    placeholder: Placeholder,
}

impl TextOptions {
    /// Reads the options; `format` must come from the same `options`.
    pub fn read(options: &Options, format: &Format) -> Result<Self> {
        let named = |key: &str| options.parsed(key, "a name such as windows-1252, shift_jis or utf-16le", Charset::named);
        let mut charset = named(ENCODING)?;
        match format.kind {
            FormatKind::Parquet(_) if charset.is_some() => {
                return Err(options.invalid(ENCODING, "does not apply to Parquet, whose strings are always UTF-8"));
            }
            FormatKind::Raw => match (charset, named(RAW_CHARSET)?) {
                (Some(one), Some(other)) if one != other => {
                    return Err(options.invalid(RAW_CHARSET, format!("conflicts with '{ENCODING}': set only one of them")));
                }
                (_, other) => charset = charset.or(other),
            },
            _ => {}
        }

        let csv = if matches!(format.kind, FormatKind::Csv(_)) { CsvReading::read(options)? } else { CsvReading::default() };
        Ok(Self { charset, csv, placeholder: placeholder(options, &format.kind)? })
    }

    /// Like [`Format::decoder`], with these options applied.
    pub fn decoder(&self, format: &Format, schema: &SchemaRef, declared: &SchemaRef) -> Result<Box<dyn Decoder>> {
        self.decoder_with_metadata(format, schema, declared, &[])
    }

    /// Like [`Self::decoder`]; `debezium-json` appends the envelope fields `metadata` to the columns.
    pub(super) fn decoder_with_metadata(
        &self,
        format: &Format,
        schema: &SchemaRef,
        declared: &SchemaRef,
        metadata: &[(FieldRef, String)],
    ) -> Result<Box<dyn Decoder>> {
        let inner: Box<dyn Decoder> = match &format.kind {
            FormatKind::Csv(options) => {
                let decoder = CsvDecoder::new(schema, declared, options.clone(), format.record_bytes_max)?;
                Box::new(decoder.reading(self.csv))
            }
            _ => format.decoder_of_utf8(schema, declared, metadata, &self.placeholder)?,
        };
        self.recoded(inner, format, declared)
    }

    /// A decoder of request bodies to all the columns of a table. A sender can correct its request, so what a file's decoder would
    /// guess at is rejected: lines above a CSV header, a header that may be a row, and JSON objects that match no column.
    ///
    /// `csv` and `json` append the column `record`, with the text of each row.
    #[doc(hidden)]
    pub fn request_decoder(&self, format: &Format, columns: &SchemaRef, record: Option<&FieldRef>) -> Result<Box<dyn Decoder>> {
        let schema = Arc::new(Schema::new(Vec::from_iter(columns.fields().iter().cloned().chain(record.map(record_field)))));
        let max = format.record_bytes_max;
        let inner: Box<dyn Decoder> = match &format.kind {
            FormatKind::Csv(options) => {
                Box::new(CsvDecoder::new(&schema, columns, options.clone(), max)?.reading(self.csv).for_requests())
            }
            FormatKind::Json(options) => Box::new(JsonDecoder::new(JsonLines::for_requests(&schema, columns, *options)?, max)),
            _ => return self.decoder(format, columns, columns),
        };
        self.recoded(inner, format, columns)
    }

    pub(super) fn recoded(&self, inner: Box<dyn Decoder>, format: &Format, declared: &SchemaRef) -> Result<Box<dyn Decoder>> {
        let is_bytes =
            |data_type: &DataType| matches!(data_type, DataType::Binary | DataType::BinaryView | DataType::LargeBinary);
        let takes_bytes = format.kind == FormatKind::Raw && declared.fields().iter().any(|field| is_bytes(field.data_type()));
        if takes_bytes && self.charset.is_some() {
            let message = format!("option '{ENCODING}' does not apply to a BYTES column, which is not decoded");
            return Err(Diagnostic::new(Code::InvalidOption, message).hint("declare the column as STRING"));
        }
        Ok(Box::new(Recoded::new(inner, self.charset, takes_bytes)))
    }

    /// Rejects options that sinks don't support.
    pub(super) fn check_sink(options: &Options, format: &Format) -> Result<()> {
        let keys: &[&str] = if format.kind == FormatKind::Raw { &[ENCODING, RAW_CHARSET] } else { &[ENCODING] };
        for key in keys {
            if options.text(key).is_some_and(|name| Charset::named(name) != Some(Charset::UTF_8)) {
                return Err(options
                    .invalid(key, "must be UTF-8 for a sink")
                    .hint("declare a separate table to read files in other encodings"));
            }
        }

        Ok(())
    }
}

/// Only `debezium-json` has the option.
pub(super) fn placeholder(options: &Options, kind: &FormatKind) -> Result<Placeholder> {
    if matches!(kind, FormatKind::DebeziumJson(_)) { Placeholder::read(options, PLACEHOLDER) } else { Ok(Placeholder::default()) }
}
