//! Time functions: field extraction, formatting, parsing and numeric conversions.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Date32Builder, Int64Array, Int64Builder, PrimitiveArray, StringViewBuilder,
    TimestampMicrosecondArray,
};
use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Float64Type, Int64Type, TimeUnit, TimestampMicrosecondType};
use datafusion::common::Result;

use super::add::add_months;
use super::cast::with_seconds;
use super::pattern::{DAY_US, HOUR_US, Leniency, MINUTE_US, Pattern, SECOND_US, civil, day_of_year, iso_week, weekday};
use super::zone::{Zones, out_of_range, zone_named};
use crate::call::{Call, Function, INTERNAL, Text, as_time, error, error_with_hint, is_integer, is_text};
use crate::error::Code;
use crate::properties::{Properties, ZoneUse};
use crate::text::flink_casts::padded_time;
use crate::text::substrings::Substrings;
use crate::time::Zone;
use crate::types::{timestamp, timestamp_ltz};

macro_rules! part {
    ($name:literal, $aliases:expr, $doc:literal, $part:expr) => {
        Function {
            name: $name,
            aliases: $aliases,
            family: "time",
            signature: concat!($name, "(time)"),
            doc: $doc,
            properties: Properties::PLAIN.in_zone(ZoneUse::Fields),
            types: |types| match types {
                [DataType::Time64(_)] if matches!($name, "hour" | "minute" | "second") => {
                    Some((vec![DataType::Time64(TimeUnit::Microsecond)], DataType::Int64))
                }
                [time] => Some((vec![as_time(time)?], DataType::Int64)),
                _ => None,
            },
            eval: |call| {
                let times = cast(&call.column(0)?, &DataType::Int64)?;
                let times: &Int64Array = times.as_primitive();
                Ok(Arc::new(times.unary::<_, Int64Type>($part)))
            },
        }
    };
}

fn days(time_us: i64) -> i64 {
    time_us.div_euclid(DAY_US)
}

/// The signature `(text [, pattern])`.
fn text_and_pattern(types: &[DataType], result: DataType) -> Option<(Vec<DataType>, DataType)> {
    let fits = matches!(types.len(), 1 | 2) && types.iter().all(is_text);
    fits.then(|| (vec![DataType::Utf8View; types.len()], result))
}

/// The signature `(text [, pattern [, zone]])`.
fn text_pattern_and_zone(types: &[DataType], result: DataType) -> Option<(Vec<DataType>, DataType)> {
    let fits = matches!(types.len(), 1..=3) && types.iter().all(is_text);
    fits.then(|| (vec![DataType::Utf8View; types.len()], result))
}

/// The signature `(time, pattern)`.
fn time_and_pattern(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    match types {
        [time, pattern] if is_text(pattern) => Some((vec![as_time(time)?, DataType::Utf8View], DataType::Utf8View)),
        _ => None,
    }
}

