//! Plain values in PostgreSQL's default text styles.

use std::fmt::{Display, LowerExp};
use std::io::{self, Write};
use std::ops::Range;

use arrow::array::{ArrayRef, AsArray, StringViewArray, StringViewBuilder};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, DurationMicrosecondType, Float32Type, Float64Type, IntervalMonthDayNanoType,
    Time64MicrosecondType, TimestampMicrosecondType,
};
use chrono::{Datelike, NaiveDate};

use crate::error::{Code, Diagnostic, Result};
use crate::time::Zone;

pub const SECOND_US: i64 = 1_000_000;
pub const DAY_US: i64 = 86_400 * SECOND_US;

/// The output of each value. Instants are shown in `zone`.
pub(super) fn texts(values: &ArrayRef, zone: Zone) -> Result<StringViewArray> {
    match values.data_type() {
        DataType::Boolean => Ok(values.as_boolean().iter().map(|value| value.map(|it| if it { "t" } else { "f" })).collect()),
        DataType::Float32 => primitives::<Float32Type>(values, &write_real),
        DataType::Float64 => primitives::<Float64Type>(values, &write_double),
        DataType::Date32 | DataType::Date64 => primitives::<Date32Type>(values, &write_date),
        DataType::Time32(_) | DataType::Time64(_) => primitives::<Time64MicrosecondType>(values, &write_time),
        DataType::Timestamp(_, own) => {
            let zone = own.as_ref().map(|_| zone);
            primitives::<TimestampMicrosecondType>(values, &|us, out| write_timestamp(us, zone, out))
        }
        DataType::Duration(_) => {
            primitives::<DurationMicrosecondType>(values, &|us, out| write_interval(0, (us / DAY_US) as i32, us % DAY_US, out))
        }
        DataType::Interval(_) => primitives::<IntervalMonthDayNanoType>(values, &|span, out| {
            write_interval(span.months, span.days, span.nanoseconds / 1000, out)
        }),
        bytes if bytes.is_binary() => written(cast(values, &DataType::Binary)?.as_binary::<i32>().iter(), &write_bytes),
        _ => Ok(cast(values, &DataType::Utf8View)?.as_string_view().clone()),
    }
}

fn invalid(error: impl Display) -> Diagnostic {
    Diagnostic::new(Code::InvalidCast, format!("cannot write a value as text: {error}"))
}

fn cast(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() }).map_err(invalid)
}

fn primitives<T: ArrowPrimitiveType>(
    values: &ArrayRef,
    write: &dyn Fn(T::Native, &mut Vec<u8>) -> io::Result<()>,
) -> Result<StringViewArray> {
    written(cast(values, &T::DATA_TYPE)?.as_primitive::<T>().iter(), write)
}

fn written<T>(
    values: impl Iterator<Item = Option<T>>,
    write: &dyn Fn(T, &mut Vec<u8>) -> io::Result<()>,
) -> Result<StringViewArray> {
    let mut texts = StringViewBuilder::new();
    let mut text = Vec::new();
    for value in values {
        let Some(value) = value else {
            texts.append_null();
            continue;
        };

        text.clear();
        write(value, &mut text).map_err(invalid)?;
        texts.append_value(String::from_utf8_lossy(&text));
    }

    Ok(texts.finish())
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    out.write_all(br"\x")?;
    for byte in bytes {
        write!(out, "{byte:02x}")?;
    }
    Ok(())
}

pub fn write_real(value: f32, out: &mut Vec<u8>) -> io::Result<()> {
    write_float(value, f64::from(1e-4_f32)..1e6, out)
}

pub fn write_double(value: f64, out: &mut Vec<u8>) -> io::Result<()> {
    write_float(value, 1e-4..1e15, out)
}

/// Magnitudes outside `plain` get an exponent with a sign and at least two digits.
fn write_float<T: Copy + Into<f64> + Display + LowerExp>(value: T, plain: Range<f64>, out: &mut Vec<u8>) -> io::Result<()> {
    let wide: f64 = value.into();
    if wide.is_infinite() {
        return out.write_all(if wide < 0.0 { b"-Infinity" } else { b"Infinity" });
    }
    if wide == 0.0 || wide.is_nan() || plain.contains(&wide.abs()) {
        return write!(out, "{value}");
    }

    write!(out, "{value:e}")?;
    let exponent = out.len() - out.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    if out.len() - exponent == 1 {
        out.insert(exponent, b'0');
    }

    if wide.abs() > 1.0 {
        out.insert(exponent, b'+');
    }

    Ok(())
}

pub fn write_date(days: i32, out: &mut Vec<u8>) -> io::Result<()> {
    let era = write_day(days, out)?;
    out.write_all(era)
}

/// Returns the era, which follows the time.
fn write_day(days: i32, out: &mut Vec<u8>) -> io::Result<&'static [u8]> {
    let date = NaiveDate::from_epoch_days(days).ok_or(io::ErrorKind::InvalidData)?;
    let (is_common_era, year) = date.year_ce();
    write!(out, "{year:04}-{:02}-{:02}", date.month(), date.day())?;
    Ok(if is_common_era { b"" } else { b" BC" })
}

pub fn write_time(us: i64, out: &mut Vec<u8>) -> io::Result<()> {
    let seconds = us / SECOND_US;
    write!(out, "{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)?;
    if us % SECOND_US != 0 {
        write!(out, ".{:06}", us % SECOND_US)?;
        while out.pop_if(|digit| *digit == b'0').is_some() {}
    }
    Ok(())
}

pub fn write_timestamp(us: i64, zone: Option<Zone>, out: &mut Vec<u8>) -> io::Result<()> {
    let offset_us = zone.map(|zone| zone.ahead_us(us));
    let clock_us = us.saturating_add(offset_us.unwrap_or(0));
    let era = write_day(clock_us.div_euclid(DAY_US) as i32, out)?;
    out.push(b' ');
    write_time(clock_us.rem_euclid(DAY_US), out)?;

    if let Some(offset_us) = offset_us {
        out.push(if offset_us < 0 { b'-' } else { b'+' });
        write_time(offset_us.abs(), out)?;
        while out.ends_with(b":00") {
            out.truncate(out.len() - 3);
        }
    }

    out.write_all(era)
}

pub fn write_interval(months: i32, days: i32, us: i64, out: &mut Vec<u8>) -> io::Result<()> {
    // A positive part after a negative one has a sign.
    let mut plus = "";
    for (count, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if count != 0 {
            write!(out, "{}{count} {unit}{} ", if count > 0 { plus } else { "" }, if count == 1 { "" } else { "s" })?;
            plus = if count < 0 { "+" } else { "" };
        }
    }

    if us == 0 && (months, days) != (0, 0) {
        out.pop();
        return Ok(());
    }

    out.extend(if us < 0 { "-" } else { plus }.bytes());
    write_time(us.saturating_abs(), out)
}
