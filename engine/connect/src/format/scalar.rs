//! Parses and formats single values: numbers, dates, times, base64. Exact in both directions: nothing wraps, no whole number is
//! rounded.

/// Why a text can't be parsed as a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueError {
    /// The text is malformed.
    TypeMismatch,
    /// The value is out of the type's range.
    OutOfRange,
}

/// Microseconds of a day.
pub const DAY_US: i64 = 86_400_000_000;

/// A parsed decimal: `digits × 10^exponent`, without leading or trailing zeros in `digits`.
struct Number {
    negative: bool,
    digits: smallvec::SmallVec<u8, 48>,
    exponent: i64,
}

impl Number {
    /// `[+-] digits [. digits] [e [+-] digits]` with at least one digit before the exponent.
    fn parse(text: &[u8]) -> Option<Self> {
        let (negative, mut rest) = match text.first()? {
            b'-' => (true, &text[1..]),
            b'+' => (false, &text[1..]),
            _ => (false, text),
        };

        let mut digits = smallvec::SmallVec::new();
        let mut exponent = 0i64;
        let mut any = false;
        let mut behind_point = false;

        while let Some((&byte, tail)) = rest.split_first() {
            match byte {
                b'0'..=b'9' => {
                    any = true;
                    if !(digits.is_empty() && byte == b'0') {
                        digits.push(byte - b'0');
                    }
                    exponent -= i64::from(behind_point);
                }
                b'.' if !behind_point => behind_point = true,
                _ => break,
            }

            rest = tail;
        }

        if !any {
            return None;
        }

        if let Some((b'e' | b'E', tail)) = rest.split_first() {
            let (minus, tail) = match tail.first()? {
                b'-' => (true, &tail[1..]),
                b'+' => (false, &tail[1..]),
                _ => (false, tail),
            };
            if tail.is_empty() || !tail.iter().all(u8::is_ascii_digit) {
                return None;
            }

            // Far beyond what any type holds, and far from the limits of i64.
            let size = tail.iter().fold(0i64, |sum, d| (sum * 10 + i64::from(d - b'0')).min(1_000_000_000));
            exponent += if minus { -size } else { size };
            rest = &[];
        }

        if !rest.is_empty() {
            return None;
        }

        while digits.last() == Some(&0) {
            digits.pop();
            exponent += 1;
        }

        Some(Self { negative, digits, exponent })
    }

    /// The value times `10^scale` as an integer; `round`: half away from zero, else a lost digit is `None`. `Err` when it is too large.
    fn scaled(&self, scale: i64, round: bool) -> Result<Option<i128>, ValueError> {
        let shift = self.exponent + scale;
        let kept = self.digits.len() as i64 + shift;
        if self.digits.is_empty() {
            return Ok(Some(0));
        }
        if shift < 0 && !round {
            return Ok(None);
        }
        if kept > 39 {
            return Err(ValueError::OutOfRange);
        }

        let mut value = 0i128;
        for i in 0..kept.max(0) {
            let digit = self.digits.get(i as usize).copied().unwrap_or(0);
            value = value.checked_mul(10).and_then(|v| v.checked_add(i128::from(digit))).ok_or(ValueError::OutOfRange)?;
        }

        // `kept >= 0` and the next digit decides; with `kept < 0` the value is below a tenth of the last place.
        if kept >= 0 && self.digits.get(kept as usize).is_some_and(|d| *d >= 5) {
            value = value.checked_add(1).ok_or(ValueError::OutOfRange)?;
        }

        Ok(Some(if self.negative { -value } else { value }))
    }
}

/// A whole number. `1e3` and `2.0` are whole, `1.5` is a [`ValueError::TypeMismatch`].
pub fn parse_integer(text: &str) -> Result<i128, ValueError> {
    if let Ok(plain) = text.parse::<i64>() {
        return Ok(plain.into());
    }
    let number = Number::parse(text.as_bytes()).ok_or(ValueError::TypeMismatch)?;
    number.scaled(0, false)?.ok_or(ValueError::TypeMismatch)
}

