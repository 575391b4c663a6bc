//! Formats whose records say what happened to a row: `changelog-json`, and `debezium-json` as a sink ([`super::debezium`] reads it).
//!
//! As sources they produce weights: an insert or new image +1, a delete or old image −1. As sinks they write the net changes they
//! get.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use super::Encoder;
use super::columns::{Decode, FieldSet, flaw};
use super::json::{JsonOptions, RecordReader, RecordWriter, Scanner};
use super::lines::LineDecoder;
use crate::connect::{OptionSpec, OptionType, RowKind};
use crate::error::record::value;
use crate::error::{Code, Result};

/// The options of `changelog-json`.
pub const CHANGELOG_OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("changelog-json.timestamp-format.standard", OptionType::Choice(&["SQL", "ISO-8601"]))
        .doc("The format of timestamps; see `json.timestamp-format.standard`."),
    OptionSpec::new("changelog-json.fail-on-missing-field", OptionType::Bool)
        .default("false")
        .doc("Reject a record that has no field for a column, instead of reading NULL."),
    OptionSpec::new("changelog-json.fail-on-unknown-field", OptionType::Bool)
        .default("false")
        .doc("Reject a record if 'data' has a field that is not a column."),
    OptionSpec::new("changelog-json.ignore-parse-errors", OptionType::Bool)
        .default("false")
        .doc("`true` is `'on_error' = 'skip_unreadable'`."),
    OptionSpec::new("changelog-json.encode.ignore-null-fields", OptionType::Bool)
        .default("false")
        .doc("Omit fields whose value is NULL when writing."),
];

/// The texts of the members `wanted` of the object `text`; validates all of `text` as JSON.
pub(super) fn members<'a, const N: usize>(
    text: &'a str,
    wanted: [&str; N],
    scratch: &mut String,
) -> Decode<[Option<&'a str>; N]> {
    let mut found = [None; N];
    let mut scanner = Scanner::new(text);
    if scanner.peek() != Some(b'{') {
        scanner.skip(0, scratch)?;
        return flaw(Code::BadRecord, "the record is not a JSON object");
    }

    let mut is_first = scanner.open(b'{', 0)?;
    while scanner.next_item(b'}', &mut is_first)? {
        let name = scanner.name(scratch)?;
        let index = wanted.iter().position(|w| *w == name);
        let value = scanner.skip(1, scratch)?;
        if let Some(slot) = index.map(|i| &mut found[i])
            && slot.replace(value).is_some()
        {
            return flaw(Code::BadRecord, "duplicate field in the envelope");
        }
    }

    scanner.end()?;
    // `null` and absent mean the same in these envelopes.
    Ok(found.map(|value| value.filter(|v| *v != "null")))
}

/// `{"data": {…}, "op": "+I"}`
pub struct ChangelogLines {
    reader: RecordReader,
    scratch: String,
}

impl ChangelogLines {
    /// See [`RecordReader::new`].
    pub fn new(schema: &SchemaRef, declared: &SchemaRef, options: JsonOptions) -> Result<Self> {
        Ok(Self { reader: RecordReader::new(schema, declared, options)?, scratch: String::new() })
    }
}

impl LineDecoder for ChangelogLines {
    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        let [data, op] = members(text, ["data", "op"], &mut self.scratch)?;
        let weight = match op {
            Some("\"+I\"" | "\"+U\"") => 1,
            Some("\"-U\"" | "\"-D\"") => -1,
            Some(op) => {
                let op: String = op.chars().take(20).collect();
                return flaw(Code::BadRecord, format!("unknown op {}; expected \"+I\", \"-U\", \"+U\" or \"-D\"", value(op)));
            }
            None => return flaw(Code::BadRecord, "the record has no 'op'"),
        };

        let Some(data) = data else { return flaw(Code::BadRecord, "the record has no 'data'") };
        self.reader.record(data)?;
        weights.push(weight);
        Ok(())
    }

    fn fields(&mut self) -> &mut FieldSet {
        self.reader.fields()
    }
}

/// The old and the new row of each change. An old image alone (its new one is elsewhere) is a delete, a new image alone an
/// insert: their sum is the same.
pub(super) fn images(rows: usize, kinds: Option<&[RowKind]>) -> impl Iterator<Item = (Option<usize>, Option<usize>)> {
    let kind = move |row: usize| kinds.map_or(RowKind::Insert, |kinds| kinds[row]);
    let mut rows = (0..rows).peekable();
    std::iter::from_fn(move || {
        let row = rows.next()?;
        Some(match kind(row) {
            RowKind::UpdateBefore => (Some(row), rows.next_if(|next| kind(*next) == RowKind::UpdateAfter)),
            RowKind::Delete => (Some(row), None),
            RowKind::Insert | RowKind::UpdateAfter => (None, Some(row)),
        })
    })
}

/// Writes `{"before":…,"after":…,"op":…}`. A `-U` and the following `+U` become one `u`.
pub struct DebeziumEncoder(RecordWriter);

impl DebeziumEncoder {
    /// For rows of `schema`.
    pub fn new(schema: &SchemaRef, options: JsonOptions) -> Result<Self> {
        Ok(Self(RecordWriter::new(schema, options)?))
    }
}

impl Encoder for DebeziumEncoder {
    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Vec<u8>) -> Result<()> {
        let cells = self.0.cells(rows)?;
        let mut line = String::new();
        for (before, after) in images(rows.num_rows(), kinds) {
            let op = match (before, after) {
                (Some(_), Some(_)) => "u",
                (Some(_), None) => "d",
                (None, _) => "c",
            };

            line.clear();
            for (name, image) in [("{\"before\":", before), (",\"after\":", after)] {
                line.push_str(name);
                match image {
                    Some(row) => self.0.write(&cells, row, &mut line),
                    None => line.push_str("null"),
                }
            }

            line.push_str(",\"op\":\"");
            line.push_str(op);
            line.push_str("\"}\n");
            out.extend_from_slice(line.as_bytes());
        }

        Ok(())
    }
}

/// Writes `{"data":{…},"op":"+I"}`.
pub struct ChangelogEncoder(RecordWriter);

impl ChangelogEncoder {
    /// For rows of `schema`.
    pub fn new(schema: &SchemaRef, options: JsonOptions) -> Result<Self> {
        Ok(Self(RecordWriter::new(schema, options)?))
    }
}

impl Encoder for ChangelogEncoder {
    fn encode(&mut self, rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Vec<u8>) -> Result<()> {
        let cells = self.0.cells(rows)?;
        let mut line = String::new();
        for row in 0..rows.num_rows() {
            line.clear();
            line.push_str("{\"data\":");
            self.0.write(&cells, row, &mut line);
            line.push_str(",\"op\":\"");
            line.push_str(kinds.map_or(RowKind::Insert, |kinds| kinds[row]).short());
            line.push_str("\"}\n");
            out.extend_from_slice(line.as_bytes());
        }

        Ok(())
    }
}
