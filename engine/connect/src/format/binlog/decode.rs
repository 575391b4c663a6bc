//! Records to rows with weights.

use std::borrow::Cow;

use arrow::datatypes::{FieldRef, SchemaRef};
use regex::Regex;
use serde_json::Value;
use smallvec::SmallVec;
use tiderace_base::record_stamp::RowImage;

use super::statements::removes_rows;
use super::{BinlogFormat, Producer};
use crate::connect::UPSERT_KEY;
use crate::error::record::value;
use crate::error::{Code, Result};
use crate::format::changelog::members;
use crate::format::columns::{Decode, FieldSet, Kind, flaw};
use crate::format::envelope::{Envelope, Enveloped};
use crate::format::json::{RecordReader, Scanner};
use crate::format::lines::LineDecoder;
use crate::format::wire::Wire;

const FULL_IMAGE: &str = "set binlog_row_image = FULL on the server, and restart the job from a new snapshot";

/// The records that are no changes of rows, besides those with `isDdl`.
const CANAL_OTHERS: &[&str] = &[
    "CREATE",
    "ALTER",
    "RENAME",
    "CINDEX",
    "DINDEX",
    "QUERY",
    "DDL",
    "GTID",
    "XACOMMIT",
    "XAROLLBACK",
    "MHEARTBEAT",
    "TIDB_WATERMARK",
];
const MAXWELL_OTHERS: &[&str] =
    &["bootstrap-start", "bootstrap-complete", "heartbeat", "table-create", "table-alter", "database-create", "database-alter"];

type Texts<'a> = SmallVec<&'a str, 32>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Insert,
    Update,
    Delete,
}

pub struct BinlogLines {
    format: BinlogFormat,
    reader: RecordReader,
    wire: Wire,
    declared_columns: usize,
    /// The job keeps each key's last row, so a delete needs only its key.
    is_upsert: bool,
    scratch: String,
    old_row: String,
}

impl BinlogLines {
    /// See [`RecordReader::new`].
    pub fn new(schema: &SchemaRef, declared: &SchemaRef, format: &BinlogFormat) -> Result<Self> {
        Ok(Self {
            format: format.clone(),
            reader: RecordReader::new(schema, declared, format.json)?,
            wire: Wire::Plain,
            declared_columns: declared.fields().len(),
            is_upsert: declared.fields().iter().any(|field| field.metadata().contains_key(UPSERT_KEY)),
            scratch: String::new(),
            old_row: String::new(),
        })
    }

    fn set_wire(&mut self, wire: Wire) {
        if std::mem::replace(&mut self.wire, wire) != wire {
            let differs = |kind: &Kind| matches!(kind, Kind::Bool(_) | Kind::Date(_) | Kind::Timestamp(..) | Kind::Bytes(_));
            for column in self.reader.columns().iter_mut().filter(|column| differs(&column.kind)) {
                column.wire = wire;
            }
        }
    }

    /// `None` for a record that changes no rows.
    fn change(&self, kind: &str, is_ddl: bool, sql: Option<&str>) -> Decode<Option<Change>> {
        use Producer::{Canal, Maxwell};

        let others = if self.format.producer == Canal { CANAL_OTHERS } else { MAXWELL_OTHERS };
        match (self.format.producer, kind) {
            (Canal, "INSERT" | "INIT") | (Maxwell, "insert" | "bootstrap-insert") => Ok(Some(Change::Insert)),
            (Canal, "UPDATE") | (Maxwell, "update") => Ok(Some(Change::Update)),
            (Canal, "DELETE") | (Maxwell, "delete") => Ok(Some(Change::Delete)),
            (Canal, "TRUNCATE" | "ERASE") | (Maxwell, "table-drop" | "database-drop") => unlisted_deletes(),
            _ if sql.is_some_and(|sql| removes_rows(&unquoted(sql))) => unlisted_deletes(),
            _ if is_ddl || others.contains(&kind) => Ok(None),
            _ => flaw(Code::BadRecord, format!("unknown type {}", value(format_args!("'{kind:.20}'")))),
        }
    }