pub(crate) const FUNCTIONS: &[Function] = &[
    part!("year", &[], "The year.", |t| civil(days(t)).0),
    part!("quarter", &[], "The quarter of the year, from 1.", |t| (civil(days(t)).1 + 2) / 3),
    part!("month", &[], "The month, from 1.", |t| civil(days(t)).1),
    part!("week", &["weekofyear"], "The ISO week of the year.", |t| iso_week(days(t)).1),
    part!("dayofyear", &[], "The day of the year, from 1.", |t| day_of_year(days(t))),
    part!("dayofmonth", &["day"], "The day of the month, from 1.", |t| civil(days(t)).2),
    part!("dayofweek", &[], "The day of the week; Sunday is 1.", |t| weekday(days(t)) + 1),
    part!("hour", &[], "The hour, 0 to 23.", |t| t.rem_euclid(DAY_US) / HOUR_US),
    part!("minute", &[], "The minute, 0 to 59.", |t| t.rem_euclid(HOUR_US) / MINUTE_US),
    part!("second", &[], "The second, 0 to 59.", |t| t.rem_euclid(MINUTE_US) / SECOND_US),
    Function {
        name: "date_format",
        aliases: &[],
        family: "time",
        signature: "date_format(time, pattern)",
        doc: "Formats a time with a Java pattern: 'yyyy-MM-dd HH:mm:ss'.",
        properties: Properties::PLAIN.in_zone(ZoneUse::Formats),
        types: time_and_pattern,
        eval: |call| format(call, Pattern::java),
    },
    Function {
        name: "to_char",
        aliases: &[],
        family: "time",
        signature: "to_char(time or number, pattern)",
        doc: "Formats a time or a number with a PostgreSQL pattern: 'YYYY-MM-DD HH24:MI:SS', '9,990.00'. A number with \
             more digits than the pattern is printed as #.",
        properties: Properties::PLAIN.in_zone(ZoneUse::Formats),
        types: |types| crate::number::format::number_and_pattern(types).or_else(|| time_and_pattern(types)),
        eval: |call| match crate::number::format::to_char(call)? {
            Some(texts) => Ok(texts),
            None => format(call, Pattern::postgres),
        },
    },
    Function {
        name: "to_timestamp",
        aliases: &[],
        family: "time",
        signature: "to_timestamp(text [, pattern])  or  to_timestamp(seconds)",
        doc: "Parses a string as a TIMESTAMP, in ISO 8601 or with a Java or PostgreSQL pattern; or converts seconds since \
             1970 to a TIMESTAMP_LTZ. A string that does not match is an error.",
        properties: Properties::PARTIAL,
        types: |types| match types {
            [time @ DataType::Timestamp(..)] => Some((vec![as_time(time)?], as_time(time)?)),
            [DataType::Date32] => Some((vec![timestamp()], timestamp())),
            [number] if number.is_numeric() => Some((vec![DataType::Float64], timestamp_ltz())),
            _ => text_and_pattern(types, timestamp()),
        },
        eval: |call| to_timestamp(call, false),
    },
    Function {
        name: "try_to_timestamp",
        aliases: &[],
        family: "time",
        signature: "try_to_timestamp(text [, pattern])",
        doc: "Like to_timestamp, but returns NULL if the string does not match.",
        properties: Properties::PLAIN,
        types: |types| text_and_pattern(types, timestamp()),
        eval: |call| to_timestamp(call, true),
    },
    Function {
        name: "to_timestamp_ltz",
        aliases: &[],
        family: "time",
        signature: "to_timestamp_ltz(number [, precision])  or  to_timestamp_ltz(text [, pattern [, zone]])",
        doc: "Converts Unix time to a TIMESTAMP_LTZ: seconds with precision 0, milliseconds with 3 (the default), \
             microseconds with 6. Or parses a string; one without a zone of its own is read in `zone` (default: the \
             session time zone).",
        properties: Properties::PLAIN.in_zone(ZoneUse::Parses),
        types: |types| match types {
            [number] if number.is_integer() => Some((vec![DataType::Int64], timestamp_ltz())),
            [number, precision] if is_integer(number) && is_integer(precision) => {
                Some((vec![DataType::Int64; 2], timestamp_ltz()))
            }
            [number, precision @ ..] if number.is_numeric() && precision.len() < 2 && precision.iter().all(is_integer) => {
                Some(([number.clone(), DataType::Int64][..types.len()].to_vec(), timestamp_ltz()))
            }
            _ => text_pattern_and_zone(types, timestamp_ltz()),
        },
        eval: to_timestamp_ltz,
    },
    Function {
        name: "to_date",
        aliases: &[],
        family: "time",
        signature: "to_date(text [, pattern])",
        doc: "Parses a string as a DATE, in ISO 8601 or with a Java or PostgreSQL pattern. A string that does not match \
             is an error.",
        properties: Properties::PARTIAL,
        types: |types| text_and_pattern(types, DataType::Date32),
        eval: |call| to_date(call, false),
    },
    Function {
        name: "try_to_date",
        aliases: &[],
        family: "time",
        signature: "try_to_date(text [, pattern])",
        doc: "Like to_date, but returns NULL if the string does not match.",
        properties: Properties::PLAIN,
        types: |types| text_and_pattern(types, DataType::Date32),
        eval: |call| to_date(call, true),
    },
    Function {
        name: "unix_timestamp",
        aliases: &[],
        family: "time",
        signature: "unix_timestamp()  or  unix_timestamp(time)  or  unix_timestamp(text [, pattern [, zone]])",
        doc: "Whole seconds since 1970 for the current time, a time, or a string such as '2024-02-29 13:04:05', \
             read in `zone` (default: the session time zone).",
        properties: Properties::PLAIN.in_zone(ZoneUse::Parses),
        types: |types| match types {
            [time @ (DataType::Timestamp(..) | DataType::Date32)] => Some((vec![as_time(time)?], DataType::Int64)),
            _ => text_pattern_and_zone(types, DataType::Int64),
        },
        eval: |call| unix_timestamp(call, false),
    },
    Function {
        name: "from_unixtime",
        aliases: &[],
        family: "time",
        signature: "from_unixtime(seconds [, pattern [, zone]])",
        doc: "Formats seconds since 1970 with a Java pattern (default: 'yyyy-MM-dd HH:mm:ss') in `zone` (default: the \
             session time zone).",
        properties: Properties::PLAIN.in_zone(ZoneUse::FormatsSeconds),
        types: |types| match types {
            [number] if is_integer(number) => Some((vec![DataType::Int64], DataType::Utf8View)),
            [number, pattern] if is_integer(number) && is_text(pattern) => {
                Some((vec![DataType::Int64, DataType::Utf8View], DataType::Utf8View))
            }
            [number, pattern, zone] if is_integer(number) && is_text(pattern) && is_text(zone) => {
                Some((vec![DataType::Int64, DataType::Utf8View, DataType::Utf8View], DataType::Utf8View))
            }
            _ => None,
        },
        eval: from_unixtime,
    },
    Function {
        name: "timestampdiff",
        aliases: &[],
        family: "time",
        signature: "timestampdiff(unit, from, to)",
        doc: "The number of whole units between two times: SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER or YEAR.",
        properties: Properties::PLAIN.in_zone(ZoneUse::Fields),
        types: |types| match types {
            [unit, from, to] if is_text(unit) => Some((vec![DataType::Utf8View, as_time(from)?, as_time(to)?], DataType::Int64)),
            _ => None,
        },
        eval: timestampdiff,
    },
    Function {
        name: "flink_date_format",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_date_format(time, pattern)",
        doc: "Weeks begin on Sunday.",
        properties: Properties::PLAIN.in_zone(ZoneUse::Formats),
        types: time_and_pattern,
        eval: |call| format(call, |text| Pattern::java(text).map(Pattern::with_us_weeks)),
    },
    Function {
        name: "flink_to_timestamp",
        aliases: &[],
        family: INTERNAL,
        signature: "flink_to_timestamp(text, pattern)",
        doc: "Ignores an offset. Text that doesn't fit the pattern is read as a SQL literal, or else is NULL.",
        properties: Properties::PLAIN,
        types: |types| text_and_pattern(types, timestamp()).filter(|_| types.len() == 2),
        eval: flink_to_timestamp,
    },
    Function {
        name: "try_unix_timestamp",
        aliases: &[],
        family: "time",
        signature: "try_unix_timestamp(text [, pattern [, zone]])",
        doc: "Like unix_timestamp, but ignores text after the pattern, and returns NULL if the string does not match.",
        properties: Properties::PLAIN.in_zone(ZoneUse::Parses),
        types: |types| text_pattern_and_zone(types, DataType::Int64),
        eval: |call| unix_timestamp(call, true),
    },
];

