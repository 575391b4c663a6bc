//! Converts the values of a test file to columns, and columns to one canonical JSON string per value. Both directions go through
//! the engine's own `json` format, so that a test reads and writes values as files do.

use std::fmt::Write as _;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use tiderace_crds::yaml::{Entry, Node, Value};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::format::{Format, FormatKind, JsonOptions};
use tiderace_engine::functions::with_interval_texts;
use tiderace_engine::sql::closest_name;
use tiderace_engine::time::Zone;

use super::test_file::{Row, invalid};

/// The longest row that a test file may have, in bytes of JSON.
const ROW_BYTES_MAX: usize = 16 << 20;

fn json() -> Format {
    let options = JsonOptions { fail_on_unknown_field: true, ..JsonOptions::default() };
    Format { kind: FormatKind::Json(options), record_bytes_max: ROW_BYTES_MAX }
}

/// The columns that rows of a test file name.
pub(super) struct Columns<'c> {
    /// The name of their table or sink.
    pub of: &'c str,
    pub schema: SchemaRef,
    /// Columns that can't be given because the table computes them.
    pub computed: &'c [String],
    /// The time zone assumed for instants written without one.
    pub zone: Zone,
}

impl Columns<'_> {
    /// The index of a column: an exact match, or else an unambiguous case-insensitive one.
    pub fn find(&self, name: &str) -> Option<usize> {
        let names = || self.schema.fields().iter().map(|field| field.name());
        let mut near = names().enumerate().filter(|(_, other)| other.eq_ignore_ascii_case(name)).map(|(at, _)| at);
        names().position(|other| other == name).or_else(|| near.next().filter(|_| near.next().is_none()))
    }

    /// The error for a name that [`Self::find`] doesn't know.
    pub fn unknown(&self, name: &str, span: &std::ops::Range<usize>) -> Diagnostic {
        if self.computed.iter().any(|computed| computed.eq_ignore_ascii_case(name)) {
            return invalid(format!("cannot set the computed column `{name}` of `{}`", self.of), span);
        }
        let names = || self.schema.fields().iter().map(|field| field.name().as_str());
        invalid(format!("`{}` has no column `{name}`", self.of), span).hint(match closest_name(name, names()) {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("expected one of: {}", names().collect::<Vec<_>>().join(", ")),
        })
    }

    /// Converts the rows to the column types; omitted columns are NULL.
    pub fn read(&self, rows: &[Row]) -> Result<RecordBatch, Vec<Diagnostic>> {
        let mut problems = Vec::new();
        let mut text = String::new();
        for row in rows {
            let mut values: Vec<Option<&Entry>> = vec![None; self.schema.fields().len()];
            for entry in &row.columns {
                match self.find(&entry.key) {
                    Some(at) if values[at].is_none() => values[at] = Some(entry),
                    Some(_) => problems.push(invalid(format!("duplicate column `{}`", entry.key), &entry.key_span)),
                    None => problems.push(self.unknown(&entry.key, &entry.key_span)),
                }
            }

            // Name every column: a record with none of them would be mistaken for an envelope around rows.
            text.push('{');
            for (at, (field, value)) in self.schema.fields().iter().zip(values).enumerate() {
                text.push_str(if at > 0 { "," } else { "" });
                push_text(field.name(), &mut text);
                text.push(':');
                match value {
                    Some(entry) => self.push(&entry.value, field.data_type(), &mut text),
                    None => text.push_str("null"),
                }
            }

            text.push_str("}\n");
        }

        if !problems.is_empty() {
            return Err(problems);
        }

        let mut decoder = json().decoder(&self.schema, &self.schema).map_err(|problem| vec![problem])?;
        decoder.begin(self.of);
        decoder.push(text.as_bytes());
        decoder.end();

        let decoded = decoder.finish().map_err(|problem| vec![problem])?;
        if decoded.rejected.is_empty() {
            return Ok(decoded.rows);
        }

        let told = decoded.rejected.into_iter().map(|bad| {
            // Strip the markers that delimit values for redaction.
            let message = bad.message.replace(['\u{2068}', '\u{2069}'], "");
            let row = bad.position.and_then(|line| rows.get(usize::try_from(line).ok()?.checked_sub(1)?));
            let entry = row.and_then(|row| row.columns.iter().find(|entry| message.contains(&format!("'{}'", entry.key))));
            let span = entry.map(|entry| &entry.value.span).or(row.map(|row| &row.span));
            let problem = Diagnostic::new(Code::InvalidTest, format!("`{}`: {message}", self.of));
            match span {
                Some(span) => Diagnostic { span: invalid("", span).span, ..problem },
                None => problem,
            }
        });
        Err(told.collect())
    }

    /// Encodes a value for the `json` format. Scalars become strings, which all types accept.
    fn push(&self, node: &Node, kind: &DataType, out: &mut String) {
        match (&node.value, kind) {
            _ if node.is_null() => out.push_str("null"),
            (Value::Scalar { text, .. }, DataType::Timestamp(_, zone)) => push_text(&self.time(text, zone.is_some()), out),
            (Value::Scalar { text, is_plain: true }, DataType::Float32 | DataType::Float64) => {
                push_text(
                    match text.to_ascii_lowercase().trim_start_matches('+') {
                        ".nan" => "NaN",
                        ".inf" => "Infinity",
                        "-.inf" => "-Infinity",
                        _ => text.as_str(),
                    },
                    out,
                );
            }
            (Value::Scalar { text, .. }, _) => push_text(text, out),
            (Value::List { items, .. }, kind) => {
                let inner = match kind {
                    DataType::List(inner) | DataType::LargeList(inner) => inner.data_type(),
                    _ => &DataType::Null,
                };
                out.push('[');
                for (at, item) in items.iter().enumerate() {
                    out.push_str(if at > 0 { "," } else { "" });
                    self.push(item, inner, out);
                }
                out.push(']');
            }
            (Value::Map(entries), kind) => {
                out.push('{');
                for (at, entry) in entries.iter().enumerate() {
                    out.push_str(if at > 0 { "," } else { "" });
                    push_text(&entry.key, out);
                    out.push(':');
                    self.push(&entry.value, type_of(kind, &entry.key), out);
                }
                out.push('}');
            }
        }
    }

    /// Normalizes a SQL time for the format: a date means its midnight, and an instant without offset is in the session's zone.
    fn time(&self, text: &str, is_instant: bool) -> String {
        let has_offset = text.trim().parse::<Timestamp>().is_ok();
        match text.trim().parse::<DateTime>() {
            Ok(clock) if !has_offset && !is_instant => clock.to_string(),
            Ok(clock) if !has_offset => {
                let clock_us = clock.to_zoned(TimeZone::UTC).ok().map(|clock| clock.timestamp().as_microsecond());
                let instant = clock_us.and_then(|us| Timestamp::from_microsecond(self.zone.last_instant_us(us)?).ok());
                instant.map_or_else(|| text.to_owned(), |instant| instant.to_string())
            }
            // Leave it to the format.
            _ => text.to_owned(),
        }
    }
}

