//! PostgreSQL's JSON functions over columns. Both types are text, which for `jsonb` is normalized.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Int32Array, ListArray, StringViewArray, StringViewBuilder, StructArray,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{filter, is_null, nullif};
use arrow::datatypes::{DataType, Field, Fields};
use datafusion::logical_expr::Volatility;
use pgwire::api::Type;
use tiderace_base::error::Diagnostic;
use tiderace_planner::plan::served::postgres::build::{self, Punctuation};
use tiderace_planner::plan::served::postgres::convert;
use tiderace_planner::plan::served::postgres::document::{Form, Json, deeper, normalize, sort_key, validate};
use tiderace_planner::plan::served::postgres::operations::{self, shown};

use super::function::{Function, Input, check_length};
use super::scalars::cell;
use crate::error::Result;
use crate::values::{Style, client_text, types};

/// The result for one document.
type Checked<T> = std::result::Result<T, Diagnostic>;

struct Call<'a> {
    input: &'a Input,
    style: Style,
    /// Whether the function's name ends in `_text`.
    is_text: bool,
}

pub(super) fn function(name: &str, style: Style) -> Option<Function> {
    let is_text = name.ends_with("_text");
    let part = if is_text { Type::TEXT } else { Type::JSON };
    let (pg_type, counts, body): (_, _, fn(&Call<'_>) -> Result<ArrayRef>) = match name {
        "json_in" => (Type::JSON, 1..=1, |call| call.map(|_, text, out| validate(text).map(|_| out.push_str(text)))),
        "jsonb_in" => (Type::JSONB, 1..=1, |call| call.normalized(|_, text| Ok(Some(text.to_owned())))),
        "json_unique" => (Type::JSON, 1..=1, |call| call.map(|_, text, out| normalize(text, Form::Unique, 0, out))),
        "json_pretty" => (Type::TEXT, 1..=1, |call| call.map(|_, text, out| normalize(text, Form::Pretty, 0, out))),
        "json_strip_nulls" => (Type::JSON, 1..=1, |call| call.map(|_, text, out| normalize(text, Form::Stripped, 0, out))),
        "json_sort_key" => (Type::TEXT, 1..=1, |call| call.map(|_, text, out| sort_key(text, 0, out))),
        "json_typeof" => (Type::TEXT, 1..=1, |call| {
            call.map(|_, text, out| validate(text).map(|text| out.push_str(Json::read(text).type_name())))
        }),
        "json_of" => (Type::JSON, 1..=1, |call| call.to_json(0, false)),
        "json_of_documents" => (Type::JSON, 1..=1, |call| call.to_json(0, true)),
        "json_build_array" => (Type::JSON, 0..=1000, |call| call.build(build::ARRAY)),
        "json_build_object" => (Type::JSON, 0..=1000, |call| call.build(build::OBJECT)),
        "json_build_row" => (Type::JSON, 1..=usize::MAX, rows),
        "json_remove" => (Type::JSON_ARRAY, 3..=3, without_element),
        "json_concatenate" => (Type::JSON, 1..=1, concatenate),
        "json_array_length" => (Type::INT4, 1..=1, lengths),
        "json_member" | "json_member_text" => (part, 2..=2, member),
        "json_extract_path" | "json_extract_path_text" => (part, 1..=100, extract),
        "json_elements" => (Type::JSON_ARRAY, 1..=1, |call| parts(call, false)),
        "json_elements_text" => (Type::TEXT_ARRAY, 1..=1, |call| parts(call, false)),
        "json_members" | "json_members_text" => (Type::RECORD_ARRAY, 1..=1, |call| parts(call, true)),
        "json_includes" => (Type::BOOL, 2..=2, includes),
        "json_has_any" => (Type::BOOL, 2..=2, |call| has_keys(call, false)),
        "json_has_all" => (Type::BOOL, 2..=2, |call| has_keys(call, true)),
        "json_merge" => (Type::JSONB, 2..=2, merge),
        "json_delete" => (Type::JSONB, 2..=2, delete),
        "json_delete_path" => (Type::JSONB, 2..=2, replace),
        "json_set" => (Type::JSONB, 3..=4, replace),
        _ => return None,
    };

    let result = match pg_type {
        Type::RECORD_ARRAY => Field::new(name, DataType::new_list(DataType::Struct(member_fields()), true), true),
        _ => types::field(name, &pg_type),
    };
    let function =
        Function::new(result, Volatility::Immutable, move |input| body(&Call { input, style, is_text })).taking(counts);

    // It stands in for a column, whose mark must stay.
    Some(if name == "json_unique" { function.returning(|_| types::field("unique", &Type::JSON)) } else { function })
}

fn member_fields() -> Fields {
    Fields::from_iter(["key", "value"].map(|name| types::field(name, &Type::TEXT)))
}

/// An argument that is one key, or an array of them.
struct Keys(ListArray);

impl Keys {
    fn get(&self, row: usize) -> Option<Vec<Option<&str>>> {
        let texts = self.0.values().as_string_view();
        let offsets = self.0.offsets();
        self.0.is_valid(row).then(|| (offsets[row]..offsets[row + 1]).map(|at| cell(texts, at as usize)).collect())
    }
}

impl Call<'_> {
    /// With `has_documents`, the texts of the argument are JSON already.
    fn to_json(&self, at: usize, has_documents: bool) -> Result<ArrayRef> {
        let values = &self.input.arrays[at];
        let write = convert::writer(values, has_documents, &|plain| Ok(client_text::texts(plain, self.style)?))?;
        let nulls = values.logical_nulls();
        self.input.build(|row, out| {
            write(row, out)?;
            Ok(nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)))
        })
    }

    /// An argument as text; a row, a map or an array as JSON.
    fn documents(&self, at: usize) -> Result<StringViewArray> {
        match self.input.arrays[at].data_type().is_nested() {
            true => Ok(self.to_json(at, false)?.as_string_view().clone()),
            false => self.input.texts(at),
        }
    }

    fn keys(&self, at: usize) -> Result<Keys> {
        let array = &self.input.arrays[at];
        let lists = types::cast(array, &types::storage(&Type::TEXT_ARRAY))?;
        let (item, offsets, texts, _) = lists.as_list::<i32>().clone().into_parts();
        Ok(Keys(ListArray::try_new(item, offsets, texts, array.logical_nulls())?))
    }

    /// A text for each row whose first argument is not NULL.
    fn map(&self, write: impl Fn(usize, &str, &mut String) -> Checked<()>) -> Result<ArrayRef> {
        let texts = self.documents(0)?;
        self.input.build(|row, out| Ok(cell(&texts, row).map(|text| write(row, text, out)).transpose()?.is_some()))
    }

    /// The first argument, changed, as `jsonb`.
    fn normalized(&self, change: impl Fn(usize, &str) -> Checked<Option<String>>) -> Result<ArrayRef> {
        let texts = self.documents(0)?;
        self.input.build(|row, out| {
            let changed = cell(&texts, row).map_or(Ok(None), |text| change(row, text))?;
            let Some(text) = changed else { return Ok(false) };
            normalize(validate(&text)?, Form::Jsonb, 0, out)?;
            Ok(true)
        })
    }

    /// The part of the first argument that `find` selects.
    fn part(&self, find: impl Fn(usize, &str) -> Checked<Option<&str>>) -> Result<ArrayRef> {
        let texts = self.documents(0)?;
        self.input.build(|row, out| {
            let found = cell(&texts, row).map_or(Ok(None), |text| find(row, text))?;
            Ok(found.and_then(|value| shown(value, self.is_text)).map(|text| out.push_str(&text)).is_some())
        })
    }

    /// An array or object of the arguments, which are JSON.
    fn build(&self, punctuation: Punctuation) -> Result<ArrayRef> {
        let columns = (0..self.input.arrays.len()).map(|at| self.input.texts(at)).collect::<Result<Vec<_>>>()?;
        self.input.build(|row, out| {
            build::write_parts(punctuation, columns.iter().map(|texts| cell(texts, row)), out)?;
            Ok(true)
        })
    }
}