/// The pattern in use, which seldom changes between rows.
struct Patterns<'p> {
    current: Option<(&'p str, Pattern)>,
    read: fn(&str) -> Result<Pattern>,
}

impl<'p> Patterns<'p> {
    fn new(read: fn(&str) -> Result<Pattern>) -> Self {
        Self { current: None, read }
    }

    fn get(&mut self, text: &'p str) -> Result<&Pattern> {
        if self.current.as_ref().is_none_or(|(known, _)| *known != text) {
            self.current = Some((text, (self.read)(text)?));
        }
        match &self.current {
            Some((_, pattern)) => Ok(pattern),
            None => Err(error(Code::Internal, "missing pattern")),
        }
    }
}

/// The zone in use.
#[derive(Default)]
struct Named<'z>(Option<(&'z str, Zone)>);

impl<'z> Named<'z> {
    fn get(&mut self, text: &'z str) -> Result<Zone> {
        match self.0 {
            Some((known, zone)) if known == text => Ok(zone),
            _ => {
                let zone = zone_named(text)?;
                self.0 = Some((text, zone));
                Ok(zone)
            }
        }
    }
}

/// Formats times. Consecutive rows with the same output are formatted once.
fn format(call: &Call<'_>, read: fn(&str) -> Result<Pattern>) -> Result<ArrayRef> {
    let times = call.column(0)?;
    let times: &TimestampMicrosecondArray = times.as_primitive();
    let text = call.text(1)?;
    let mut patterns = Patterns::new(read);
    let mut out = Substrings::new(Text::Constant(None), call.rows);

    // The last pattern used, and the range of times that give the same output.
    let mut last: Option<(&str, Range<i64>)> = None;
    let mut buffer = String::new();
    for row in 0..call.rows {
        let Some(text) = text.get(row).filter(|_| times.is_valid(row)) else {
            out.push_null();
            last = None;
            continue;
        };

        let time_us = times.value(row);
        if last.as_ref().is_some_and(|(known, same)| std::ptr::eq(*known, text) && same.contains(&time_us)) {
            out.push_again();
            continue;
        }

        let pattern = patterns.get(text)?;
        buffer.clear();
        pattern.write(time_us, &mut buffer);
        out.push_new(&buffer);
        let start = time_us.saturating_sub(time_us.rem_euclid(pattern.granule_us));
        last = Some((text, start..start.saturating_add(pattern.granule_us)));
    }

    Ok(out.finish())
}

