//! `debezium-json` as a source: the output of Debezium's connectors in their default configuration.
//!
//! ```text
//! line ─▶ envelope {before, after, op} ─┬─▶ old row −1   (refused where the database sent only its key)
//!         perhaps beside its schema     └─▶ new row +1   (refused where the database left out a long value)
//! ```
//! The schema specifies how numbers and times are encoded; without it, ambiguous values are rejected. Nothing is guessed, since a
//! wrong number would go unnoticed.

mod metadata;
mod mongo;
mod old_rows;
mod other;
mod placeholder;
mod schema;

use std::borrow::Cow;

use arrow::datatypes::SchemaRef;
use tiderace_base::record_stamp::RowImage;

use super::changelog::members;
use super::columns::{Decode, FieldSet, flaw};
use super::json::shapes::{Example, Observer};
use super::json::{JsonOptions, RecordReader};
use super::lines::LineDecoder;
use super::run::Run;
use super::scalar::as_text;
use super::wire::{Numbers, Wire};
use crate::connect::{OptionSpec, OptionType, Options, Rejected, UPSERT_KEY};
use crate::error::{Code, Result};
use old_rows::{OldRows, Source};
pub use placeholder::Placeholder;

/// The option for a [`Placeholder`].
pub(crate) const PLACEHOLDER: &str = "debezium-json.unavailable-value-placeholder";

/// How Debezium's envelope is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct DebeziumOptions {
    /// How `before` and `after` are read.
    pub json: JsonOptions,
    /// Whether the envelope must (not) be wrapped in a field `payload`; `None`: either.
    pub schema_include: Option<bool>,
}

impl DebeziumOptions {
    /// Reads the options of `debezium-json`.
    pub fn read(options: &Options) -> Result<Self> {
        Ok(Self {
            json: JsonOptions::read(options, "debezium-json")?,
            schema_include: options.bool("debezium-json.schema-include")?,
        })
    }
}

/// The options of `debezium-json`.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("debezium-json.schema-include", OptionType::Bool)
        .doc("Whether each record is wrapped in 'schema' and 'payload' fields. Default: a source accepts both forms; a sink writes no schema."),
    OptionSpec::new(PLACEHOLDER, OptionType::Text).default(Placeholder::DEFAULT).doc(Placeholder::DOC),
    OptionSpec::new("debezium-json.timestamp-format.standard", OptionType::Choice(&["SQL", "ISO-8601"]))
        .doc("The format of timestamps; see `json.timestamp-format.standard`."),
    OptionSpec::new("debezium-json.ignore-parse-errors", OptionType::Bool).default("false").doc("`true` is `'on_error' = 'skip_unreadable'`."),
    OptionSpec::new("debezium-json.fail-on-missing-field", OptionType::Bool).default("false")
        .doc("Reject a record that has no field for a column, instead of reading NULL."),
    OptionSpec::new("debezium-json.fail-on-unknown-field", OptionType::Bool).default("false")
        .doc("Reject a record if 'before' or 'after' has a field that is not a column."),
    OptionSpec::new("debezium-json.encode.ignore-null-fields", OptionType::Bool).default("false")
        .doc("Omit fields whose value is NULL when writing."),
];

/// `{"before": …, "after": …, "op": "c"}`, with or without `{"schema": …, "payload": …}` around it.
pub struct DebeziumLines {
    reader: RecordReader,
    declared: SchemaRef,
    schema_include: Option<bool>,
    scratch: String,
    /// The schema by which the columns are read; empty: the last record had none.
    schema: String,
    old_rows: OldRows,
    placeholder: Placeholder,
    /// The job keeps each key's last row, so an old row only tells the key.
    is_upsert: bool,
    /// See [`LineDecoder::accept_unchanged`].
    accepts_unchanged: bool,
    unchanged: Option<Vec<usize>>,
}

/// The parts of a record.
struct Envelope<'a> {
    before: Option<&'a str>,
    after: Option<&'a str>,
    op: Option<&'a str>,
    source: Option<&'a str>,
    /// The enclosing object.
    whole: &'a str,
}

