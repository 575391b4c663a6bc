//! Decimal arithmetic as in PostgreSQL: exact, with excess digits rounded half away from zero.
//!
//! A DECIMAL(p, s) is a 128-bit integer in units of 10⁻ˢ. This module has all operations that change its digits: division,
//! multiplication, and conversion from and to doubles and strings.

use std::fmt::Write as _;

use arrow::datatypes::i256;

/// The maximum precision of a DECIMAL.
pub const DIGITS_MAX: u8 = 38;
/// The digits PostgreSQL keeps when casting a double to DECIMAL: those that survive a round trip from text.
pub const DOUBLE_DIGITS: u32 = 15;
/// Likewise for REAL.
pub const REAL_DIGITS: u32 = 6;
/// The powers of ten that a double holds exactly.
const DOUBLE_POWERS: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20, 1e21,
    1e22,
];
/// Likewise for REAL.
const REAL_POWERS: [f32; 11] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10];
/// Integers up to this value are exact as doubles.
const EXACT_IN_DOUBLE: u128 = 1 << 53;
/// Likewise for REAL.
const EXACT_IN_REAL: u128 = 1 << 24;

/// Why there is no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoDecimal {
    /// The result exceeds its type's precision, or the maximum precision.
    TooLong,
    /// A division by zero.
    DividedByZero,
    /// The text is not a number.
    Unreadable,
}

/// 10 to a power up to 38.
pub fn power(digits: u32) -> Option<i128> {
    10i128.checked_pow(digits)
}

/// Whether `value` has at most `precision` digits.
pub fn fits(value: i128, precision: u8) -> bool {
    power(u32::from(precision)).is_none_or(|end| value.unsigned_abs() < end.unsigned_abs())
}

/// `dividend / divisor`, rounded half away from zero. The divisor is not 0.
fn rounded(dividend: i128, divisor: i128) -> i128 {
    let whole = dividend / divisor;
    let rest = (dividend % divisor).unsigned_abs();
    if rest < divisor.unsigned_abs() - rest {
        return whole;
    }
    if (dividend < 0) == (divisor < 0) { whole + 1 } else { whole - 1 }
}

fn rounded_wide(dividend: i256, divisor: i256) -> Result<i128, NoDecimal> {
    let whole = dividend.checked_div(divisor).ok_or(NoDecimal::TooLong)?;
    let rest = dividend.checked_rem(divisor).ok_or(NoDecimal::TooLong)?.wrapping_abs();
    let is_up = rest >= divisor.wrapping_abs().wrapping_sub(rest);
    let away = if (dividend < i256::ZERO) == (divisor < i256::ZERO) { i256::ONE } else { i256::MINUS_ONE };
    (if is_up { whole.wrapping_add(away) } else { whole }).to_i128().ok_or(NoDecimal::TooLong)
}

/// `dividend · 10^digits / divisor`, rounded half away from zero.
pub fn quotient(dividend: i128, divisor: i128, digits: u32) -> Result<i128, NoDecimal> {
    if divisor == 0 {
        return Err(NoDecimal::DividedByZero);
    }
    if dividend == 0 {
        return Ok(0);
    }
    if let Some(dividend) = power(digits).and_then(|factor| dividend.checked_mul(factor)) {
        return Ok(rounded(dividend, divisor));
    }

    // A value that overflows 256 bits is more than 10³⁸ times any divisor.
    let factor = i256::from_i128(10).checked_pow(digits).ok_or(NoDecimal::TooLong)?;
    let dividend = i256::from_i128(dividend).checked_mul(factor).ok_or(NoDecimal::TooLong)?;
    rounded_wide(dividend, i256::from_i128(divisor))
}

/// `sum · 10^digits / count`, rounded half away from zero; `count` is not 0.
pub fn average(sum: i256, count: u64, digits: u32) -> Result<i128, NoDecimal> {
    let factor = i256::from_i128(10).checked_pow(digits).ok_or(NoDecimal::TooLong)?;
    rounded_wide(sum.checked_mul(factor).ok_or(NoDecimal::TooLong)?, i256::from_i128(count.into()))
}