    /// The rows in `data` or `old`.
    fn rows<'a>(&mut self, text: Option<&'a str>) -> Decode<Texts<'a>> {
        match (text, self.format.producer) {
            (Some(text), Producer::Canal) => elements(text, &mut self.scratch),
            _ => Ok(text.into_iter().collect()),
        }
    }

    /// Refuses what the server logs with `binlog_row_image = MINIMAL`: deletes with only the key, and updates without it.
    fn check_image(&mut self, change: Change, row: &str, key: &str) -> Decode<()> {
        let key = elements(key, &mut self.scratch)?;
        let mut names = Texts::new();
        each_member(row, &mut self.scratch, |name, _| names.push(name))?;
        let is_partial = match change {
            Change::Delete => !self.is_upsert && names.len() == key.len() && key.len() < self.declared_columns,
            _ => key.iter().any(|part| !names.iter().any(|name| name.eq_ignore_ascii_case(part))),
        };
        if is_partial { flaw(Code::PartialRow, format!("'data' lacks columns of the row: {FULL_IMAGE}")) } else { Ok(()) }
    }

    /// Refuses a row that may lack its NULLs: its update would not tell that a value was NULL before.
    fn check_nulls(&mut self, row: &str) -> Decode<()> {
        let mut names = Texts::new();
        each_member(row, &mut self.scratch, |name, _| names.push(name))?;

        for (at, column) in self.reader.columns().iter().map(|column| column.field.name()).enumerate() {
            // Fields are usually in the order of the columns.
            let mut names = names.iter().cycle().skip(at).take(names.len()).map(|name| unquoted(name));
            if !names.any(|name| name.chars().flat_map(char::to_lowercase).eq(column.chars().flat_map(char::to_lowercase))) {
                let remedy =
                    "run Maxwell with output_nulls = true; if it has that, set 'maxwell-json.fail-on-missing-field' = 'false'";
                return flaw(Code::PartialRow, format!("'data' lacks the field '{column}': {remedy}"));
            }
        }

        Ok(())
    }

    /// Writes the row as it was before an update to `old_row`.
    fn compose_old_row(&mut self, new: &str, old: &str) -> Decode<()> {
        let row = &mut self.old_row;
        let mut changed = Texts::new();
        row.clear();
        row.push('{');
        each_member(old, &mut self.scratch, |name, member| {
            changed.push(name);
            row.extend([member, ","]);
        })?;

        each_member(new, &mut self.scratch, |name, member| {
            if !changed.contains(&name) {
                row.extend([member, ","]);
            }
        })?;

        row.truncate(row.trim_end_matches(',').len());
        row.push('}');
        Ok(())
    }
}

impl LineDecoder for BinlogLines {
    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        // A tombstone.
        if text.trim() == "null" {
            return Ok(());
        }

        let names = ["type", "data", "old", "database", "table", "isDdl", "sql", "pkNames", "mysqlType", "ts"];
        let [kind, data, old, database, table, is_ddl, sql, key, types, time] = members(text, names, &mut self.scratch)?;
        let Some(kind) = kind.map(unquoted) else { return flaw(Code::BadRecord, "the record has no 'type'") };

        let included = [is_included(self.format.database.as_ref(), database), is_included(self.format.table.as_ref(), table)];
        if included.contains(&Some(false)) {
            return Ok(());
        }
        let Some(change) = self.change(&kind, is_ddl == Some("true"), sql)? else { return Ok(()) };
        if included.contains(&None) {
            return flaw(Code::BadRecord, "the record lacks the 'database' or 'table' that an 'include' option asks for");
        }
        if data.is_none() {
            return flaw(Code::PartialRow, format!("type {kind} requires 'data', which is missing or null"));
        }

        // Records without MySQL's types come from a sink such as Flink's or ours, which writes base64.
        let is_canal = self.format.producer == Producer::Canal;
        self.set_wire(Wire::MySql { is_utc: !is_canal, has_latin1_bytes: is_canal && types.is_some() });

        let rows = self.rows(data)?;
        let old = self.rows(old.filter(|_| change == Change::Update))?;
        if change == Change::Update && old.len() != rows.len() {
            return flaw(Code::PartialRow, format!("the update lacks the old values of a row in 'old': {FULL_IMAGE}"));
        }

        if let Some((row, key)) = rows.first().zip(key).filter(|_| change != Change::Insert) {
            self.check_image(change, row, key)?;
        }

        // Sinks write no time, and keep the NULLs of `old`.
        if self.format.requires_nulls && !self.is_upsert && time.is_some() {
            for row in &rows {
                self.check_nulls(row)?;
            }
        }

        for (at, row) in rows.iter().enumerate() {
            if let Some(old) = old.get(at) {
                self.compose_old_row(row, old)?;
                self.reader.encoded_record(&self.old_row)?;
                weights.push(-1);
            }
            self.reader.encoded_record(row)?;
            weights.push(if change == Change::Delete { -1 } else { 1 });
        }