/// The type of a ROW's field, or of a MAP's values.
pub(super) fn type_of<'t>(kind: &'t DataType, name: &str) -> &'t DataType {
    match kind {
        DataType::Struct(fields) => {
            fields.iter().find(|field| field.name().eq_ignore_ascii_case(name)).map_or(&DataType::Null, |field| field.data_type())
        }
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(pair) if pair.len() == 2 => pair[1].data_type(),
            _ => &DataType::Null,
        },
        _ => &DataType::Null,
    }
}

fn push_text(text: &str, out: &mut String) {
    // Writing JSON into a String doesn't fail.
    let _infallible = write!(out, "{}", serde_json::Value::from(text));
}

/// Each value of the rows as JSON, row by row.
pub(super) fn texts(rows: &RecordBatch) -> Result<Vec<Vec<String>>> {
    let failed = |error: String| Diagnostic::new(Code::Internal, format!("cannot format rows: {error}"));
    let rows = with_interval_texts(rows).map_err(|error| failed(error.to_string()))?;
    let mut texts = vec![Vec::with_capacity(rows.num_columns()); rows.num_rows()];
    for (field, column) in rows.schema().fields().iter().zip(rows.columns()) {
        let schema: SchemaRef = Arc::new(Schema::new(vec![Field::clone(field).with_name("v").with_nullable(true)]));
        let alone = RecordBatch::try_new(schema.clone(), vec![column.clone()]).map_err(|error| failed(error.to_string()))?;
        let mut lines = Vec::new();
        json().encoder(&schema)?.encode(&alone, None, &mut lines)?;
        let lines = String::from_utf8(lines).map_err(|error| failed(error.to_string()))?;
        for (row, line) in texts.iter_mut().zip(lines.lines()) {
            let value = line.strip_prefix(r#"{"v":"#).and_then(|line| line.strip_suffix('}'));
            row.push(value.ok_or_else(|| failed(format!("unexpected encoding {line}")))?.to_owned());
        }
    }

    Ok(texts)
}

/// Formats a value for display; strings lose their quotes unless that would hide something.
pub(super) fn for_people(json: &str) -> String {
    match serde_json::from_str(json) {
        _ if json == "null" => "NULL".to_owned(),
        Ok(serde_json::Value::String(text)) if text.is_empty() || text.trim() != text || text.eq_ignore_ascii_case("null") => {
            format!("'{text}'")
        }
        Ok(serde_json::Value::String(text)) => text,
        _ => json.to_owned(),
    }
}

/// Formats a value for a test file, in YAML flow style.
pub(super) fn for_yaml(json: &str) -> String {
    match serde_json::from_str(json) {
        _ if json == "null" => "NULL".to_owned(),
        Ok(serde_json::Value::String(text)) if is_plain(&text) => text,
        _ => json.chars().map(|c| if needs_escape(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() }).collect(),
    }
}

/// Formats a name as a key in a test file.
pub(super) fn key_for_yaml(name: &str) -> String {
    for_yaml(&serde_json::Value::from(name).to_string())
}

/// JSON allows some characters in strings that YAML rejects, or reads as line breaks.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Whether `text` can be written as a plain YAML scalar, also in flow style.
fn is_plain(text: &str) -> bool {
    let first = text.chars().next();
    !tiderace_crds::yaml::is_null_word(text)
        && text.trim() == text
        && first.is_some_and(|first| first.is_alphanumeric() || first == '_' || first == '/')
        && !text.ends_with(':')
        && !text.contains(": ")
        && !text.contains(" #")
        && !text.contains(['[', ']', '{', '}', ','])
        && !text.contains(needs_escape)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::datatypes::TimeUnit;

    use super::super::test_file::{CaseStep, Rows, TestFile};
    use super::*;

    fn columns(of: &'static str) -> Columns<'static> {
        let micros = |zone: Option<&str>| DataType::Timestamp(TimeUnit::Microsecond, zone.map(Into::into));
        let fields = vec![
            Field::new("id", DataType::Int64, false),
            Field::new("name", DataType::Utf8View, true),
            Field::new("price", DataType::Decimal128(10, 2), true),
            Field::new("weight", DataType::Float64, true),
            Field::new("at", micros(None), true),
            Field::new("instant", micros(Some("UTC")), true),
            Field::new("tags", DataType::List(Arc::new(Field::new("item", DataType::Utf8View, true))), true),
        ];

        let schema = Arc::new(Schema::new(fields));
        Columns { of, schema, computed: &[], zone: Zone::parse("Europe/Berlin").unwrap() }
    }

    fn read(rows: &str) -> Result<Vec<Vec<String>>, Vec<Diagnostic>> {
        let text = format!("cases:\n  - name: a\n    given:\n      t: {rows}\n    late: 0\n");
        let file = TestFile::parse(&text).unwrap();
        let CaseStep::Rows(_, Rows::Inline(inline)) = &file.cases[0].given[0] else { panic!("{file:?}") };
        columns("t").read(&inline.rows).map(|rows| texts(&rows).unwrap())
    }

    #[test]
    fn values_are_read_as_sql_writes_them() {
        let rows = read(
            "[{id: 1, name: 007, price: 1.1, weight: .5, at: 2026-01-01, instant: 2026-07-01 12:00:00, tags: [a, 'b, c']}, \
             {ID: 2, name: '', weight: .inf, at: 2026-01-01 00:00:05.250, instant: '2026-07-01T12:00:00Z'}]",
        );
        let rows = rows.unwrap();
        let wanted = ["1", "\"007\"", "1.10", "0.5", "\"2026-01-01 00:00:00\"", "\"2026-07-01 10:00:00Z\"", "[\"a\",\"b, c\"]"];
        assert_eq!(rows[0], wanted);

        let wanted = ["2", "\"\"", "null", "\"Infinity\"", "\"2026-01-01 00:00:05.25\"", "\"2026-07-01 12:00:00Z\"", "null"];
        assert_eq!(rows[1], wanted);
    }

    #[test]
    fn what_does_not_fit_is_told_with_its_column() {
        let told = |rows: &str| read(rows).unwrap_err().remove(0);
        assert!(told("[{id: one}]").message.contains("cannot parse 'one' as BIGINT"), "{}", told("[{id: one}]"));
        assert!(told("[{id: 1}, {name: a}]").message.contains("NOT NULL"));
        assert_eq!(told("[{id: 1, nam: a}]").hint.as_deref(), Some("did you mean `name`?"));
    }

    #[test]
    fn what_is_written_is_read_as_the_same() {
        for text in [
            "a",
            "",
            "null",
            "a: b",
            "a #b",
            "a, b",
            "- a",
            "ü ß",
            "12",
            "x:",
            "a\u{fffe}\u{ffff}\u{7f}\u{85}\u{2028}",
            "\"q\"",
            "two\nlines",
            " a",
            "2026-01-01 12:00:05",
        ] {
            let json = serde_json::Value::from(text).to_string();
            let rows = read(&format!("[{{id: 1, name: {}}}]", for_yaml(&json))).unwrap();
            assert_eq!(rows[0][1], json, "{text:?} as {}", for_yaml(&json));
        }
    }
}