/// A decimal of `precision` digits, `scale` of them after the point, as its unscaled integer. More digits after the point are
/// rounded half away from zero, as PostgreSQL and Flink do; a number that needs more digits before it is a [`ValueError::OutOfRange`].
pub fn parse_decimal(text: &str, precision: u8, scale: i8) -> Result<i128, ValueError> {
    if let Some(value) = plain_decimal(text.as_bytes(), precision, scale) {
        return Ok(value.into());
    }
    let number = Number::parse(text.as_bytes()).ok_or(ValueError::TypeMismatch)?;
    let value = number.scaled(i64::from(scale), true)?.ok_or(ValueError::TypeMismatch)?;
    if value.unsigned_abs() < 10u128.pow(u32::from(precision.min(38))) { Ok(value) } else { Err(ValueError::OutOfRange) }
}

/// A short decimal with exactly `scale` digits after its point, as databases print them.
fn plain_decimal(text: &[u8], precision: u8, scale: i8) -> Option<i64> {
    let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
    let point = digits.len().checked_sub(usize::try_from(scale).ok()? + 1)?;
    let (whole @ [_, ..], [b'.', fraction @ ..]) = digits.split_at(point) else { return None };
    if whole.len() + fraction.len() > usize::from(precision.min(18)) {
        return None;
    }
    let add = |sum: i64, digit: &u8| digit.is_ascii_digit().then(|| sum * 10 + i64::from(digit - b'0'));
    whole.iter().chain(fraction).try_fold(0, add).map(|value| sign * value)
}

/// Like `from_utf8`, which is slower on ASCII.
#[doc(hidden)]
#[allow(unsafe_code, reason = "skips a second check")]
#[inline]
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_ascii = bytes.last_chunk::<32>().map_or_else(
        || bytes.is_ascii(),
        |last| {
            let mut seen = *last;
            for block in bytes.as_chunks::<32>().0 {
                for (seen, byte) in seen.iter_mut().zip(block) {
                    *seen |= byte;
                }
            }
            seen.iter().fold(0, |all, byte| all | byte) < 0x80
        },
    );
    // SAFETY: ASCII is valid UTF-8.
    if is_ascii { Some(unsafe { std::str::from_utf8_unchecked(bytes) }) } else { std::str::from_utf8(bytes).ok() }
}

/// A finite double; one that is too large is a [`ValueError::OutOfRange`]. `NaN`, `Infinity` and `-Infinity` are accepted.
pub fn parse_double(text: &str) -> Result<f64, ValueError> {
    match text {
        "NaN" => return Ok(f64::NAN),
        "Infinity" => return Ok(f64::INFINITY),
        "-Infinity" => return Ok(f64::NEG_INFINITY),
        _ => {}
    }

    if !text.bytes().any(|b| b.is_ascii_digit()) {
        return Err(ValueError::TypeMismatch); // "inf", "nan" and their like
    }

    let value: f64 = text.parse().map_err(|_| ValueError::TypeMismatch)?;
    if value.is_finite() { Ok(value) } else { Err(ValueError::OutOfRange) }
}

fn two_digits(text: &[u8]) -> Option<i64> {
    match text {
        [a @ b'0'..=b'9', b @ b'0'..=b'9'] => Some(i64::from(a - b'0') * 10 + i64::from(b - b'0')),
        _ => None,
    }
}

/// The date of the proleptic Gregorian calendar, from days since 1970-01-01 (Howard Hinnant's `civil_from_days`).
fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let day_of_era = days.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 { shifted + 3 } else { shifted - 9 };
    (year_of_era + era * 400 + i64::from(month <= 2), month, day)
}

/// `yyyy-MM-dd`, years 0000 to 9999, as days since 1970-01-01.
pub fn parse_date(text: &str) -> Result<i32, ValueError> {
    days_of_date(text.as_bytes())
}

/// [`parse_date`] for bytes. No branch depends on which valid date it is, as it would often be mispredicted.
#[inline]
pub(super) fn days_of_date(text: &[u8]) -> Result<i32, ValueError> {
    const DAYS_BEFORE_MONTH: [u32; 13] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334, 365];
    const DAYS_BEFORE_1970: i32 = 719_528;

    let [y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] = *text else { return Err(ValueError::TypeMismatch) };
    let part = |a: u8, b: u8| two_digits(&[a, b]).map(|number| number as u32).ok_or(ValueError::TypeMismatch);
    let year = part(y1, y2)? * 100 + part(y3, y4)?;
    let month = part(m1, m2)? as usize;
    let day = part(d1, d2)?;
    if !(1..=12).contains(&month) {
        return Err(ValueError::OutOfRange);
    }

    let days_before = |month: usize| {
        let februaries = year + u32::from(month > 2);
        let leap_days = februaries.div_ceil(4) - februaries.div_ceil(100) + februaries.div_ceil(400);
        year * 365 + leap_days + DAYS_BEFORE_MONTH[month - 1]
    };

    let first = days_before(month);
    if day == 0 || first + day > days_before(month + 1) {
        return Err(ValueError::OutOfRange);
    }

    Ok((first + day - 1) as i32 - DAYS_BEFORE_1970)
}

