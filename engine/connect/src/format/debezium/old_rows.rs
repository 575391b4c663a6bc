//! Detects partial old rows. By default PostgreSQL sends only the key, and Debezium fills the rest with NULL, or with 0 and the
//! empty string where the column is NOT NULL. Such a row never existed, so retracting it would make every sum wrong.

use std::collections::VecDeque;

use arrow::datatypes::SchemaRef;
use serde_json::Value;

use crate::error::Code;
use crate::format::columns::{Decode, flaw};
use crate::format::json::{RecordReader, Scanner};

/// Databases that send complete old rows by default.
const WHOLE_BY_DEFAULT: [&str; 6] = ["mysql", "mariadb", "sqlserver", "oracle", "db2", "informix"];

/// Evidence collected from the file so far.
#[derive(Default)]
pub struct OldRows {
    /// An old row had values besides its key, so the table is configured correctly.
    are_whole: bool,
    /// An old row lacked values that it had when it was new.
    are_partial: bool,
    /// The fields of the first new row.
    fields: Option<Vec<String>>,
    /// Recent new rows, kept until it is known whether old rows are complete.
    recent: VecDeque<String>,
    /// The number of searches in `recent`.
    searches: usize,
}

/// The number of new rows kept for comparison with old rows.
const RECENT_MAX: usize = 256;
/// Longer rows are not kept.
const RECENT_BYTES_MAX: usize = 4096;
/// The maximum number of searches for old rows.
const SEARCHES_MAX: usize = 64;

/// The names and texts of the members of an object.
pub fn members(object: &str) -> Option<Vec<(String, &str)>> {
    let mut scanner = Scanner::new(object);
    let mut scratch = String::new();
    let mut members = Vec::new();
    (scanner.peek() == Some(b'{')).then_some(())?;

    let mut is_first = scanner.open(b'{', 0).ok()?;
    while scanner.next_item(b'}', &mut is_first).ok()? {
        let name = scanner.name(&mut scratch).ok()?.to_owned();
        members.push((name, scanner.skip(1, &mut scratch).ok()?));
    }

    Some(members)
}

fn value_in<'a>(row: &[(String, &'a str)], name: &str) -> Option<&'a str> {
    row.iter().find(|(n, _)| n == name).map(|(_, value)| *value)
}

/// Whether a value is Debezium's filler for a missing one.
fn is_nothing(value: &str) -> bool {
    let inner = value.trim_matches('"');
    is_zero(value)
        || matches!(value, "null" | "[]" | "{}" | "\"{}\"" | "\"AA==\"" | "\"00:00:00Z\"")
        || inner.bytes().all(|byte| matches!(byte, b'0' | b'.'))
        || inner.starts_with("1970-01-01T00:00:00") && inner.ends_with('Z')
}

/// Whether it is a filler that is also common in real rows.
fn is_zero(value: &str) -> bool {
    matches!(value, "0" | "0.0" | "false")
}

/// A real row rarely has this many columns that are all 0.
const ZEROS_MIN: usize = 3;

impl OldRows {
    /// Whether all further old rows are accepted.
    pub fn are_whole(&self) -> bool {
        self.are_whole
    }

    /// Records a new row.
    pub fn saw_new(&mut self, image: &str) {
        if self.fields.is_none() {
            self.fields = members(image).map(|members| members.into_iter().map(|(name, _)| name).collect());
        }

        if self.are_whole || self.are_partial || image.len() > RECENT_BYTES_MAX {
            return;
        }

        let is_full = self.recent.len() == RECENT_MAX;
        let mut row = if is_full { self.recent.pop_front().unwrap_or_default() } else { String::new() };
        row.clear();
        row.push_str(image);
        self.recent.push_back(row);
    }

