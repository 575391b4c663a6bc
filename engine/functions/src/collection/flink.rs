//! Flink's variants of DataFusion's array functions.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, make_comparator};
use arrow::compute::{SortOptions, concat};
use arrow::datatypes::DataType;
use datafusion::common::Result;

use super::array::list_and_elements;
use super::gather::{Gathered, elements};
use crate::call::{Call, Function, INTERNAL};
use crate::properties::Properties;
use crate::rows::{BOOLEAN, INTEGER, Row, takes};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "flink_array_prepend",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_array_prepend(array, element)",
        doc: "NULL if the array is NULL.",
        properties: Properties::PLAIN,
        types: array_and_element,
        eval: |call| add(call, true),
    },
    Function {
        name: "flink_array_append",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_array_append(array, element)",
        doc: "NULL if the array is NULL.",
        properties: Properties::PLAIN,
        types: array_and_element,
        eval: |call| add(call, false),
    },
    Function {
        name: "flink_array_slice",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_array_slice(array, first [, last])",
        doc: "Position 0 is 1, and negative positions count from the end.",
        properties: Properties::PLAIN,
        types: |types| array_and_options(types, INTEGER),
        eval: slice,
    },
    Function {
        name: "flink_array_sort",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_array_sort(array, ascending [, nulls_first])",
        doc: "By default, NULL is the least value.",
        properties: Properties::PLAIN,
        types: |types| array_and_options(types, BOOLEAN),
        eval: sort,
    },
];

fn array_and_element(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    list_and_elements(types).filter(|(args, result)| args.len() == 2 && !result.is_null())
}

fn array_and_options(types: &[DataType], option: DataType) -> Option<(Vec<DataType>, DataType)> {
    let array = types.first().filter(|kind| matches!(kind, DataType::List(_)))?;
    takes(types, &[array.clone(), option.clone(), option], 1, array.clone())
}

fn add(call: &Call<'_>, in_front: bool) -> Result<ArrayRef> {
    let arrays = call.column(0)?;
    let arrays = arrays.as_list::<i32>();
    let mut rows = Gathered::default();
    for row in 0..call.rows {
        if arrays.is_valid(row) {
            rows.positions.extend(elements(arrays.offsets(), row).chain([arrays.values().len() + row]));
            rows.current().rotate_right(usize::from(in_front));
        }
        rows.end_row(arrays.is_valid(row));
    }

    rows.arrays(call, &concat(&[arrays.values(), &call.column(1)?])?)
}

/// Arrays of the positions that `choose` pushes, given those of a row's elements.
fn rearrange(call: &Call<'_>, arrays: &ArrayRef, choose: &dyn Fn(Row<'_>, Range<usize>, &mut Gathered)) -> Result<ArrayRef> {
    let arrays = arrays.as_list::<i32>();
    let mut rows = Gathered::default();
    call.each_row(&mut |row| {
        if let Some(row) = row {
            choose(row, elements(arrays.offsets(), row.index), &mut rows);
        }
        rows.end_row(row.is_some());
        Ok(())
    })?;

    rows.arrays(call, arrays.values())
}

fn slice(call: &Call<'_>) -> Result<ArrayRef> {
    rearrange(call, &call.column(0)?, &|row, all, out| {
        let position = |at: i64| match if at < 0 { all.len() as i64 + 1 + at } else { at } {
            0 => 1,
            at => at.max(0),
        };
        let first = position(row.integer(1)).max(1);
        let last = position(row.integer_or(2, -1));
        out.positions.extend(all.take(last as usize).skip(first as usize - 1));
    })
}

fn sort(call: &Call<'_>) -> Result<ArrayRef> {
    let arrays = call.column(0)?;
    let values = arrays.as_list::<i32>().values();
    let order = |nulls_first| make_comparator(values, values, SortOptions { descending: false, nulls_first });
    let (nulls_least, nulls_greatest) = (order(true)?, order(false)?);

    rearrange(call, &arrays, &|row, all, out| {
        let ascending = row.boolean_or(1, true);
        let compare = if row.boolean_or(2, ascending) == ascending { &nulls_least } else { &nulls_greatest };
        out.positions.extend(all);
        out.current().sort_unstable_by(|a, b| if ascending { compare(*a, *b) } else { compare(*b, *a) });
    })
}
