//! One plain value between a format and a column.

use arrow::datatypes::Fields;
use tiderace_base::error::Code;
use tiderace_connect::format::columns::{Column, Decode, Kind, TextRules, close_list, flaw, sql_type};
use tiderace_connect::format::scalar::{self, DAY_US, TimestampStandard, ValueError};

/// The years 1 to 9999, as days since 1970.
pub const DAYS: std::ops::RangeInclusive<i64> = -719_162..=2_932_896;

#[derive(Clone, Copy, Debug)]
pub enum Datum<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Float(f32),
    Double(f64),
    /// Unscaled value and scale; also used for whole numbers beyond `Int`.
    Decimal(i128, i8),
    /// Days since 1970.
    Date(i64),
    /// µs of the day.
    Time(i64),
    /// µs since 1970.
    Timestamp(i64),
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl<'a> Datum<'a> {
    #[inline]
    pub fn text(bytes: &'a [u8]) -> Decode<Self> {
        std::str::from_utf8(bytes).map(Self::Text).or_else(|_| flaw(Code::BadUtf8, "a string in the record is not valid UTF-8"))
    }

    pub fn unsigned(number: u64) -> Self {
        i64::try_from(number).map_or(Self::Decimal(number.into(), 0), Self::Int)
    }

    /// Decodes big-endian two's complement.
    pub fn decimal(bytes: &[u8], scale: i64) -> Decode<Self> {
        let sign = -i128::from(bytes.first().is_some_and(|byte| *byte >= 0x80));
        let digits =
            bytes.iter().try_fold(sign, |digits, byte| (digits << 8 >> 8 == digits).then(|| (digits << 8) | i128::from(*byte)));
        match (digits, i8::try_from(scale)) {
            (Some(digits), Ok(scale)) => Ok(Self::Decimal(digits, scale)),
            _ => flaw(Code::FieldRange, "a decimal in the record has more than 38 digits"),
        }
    }

    /// Appends the value to a column that can hold it without a change of meaning.
    #[inline]
    pub fn append_to(self, column: &mut Column) -> Decode<()> {
        match (self, &mut column.kind) {
            (Self::Null, _) if column.field.is_nullable() => column.append_null(),
            (Self::Bool(value), Kind::Bool(to)) => to.append_value(value),
            (Self::Int(value), Kind::I64(to)) => to.append_value(value),
            (Self::Int(value), Kind::I32(to)) if i32::try_from(value).is_ok() => to.append_value(value as i32),
            (Self::Int(value), Kind::I16(to)) if i16::try_from(value).is_ok() => to.append_value(value as i16),
            (Self::Int(value), Kind::I8(to)) if i8::try_from(value).is_ok() => to.append_value(value as i8),
            (Self::Int(value), Kind::F64(to)) => to.append_value(value as f64),
            (Self::Float(value), Kind::F32(to)) => to.append_value(value),
            (Self::Float(value), Kind::F64(to)) => to.append_value(value.into()),
            (Self::Double(value), Kind::F64(to)) => to.append_value(value),
            (Self::Decimal(digits, scale), Kind::Decimal(to, precision, wanted))
                if scale == *wanted && digits.unsigned_abs() < 10_u128.pow(u32::from(*precision)) =>
            {
                to.append_value(digits);
            }
            (Self::Date(days), Kind::Date(to)) if DAYS.contains(&days) => to.append_value(days as i32),
            (Self::Time(us), Kind::Time(to)) if (0..DAY_US).contains(&us) => to.append_value(us),
            (Self::Timestamp(us), Kind::Timestamp(to, _)) if DAYS.contains(&us.div_euclid(DAY_US)) => to.append_value(us),
            (Self::Text(text), Kind::Text(to)) => to.append_value(text),
            (Self::Bytes(bytes), Kind::Bytes(to)) => to.append_value(bytes),
            _ => return self.convert(column),
        }

        Ok(())
    }

    /// Less common conversions go through text, using the rules of the text formats.
    fn convert(self, column: &mut Column) -> Decode<()> {
        let mut text = String::new();
        let rules = TextRules { timestamps: None, raw_bytes: true };
        match (self, &column.kind) {
            (Self::Null, _) => {
                return flaw(
                    Code::MissingField,
                    format!("field '{}' is missing or null, but the column is NOT NULL", column.field.name()),
                );
            }
            (Self::Text(text), _) => return column.append_text(text, rules),
            (Self::Bytes(bytes), Kind::Text(_)) => return Self::text(bytes)?.append_to(column),
            (Self::Bytes(_), _) => return mismatch(column, "bytes"),
            (_, Kind::Bytes(_)) => return mismatch(column, "neither bytes nor a string"),
            (Self::Date(number), Kind::Date(_))
            | (Self::Time(number), Kind::Time(_))
            | (Self::Timestamp(number), Kind::Timestamp(..)) => {
                return column.invalid_value(ValueError::OutOfRange, &number.to_string());
            }
            (Self::Bool(value), _) => text = value.to_string(),
            (Self::Int(value), _) => text = value.to_string(),
            (Self::Float(value), _) => text = value.to_string(),
            (Self::Double(value), _) => text = value.to_string(),
            (Self::Decimal(digits, scale), _) => scalar::write_decimal(digits, scale, &mut text),
            (Self::Date(days), _) if !DAYS.contains(&days) => {
                return column.invalid_value(ValueError::OutOfRange, &days.to_string());
            }
            (Self::Date(days), _) => scalar::write_date(days, &mut text),
            (Self::Time(us), _) => scalar::write_time(us, &mut text),
            (Self::Timestamp(us), _) => scalar::write_timestamp(us, false, TimestampStandard::Sql, &mut text),
        }

        column.append_text(&text, rules)
    }
}

