//! Reads the plain value at the start of some bytes. Each function gives up on what the general path might read differently.
//!
//! What follows a value isn't looked at: the shape's next text begins with a separator, and so rejects `1x`.

use crate::format::columns::{Column, Kind};
use crate::format::json::scan::Scanner;
use crate::format::json::strings::{self, Escapes};
use crate::format::scalar::{self, TimestampStandard};
use crate::format::stage::NULL;
use crate::format::vector::{Vector, chunk};
use crate::format::wire::{self, Numbers, Unit, Wire};

/// As many digits always fit a cell.
const DIGITS_MAX: usize = 18;

const POWERS_OF_TEN: [i64; DIGITS_MAX + 1] = {
    let mut powers = [1; DIGITS_MAX + 1];
    let mut at = 1;
    while at <= DIGITS_MAX {
        powers[at] = powers[at - 1] * 10;
        at += 1;
    }
    powers
};

/// A cell, and the length of its value in the input.
pub type Read = Option<(i64, usize)>;

/// How a number or a string becomes the cell of a column that is neither text nor a plain BIGINT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conversion {
    Boolean,
    Integer { least: i32, most: i32 },
    Decimal { precision: u8, scale: i8 },
    BinaryDecimal { precision: u8, scale: i8, sent_scale: i32 },
    Float,
    Double,
    Date,
    Time,
    Timestamp { is_zoned: bool, standard: Option<TimestampStandard> },
    TimeOfDay(Unit),
    ClockTime(Unit),
}

impl Conversion {
    /// What the general path does with such a value for `column`; `None` if only it can.
    pub fn of(column: &Column, is_quoted: bool, standard: Option<TimestampStandard>) -> Option<Self> {
        let has_digits = !is_quoted || matches!(column.wire, Wire::Plain | Wire::Untold(Numbers::Digits));
        Some(match (&column.kind, column.wire, is_quoted) {
            (Kind::Bool(_), _, false) => Self::Boolean,
            (Kind::I8(_), _, false) => Self::Integer { least: i8::MIN.into(), most: i8::MAX.into() },
            (Kind::I16(_), _, false) => Self::Integer { least: i16::MIN.into(), most: i16::MAX.into() },
            (Kind::I32(_), _, false) => Self::Integer { least: i32::MIN, most: i32::MAX },
            (Kind::F32(_), _, false) => Self::Float,
            (Kind::F64(_), _, false) => Self::Double,
            (&Kind::Decimal(_, precision, scale), ..) if has_digits => Self::Decimal { precision, scale },
            (&Kind::Decimal(_, precision, scale), Wire::Decimal(sent_scale), true) => {
                Self::BinaryDecimal { precision, scale, sent_scale }
            }
            (Kind::Date(_), Wire::Days | Wire::Untold(_), false) => {
                Self::Integer { least: *wire::DAYS.start() as i32, most: *wire::DAYS.end() as i32 }
            }
            (Kind::Date(_), _, true) => Self::Date,
            (Kind::Time(_), _, true) => Self::Time,
            (Kind::Time(_), Wire::TimeOfDay(unit), false) => Self::TimeOfDay(unit),
            (Kind::Timestamp(_, false), Wire::ClockTime(unit), false) => Self::ClockTime(unit),
            (&Kind::Timestamp(_, is_zoned), Wire::Plain | Wire::Untold(_), true) => Self::Timestamp { is_zoned, standard },
            _ => return None,
        })
    }

    #[inline(always)]
    pub fn read(&self, vector: Vector, rest: &[u8]) -> Read {
        match *self {
            Self::Integer { least, most } => {
                integer(vector, rest).filter(|(value, _)| (least.into()..=most.into()).contains(value))
            }
            Self::Boolean if rest.starts_with(b"true") => Some((1, 4)),
            Self::Boolean => rest.starts_with(b"false").then_some((0, 5)),
            Self::Decimal { precision, scale } if let Some(read) = decimal(vector, rest, precision, scale) => Some(read),
            _ => self.parse(number(rest)?),
        }
    }

    /// `rest` begins after the opening quote. The length is without the quotes.
    #[inline(always)]
    pub fn read_quoted(&self, vector: Vector, rest: &[u8]) -> Read {
        if let Self::Decimal { precision, scale } = *self {
            return decimal(vector, rest, precision, scale).filter(|(_, length)| rest[*length] == b'"');
        }
        if let (Self::Date, [date @ .., b'"']) = (self, chunk::<11>(rest, 0)) {
            return Some((scalar::days_of_date(date).ok()?.into(), date.len()));
        }
        let (length, Escapes::None) = strings::measure(vector, rest)? else { return None };
        self.parse(std::str::from_utf8(&rest[..length]).ok()?)
    }

