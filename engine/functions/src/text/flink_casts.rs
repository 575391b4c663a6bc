//! Text as Flink reads and writes it in casts.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::common::Result;

use super::substrings::Substrings;
use crate::call::{Call, Function, INTERNAL};
use crate::properties::Properties;
use crate::rows::{TEXT, takes};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "flink_padded_time",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_padded_time(text)",
        doc: "'2024-2-9 3:04:05' with leading zeros.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, TEXT),
        eval: pad_times,
    },
    Function {
        name: "flink_nested_text",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_nested_text(value)",
        doc: "An ARRAY as [a, NULL], a MAP as {k=v}, and a ROW as (a, b).",
        properties: Properties::PLAIN,
        types: |types| matches!(types, [kind] if has_flink_text(kind)).then(|| (types.to_vec(), TEXT)),
        eval: |call| {
            let values = call.column(0)?;
            call.map_to_text(&mut |row, out| write_value(&values, row.index, out).map(|()| true))
        },
    },
];

/// `text` with a zero before each field of a date or time that has one digit. `None` if it has no such field.
pub fn padded_time(text: &str) -> Option<String> {
    let bytes = text.as_bytes();
    let is_digit = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_digit);

    // A fraction and what follows it stay as they are.
    let end = text.find('.').unwrap_or(text.len());
    let is_short = |at: &usize| is_digit(*at) && !is_digit(at + 1) && (*at == 0 || b"- :T".contains(&bytes[at - 1]));
    let mut places = (0..end).filter(is_short).take(5).peekable();
    places.peek()?;

    let mut padded = text.to_owned();
    for (added, at) in places.enumerate() {
        padded.insert(at + added, '0');
    }

    Some(padded)
}

fn pad_times(call: &Call<'_>) -> Result<ArrayRef> {
    let texts = call.text(0)?;
    let mut out = Substrings::new(texts, call.rows);
    for row in 0..call.rows {
        match texts.get(row).map(|text| (text, padded_time(text))) {
            Some((_, Some(padded))) => out.push_new(&padded),
            Some((text, None)) => out.push(row, 0..text.len()),
            None => out.push_null(),
        }
    }

    Ok(out.finish())
}

/// Whether values of a type have a text that needs neither a time zone nor a precision.
pub fn has_flink_text(kind: &DataType) -> bool {
    match kind {
        DataType::List(inner) | DataType::Map(inner, _) => has_flink_text(inner.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| has_flink_text(field.data_type())),
        _ => kind.is_numeric() || kind.is_string() || matches!(kind, DataType::Null | DataType::Boolean | DataType::Date32),
    }
}

fn write_value(values: &dyn Array, row: usize, out: &mut String) -> Result<()> {
    let mut write_all = |brackets: [char; 2], count: usize, item: &dyn Fn(usize, &mut String) -> Result<()>| {
        out.push(brackets[0]);
        for at in 0..count {
            out.push_str(if at > 0 { ", " } else { "" });
            item(at, out)?;
        }
        out.push(brackets[1]);
        Ok(())
    };

    match values.data_type() {
        kind if values.is_null(row) || kind.is_null() => out.push_str("NULL"),
        DataType::List(_) => {
            let items = values.as_list::<i32>().value(row);
            return write_all(['[', ']'], items.len(), &|at, out| write_value(&items, at, out));
        }
        DataType::Map(..) => {
            let entries = values.as_map().value(row);
            return write_all(['{', '}'], entries.len(), &|at, out| {
                write_value(entries.column(0), at, out)?;
                out.push('=');
                write_value(entries.column(1), at, out)
            });
        }
        DataType::Struct(fields) => {
            return write_all(['(', ')'], fields.len(), &|at, out| write_value(values.as_struct().column(at), row, out));
        }
        DataType::Boolean => out.push_str(if values.as_boolean().value(row) { "TRUE" } else { "FALSE" }),
        _ => ArrayFormatter::try_new(values, &FormatOptions::default())?.value(row).write(out)?,
    }

    Ok(())
}
