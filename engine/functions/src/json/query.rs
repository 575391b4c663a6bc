//! Functions over JSON strings: the standard's JSON_VALUE, JSON_QUERY, JSON_EXISTS. The operators `->`, `->>`, `?` come from
//! datafusion-functions-json.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanBuilder, StringViewBuilder};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, ScalarUDF};
use datafusion_functions_json::udfs;

use super::path::Path;
use super::text::has_duplicate_keys;
use super::value::{Numbers, Value};
use crate::call::{Builtin, Call, Function, INTERNAL, error_with_hint, is_text};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{BOOLEAN, TEXT, takes};

/// Functions of datafusion-functions-json: name, signature, meaning.
pub(crate) const FOREIGN: &[(&str, &str, &str)] = &[
    ("json_get", "json_get(json, key, …)", "The value at a key or index; the same as json -> key."),
    ("json_as_text", "json_as_text(json, key, …)", "The value at a key or index, as text; the same as json ->> key."),
    ("json_get_str", "json_get_str(json, key, …)", "The string at a key or index; NULL if it is not a string."),
    ("json_get_int", "json_get_int(json, key, …)", "The integer at a key or index; NULL if it is not an integer."),
    ("json_get_float", "json_get_float(json, key, …)", "The number at a key or index; NULL if it is not a number."),
    ("json_get_bool", "json_get_bool(json, key, …)", "The boolean at a key or index; NULL if it is not a boolean."),
    ("json_get_json", "json_get_json(json, key, …)", "The JSON text at a key or index."),
    ("json_get_array", "json_get_array(json, key, …)", "The elements of the array at a key or index, as JSON strings."),
    ("json_contains", "json_contains(json, key, …)", "Whether the key exists; the same as json ? key."),
    ("json_length", "json_length(json, key, …)", "The number of elements in the array or object."),
    ("json_object_keys", "json_object_keys(json, key, …)", "A row for each key of the object; an array where it is used as one."),
];

fn json_and_path(types: &[DataType], result: DataType) -> Option<(Vec<DataType>, DataType)> {
    match types {
        [json, path] if is_text(json) && is_text(path) => Some((vec![DataType::Utf8View; 2], result)),
        _ => None,
    }
}

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "json_value",
        aliases: &[],
        family: "json",
        signature: "json_value(json, path [RETURNING type] [… ON EMPTY] [… ON ERROR])",
        doc: "The string, number or boolean at a path such as '$.a.b[0]', as text; NULL if it is missing, an array or an \
             object, or if the input is not valid JSON.",
        properties: Properties::PLAIN,
        types: |types| json_and_path(types, DataType::Utf8View),
        eval: |call| json_value(call, Numbers::AsWritten),
    },
    Function {
        name: "json_query",
        aliases: &[],
        family: "json",
        signature: "json_query(json, path [WITH WRAPPER] [… ON EMPTY] [… ON ERROR])",
        doc: "The array or object at a path, as JSON; NULL for any other value, or if the input is not valid JSON.",
        properties: Properties::PLAIN,
        types: |types| json_and_path(types, DataType::Utf8View),
        eval: |call| json_query(call, Numbers::AsWritten),
    },
    Function {
        name: "json_exists",
        aliases: &[],
        family: "json",
        signature: "json_exists(json, path [… ON ERROR])",
        doc: "Whether a path exists; false if the input is not valid JSON.",
        properties: Properties::PLAIN,
        types: |types| json_and_path(types, DataType::Boolean),
        eval: json_exists,
    },
    Function {
        name: "parse_json",
        aliases: &[],
        family: "json",
        signature: "parse_json(text [, allow_duplicate_keys])",
        doc: "Parses a string as JSON and returns it in compact form. Invalid JSON is an error.",
        properties: Properties::PARTIAL,
        types: |types| takes(types, &[TEXT, BOOLEAN], 1, TEXT),
        eval: |call| parse_json(call, Numbers::AsWritten, false),
    },
    Function {
        name: "try_parse_json",
        aliases: &[],
        family: "json",
        signature: "try_parse_json(text [, allow_duplicate_keys])",
        doc: "Like parse_json, but returns NULL for invalid JSON.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, BOOLEAN], 1, TEXT),
        eval: |call| parse_json(call, Numbers::AsWritten, true),
    },
];

