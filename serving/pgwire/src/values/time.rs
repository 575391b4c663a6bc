//! Dates, times and intervals in PostgreSQL's default text styles.

use std::io::{self, Write};

use arrow::compute::kernels::cast_utils::{parse_interval_month_day_nano, string_to_time_nanoseconds};
use arrow::datatypes::IntervalMonthDayNano;
use chrono::{Datelike, NaiveDate};
use tiderace_base::time::Zone;

const SECOND_US: i64 = 1_000_000;
pub(super) const DAY_US: i64 = 86_400 * SECOND_US;
/// Binary values count from 2000-01-01, this many days after 1970-01-01.
pub(super) const EPOCH_DAYS: i32 = 10_957;
pub(super) const EPOCH_US: i64 = EPOCH_DAYS as i64 * DAY_US;

pub(super) fn write_date(days: i32, out: &mut Vec<u8>) -> io::Result<()> {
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

pub(super) fn write_time(us: i64, out: &mut Vec<u8>) -> io::Result<()> {
    let seconds = us / SECOND_US;
    write!(out, "{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)?;
    if us % SECOND_US != 0 {
        write!(out, ".{:06}", us % SECOND_US)?;
        while out.pop_if(|digit| *digit == b'0').is_some() {}
    }
    Ok(())
}

pub(super) fn write_timestamp(us: i64, zone: Option<Zone>, out: &mut Vec<u8>) -> io::Result<()> {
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

pub(super) fn write_interval(months: i32, days: i32, us: i64, out: &mut Vec<u8>) -> io::Result<()> {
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

/// The local time in microseconds, and the offset if there is one. The time of day is optional.
pub(super) fn parse_timestamp(text: &str) -> Option<(i64, Option<i64>)> {
    let (date, rest) = NaiveDate::parse_and_remainder(text, "%Y-%m-%d").ok()?;
    let (time_us, offset_us) = parse_time(rest.trim_start_matches(['T', ' ']))?;
    Some((i64::from(date.to_epoch_days()) * DAY_US + time_us.unwrap_or(0), offset_us))
}

/// The time of day and the offset, in microseconds.
pub(super) fn parse_time(text: &str) -> Option<(Option<i64>, Option<i64>)> {
    let (time, offset) = text.split_at(text.find(['+', '-', 'Z']).unwrap_or(text.len()));
    let time_us = match time.trim() {
        "" => None,
        time if time.contains(':') => Some(string_to_time_nanoseconds(time).ok()? / 1000),
        _ => return None,
    };

    let offset_us = match offset {
        "" => None,
        _ if offset.contains(':') => Some(parse_hours(offset)?),
        _ => Some(Zone::parse(offset)?.ahead_us(0)),
    };
    Some((time_us, offset_us))
}

/// `[+-]h:mm[:ss.f]` in microseconds, with any number of hours.
fn parse_hours(text: &str) -> Option<i64> {
    let (hours, rest) = text.strip_prefix('-').unwrap_or(text).split_once(':')?;
    let rest_us = string_to_time_nanoseconds(&format!("00:{rest}")).ok()? / 1000;
    let us = i64::from(hours.parse::<i32>().ok()?) * 3600 * SECOND_US + rest_us;
    Some(if text.starts_with('-') { -us } else { us })
}

/// Parses `1 year 2 mons -3 days 04:05:06`.
pub(super) fn parse_interval(text: &str) -> Option<IntervalMonthDayNano> {
    let (units, us) = match text.rsplit_once(' ').unwrap_or(("0 days", text)) {
        (units, last) if last.contains(':') => (units, parse_hours(last)?),
        _ => (text, 0),
    };
    let units = parse_interval_month_day_nano(&units.replace([',', '+'], "")).ok()?;
    units.checked_add(IntervalMonthDayNano::new(0, 0, us.checked_mul(1000)?))
}

pub(super) fn write_iso_interval(months: i32, days: i32, us: i64, out: &mut Vec<u8>) -> io::Result<()> {
    let parts = |all: &[(f64, char)]| {
        String::from_iter(all.iter().filter(|(count, _)| *count != 0.0).map(|(count, unit)| format!("{count}{unit}")))
    };
    let minutes = us / 60_000_000;
    let seconds = (us % 60_000_000) as f64 / 1e6;
    let date = parts(&[((months / 12).into(), 'Y'), ((months % 12).into(), 'M'), (days.into(), 'D')]);
    match parts(&[((minutes / 60) as f64, 'H'), ((minutes % 60) as f64, 'M'), (seconds, 'S')]) {
        time if !time.is_empty() => write!(out, "P{date}T{time}"),
        _ => write!(out, "P{}", if date.is_empty() { "T0S" } else { &date }),
    }
}