fn from_unixtime(call: &Call<'_>) -> Result<ArrayRef> {
    let seconds = call.integer(0)?;
    let pattern_text = if call.arity() >= 2 { call.text(1)? } else { Text::Constant(Some("yyyy-MM-dd HH:mm:ss")) };
    let zone_text = if call.arity() == 3 { call.text(2)? } else { Text::Constant(Some("UTC")) };
    let mut zones = Zones::default();
    let mut patterns = Patterns::new(Pattern::java);
    let mut out = StringViewBuilder::with_capacity(call.rows);
    let mut buffer = String::new();

    for row in 0..call.rows {
        let (Some(seconds), Some(text), Some(zone)) = (seconds.get(row), pattern_text.get(row), zone_text.get(row)) else {
            out.append_null();
            continue;
        };

        let time_us = seconds
            .checked_mul(SECOND_US)
            .ok_or_else(|| error(Code::Overflow, format!("Unix time {seconds} is out of range for TIMESTAMP")))?;
        let time_us = zones.get(zone)?.clock_us(time_us).ok_or_else(out_of_range)?;
        buffer.clear();
        patterns.get(text)?.write(time_us, &mut buffer);
        out.try_append_value(&buffer)?;
    }

    Ok(Arc::new(out.finish()))
}

/// Parses a time. The default format is ISO 8601, honouring any zone.
fn read_time(text: &str, pattern: Option<&Pattern>) -> Option<i64> {
    match pattern {
        Some(pattern) => pattern.read(text.trim()),
        None => {
            let text = text.trim();
            let read = string_to_datetime(&chrono::Utc, text).ok();
            let read = read.or_else(|| string_to_datetime(&chrono::Utc, &with_seconds(text)?).ok());
            read.map(|time| time.timestamp_micros())
        }
    }
}

