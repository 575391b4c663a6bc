//! Formats individual cells for encoders: one downcast per batch, one match per cell.

use std::fmt::Write as _;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryViewArray, BooleanArray, Date32Array, Decimal128Array, Float32Array, Float64Array,
    Int64Array, StringViewArray, Time64MicrosecondArray, TimestampMicrosecondArray, UInt64Array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, TimeUnit};

use super::columns::is_json;
use super::scalar::{self, TimestampStandard};
use crate::error::{Code, Diagnostic, Result};

/// A column whose cells can be written.
pub struct Cells {
    nulls: Option<NullBuffer>,
    kind: CellsKind,
}

enum CellsKind {
    Null,
    Bool(BooleanArray),
    Int(Int64Array),
    Uint(UInt64Array),
    F32(Float32Array),
    F64(Float64Array),
    Decimal(Decimal128Array, i8),
    Date(Date32Array),
    Time(Time64MicrosecondArray),
    Timestamp(TimestampMicrosecondArray, bool),
    Text(StringViewArray),
    Json(StringViewArray),
    Bytes(BinaryViewArray),
    List(OffsetBuffer<i32>, Box<Cells>),
    /// Names are JSON strings with the colon.
    Struct(Vec<(String, Cells)>),
    Map(OffsetBuffer<i32>, Box<Cells>, Box<Cells>),
}

/// Whether a column of this type can be written as JSON; nested types only where `nested`.
pub fn check_type(field: &Field, nested: bool) -> Result<()> {
    super::columns::Column::new(&std::sync::Arc::new(field.clone()))?;
    if !nested && field.data_type().is_nested() {
        return Err(Diagnostic::new(
            Code::UnsupportedSchema,
            format!("column '{}' of type {} cannot be stored in a single cell", field.name(), super::columns::sql_type(field)),
        )
        .hint("use the 'json' or 'parquet' format, or select its fields"));
    }

    Ok(())
}

