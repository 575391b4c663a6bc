//! Values as PostgreSQL prints and reads them.

use std::fmt::Write as _;

use arrow::array::{Array, ArrayRef, AsArray, ListArray};
use arrow::datatypes::{DataType, Field, Schema};
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::format::cells::{self, Cells};
use tiderace_connect::format::columns::{Column, Decode, Kind, TextRules, close_list, flaw, sql_type};
use tiderace_connect::format::scalar::{TimestampStandard, ValueError};

use crate::message::{Cell, INVALID_TEXT};

/// Refuses columns for which PostgreSQL has no plain type or array.
pub fn check(schema: &Schema) -> Result<()> {
    for field in schema.fields() {
        cells::check_type(field, true)?;
        let mut inner = field.data_type();
        while let DataType::List(item) = inner {
            inner = item.data_type();
        }
        if inner.is_nested() {
            let message = format!("column '{}': PostgreSQL has no type for {}", field.name(), sql_type(field));
            return Err(Diagnostic::new(Code::UnsupportedSchema, message)
                .hint("declare it as STRING, which can hold any PostgreSQL type as text"));
        }
    }

    Ok(())
}

/// How the server prints a column's type.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TextForm {
    /// Values or elements are `char(n)`, whose trailing blanks mean nothing.
    pub is_padded: bool,
    /// Separates the elements of arrays.
    pub delimiter: char,
    /// An array that doesn't start at index 1 is rejected. The state of older checkpoints has such arrays, moved to 1.
    #[serde(default)]
    pub checks_bounds: bool,
}

impl Default for TextForm {
    fn default() -> Self {
        Self { is_padded: false, delimiter: ',', checks_bounds: false }
    }
}

/// Adds one slot, even on failure.
pub fn append(column: &mut Column, cell: Cell<'_>, form: TextForm) -> Decode<()> {
    let Some(text) = cell else {
        column.append_filler();
        if column.field.is_nullable() {
            return Ok(());
        }
        return flaw(Code::MissingField, format!("column '{}' is declared NOT NULL, but the value is NULL", column.field.name()));
    };

    if text == INVALID_TEXT {
        column.append_filler();
        return flaw(Code::FieldType, format!("field '{}' is not valid UTF-8", column.field.name()));
    }

    let text = if form.is_padded { text.trim_end_matches(' ') } else { text };
    let rules = TextRules::default();
    match &column.kind {
        // Infinity, or a year before 1 or after 9999. The error shows it as the server does.
        Kind::Timestamp(..) if text.as_bytes().get(4) != Some(&b'-') || text.ends_with(" BC") => column.append_text(text, rules),
        // Sessions are in UTC, so each kind of timestamp can be read as the other.
        Kind::Timestamp(_, false) => column.append_text(text.strip_suffix("+00").unwrap_or(text), rules),
        Kind::Timestamp(_, true) if !text.ends_with("+00") => column.append_text(&format!("{text}Z"), rules),
        // As `bit(1)` is printed.
        Kind::Bool(_) if matches!(text, "0" | "1") => column.append_text(if text == "1" { "true" } else { "false" }, rules),
        Kind::Bytes(_) => column.append_text(text, TextRules { raw_bytes: !text.starts_with(r"\x"), ..rules }),
        // The array is prefixed with its bounds if they don't start at 1.
        Kind::List { .. } if form.checks_bounds && text.starts_with('[') => {
            column.append_filler();
            let message = format!(
                "field '{}': an ARRAY starts at index 1, but this one doesn't: declare the column STRING, or in a copied \
                 database list it in 'columns.as-text'",
                column.field.name()
            );
            flaw(Code::FieldRange, message)
        }
        Kind::List { .. } => {
            let mut rest = text.strip_prefix('[').and_then(|rest| rest.split_once('=')).map_or(text, |(_, rest)| rest);
            array(column, &mut rest, form).unwrap_or_else(|| column.invalid_value(ValueError::TypeMismatch, text))
        }
        _ => column.append_text(text, rules),
    }
}

/// Parses `{…}` from the start of `rest`; `None`: it is not an array of the column's dimensions.
fn array(column: &mut Column, rest: &mut &str, form: TextForm) -> Option<Decode<()>> {
    let Kind::List { child, offsets, validity } = &mut column.kind else { return None };
    let answer = elements(child, rest, form);
    close_list(child.len(), offsets, validity, true);
    answer
}

fn elements(child: &mut Column, rest: &mut &str, form: TextForm) -> Option<Decode<()>> {
    *rest = rest.strip_prefix('{')?;
    let mut unquoted = String::new();
    while !rest.starts_with('}') {
        let answer = if rest.starts_with('{') {
            array(child, rest, form)?
        } else if let Some(quoted) = rest.strip_prefix('"') {
            let mut letters = quoted.chars();
            unquoted.clear();
            loop {
                match letters.next()? {
                    '"' => break,
                    '\\' => unquoted.push(letters.next()?),
                    letter => unquoted.push(letter),
                }
            }

            *rest = letters.as_str();
            append(child, Some(&unquoted), form)
        } else {
            let (word, behind) = rest.split_at(rest.find([form.delimiter, '}'])?);
            *rest = behind;
            append(child, (word != "NULL").then_some(word), form)
        };
        if answer.is_err() {
            return Some(answer);
        }

        *rest = rest.strip_prefix(form.delimiter).unwrap_or(rest);
    }

    *rest = &rest[1..];
    Some(Ok(()))
}

