//! Prints values as literals of SQL.

use std::fmt::Write as _;

use arrow::array::timezone::Tz;
use arrow::array::{ArrayRef, AsArray, Float64Array, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, TimeUnit};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::format::cells::Cells;
use tiderace_connect::format::scalar::{TimestampStandard, write_time, write_timestamp};

use crate::client::identifier;
use crate::column::Column;
use crate::rows::{Form, shift};

enum Style {
    Number,
    /// A number, date or time for a column of another kind.
    Quoted,
    Text,
    /// The server would store a string's bytes in a `BIT`, not its number.
    TextAsBits,
    Bytes,
    /// The shortest digits of the largest FLOAT would be out of its range.
    Float(Float64Array),
    Time(Int64Array),
    /// With the zone that converts it, and whether to an instant.
    Timestamp(Int64Array, Option<(Tz, bool)>),
}

/// Prints the values of one array for one column of the server.
pub struct Printer<'a> {
    cells: Cells,
    style: Style,
    column: &'a Column,
    /// The column's width, or its fractional digits.
    size: usize,
    /// A delete must name its key as the server has stored it.
    is_key: bool,
}

impl<'a> Printer<'a> {
    pub fn of(rows: &RecordBatch, at: usize, column: &'a Column, zone: Option<Tz>, is_key: bool) -> Result<Self> {
        let field = rows.schema_ref().field(at);
        let array = rows.column(at);
        let to = |array: &ArrayRef, kind| cast(array, &kind).map_err(Diagnostic::internal);
        let micros = |kind| Ok::<Int64Array, Diagnostic>(to(&to(array, kind)?, DataType::Int64)?.as_primitive().clone());
        let size = column.size(0);
        let is_numeric = matches!(column.form(), Some(Form::Number | Form::Bits));

        let style = match field.data_type() {
            DataType::Boolean => {
                let cells = Cells::new(&Field::new("", DataType::Int64, true), &to(array, DataType::Int64)?)?;
                return Ok(Self { cells, style: if is_numeric { Style::Number } else { Style::Quoted }, column, size, is_key });
            }
            DataType::Float32 if column.kind == "float" => Style::Float(to(array, DataType::Float64)?.as_primitive().clone()),
            DataType::Float64 if is_numeric => Style::Float(array.as_primitive().clone()),
            DataType::Time32(_) | DataType::Time64(_) => Style::Time(micros(DataType::Time64(TimeUnit::Microsecond))?),
            DataType::Timestamp(_, of_instant) => {
                let to_instant = column.form() == Some(Form::Instant);
                let zone = zone.filter(|_| to_instant != of_instant.is_some()).map(|zone| (zone, to_instant));
                Style::Timestamp(micros(DataType::Timestamp(TimeUnit::Microsecond, of_instant.clone()))?, zone)
            }
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Style::Bytes,
            kind if kind.is_string() && column.kind == "bit" => Style::TextAsBits,
            kind if kind.is_string() => Style::Text,
            kind if is_numeric && kind.is_numeric() && !kind.is_floating() => Style::Number,
            _ => Style::Quoted,
        };
        Ok(Self { cells: Cells::new(field, array)?, style, column, size, is_key })
    }

    pub fn print(&self, row: usize, out: &mut String) -> Result<()> {
        let plain = |out: &mut String| self.cells.write_text(row, TimestampStandard::Sql, out);
        match &self.style {
            _ if self.cells.is_null(row) => out.push_str("NULL"),
            Style::Number => plain(out),
            Style::Float(values) if values.value(row).is_finite() => drop(write!(out, "{:e}", values.value(row))),
            Style::Quoted | Style::Float(_) => quoted(out, plain),
            Style::Text => self.print_text(row, out),
            Style::TextAsBits => {
                out.push_str("CAST(");
                self.print_text(row, out);
                out.push_str(" AS UNSIGNED)");
            }
            Style::Bytes => {
                let bytes = self.cells.bytes(row).unwrap_or_default();
                let width = if self.is_key && self.column.kind == "binary" { self.size } else { 0 };
                let padded = bytes.iter().chain(std::iter::repeat_n(&0, width.saturating_sub(bytes.len())));
                let digits =
                    padded.flat_map(|byte| [byte >> 4, byte & 15]).filter_map(|digit| char::from_digit(digit.into(), 16));
                out.push_str("_binary x");
                quoted(out, |out| out.extend(digits));
            }
            Style::Time(values) => {
                let us = self.checked(values.value(row))?;
                quoted(out, |out| self.print_time(us, out));
            }
            Style::Timestamp(values, zone) => {
                let us = self.checked(values.value(row))?;
                let us = zone.and_then(|(zone, to_instant)| shift(us, zone, to_instant)).unwrap_or(us);
                quoted(out, |out| write_timestamp(us, false, TimestampStandard::Sql, out));
            }
        }

        Ok(())
    }

    fn print_text(&self, row: usize, out: &mut String) {
        let text = self.cells.bytes(row).and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default();
        let text = if self.is_key && self.column.kind == "char" { text.trim_end_matches(' ') } else { text };
        quoted(out, |out| {
            for part in text.split_inclusive(['\'', '\\']) {
                out.push_str(part);
                out.extend(part.chars().next_back().filter(|last| matches!(last, '\'' | '\\')));
            }
        });
    }

    /// `IN` compares a TIME as text, so it needs all of the column's digits.
    fn print_time(&self, us: i64, out: &mut String) {
        let start = out.len();
        write_time(us, out);
        if self.column.kind == "time" && self.size > 0 {
            out.extend((us % 1_000_000 == 0).then_some('.'));
            out.extend(std::iter::repeat_n('0', ("00:00:00.".len() + self.size).saturating_sub(out.len() - start)));
        }
    }

    /// Fails for a key that the server would round.
    fn checked(&self, us: i64) -> Result<i64> {
        if !self.is_key || us % 10_i64.pow(6_u32.saturating_sub(self.size as u32)) == 0 {
            return Ok(us);
        }
        let Column { name, kind, full_type, .. } = self.column;
        let message = format!("a key has more fractional digits than its column '{name}' of type {full_type}");
        Err(Diagnostic::new(Code::DatabaseRefused, message).hint(format!("alter the column to {kind}(6)")))
    }
}

fn quoted(out: &mut String, print: impl FnOnce(&mut String)) {
    out.push('\'');
    print(out);
    out.push('\'');
}

/// Appends the values of a row, with commas between them.
pub fn print_row(printers: &[Printer<'_>], row: usize, out: &mut String) -> Result<()> {
    printers.iter().enumerate().try_for_each(|(at, printer)| {
        out.extend((at > 0).then_some(','));
        printer.print(row, out)
    })
}

/// An expression of the column that equals only the same bytes of UTF-8, whatever its collation.
pub fn spelling(column: &Column) -> String {
    format!("CAST(CONVERT({} USING utf8mb4) AS BINARY)", identifier(&column.name))
}

/// The condition for rows that have one of the printed `keys`. `columns` finds them by the index, and `spelled`, unless it is the
/// same, drops those that only their collation takes for equal.
pub fn has_key<'a>(columns: &[String], spelled: &[String], keys: impl Iterator<Item = &'a str>) -> String {
    let keys = Vec::from_iter(keys).join("),(");
    let among = |names: &[String]| format!("({}) IN (({keys}))", names.join(", "));
    if columns == spelled { among(columns) } else { format!("{} AND {}", among(columns), among(spelled)) }
}
