//! PostgreSQL's JSON functions. `jsonb` is the same as `json`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array, ListBuilder, StringViewArray, StringViewBuilder};
use arrow::datatypes::Field;
use datafusion::logical_expr::Volatility;
use pgwire::api::Type;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tiderace_base::error::Code;
use tiderace_connect::format::cells::{self, Cells};
use tiderace_connect::format::scalar::TimestampStandard;

use super::function::{Function, Input, check_length};
use super::scalars::cell;
use crate::error::{Error, Result};
use crate::values::types;

/// Of one call of `@>` on a batch, which cannot be interrupted.
const COMPARISONS_MAX: usize = 10_000_000;
/// Compared values are parsed into trees that are many times as large.
const COMPARED_BYTES_MAX: usize = 256 << 10;

pub(super) fn function(name: &str) -> Option<Function> {
    let (pg_type, counts, body): (_, _, fn(&Input) -> Result<ArrayRef>) = match name {
        "json_of" => (Type::JSON, 1..=1, |input| write(input, ["", "", ""])),
        "json_build_array" => (Type::JSON, 0..=1000, |input| write(input, ["[", ",", "]"])),
        "json_build_object" => (Type::JSON, 0..=1000, |input| write(input, ["{", ":", "}"])),
        "json_concatenate" => (Type::JSON, 1..=1, concatenate),
        "json_typeof" => (Type::TEXT, 1..=1, type_names),
        "json_array_length" => (Type::INT4, 1..=1, |input| {
            let length = |text: &str| Ok(parse::<Vec<serde::de::IgnoredAny>>(text)?.len() as i32);
            Ok(Arc::new(documents(input, 0)?.iter().map(|text| text.map(length).transpose()).collect::<Result<Int32Array>>()?))
        }),
        "json_extract_path" => (Type::JSON, 2..=100, |input| extract(input, false)),
        "json_extract_path_text" => (Type::TEXT, 2..=100, |input| extract(input, true)),
        "json_elements" => (Type::TEXT_ARRAY, 1..=1, |input| elements(input, false)),
        "json_elements_text" => (Type::TEXT_ARRAY, 1..=1, |input| elements(input, true)),
        "json_compare" => (Type::INT4, 2..=2, |input| {
            let (left, right) = (documents(input, 0)?, documents(input, 1)?);
            let order = |(a, b)| Ok(compare(&tree(a)?, &tree(b)?) as i32);
            Ok(Arc::new(left.iter().zip(&right).map(|(a, b)| a.zip(b).map(order).transpose()).collect::<Result<Int32Array>>()?))
        }),
        "json_merge" => {
            let function = Function::new(types::field(name, &Type::JSON), Volatility::Immutable, merge).taking(2..=2);
            return Some(
                function.returning(|fields| types::field("merged", if is_json(&fields[0]) { &Type::JSON } else { &Type::TEXT })),
            );
        }
        "json_includes" => (Type::BOOL, 2..=2, includes),
        _ => return None,
    };
    Some(Function::new(types::field(name, &pg_type), Volatility::Immutable, body).taking(counts))
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T> {
    serde_json::from_str(text)
        .map_err(|error| Error::new(Code::InvalidCast, format!("unexpected JSON: {:.200}", error.to_string())))
}

/// An argument as text; a row, a map or an array as JSON.
fn documents(input: &Input, at: usize) -> Result<StringViewArray> {
    if !input.arrays[at].data_type().is_nested() {
        return input.texts(at);
    }
    let only = Input { arrays: vec![input.arrays[at].clone()], fields: vec![input.fields[at].clone()], rows: input.rows };
    Ok(write(&only, ["", "", ""])?.as_string_view().clone())
}

/// Writes the arguments between `open` and `close`. `link` follows the first of each pair.
fn write(input: &Input, [open, link, close]: [&str; 3]) -> Result<ArrayRef> {
    let has_keys = link == ":";
    let column = |at: usize| {
        let is_key = has_keys && at.is_multiple_of(2);
        let array: ArrayRef = if is_key { Arc::new(input.texts(at)?) } else { input.arrays[at].clone() };
        if is_key && (array.null_count() > 0 || at + 1 == input.arrays.len()) {
            return Err(Error::new(Code::InvalidArgument, "a JSON object needs keys that are not NULL, each with a value"));
        }
        let field = Field::new("argument", array.data_type().clone(), true);
        let documents = array.as_string_view_opt().filter(|_| !is_key && is_json(&input.fields[at])).cloned();
        let unfit =
            |_| Error::unsupported(format!("the type of argument {} in a JSON function", at + 1)).hint("cast it to json or text");
        cells::check_type(&field, true).map_err(unfit)?;
        Ok((Cells::new(&field, &array)?, documents))
    };
    let columns = (0..input.arrays.len()).map(column).collect::<Result<Vec<_>>>()?;
    input.build(|row, out| {
        out.push_str(open);
        for (at, (cells, documents)) in columns.iter().enumerate() {
            out.extend((at > 0).then_some(if at.is_multiple_of(2) { "," } else { link }));
            match documents.as_ref().and_then(|texts| cell(texts, row)) {
                Some(document) => cells::write_document(document, out),
                None => cells.write_json(row, TimestampStandard::Iso8601, false, out),
            }
            check_length(out.len())?;
        }
        out.push_str(close);
        Ok(!open.is_empty() || !columns[0].0.is_null(row))
    })
}

/// Joins a list of arrays, or of objects, into one.
fn concatenate(input: &Input) -> Result<ArrayRef> {
    let lists = types::cast(&input.arrays[0], &types::storage(&Type::TEXT_ARRAY))?;
    input.build(|row, out| {
        for part in lists.as_list::<i32>().value(row).as_string_view().iter().flatten() {
            let is_continued = out.pop().is_some();
            out.extend(if is_continued { [",", part.get(1..).unwrap_or_default()] } else { ["", part] });
        }
        Ok(lists.is_valid(row) && !out.is_empty())
    })
}

fn type_names(input: &Input) -> Result<ArrayRef> {
    let texts = documents(input, 0)?;
    input.build(|row, out| {
        let Some(text) = cell(&texts, row) else { return Ok(false) };
        out.push_str(match parse::<&RawValue>(text)?.get().as_bytes()[0] {
            b'{' => "object",
            b'[' => "array",
            b'"' => "string",
            b't' | b'f' => "boolean",
            b'n' => "null",
            _ => "number",
        });
        Ok(true)
    })
}

/// With `is_text`, a string loses its quotes and `null` is NULL.
fn shown(value: &RawValue, is_text: bool) -> Option<Cow<'_, str>> {
    match value.get() {
        text if is_text && text.starts_with(['"', 'n']) => parse::<Option<String>>(text).ok()?.map(Cow::Owned),
        text => Some(text.into()),
    }
}