/// Parses an instant. `zone` applies unless the text specifies its own.
pub(crate) fn read_time_in(text: &str, pattern: Option<&Pattern>, zone: Zone) -> Option<i64> {
    let read = read_time(text, pattern)?;
    let says_zone = match pattern {
        Some(pattern) => pattern.has_zone(),
        // Without a zone, only seconds can follow `2020-01-01 00:00`.
        None => text.trim().get(16..).is_some_and(|rest| !rest.bytes().all(|b| b.is_ascii_digit() || b == b':' || b == b'.')),
    };
    if says_zone { Some(read) } else { zone.last_instant_us(read) }
}

/// Parses each string, passing NULLs through. An invalid string is an error, or `None` with `is_try`.
fn read_times(call: &Call<'_>, is_try: bool, leniency: Leniency, what: &str, mut push: impl FnMut(Option<i64>)) -> Result<()> {
    let text = call.text(0)?;
    let pattern_text = if call.arity() >= 2 { Some(call.text(1)?) } else { None };
    let zone_text = if call.arity() == 3 { Some(call.text(2)?) } else { None };

    let mut patterns = Patterns::new(Pattern::either);
    let mut zones = Named::default();
    for row in 0..call.rows {
        let zone = match zone_text {
            None => Zone::UTC,
            Some(zone) => match zone.get(row) {
                Some(text) => zones.get(text)?,
                None => {
                    push(None);
                    continue;
                }
            },
        };

        let pattern = match pattern_text {
            None => None,
            Some(pattern) => match pattern.get(row) {
                // The planner passes an empty pattern when it only needs to supply a zone.
                Some("") => None,
                Some(text) => Some(patterns.get(text)?),
                None => {
                    push(None);
                    continue;
                }
            },
        };

        let Some(text) = text.get(row) else {
            push(None);
            continue;
        };

        let read_leniently = || {
            let pattern = pattern.filter(|_| leniency != Leniency::Exact)?;
            let read = pattern.read_with(text.trim(), leniency)?;
            if pattern.has_zone() { Some(read) } else { zone.last_instant_us(read) }
        };

        match read_time_in(text, pattern, zone).or_else(read_leniently) {
            Some(time_us) => push(Some(time_us)),
            None if is_try => push(None),
            None => {
                let shown: String = text.chars().take(80).collect();
                let hint = format!("use try_{what} to get NULL instead");
                return Err(error_with_hint(
                    Code::InvalidCast,
                    format!("{what}: cannot parse '{shown}' in the expected format"),
                    &hint,
                ));
            }
        }
    }

    Ok(())
}

/// Wraps µs in the requested timestamp type.
fn times(values: PrimitiveArray<TimestampMicrosecondType>, wanted: &DataType) -> ArrayRef {
    match wanted {
        DataType::Timestamp(_, zone) => Arc::new(values.with_timezone_opt(zone.clone())),
        _ => Arc::new(values),
    }
}

fn to_timestamp(call: &Call<'_>, lenient: bool) -> Result<ArrayRef> {
    if call.text(0).is_err() {
        let values = call.column(0)?;
        if let Some(seconds) = values.as_primitive_opt::<Float64Type>() {
            let out = seconds.try_unary::<_, TimestampMicrosecondType, datafusion::common::DataFusionError>(|seconds| {
                let micros = (seconds * 1e6).round();
                if micros.abs() < 9.2e18 {
                    Ok(micros as i64)
                } else {
                    Err(error(Code::Overflow, format!("Unix time {seconds} is out of range for TIMESTAMP")))
                }
            })?;
            return Ok(times(out, call.return_type));
        }

        return Ok(values);
    }

    let mut out = TimestampMicrosecondArray::builder(call.rows);
    read_times(call, lenient, Leniency::Exact, "to_timestamp", |time| out.append_option(time))?;
    Ok(times(out.finish(), call.return_type))
}

