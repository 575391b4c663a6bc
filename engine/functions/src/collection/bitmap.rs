//! Sets of 32-bit integers, stored as BYTES in the portable Roaring format.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Builder, ListBuilder};
use arrow::datatypes::{DataType, Int32Type};
use datafusion::common::Result;
use roaring::RoaringBitmap;

use super::gather::elements;
use crate::call::{Call, Function, INTERNAL, error, is_integer};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{BYTES, ELEMENT_BYTES, INTEGER, TEXT, append, takes};

/// The length from which `bitmap_to_string` leaves out the remaining values.
const TEXT_BYTES_MAX: usize = 0x80000;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "bitmap_build",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_build(array)",
        doc: "The bitmap of an array's INT values, without NULLs.",
        properties: Properties::PLAIN,
        types: integers,
        eval: build,
    },
    Function {
        name: "bitmap_and",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_and(a, b)",
        doc: "The values that are in both bitmaps.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES, BYTES], 0, BYTES),
        eval: |call| combine(call, |a, b| *a &= b),
    },
    Function {
        name: "bitmap_or",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_or(a, b)",
        doc: "The values that are in either bitmap.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES, BYTES], 0, BYTES),
        eval: |call| combine(call, |a, b| *a |= b),
    },
    Function {
        name: "bitmap_xor",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_xor(a, b)",
        doc: "The values that are in exactly one of two bitmaps.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES, BYTES], 0, BYTES),
        eval: |call| combine(call, |a, b| *a ^= b),
    },
    Function {
        name: "bitmap_andnot",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_andnot(a, b)",
        doc: "The values of the first bitmap that are not in the second.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES, BYTES], 0, BYTES),
        eval: |call| combine(call, |a, b| *a -= b),
    },
    Function {
        name: "bitmap_cardinality",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_cardinality(bitmap)",
        doc: "The number of values in a bitmap.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES], 0, INTEGER),
        eval: |call| call.map_to_integer(&mut |row| Ok(Some(read(call, row.bytes(0))?.len().cast_signed()))),
    },
    Function {
        name: "bitmap_from_bytes",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_from_bytes(bytes)",
        doc: "Reads the portable Roaring format. Other bytes are an error.",
        properties: Properties::PARTIAL,
        types: |types| takes(types, &[BYTES], 0, BYTES),
        eval: normalize,
    },
    Function {
        name: "bitmap_to_bytes",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_to_bytes(bitmap)",
        doc: "A bitmap in the portable Roaring format.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES], 0, BYTES),
        eval: normalize,
    },
    Function {
        name: "bitmap_to_array",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_to_array(bitmap)",
        doc: "A bitmap's values, sorted as unsigned numbers.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES], 0, DataType::new_list(DataType::Int32, true)),
        eval: to_array,
    },
    Function {
        name: "bitmap_to_string",
        aliases: &[],
        family: "bitmap",
        signature: "bitmap_to_string(bitmap)",
        doc: "A bitmap's values as unsigned numbers, such as {1,2}. A very long result ends with three dots.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[BYTES], 0, TEXT),
        eval: to_string,
    },
    Function {
        name: "bitmap_reduce",
        aliases: &[],
        family: INTERNAL,
        signature: "bitmap_reduce(bitmaps, operation)",
        doc: "Combines an array of bitmaps with 'and', 'or' or 'xor'.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[DataType::new_list(BYTES, true), TEXT], 0, BYTES),
        eval: reduce,
    },
];

fn integers(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let fits = matches!(types, [DataType::List(item)] if is_integer(item.data_type())) || types == [DataType::Null];
    fits.then(|| (vec![DataType::new_list(DataType::Int32, true)], BYTES))
}

fn read(call: &Call<'_>, bytes: &[u8]) -> Result<RoaringBitmap> {
    RoaringBitmap::deserialize_from(bytes)
        .map_err(|reason| error(Code::InvalidCast, format!("{}: invalid bitmap: {reason}", call.name)))
}

fn write(mut bitmap: RoaringBitmap, out: &mut Vec<u8>) -> Result<bool> {
    bitmap.optimize();
    bitmap.serialize_into(out)?;
    Ok(true)
}

fn normalize(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_bytes(&mut |row, out| write(read(call, row.bytes(0))?, out))
}

fn build(call: &Call<'_>) -> Result<ArrayRef> {
    let arrays = call.column(0)?;
    let arrays = arrays.as_list::<i32>();
    let values = arrays.values().as_primitive::<Int32Type>();
    call.map_to_bytes(&mut |row, out| {
        let present = elements(arrays.offsets(), row.index).filter(|at| values.is_valid(*at));
        write(present.map(|at| values.value(at).cast_unsigned()).collect(), out)
    })
}

fn combine(call: &Call<'_>, apply: fn(&mut RoaringBitmap, RoaringBitmap)) -> Result<ArrayRef> {
    call.map_to_bytes(&mut |row, out| {
        let mut bitmap = read(call, row.bytes(0))?;
        apply(&mut bitmap, read(call, row.bytes(1))?);
        write(bitmap, out)
    })
}

fn reduce(call: &Call<'_>) -> Result<ArrayRef> {
    let arrays = call.column(0)?;
    let arrays = arrays.as_list::<i32>();
    let values = arrays.values().as_binary::<i32>();

    call.map_to_bytes(&mut |row, out| {
        let mut present = elements(arrays.offsets(), row.index).filter(|at| values.is_valid(*at));
        let Some(first) = present.next() else { return Ok(false) };
        let mut bitmap = read(call, values.value(first))?;
        for at in present {
            let other = read(call, values.value(at))?;
            match row.text(1) {
                "and" => bitmap &= other,
                "or" => bitmap |= other,
                _ => bitmap ^= other,
            }
        }

        write(bitmap, out)
    })
}

fn to_array(call: &Call<'_>) -> Result<ArrayRef> {
    let mut out = ListBuilder::with_capacity(Int32Builder::new(), call.rows);
    call.each_row(&mut |row| {
        if let Some(row) = row {
            let bitmap = read(call, row.bytes(0))?;
            call.count_result(bitmap.len() as usize * ELEMENT_BYTES)?;
            for value in &bitmap {
                out.values().append_value(value.cast_signed());
            }
        }
        out.append(row.is_some());
        Ok(())
    })?;

    Ok(Arc::new(out.finish()))
}

fn to_string(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        out.push('{');
        for value in &read(call, row.bytes(0))? {
            out.extend((out.len() > 1).then_some(','));
            if out.len() > TEXT_BYTES_MAX {
                out.push_str("...");
                break;
            }
            append(out, format_args!("{value}"));
        }

        out.push('}');
        Ok(true)
    })
}
