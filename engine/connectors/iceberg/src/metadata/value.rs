//! Single values: bounds, partition values and defaults.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray as _, BinaryArray, BooleanArray, Decimal128Array, Float64Array, Int64Array, StringArray,
    new_null_array,
};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Decimal128Type, Float64Type, Int64Type};
use arrow::error::ArrowError;
use iceberg::spec::{Datum, PrimitiveLiteral, PrimitiveType};
use tiderace_lake::table::Value;

pub(crate) fn from_literal(literal: PrimitiveLiteral) -> Option<Value> {
    Some(match literal {
        PrimitiveLiteral::Boolean(value) => Value::Bool(value),
        PrimitiveLiteral::Int(value) => Value::Int(value.into()),
        PrimitiveLiteral::Long(value) => Value::Int(value),
        PrimitiveLiteral::Float(value) => float(value.0.into()),
        PrimitiveLiteral::Double(value) => float(value.0),
        PrimitiveLiteral::String(value) => Value::Text(value),
        PrimitiveLiteral::Binary(value) => Value::Bytes(value),
        PrimitiveLiteral::Int128(value) => Value::Decimal(value),
        PrimitiveLiteral::UInt128(value) => Value::Bytes(value.to_be_bytes().into()),
        PrimitiveLiteral::AboveMax | PrimitiveLiteral::BelowMin => return None,
    })
}

/// All NaNs are one partition.
fn float(value: f64) -> Value {
    Value::Float(if value.is_nan() { f64::NAN } else { value }.to_bits())
}

pub(crate) fn is_nan(value: &Value) -> bool {
    matches!(value, Value::Float(bits) if f64::from_bits(*bits).is_nan())
}

/// Reads the specification's binary form.
pub(crate) fn from_bytes(bytes: &[u8], kind: &PrimitiveType) -> Option<Value> {
    from_literal(Datum::try_from_bytes(bytes, kind.clone()).ok()?.into())
}

pub(crate) fn to_bytes(value: &Value, kind: &PrimitiveType) -> Vec<u8> {
    match (value, kind) {
        (Value::Bool(value), _) => vec![u8::from(*value)],
        (Value::Int(value), PrimitiveType::Int | PrimitiveType::Date) => (*value as i32).to_le_bytes().into(),
        (Value::Int(value), _) => value.to_le_bytes().into(),
        (Value::Float(bits), PrimitiveType::Float) => (f64::from_bits(*bits) as f32).to_le_bytes().into(),
        (Value::Float(bits), _) => bits.to_le_bytes().into(),
        (Value::Decimal(value), _) => value.to_be_bytes()[redundant_bytes(*value)..].into(),
        (Value::Text(value), _) => value.as_bytes().into(),
        (Value::Bytes(value), _) => value.clone(),
    }
}

/// How many leading bytes only repeat the sign.
pub(super) fn redundant_bytes(value: i128) -> usize {
    (value.leading_zeros().max(value.leading_ones()) as usize - 1) / 8
}

/// The first value of an array.
pub(super) fn from_array(array: &dyn Array) -> Result<Option<Value>, ArrowError> {
    Ok(Some(match array.data_type() {
        _ if array.is_null(0) => return Ok(None),
        DataType::Boolean => Value::Bool(array.as_boolean().value(0)),
        DataType::Float32 | DataType::Float64 => float(cast(array, &DataType::Float64)?.as_primitive::<Float64Type>().value(0)),
        DataType::Decimal128(..) => Value::Decimal(array.as_primitive::<Decimal128Type>().value(0)),
        DataType::Utf8 => Value::Text(array.as_string::<i32>().value(0).to_owned()),
        DataType::Binary => Value::Bytes(array.as_binary::<i32>().value(0).into()),
        DataType::FixedSizeBinary(_) => Value::Bytes(array.as_fixed_size_binary().value(0).into()),
        _ => Value::Int(cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().value(0)),
    }))
}

/// An array of one row.
pub(crate) fn to_array(value: Option<&Value>, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let array: ArrayRef = match value {
        None => new_null_array(data_type, 1),
        Some(Value::Bool(value)) => Arc::new(BooleanArray::from(vec![*value])),
        Some(Value::Int(value)) => Arc::new(Int64Array::from(vec![*value])),
        Some(Value::Float(bits)) => Arc::new(Float64Array::from(vec![f64::from_bits(*bits)])),
        Some(Value::Decimal(value)) => {
            let scale = if let DataType::Decimal128(_, scale) = data_type { *scale } else { 0 };
            Arc::new(Decimal128Array::from(vec![*value]).with_precision_and_scale(38, scale)?)
        }
        Some(Value::Text(value)) => Arc::new(StringArray::from(vec![value.as_str()])),
        Some(Value::Bytes(value)) => Arc::new(BinaryArray::from(vec![value.as_slice()])),
    };
    cast_with_options(&array, data_type, &CastOptions { safe: false, ..CastOptions::default() })
}