/// `a · b / 10^digits`, rounded half away from zero.
pub fn product(a: i128, b: i128, digits: u32) -> Result<i128, NoDecimal> {
    match (a.checked_mul(b), power(digits)) {
        (Some(product), Some(divisor)) => Ok(rounded(product, divisor)),
        (None, Some(divisor)) => rounded_wide(i256::from_i128(a).wrapping_mul(i256::from_i128(b)), i256::from_i128(divisor)),
        (_, None) => Err(NoDecimal::TooLong),
    }
}

/// Rescales `value` from scale `from` to scale `to`.
pub fn rescaled(value: i128, from: u32, to: u32) -> Result<i128, NoDecimal> {
    if to >= from {
        return power(to - from).and_then(|factor| value.checked_mul(factor)).ok_or(NoDecimal::TooLong);
    }
    // Dropping more digits than a value can have leaves zero.
    Ok(power(from - to).map_or(0, |divisor| rounded(value, divisor)))
}

/// Rounds `value` up to an integer.
pub fn ceil(value: i128, scale: u32) -> i128 {
    power(scale).map_or(i128::from(value > 0), |one| value / one + i128::from(value % one > 0))
}

/// Rounds `value` down to an integer.
pub fn floor(value: i128, scale: u32) -> i128 {
    -ceil(-value, scale)
}

/// The double nearest to `value · 10^-scale`. `buffer` is scratch.
pub fn to_double(value: i128, scale: u32, buffer: &mut String) -> f64 {
    if scale == 0 {
        return value as f64;
    }

    match DOUBLE_POWERS.get(scale as usize) {
        // Both are exact, so the quotient is rounded once.
        Some(power) if value.unsigned_abs() <= EXACT_IN_DOUBLE => return value as f64 / power,
        _ => {}
    }

    written(value, scale, buffer).parse().unwrap_or(f64::NAN)
}

/// Like `to_double`, for REAL.
pub fn to_real(value: i128, scale: u32, buffer: &mut String) -> f32 {
    match REAL_POWERS.get(scale as usize) {
        Some(power) if value.unsigned_abs() <= EXACT_IN_REAL => return value as f32 / power,
        _ => {}
    }
    written(value, scale, buffer).parse().unwrap_or(f32::NAN)
}

fn written(value: i128, scale: u32, buffer: &mut String) -> &str {
    buffer.clear();
    // Writing to a String can't fail.
    let _infallible = write!(buffer, "{value}e-{scale}");
    buffer
}

/// `value` in units of 10^-scale, using `digits` significant digits: 0.1 is 0.1, not the 0.1000000000000000055… that a double
/// holds. A REAL is passed widened to a double.
pub fn from_double(value: f64, digits: u32, scale: u32, buffer: &mut String) -> Result<i128, NoDecimal> {
    if !value.is_finite() {
        return Err(NoDecimal::TooLong);
    }

    // Fast path: arithmetic suffices when the remaining digits can't affect the rounding.
    if let (Some(power), Some(end)) = (DOUBLE_POWERS.get(scale as usize), DOUBLE_POWERS.get(digits as usize - 1)) {
        let shifted = value * power;
        let from_half = ((shifted - shifted.trunc()).abs() - 0.5).abs();
        if shifted.abs() < *end && from_half > 0.1 {
            return Ok(shifted.round() as i128);
        }
    }

    buffer.clear();
    let _infallible = write!(buffer, "{value:.*e}", digits as usize - 1);
    from_text(buffer, scale)
}

/// Rounds a double to an integer, ties to even. `None` if it is NaN or far outside every integer type's range.
pub fn whole(value: f64) -> Option<i128> {
    let whole = value.round_ties_even();
    (whole.abs() < 1e30).then_some(whole as i128)
}

/// A parsed numeric literal: its digits without sign and point, and the power of ten that they are multiplied by.
struct Written<'t> {
    is_negative: bool,
    before: &'t str,
    behind: &'t str,
    exponent: i64,
}

