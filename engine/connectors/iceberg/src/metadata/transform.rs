//! Partition transforms on our version of Arrow.

use std::sync::Arc;

use arrow::array::{Array as _, ArrayRef, AsArray as _, Int32Array, Int64Array, new_null_array};
use arrow::compute::cast;
use arrow::compute::kernels::substring::{substring, substring_by_char};
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, Int32Type, Int64Type};
use arrow::error::{ArrowError, Result};
use chrono::{Datelike as _, NaiveDate};
use iceberg::spec::Transform;

use super::value::redundant_bytes;

const HOUR_US: i64 = 3_600_000_000;
pub(crate) const DAY_US: i64 = 24 * HOUR_US;
/// The calendar repeats after 400 years.
const ERA_DAYS: i32 = 146_097;

/// Timestamps are in microseconds, as in all tables that we write.
pub(super) fn apply(transform: Transform, column: &ArrayRef) -> Result<ArrayRef> {
    Ok(match transform {
        Transform::Identity => column.clone(),
        Transform::Void => new_null_array(&DataType::Int32, column.len()),
        Transform::Year => Arc::new(days(column)?.unary::<_, Int32Type>(|day| month_of(day).div_euclid(12))),
        Transform::Month => Arc::new(days(column)?.unary::<_, Int32Type>(month_of)),
        Transform::Day => Arc::new(days(column)?.reinterpret_cast::<Date32Type>()),
        Transform::Hour => Arc::new(periods(column, HOUR_US)?),
        Transform::Bucket(count @ 1..) => Arc::new(bucket(column, count)?),
        Transform::Truncate(width @ 1..) => truncate(column, width)?,
        _ => return Err(ArrowError::InvalidArgumentError(transform.to_string())),
    })
}

/// When the year, month, day or hour with this number starts.
pub(crate) fn start_us(transform: Transform, number: i64) -> Option<i64> {
    match transform {
        Transform::Hour => number.checked_mul(HOUR_US),
        Transform::Day => number.checked_mul(DAY_US),
        Transform::Month => {
            let first =
                NaiveDate::from_ymd_opt((1970 + number.div_euclid(12)).try_into().ok()?, number.rem_euclid(12) as u32 + 1, 1)?;
            (first - NaiveDate::default()).num_microseconds()
        }
        Transform::Year => start_us(Transform::Month, number.checked_mul(12)?),
        _ => None,
    }
}

fn integers(column: &ArrayRef) -> Result<Int64Array> {
    Ok(cast(column, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

fn periods(column: &ArrayRef, length: i64) -> Result<Int32Array> {
    Ok(integers(column)?.unary(|time| time.div_euclid(length) as i32))
}

fn days(column: &ArrayRef) -> Result<Int32Array> {
    periods(column, if *column.data_type() == DataType::Date32 { 1 } else { DAY_US })
}

/// Both count from 1970.
fn month_of(day: i32) -> i32 {
    let date = NaiveDate::default() + chrono::Days::new(day.rem_euclid(ERA_DAYS) as u64);
    (day.div_euclid(ERA_DAYS) * 400 + date.year() - 1970) * 12 + date.month0() as i32
}

fn bucket(column: &ArrayRef, count: u32) -> Result<Int32Array> {
    let of = |bytes: &[u8]| ((murmur3(bytes) & 0x7fff_ffff) % count) as i32;
    Ok(match column.data_type() {
        DataType::Utf8 | DataType::Binary | DataType::FixedSizeBinary(_) => {
            Int32Array::from_unary(cast(column, &DataType::Binary)?.as_binary::<i32>(), of)
        }
        DataType::Decimal128(..) => {
            column.as_primitive::<Decimal128Type>().unary(|value| of(&value.to_be_bytes()[redundant_bytes(value)..]))
        }
        _ => integers(column)?.unary(|value| of(&value.to_le_bytes())),
    })
}

/// The lowest integers wrap around, as in the reference implementation.
fn truncate(column: &ArrayRef, width: u32) -> Result<ArrayRef> {
    let floor = |value: i64| value.wrapping_sub(value.rem_euclid(width.into()));
    Ok(match column.data_type() {
        DataType::Utf8 => Arc::new(substring_by_char(column.as_string::<i32>(), 0, Some(width.into()))?),
        DataType::Binary => substring(column, 0, Some(width.into()))?,
        DataType::Decimal128(_, scale) => {
            let floor = |value: i128| value.wrapping_sub(value.rem_euclid(width.into()));
            let values = column.as_primitive::<Decimal128Type>().unary::<_, Decimal128Type>(floor);
            Arc::new(values.with_precision_and_scale(38, *scale)?)
        }
        DataType::Int32 => Arc::new(integers(column)?.unary::<_, Int32Type>(|value| floor(value) as i32)),
        _ => Arc::new(integers(column)?.unary::<_, Int64Type>(floor)),
    })
}

/// The 32-bit x86 variant, with seed 0.
fn murmur3(bytes: &[u8]) -> u32 {
    let scramble = |word: u32| word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
    let (words, tail) = bytes.as_chunks::<4>();
    let mut hash = 0_u32;
    for word in words {
        hash = (hash ^ scramble(u32::from_le_bytes(*word))).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64);
    }

    hash ^= scramble(tail.iter().rfold(0, |word, byte| word << 8 | u32::from(*byte))) ^ bytes.len() as u32;
    hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}
