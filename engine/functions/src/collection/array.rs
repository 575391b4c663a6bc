//! Array functions whose semantics differ between DataFusion and PostgreSQL. Here, elements and search values may have different
//! numeric types, all elements count rather than only the first, and NULL equals NULL.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, ListArray, UInt32Array, UInt64Array, make_comparator, new_null_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::kernels::cmp::not_distinct;
use arrow::compute::kernels::zip::zip;
use arrow::compute::{SortOptions, filter, take};
use arrow::datatypes::{DataType, Field};
use datafusion::common::Result;
use datafusion::logical_expr::type_coercion::binary::type_union_resolution;

use crate::call::{Call, Function, Integer, error};
use crate::error::Code;
use crate::properties::Properties;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "array_has",
        aliases: &["list_has", "array_contains", "list_contains"],
        family: "array",
        signature: "array_has(array, element)",
        doc: "Whether an array contains the element. Unlike element = ANY(array), it ignores NULL elements.",
        properties: Properties::PLAIN,
        types: |types| match types {
            [_, _] => list_and_elements(types).map(|(args, _)| (args, DataType::Boolean)),
            _ => None,
        },
        eval: array_has,
    },
    Function {
        name: "array_position",
        aliases: &["list_position", "array_indexof", "list_indexof"],
        family: "array",
        signature: "array_position(array, element [, start])",
        doc: "The position (from 1) of the element's first occurrence, searching from `start`; NULL if not found.",
        properties: Properties::PLAIN,
        types: |types| {
            let (mut args, _) = list_and_elements(types.get(..2)?)?;
            match types {
                [_, _] => {}
                [_, _, start] if start.is_integer() || *start == DataType::Null => args.push(DataType::Int64),
                _ => return None,
            }
            Some((args, DataType::UInt64))
        },
        eval: array_position,
    },
    Function {
        name: "array_remove",
        aliases: &["list_remove", "array_remove_all", "list_remove_all"],
        family: "array",
        signature: "array_remove(array, element)",
        doc: "Removes all elements equal to the given one; NULL removes NULLs.",
        properties: Properties::PLAIN,
        types: |types| if types.len() == 2 { list_and_elements(types) } else { None },
        eval: array_remove,
    },
    Function {
        name: "array_replace",
        aliases: &["list_replace", "array_replace_all", "list_replace_all"],
        family: "array",
        signature: "array_replace(array, from, to)",
        doc: "Replaces all elements equal to `from`, which may be NULL, with `to`.",
        properties: Properties::PLAIN,
        types: |types| if types.len() == 3 { list_and_elements(types) } else { None },
        eval: array_replace,
    },
];

/// Coerces a list's elements, and the values compared with them, to a common type.
pub(super) fn list_and_elements(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let (list, elements) = types.split_first()?;
    let item = match list {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => item,
        DataType::Null => return Some((types.to_vec(), DataType::Null)),
        _ => return None,
    };

    let all: Vec<DataType> = std::iter::once(item.data_type()).chain(elements).cloned().collect();
    let common = type_union_resolution(&all)?;

    // Keep the column's field, which may carry more than the type.
    let field = if *item.data_type() == common && item.is_nullable() {
        item.clone()
    } else {
        Arc::new(Field::new_list_field(common.clone(), true))
    };

    let list = DataType::List(field);
    Some((std::iter::once(list.clone()).chain(elements.iter().map(|_| common.clone())).collect(), list))
}

/// The row index of each element of `list`.
fn rows_of(list: &ListArray) -> UInt32Array {
    let mut rows = vec![0u32; list.values().len()];
    for (row, ends) in list.offsets().windows(2).enumerate() {
        rows[ends[0] as usize..ends[1] as usize].fill(row as u32);
    }
    UInt32Array::from(rows)
}

