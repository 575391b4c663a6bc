//! Columns as encoders read them: one downcast per batch, one match per value.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, BinaryViewArray, RecordBatch, StringViewArray};
use arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Field, Float32Type, Float64Type, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use tiderace_base::error::{Code, Diagnostic, Result};

use crate::datum::Datum;

pub struct View {
    nulls: Option<NullBuffer>,
    values: Values,
    /// The items of an array, the keys and values of a map, the fields of a row.
    pub children: Vec<View>,
}

enum Values {
    Bool(BooleanBuffer),
    Number(ScalarBuffer<i64>, fn(i64) -> Datum<'static>),
    Float(ScalarBuffer<f32>),
    Double(ScalarBuffer<f64>),
    Decimal(ScalarBuffer<i128>, i8),
    Text(StringViewArray),
    Bytes(BinaryViewArray),
    Items(OffsetBuffer<i32>),
    Fields,
}

impl View {
    /// A batch as a column of rows.
    pub fn of_rows(rows: &RecordBatch) -> Result<Self> {
        let children = rows.columns().iter().map(Self::new).collect::<Result<_, _>>();
        Ok(Self {
            nulls: None,
            values: Values::Fields,
            children: children.map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?,
        })
    }

    fn new(array: &ArrayRef) -> Result<Self, ArrowError> {
        let numbers =
            |by: DataType| cast(&cast(array, &by)?, &DataType::Int64).map(|all| all.as_primitive::<Int64Type>().values().clone());
        let digits = |of: &ArrayRef| of.as_primitive::<Decimal128Type>().values().clone();
        let mut children: &[ArrayRef] = &[];

        let values = match array.data_type() {
            DataType::Boolean => Values::Bool(array.as_boolean().values().clone()),
            DataType::Float32 => Values::Float(array.as_primitive::<Float32Type>().values().clone()),
            DataType::Float64 => Values::Double(array.as_primitive::<Float64Type>().values().clone()),
            DataType::Decimal128(_, scale) => Values::Decimal(digits(array), *scale),
            DataType::UInt64 => Values::Decimal(digits(&cast(array, &DataType::Decimal128(20, 0))?), 0),
            DataType::Date32 => Values::Number(numbers(DataType::Int32)?, Datum::Date),
            DataType::Time32(_) | DataType::Time64(_) => {
                Values::Number(numbers(DataType::Time64(TimeUnit::Microsecond))?, Datum::Time)
            }
            DataType::Timestamp(_, zone) => {
                Values::Number(numbers(DataType::Timestamp(TimeUnit::Microsecond, zone.clone()))?, Datum::Timestamp)
            }
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
                Values::Text(cast(array, &DataType::Utf8View)?.as_string_view().clone())
            }
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => {
                Values::Bytes(cast(array, &DataType::BinaryView)?.as_binary_view().clone())
            }
            DataType::List(_) => {
                children = std::slice::from_ref(array.as_list::<i32>().values());
                Values::Items(array.as_list::<i32>().offsets().clone())
            }
            DataType::Map(..) => {
                children = array.as_map().entries().columns();
                Values::Items(array.as_map().offsets().clone())
            }
            DataType::Struct(_) => {
                children = array.as_struct().columns();
                Values::Fields
            }
            _ => Values::Number(numbers(DataType::Int64)?, Datum::Int),
        };
        Ok(Self { nulls: array.logical_nulls(), values, children: children.iter().map(Self::new).collect::<Result<_, _>>()? })
    }

    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    /// A plain value that isn't NULL.
    #[inline]
    pub fn get(&self, row: usize) -> Datum<'_> {
        match &self.values {
            Values::Bool(all) => Datum::Bool(all.value(row)),
            Values::Number(all, make) => make(all[row]),
            Values::Float(all) => Datum::Float(all[row]),
            Values::Double(all) => Datum::Double(all[row]),
            Values::Decimal(all, scale) => Datum::Decimal(all[row], *scale),
            Values::Text(all) => Datum::Text(all.value(row)),
            Values::Bytes(all) => Datum::Bytes(all.value(row)),
            Values::Items(_) | Values::Fields => Datum::Null,
        }
    }

    /// The rows of the children that belong to an array or map.
    pub fn items(&self, row: usize) -> Range<usize> {
        match &self.values {
            Values::Items(offsets) => offsets[row] as usize..offsets[row + 1] as usize,
            _ => 0..0,
        }
    }
}

/// A sample value of a type, the maximum for numbers. A field fits a column if this can be written to it; no field accepts the
/// sample of a nested type.
pub fn specimen(kind: &DataType) -> Datum<'static> {
    match kind {
        DataType::Boolean => Datum::Bool(true),
        DataType::Int64 => Datum::Int(i64::MAX),
        DataType::UInt32 => Datum::Int(u32::MAX.into()),
        DataType::UInt64 => Datum::unsigned(u64::MAX),
        _ if kind.is_integer() => Datum::Int(i32::MAX.into()),
        DataType::Float32 => Datum::Float(0.0),
        DataType::Float64 => Datum::Double(0.0),
        DataType::Decimal128(precision, scale) => Datum::Decimal(10_i128.pow(u32::from(*precision)) - 1, *scale),
        DataType::Date32 => Datum::Date(0),
        DataType::Time32(_) | DataType::Time64(_) => Datum::Time(0),
        DataType::Timestamp(..) => Datum::Timestamp(0),
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Datum::Text(""),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Datum::Bytes(&[]),
        _ => Datum::Null,
    }
}

/// The key and the value of a MAP.
pub fn entry(kind: &DataType) -> Option<(&Field, &Field)> {
    let DataType::Map(entries, _) = kind else { return None };
    let DataType::Struct(pair) = entries.data_type() else { return None };
    Some((pair.first()?.as_ref(), pair.get(1)?.as_ref()))
}
