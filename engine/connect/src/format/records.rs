//! Formats for records that are already framed, as from a topic. A format sees the key or the value; the connector joins them.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, SchemaRef};
use tiderace_base::record_stamp::RowImage;

use super::filter::RowFilter;
use super::{Decoded, FormatSpec};
use crate::connect::{Options, RowKind};
use crate::error::Result;

/// The options that name a format, each with the prefix of that format's own options.
pub const FORMAT_KEYS: [(&str, &str); 3] = [("format", ""), ("value.format", "value."), ("key.format", "key.")];

/// One format of records.
#[derive(Clone, Copy, Debug)]
pub struct RecordFormat {
    /// Its name and options.
    pub spec: FormatSpec,
    /// Options that don't affect results, as in [`crate::connect::Connector::of_running`].
    pub of_running: &'static [&'static str],
    /// The metadata that it offers, without `value.`.
    pub metadata: &'static [&'static str],
    /// Plans reading: checks options and types, without the network.
    pub decoders: fn(&RecordTable<'_>) -> Result<Decoders>,
    /// Plans writing.
    pub encoders: fn(&RecordTable<'_>) -> Result<Encoders>,
}

/// Creates a decoder for each core.
pub type Decoders = Arc<dyn Fn() -> Result<Box<dyn RecordDecoder>> + Send + Sync>;
/// Creates an encoder for each core.
pub type Encoders = Arc<dyn Fn() -> Result<Box<dyn RecordEncoder>> + Send + Sync>;

/// Describes a table's key or value to a format.
#[derive(Debug)]
pub struct RecordTable<'a> {
    /// The columns to build, perhaps none; for a sink the same as `declared`.
    pub schema: SchemaRef,
    /// All columns stored in this part of a record.
    pub declared: SchemaRef,
    /// Metadata columns with their keys, to be built after those of `schema`.
    pub metadata: Vec<(FieldRef, String)>,
    /// Whether it is the key.
    pub is_key: bool,
    /// The topic, if the table has exactly one.
    pub topic: Option<&'a str>,
    /// The options, without `key.` or `value.` in front.
    pub options: &'a Options,
}

/// Decodes records into rows.
pub trait RecordDecoder: Send {
    /// Whether a record's schema may be named in a header, which the connector then passes to [`Self::set_schema_header`].
    fn reads_schema_header(&self) -> bool {
        false
    }
    /// Sets the schema header of the next record, before [`Self::waits_for`] and [`Self::push`].
    fn set_schema_header(&mut self, _header: Option<&[u8]>) {}
    /// Describes what is still needed before `record` can be pushed, such as its schema; its split waits and retries. Blocks for
    /// at most 100 ms.
    fn waits_for(&mut self, _record: &[u8]) -> Result<Option<String>> {
        Ok(None)
    }
    /// Decodes a record as any number of rows, or rejects it with `ordinal` as its position. Ordinals ascend until [`Self::finish`].
    fn push(&mut self, ordinal: u64, record: &[u8]);
    /// Like [`Self::push`] for the first few of `records`, which lie in `input`, have no schema header, and have the ordinals from
    /// `first` on. Returns how many it has decoded, and never waits. The caller pushes the next one before it calls this again.
    #[doc(hidden)]
    fn push_run(&mut self, _first: u64, _input: &[u8], _records: &[Range<usize>]) -> usize {
        0
    }
    /// Lets it leave out the texts of rows that the job will drop; returns whether it will.
    #[doc(hidden)]
    fn set_filter(&mut self, _filter: &RowFilter) -> bool {
        false
    }
    /// Like [`Self::push`], for a job that takes unchanged values from the key's last row. Returns `Some` for an update that became
    /// one row, with the columns that it lacks; their values are arbitrary.
    fn push_upsert(&mut self, ordinal: u64, record: &[u8]) -> Option<Vec<usize>> {
        self.push(ordinal, record);
        None
    }
    /// Appends the image of each row that a decoded record has become, if the format has old rows. Call [`Self::set_schema_header`]
    /// first.
    #[doc(hidden)]
    fn row_images(&mut self, _record: &[u8], _images: &mut Vec<RowImage>) {}
    /// Takes all buffered output. [`Decoded::lines`] has the ordinal of each row.
    fn finish(&mut self) -> Result<Decoded>;
}

/// Encodes rows as records.
pub trait RecordEncoder: Send {
    /// Asks for the registry schema that an earlier run wrote, if the table still fits it. Called before [`Self::waits_for`].
    fn prefer_schema(&mut self, _id: u32) {}
    /// The registry id of the schema that it writes, once [`Self::waits_for`] has returned `None`.
    fn schema_id(&self) -> Option<u32> {
        None
    }
    /// Describes what is still needed before rows can be encoded; polled until it returns `None`.
    fn waits_for(&mut self) -> Result<Option<String>> {
        Ok(None)
    }
    /// Appends records; exactly one per row if the format is append-only. `kinds` as in [`super::Encoder::encode`].
    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()>;
}

/// Encoded records, one after the other.
#[derive(Debug, Default)]
pub struct Records {
    /// An encoder appends a record here, then calls [`Self::end`].
    pub bytes: Vec<u8>,
    /// For each record: its row, its end offset, and whether it is present.
    ends: Vec<(usize, usize, bool)>,
}

impl Records {
    /// Ends a record. It gets the key and the metadata of `row`.
    pub fn end(&mut self, row: usize) {
        self.ends.push((row, self.bytes.len(), true));
    }

    /// Adds a null record for `row`, as distinct from an empty one.
    pub fn absent(&mut self, row: usize) {
        self.ends.push((row, self.bytes.len(), false));
    }

    /// Record number `at`.
    #[must_use]
    pub fn get(&self, at: usize) -> Option<&[u8]> {
        let (_, end, is_there) = *self.ends.get(at)?;
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before].1);
        is_there.then(|| &self.bytes[start..end])
    }

    /// Each record with its row.
    pub fn iter(&self) -> impl Iterator<Item = (usize, Option<&[u8]>)> {
        self.ends.iter().enumerate().map(|(at, (row, ..))| (*row, self.get(at)))
    }

    /// Removes all records.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}
