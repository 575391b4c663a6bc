//! Reads the values of `$1`, `$2`, ….

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Decimal128Array, new_empty_array};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, IntervalMonthDayNano};
use bytes::Buf;
use datafusion::common::ScalarValue;
use datafusion::common::utils::SingleRowListArrayBuilder;
use pgwire::api::Type;
use tiderace_base::time::Zone;
use tiderace_base::types::UTC;
use tiderace_connect::format::scalar::parse_decimal;
use tiderace_planner::plan::served::array_values;

use super::time::{self, DAY_US, EPOCH_DAYS, EPOCH_US};
use super::{numeric, types};
use crate::error::{Error, Result};

/// The type that a client has declared, unless it leaves that to the server.
pub(crate) fn declared(oid: u32) -> Result<Option<Type>> {
    if oid == 0 || oid == Type::UNKNOWN.oid() {
        return Ok(None);
    }
    let known = Type::from_oid(oid).filter(|pg_type| types::lookup(pg_type).is_some());
    known.map(Some).ok_or_else(|| Error::unsupported(format!("a parameter of the type with OID {oid}")).hint("send it as text"))
}

/// The type to plan with. A `numeric` that [`needs_more_digits`] is planned again.
pub(crate) fn planned(pg_type: &Type) -> DataType {
    match *pg_type {
        Type::NUMERIC => DataType::Decimal128(19, 0),
        Type::NUMERIC_ARRAY => DataType::new_list(planned(&Type::NUMERIC), true),
        _ => types::storage(pg_type),
    }
}

/// Whether a cast to the planned type could round a decimal, or overflow.
pub(crate) fn needs_more_digits(value: &DataType, planned: &DataType) -> bool {
    match (value, planned) {
        (DataType::List(value), DataType::List(planned)) => needs_more_digits(value.data_type(), planned.data_type()),
        (&DataType::Decimal128(precision, scale), &DataType::Decimal128(planned_precision, planned_scale)) => {
            scale > planned_scale || precision as i8 - scale > (planned_precision as i8).saturating_sub(planned_scale)
        }
        (DataType::Decimal128(_, scale), _) => *scale > 0,
        _ => false,
    }
}

/// `None` if the bytes aren't a value of the type.
pub(crate) fn decode(bytes: &[u8], pg_type: &Type, is_binary: bool, zone: Zone) -> Option<ScalarValue> {
    let scalar = |bytes: &[u8], pg_type: &Type| {
        if is_binary { binary(bytes, pg_type) } else { text(str::from_utf8(bytes).ok()?, pg_type, zone) }
    };
    if *pg_type == Type::NUMERIC {
        return ScalarValue::try_from_array(&decimals(&scalar(bytes, pg_type)?.to_array().ok()?)?, 0).ok();
    }
    let Some(element) = types::element(pg_type) else { return scalar(bytes, pg_type) };

    let storage = types::storage(element);
    let items = if is_binary { binary_items(bytes, element) } else { text_items(bytes) }?;
    let item = |bytes: Item| bytes.map_or_else(|| ScalarValue::try_from(&storage).ok(), |bytes| scalar(&bytes, element));
    let values: Vec<_> = items.into_iter().map(item).collect::<Option<_>>()?;
    let values = if values.is_empty() { new_empty_array(&storage) } else { ScalarValue::iter_to_array(values).ok()? };
    let values = if *element == Type::NUMERIC { decimals(&values)? } else { values };
    Some(SingleRowListArrayBuilder::new(values).build_list_scalar())
}

/// Converts text to the narrowest DECIMAL that holds all of it exactly.
fn decimals(texts: &ArrayRef) -> Option<ArrayRef> {
    let texts = texts.as_string_view();
    let mut whole = 0;
    let mut scale = 0;
    for text in texts.iter().flatten() {
        let digits = numeric::digits(text)?;
        whole = whole.max(digits.0);
        scale = scale.max(digits.1);
    }

    let precision = u8::try_from(whole + scale).ok().filter(|precision| *precision <= DECIMAL128_MAX_PRECISION)?.max(1);
    let values = texts.iter().map(|text| text.map(|text| parse_decimal(text, precision, scale as i8)).transpose().ok());
    let values = Decimal128Array::from(values.collect::<Option<Vec<_>>>()?);
    Some(Arc::new(values.with_precision_and_scale(precision, scale as i8).ok()?))
}

