//! URLs, headers and JSON bodies with `{{column}}` in them. A value is escaped for its place, and is never parsed again.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connect::Options;
use tiderace_connect::format::cells::{Cells, check_type, json_name, write_json_string};
use tiderace_connect::format::scalar::TimestampStandard;

use crate::options::BODY_TEMPLATE;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The longest value in a URL or a header.
const VALUE_BYTES_MAX: usize = 8 << 10;

/// The texts of a row's columns by name, without those that are NULL.
pub(crate) type Values = BTreeMap<String, String>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Path,
    Query,
    Header,
    JsonValue,
    JsonString,
}

#[derive(Clone)]
struct Placeholder {
    before: String,
    column: String,
    place: Place,
}

#[derive(Clone, Default)]
pub(crate) struct Template {
    placeholders: Vec<Placeholder>,
    end: String,
}

impl Template {
    pub(crate) fn literal(text: &str) -> Self {
        Self { placeholders: Vec::new(), end: text.to_owned() }
    }

    /// `place_after` gets all the literal text before a placeholder.
    fn parse(mut text: &str, [open, close]: [&str; 2], place_after: impl Fn(&str) -> Place) -> Self {
        let mut template = Self::default();
        let mut literal = String::new();
        while let Some((before, (column, after))) = text.split_once(open).and_then(|(a, b)| Some((a, b.split_once(close)?))) {
            literal.push_str(before);
            template.push(before, column.trim(), place_after(&literal));
            text = after;
        }
        Self { end: text.to_owned(), ..template }
    }

    fn push(&mut self, text: &str, column: &str, place: Place) {
        self.placeholders.push(Placeholder { before: std::mem::take(&mut self.end) + text, column: column.to_owned(), place });
    }

    /// Flink also writes `{name}`. `aliases` are pairs of a column and its name here.
    pub(crate) fn url(text: &str, aliases: &[(String, String)]) -> Self {
        let text = text.replace("{{", "{").replace("}}", "}");
        let mut url = Self::parse(&text, ["{", "}"], |before| if before.contains('?') { Place::Query } else { Place::Path });
        for placeholder in &mut url.placeholders {
            if let Some((column, _)) = aliases.iter().find(|(_, alias)| *alias == placeholder.column) {
                placeholder.column.clone_from(column);
            }
        }
        url
    }

    pub(crate) fn add_parameter(&mut self, column: &str) {
        let separator = if self.sample("x").contains('?') { '&' } else { '?' };
        self.push(&format!("{separator}{}=", utf8_percent_encode(column, RESERVED)), column, Place::Query);
    }

    pub(crate) fn header(text: &str) -> Self {
        Self::parse(text, ["{{", "}}"], |_| Place::Header)
    }