impl DebeziumLines {
    /// See [`RecordReader::new`].
    pub fn new(schema: &SchemaRef, declared: &SchemaRef, options: DebeziumOptions, placeholder: Placeholder) -> Result<Self> {
        let mut lines = Self {
            reader: RecordReader::new(schema, declared, options.json)?,
            declared: declared.clone(),
            schema_include: options.schema_include,
            scratch: String::new(),
            schema: String::new(),
            old_rows: OldRows::default(),
            placeholder,
            is_upsert: declared.fields().iter().any(|field| field.metadata().contains_key(UPSERT_KEY)),
            accepts_unchanged: false,
            unchanged: None,
        };
        lines.begin();
        Ok(lines)
    }

    fn envelope<'a>(&mut self, text: &'a str) -> Decode<Envelope<'a>> {
        const NAMES: [&str; 4] = ["before", "after", "op", "source"];

        if self.schema_include != Some(false)
            && let Some(whole) = self.behind_known_schema(text)
        {
            let [before, after, op, source] = members(whole, NAMES, &mut self.scratch)?;
            return Ok(Envelope { before, after, op, source, whole });
        }

        let [before, after, op, source, payload, schema] =
            members(text, ["before", "after", "op", "source", "payload", "schema"], &mut self.scratch)?;
        let whole = match (self.schema_include, payload, op) {
            (Some(true), None, _) if !text.contains("\"payload\":") => {
                return flaw(Code::BadRecord, "the envelope has no 'payload', but 'debezium-json.schema-include' is true");
            }
            (Some(true), Some(payload), _) | (None, Some(payload), None) => payload,
            _ => {
                self.use_schema(None);
                return Ok(Envelope { before, after, op, source, whole: text });
            }
        };

        self.use_schema(schema);
        let [before, after, op, source] = members(whole, NAMES, &mut self.scratch)?;
        Ok(Envelope { before, after, op, source, whole })
    }

    /// The payload, if the record begins with the schema that is in use: most of each record, and always the same.
    fn behind_known_schema<'a>(&self, text: &'a str) -> Option<&'a str> {
        if self.schema.is_empty() {
            return None;
        }
        let rest = text.strip_prefix("{\"schema\":")?.strip_prefix(self.schema.as_str())?.strip_prefix(",\"payload\":")?;
        rest.trim_end().strip_suffix('}').filter(|payload| payload.starts_with('{'))
    }

    fn use_schema(&mut self, schema: Option<&str>) {
        match schema {
            Some(schema) if schema == self.schema => {}
            Some(schema) => {
                self.reader.shapes.clear();
                schema::apply(schema, &mut self.reader);
                schema.clone_into(&mut self.schema);
            }
            None if self.schema.is_empty() => {}
            None => {
                self.schema.clear();
                self.forget_encodings();
            }
        }
    }

    fn forget_encodings(&mut self) {
        self.reader.shapes.clear();
        for column in self.reader.columns().iter_mut() {
            column.set_wire(Wire::Untold(Numbers::Unknown));
        }
    }

    fn checks_old_rows(&self) -> bool {
        !self.is_upsert && !self.old_rows.are_whole()
    }

    /// Learns the shape of a change that has become rows of these weights.
    fn learn(&mut self, text: &str, envelope: &Envelope<'_>, weights: &[i64]) {
        let old_row = envelope.before.filter(|_| weights.contains(&-1));
        let new_row = envelope.after.filter(|_| weights.contains(&1));
        if !(self.accepts_unchanged || old_row.is_some() && self.checks_old_rows()) {
            let deciding = &["before", "after", "op", "payload"];
            self.reader.learn(&Example { text, old_row, new_row, deciding, constant: Some("schema") });
        }
    }

    /// A row image as a JSON object; MongoDB's are encoded as strings.
    fn row<'a>(&self, image: &'a str) -> Cow<'a, str> {
        match image.starts_with('"').then(|| mongo::plain_row(image)).flatten() {
            Some(row) => Cow::Owned(row),
            None => Cow::Borrowed(image),
        }
    }

    fn old(&mut self, envelope: &Envelope<'_>, op: &str, weights: &mut Vec<i64>) -> Decode<()> {
        let Some(before) = envelope.before else {
            let source = Source::of(envelope.whole);
            let why = format!("op {op} requires 'before', which is missing or null: {}", source.whole_rows());
            return flaw(Code::PartialRow, why);
        };

        let before = self.row(before);
        let after = envelope.after.map(|after| self.row(after));
        if !self.is_upsert {
            if let Some(column) = self.unsent_columns(&before).first() {
                return unsent(self.reader.columns()[*column].field.name(), envelope);
            }
            self.old_rows.check(&before, after.as_deref(), envelope.whole, &self.declared, &mut self.reader)?;
        }

        self.reader.encoded_record(&before).map_err(|mut flaw| {
            if flaw.code == Code::MissingField {
                flaw.code = Code::PartialRow;
                flaw.message = format!(
                    "'before' is not the complete old row, {}: {}",
                    flaw.message,
                    Source::of(envelope.whole).whole_rows()
                );
            }
            flaw
        })?;

        weights.push(-1);
        Ok(())
    }

    /// The new row, with the values that it omits taken from the old one where possible.
    fn after<'a>(&self, envelope: &Envelope<'a>, op: &str) -> Decode<Cow<'a, str>> {
        let Some(after) = envelope.after else {
            return flaw(Code::PartialRow, format!("op {op} requires 'after', which is missing or null"));
        };
        let after = self.row(after);
        let before = envelope.before.filter(|_| self.placeholder.may_occur_in(&after));
        Ok(before.and_then(|before| self.completed(&after, &self.row(before))).map_or(after, Cow::Owned))
    }

    /// Also an insert may lack a value: Debezium turns the change of a key into a delete and an insert.
    fn new_row(&mut self, after: &str, envelope: &Envelope<'_>, weights: &mut Vec<i64>) -> Decode<()> {
        if let Some(column) = self.unsent_columns(after).first() {
            return unsent(self.reader.columns()[*column].field.name(), envelope);
        }

        if !self.is_upsert {
            self.old_rows.saw_new(after);
        }

        self.reader.encoded_record(after)?;
        weights.push(1);
        Ok(())
    }

    fn update(&mut self, envelope: &Envelope<'_>, op: &str, weights: &mut Vec<i64>) -> Decode<()> {
        let after = self.after(envelope, op)?;
        if self.is_upsert && self.accepts_unchanged {
            let lacking = self.unsent_columns(&after);
            // Only Debezium omits values, and its updates keep their key.
            if envelope.before.is_none() || !lacking.is_empty() {
                let is_key =
                    |name: &str| self.declared.field_with_name(name).is_ok_and(|of| of.metadata().contains_key(UPSERT_KEY));
                let columns = self.reader.columns();
                if let Some(key) = lacking.iter().map(|at| columns[*at].field.name()).find(|name| is_key(name)) {
                    return unsent(key, envelope);
                }
                self.reader.encoded_record(&after)?;
                weights.push(1);
                self.unchanged = Some(lacking);
                return Ok(());
            }
        }

        if envelope.before.is_some() || !self.is_upsert {
            self.old(envelope, op, weights)?;
        }

        self.new_row(&after, envelope, weights)
    }

    /// Fills the new row's omitted, unchanged values from the old row; `None` if the old row has none of them.
    #[cold]
    fn completed(&self, after: &str, before: &str) -> Option<String> {
        let old = old_rows::members(before)?;
        let mut is_changed = false;
        let members = old_rows::members(after)?.into_iter().map(|(name, value)| {
            let old = old.iter().find(|(n, value)| *n == name && *value != "null" && !self.placeholder.is(value));
            let value = match old {
                Some((_, old)) if self.placeholder.is(value) => {
                    is_changed = true;
                    old
                }
                _ => value,
            };
            format!("{}:{value}", serde_json::Value::from(name))
        });

        let row = members.collect::<Vec<_>>().join(",");
        is_changed.then(|| format!("{{{row}}}"))
    }

    /// The columns that are read, and for which a row has a placeholder.
    fn unsent_columns(&mut self, row: &str) -> Vec<usize> {
        let mut members = self.placeholder.may_occur_in(row).then(|| old_rows::members(row)).flatten().unwrap_or_default();
        members.retain(|(_, value)| self.placeholder.is(value));
        let column = |(name, _): &(String, &str)| {
            let name = self.reader.names().declared(name).to_owned();
            self.reader.columns().iter().position(|column| *column.field.name() == name)
        };
        members.iter().filter_map(column).collect()
    }
}