fn flink_to_timestamp(call: &Call<'_>) -> Result<ArrayRef> {
    let texts = call.text(0)?;
    let pattern_texts = call.text(1)?;

    let mut patterns = Patterns::new(Pattern::either);
    let mut out = TimestampMicrosecondArray::builder(call.rows);
    for row in 0..call.rows {
        let Some((text, pattern)) = texts.get(row).map(str::trim).zip(pattern_texts.get(row)) else {
            out.append_null();
            continue;
        };
        let as_literal = || {
            let has_zone = text.matches('-').count() > 2 || text.contains(|c: char| c.is_alphabetic() || c == '+');
            if has_zone { None } else { read_time(padded_time(text).as_deref().unwrap_or(text), None) }
        };
        out.append_option(patterns.get(pattern)?.read_with(text, Leniency::LocalTime).or_else(as_literal));
    }

    Ok(Arc::new(out.finish()))
}

fn to_timestamp_ltz(call: &Call<'_>) -> Result<ArrayRef> {
    let mut out = TimestampMicrosecondArray::builder(call.rows);
    if is_text(&call.data_type(0)) {
        read_times(call, false, Leniency::Offsets, "to_timestamp_ltz", |time| out.append_option(time))?;
        return Ok(times(out.finish(), call.return_type));
    }

    // As in Flink, a float keeps its fraction down to milliseconds, and a DECIMAL loses it.
    let given = call.column(0)?;
    let floats = given.data_type().is_floating().then(|| cast(&given, &DataType::Float64)).transpose()?;
    let whole = cast_with_options(&given, &DataType::Int64, &CastOptions { safe: false, ..CastOptions::default() })?;
    let number = crate::call::Integer::Column(whole.as_primitive());
    let precision = if call.arity() == 2 { call.integer(1)? } else { crate::call::Integer::Constant(Some(3)) };

    // Many tables compute event time this way, so it gets a single branchless pass.
    if let (crate::call::Integer::Column(numbers), crate::call::Integer::Constant(Some(digits @ (0 | 3 | 6)))) =
        (number, precision)
        && floats.is_none()
    {
        let unit_us = 10_i64.pow(6 - digits as u32);
        let mut overflows = false;
        let micros = numbers.values().iter().map(|number| {
            let (micros, is_over) = number.overflowing_mul(unit_us);
            overflows |= is_over;
            micros
        });

        let micros: Vec<i64> = micros.collect();
        if !overflows {
            return Ok(times(TimestampMicrosecondArray::new(micros.into(), numbers.nulls().cloned()), call.return_type));
        }
    }

    for row in 0..call.rows {
        let (Some(number), Some(precision)) = (number.get(row), precision.get(row)) else {
            out.append_null();
            continue;
        };

        let unit_us = match precision {
            0 => SECOND_US,
            3 => 1_000,
            6 => 1,
            _ => {
                return Err(error_with_hint(
                    Code::InvalidArgument,
                    format!("to_timestamp_ltz: unsupported precision {precision}"),
                    "use 0 for seconds, 3 for milliseconds or 6 for microseconds",
                ));
            }
        };

        let micros = number
            .checked_mul(unit_us)
            .ok_or_else(|| error(Code::Overflow, format!("to_timestamp_ltz: {number} is out of range for TIMESTAMP_LTZ")))?;
        let float = floats.as_ref().filter(|_| precision == 0).map(|floats| floats.as_primitive::<Float64Type>().value(row));
        out.append_value(float.map_or(micros, |seconds| ((seconds * 1e3) as i64).saturating_mul(1_000)));
    }

    Ok(times(out.finish(), call.return_type))
}