    pub(crate) fn read_body(options: &Options, schema: &Schema) -> Result<Option<Self>> {
        let Some(text) = options.text(BODY_TEMPLATE) else { return Ok(None) };
        if options.secret_name(BODY_TEMPLATE).is_some() {
            return Err(options.invalid(BODY_TEMPLATE, "cannot be a SECRET").hint("send the secret in a header"));
        }

        let body = Self::parse(text, ["{{", "}}"], |before| {
            let quotes = before.replace(r"\\", "").replace(r#"\""#, "").matches('"').count();
            if quotes % 2 == 1 { Place::JsonString } else { Place::JsonValue }
        });

        // Valid as a value and inside a string, but not as part of a number or of an escape.
        serde_json::from_str::<serde_json::Value>(&body.sample("[]"))
            .map_err(|error| options.invalid(BODY_TEMPLATE, format!("is not valid JSON: {error}")))?;
        body.check(options, BODY_TEMPLATE, schema).map(|()| Some(body))
    }

    pub(crate) fn object(columns: &[String]) -> Self {
        let mut object = Self::literal("{");
        for (at, column) in columns.iter().enumerate() {
            object.push(&format!("{}{}", if at == 0 { "" } else { "," }, json_name(column)), column, Place::JsonValue);
        }
        object.end.push('}');
        object
    }

    /// Checks that the table has the columns that the option `key` names.
    pub(crate) fn check(&self, options: &Options, key: &str, schema: &Schema) -> Result<()> {
        self.placeholders.iter().try_for_each(|Placeholder { column, place, .. }| match schema.field_with_name(column) {
            Ok(field) => check_type(field, *place == Place::JsonValue),
            Err(_) => Err(options.invalid(key, format!("names '{column}', which is not a column of the table"))),
        })
    }

    pub(crate) fn columns(&self) -> impl Iterator<Item = &str> {
        self.placeholders.iter().map(|placeholder| placeholder.column.as_str())
    }

    /// The text before the first placeholder, if there is one.
    pub(crate) fn prefix(&self) -> Option<&str> {
        self.placeholders.first().map(|placeholder| placeholder.before.as_str())
    }

    /// The text with `value` for each placeholder.
    pub(crate) fn sample(&self, value: &str) -> String {
        self.placeholders.iter().flat_map(|placeholder| [&placeholder.before, value]).chain([&*self.end]).collect()
    }

    /// A URL or a header. Fails for a value that would not arrive as it is.
    pub(crate) fn text(&self, values: &Values) -> Result<String, String> {
        let mut text = String::new();
        for Placeholder { before, column, place } in &self.placeholders {
            let part = if *place == Place::Header { "a header" } else { "the URL" };
            let refuse = |why: &str| Err(format!("column '{column}' cannot be sent in {part}: {why}"));
            let Some(value) = values.get(column) else { return refuse("it has no value") };
            text.push_str(before);

            match place {
                _ if value.len() > VALUE_BYTES_MAX => return refuse(&format!("it is longer than {VALUE_BYTES_MAX} bytes")),
                // Escaped dots are resolved, too.
                Place::Path if ["", ".", ".."].contains(&value.as_str()) => {
                    return refuse(&format!("'{value}' would change the path"));
                }
                Place::Header if value.contains(char::is_control) || value.trim_ascii() != value => {
                    return refuse("it has a control character, or a space at an end");
                }
                Place::Header => text.push_str(value),
                _ => text.extend(utf8_percent_encode(value, RESERVED)),
            }
        }

        Ok(text + &self.end)
    }

    /// Appends a body.
    pub(crate) fn write_json(&self, columns: &Columns<'_>, row: usize, out: &mut String) {
        for Placeholder { before, column, place } in &self.placeholders {
            out.push_str(before);
            match columns.cells.get(column.as_str()).filter(|cells| !cells.is_null(row)) {
                None => out.push_str("null"),
                Some(cells) if *place == Place::JsonValue => cells.write_json(row, columns.standard, false, out),
                Some(cells) => {
                    let start = out.len();
                    write_json_string(&columns.text(cells, row), out);
                    out.pop();
                    out.remove(start);
                }
            }
        }

        out.push_str(&self.end);
    }
}

/// Some columns of a batch, by name.
pub(crate) struct Columns<'a> {
    cells: BTreeMap<&'a str, Cells>,
    standard: TimestampStandard,
}

impl<'a> Columns<'a> {
    pub(crate) fn new(rows: &RecordBatch, names: impl Iterator<Item = &'a str>, standard: TimestampStandard) -> Result<Self> {
        let cells = names.map(|name| {
            let at = rows.schema_ref().index_of(name).map_err(Diagnostic::internal)?;
            Ok((name, Cells::new(rows.schema_ref().field(at), rows.column(at))?))
        });
        Ok(Self { cells: cells.collect::<Result<_>>()?, standard })
    }

    fn text(&self, cells: &Cells, row: usize) -> String {
        let mut text = String::new();
        cells.write_text(row, self.standard, &mut text);
        text
    }

    pub(crate) fn values(&self, row: usize) -> Values {
        let present = self.cells.iter().filter(|(_, cells)| !cells.is_null(row));
        present.map(|(name, cells)| ((*name).to_owned(), self.text(cells, row))).collect()
    }
}
