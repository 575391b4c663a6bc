//! Dates, times and intervals in PostgreSQL's default text styles.

use std::io::{self, Write};

use arrow::compute::kernels::cast_utils::{parse_interval_month_day_nano, string_to_time_nanoseconds};
use arrow::datatypes::IntervalMonthDayNano;
use chrono::NaiveDate;
use tiderace_base::time::Zone;
use tiderace_planner::plan::served::postgres::output::SECOND_US;
pub(super) use tiderace_planner::plan::served::postgres::output::{
    DAY_US, write_date, write_interval, write_time, write_timestamp,
};

/// Binary values count from 2000-01-01, this many days after 1970-01-01.
pub(super) const EPOCH_DAYS: i32 = 10_957;
pub(super) const EPOCH_US: i64 = EPOCH_DAYS as i64 * DAY_US;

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
