//! JSON encodings that differ from a column's type, as Debezium's connectors send by default.

use super::columns::{Column, Kind};
use super::scalar::{self, DAY_US, ValueError};

/// How the values of a column are encoded in the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wire {
    /// The usual encoding of the column's type.
    #[default]
    Plain,
    /// Depends on connector settings that the record doesn't reveal.
    Untold(Numbers),
    /// Base64 of the unscaled big-endian integer, with this scale.
    Decimal(i32),
    /// `{"scale": 2, "value": "BNI="}`
    VariableDecimal,
    /// Days since 1970.
    Days,
    /// Time of the day in this unit.
    TimeOfDay(Unit),
    /// Time since 1970 on a clock without zone.
    ClockTime(Unit),
    /// An ISO string whose `Z` is meaningless.
    IsoText,
    /// As MySQL prints it: booleans are numbers, and dates may be zero.
    MySql {
        /// Instants have no zone, and are in UTC.
        is_utc: bool,
        /// Bytes are characters of ISO 8859-1, not base64.
        has_latin1_bytes: bool,
    },
}

/// The number encoding observed in a column so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Numbers {
    /// No evidence yet.
    #[default]
    Unknown,
    /// They are written with digits.
    Digits,
    /// They are base64.
    Binary,
}

/// The unit of a numeric time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// ms
    Milli,
    /// µs
    Micro,
    /// ns
    Nano,
}

impl Unit {
    /// Converts to µs, truncating as text parsing does.
    fn micros(self, number: i64) -> Option<i64> {
        match self {
            Self::Milli => number.checked_mul(1000),
            Self::Micro => Some(number),
            Self::Nano => Some(number.div_euclid(1000)),
        }
    }
}

/// The first and the last day of the years 1 to 9999, as days since 1970. Databases write "infinity" as numbers beyond.
pub const DAYS: std::ops::RangeInclusive<i64> = -719_162..=2_932_896;

/// Parses a date given as days since 1970.
pub fn date(days: &str) -> Result<i32, ValueError> {
    let days = i64::try_from(scalar::parse_integer(days)?).map_err(|_| ValueError::OutOfRange)?;
    i32::try_from(days).ok().filter(|_| DAYS.contains(&days)).ok_or(ValueError::OutOfRange)
}

/// µs of the day.
pub fn time_of_day(number: &str, unit: Unit) -> Result<i64, ValueError> {
    let number = i64::try_from(scalar::parse_integer(number)?).map_err(|_| ValueError::OutOfRange)?;
    unit.micros(number).filter(|us| (0..DAY_US).contains(us)).ok_or(ValueError::OutOfRange)
}

/// µs since 1970.
pub fn clock_time(number: &str, unit: Unit) -> Result<i64, ValueError> {
    let number = i64::try_from(scalar::parse_integer(number)?).map_err(|_| ValueError::OutOfRange)?;
    unit.micros(number).filter(|us| DAYS.contains(&us.div_euclid(DAY_US))).ok_or(ValueError::OutOfRange)
}

/// Decodes a base64 unscaled decimal to plain notation.
pub fn decimal(text: &str, scale: i32) -> Result<String, ValueError> {
    let bytes = scalar::parse_base64(text).filter(|bytes| !bytes.is_empty()).ok_or(ValueError::TypeMismatch)?;
    let sign = if bytes[0] & 0x80 == 0 { 0 } else { 0xFF };
    let start = bytes.len().saturating_sub(16);

    // Bytes beyond an i128 may only repeat the sign.
    if bytes[..start].iter().any(|byte| *byte != sign) || (bytes[start] & 0x80) != (sign & 0x80) {
        return Err(ValueError::OutOfRange);
    }

    let mut wide = [sign; 16];
    wide[16 - (bytes.len() - start)..].copy_from_slice(&bytes[start..]);

    let scale = i8::try_from(scale).map_err(|_| ValueError::OutOfRange)?;
    let mut out = String::new();
    scalar::write_decimal(i128::from_be_bytes(wide), scale, &mut out);
    Ok(out)
}

/// How a string may encode a number when the encoding is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// Digits, or not a number at all.
    Digits,
    /// Base64.
    Binary,
    /// `1234` is the number 1234, and base64 of another.
    Either,
}