/// The functions of plan version 1. They have the same names, which are part of a plan's hash.
const ROUNDING: &[Function] = &[
    Function { family: INTERNAL, eval: |call| json_value(call, Numbers::Rounded), ..FUNCTIONS[0] },
    Function { family: INTERNAL, eval: |call| json_query(call, Numbers::Rounded), ..FUNCTIONS[1] },
    Function { family: INTERNAL, eval: |call| parse_json(call, Numbers::Rounded, false), ..FUNCTIONS[3] },
    Function { family: INTERNAL, eval: |call| parse_json(call, Numbers::Rounded, true), ..FUNCTIONS[4] },
];

/// For a function that keeps the digits of JSON numbers: its predecessor, which rounds them.
#[must_use]
pub fn with_rounded_json(function: &ScalarUDF) -> Option<ScalarUDF> {
    let rounding = ROUNDING.iter().find(|rounding| rounding.name == function.name())?;
    Some(ScalarUDF::from(Builtin::new(rounding))).filter(|rounding| rounding != function)
}

/// The JSON text of a result of `->`, which is a union of all JSON types.
#[must_use]
pub fn json_text(value: Expr) -> Expr {
    match value {
        // This keeps the digits of numbers.
        Expr::ScalarFunction(call) if call.name() == "json_get" => udfs::json_get_json_udf().call(call.args),
        other => udfs::json_union_to_text_udf().call(vec![other]),
    }
}

/// Calls `each` with each row's index, its path and the value there; with `None` if the JSON or the path is NULL.
pub(super) fn follow(
    call: &Call<'_>,
    numbers: Numbers,
    each: &mut dyn FnMut(usize, Option<(&Path, Option<&Value<'_>>)>) -> Result<()>,
) -> Result<()> {
    let json = call.text(0)?;
    let path_text = call.text(1)?;

    let mut current: Option<(&str, Path)> = None;
    for row in 0..call.rows {
        let (Some(json), Some(text)) = (json.get(row), path_text.get(row)) else {
            each(row, None)?;
            continue;
        };

        if current.as_ref().is_none_or(|(known, _)| *known != text) {
            current = Some((text, Path::parse(text)?));
        }

        let value = Value::parse(json, numbers).ok();
        let Some((_, path)) = &current else { continue };
        let found = value.as_ref().map_or(Ok(None), |value| path.follow(call, value))?;
        each(row, Some((path, found.as_deref())))?;
    }

    Ok(())
}

fn json_value(call: &Call<'_>, numbers: Numbers) -> Result<ArrayRef> {
    let mut out = StringViewBuilder::with_capacity(call.rows);
    follow(call, numbers, &mut |_, found| {
        match found.and_then(|(_, value)| value) {
            Some(Value::String(text)) => out.try_append_value(text)?,
            Some(Value::Rounded(number)) => out.try_append_value(number.to_string())?,
            Some(Value::Literal(text)) => out.try_append_value(text)?,
            Some(Value::Null | Value::Array(_) | Value::Object(_)) | None => out.append_null(),
        }
        Ok(())
    })?;

    Ok(Arc::new(out.finish()))
}

fn json_query(call: &Call<'_>, numbers: Numbers) -> Result<ArrayRef> {
    let mut out = StringViewBuilder::with_capacity(call.rows);
    follow(call, numbers, &mut |_, found| {
        match found.and_then(|(_, value)| value) {
            Some(value @ (Value::Array(_) | Value::Object(_))) => out.try_append_value(value.to_string())?,
            _ => out.append_null(),
        }
        Ok(())
    })?;

    Ok(Arc::new(out.finish()))
}

fn json_exists(call: &Call<'_>) -> Result<ArrayRef> {
    let mut out = BooleanBuilder::with_capacity(call.rows);
    follow(call, Numbers::AsWritten, &mut |_, found| {
        out.append_option(found.map(|(_, value)| value.is_some()));
        Ok(())
    })?;
    Ok(Arc::new(out.finish()))
}

fn parse_json(call: &Call<'_>, numbers: Numbers, lenient: bool) -> Result<ArrayRef> {
    let mut out = StringViewBuilder::with_capacity(call.rows);
    call.each_row(&mut |row| {
        let parsed = row.map(|row| match Value::parse(row.text(0), numbers) {
            Ok(value) if !row.boolean_or(1, true) && has_duplicate_keys(row.text(0), &value) => Err("duplicate key".to_owned()),
            parsed => parsed.map_err(|error| error.to_string()),
        });
        match parsed {
            Some(Ok(value)) => out.try_append_value(value.to_string())?,
            Some(Err(reason)) if !lenient => {
                let message = format!("parse_json: invalid JSON: {reason}");
                return Err(error_with_hint(Code::InvalidCast, message, "use try_parse_json to get NULL instead"));
            }
            _ => out.append_null(),
        }

        Ok(())
    })?;

    Ok(Arc::new(out.finish()))
}
