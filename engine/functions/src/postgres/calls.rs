//! The functions that the planner calls for a job's `jsonb_agg`, `CAST(… AS UUID)` and their relatives.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StringViewBuilder};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::DataType;
use datafusion::common::{DataFusionError, Result};

use super::build::{self, Punctuation};
use super::document::{Form, normalize, sort_key, validate};
use super::{convert, operations, output, uuid};
use crate::call::{Call, Function, INTERNAL, Typing, error, is_text};
use crate::error::{Code, Diagnostic};
use crate::properties::Properties;
use crate::rows::{TEXT, takes, text_array};
use crate::time::Zone;

/// `CAST(text AS UUID)`.
pub const CAST_UUID: &str = "postgres_cast_uuid";
/// `TRY_CAST(text AS UUID)`.
pub const TRY_CAST_UUID: &str = "postgres_try_cast_uuid";
/// A value as JSON. A second argument is the zone in which instants are shown.
pub const JSON_OF: &str = "postgres_json_of";
/// Like [`JSON_OF`], for a value whose texts are JSON already.
pub const JSON_OF_DOCUMENTS: &str = "postgres_json_of_documents";

const fn function(
    name: &'static str,
    signature: &'static str,
    properties: Properties,
    types: Typing,
    eval: fn(&Call<'_>) -> Result<ArrayRef>,
) -> Function {
    Function { name, aliases: &[], family: INTERNAL, signature, doc: "A part of PostgreSQL's types.", properties, types, eval }
}

pub(crate) const FUNCTIONS: &[Function] = &[
    function(CAST_UUID, "CAST(text AS UUID)", Properties::PARTIAL, one_text, |call| each_text(call, uuid::canonical)),
    function(TRY_CAST_UUID, "TRY_CAST(text AS UUID)", Properties::TOTAL, one_text, |call| {
        call.map_to_text(&mut |row, out| Ok(uuid::try_canonical(row.text(0), out)))
    }),
    function("postgres_uuid_in", "a text as a UUID", Properties::PARTIAL, text_or_array, |call| each_text(call, uuid::canonical)),
    function("postgres_jsonb_in", "a text as jsonb", Properties::PLAIN, text_or_array, |call| {
        each_text(call, |text, out| normalize(validate(text)?, Form::Jsonb, 0, out))
    }),
    function("postgres_json_unique", "a document to group by", Properties::PLAIN, text_or_array, |call| {
        each_text(call, |text, out| normalize(text, Form::Unique, 0, out))
    }),
    function("postgres_json_sort_key", "a document to compare", Properties::PLAIN, text_or_array, |call| {
        each_text(call, |text, out| sort_key(text, 0, out))
    }),
    function(JSON_OF, "to_jsonb(value)", Properties::PLAIN, value_and_zone, |call| to_json(call, false)),
    function(JSON_OF_DOCUMENTS, "to_jsonb(document)", Properties::PLAIN, value_and_zone, |call| to_json(call, true)),
    function("postgres_json_build_array", "json_build_array(value, …)", Properties::PLAIN, all_texts, |call| {
        from_parts(call, build::ARRAY)
    }),
    function("postgres_json_build_object", "json_build_object(key, value, …)", Properties::PARTIAL, all_texts, |call| {
        from_parts(call, build::OBJECT)
    }),
    function("postgres_json_concatenate", "json_agg(value)", Properties::PLAIN, one_array, concatenate),
    function("postgres_json_merge", "document || document", Properties::PARTIAL, two_texts, |call| {
        call.map_to_text(&mut |row, out| merge(row.text(0), row.text(1), out).map(|()| true).map_err(of_row))
    }),
];

fn one_text(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    takes(types, &[TEXT], 0, TEXT)
}

fn two_texts(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    takes(types, &[TEXT, TEXT], 0, TEXT)
}

fn all_texts(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    takes(types, &vec![TEXT; types.len()], 0, TEXT)
}

fn one_array(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    matches!(types, [DataType::List(item)] if is_text(item.data_type())).then(|| (vec![text_array()], TEXT))
}

fn text_or_array(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    one_text(types).or_else(|| one_array(types).map(|(arguments, _)| (arguments, text_array())))
}

fn value_and_zone(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let (value, zone) = types.split_first().filter(|(value, _)| is_writable(value))?;
    let (mut arguments, result) = takes(zone, &[TEXT], 1, TEXT)?;
    arguments.insert(0, if is_text(value) { TEXT } else { value.clone() });
    Some((arguments, result))
}

fn is_writable(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(inner) | DataType::Map(inner, _) => is_writable(inner.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| is_writable(field.data_type())),
        // Inferring the kinds of texts turns the result of `->` into a document.
        DataType::Union(..) => true,
        other => !other.is_nested(),
    }
}

