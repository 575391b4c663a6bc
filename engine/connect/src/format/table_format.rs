//! Any built-in format. [`FormatKind`] is a released, exhaustive enum, so it cannot name the later ones.

use std::ops::Deref;

use arrow::datatypes::{FieldRef, SchemaRef};

use super::binlog::{BinlogEncoder, BinlogFormat, BinlogLines};
use super::envelope::{WithMetadata, keys_of};
use super::json::JsonDecoder;
use super::{Decoder, Encoder, Format, FormatKind, TextOptions, record_bytes_max, spec_of};
use crate::connect::Options;
use crate::error::Result;

/// A format with its options. As a [`Format`], `canal-json` and `maxwell-json` have the properties of `changelog-json`.
#[derive(Clone, Debug)]
pub(crate) struct TableFormat {
    name: &'static str,
    base: Format,
    pub(super) binlog: Option<BinlogFormat>,
}

impl Deref for TableFormat {
    type Target = Format;

    fn deref(&self) -> &Format {
        &self.base
    }
}

impl TableFormat {
    /// Reads `'format'` and its options.
    pub fn read(options: &Options) -> Result<Self> {
        let name = spec_of(options)?.name;
        let binlog = BinlogFormat::read(options, name)?;
        let base = match &binlog {
            Some(binlog) => Format { kind: FormatKind::ChangelogJson(binlog.json), record_bytes_max: record_bytes_max(options)? },
            None => Format::read(options)?,
        };
        Ok(Self { name, base, binlog })
    }

    /// The metadata that its records offer.
    pub fn metadata(&self) -> &'static [&'static str] {
        keys_of(self.name)
    }

    /// Whether one record may be several changes.
    pub fn has_updates(&self) -> bool {
        self.binlog.is_some() || matches!(self.kind, FormatKind::DebeziumJson(_))
    }

    /// Like [`TextOptions::decoder`], and appends the columns `metadata`.
    pub fn decoder(
        &self,
        text: &TextOptions,
        schema: &SchemaRef,
        declared: &SchemaRef,
        metadata: &[(FieldRef, String)],
    ) -> Result<Box<dyn Decoder>> {
        let Some(binlog) = &self.binlog else { return text.decoder_with_metadata(self, schema, declared, metadata) };
        let rows = WithMetadata::new(BinlogLines::new(schema, declared, binlog)?, metadata)?;
        text.recoded(Box::new(JsonDecoder::new(rows, self.record_bytes_max)), self, declared)
    }

    /// See [`Format::encoder`].
    pub fn encoder(&self, schema: &SchemaRef) -> Result<Box<dyn Encoder>> {
        match &self.binlog {
            Some(binlog) => Ok(Box::new(BinlogEncoder::new(schema, binlog)?)),
            None => self.base.encoder(schema),
        }
    }
}