    /// The fields that `old` had as a new row but now lacks; `None` if it wasn't seen as a new row. Without a key, a row may
    /// occur more than once.
    fn lost(&mut self, old: &[(String, &str)], has_key: bool) -> Option<Vec<String>> {
        if self.searches == SEARCHES_MAX || old.iter().all(|(_, value)| is_nothing(value)) {
            return None;
        }

        self.searches += 1;
        let mut found = None;
        for row in self.recent.iter().rev().filter_map(|row| members(row)) {
            if !old.iter().all(|(name, value)| is_nothing(value) || value_in(&row, name) == Some(*value)) {
                continue;
            }
            let is_lost = |name: &str, value: &str| !is_nothing(value) && value_in(old, name).is_none_or(is_nothing);
            let lost: Vec<String> =
                row.iter().filter(|(name, value)| is_lost(name, value)).map(|(name, _)| name.clone()).collect();
            if has_key || lost.is_empty() {
                return Some(lost);
            }
            found.get_or_insert(lost);
        }

        found
    }

    /// Whether each of the last new rows has a value in this field.
    fn is_always_there(&self, name: &str) -> bool {
        let has = |row: &String| members(row).is_some_and(|row| row.iter().any(|(n, value)| n == name && *value != "null"));
        !self.recent.is_empty() && self.recent.iter().all(has)
    }

    /// Refuses an old row that lacks values which the columns of `reader` need. `declared`: the table's columns, of which those of the primary
    /// key are NOT NULL; `envelope`: the record, `new`: its new row.
    pub fn check(
        &mut self,
        old: &str,
        new: Option<&str>,
        envelope: &str,
        declared: &SchemaRef,
        reader: &mut RecordReader,
    ) -> Decode<()> {
        if self.are_whole {
            return Ok(());
        }
        let Some(members) = members(old) else { return Ok(()) };

        let has_key = declared.fields().iter().any(|field| !field.is_nullable());
        let value_of = |reader: &mut RecordReader, column: &str| {
            members.iter().find(|(name, _)| reader.names().declared(name) == column).map(|(_, value)| *value)
        };
        let mut is_key = |name: &str| {
            has_key && declared.field_with_name(reader.names().declared(name)).is_ok_and(|field| !field.is_nullable())
        };
        let beside_key: Vec<&str> = members.iter().filter(|(name, _)| !is_key(name)).map(|(_, value)| *value).collect();

        // Fields that new rows don't have either are not columns of the database's table.
        let new_fields = new.and_then(members_names).or_else(|| self.fields.clone());
        let filled = beside_key.iter().filter(|value| !is_nothing(value)).count();
        let is_whole = match has_key {
            true => filled > 0,
            false => filled > 1 && filled == members.len() && new_fields.as_ref().is_none_or(|fields| fields.len() <= filled),
        };
        if is_whole {
            self.are_whole = true;
            self.recent.clear();
            return Ok(());
        }

        let needed: Vec<String> = reader.columns().iter().map(|column| column.field.name().clone()).collect();
        let lost = if self.are_partial { None } else { self.lost(&members, has_key) };
        let mut lacking = Vec::new();
        let is_sure = lost.is_some() || self.are_partial;
        if let Some(lost) = lost {
            self.are_partial = !lost.is_empty();
            lacking.extend(needed.into_iter().filter(|column| lost.iter().any(|name| reader.names().declared(name) == column)));
        } else {
            // Without a declared key, a single value is assumed to be the key. Several may be a composite key.
            let may_be_whole = !has_key && filled > 1;
            for name in needed {
                let is_key = has_key && declared.field_with_name(&name).is_ok_and(|field| !field.is_nullable());
                let is_known = new_fields.as_ref().is_none_or(|fields| fields.iter().any(|f| reader.names().declared(f) == name));
                let value = value_of(reader, &name);
                let is_lacking = match value {
                    Some("null") if may_be_whole && !is_sure => {
                        let mut names = members.iter().map(|(field, _)| field);
                        names.any(|field| reader.names().declared(field) == name && self.is_always_there(field))
                    }
                    Some(value) if may_be_whole && !is_sure && is_nothing(value) => false,
                    value => value.is_none_or(is_nothing) && (value.is_some() || is_known),
                };
                if !is_key && is_lacking {
                    lacking.push(name);
                }
            }
        }

        let may_be_true = !is_sure
            && beside_key.len() < ZEROS_MIN + usize::from(!has_key)
            && beside_key.iter().all(|value| is_zero(value) || !is_nothing(value));
        let is_missing = lacking.iter().any(|name| value_of(reader, name).is_none());
        if lacking.is_empty() || may_be_true && !is_missing {
            return Ok(());
        }

        let source = Source::of(envelope);
        if !is_sure && !is_missing && WHOLE_BY_DEFAULT.contains(&source.connector.as_str()) {
            self.are_whole = true;
            return Ok(());
        }

        let lacking = lacking.iter().map(|name| format!("'{name}'")).collect::<Vec<_>>().join(", ");
        let or_key = if has_key { "" } else { "; if that is already set, declare the table's PRIMARY KEY" };
        flaw(
            Code::PartialRow,
            format!(
                "'before' has only the key, and the old row cannot be retracted without {lacking}: {}{or_key}",
                source.whole_rows()
            ),
        )
    }
}

