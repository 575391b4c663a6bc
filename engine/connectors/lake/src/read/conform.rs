//! Matches the fields of a file with those of its table, which may have been renamed, added or widened since.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StructArray, make_array, new_null_array};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Fields};
use arrow::error::ArrowError;
use tiderace_connect::connect::filesystem::parquet::fits;

use crate::table::{FIELD_ID, FORMER_NAMES, PHYSICAL_NAME};

pub fn field_id(field: &Field) -> Option<i32> {
    field.metadata().get(FIELD_ID)?.parse().ok()
}

pub fn physical_name(field: &Field) -> &str {
    field.metadata().get(PHYSICAL_NAME).unwrap_or(field.name())
}

/// The index of a table's field among its siblings in a file.
pub fn find(stored: &Fields, field: &Field) -> Option<usize> {
    let named = |name: &str| stored.iter().position(|other| other.name() == name);
    if let Some(id) = field_id(field).filter(|_| stored.iter().any(|other| field_id(other).is_some())) {
        return stored.iter().position(|other| field_id(other) == Some(id));
    }

    // With a name mapping, the current name may have been another column's.
    if let Some(mapped) = field.metadata().get(FORMER_NAMES) {
        return serde_json::from_str::<Vec<String>>(mapped).ok()?.iter().find_map(|name| named(name));
    }

    let name = physical_name(field);
    named(name).or_else(|| stored.iter().position(|other| other.name().eq_ignore_ascii_case(name)))
}

/// Converts a file's column to exactly the type of the table's.
pub fn conform(stored: &ArrayRef, field: &Field) -> Result<ArrayRef, ArrowError> {
    Ok(match (stored.data_type(), field.data_type()) {
        (from, to) if from == to && !to.is_nested() => stored.clone(),
        (DataType::Null, to) => new_null_array(to, stored.len()),
        (DataType::Struct(_), DataType::Struct(fields)) => Arc::new(conform_struct(stored.as_struct(), fields)?),
        (DataType::List(_), DataType::List(element)) => {
            let (_, offsets, values, nulls) = stored.as_list::<i32>().clone().into_parts();
            Arc::new(ListArray::try_new(element.clone(), offsets, conform(&values, element)?, nulls)?)
        }
        (DataType::Map(..), DataType::Map(entry, is_sorted)) => {
            let (_, offsets, entries, nulls, _) = stored.as_map().clone().into_parts();
            let DataType::Struct(pair) = entry.data_type() else { return Err(mismatch(stored, field)) };
            let columns = entries.columns().iter().zip(pair).map(|(column, field)| conform(column, field));
            let entries = StructArray::try_new(pair.clone(), columns.collect::<Result<_, _>>()?, None)?;
            Arc::new(MapArray::try_new(entry.clone(), offsets, entries, nulls, *is_sorted)?)
        }
        // Whether a timestamp is an instant is up to the table.
        (DataType::Timestamp(unit, _), to @ DataType::Timestamp(_, zone)) => {
            let relabeled = stored.to_data().into_builder().data_type(DataType::Timestamp(*unit, zone.clone()));
            cast(&make_array(relabeled.build()?), to)?
        }
        (DataType::Int8 | DataType::Int16 | DataType::Int32, to @ DataType::Float64)
        | (DataType::Date32, to @ DataType::Timestamp(_, None))
        | (DataType::Binary, to @ DataType::FixedSizeBinary(_)) => cast(stored, to)?,
        (from, to) if fits(from, field) => cast(stored, to)?,
        _ => return Err(mismatch(stored, field)),
    })
}

fn conform_struct(stored: &StructArray, fields: &Fields) -> Result<StructArray, ArrowError> {
    let columns = fields.iter().map(|field| match find(stored.fields(), field) {
        Some(at) => conform(stored.column(at), field),
        None => Ok(new_null_array(field.data_type(), stored.len())),
    });
    StructArray::try_new_with_length(fields.clone(), columns.collect::<Result<_, _>>()?, stored.nulls().cloned(), stored.len())
}

fn cast(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() })
}

fn mismatch(stored: &ArrayRef, field: &Field) -> ArrowError {
    ArrowError::SchemaError(format!("expected {}, found {}", field.data_type(), stored.data_type()))
}