/// Takes keys and values, and then a column that is NULL where an outer join has found no row.
fn rows(call: &Call<'_>) -> Result<ArrayRef> {
    let (pairs, marker) = call.input.arrays.split_at(call.input.arrays.len() - 1);
    let input = &Input { arrays: pairs.to_vec(), fields: Vec::new(), rows: call.input.rows };
    Ok(nullif(&Call { input, ..*call }.build(build::ROW)?, &is_null(&marker[0])?)?)
}

/// `array_remove` by value. Takes an array, the sort keys of its elements, and the key to remove.
fn without_element(call: &Call<'_>) -> Result<ArrayRef> {
    let Keys(lists) = call.keys(0)?;
    let keys = call.keys(1)?;
    let unwanted = call.input.texts(2)?;
    let (item, offsets, texts, nulls) = lists.into_parts();

    let mut is_kept = vec![false; texts.len()];
    let mut lengths = Vec::new();
    for row in 0..call.input.rows {
        let own = &mut is_kept[offsets[row] as usize..offsets[row + 1] as usize];
        for (kept, key) in own.iter_mut().zip(keys.get(row).into_iter().flatten()) {
            *kept = key != cell(&unwanted, row);
        }
        lengths.push(own.iter().filter(|kept| **kept).count());
    }

    Ok(Arc::new(ListArray::try_new(item, OffsetBuffer::from_lengths(lengths), filter(&texts, &is_kept.into())?, nulls)?))
}