fn to_date(call: &Call<'_>, lenient: bool) -> Result<ArrayRef> {
    let mut out = Date32Builder::with_capacity(call.rows);
    let mut is_out_of_range = false;
    read_times(call, lenient, Leniency::Exact, "to_date", |time| match time.map(|time| i32::try_from(days(time))) {
        Some(Ok(days)) => out.append_value(days),
        Some(Err(_)) => {
            is_out_of_range = true;
            out.append_null();
        }
        None => out.append_null(),
    })?;

    if is_out_of_range && !lenient {
        return Err(error(Code::Overflow, "to_date: date out of range"));
    }

    Ok(Arc::new(out.finish()))
}

fn unix_timestamp(call: &Call<'_>, lenient: bool) -> Result<ArrayRef> {
    if call.text(0).is_err() {
        let values = call.column(0)?;
        let values: &TimestampMicrosecondArray = values.as_primitive();
        return Ok(Arc::new(values.unary::<_, Int64Type>(|time| time.div_euclid(SECOND_US))));
    }

    let mut out = Int64Builder::with_capacity(call.rows);
    let leniency = if lenient { Leniency::Prefix } else { Leniency::Offsets };
    read_times(call, lenient, leniency, "unix_timestamp", |time| out.append_option(time.map(|time| time.div_euclid(SECOND_US))))?;
    Ok(Arc::new(out.finish()))
}

fn timestampdiff(call: &Call<'_>) -> Result<ArrayRef> {
    let unit = call.text(0)?;
    let (from, to) = (call.column(1)?, call.column(2)?);
    let from: &TimestampMicrosecondArray = from.as_primitive();
    let to: &TimestampMicrosecondArray = to.as_primitive();

    let mut out = Int64Builder::with_capacity(call.rows);
    for row in 0..call.rows {
        let Some(unit) = unit.get(row).filter(|_| from.is_valid(row) && to.is_valid(row)) else {
            out.append_null();
            continue;
        };

        let (from, to) = (from.value(row), to.value(row));
        let singular = unit.strip_suffix(['s', 'S']).unwrap_or(unit).to_ascii_uppercase();
        let fixed = |unit_us: i64| to.checked_sub(from).map(|between| between / unit_us);
        let (singular, is_flink) = singular.strip_prefix(FLINK_UNIT).map_or((singular.as_str(), false), |unit| (unit, true));
        let months = || months_between(from, to, is_flink);
        let value = match singular {
            "MICROSECOND" => fixed(1),
            "MILLISECOND" => fixed(1_000),
            "SECOND" => fixed(SECOND_US),
            "MINUTE" => fixed(MINUTE_US),
            "HOUR" => fixed(HOUR_US),
            "DAY" => fixed(DAY_US),
            "WEEK" => fixed(7 * DAY_US),
            "MONTH" => Some(months()),
            "QUARTER" => Some(months() / 3),
            "YEAR" => Some(months() / 12),
            _ => {
                return Err(error_with_hint(
                    Code::InvalidArgument,
                    format!("timestampdiff: unknown unit '{unit}'"),
                    "the units are SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER and YEAR",
                ));
            }
        };
        out.append_value(value.ok_or_else(|| error(Code::Overflow, "timestampdiff: the times are too far apart"))?);
    }

    Ok(Arc::new(out.finish()) as Arc<Int64Array>)
}

/// Before a unit of `timestampdiff`, it makes a month whole at the end of a shorter one, as in Flink.
pub const FLINK_UNIT: &str = "FLINK ";

/// Whole months from one time to another; negative if `to` is earlier.
fn months_between(from: i64, to: i64, is_flink: bool) -> i64 {
    if to < from {
        return -months_between(to, from, is_flink);
    }

    let place = |time: i64| {
        let (year, month, day) = civil(days(time));
        (year * 12 + month, (day - 1) * DAY_US + time.rem_euclid(DAY_US))
    };
    let (from_month, from_rest) = place(from);
    let (to_month, to_rest) = place(to);
    let months = to_month - from_month;
    months - i64::from(if is_flink { add_months(from, months).is_none_or(|moved| to < moved) } else { to_rest < from_rest })
}