/// `HH:mm:ss` with up to 9 digits of a second's fraction, as microseconds of the day; digits after the sixth are cut off. `HH:mm`
/// is how Java writes a full minute.
pub fn parse_time(text: &str) -> Result<i64, ValueError> {
    let bytes = text.as_bytes();
    let Some(([h1, h2, b':', m1, m2, b':', s1, s2], fraction)) = bytes.split_first_chunk::<8>() else {
        return if bytes.len() == 5 { parse_time(&format!("{text}:00")) } else { Err(ValueError::TypeMismatch) };
    };

    let part = |a: &u8, b: &u8| two_digits(&[*a, *b]).ok_or(ValueError::TypeMismatch);
    let hour = part(h1, h2)?;
    let minute = part(m1, m2)?;
    let second = part(s1, s2)?;

    let mut micros = 0i64;
    if let Some((point, digits)) = fraction.split_first() {
        if !matches!(point, b'.' | b',') || digits.is_empty() || digits.len() > 9 || !digits.iter().all(u8::is_ascii_digit) {
            return Err(ValueError::TypeMismatch);
        }
        for i in 0..6 {
            micros = micros * 10 + digits.get(i).map_or(0, |d| i64::from(d - b'0'));
        }
    }

    if hour > 23 || minute > 59 || second > 59 {
        return Err(ValueError::OutOfRange);
    }

    Ok(((hour * 60 + minute) * 60 + second) * 1_000_000 + micros)
}

/// How timestamps are written: `json.timestamp-format.standard`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampStandard {
    /// `yyyy-MM-dd HH:mm:ss.SSS`
    Sql,
    /// `yyyy-MM-ddTHH:mm:ss.SSS`
    Iso8601,
}

/// A timestamp as µs since 1970. `zoned`: it must end in `Z`, `UTC` or an offset such as `+02:00`, `+0200` or `+02`
/// (TIMESTAMP_LTZ), else it must not (TIMESTAMP). `standard`: the required separator between date and time; `None`: either.
pub fn parse_timestamp(text: &str, zoned: bool, standard: Option<TimestampStandard>) -> Result<i64, ValueError> {
    let (Some(date), Some(separator), Some(rest)) = (text.get(..10), text.as_bytes().get(10), text.get(11..)) else {
        return Err(ValueError::TypeMismatch);
    };

    match (separator, standard) {
        (b' ', None | Some(TimestampStandard::Sql)) | (b'T', None | Some(TimestampStandard::Iso8601)) => {}
        _ => return Err(ValueError::TypeMismatch),
    }

    let (time, offset_us) = if zoned { split_zone(rest).ok_or(ValueError::TypeMismatch)? } else { (rest, 0) };
    let days = i64::from(parse_date(date)?);
    Ok(days * DAY_US + parse_time(time)? - offset_us)
}

fn split_zone(text: &str) -> Option<(&str, i64)> {
    if let Some(time) = text.strip_suffix('Z') {
        return Some((time, 0));
    }
    let Some((time, zone)) = text.rfind(['+', '-']).map(|at| text.split_at(at)) else {
        return text.strip_suffix("UTC").or_else(|| text.strip_suffix("GMT")).map(|time| (time.trim_end(), 0));
    };

    let (sign, h1, h2, m1, m2) = match *zone.as_bytes() {
        [sign, h1, h2, b':', m1, m2] | [sign, h1, h2, m1, m2] => (sign, h1, h2, m1, m2),
        [sign, h1, h2] => (sign, h1, h2, b'0', b'0'),
        _ => return None,
    };

    let hours = two_digits(&[h1, h2])?;
    let minutes = two_digits(&[m1, m2])?;
    if hours > 18 || minutes > 59 {
        return None;
    }

    let us = (hours * 60 + minutes) * 60_000_000;
    Some((time.trim_end(), if sign == b'-' { -us } else { us }))
}