/// Joins a list of arrays, or of objects, into one.
fn concatenate(Call { input, .. }: &Call<'_>) -> Result<ArrayRef> {
    let lists = types::cast(&input.arrays[0], &types::storage(&Type::TEXT_ARRAY))?;
    input.build(|row, out| {
        build::concatenate(lists.as_list::<i32>().value(row).as_string_view().iter().flatten(), out);
        Ok(lists.is_valid(row) && !out.is_empty())
    })
}

fn lengths(call: &Call<'_>) -> Result<ArrayRef> {
    let length = |text: &str| match Json::read(text) {
        Json::Array(items) => Ok(items.len() as i32),
        other => Err(other.unexpected("array")),
    };
    Ok(Arc::new(call.documents(0)?.iter().map(|text| text.map(length).transpose()).collect::<Checked<Int32Array>>()?))
}

/// `->`: a number is an index, and a text is a key.
fn member(call: &Call<'_>) -> Result<ArrayRef> {
    let keys = call.input.texts(1)?;
    let start = if call.input.arrays[1].data_type().is_integer() { '[' } else { '{' };
    call.part(|row, text| {
        let key = cell(&keys, row).filter(|_| text.trim_start().starts_with(start));
        Ok(key.and_then(|key| Some(Json::read(text).find(key)?.1)))
    })
}

fn extract(call: &Call<'_>) -> Result<ArrayRef> {
    let columns = (1..call.input.arrays.len()).map(|at| call.keys(at)).collect::<Result<Vec<_>>>()?;
    call.part(|row, text| {
        let path = Vec::from_iter(columns.iter().flat_map(|keys| keys.get(row).unwrap_or_else(|| vec![None])));
        deeper(path.len()).map(|_| path.into_iter().try_fold(text, |value, key| Some(Json::read(value).find(key?)?.1)))
    })
}