fn unsent(column: &str, envelope: &Envelope<'_>) -> Decode<()> {
    let advice = Source::of(envelope.whole).whole_rows();
    flaw(Code::PartialRow, format!("field '{column}' was not sent, because updates omit unchanged large values: {advice}"))
}

/// The checks that are left for records of a known shape.
struct RowChecks<'a> {
    placeholder: &'a Placeholder,
    /// `None` if it needs no more evidence.
    old_rows: Option<&'a mut OldRows>,
}

impl Observer for RowChecks<'_> {
    fn accepts(&self, text: &[u8]) -> bool {
        !self.placeholder.may_be(text)
    }

    fn saw_new_row(&mut self, row: &[u8]) {
        if let Some(old_rows) = &mut self.old_rows
            && let Some(row) = as_text(row)
        {
            old_rows.saw_new(row);
        }
    }
}

impl LineDecoder for DebeziumLines {
    const HAS_KEYS: bool = true;
    const HAS_RUNS: bool = true;

    fn run(&mut self, run: &mut Run<'_>) {
        if self.placeholder.is_only_text() {
            let old_rows = self.checks_old_rows().then_some(&mut self.old_rows);
            self.reader.run(run, Some(&mut RowChecks { placeholder: &self.placeholder, old_rows }));
        }
    }

    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        // The tombstone that Debezium sends after a deletion, for Kafka's log compaction.
        if text.trim() == "null" {
            return Ok(());
        }

