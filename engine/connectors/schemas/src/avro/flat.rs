//! Reads records of plain, perhaps optional fields into a [`Stage`]. It leaves all errors and conversions to [`super::read`].

use std::ops::{Range, RangeInclusive};

use arrow::datatypes::{DataType, Field, Fields};
use tiderace_connect::format::columns::is_json;
use tiderace_connect::format::scalar::DAY_US;
use tiderace_connect::format::stage::Stage;

use super::read::{ReadPart, ReadStep, Root};
use super::schema::{Meaning, Plain, Type, TypeId, Types, Unit};
use crate::datum::{DAYS, Datum};
use crate::input::unzigzag;

/// Fewer than the values that any record may have, so that they needn't be counted.
const FIELDS_MAX: usize = 1000;

#[repr(u8)]
enum Value {
    SkippedNumber,
    SkippedBytes,
    SkippedFixed(usize),
    Number { factor: i64, range: RangeInclusive<i64> },
    Text,
    Boolean,
    Float,
    Double,
    Decimal { limit: u128 },
}

struct Member {
    /// For a union with null: the bytes that choose the value, and null if the column allows it.
    branches: Option<(u8, Option<u8>)>,
    value: Value,
    /// `None` if it is skipped.
    column: Option<usize>,
}

pub struct Flat(Vec<Member>);

impl Flat {
    /// `None` if a field needs the general path.
    pub fn new(types: &Types, root: &Root, columns: &Fields) -> Option<Self> {
        let Root::Parts(parts) = root else { return None };
        let members = parts.iter().filter_map(|part| match part {
            ReadPart::Read(at, step) => Some(Member::read(step, *at, &columns[*at])),
            ReadPart::Skip(id) => Some(Member::skipped(types, *id)),
            ReadPart::Absent(at, ReadStep::Null, _) if columns[*at].is_nullable() => None,
            ReadPart::Absent(..) => Some(None),
        });
        members.collect::<Option<_>>().filter(|_| parts.len() <= FIELDS_MAX).map(Self)
    }

    /// Adds the row of a record in the stage's `input`. After `None`, the stage must get no more rows.
    #[inline]
    pub fn read(&self, input: &[u8], record: Range<usize>, stage: &mut Stage<'_>) -> Option<()> {
        // It may read beyond the record, but then doesn't end where that does.
        let rest = &mut input.get(record.start..)?;
        for Member { branches, value, column } in &self.0 {
            if let Some((present, null)) = *branches {
                match *rest.split_off_first()? {
                    branch if Some(branch) == null => continue,
                    branch if branch == present => {}
                    _ => return None,
                }
            }

            let number = match value {
                Value::SkippedNumber => long(rest).map(|_| 0)?,
                Value::SkippedBytes => bytes(rest).map(|_| 0)?,
                Value::SkippedFixed(length) => rest.split_off(..*length).map(|_| 0)?,
                Value::Number { factor, range } => long(rest)?.checked_mul(*factor).filter(|number| range.contains(number))?,
                Value::Text => {
                    let length = bytes(rest)?.len();
                    let end = input.len() - rest.len();
                    stage.set_text((*column)?, end - length..end)?;
                    continue;
                }
                Value::Boolean => (*rest.split_off_first().filter(|byte| **byte <= 1)?).into(),
                Value::Float => {
                    let float = f32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
                    // Widening may change the bits of a NaN.
                    (!float.is_nan()).then(|| f64::from(float).to_bits() as i64)?
                }
                Value::Double => i64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?),
                Value::Decimal { limit } => match Datum::decimal(bytes(rest)?, 0) {
                    Ok(Datum::Decimal(digits, _)) if digits.unsigned_abs() < *limit => digits.try_into().ok()?,
                    _ => return None,
                },
            };
            if let Some(column) = *column {
                stage.set_number(column, number)?;
            }
        }

        (input.len() - rest.len() == record.end).then(|| stage.end_rows(1))
    }
}

/// The other branch of a union of two with null, and the bytes that choose it and null.
fn optional<T>(branches: &[T], is_null: impl Fn(&T) -> bool) -> Option<(&T, u8, u8)> {
    match branches {
        [null, other] if is_null(null) => Some((other, 2, 0)),
        [other, null] if is_null(null) => Some((other, 0, 2)),
        _ => None,
    }
}