        Ok(())
    }

    fn fields(&mut self) -> &mut FieldSet {
        self.reader.fields()
    }

    fn row_images(&mut self, text: &str, images: &mut Vec<RowImage>) -> Decode<()> {
        let [kind, data, old] = members(text, ["type", "data", "old"], &mut self.scratch)?;
        let kind = unquoted(kind.unwrap_or_default());
        let overwrites = matches!(&*kind, "INIT" | "bootstrap-insert");
        let old_rows = self.rows(old.filter(|_| kind.eq_ignore_ascii_case("update")))?;

        for (at, row) in self.rows(data)?.iter().enumerate() {
            if let Some(old) = old_rows.get(at) {
                self.compose_old_row(row, old)?;
                images.push(image_of(&self.old_row, &mut self.scratch)?);
            }
            images.push(RowImage { overwrites, ..image_of(row, &mut self.scratch)? });
        }
        Ok(())
    }
}

impl Enveloped for BinlogLines {
    fn envelope_of(&self, text: &str, columns: &[(FieldRef, String)]) -> Option<Envelope> {
        const NAMES: [&str; 7] = ["ts", "database", "table", "sqlType", "pkNames", "primary_key_columns", "es"];
        const KEYS: [&str; 6] = ["database", "table", "sql-type", "pk-names", "primary-key-columns", "event-timestamp"];
        let [time, others @ ..] = members(text, NAMES, &mut String::new()).ok()?;
        let wanted = KEYS.into_iter().zip(others).filter(|(key, _)| columns.iter().any(|(_, wanted)| wanted == key));
        let source = wanted.filter_map(|(key, text)| Some((key, serde_json::from_str::<Value>(text?).ok()?))).collect();
        let unit_ms = if self.format.producer == Producer::Canal { 1 } else { 1000 };
        Some(Envelope { schema: None, source, time_ms: time.and_then(|time| time.parse::<i64>().ok()?.checked_mul(unit_ms)) })
    }
}

/// An old row has its members in another order than it had as a new row, and Maxwell may omit NULLs.
fn image_of(row: &str, scratch: &mut String) -> Decode<RowImage> {
    let mut hash = 0_u32;
    each_member(row, scratch, |_, member| {
        if !member.ends_with("null") {
            hash = hash.wrapping_add(RowImage::of(member.as_bytes()).hash);
        }
    })?;
    Ok(RowImage { hash, ..RowImage::default() })
}

fn unlisted_deletes<T>() -> Decode<T> {
    flaw(
        Code::PartialRow,
        "a table or partition was truncated or dropped, and the record does not list the deleted rows: restart the job from a new snapshot, and use DELETE to empty captured tables",
    )
}

/// `None` if the record doesn't have the name, as a statement about a database has no table.
fn is_included(pattern: Option<&Regex>, name: Option<&str>) -> Option<bool> {
    pattern.map_or(Some(true), |pattern| name.map(unquoted).filter(|name| !name.is_empty()).map(|name| pattern.is_match(&name)))
}

/// The text of a JSON string.
fn unquoted(json: &str) -> Cow<'_, str> {
    let unescaped = json.contains('\\').then(|| serde_json::from_str(json).ok()).flatten();
    unescaped.map_or_else(|| Cow::Borrowed(json.trim_matches('"')), Cow::Owned)
}

fn elements<'a>(array: &'a str, scratch: &mut String) -> Decode<Texts<'a>> {
    let mut scanner = Scanner::new(array);
    let mut all = Texts::new();
    if scanner.peek() != Some(b'[') {
        return flaw(Code::BadRecord, "'data', 'old' and 'pkNames' must be arrays");
    }

    let mut is_first = scanner.open(b'[', 0)?;
    while scanner.next_item(b']', &mut is_first)? {
        all.push(scanner.skip(1, scratch)?);
    }

    Ok(all)
}

/// Visits the quoted name and the whole text of each member of valid JSON.
fn each_member<'a>(object: &'a str, scratch: &mut String, mut visit: impl FnMut(&'a str, &'a str)) -> Decode<()> {
    let mut scanner = Scanner::new(object);
    if scanner.peek() != Some(b'{') {
        return flaw(Code::BadRecord, "a row in 'data' or 'old' is not a JSON object");
    }

    let mut is_first = scanner.open(b'{', 0)?;
    while scanner.next_item(b'}', &mut is_first)? {
        let start = scanner.place();
        let name = scanner.skip(1, scratch)?;
        scanner.colon()?;
        scanner.skip(1, scratch)?;
        visit(name, scanner.since(start));
    }

    Ok(())
}