/// Appends `yyyy-MM-dd`.
pub fn write_date(days: i64, out: &mut String) {
    let (year, month, day) = civil_from_days(days);
    write_integer(year, 4, out);
    write_two_digits('-', month, out);
    write_two_digits('-', day, out);
}

/// Appends a number as `{number:0width$}` does, several times as fast. `width` is at most 20.
pub(super) fn write_integer(number: i64, width: usize, out: &mut String) {
    let mut digits = [b'0'; 20];
    let mut rest = number.unsigned_abs();
    let mut start = digits.len();
    while rest > 0 {
        start -= 1;
        digits[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }

    if number < 0 {
        out.push('-');
    }

    let least = width.saturating_sub(usize::from(number < 0)).max(1);
    // The mask tells the compiler that each is one byte of UTF-8.
    out.extend(digits[start.min(digits.len() - least)..].iter().map(|digit| char::from(digit & 0x7f)));
}

#[inline]
fn write_two_digits(before: char, number: i64, out: &mut String) {
    out.push(before);
    match u8::try_from(number) {
        Ok(number @ 0..100) => out.extend([char::from(b'0' + number / 10), char::from(b'0' + number % 10)]),
        _ => write_integer(number, 2, out),
    }
}

/// Appends `HH:mm:ss`, with a fraction as long as it needs to be.
pub fn write_time(us: i64, out: &mut String) {
    let seconds = us.div_euclid(1_000_000);
    let micros = us.rem_euclid(1_000_000);
    write_integer(seconds / 3600, 2, out);
    write_two_digits(':', seconds / 60 % 60, out);
    write_two_digits(':', seconds % 60, out);

    if micros != 0 {
        out.push('.');
        write_integer(micros, 6, out);
        out.truncate(out.trim_end_matches('0').len());
    }
}

/// Appends a timestamp of µs since 1970, followed by `Z` when `zoned`.
pub fn write_timestamp(us: i64, zoned: bool, standard: TimestampStandard, out: &mut String) {
    write_date(us.div_euclid(DAY_US), out);
    out.push(match standard {
        TimestampStandard::Sql => ' ',
        TimestampStandard::Iso8601 => 'T',
    });
    write_time(us.rem_euclid(DAY_US), out);

    if zoned {
        out.push('Z');
    }
}

/// Appends an unscaled decimal in plain notation with exactly `scale` digits after the point.
pub fn write_decimal(value: i128, scale: i8, out: &mut String) {
    let digits = value.unsigned_abs().to_string();
    if value < 0 {
        out.push('-');
    }

    match usize::try_from(scale) {
        Ok(0) => out.push_str(&digits),
        Ok(scale) if digits.len() > scale => {
            let (whole, fraction) = digits.split_at(digits.len() - scale);
            out.push_str(whole);
            out.push('.');
            out.push_str(fraction);
        }
        Ok(scale) => {
            out.push_str("0.");
            out.extend(std::iter::repeat_n('0', scale - digits.len()));
            out.push_str(&digits);
        }
        Err(_) => {
            out.push_str(&digits);
            if value != 0 {
                out.extend(std::iter::repeat_n('0', usize::from(scale.unsigned_abs())));
            }
        }
    }
}

const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Appends standard base64 with padding.
pub fn write_base64(bytes: &[u8], out: &mut String) {
    for chunk in bytes.chunks(3) {
        let word = chunk.iter().enumerate().fold(0u32, |w, (i, b)| w | u32::from(*b) << (16 - 8 * i));
        for i in 0..4 {
            out.push(if i <= chunk.len() { char::from(BASE64[(word >> (18 - 6 * i) & 63) as usize]) } else { '=' });
        }
    }
}

/// Parses two hex digits per byte; `None` if invalid.
pub fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let pairs = text.as_bytes().chunks(2).map(|pair| match *pair {
        [high, low] => u8::try_from(digit(high)? * 16 + digit(low)?).ok(),
        _ => None,
    });
    pairs.collect()
}