impl Member {
    fn read(step: &ReadStep, column: usize, field: &Field) -> Option<Self> {
        let (step, branches) = match step {
            ReadStep::Union(branches) => {
                let (step, present, null) = optional(branches, |step| matches!(step, ReadStep::Null))?;
                (step, Some((present, field.is_nullable().then_some(null))))
            }
            _ => (step, None),
        };

        let ReadStep::Plain(plain) = step else { return None };
        let value = match (plain, field.data_type()) {
            (Plain::Number { meaning, .. }, wanted) => number(*meaning, wanted)?,
            (Plain::String, wanted) if wanted.is_string() && !is_json(field) => Value::Text,
            (Plain::Boolean, DataType::Boolean) => Value::Boolean,
            (Plain::Float, DataType::Float32 | DataType::Float64) => Value::Float,
            (Plain::Double, DataType::Float64) => Value::Double,
            (Plain::Bytes { size: None, decimal: Some((_, sent)) }, DataType::Decimal128(precision, scale))
                if *sent == i64::from(*scale) =>
            {
                Value::Decimal { limit: 10_u128.pow(u32::from(*precision)) }
            }
            _ => return None,
        };
        Some(Self { branches, value, column: Some(column) })
    }

    fn skipped(types: &Types, id: TypeId) -> Option<Self> {
        let (id, branches) = match &types[id] {
            Type::Union(branches) => {
                let (id, present, null) = optional(branches, |id| matches!(types[*id], Type::Null))?;
                (*id, Some((present, Some(null))))
            }
            _ => (id, None),
        };

        let value = match &types[id] {
            Type::Plain(Plain::Number { .. }) => Value::SkippedNumber,
            Type::Plain(Plain::String | Plain::Bytes { size: None, .. }) => Value::SkippedBytes,
            Type::Plain(Plain::Boolean) => Value::Boolean,
            Type::Plain(Plain::Float) => Value::SkippedFixed(4),
            Type::Plain(Plain::Double) => Value::SkippedFixed(8),
            _ => return None,
        };
        Some(Self { branches, value, column: None })
    }
}

fn number(meaning: Meaning, wanted: &DataType) -> Option<Value> {
    let factor = |unit| match unit {
        Unit::Milli => Some(1000),
        Unit::Micro => Some(1),
        Unit::Nano => None,
    };

    let (factor, range) = match (meaning, wanted) {
        (Meaning::None, DataType::Int8) => (1, i8::MIN.into()..=i8::MAX.into()),
        (Meaning::None, DataType::Int16) => (1, i16::MIN.into()..=i16::MAX.into()),
        (Meaning::None, DataType::Int32) => (1, i32::MIN.into()..=i32::MAX.into()),
        (Meaning::None, DataType::Int64) => (1, i64::MIN..=i64::MAX),
        (Meaning::Date, DataType::Date32) => (1, DAYS),
        (Meaning::Time(unit), DataType::Time32(_) | DataType::Time64(_)) => (factor(unit)?, 0..=DAY_US - 1),
        (Meaning::Timestamp(unit) | Meaning::LocalTimestamp(unit), DataType::Timestamp(..)) => {
            (factor(unit)?, DAYS.start() * DAY_US..=(DAYS.end() + 1) * DAY_US - 1)
        }
        _ => return None,
    };
    Some(Value::Number { factor, range })
}

/// Takes no branch on the length of a number of up to eight bytes.
#[inline(always)]
fn long(rest: &mut &[u8]) -> Option<i64> {
    const MORE: u64 = 0x8080_8080_8080_8080;

    let word = u64::from_le_bytes(*rest.first_chunk()?);
    let ends = !word & MORE;
    let sevens = word & (ends ^ ends.wrapping_sub(1)) & !MORE;
    let pairs = sevens & 0x007f_007f_007f_007f | (sevens & 0x7f00_7f00_7f00_7f00) >> 1;
    let fours = pairs & 0x0000_3fff_0000_3fff | (pairs & 0x3fff_0000_3fff_0000) >> 2;
    let low = fours & 0x0fff_ffff | fours >> 32 << 28;

    let (length, high) = match rest[8..] {
        _ if ends != 0 => (ends.trailing_zeros() as usize / 8 + 1, 0),
        [ninth @ ..0x80, ..] => (9, ninth),
        [ninth, 1, ..] => (10, ninth),
        _ => return None,
    };
    *rest = &rest[length..];
    Some(unzigzag(low | u64::from(high) << 56))
}

#[inline(always)]
fn bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = long(rest)?;
    rest.split_off(..length as usize)
}