/// The fewest bytes that hold `digits` in two's complement.
pub fn decimal_bytes(digits: i128) -> usize {
    (129 - (digits ^ (digits >> 127)).leading_zeros() as usize).div_ceil(8)
}

#[cold]
pub fn mismatch<T>(column: &Column, found: &str) -> Decode<T> {
    flaw(
        Code::FieldType,
        format!(
            "field '{}' is {found} in the record's schema, but the column is {}",
            column.field.name(),
            sql_type(&column.field)
        ),
    )
}

/// Finds `column` among a schema's `names`: an exact match, else the only case-insensitive match that isn't another column's
/// name.
pub fn position<'a>(names: impl Iterator<Item = &'a str> + Clone, column: &str, columns: &Fields) -> Option<usize> {
    names.clone().position(|name| name == column).or_else(|| {
        let mut like = names.enumerate().filter(|(_, name)| name.eq_ignore_ascii_case(column) && columns.find(name).is_none());
        like.next().filter(|_| like.next().is_none()).map(|(at, _)| at)
    })
}

/// Ends the nested value that a bad record left open, so that readers may return from anywhere.
pub fn settle(column: &mut Column) {
    let is_open = |items: &Column, offsets: &[i32]| offsets.last().is_some_and(|end| items.len() > *end as usize);
    match &mut column.kind {
        Kind::List { child, offsets, validity } => {
            settle(child);
            if is_open(child, offsets) {
                close_list(child.len(), offsets, validity, true);
            }
        }
        Kind::Map { keys, values, offsets, validity, .. } => {
            settle(values);
            if values.len() < keys.len() {
                values.append_filler();
            }
            if is_open(keys, offsets) {
                close_list(keys.len(), offsets, validity, true);
            }
        }
        Kind::Struct { children, validity, .. } => {
            for child in children.iter_mut() {
                settle(child);
            }
            if children.iter().any(|child| child.len() > validity.len()) {
                for child in children.iter_mut().filter(|child| child.len() == validity.len()) {
                    child.append_filler();
                }
                validity.append_non_null();
            }
        }
        _ => {}
    }
}