impl<'t> Written<'t> {
    /// Reads `12`, `-1.5`, `.5`, `5.`, `1e3`, with blanks around it.
    fn read(text: &'t str) -> Option<Self> {
        let text = text.trim_matches(|ch: char| ch.is_ascii_whitespace() || ch == '\u{b}');
        let (is_negative, rest) = match text.as_bytes().first()? {
            b'-' => (true, &text[1..]),
            b'+' => (false, &text[1..]),
            _ => (false, text),
        };

        let (digits, exponent) = match rest.find(['e', 'E']) {
            Some(at) => (&rest[..at], Self::exponent(&rest[at + 1..])?),
            None => (rest, 0),
        };
        let (before, behind) = digits.split_once('.').unwrap_or((digits, ""));
        let is_number = before.len() + behind.len() > 0 && before.bytes().chain(behind.bytes()).all(|b| b.is_ascii_digit());
        is_number.then_some(Self { is_negative, before, behind, exponent })
    }

    /// Parses an exponent, saturating at a value that no number needs.
    fn exponent(text: &str) -> Option<i64> {
        let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let value = digits.parse::<i64>().map_or(1 << 40, |value| value.min(1 << 40));
        Some(if text.starts_with('-') { -value } else { value })
    }

    fn digits(&self) -> impl Iterator<Item = u8> + use<'t> {
        self.before.bytes().chain(self.behind.bytes()).map(|digit| digit - b'0')
    }
}

/// Parses `text` in units of 10^-scale, rounding half away from zero. No digit is lost before rounding, whatever the length.
pub fn from_text(text: &str, scale: u32) -> Result<i128, NoDecimal> {
    let number = Written::read(text).ok_or(NoDecimal::Unreadable)?;
    // The number of digits before the rounding position.
    let kept = number.before.len() as i64 + number.exponent + i64::from(scale);

    let mut value = 0i128;
    let mut taken = 0i64;
    let mut is_up = false;
    for digit in number.digits() {
        if taken >= kept {
            is_up = taken == kept && digit >= 5;
            break;
        }
        value = value.checked_mul(10).and_then(|v| v.checked_add(i128::from(digit))).ok_or(NoDecimal::TooLong)?;
        taken += 1;
    }

    if value != 0 && taken < kept {
        let zeros = u32::try_from(kept - taken).map_err(|_| NoDecimal::TooLong)?;
        value = power(zeros).and_then(|factor| value.checked_mul(factor)).ok_or(NoDecimal::TooLong)?;
    }
    value += i128::from(is_up);
    Ok(if number.is_negative { -value } else { value })
}

/// Parses `text` exactly into value, precision and scale. `None` if it needs more than 38 digits or is not a number.
pub fn exact(text: &str) -> Option<(i128, u8, i8)> {
    let number = Written::read(text)?;
    let mut scale = (number.behind.len() as i64 - number.exponent).max(0);

    // Trailing zeros may be dropped if they don't fit.
    let mut zeros = number.digits().collect::<Vec<_>>().iter().rev().take_while(|digit| **digit == 0).count() as i64;
    while scale > i64::from(DIGITS_MAX) && zeros > 0 {
        scale -= 1;
        zeros -= 1;
    }

    let scale = u32::try_from(scale).ok().filter(|scale| *scale <= u32::from(DIGITS_MAX))?;
    let value = from_text(text, scale).ok().filter(|value| fits(*value, DIGITS_MAX))?;
    let digits = value.unsigned_abs().checked_ilog10().map_or(1, |log| log + 1);
    Some((value, digits.max(scale).max(1) as u8, scale as i8))
}

/// Parses a double. Overflow is an error; underflow gives 0.
pub fn double_of_text(text: &str) -> Result<f64, NoDecimal> {
    let text = text.trim();
    let value: f64 = text.parse().map_err(|_| NoDecimal::Unreadable)?;
    let is_written = text.bytes().any(|b| b.is_ascii_digit());
    if value.is_infinite() && is_written { Err(NoDecimal::TooLong) } else { Ok(value) }
}

