//! `time + interval` and `time - interval` in a time zone, as in PostgreSQL: calendar months are applied first, then calendar
//! days, then the rest as elapsed time.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, TimestampMicrosecondType};
use datafusion::common::Result;

use super::pattern::{DAY_US, civil, days_from_civil, month_length};
use super::zone::Zones;
use crate::call::{Call, Function, as_time, error, is_text};
use crate::error::Code;
use crate::properties::{Properties, ZoneUse};
use crate::time::ZoneClock;

/// The function that implements `time + interval` when the time zone matters.
pub const DATE_ADD: &str = "date_add";
/// Likewise for `time - interval`.
pub const DATE_SUBTRACT: &str = "date_subtract";

macro_rules! moved {
    ($name:expr, $signature:literal, $doc:literal, $sign:literal) => {
        Function {
            name: $name,
            aliases: &[],
            family: "time",
            signature: $signature,
            doc: $doc,
            properties: Properties::PLAIN.in_zone(ZoneUse::Moves(0)),
            types,
            eval: |call| moved(call, $sign),
        }
    };
}

pub(crate) const FUNCTIONS: &[Function] = &[
    moved!(
        DATE_ADD,
        "date_add(time, interval [, zone])",
        "The same as time + interval. Months and days are added to a TIMESTAMP_LTZ in `zone` (default: the session \
             time zone).",
        1
    ),
    moved!(DATE_SUBTRACT, "date_subtract(time, interval [, zone])", "The same as time - interval; see date_add.", -1),
];

fn types(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let interval = DataType::Interval(IntervalUnit::MonthDayNano);
    match types {
        [time, span, zone @ ..]
            if (matches!(span, DataType::Interval(_)) || is_text(span)) && zone.len() <= 1 && zone.iter().all(is_text) =>
        {
            let time = as_time(time)?;
            let mut args = vec![time.clone(), interval];
            args.extend(zone.iter().map(|_| DataType::Utf8View));
            Some((args, time))
        }
        _ => None,
    }
}

/// Adds `months` to `clock_us`, clamping the day to the end of the month. `None` if out of range.
pub(crate) fn add_months(clock_us: i64, months: i64) -> Option<i64> {
    let (year, month, day) = civil(clock_us.div_euclid(DAY_US));
    let months = (year * 12 + month - 1).checked_add(months)?;
    let year = months.div_euclid(12);
    let month = months.rem_euclid(12) + 1;
    days_from_civil(year, month, day.min(month_length(year, month))).checked_mul(DAY_US)?.checked_add(clock_us.rem_euclid(DAY_US))
}

/// Adds `sign` times `span` to `instant_us` in the zone of `clock`. `None` if out of range.
fn add(instant_us: i64, span: IntervalMonthDayNano, sign: i64, clock: &mut ZoneClock) -> Option<i64> {
    let mut instant_us = instant_us;
    if span.months != 0 {
        let moved_us = add_months(clock.clock_us(instant_us)?, sign * i64::from(span.months))?;
        instant_us = clock.last_instant_us(moved_us)?;
    }

    if span.days != 0 {
        let moved_us = clock.clock_us(instant_us)?.checked_add(sign * i64::from(span.days) * DAY_US)?;
        instant_us = clock.last_instant_us(moved_us)?;
    }

    instant_us.checked_add(sign * (span.nanoseconds / 1000))
}

fn moved(call: &Call<'_>, sign: i64) -> Result<ArrayRef> {
    let times = call.column(0)?;
    let times = times.as_primitive::<TimestampMicrosecondType>();
    let spans = call.column(1)?;
    let spans = spans.as_primitive::<IntervalMonthDayNanoType>();
    let names = if call.arity() == 3 { Some(call.text(2)?) } else { None };

    let mut zones = Zones::default();
    let mut out = TimestampMicrosecondArray::builder(call.rows);
    for row in 0..call.rows {
        let name = names.map_or(Some("UTC"), |names| names.get(row));
        let Some(name) = name.filter(|_| times.is_valid(row) && spans.is_valid(row)) else {
            out.append_null();
            continue;
        };
        let moved = add(times.value(row), spans.value(row), sign, zones.get(name)?);
        out.append_value(moved.ok_or_else(|| {
            error(Code::Overflow, "the result of adding or subtracting an interval is out of range for TIMESTAMP")
        })?);
    }

    Ok(Arc::new(out.finish().with_data_type(call.return_type.clone())))
}