impl Cells {
    /// Wraps a column; the type was checked with [`check_type`].
    pub fn new(field: &Field, array: &ArrayRef) -> Result<Self> {
        let failed = |e: arrow::error::ArrowError| Diagnostic::internal(format!("column '{}': {e}", field.name()));
        let cast = |to: &DataType| arrow::compute::cast(array, to).map_err(failed);
        let kind = match field.data_type() {
            DataType::Null => CellsKind::Null,
            DataType::Boolean => CellsKind::Bool(array.as_boolean().clone()),
            DataType::UInt64 => CellsKind::Uint(array.as_primitive().clone()),
            data_type if data_type.is_integer() => CellsKind::Int(cast(&DataType::Int64)?.as_primitive().clone()),
            DataType::Float32 => CellsKind::F32(array.as_primitive().clone()),
            DataType::Float64 => CellsKind::F64(array.as_primitive().clone()),
            DataType::Decimal128(_, scale) => CellsKind::Decimal(array.as_primitive().clone(), *scale),
            DataType::Date32 => CellsKind::Date(array.as_primitive().clone()),
            DataType::Time32(_) | DataType::Time64(_) => {
                CellsKind::Time(cast(&DataType::Time64(TimeUnit::Microsecond))?.as_primitive().clone())
            }
            DataType::Timestamp(_, zone) => {
                let micros = cast(&DataType::Timestamp(TimeUnit::Microsecond, zone.clone()))?;
                CellsKind::Timestamp(micros.as_primitive().clone(), zone.is_some())
            }
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
                let texts = cast(&DataType::Utf8View)?.as_string_view().clone();
                if is_json(field) { CellsKind::Json(texts) } else { CellsKind::Text(texts) }
            }
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => {
                CellsKind::Bytes(cast(&DataType::BinaryView)?.as_binary_view().clone())
            }
            DataType::List(child) => {
                let list = array.as_list::<i32>();
                CellsKind::List(list.offsets().clone(), Box::new(Self::new(child, list.values())?))
            }
            DataType::Struct(fields) => {
                let columns = array.as_struct().columns().iter().zip(fields);
                let children = columns.map(|(column, field)| Ok((json_name(field.name()), Self::new(field, column)?)));
                CellsKind::Struct(children.collect::<Result<_>>()?)
            }
            DataType::Map(entries, _) => {
                let map = array.as_map();
                let DataType::Struct(pair) = entries.data_type() else {
                    return Err(Diagnostic::internal(format!("column '{}' is not a map", field.name())));
                };
                let keys = Self::new(&pair[0], map.keys())?;
                let values = Self::new(&pair[1], map.values())?;
                CellsKind::Map(map.offsets().clone(), Box::new(keys), Box::new(values))
            }
            other => {
                return Err(Diagnostic::new(
                    Code::Internal,
                    format!("column '{}' of type {other} was not checked", field.name()),
                ));
            }
        };
        Ok(Self { nulls: array.logical_nulls(), kind })
    }

    /// Whether the cell is NULL.
    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    /// The bytes of a cell of type BYTES.
    pub fn bytes(&self, row: usize) -> Option<&[u8]> {
        match &self.kind {
            CellsKind::Bytes(array) => Some(array.value(row)),
            CellsKind::Text(array) | CellsKind::Json(array) => Some(array.value(row).as_bytes()),
            _ => None,
        }
    }

    /// Whether it holds strings, whose empty value differs from NULL.
    pub fn is_text(&self) -> bool {
        matches!(self.kind, CellsKind::Text(_) | CellsKind::Json(_))
    }

    /// Appends the plain text of a cell that is not NULL and not nested.
    pub fn write_text(&self, row: usize, standard: TimestampStandard, out: &mut String) {
        match &self.kind {
            CellsKind::Bool(array) => out.push_str(if array.value(row) { "true" } else { "false" }),
            CellsKind::Int(array) => scalar::write_integer(array.value(row), 1, out),
            CellsKind::Uint(array) => write_infallibly(out, format_args!("{}", array.value(row))),
            CellsKind::F32(array) => write_float(array.value(row), array.value(row).is_finite(), out),
            CellsKind::F64(array) => write_float(array.value(row), array.value(row).is_finite(), out),
            CellsKind::Decimal(array, scale) => scalar::write_decimal(array.value(row), *scale, out),
            CellsKind::Date(array) => scalar::write_date(i64::from(array.value(row)), out),
            CellsKind::Time(array) => scalar::write_time(array.value(row), out),
            CellsKind::Timestamp(array, zoned) => scalar::write_timestamp(array.value(row), *zoned, standard, out),
            CellsKind::Text(array) | CellsKind::Json(array) => out.push_str(array.value(row)),
            CellsKind::Bytes(array) => scalar::write_base64(array.value(row), out),
            CellsKind::Null | CellsKind::List(..) | CellsKind::Struct(_) | CellsKind::Map(..) => {
                debug_assert!(false, "nested types and NULL have no plain text");
            }
        }
    }

    /// Appends a cell as a JSON value.
    pub fn write_json(&self, row: usize, standard: TimestampStandard, ignore_nulls: bool, out: &mut String) {
        if self.is_null(row) {
            return out.push_str("null");
        }

        match &self.kind {
            CellsKind::Null => out.push_str("null"),
            CellsKind::Bool(_) | CellsKind::Int(_) | CellsKind::Uint(_) | CellsKind::Decimal(..) => {
                self.write_text(row, standard, out);
            }
            CellsKind::Json(array) => write_document(array.value(row), out),
            CellsKind::F32(array) if array.value(row).is_finite() => self.write_text(row, standard, out),
            CellsKind::F64(array) if array.value(row).is_finite() => self.write_text(row, standard, out),
            CellsKind::Text(array) => write_json_string(array.value(row), out),
            CellsKind::F32(_)
            | CellsKind::F64(_)
            | CellsKind::Date(_)
            | CellsKind::Time(_)
            | CellsKind::Timestamp(..)
            | CellsKind::Bytes(_) => {
                out.push('"');
                self.write_text(row, standard, out);
                out.push('"');
            }
            CellsKind::List(offsets, child) => {
                out.push('[');
                let (start, end) = (offsets[row] as usize, offsets[row + 1] as usize);
                for i in start..end {
                    if i > start {
                        out.push(',');
                    }
                    child.write_json(i, standard, ignore_nulls, out);
                }
                out.push(']');
            }
            CellsKind::Struct(children) => write_json_object(children, row, standard, ignore_nulls, out),
            CellsKind::Map(offsets, keys, values) => {
                out.push('{');
                let (start, end) = (offsets[row] as usize, offsets[row + 1] as usize);
                let mut key = String::new();
                for i in start..end {
                    if i > start {
                        out.push(',');
                    }
                    key.clear();
                    keys.write_text(i, standard, &mut key);
                    write_json_string(&key, out);
                    out.push(':');
                    values.write_json(i, standard, ignore_nulls, out);
                }

                out.push('}');
            }
        }
    }
}

/// Appends an object of the named cells of a row.
pub fn write_json_object(
    cells: &[(String, Cells)],
    row: usize,
    standard: TimestampStandard,
    ignore_nulls: bool,
    out: &mut String,
) {
    out.push('{');
    let mut is_first = true;
    for (name, cell) in cells {
        if ignore_nulls && cell.is_null(row) {
            continue;
        }
        if !std::mem::take(&mut is_first) {
            out.push(',');
        }
        out.push_str(name);
        cell.write_json(row, standard, ignore_nulls, out);
    }

    out.push('}');
}