        let envelope = match self.envelope(text) {
            // Kafka's console consumer writes the key before the record, if it is told to.
            Err(_) if text.contains("}\t") && !text.trim_start().starts_with("null") => {
                let (_, value) = text.split_once("}\t").unwrap_or_default();
                if value.trim() == "null" {
                    return Ok(());
                }
                self.envelope(value)?
            }
            answer => answer?,
        };

        let first = weights.len();
        match envelope.op {
            Some(op @ ("\"c\"" | "\"r\"")) => self.new_row(&self.after(&envelope, op)?, &envelope, weights)?,
            Some(op @ "\"u\"") => self.update(&envelope, op, weights)?,
            Some(op @ "\"d\"") => self.old(&envelope, op, weights)?,
            op => {
                return match other::judge(op, envelope.whole)? {
                    other::Other::Nothing => Ok(()),
                    other::Other::NewRow => self.new_row(envelope.whole, &envelope, weights),
                };
            }
        }

        self.learn(text, &envelope, &weights[first..]);
        Ok(())
    }

    fn fields(&mut self) -> &mut FieldSet {
        self.reader.fields()
    }

    fn begin(&mut self) {
        self.schema.clear();
        self.old_rows = OldRows::default();
        self.forget_encodings();
    }

    fn accept_unchanged(&mut self) {
        self.accepts_unchanged = true;
    }

    fn take_unchanged(&mut self) -> Option<Vec<usize>> {
        self.unchanged.take()
    }

    fn row_images(&mut self, text: &str, images: &mut Vec<RowImage>) -> Decode<()> {
        let envelope = self.envelope(text)?;
        let source = envelope.source.and_then(|source| members(source, ["txId", "lsn", "ts_ms"], &mut self.scratch).ok());
        let [transaction, lsn, committed_ms] = source.unwrap_or_default();
        let number = |text: Option<&str>| text?.parse().ok();
        // Oracle's `txId` is a text.
        let source = [transaction.and(number(transaction).or(Some(0))), number(lsn), number(committed_ms)];

        let old_row = envelope.before.filter(|_| matches!(envelope.op, Some("\"u\"" | "\"d\"")));
        if let Some(old_row) = old_row {
            images.push(RowImage::of(self.row(old_row).as_bytes()).with_source(source));
        }
        if let Some(op @ ("\"c\"" | "\"r\"" | "\"u\"")) = envelope.op {
            let overwrites = op != "\"c\"" && old_row.is_none();
            let image = RowImage::of(self.after(&envelope, op)?.as_bytes()).with_source(source);
            images.push(RowImage { overwrites, ..image });
        }
        Ok(())
    }

    fn kept<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        if record.len() <= Rejected::RAW_BYTES_MAX {
            return record;
        }
        let whole = std::str::from_utf8(record).ok().and_then(|text| self.behind_known_schema(text));
        whole.map_or(record, str::as_bytes)
    }
}

#[cfg(test)]
mod tests;
