//! SQL values as JSON, as `to_json` writes them.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, StringViewArray};
use arrow::datatypes::{DataType, Field};

use super::check_length;
use crate::error::{Code, Diagnostic, Result};
use crate::format::cells::{write_document, write_json_string};
use crate::format::columns::is_json;
use crate::types::is_declared_json;

/// Appends the value of a row.
pub type Writer = Box<dyn Fn(usize, &mut String) -> Result<()>>;

/// Gives the usual output of plain values.
pub type Output<'a> = &'a dyn Fn(&ArrayRef) -> Result<StringViewArray>;

/// With `has_documents`, the texts of `array` are JSON already.
pub fn writer(array: &ArrayRef, has_documents: bool, output: Output<'_>) -> Result<Writer> {
    let inner = |field: &Field, array| {
        let is_document = field.data_type().is_string() && (is_json(field) || is_declared_json(field));
        writer(array, has_documents || is_document, output)
    };

    let range = |offsets: &[i32], row: usize| offsets[row] as usize..offsets[row + 1] as usize;
    let write: Writer = match array.data_type() {
        DataType::List(item) => {
            let offsets = array.as_list::<i32>().offsets().clone();
            let item = inner(item, array.as_list::<i32>().values())?;
            Box::new(move |row, out| sequence(['[', ']'], range(&offsets, row), out, &item))
        }
        DataType::Struct(fields) => {
            let columns = fields.iter().zip(array.as_struct().columns());
            let columns =
                columns.map(|(field, column)| Ok((field.clone(), inner(field, column)?))).collect::<Result<Vec<_>>>()?;
            Box::new(move |row, out| {
                sequence(['{', '}'], 0..columns.len(), out, &|at, out| member(columns[at].0.name(), &columns[at].1, row, out))
            })
        }
        DataType::Map(..) => {
            let map = array.as_map();
            let offsets = map.offsets().clone();
            let keys = output(map.keys())?;
            let value = inner(map.entries_fields().1, map.values())?;
            Box::new(move |row, out| {
                sequence(['{', '}'], range(&offsets, row), out, &|at, out| member(keys.value(at), &value, at, out))
            })
        }
        other if other.is_nested() => {
            return Err(
                Diagnostic::new(Code::Unsupported, "this type in a JSON function is not supported").hint("cast it to text")
            );
        }
        other => {
            let texts = output(array)?;
            let write = if has_documents { write_document } else { scalar(other) };
            Box::new(move |row, out| {
                write(texts.value(row), out);
                Ok(())
            })
        }
    };

    let nulls = array.logical_nulls();
    Ok(Box::new(move |row, out| {
        match &nulls {
            Some(nulls) if nulls.is_null(row) => out.push_str("null"),
            _ => write(row, out)?,
        }
        check_length(out.len())
    }))
}

/// Turns the usual output of a value into JSON.
fn scalar(data_type: &DataType) -> fn(&str, &mut String) {
    match data_type {
        DataType::Boolean => |text, out| out.push_str(if text == "t" { "true" } else { "false" }),
        DataType::Timestamp(..) => |text, out| {
            let (time, era) = text.strip_suffix(" BC").map_or((text, ""), |time| (time, " BC"));
            let minutes = if matches!(time.as_bytes(), [.., b'+' | b'-', _, _]) { ":00" } else { "" };
            out.extend(["\"", &time.replace(' ', "T"), minutes, era, "\""]);
        },
        // NaN and the infinities become strings.
        number if number.is_numeric() => write_document,
        _ => write_json_string,
    }
}

fn member(key: &str, value: &Writer, row: usize, out: &mut String) -> Result<()> {
    write_json_string(key, out);
    out.push(':');
    value(row, out)
}

fn sequence(
    [open, close]: [char; 2],
    range: Range<usize>,
    out: &mut String,
    item: &dyn Fn(usize, &mut String) -> Result<()>,
) -> Result<()> {
    out.push(open);
    for at in range.clone() {
        out.extend((at > range.start).then_some(','));
        item(at, out)?;
    }
    out.push(close);
    Ok(())
}