fn members_names(object: &str) -> Option<Vec<String>> {
    Some(members(object)?.into_iter().map(|(name, _)| name).collect())
}

/// Where a change comes from, by the envelope's `source`.
pub struct Source {
    /// The kind of database.
    pub connector: String,
    table: String,
}

impl Source {
    /// Reads the source from `envelope`.
    pub fn of(envelope: &str) -> Self {
        let envelope: Value = serde_json::from_str(envelope).unwrap_or_default();
        let part = |name: &str| envelope["source"][name].as_str().unwrap_or_default().to_owned();
        let names = [part("schema"), part("table")];
        let names: Vec<String> = names.iter().filter(|name| !name.is_empty()).map(|name| identifier(name)).collect();
        Self { connector: part("connector"), table: if names.is_empty() { "<table>".into() } else { names.join(".") } }
    }

    /// How to make the database send whole old rows.
    pub fn whole_rows(&self) -> String {
        match self.connector.as_str() {
            "mysql" | "mariadb" => "set binlog_row_image=FULL in the database".to_owned(),
            "mongodb" => "set capture.mode=change_streams_update_full_with_pre_image in the connector, and changeStreamPreAndPostImages for the collection".to_owned(),
            "oracle" => format!("run ALTER TABLE {} ADD SUPPLEMENTAL LOG DATA (ALL) COLUMNS in the database", self.table),
            _ => format!("run ALTER TABLE {} REPLICA IDENTITY FULL in PostgreSQL, and take a new snapshot of the table", self.table),
        }
    }
}

/// Formats a PostgreSQL identifier.
fn identifier(name: &str) -> String {
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && !name.starts_with(|c: char| c.is_ascii_digit());
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stands_for_no_value() {
        for nothing in ["null", "0", "0.0", "\"\"", "false", "\"0.00\"", "\"AA==\"", "\"1970-01-01T00:00:00Z\"", "[]"] {
            assert!(is_nothing(nothing), "{nothing}");
        }
        for value in ["1", "\"a\"", "true", "10", "\"BNI=\"", "{\"a\":1}"] {
            assert!(!is_nothing(value), "{value}");
        }
    }

    #[test]
    fn the_advice_names_the_table_and_fits_the_database() {
        let of = |source: &str| Source::of(&format!(r#"{{"source":{source}}}"#)).whole_rows();
        assert!(
            of(r#"{"connector":"postgresql","schema":"public","table":"t"}"#)
                .contains("ALTER TABLE public.t REPLICA IDENTITY FULL")
        );
        assert!(of(r#"{"schema":"public","table":"Orders"}"#).contains(r#"ALTER TABLE public."Orders" REPLICA"#));
        assert!(of("null").contains("ALTER TABLE <table> REPLICA IDENTITY FULL"));
        assert!(of(r#"{"connector":"mysql","table":"t"}"#).contains("binlog_row_image"));
    }
}