fn text(text: &str, pg_type: &Type, zone: Zone) -> Option<ScalarValue> {
    let trimmed = text.trim();
    Some(match *pg_type {
        Type::BOOL => ScalarValue::from(trimmed).cast_to(&DataType::Boolean).ok()?,
        Type::INT2 => trimmed.parse::<i16>().ok()?.into(),
        Type::INT4 => trimmed.parse::<i32>().ok()?.into(),
        Type::INT8 | Type::OID => trimmed.parse::<i64>().ok()?.into(),
        Type::FLOAT4 => trimmed.parse::<f32>().ok()?.into(),
        Type::FLOAT8 => trimmed.parse::<f64>().ok()?.into(),
        Type::NUMERIC => string(trimmed),
        Type::BYTEA if !text.contains('\\') => ScalarValue::Binary(Some(text.into())),
        Type::BYTEA => ScalarValue::Binary(Some(hex::decode(text.strip_prefix(r"\x")?).ok()?)),
        // JDBC adds an offset to these three, which PostgreSQL ignores.
        Type::DATE => ScalarValue::Date32(Some(time::parse_timestamp(trimmed)?.0.div_euclid(DAY_US) as i32)),
        Type::TIME => ScalarValue::Time64Microsecond(Some(time::parse_time(trimmed)?.0?)),
        Type::TIMESTAMP => timestamp(time::parse_timestamp(trimmed)?.0, pg_type),
        Type::TIMESTAMPTZ => match time::parse_timestamp(trimmed)? {
            (clock_us, Some(offset_us)) => timestamp(clock_us.checked_sub(offset_us)?, pg_type),
            (clock_us, None) => timestamp(zone.instant_us(clock_us)?, pg_type),
        },
        Type::INTERVAL => ScalarValue::IntervalMonthDayNano(Some(time::parse_interval(trimmed)?)),
        Type::UUID => string(uuid::Uuid::parse_str(trimmed).ok()?),
        _ => string(text),
    })
}

fn binary(mut bytes: &[u8], pg_type: &Type) -> Option<ScalarValue> {
    if *pg_type != Type::NAME && usize::try_from(types::length(pg_type)).is_ok_and(|length| length != bytes.len()) {
        return None;
    }

    Some(match *pg_type {
        Type::BOOL => (bytes.get_u8() != 0).into(),
        Type::INT2 => bytes.get_i16().into(),
        Type::INT4 => bytes.get_i32().into(),
        Type::INT8 => bytes.get_i64().into(),
        Type::OID => i64::from(bytes.get_u32()).into(),
        Type::FLOAT4 => bytes.get_f32().into(),
        Type::FLOAT8 => bytes.get_f64().into(),
        Type::NUMERIC => string(numeric::decode(bytes)?),
        Type::BYTEA => ScalarValue::Binary(Some(bytes.to_vec())),
        Type::DATE => ScalarValue::Date32(Some(bytes.get_i32().checked_add(EPOCH_DAYS)?)),
        Type::TIME => ScalarValue::Time64Microsecond(Some(Some(bytes.get_i64()).filter(|us| (0..DAY_US).contains(us))?)),
        Type::TIMESTAMP | Type::TIMESTAMPTZ => timestamp(bytes.get_i64().checked_add(EPOCH_US)?, pg_type),
        Type::INTERVAL => {
            let us = bytes.get_i64();
            let days = bytes.get_i32();
            let months = bytes.get_i32();
            ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(months, days, us.checked_mul(1000)?)))
        }
        Type::UUID => string(uuid::Uuid::from_u128(bytes.get_u128())),
        _ if pg_type.name().starts_with("reg") => string(bytes.get_u32().to_string()),
        Type::JSONB => string(str::from_utf8(bytes.strip_prefix(&[1])?).ok()?),
        _ => string(str::from_utf8(bytes).ok()?),
    })
}

fn string(text: impl Into<String>) -> ScalarValue {
    ScalarValue::Utf8View(Some(text.into()))
}

fn timestamp(us: i64, pg_type: &Type) -> ScalarValue {
    ScalarValue::TimestampMicrosecond(Some(us), (*pg_type == Type::TIMESTAMPTZ).then(|| UTC.into()))
}

/// An element of an array, or NULL.
type Item = Option<Vec<u8>>;

fn binary_items(bytes: &[u8], element: &Type) -> Option<Vec<Item>> {
    let (mut head, mut rest) = bytes.split_at_checked(12)?;
    let dimensions = head.get_u32();
    let _has_nulls = head.get_u32();
    let oid = head.get_u32();
    let count = match dimensions {
        0 => 0,
        1 if oid == element.oid() => rest.split_off(..8)?.get_u32(),
        _ => return None,
    };

    let items = (0..count).map(|_| match usize::try_from(rest.try_get_i32().ok()?) {
        Ok(length) => Some(Some(rest.split_off(..length)?.to_vec())),
        Err(_) => Some(None),
    });
    items.collect::<Option<_>>().filter(|_| rest.is_empty())
}

fn text_items(text: &[u8]) -> Option<Vec<Item>> {
    let values = array_values(str::from_utf8(text).ok()?).ok()?;
    Some(values.into_iter().map(|value| value.map(String::into_bytes)).collect())
}