/// A row as a JSON object of at most `bytes_max` bytes that can be read back: a value that doesn't fit is truncated and ends in
/// `…`.
pub fn row_json<'a>(columns: impl Iterator<Item = (&'a Field, &'a ArrayRef)>, row: usize, bytes_max: usize) -> String {
    let mut out = String::from("{");
    for (field, column) in columns {
        let value = value_json(field, column, row);
        let name = json_name(field.name());

        // The comma, the bracket, and a cut value of nothing but `…` in quotes.
        let Some(room) = bytes_max.checked_sub(out.len() + name.len() + 7) else { break };
        if out.len() > 1 {
            out.push(',');
        }
        out.push_str(&name);
        if value.len() <= room {
            out.push_str(&value);
            continue;
        }

        // An escape may take six bytes.
        let start = value.strip_prefix('"').unwrap_or(&value);
        let cut = format!("{}…", &start[..start.floor_char_boundary(room / 6)]);
        write_json_string(&cut, &mut out);
    }

    out.push('}');
    out
}

/// One value as JSON; types that the JSON format doesn't support are written as text.
fn value_json(field: &Field, column: &ArrayRef, row: usize) -> String {
    let mut out = String::new();
    let row = arrow::array::UInt32Array::from_value(u32::try_from(row).unwrap_or(u32::MAX), 1);

    // Extract the value first: the conversions below process whole columns.
    let Ok(alone) = arrow::compute::take(column, &row, None) else { return "null".to_owned() };
    let readable = super::columns::Column::new(&std::sync::Arc::new(field.clone())).and_then(|_| Cells::new(field, &alone));
    match readable {
        Ok(cells) => cells.write_json(0, TimestampStandard::Sql, false, &mut out),
        Err(_) if alone.is_null(0) => out.push_str("null"),
        Err(_) => {
            let text = arrow::util::display::array_value_to_string(&alone, 0);
            write_json_string(&text.unwrap_or_else(|_| "?".to_owned()), &mut out);
        }
    }

    out
}

/// A field name as a JSON string with its colon.
pub fn json_name(name: &str) -> String {
    let mut out = String::new();
    write_json_string(name, &mut out);
    out.push(':');
    out
}

fn write_infallibly(out: &mut String, arguments: std::fmt::Arguments<'_>) {
    let _infallible = out.write_fmt(arguments);
}

/// The shortest text that reads back as the same number.
fn write_float(value: impl std::fmt::Debug, is_finite: bool, out: &mut String) {
    let start = out.len();
    write_infallibly(out, format_args!("{value:?}"));
    if !is_finite && out[start..].ends_with("inf") {
        let sign = if out[start..].starts_with('-') { "-" } else { "" };
        out.truncate(start);
        write_infallibly(out, format_args!("{sign}Infinity"));
    }
}

/// Appends a JSON string with quotes and the escapes it needs.
pub fn write_json_string(text: &str, out: &mut String) {
    out.push('"');
    let mut start = 0;
    for (i, byte) in text.bytes().enumerate() {
        if byte >= 0x20 && byte != b'"' && byte != b'\\' {
            continue;
        }

        out.push_str(&text[start..i]);
        start = i + 1;
        match byte {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            other => write_infallibly(out, format_args!("\\u{other:04x}")),
        }
    }

    out.push_str(&text[start..]);
    out.push('"');
}

/// Appends the text of a JSON column on one line. SQL can put any text there; what isn't JSON becomes a string.
#[doc(hidden)]
pub fn write_document(text: &str, out: &mut String) {
    if serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() {
        // JSON has line ends only between its tokens.
        out.extend(text.split(['\n', '\r']));
    } else {
        write_json_string(text, out);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{DurationSecondArray, Int32Array, RecordBatch, StringArray};

    use super::*;

    fn shown(batch: &RecordBatch, row: usize, bytes_max: usize) -> String {
        let schema = batch.schema();
        row_json(schema.fields().iter().map(AsRef::as_ref).zip(batch.columns()), row, bytes_max)
    }

    #[test]
    fn a_row_can_be_read_back_whatever_it_holds_and_however_long_it_is() {
        let texts = StringArray::from(vec![Some("a\"b\n"), None, Some(&"\u{1}é".repeat(9000))]);
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("id", Arc::new(Int32Array::from(vec![1, 2, 3]))),
            ("text", Arc::new(texts)),
            ("lasted", Arc::new(DurationSecondArray::from(vec![Some(5), None, Some(7)]))),
        ];

        let batch = RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(n, c)| (n, c, true))).unwrap();
        let read = |row, max| serde_json::from_str::<serde_json::Value>(&shown(&batch, row, max)).unwrap();
        assert_eq!(read(0, 1000)["text"], "a\"b\n");
        assert_eq!(shown(&batch, 1, 1000), r#"{"id":2,"text":null,"lasted":null}"#);

        for max in [12, 40, 100, 1000, 16384] {
            assert!(shown(&batch, 2, max).len() <= max, "{max}");
            assert!(read(2, max).is_object());
        }
        assert!(read(2, 1000)["text"].as_str().unwrap().ends_with('…'));
    }
}