/// Which elements of `list` equal the value of their row.
fn equal(list: &ListArray, wanted: &ArrayRef, rows: &UInt32Array) -> Result<BooleanArray> {
    if list.values().is_empty() {
        return Ok(BooleanArray::from(Vec::<bool>::new()));
    }
    if list.value_type().is_nested() {
        let compare = make_comparator(list.values(), wanted, SortOptions::default())?;
        return Ok(rows.values().iter().enumerate().map(|(at, row)| Some(compare(at, *row as usize).is_eq())).collect());
    }
    Ok(not_distinct(list.values(), &take(wanted, rows, None)?)?)
}

fn list_of<'a>(call: &Call<'_>, list: &'a ArrayRef) -> Result<&'a ListArray> {
    list.as_list_opt::<i32>().ok_or_else(|| error(Code::Internal, format!("expected a list, got {}", call.return_type)))
}

fn array_has(call: &Call<'_>) -> Result<ArrayRef> {
    let list = call.column(0)?;
    let wanted = call.column(1)?;
    let Some(list) = list.as_list_opt::<i32>() else { return Ok(new_null_array(&DataType::Boolean, call.rows)) };

    let is_equal = equal(list, &wanted, &rows_of(list))?;
    let has = |row: usize| {
        let elements = list.value_offsets()[row] as usize..list.value_offsets()[row + 1] as usize;
        (list.is_valid(row) && wanted.is_valid(row)).then(|| elements.into_iter().any(|at| is_equal.value(at)))
    };
    Ok(Arc::new((0..call.rows).map(has).collect::<BooleanArray>()))
}

fn array_position(call: &Call<'_>) -> Result<ArrayRef> {
    let list = call.column(0)?;
    let wanted = call.column(1)?;
    let starts = if call.arity() > 2 { call.integer(2)? } else { Integer::Constant(Some(1)) };
    let Some(list) = list.as_list_opt::<i32>() else { return Ok(new_null_array(&DataType::UInt64, call.rows)) };

    let is_equal = equal(list, &wanted, &rows_of(list))?;
    let position = |row: usize| {
        let start = usize::try_from(starts.get(row)?.max(1) - 1).ok()?;
        let elements = list.value_offsets()[row] as usize..list.value_offsets()[row + 1] as usize;
        let found = elements.into_iter().skip(start).position(|at| is_equal.value(at))?;
        list.is_valid(row).then_some((start + found + 1) as u64)
    };
    Ok(Arc::new((0..call.rows).map(position).collect::<UInt64Array>()))
}

fn array_remove(call: &Call<'_>) -> Result<ArrayRef> {
    let list = call.column(0)?;
    let wanted = call.column(1)?;
    if *call.return_type == DataType::Null {
        return Ok(list);
    }

    let list = list_of(call, &list)?;
    let DataType::List(field) = call.return_type else { return Err(error(Code::Internal, "array_remove must return a list")) };
    let is_equal = equal(list, &wanted, &rows_of(list))?;

    let mut is_kept = vec![false; list.values().len()];
    let mut lengths = Vec::with_capacity(list.len());
    for ends in list.offsets().windows(2) {
        let range = ends[0] as usize..ends[1] as usize;
        let mut kept = 0;
        for at in range {
            is_kept[at] = !is_equal.value(at);
            kept += usize::from(is_kept[at]);
        }
        lengths.push(kept);
    }

    let values = filter(list.values(), &BooleanArray::from(is_kept))?;
    Ok(Arc::new(ListArray::try_new(field.clone(), OffsetBuffer::from_lengths(lengths), values, list.nulls().cloned())?))
}

fn array_replace(call: &Call<'_>) -> Result<ArrayRef> {
    let list = call.column(0)?;
    let from = call.column(1)?;
    let to = call.column(2)?;
    if *call.return_type == DataType::Null {
        return Ok(list);
    }

    let list = list_of(call, &list)?;
    let DataType::List(field) = call.return_type else { return Err(error(Code::Internal, "array_replace must return a list")) };

    let rows = rows_of(list);
    let is_equal = equal(list, &from, &rows)?;
    let values =
        if is_equal.is_empty() { list.values().clone() } else { zip(&is_equal, &take(&to, &rows, None)?, list.values())? };
    Ok(Arc::new(ListArray::try_new(field.clone(), list.offsets().clone(), values, list.nulls().cloned())?))
}