/// Like `double_of_text`, for REAL.
pub fn real_of_text(text: &str) -> Result<f32, NoDecimal> {
    let text = text.trim();
    let value: f32 = text.parse().map_err(|_| NoDecimal::Unreadable)?;
    let is_written = text.bytes().any(|b| b.is_ascii_digit());
    if value.is_infinite() && is_written { Err(NoDecimal::TooLong) } else { Ok(value) }
}

/// Parses an integer.
pub fn whole_of_text(text: &str) -> Result<i128, NoDecimal> {
    let text = text.trim();
    text.parse().map_err(|error: std::num::ParseIntError| match error.kind() {
        std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow => NoDecimal::TooLong,
        _ => NoDecimal::Unreadable,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quotients_round_half_away_from_zero_whatever_they_need_on_the_way() {
        assert_eq!(quotient(1, 3, 6), Ok(333_333));
        assert_eq!(quotient(2, 3, 6), Ok(666_667));
        assert_eq!(quotient(-2, 3, 6), Ok(-666_667));
        assert_eq!(quotient(1, 8, 2), Ok(13));
        assert_eq!(quotient(1, -8, 2), Ok(-13));
        assert_eq!(quotient(0, 5, 70), Ok(0));
        assert_eq!(quotient(7, 0, 2), Err(NoDecimal::DividedByZero));

        let most = 10i128.pow(38) - 1;
        assert_eq!(quotient(most, most, 38), Ok(10i128.pow(38)), "by 256 bits");
        assert_eq!(quotient(most, 1, 38), Err(NoDecimal::TooLong));
        assert_eq!(quotient(most, 1, 50), Err(NoDecimal::TooLong));
        assert_eq!(quotient(1, most, 38), Ok(1));
    }

    #[test]
    fn products_lose_only_the_digits_that_are_cut() {
        assert_eq!(product(15, 15, 0), Ok(225));
        assert_eq!(product(15, 15, 1), Ok(23));
        assert_eq!(product(-15, 15, 1), Ok(-23));
        let large = 10i128.pow(30);
        assert_eq!(product(large, large + 5, 25), Ok(10i128.pow(35) + 5 * 10i128.pow(5)));
        assert_eq!(product(large, large, 0), Err(NoDecimal::TooLong));
    }

    #[test]
    fn texts_are_read_to_the_last_digit() {
        for (text, scale, value) in [
            ("1e3", 0, 1000),
            ("1.5E-3", 4, 15),
            (" +.5 ", 1, 5),
            ("5.", 0, 5),
            ("-2.5", 0, -3),
            ("2.4999999999999999999999999999999999999999999999", 0, 2),
            ("0.005", 2, 1),
            ("0.0049", 2, 0),
            ("1e-400", 10, 0),
            ("0e400", 10, 0),
            ("99999999999999999999999999999999999999", 0, 10i128.pow(38) - 1),
        ] {
            assert_eq!(from_text(text, scale), Ok(value), "{text}");
        }

        for text in ["", " ", ".", "e5", "1e", "1e+", "1 2", "0x10", "1.2.3", "--1", "nan", "½"] {
            assert_eq!(from_text(text, 2), Err(NoDecimal::Unreadable), "{text}");
        }
        assert_eq!(from_text("1e400", 2), Err(NoDecimal::TooLong));
        assert_eq!(from_text("1e99999999999999999999", 2), Err(NoDecimal::TooLong));
    }

    #[test]
    fn literals_have_the_digits_that_are_written() {
        assert_eq!(exact("1e9"), Some((1_000_000_000, 10, 0)));
        assert_eq!(exact("1.50"), Some((150, 3, 2)));
        assert_eq!(exact("0.05"), Some((5, 2, 2)));
        assert_eq!(exact("0.0"), Some((0, 1, 1)));
        assert_eq!(exact("1.5e-3"), Some((15, 4, 4)));
        assert_eq!(exact("15e-1"), Some((15, 2, 1)));
        assert_eq!(exact("1e38"), None);
        assert_eq!(exact("1e-38"), Some((1, 38, 38)));
        assert_eq!(exact("1e-39"), None);
        assert_eq!(exact("0.5000000000000000000000000000000000000000000"), Some((5 * 10i128.pow(37), 38, 38)));
    }

    #[test]
    fn doubles_give_the_digits_that_people_see() {
        let mut buffer = String::new();
        let mut of = |value: f64, scale| from_double(value, DOUBLE_DIGITS, scale, &mut buffer);
        assert_eq!(of(0.1 + 0.2, 17), Ok(30_000_000_000_000_000));
        assert_eq!(of(2.675, 2), Ok(268), "as written, not as the double is");
        assert_eq!(of(1.005, 2), Ok(101));
        assert_eq!(of(-0.5, 0), Ok(-1));
        assert_eq!(of(1e22, 0), Ok(10i128.pow(22)));
        assert_eq!(of(123_456_789_012_345_678.0, 0), Ok(123_456_789_012_346_000));
        assert_eq!(of(1e40, 0), Err(NoDecimal::TooLong));
        assert_eq!(of(f64::NAN, 0), Err(NoDecimal::TooLong));
        assert_eq!(from_double(f64::from(0.1f32), REAL_DIGITS, 10, &mut buffer), Ok(1_000_000_000));
    }

    #[test]
    fn whole_numbers_around_a_value() {
        for (value, up, down) in [(9999, 100, 99), (-50, 0, -1), (1200, 12, 12), (-1201, -12, -13), (0, 0, 0)] {
            assert_eq!((ceil(value, 2), floor(value, 2)), (up, down), "{value}");
        }
        for (value, nearest) in [(2.5, 2), (3.5, 4), (-2.5, -2), (2.500_000_1, 3)] {
            assert_eq!(whole(value), Some(nearest));
        }
        assert_eq!(whole(f64::NAN), None);
        assert_eq!(whole(f64::INFINITY), None);
    }

    proptest! {
        /// The parser of the standard library gives the nearest double; so do the fast paths.
        #[test]
        fn a_decimal_is_its_nearest_double(value in any::<i64>(), wide in any::<i128>(), scale in 0u32..=38) {
            let mut buffer = String::new();
            for value in [i128::from(value), i128::from(value) % 1_000_000, wide % 10i128.pow(38)] {
                let text = format!("{value}e-{scale}");
                prop_assert_eq!(to_double(value, scale, &mut buffer), text.parse::<f64>().unwrap());
                prop_assert_eq!(to_real(value, scale, &mut buffer), text.parse::<f32>().unwrap());
            }
        }

        /// The arithmetic path and the digit path agree.
        #[test]
        fn a_double_is_its_first_digits(digits in -999_999_999_999_999i64..=999_999_999_999_999, down in 0i32..20, scale in 0u32..12) {
            let value: f64 = format!("{digits}e-{down}").parse().unwrap();
            let mut buffer = String::new();
            let by_text = from_text(&format!("{value:.14e}"), scale);
            prop_assert_eq!(from_double(value, DOUBLE_DIGITS, scale, &mut buffer), by_text);
        }

        #[test]
        fn a_quotient_is_within_half_a_digit(a in any::<i64>(), b in any::<i64>().prop_filter("not 0", |b| *b != 0), digits in 0u32..18) {
            let quotient = quotient(i128::from(a), i128::from(b), digits).unwrap();
            let off = i256::from_i128(quotient).wrapping_mul(i256::from_i128(b.into()))
                .wrapping_sub(i256::from_i128(a.into()).wrapping_mul(i256::from_i128(10i128.pow(digits))));
            prop_assert!(off.wrapping_abs().wrapping_mul(i256::from_i128(2)) <= i256::from_i128(i128::from(b).abs()));
        }
    }
}
