//! Intervals that are built field by field, as in PostgreSQL: `age` and `make_interval`.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, IntervalMonthDayNanoArray};
use arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNano, TimestampMicrosecondType};
use datafusion::common::Result;

use super::pattern::{DAY_US, civil, month_length};
use crate::call::{Call, Function, INTERNAL, as_time, error, is_integer};
use crate::error::Code;
use crate::properties::{Properties, ZoneUse};
use crate::rows::{INTEGER, Row};
use crate::time::interval_text::SPAN;
use crate::time::{HOUR_US, MINUTE_US};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "age",
        aliases: &[],
        family: "time",
        signature: "age([later, ] earlier)",
        doc: "The time from `earlier` to `later` (default: current_date) as an INTERVAL of years, months, days and a time.",
        properties: Properties::PLAIN.in_zone(ZoneUse::Fields),
        types: |types| match types {
            [later, earlier] => Some((vec![as_time(later)?, as_time(earlier)?], SPAN)),
            _ => None,
        },
        eval: ages,
    },
    Function {
        name: "interval_of_fields",
        aliases: &[],
        family: INTERNAL,
        signature: "make_interval(years, months, weeks, days, hours, mins, secs), with integers for all but secs",
        doc: "make_interval with all its arguments.",
        properties: Properties::PLAIN,
        types: |types| match types {
            [whole @ .., seconds] if whole.len() == 6 && whole.iter().all(is_integer) => {
                let wanted = [vec![INTEGER; 6], vec![DataType::Float64]].concat();
                (seconds.is_numeric() || seconds.is_null()).then_some((wanted, SPAN))
            }
            _ => None,
        },
        eval: |call| {
            let seconds = call.column(6)?;
            let seconds = seconds.as_primitive::<Float64Type>();
            intervals(call, &|row| of_fields(row, seconds.value(row.index)))
        },
    },
];

/// `span` returns `None` if it is out of range.
fn intervals(call: &Call<'_>, span: &dyn Fn(Row<'_>) -> Option<IntervalMonthDayNano>) -> Result<ArrayRef> {
    let mut out = IntervalMonthDayNanoArray::builder(call.rows);
    call.each_row(&mut |row| {
        let found = row.map(|row| span(row).ok_or_else(|| error(Code::Overflow, "interval out of range")));
        out.append_option(found.transpose()?);
        Ok(())
    })?;
    Ok(Arc::new(out.finish()))
}

fn ages(call: &Call<'_>) -> Result<ArrayRef> {
    let later = call.column(0)?;
    let later = later.as_primitive::<TimestampMicrosecondType>();
    let earlier = call.column(1)?;
    let earlier = earlier.as_primitive::<TimestampMicrosecondType>();
    intervals(call, &|row| age(later.value(row.index), earlier.value(row.index)))
}

/// Subtracts field by field. A month that is borrowed has the length of the earlier time's month.
fn age(later_us: i64, earlier_us: i64) -> Option<IntervalMonthDayNano> {
    if later_us < earlier_us {
        return age(earlier_us, later_us)?.checked_neg();
    }

    let (year, month, day) = civil(later_us.div_euclid(DAY_US));
    let (first_year, first_month, first_day) = civil(earlier_us.div_euclid(DAY_US));
    let mut months = (year - first_year) * 12 + month - first_month;
    let mut days = day - first_day;
    let mut time_us = later_us.rem_euclid(DAY_US) - earlier_us.rem_euclid(DAY_US);

    if time_us < 0 {
        time_us += DAY_US;
        days -= 1;
    }
    if days < 0 {
        days += month_length(first_year, first_month);
        months -= 1;
    }

    Some(IntervalMonthDayNano::new(months.try_into().ok()?, days.try_into().ok()?, time_us * 1000))
}

fn of_fields(row: Row<'_>, seconds: f64) -> Option<IntervalMonthDayNano> {
    let field = |at: usize| i128::from(row.integer(at));
    let months = field(0) * 12 + field(1);
    let days = field(2) * 7 + field(3);

    let seconds_us = Some((seconds * 1e6).round_ties_even()).filter(|us| us.abs() < i64::MAX as f64)?;
    let time_us = field(4) * i128::from(HOUR_US) + field(5) * i128::from(MINUTE_US) + seconds_us as i128;
    Some(IntervalMonthDayNano::new(months.try_into().ok()?, days.try_into().ok()?, (time_us * 1000).try_into().ok()?))
}