/// Standard base64, padding required; `None` if invalid.
pub fn parse_base64(text: &str) -> Option<Vec<u8>> {
    let bytes = text.as_bytes();
    if !bytes.len().is_multiple_of(4) {
        return None;
    }

    let mut out = Vec::with_capacity(bytes.len() / 4 * 3);
    let groups = bytes.len() / 4;
    for (g, group) in bytes.as_chunks::<4>().0.iter().enumerate() {
        let padding = group.iter().rev().take_while(|b| **b == b'=').count();
        if padding > 2 || (padding > 0 && g + 1 != groups) {
            return None;
        }

        let mut word = 0u32;
        for byte in &group[..4 - padding] {
            let value = match byte {
                b'A'..=b'Z' => byte - b'A',
                b'a'..=b'z' => byte - b'a' + 26,
                b'0'..=b'9' => byte - b'0' + 52,
                b'+' => 62,
                b'/' => 63,
                _ => return None,
            };
            word = word << 6 | u32::from(value);
        }

        word <<= 6 * padding;
        if word & ((1 << (8 * padding)) - 1) != 0 {
            return None; // bits that belong to no byte
        }

        out.extend_from_slice(&word.to_be_bytes()[1..4 - padding]);
    }

    Some(out)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn integers_are_written_as_by_format() {
        for number in [0, 7, -7, 10, 999, -999, 10_000, i64::MAX, i64::MIN] {
            for width in [0, 1, 2, 4, 6] {
                let mut text = String::new();
                write_integer(number, width, &mut text);
                assert_eq!(text, format!("{number:0width$}"));
            }
        }
    }

    #[test]
    fn hexadecimal_digits_are_bytes() {
        assert_eq!(parse_hex("00fF10"), Some(vec![0, 255, 16]));
        assert_eq!(parse_hex(""), Some(vec![]));
        assert_eq!((parse_hex("0"), parse_hex("0g"), parse_hex("é")), (None, None, None));
    }

    #[test]
    fn integers_are_exact_or_refused() {
        assert_eq!(parse_integer("1e3"), Ok(1000));
        assert_eq!(parse_integer("-2.50e1"), Ok(-25));
        assert_eq!(parse_integer("1.5"), Err(ValueError::TypeMismatch));
        assert_eq!(parse_integer("0e999999999999"), Ok(0));
        assert_eq!(parse_integer("1e999999999999"), Err(ValueError::OutOfRange));
        assert_eq!(parse_integer("1e-400"), Err(ValueError::TypeMismatch));

        for wrong in ["", "-", "+", ".", "e1", "1e", "1e+", "1.2.3", "0x10", " 1", "1 ", "--1", "1_0"] {
            assert_eq!(parse_integer(wrong), Err(ValueError::TypeMismatch), "{wrong:?}");
        }
    }

    #[test]
    fn decimals_round_half_away_from_zero_and_never_lose_whole_digits() {
        for text in ["-12.30", "0.00", "99.99", "100.00", "001.00", ".25", "-.25", "1.2.30", "--1.00", "1.-1"] {
            assert_eq!(parse_decimal(text, 4, 2), parse_decimal(&format!("{text}e0"), 4, 2), "{text}");
        }

        assert_eq!(parse_decimal("1.005", 10, 2), Ok(101));
        assert_eq!(parse_decimal("-1.005", 10, 2), Ok(-101));
        assert_eq!(parse_decimal("0.0049", 10, 2), Ok(0));
        assert_eq!(parse_decimal("0.005", 10, 2), Ok(1));
        assert_eq!(parse_decimal("0.0005", 10, 2), Ok(0));
        assert_eq!(parse_decimal("99.999", 4, 2), Err(ValueError::OutOfRange));
        assert_eq!(parse_decimal("99999999999999999999999999999999999999", 38, 0), Ok(10i128.pow(38) - 1));
        assert_eq!(parse_decimal("1e38", 38, 0), Err(ValueError::OutOfRange));
        assert_eq!(parse_decimal("12345678901234567890123456789012345678901234567890", 38, 0), Err(ValueError::OutOfRange));
    }

    #[test]
    fn timestamps_know_zone_and_standard() {
        let at = 1_700_000_000_123_456;
        assert_eq!(parse_timestamp("2023-11-14 22:13:20.123456789", false, None), Ok(at));
        assert_eq!(parse_timestamp("2023-11-14T22:13:20.123456Z", true, Some(TimestampStandard::Iso8601)), Ok(at));
        assert_eq!(parse_timestamp("2023-11-15 00:13:20.123456+02:00", true, Some(TimestampStandard::Sql)), Ok(at));

        for zone in ["Z", "+02:00", "+0200", "+02", " +0200", "-01:30", " UTC", " GMT"] {
            let hours = if zone.contains('2') {
                2 * 3600
            } else if zone.contains('3') {
                -5400
            } else {
                0
            };
            let text = format!("2023-11-14T22:13:20{zone}");
            assert_eq!(parse_timestamp(&text, true, None), Ok((1_700_000_000 - hours) * 1_000_000), "{text}");
            assert_eq!(parse_timestamp(&text, false, None), Err(ValueError::TypeMismatch), "{text}");
        }

        assert_eq!(parse_timestamp("2023-11-14T22:13", false, None), Ok(1_699_999_980_000_000));
        for zone in ["+2", "+19:00", "+02:60", "+02:0", "CET", "-", ""] {
            assert_eq!(
                parse_timestamp(&format!("2023-11-14T22:13:20{zone}"), true, None),
                Err(ValueError::TypeMismatch),
                "{zone}"
            );
        }

        assert_eq!(parse_timestamp("2023-11-14 22:13:20", true, None), Err(ValueError::TypeMismatch));
        assert_eq!(parse_timestamp("2023-11-14T22:13:20", false, Some(TimestampStandard::Sql)), Err(ValueError::TypeMismatch));
        assert_eq!(parse_timestamp("2023-02-29 00:00:00", false, None), Err(ValueError::OutOfRange));
        assert_eq!(parse_timestamp("2023-02-28 24:00:00", false, None), Err(ValueError::OutOfRange));
        assert_eq!(parse_timestamp("2023-02-2é 00:00:00", false, None), Err(ValueError::TypeMismatch));
    }

    #[test]
    fn special_doubles_go_both_ways_and_large_ones_are_refused() {
        assert!(parse_double("NaN").unwrap().is_nan());
        assert_eq!(parse_double("1e400"), Err(ValueError::OutOfRange));
        assert_eq!(parse_double("inf"), Err(ValueError::TypeMismatch));
        assert_eq!(parse_double("-0.5e-3"), Ok(-0.0005));
    }

    proptest! {
        #[test]
        fn dates_agree_with_chrono(days in -719_528i32..2_932_896) {
            let date = chrono::NaiveDate::from_ymd_opt(1970, 1, 1).unwrap() + chrono::Duration::days(i64::from(days));
            let mut text = String::new();
            write_date(i64::from(days), &mut text);
            prop_assert_eq!(&text, &date.format("%Y-%m-%d").to_string());
            prop_assert_eq!(parse_date(&text), Ok(days));
        }

        #[test]
        fn only_days_that_exist_are_dates(century in 0..100, year in 0..5) {
            let year = century * 100 + year;
            for (month, day) in (0..14).flat_map(|month| [0, 1, 28, 29, 30, 31, 32].map(|day| (month, day))) {
                let exists = chrono::NaiveDate::from_ymd_opt(year, month, day).is_some();
                prop_assert_eq!(parse_date(&format!("{year:04}-{month:02}-{day:02}")).is_ok(), exists);
            }
        }

        #[test]
        fn timestamps_come_back(us in -62_167_219_200_000_000i64..253_402_300_799_000_000, zoned: bool) {
            for standard in [TimestampStandard::Sql, TimestampStandard::Iso8601] {
                let mut text = String::new();
                write_timestamp(us, zoned, standard, &mut text);
                prop_assert_eq!(parse_timestamp(&text, zoned, Some(standard)), Ok(us), "{}", text);
            }
        }

        #[test]
        fn decimals_come_back(value in -(10i128.pow(38) - 1)..10i128.pow(38), scale in 0i8..=38) {
            let mut text = String::new();
            write_decimal(value, scale, &mut text);
            prop_assert_eq!(parse_decimal(&text, 38, scale), Ok(value), "{}", text);
        }

        #[test]
        fn base64_comes_back(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut text = String::new();
            write_base64(&bytes, &mut text);
            prop_assert_eq!(parse_base64(&text), Some(bytes));
        }

        #[test]
        fn no_text_panics(text in "\\PC{0,24}", digits in "[-+0-9.eE]{0,50}") {
            for text in [text, digits] {
                let _answers = (parse_integer(&text), parse_decimal(&text, 20, 3), parse_double(&text), parse_date(&text),
                    parse_time(&text), parse_timestamp(&text, true, None), parse_base64(&text));
            }
        }
    }
}
