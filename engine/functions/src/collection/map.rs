//! Functions that build maps.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, MapArray, StructArray, make_comparator};
use arrow::compute::{SortOptions, concat};
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::type_coercion::binary::type_union_resolution;

use super::gather::{Gathered, elements};
use crate::call::{Call, Function, error};
use crate::error::Code;
use crate::properties::Properties;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "map_from_arrays",
        aliases: &[],
        family: "map",
        signature: "map_from_arrays(keys, values)",
        doc: "A MAP of two arrays of the same length. Of equal keys, the last one counts; a NULL key is an error.",
        properties: Properties::PARTIAL,
        types: two_arrays,
        eval: from_arrays,
    },
    Function {
        name: "map_union",
        aliases: &[],
        family: "map",
        signature: "map_union(map, …)",
        doc: "Merges maps. Of equal keys, the last one counts. NULL if any map is NULL.",
        properties: Properties::PLAIN,
        types: alike_maps,
        eval: union,
    },
];

pub(crate) fn map_type(key: DataType, value: DataType) -> DataType {
    let fields = vec![Field::new("key", key, false), Field::new("value", value, true)];
    DataType::Map(Arc::new(Field::new_struct("entries", fields, false)), false)
}

fn two_arrays(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let [DataType::List(key), DataType::List(value)] = types else { return None };
    Some((types.to_vec(), map_type(key.data_type().clone(), value.data_type().clone())))
}

fn alike_maps(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let common = |at: usize| {
        let part = |map: &DataType| {
            let DataType::Map(entries, _) = map else { return None };
            let DataType::Struct(fields) = entries.data_type() else { return None };
            Some(fields.get(at)?.data_type().clone())
        };
        type_union_resolution(&types.iter().filter(|map| !map.is_null()).map(part).collect::<Option<Vec<_>>>()?)
    };

    let map = map_type(common(0)?, common(1)?);
    Some((vec![map.clone(); types.len()], map))
}

/// The call's result: maps of the given entries, whose positions ascend in each row. Of equal keys, the last one is kept.
pub(crate) fn maps(call: &Call<'_>, all: &Gathered, keys: &dyn Array, values: &dyn Array) -> Result<ArrayRef> {
    let compare = make_comparator(keys, keys, SortOptions::default())?;
    let mut kept = Gathered::default();
    let mut sorted = Vec::new();
    for (positions, is_valid) in all.rows() {
        sorted.extend_from_slice(positions);
        sorted.sort_unstable_by(|a, b| compare(*a, *b).then(b.cmp(a)));
        sorted.dedup_by(|a, b| compare(*a, *b).is_eq());
        sorted.sort_unstable();
        kept.positions.append(&mut sorted);
        kept.end_row(is_valid);
    }

    let keys = kept.take(keys)?;
    if keys.logical_null_count() > 0 {
        return Err(error(Code::RowExpression, format!("{}: a key cannot be NULL", call.name)));
    }

    if let DataType::Map(field, _) = call.return_type
        && let DataType::Struct(fields) = field.data_type()
    {
        let entries = StructArray::try_new(fields.clone(), vec![keys, kept.take(values)?], None)?;
        return Ok(Arc::new(MapArray::try_new(field.clone(), kept.offsets(), entries, kept.nulls(), false)?));
    }

    internal_err!("{} must return a map", call.name)
}

fn from_arrays(call: &Call<'_>) -> Result<ArrayRef> {
    let keys = call.column(0)?;
    let values = call.column(1)?;
    let keys = keys.as_list::<i32>();
    let values = values.as_list::<i32>();

    let mut of_keys = Gathered::default();
    let mut of_values = Gathered::default();
    for row in 0..call.rows {
        let is_valid = keys.is_valid(row) && values.is_valid(row);
        if is_valid {
            let left = elements(keys.offsets(), row);
            let right = elements(values.offsets(), row);
            if left.len() != right.len() {
                let message = format!("map_from_arrays: the arrays have different lengths, {} and {}", left.len(), right.len());
                return Err(error(Code::RowExpression, message));
            }
            of_keys.positions.extend(left);
            of_values.positions.extend(right);
        }

        of_keys.end_row(is_valid);
    }

    let keys = of_keys.take(keys.values())?;
    let values = of_values.take(values.values())?;
    of_keys.positions = (0..keys.len()).collect();
    maps(call, &of_keys, &keys, &values)
}

fn union(call: &Call<'_>) -> Result<ArrayRef> {
    let columns = (0..call.arity()).map(|at| call.column(at)).collect::<Result<Vec<_>>>()?;
    let all = concat(&columns.iter().map(AsRef::as_ref).collect::<Vec<_>>())?;
    let all = all.as_map();

    let mut rows = Gathered::default();
    for row in 0..call.rows {
        let parts = (row..all.len()).step_by(call.rows);
        let is_valid = parts.clone().all(|part| all.is_valid(part));
        if is_valid {
            rows.positions.extend(parts.flat_map(|part| elements(all.offsets(), part)));
        }
        rows.end_row(is_valid);
    }

    maps(call, &rows, all.keys(), all.values())
}