fn extract(input: &Input, is_text: bool) -> Result<ArrayRef> {
    fn step<'a>(value: &'a RawValue, key: &str) -> Option<&'a RawValue> {
        let Ok(items) = parse::<Vec<&RawValue>>(value.get()) else {
            return parse::<BTreeMap<String, &RawValue>>(value.get()).ok()?.remove(key);
        };
        let index: isize = key.parse().ok()?;
        items.get(if index < 0 { items.len() } else { 0 }.checked_add_signed(index)?).copied()
    }
    let columns = (0..input.arrays.len()).map(|at| documents(input, at)).collect::<Result<Vec<_>>>()?;
    input.build(|row, out| {
        let Some(document) = cell(&columns[0], row) else { return Ok(false) };
        let found = columns[1..].iter().try_fold(parse(document)?, |value, keys| step(value, cell(keys, row)?));
        Ok(found.and_then(|value| shown(value, is_text)).map(|text| out.push_str(&text)).is_some())
    })
}

fn elements(input: &Input, is_text: bool) -> Result<ArrayRef> {
    let (mut lists, mut bytes) = (ListBuilder::new(StringViewBuilder::new()), 0);
    for text in &documents(input, 0)? {
        // An element of two bytes takes 16.
        bytes += 8 * text.map_or(0, str::len);
        check_length(bytes)?;
        lists.append_option(
            text.map(parse::<Vec<&RawValue>>).transpose()?.map(|items| items.into_iter().map(|item| shown(item, is_text))),
        );
    }
    Ok(Arc::new(lists.finish()))
}

