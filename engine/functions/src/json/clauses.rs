//! JSON_VALUE, JSON_QUERY and JSON_EXISTS with ON EMPTY, ON ERROR or a wrapper.
//!
//! The arguments are the JSON, the path, a list of options, and the results for an empty match and for an error. As in Flink, a
//! path that finds no suitable value is an error in strict mode, which is the default, and an empty match in lax mode.

use arrow::array::{ArrayRef, StringViewBuilder};
use arrow::compute::cast;
use datafusion::common::Result;

use super::query::follow;
use super::value::{Numbers, Value};
use crate::call::{Call, Function, INTERNAL, Text, error_with_hint};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{BOOLEAN, TEXT, append, takes};

/// The options, which are separated by commas.
pub mod json_options {
    /// An empty match fails the row.
    pub const ERROR_ON_EMPTY: &str = "ERROR ON EMPTY";
    /// An error fails the row.
    pub const ERROR_ON_ERROR: &str = "ERROR ON ERROR";
    /// Every result is put into an array.
    pub const WRAPPER: &str = "WRAPPER";
    /// A result is put into an array unless it is one.
    pub const CONDITIONAL_WRAPPER: &str = "CONDITIONAL WRAPPER";
    /// Only an array is a result.
    pub const ONLY_ARRAYS: &str = "ONLY ARRAYS";
    /// JSON_EXISTS doesn't count a JSON null.
    pub const IGNORE_NULLS: &str = "IGNORE NULLS";
}
use json_options::{CONDITIONAL_WRAPPER, ERROR_ON_EMPTY, ERROR_ON_ERROR, IGNORE_NULLS, ONLY_ARRAYS, WRAPPER};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "json_value_with",
        aliases: &[],
        family: INTERNAL,
        signature: "json_value_with(json, path, options, on_empty, on_error)",
        doc: "JSON_VALUE with clauses.",
        properties: Properties::PARTIAL,
        types: |types| takes(types, &[TEXT; 5], 0, TEXT),
        eval: value,
    },
    Function {
        name: "json_query_with",
        aliases: &[],
        family: INTERNAL,
        signature: "json_query_with(json, path, options, on_empty, on_error)",
        doc: "JSON_QUERY with clauses.",
        properties: Properties::PARTIAL,
        types: |types| takes(types, &[TEXT; 5], 0, TEXT),
        eval: query,
    },
    Function {
        name: "json_exists_with",
        aliases: &[],
        family: INTERNAL,
        signature: "json_exists_with(json, path, options, on_empty, on_error)",
        doc: "JSON_EXISTS with clauses.",
        properties: Properties::PARTIAL,
        types: |types| takes(types, &[TEXT; 5], 0, BOOLEAN),
        eval: exists,
    },
];

fn has(call: &Call<'_>, option: &str) -> bool {
    matches!(call.text(2), Ok(Text::Constant(Some(options))) if options.split(',').any(|one| one == option))
}

fn value(call: &Call<'_>) -> Result<ArrayRef> {
    evaluate(call, "scalar", &|value, out| match value {
        Value::String(text) => append(out, format_args!("{text}")),
        Value::Literal(_) => append(out, format_args!("{value}")),
        _ => false,
    })
}

fn query(call: &Call<'_>) -> Result<ArrayRef> {
    let [always, unless_array, only_arrays] = [WRAPPER, CONDITIONAL_WRAPPER, ONLY_ARRAYS].map(|option| has(call, option));
    evaluate(call, "array or object", &|value, out| {
        if always || unless_array && !value.is_array() {
            return !value.is_null() && append(out, format_args!("[{value}]"));
        }
        (value.is_array() || value.is_object() && !only_arrays) && append(out, format_args!("{value}"))
    })
}

fn exists(call: &Call<'_>) -> Result<ArrayRef> {
    let counts_null = !has(call, IGNORE_NULLS);
    evaluate(call, "value", &|value, out| (counts_null || !value.is_null()) && append(out, format_args!("true")))
}

/// `write` appends the result for a value, or returns false if the value is not the `wanted` kind.
fn evaluate(call: &Call<'_>, wanted: &str, write: &dyn Fn(&Value<'_>, &mut String) -> bool) -> Result<ArrayRef> {
    let on_empty = (has(call, ERROR_ON_EMPTY), ERROR_ON_EMPTY, call.text(3)?);
    let on_error = (has(call, ERROR_ON_ERROR), ERROR_ON_ERROR, call.text(4)?);
    let mut out = StringViewBuilder::with_capacity(call.rows);
    let mut buffer = String::new();

    follow(call, Numbers::AsWritten, &mut |row, found| {
        buffer.clear();
        match found {
            None => out.append_null(),
            Some((_, Some(value))) if write(value, &mut buffer) => out.try_append_value(&buffer)?,
            Some((path, _)) => {
                let (fails, clause, default) = if path.is_lax { on_empty } else { on_error };
                if fails {
                    let function = call.name.trim_end_matches("_with");
                    let path = call.text(1)?.get(row).unwrap_or_default();
                    let message = format!("{function}: the text is not JSON, or has no {wanted} at '{path:.80}'");
                    return Err(error_with_hint(Code::InvalidCast, message, &format!("remove {clause} to accept such rows")));
                }
                out.append_option(default.get(row));
            }
        }

        Ok(())
    })?;

    Ok(cast(&out.finish(), call.return_type)?)
}