    #[inline(never)]
    fn parse(&self, text: &str) -> Read {
        let unscaled = |text: &str, precision, scale| scalar::parse_decimal(text, precision, scale).ok()?.try_into().ok();
        let cell = match *self {
            Self::Boolean | Self::Integer { .. } => return None,
            Self::Decimal { precision, scale } => unscaled(text, precision, scale)?,
            Self::BinaryDecimal { precision, scale, sent_scale } => {
                unscaled(&wire::decimal(text, sent_scale).ok()?, precision, scale)?
            }
            Self::Float => f64::from(text.parse::<f32>().ok().filter(|value| value.is_finite())?).to_bits() as i64,
            Self::Double => scalar::parse_double(text).ok()?.to_bits() as i64,
            Self::Date => scalar::parse_date(text).ok()?.into(),
            Self::Time => scalar::parse_time(text).ok()?,
            Self::Timestamp { is_zoned, standard } => scalar::parse_timestamp(text, is_zoned, standard).ok()?,
            Self::TimeOfDay(unit) => wire::time_of_day(text, unit).ok()?,
            Self::ClockTime(unit) => wire::clock_time(text, unit).ok()?,
        };
        (cell != NULL).then_some((cell, text.len()))
    }
}

/// A whole number of under 16 digits, without a sign.
#[inline(always)]
fn short_natural(vector: Vector, bytes: &[u8; 16]) -> Read {
    let (count, value) = vector.digits(bytes);
    (count.wrapping_sub(1) < if bytes[0] == b'0' { 1 } else { 15 }).then_some((value, count))
}

#[inline(always)]
pub fn integer(vector: Vector, rest: &[u8]) -> Read {
    if let Some(read) = short_natural(vector, chunk(rest, 0)) {
        return Some(read);
    }

    let sign = usize::from(rest[0] == b'-');
    let (mut count, mut value) = vector.digits(chunk(rest, sign));
    if count == 16 {
        let (more, low) = vector.digits(chunk(rest, sign + 16));
        value = value.checked_mul(POWERS_OF_TEN[more])?.checked_add(low)?;
        count = 16 + more;
    }

    (count > 0 && rest[sign] != b'0' && value != NULL).then_some((if sign == 1 { -value } else { value }, sign + count))
}

/// A decimal without an exponent that needs no rounding.
#[inline(always)]
fn decimal(vector: Vector, rest: &[u8], precision: u8, scale: i8) -> Read {
    let sign = usize::from(rest[0] == b'-');
    let scale = usize::try_from(scale).ok()?;
    let (whole, digits) = short_natural(vector, chunk(rest, sign))?;
    if digits + scale > DIGITS_MAX {
        return None;
    }

    let mut value = whole * POWERS_OF_TEN[scale];
    let mut length = sign + digits;
    if rest[length] == b'.' {
        let (count @ 1..16, fraction) = vector.digits(chunk(rest, length + 1)) else { return None };
        value += fraction * POWERS_OF_TEN[scale.checked_sub(count)?];
        length = length + 1 + count;
    }

    let fits = value < POWERS_OF_TEN[usize::from(precision).min(DIGITS_MAX)] && !matches!(rest[length], b'e' | b'E');
    fits.then_some((if sign == 1 { -value } else { value }, length))
}

/// The length of any number, `true`, `false` or `null`.
#[inline(always)]
pub fn skip_unquoted(vector: Vector, rest: &[u8]) -> Option<usize> {
    // One comparison finds the ends of the whole part and of the fraction.
    let sign = usize::from(rest[0] == b'-');
    let others = vector.non_digits(chunk(rest, 0)) & !(sign as u32);
    let point = others.trailing_zeros() as usize;
    let end = (others & others.wrapping_sub(1)).trailing_zeros() as usize;
    if (point == sign + 1) | ((point > sign) & (rest[sign] != b'0')) {
        match rest[point] {
            b',' | b'}' => return Some(point),
            b'.' if end > point + 1 && matches!(rest[end], b',' | b'}') => return Some(end),
            _ => {}
        }
    }

    match rest {
        [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => Some(4),
        [b'f', b'a', b'l', b's', b'e', ..] => Some(5),
        _ => number(rest).map(str::len),
    }
}

/// The text of any number.
#[inline(never)]
fn number(rest: &[u8]) -> Option<&str> {
    let length = rest.iter().position(|byte| !matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'))?;
    Scanner::new(std::str::from_utf8(&rest[..length]).ok().filter(|text| !text.is_empty())?).number().ok()
}
