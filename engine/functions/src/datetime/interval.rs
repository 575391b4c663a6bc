//! Intervals with PostgreSQL's semantics: compared by their length, in which a month has 30 days and a day 24 hours; multiplied
//! and divided by numbers; written as `1 year 2 mons 3 days 04:05:06`.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DurationMicrosecondArray, Int64Array, IntervalMonthDayNanoArray};
use arrow::datatypes::{
    DataType, DurationMicrosecondType, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
};
use datafusion::common::Result;

use super::pattern::DAY_US;
use crate::call::{Call, Function, error};
use crate::error::Code;
use crate::properties::Properties;
use crate::time::interval_text::{DURATION, SPAN, texts};

/// The name of the function by which intervals are compared.
pub const INTERVAL_LENGTH: &str = "interval_length";
/// The name of the function that normalizes intervals so that they compare by length.
pub const JUSTIFY_INTERVAL: &str = "justify_interval";
/// The name of the function that formats intervals.
pub const INTERVAL_TEXT: &str = "interval_text";
/// The function that implements `interval * number`.
pub const INTERVAL_TIMES: &str = "interval_times";
/// The function that implements `interval / number`.
pub const INTERVAL_DIVIDED: &str = "interval_divided";

/// The coerced type of an interval. A duration (the difference of two times) stays a duration.
fn as_interval(kind: &DataType) -> Option<DataType> {
    match kind {
        DataType::Interval(_) | DataType::Null => Some(SPAN),
        DataType::Duration(_) => Some(DURATION),
        _ => None,
    }
}

fn interval_and_number(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    match types {
        [interval, number] if number.is_numeric() || *number == DataType::Null => {
            let interval = as_interval(interval)?;
            Some((vec![interval.clone(), DataType::Float64], interval))
        }
        _ => None,
    }
}

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: INTERVAL_LENGTH,
        aliases: &[],
        family: "time",
        signature: "interval_length(interval)",
        doc: "The length of an interval in microseconds, as used in comparisons: a month counts as 30 days, a day as 24 hours.",
        properties: Properties::PLAIN,
        types: |types| match types {
            [interval] => Some((vec![as_interval(interval)?], DataType::Int64)),
            _ => None,
        },
        eval: interval_length,
    },
    Function {
        name: JUSTIFY_INTERVAL,
        aliases: &[],
        family: "time",
        signature: "justify_interval(interval)",
        doc: "Converts 24 hours to a day and 30 days to a month: 25 hours become 1 day 01:00:00.",
        properties: Properties::PLAIN,
        types: |types| match types {
            [interval] => as_interval(interval).map(|kind| (vec![kind.clone()], kind)),
            _ => None,
        },
        eval: justified,
    },
    Function {
        name: INTERVAL_TEXT,
        aliases: &[],
        family: "time",
        signature: "interval_text(interval)",
        doc: "An interval as text: '1 year 2 mons 3 days 04:05:06'. The same as CAST(interval AS STRING).",
        properties: Properties::PLAIN,
        types: |types| match types {
            [interval] => Some((vec![as_interval(interval)?], DataType::Utf8View)),
            _ => None,
        },
        eval: |call| texts(&call.column(0)?),
    },
    Function {
        name: INTERVAL_TIMES,
        aliases: &[],
        family: "time",
        signature: "interval_times(interval, number)",
        doc: "The same as interval * number: INTERVAL '1' DAY * n.",
        properties: Properties::PLAIN,
        types: interval_and_number,
        eval: |call| scaled(call, |value, factor| value * factor),
    },
    Function {
        name: INTERVAL_DIVIDED,
        aliases: &[],
        family: "time",
        signature: "interval_divided(interval, number)",
        doc: "The same as interval / number.",
        properties: Properties::BY_SECOND_ARGUMENT,
        types: interval_and_number,
        eval: |call| {
            let numbers = call.column(1)?;
            if numbers.as_primitive::<Float64Type>().iter().flatten().any(|number| number == 0.0) {
                return Err(error(Code::DivisionByZero, "division by zero"));
            }
            scaled(call, |value, factor| value / factor)
        },
    },
];

fn length_us(span: IntervalMonthDayNano) -> i64 {
    let days = i64::from(span.months) * 30 + i64::from(span.days);
    // Saturates at 292 000 years.
    days.saturating_mul(DAY_US).saturating_add(span.nanoseconds / 1000)
}

fn interval_length(call: &Call<'_>) -> Result<ArrayRef> {
    let spans = call.column(0)?;
    let lengths: Int64Array = match spans.as_primitive_opt::<DurationMicrosecondType>() {
        Some(durations) => durations.reinterpret_cast::<Int64Type>(),
        None => spans.as_primitive::<IntervalMonthDayNanoType>().unary(length_us),
    };
    Ok(Arc::new(lengths))
}

/// The canonical form of all intervals of this length: months, days below 30 and time below 24 hours, all with the same sign.
fn justify(span: IntervalMonthDayNano) -> Option<IntervalMonthDayNano> {
    const DAY_NS: i64 = DAY_US * 1000;

    let mut days = i64::from(span.months) * 30 + i64::from(span.days) + span.nanoseconds / DAY_NS;
    let mut time = span.nanoseconds % DAY_NS;
    if days > 0 && time < 0 {
        days -= 1;
        time += DAY_NS;
    } else if days < 0 && time > 0 {
        days += 1;
        time -= DAY_NS;
    }

    Some(IntervalMonthDayNano::new(i32::try_from(days / 30).ok()?, (days % 30) as i32, time))
}