/// Classifies `text` for a column with or without a fraction, given what the column has `shown` so far.
pub fn reading(text: &str, has_fraction: bool, shown: &mut Numbers) -> Reading {
    let is_number = scalar::parse_double(text).is_ok();
    let is_base64 = !text.is_empty() && scalar::parse_base64(text).is_some();
    match (is_number, is_base64, *shown) {
        (true, false, _) => *shown = Numbers::Digits,
        (false, true, _) => {
            *shown = Numbers::Binary;
            return Reading::Binary;
        }
        (true, true, Numbers::Binary) => return Reading::Binary,
        // A connector that writes digits writes the fraction, too.
        (true, true, Numbers::Unknown) if has_fraction => return Reading::Either,
        _ => {}
    }

    Reading::Digits
}

impl Column {
    /// Sets the input encoding of the column and its children.
    pub fn set_wire(&mut self, wire: Wire) {
        self.wire = wire;
        match &mut self.kind {
            Kind::List { child, .. } => child.set_wire(wire),
            Kind::Struct { children, .. } => {
                for child in children.iter_mut() {
                    child.set_wire(wire);
                }
            }
            Kind::Map { values, .. } => values.set_wire(wire),
            _ => {}
        }
    }

    /// Whether it holds numbers, and if so, whether with a fraction.
    pub fn holds_fractions(&self) -> Option<bool> {
        match &self.kind {
            Kind::Decimal(_, _, scale) => Some(*scale > 0),
            Kind::F32(_) | Kind::F64(_) => Some(true),
            _ => self.field.data_type().is_integer().then_some(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_base64_are_exact() {
        for (text, scale, number) in [
            ("BNI=", 2, Ok("12.34")),
            ("1234", 2, Ok("-26588.24")),
            ("AA==", 2, Ok("0.00")),
            ("/w==", 0, Ok("-1")),
            ("AP8=", 0, Ok("255")),
            ("AQ==", -3, Ok("1000")),
            // 2^127 - 1, 2^127, and -2^127 with a redundant sign byte.
            ("f////////////////////w==", 0, Ok("170141183460469231731687303715884105727")),
            ("AIAAAAAAAAAAAAAAAAAAAAA=", 0, Err(ValueError::OutOfRange)),
            ("/4AAAAAAAAAAAAAAAAAAAAA=", 0, Ok("-170141183460469231731687303715884105728")),
            ("", 2, Err(ValueError::TypeMismatch)),
            ("12.34", 2, Err(ValueError::TypeMismatch)),
        ] {
            assert_eq!(decimal(text, scale), number.map(str::to_owned), "{text}");
        }
    }

    #[test]
    fn times_are_counted_in_their_unit_and_infinity_is_none() {
        assert_eq!(date("19700"), Ok(19_700));
        assert_eq!(date("2147483647"), Err(ValueError::OutOfRange));
        assert_eq!(time_of_day("36000000", Unit::Milli), Ok(36_000_000_000));
        assert_eq!(time_of_day("86400000000", Unit::Micro), Err(ValueError::OutOfRange));

        let at = 1_714_557_600_123_456;
        assert_eq!(clock_time("1714557600123456789", Unit::Nano), Ok(at));
        assert_eq!(clock_time("1714557600123", Unit::Milli), Ok(at - 456));
        assert_eq!(clock_time("9223372036825200000", Unit::Micro), Err(ValueError::OutOfRange));
        assert_eq!(clock_time("-62135596800000", Unit::Milli), Ok(-62_135_596_800_000_000));
        assert_eq!(clock_time("9223372036854775807", Unit::Milli), Err(ValueError::OutOfRange));
    }

    #[test]
    fn a_text_that_may_be_two_numbers_is_none_until_the_column_has_shown_which() {
        let mut shown = Numbers::Unknown;
        assert_eq!(reading("1234", true, &mut shown), Reading::Either);
        assert_eq!(reading("1234", false, &mut shown), Reading::Digits);
        assert_eq!(reading("12.5", true, &mut shown), Reading::Digits);
        assert_eq!(reading("1234", true, &mut shown), Reading::Digits);
        assert_eq!(reading("BNI=", true, &mut shown), Reading::Binary);
        assert_eq!(reading("1234", false, &mut shown), Reading::Binary);
        assert_eq!(reading("no number", true, &mut shown), Reading::Digits);
    }
}