fn is_json(field: &Field) -> bool {
    types::of_field(field) == Type::JSON
}

/// `||`, which after a text appends.
fn merge(input: &Input) -> Result<ArrayRef> {
    let (left, right) = (documents(input, 0)?, documents(input, 1)?);
    input.build(|row, out| {
        let Some((a, b)) = cell(&left, row).zip(cell(&right, row)) else { return Ok(false) };
        let items = |text| parse::<Vec<&RawValue>>(text).or_else(|_| parse(text).map(|one| vec![one]));
        let merged = match [a, b].map(parse::<BTreeMap<String, &RawValue>>) {
            _ if !is_json(&input.fields[0]) => Ok([a, b].concat()),
            [Ok(a), Ok(b)] => serde_json::to_string(&BTreeMap::from_iter(a.into_iter().chain(b))),
            _ => serde_json::to_string(&[items(a)?, items(b)?].concat()),
        };
        Ok(merged.map(|text| *out = text).is_ok())
    })
}

fn too_large() -> Error {
    Error::limit(format!("JSON is compared up to {COMPARED_BYTES_MAX} bytes and {COMPARISONS_MAX} steps"), "compare a part of it")
}

fn tree(text: &str) -> Result<Value> {
    if text.len() > COMPARED_BYTES_MAX { Err(too_large()) } else { parse(text) }
}

/// By kind, then by size, then by content.
fn compare(a: &Value, b: &Value) -> Ordering {
    let kind = |value: &Value| [value.is_object(), value.is_array(), value.is_boolean(), value.is_number(), value.is_string()];
    match (a, b) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
            a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal)
        }
        (Value::Number(a), Value::Number(b)) => a.as_i128().cmp(&b.as_i128()),
        (Value::Array(a), Value::Array(b)) => {
            a.iter().zip(b).map(|(a, b)| compare(a, b)).fold(a.len().cmp(&b.len()), Ordering::then)
        }
        (Value::Object(a), Value::Object(b)) => {
            a.iter().zip(b).map(|(a, b)| a.0.cmp(b.0).then(compare(a.1, b.1))).fold(a.len().cmp(&b.len()), Ordering::then)
        }
        _ => (kind(a), a.as_bool(), a.as_str()).cmp(&(kind(b), b.as_bool(), b.as_str())),
    }
}

fn includes(input: &Input) -> Result<ArrayRef> {
    fn has(whole: &Value, part: &Value, count: &mut usize) -> bool {
        *count += 1;
        match (whole, part) {
            _ if *count > COMPARISONS_MAX => false,
            (Value::Object(whole), Value::Object(part)) => {
                part.iter().all(|(key, part)| whole.get(key).is_some_and(|whole| has(whole, part, count)))
            }
            (Value::Array(whole), Value::Array(part)) => {
                part.iter().all(|part| whole.iter().any(|whole| has(whole, part, count)))
            }
            _ => compare(whole, part).is_eq(),
        }
    }
    let (wholes, parts, mut count) = (documents(input, 0)?, documents(input, 1)?, 0);
    let mut test = |(whole, part)| {
        let (whole, part) = (tree(whole)?, tree(part)?);
        let part = if whole.is_array() && !part.is_array() && !part.is_object() { Value::Array(vec![part]) } else { part };
        Some(has(&whole, &part, &mut count)).filter(|_| count <= COMPARISONS_MAX).ok_or_else(too_large)
    };
    Ok(Arc::new(
        wholes
            .iter()
            .zip(&parts)
            .map(|(whole, part)| whole.zip(part).map(&mut test).transpose())
            .collect::<Result<BooleanArray>>()?,
    ))
}