fn justified(call: &Call<'_>) -> Result<ArrayRef> {
    let spans = call.column(0)?;
    let Some(intervals) = spans.as_primitive_opt::<IntervalMonthDayNanoType>() else {
        return Ok(spans); // The difference of two times has one form.
    };

    let mut out = IntervalMonthDayNanoArray::builder(call.rows);
    for span in intervals {
        let out_of_range = || error(Code::Overflow, "interval out of range");
        out.append_option(span.map(|span| justify(span).ok_or_else(out_of_range)).transpose()?);
    }

    Ok(Arc::new(out.finish()))
}

/// Scales an interval. Fractional months carry into days, and fractional days into time.
fn scale(span: IntervalMonthDayNano, by: impl Fn(f64) -> f64) -> Option<IntervalMonthDayNano> {
    const ROOM: f64 = 9.2e18;

    let whole = |value: f64| (value.abs() <= f64::from(i32::MAX)).then_some(value as i32);
    // Round away floating-point noise.
    let clean = |value: f64| (value * 1e6).round() / 1e6;
    let months = by(f64::from(span.months));
    let days_of_months = clean(months.fract() * 30.0);

    let days = by(f64::from(span.days));
    let rest_days = days.fract() + days_of_months.fract();
    let time_us = (by((span.nanoseconds / 1000) as f64) + rest_days * DAY_US as f64).round();
    let months = whole(months.trunc())?;
    let days = whole(days.trunc() + days_of_months.trunc())?;
    (time_us.abs() * 1000.0 < ROOM).then(|| IntervalMonthDayNano::new(months, days, time_us as i64 * 1000))
}

fn scaled(call: &Call<'_>, by: fn(f64, f64) -> f64) -> Result<ArrayRef> {
    let spans = call.column(0)?;
    let numbers = call.column(1)?;
    let numbers = numbers.as_primitive::<Float64Type>();
    let out_of_range = || error(Code::Overflow, "interval out of range");
    if let Some(durations) = spans.as_primitive_opt::<DurationMicrosecondType>() {
        let mut out = DurationMicrosecondArray::builder(call.rows);
        for row in 0..call.rows {
            if durations.is_null(row) || numbers.is_null(row) {
                out.append_null();
                continue;
            }
            let value = by(durations.value(row) as f64, numbers.value(row)).round();
            if value.is_nan() || value.abs() >= 9.2e18 {
                return Err(out_of_range());
            }
            out.append_value(value as i64);
        }

        return Ok(Arc::new(out.finish()));
    }

    let spans = spans.as_primitive::<IntervalMonthDayNanoType>();
    let mut out = IntervalMonthDayNanoArray::builder(call.rows);
    for row in 0..call.rows {
        if spans.is_null(row) || numbers.is_null(row) {
            out.append_null();
            continue;
        }
        out.append_value(scale(spans.value(row), |value| by(value, numbers.value(row))).ok_or_else(out_of_range)?);
    }

    Ok(Arc::new(out.finish()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::time::{HOUR_US, MINUTE_US};

    #[test]
    fn equal_lengths_have_one_justified_form() {
        let hours = |hours: i64| hours * HOUR_US * 1000;
        for (given, expected) in [
            ((0, 0, hours(25)), (0, 1, hours(1))),
            ((0, 1, hours(1)), (0, 1, hours(1))),
            ((0, 35, 0), (1, 5, 0)),
            ((1, 0, hours(-1)), (0, 29, hours(23))),
            ((0, -1, hours(1)), (0, 0, hours(-23))),
            ((-1, 29, hours(-25)), (0, -2, hours(-1))),
        ] {
            let span = |(months, days, time)| IntervalMonthDayNano::new(months, days, time);
            assert_eq!(justify(span(given)), Some(span(expected)), "{given:?}");
            assert_eq!(length_us(span(given)), length_us(span(expected)), "{given:?}");
        }

        assert_eq!(justify(IntervalMonthDayNano::new(i32::MAX, i32::MAX, 0)), None);
    }

    #[test]
    fn parts_of_months_and_days_are_days_and_time() {
        let span = IntervalMonthDayNano::new;
        for (from, factor, expected) in [
            (span(0, 1, 0), 1.5, span(0, 1, 12 * HOUR_US * 1000)),
            (span(1, 0, 0), 0.5, span(0, 15, 0)),
            (span(1, 0, 0), 0.1, span(0, 3, 0)),
            (span(1, 1, 0), -2.0, span(-2, -2, 0)),
            (span(0, 0, HOUR_US * 1000), 3.0, span(0, 0, 3 * HOUR_US * 1000)),
        ] {
            assert_eq!(scale(from, |value| value * factor), Some(expected), "{from:?} * {factor}");
        }

        assert_eq!(scale(span(0, 0, HOUR_US * 1000), |value| value / 3.0), Some(span(0, 0, 20 * MINUTE_US * 1000)));
        let seventh = scale(span(0, 1, HOUR_US * 1000), |value| value / 7.0);
        assert_eq!(seventh, Some(span(0, 0, 12_857_142_857_000)));
        assert_eq!(scale(span(i32::MAX, 0, 0), |value| value * 2.0), None);
        assert_eq!(scale(span(1, 0, 0), |value| value * f64::NAN), None);
    }
}