/// Lists the elements of arrays, or the keys and values of objects.
fn parts(call: &Call<'_>, has_keys: bool) -> Result<ArrayRef> {
    let mut keys = StringViewBuilder::new();
    let mut values = StringViewBuilder::new();
    let mut lengths = Vec::new();
    let mut bytes = 0;

    for text in &call.documents(0)? {
        // An element of two bytes takes 16.
        bytes += 8 * text.map_or(0, str::len);
        check_length(bytes)?;

        let parts = match text.map(Json::read) {
            Some(Json::Array(items)) if !has_keys => items,
            Some(Json::Object(members)) if has_keys => {
                for (key, _) in &members {
                    keys.append_value(key);
                }
                members.into_iter().map(|(_, value)| value).collect()
            }
            Some(other) => return Err(other.unexpected(if has_keys { "object" } else { "array" }).into()),
            None => Vec::new(),
        };
        lengths.push(parts.len());
        values.extend(parts.into_iter().map(|part| shown(part, call.is_text)));
    }

    let mut items: ArrayRef = Arc::new(values.finish());
    if has_keys {
        items = Arc::new(StructArray::try_new(member_fields(), vec![Arc::new(keys.finish()), items], None)?);
    }

    let item = Arc::new(Field::new_list_field(items.data_type().clone(), true));
    Ok(Arc::new(ListArray::try_new(item, OffsetBuffer::from_lengths(lengths), items, None)?))
}

fn includes(call: &Call<'_>) -> Result<ArrayRef> {
    let wholes = call.documents(0)?;
    let parts = call.documents(1)?;
    let mut total = 0;
    let mut test = |(whole, part)| operations::includes(whole, validate(part)?, 0, &mut total);
    Ok(Arc::new(wholes.iter().zip(&parts).map(|(a, b)| a.zip(b).map(&mut test).transpose()).collect::<Checked<BooleanArray>>()?))
}

fn has_keys(call: &Call<'_>, needs_all: bool) -> Result<ArrayRef> {
    let texts = call.documents(0)?;
    let keys = call.keys(1)?;
    let mut total = 0;
    let test = |row| {
        let Some((text, keys)) = cell(&texts, row).zip(keys.get(row)) else { return Ok(None) };
        operations::charge(&mut total, text.len() * keys.len())?;
        let value = Json::read(text);
        let mut found = keys.iter().flatten().map(|key| operations::has_key(&value, key));
        Ok(Some(if needs_all { found.all(|found| found) } else { found.any(|found| found) }))
    };
    Ok(Arc::new((0..texts.len()).map(test).collect::<Checked<BooleanArray>>()?))
}

fn merge(call: &Call<'_>) -> Result<ArrayRef> {
    let others = call.documents(1)?;
    call.normalized(|row, text| cell(&others, row).map(|other| operations::merge(validate(text)?, validate(other)?)).transpose())
}

fn delete(call: &Call<'_>) -> Result<ArrayRef> {
    let keys = call.keys(1)?;
    let is_index = call.input.arrays[1].data_type().is_integer();
    call.normalized(|row, text| match keys.get(row) {
        Some(_) if is_index && !text.trim_start().starts_with('[') => Err(Json::read(text).unexpected("array")),
        Some(index) if is_index => operations::replace(text, &index, None, false, 0).map(Some),
        keys => keys.map(|keys| operations::without_keys(text, &keys)).transpose(),
    })
}

/// `jsonb_set`, or `#-` without a new value.
fn replace(call: &Call<'_>) -> Result<ArrayRef> {
    let paths = call.keys(1)?;
    let rest = (2..call.input.arrays.len()).map(|at| call.documents(at)).collect::<Result<Vec<_>>>()?;
    call.normalized(|row, text| {
        let rest: Option<Vec<_>> = rest.iter().map(|texts| cell(texts, row)).collect();
        let Some((path, rest)) = paths.get(row).zip(rest) else { return Ok(None) };
        let new = rest.first().copied().map(validate).transpose()?;
        operations::replace(text, &path, new, !matches!(rest.get(1), Some(&("false" | "f"))), 0).map(Some)
    })
}