/// What is a limit or a wrong argument to a client is a bad row in a job.
fn of_row(mut error: Diagnostic) -> DataFusionError {
    if matches!(error.code, Code::ClientLimit | Code::InvalidArgument) {
        error.code = Code::RowExpression;
    }
    DataFusionError::External(Box::new(error))
}

/// `count` texts; `write` returns false for NULL.
fn texts(call: &Call<'_>, count: usize, write: &dyn Fn(usize, &mut String) -> Result<bool, Diagnostic>) -> Result<ArrayRef> {
    let mut out = StringViewBuilder::with_capacity(count);
    let mut text = String::new();
    for index in 0..count {
        text.clear();
        let has_value = write(index, &mut text).map_err(of_row)?;
        call.count_result(text.len())?;
        out.append_option(has_value.then_some(&text));
    }

    Ok(Arc::new(out.finish()))
}

/// Converts a text, or each element of an array.
fn each_text(call: &Call<'_>, write: fn(&str, &mut String) -> Result<(), Diagnostic>) -> Result<ArrayRef> {
    let convert = |values: &ArrayRef| {
        let values = values.as_string_view();
        texts(call, values.len(), &|at, out| match values.is_valid(at) {
            true => write(values.value(at), out).map(|()| true),
            false => Ok(false),
        })
    };

    let column = call.column(0)?;
    let Some(lists) = column.as_list_opt::<i32>() else { return convert(&column) };

    // A slice still holds the elements of other rows, which must not fail it.
    let (item, offsets, values, nulls) = lists.clone().into_parts();
    let first = offsets[0] as usize;
    let values = convert(&values.slice(first, offsets[lists.len()] as usize - first))?;
    let offsets = OffsetBuffer::from_lengths(offsets.lengths());
    Ok(Arc::new(ListArray::try_new(item, offsets, values, nulls)?))
}

fn to_json(call: &Call<'_>, has_documents: bool) -> Result<ArrayRef> {
    let name = if call.arity() > 1 && call.rows > 0 { call.text(1)?.get(0) } else { None };
    let zone = name.map_or(Some(Zone::UTC), Zone::parse).ok_or_else(|| error(Code::RowExpression, "unknown time zone"))?;

    let values = call.column(0)?;
    let write = convert::writer(&values, has_documents, &|plain| output::texts(plain, zone)).map_err(of_row)?;
    let nulls = values.logical_nulls();
    texts(call, call.rows, &|row, out| write(row, out).map(|()| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row))))
}

fn from_parts(call: &Call<'_>, punctuation: Punctuation) -> Result<ArrayRef> {
    let parts = (0..call.arity()).map(|at| call.text(at)).collect::<Result<Vec<_>>>()?;
    texts(call, call.rows, &|row, out| {
        build::write_parts(punctuation, parts.iter().map(|part| part.get(row)), out).map(|()| true)
    })
}

/// Without parts the result is NULL, as for an aggregate without rows.
fn concatenate(call: &Call<'_>) -> Result<ArrayRef> {
    let column = call.column(0)?;
    let lists = column.as_list::<i32>();
    let parts = lists.values().as_string_view();
    let offsets = lists.offsets();

    texts(call, call.rows, &|row, out| {
        let own = offsets[row] as usize..offsets[row + 1] as usize;
        build::concatenate(own.filter(|at| parts.is_valid(*at)).map(|at| parts.value(at)), out);
        Ok(lists.is_valid(row) && !out.is_empty())
    })
}

fn merge(left: &str, right: &str, out: &mut String) -> Result<(), Diagnostic> {
    normalize(&operations::merge(validate(left)?, validate(right)?)?, Form::Jsonb, 0, out)
}