/// A column whose values can be printed for the server.
pub enum Printer {
    Plain(Cells),
    Array(ListArray, Box<Printer>, char),
}

impl Printer {
    pub fn new(field: &Field, array: &ArrayRef, form: TextForm) -> Result<Self> {
        match (field.data_type(), array.as_list_opt::<i32>()) {
            (DataType::List(item), Some(list)) => {
                Ok(Self::Array(list.clone(), Box::new(Self::new(item, list.values(), form)?), form.delimiter))
            }
            _ => Cells::new(field, array).map(Self::Plain),
        }
    }

    pub fn is_null(&self, row: usize) -> bool {
        match self {
            Self::Plain(cells) => cells.is_null(row),
            Self::Array(list, ..) => list.is_null(row),
        }
    }

    /// Appends a value that isn't NULL.
    pub fn print(&self, row: usize, out: &mut String) {
        match self {
            Self::Plain(cells) => match cells.bytes(row).filter(|_| !cells.is_text()) {
                Some(bytes) => {
                    out.push_str(r"\x");
                    for byte in bytes {
                        let _infallible = write!(out, "{byte:02x}");
                    }
                }
                None => cells.write_text(row, TimestampStandard::Sql, out),
            },
            Self::Array(list, child, delimiter) => {
                let start = list.value_offsets()[row] as usize;
                let end = list.value_offsets()[row + 1] as usize;
                out.push('{');
                for at in start..end {
                    if at > start {
                        out.push(*delimiter);
                    }
                    child.print_element(at, out);
                }
                out.push('}');
            }
        }
    }

    fn print_element(&self, at: usize, out: &mut String) {
        if self.is_null(at) {
            return out.push_str("NULL");
        }
        if matches!(self, Self::Array(..)) {
            return self.print(at, out);
        }

        out.push('"');
        let start = out.len();
        self.print(at, out);
        escape(out, start, &[('\\', '\\'), ('"', '"')]);
        out.push('"');
    }

    /// Appends a value as `COPY` reads it.
    pub fn print_for_copy(&self, row: usize, out: &mut String) {
        if self.is_null(row) {
            return out.push_str(r"\N");
        }
        let start = out.len();
        self.print(row, out);
        escape(out, start, &[('\\', '\\'), ('\t', 't'), ('\n', 'n'), ('\r', 'r')]);
    }
}

/// From `start` on, writes the first character of each pair as a backslash and the second.
fn escape(out: &mut String, start: usize, pairs: &[(char, char)]) {
    let escaped = |letter: char| pairs.iter().find(|(plain, _)| *plain == letter).map(|(_, escaped)| *escaped);
    let Some(first) = out[start..].bytes().position(|byte| escaped(char::from(byte)).is_some()) else { return };
    for letter in out.split_off(start + first).chars() {
        match escaped(letter) {
            Some(escaped) => out.extend(['\\', escaped]),
            None => out.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_outside_the_calendar_are_shown_unchanged_and_can_be_read_as_text() {
        let instant = DataType::Timestamp(arrow::datatypes::TimeUnit::Microsecond, Some("UTC".into()));
        for text in ["0044-03-15 12:00:00+00 BC", "0044-03-15 12:00:00 BC", "infinity", "12024-01-01 00:00:00"] {
            let read = |kind: &DataType| {
                let mut column = Column::new(&Field::new("at", kind.clone(), true).into()).expect("a supported type");
                append(&mut column, Some(text), TextForm::default())
            };
            let message = read(&instant).expect_err("it is out of range").message;
            assert!(message.contains(&format!("'{text}'")) && message.ends_with("declare the column STRING"), "{message}");
            assert!(read(&DataType::Utf8View).is_ok());
        }
    }

    #[test]
    fn an_array_with_another_lower_bound_is_rejected_unless_the_checkpoint_has_such_arrays() {
        let stored: TextForm = serde_json::from_str(r#"{"is_padded": false, "delimiter": ","}"#).expect("a stored form");
        let new = TextForm { checks_bounds: true, ..stored };
        let field = Field::new("a", DataType::new_list(DataType::Int32, true), true);
        let mut column = Column::new(&field.into()).expect("a supported type");

        let rejected = append(&mut column, Some("[0:1]={7,8}"), new).expect_err("its indexes would change");
        assert!(rejected.message.contains("starts at index 1"), "{}", rejected.message);
        assert!(append(&mut column, Some("{7,8}"), new).is_ok());
        assert!(append(&mut column, Some("[0:1]={7,8}"), stored).is_ok());
        assert_eq!(column.len(), 3);
    }

    #[test]
    fn any_text_adds_one_slot_to_an_array() {
        const PARTS: [&str; 7] = ["{", "}", ",", "\"", "\\", "ä", "[0:1]="];

        let field = Field::new("a", DataType::new_list(DataType::new_list(DataType::Utf8View, true), true), true);
        let mut column = Column::new(&field.into()).expect("a type of text");
        for number in 0..7_usize.pow(5) {
            let text: String = (0..5).map(|place| PARTS[number / 7_usize.pow(place) % 7]).collect();
            let _either = append(&mut column, Some(&text), TextForm::default());
            assert_eq!(column.len(), number + 1, "{text}");
        }
        column.finish().expect("a valid array");
    }
}
