//! Writes numbers and times as the server prints them.

use std::io::Write;

use chrono::{DateTime, Datelike, Timelike};

use crate::client::Cursor;

/// A decimal is stored in groups of this many digits.
const GROUP_DIGITS: usize = 9;
/// The size of a group, by its number of digits.
const GROUP_BYTES: [usize; GROUP_DIGITS + 1] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];
/// The server uses an exponent for a double that would have more zeros or digits beside its point.
const PLAIN_DIGITS_MAX: i32 = 15;

/// With leading zeros up to `width`.
pub fn digits(mut number: u64, width: usize, out: &mut Vec<u8>) {
    let mut text = [b'0'; 20];
    let mut start = text.len();
    while number > 0 {
        start -= 1;
        text[start] += (number % 10) as u8;
        number /= 10;
    }
    out.extend_from_slice(&text[start.min(text.len() - width)..]);
}

pub fn signed(number: i64, out: &mut Vec<u8>) {
    out.extend((number < 0).then_some(b'-'));
    digits(number.unsigned_abs(), 1, out);
}

pub fn double(number: f64, out: &mut Vec<u8>) {
    let start = out.len();
    let _infallible = write!(out, "{number:e}");
    let (mantissa, exponent) = std::str::from_utf8(&out[start..]).ok().and_then(|text| text.split_once('e')).unwrap_or_default();

    let count = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let point = exponent.parse().unwrap_or(0) + 1;
    if point > -PLAIN_DIGITS_MAX && (point <= PLAIN_DIGITS_MAX || count > point) {
        out.truncate(start);
        let _infallible = write!(out, "{number}");
    }
}

pub fn decimal_bytes(precision: u8, scale: u8) -> usize {
    let bytes = |digits: usize| digits / GROUP_DIGITS * 4 + GROUP_BYTES[digits % GROUP_DIGITS];
    bytes(precision.saturating_sub(scale).into()) + bytes(scale.into())
}

/// The first bit is set for a positive number, and a negative one has all its bits inverted.
pub fn decimal(stored: &[u8], precision: u8, scale: u8, out: &mut Vec<u8>) -> Option<()> {
    let whole = usize::from(precision.checked_sub(scale)?);
    let scale = usize::from(scale);
    let is_negative = stored.first()? & 0x80 == 0;
    let mut input = Cursor(stored);
    let mut is_first = true;
    let mut group = |count: usize| {
        let bits = 8 * GROUP_BYTES[count];
        let sign = if std::mem::take(&mut is_first) { 1 << (bits - 1) } else { 0 };
        Some(input.big(bits / 8)? ^ sign ^ if is_negative { (1 << bits) - 1 } else { 0 })
    };

    let groups = |count: usize| std::iter::repeat_n(GROUP_DIGITS, count / GROUP_DIGITS);
    let rest = |count: usize| Some(count % GROUP_DIGITS).filter(|count| *count > 0);
    out.extend(is_negative.then_some(b'-'));

    let start = out.len();
    for count in rest(whole).into_iter().chain(groups(whole)) {
        digits(group(count)?, if out.len() > start { count } else { 0 }, out);
    }

    out.extend((out.len() == start).then_some(b'0'));
    out.extend((scale > 0).then_some(b'.'));
    groups(scale).chain(rest(scale)).try_for_each(|count| group(count).map(|group| digits(group, count, out)))
}

pub fn date(year: u64, month: u64, day: u64, out: &mut Vec<u8>) {
    digits(year, 4, out);
    for part in [month, day] {
        out.push(b'-');
        digits(part, 2, out);
    }
}

/// `packed` has 6 bits for the seconds, 6 for the minutes, and then the hours.
pub fn time(packed: u64, micros: u64, fraction_digits: usize, out: &mut Vec<u8>) {
    digits(packed >> 12, 2, out);
    for part in [packed >> 6 & 63, packed & 63] {
        out.push(b':');
        digits(part, 2, out);
    }

    if fraction_digits > 0 {
        out.push(b'.');
        digits(micros / 10_u64.pow(6 - fraction_digits as u32), fraction_digits, out);
    }
}

/// The date of a packed value: after 17 bits for the time, 5 for the day, and then 13 months for each year.
pub fn packed_date(packed: u64, out: &mut Vec<u8>) {
    date((packed >> 22) / 13, (packed >> 22) % 13, packed >> 17 & 31, out);
}

pub fn date_time(packed: u64, micros: u64, fraction_digits: usize, out: &mut Vec<u8>) {
    packed_date(packed, out);
    out.push(b' ');
    time(packed % (1 << 17), micros, fraction_digits, out);
}

pub fn instant(seconds: u64, micros: u64, fraction_digits: usize, out: &mut Vec<u8>) -> Option<()> {
    let time = DateTime::from_timestamp(seconds as i64, 0)?.naive_utc();
    let months = u64::from(time.year() as u32 * 13 + time.month());
    let packed = months << 22 | u64::from(time.day() << 17 | time.hour() << 12 | time.minute() << 6 | time.second());
    date_time(if seconds == 0 { 0 } else { packed }, micros, fraction_digits, out);
    Some(())
}
