//! Rounds times to a unit: `date_trunc` as in PostgreSQL, `FLOOR(time TO unit)` and `CEIL(time TO unit)` as in Flink, whose weeks
//! begin on Sunday.
//!
//! An instant is truncated in local time and stays an instant. Units up to an hour subtract elapsed time, so an hour repeated by
//! a clock change counts as two hours. The start of a longer unit is resolved in the time zone.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Date32Array, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Date32Type, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType};
use datafusion::common::{DataFusionError, Result};

use super::pattern::{DAY_US, HOUR_US, MINUTE_US, SECOND_US, civil, days_from_civil, weekday};
use super::unit::{Unit, no_unit};
use super::zone::Zones;
use crate::call::{Call, Function, Text, as_time, error, is_text};
use crate::error::Code;
use crate::properties::{Properties, ZoneUse};
use crate::time::ZoneClock;

const SUNDAY: i64 = 0;
const MONDAY: i64 = 1;

/// The signature `(unit, time [, zone])`.
fn unit_time_and_zone(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let (unit, time, zone) = match types {
        [unit, time] => (unit, time, None),
        [unit, time @ DataType::Timestamp(..), zone] if is_text(zone) => (unit, time, Some(DataType::Utf8View)),
        _ => return None,
    };

    if !is_text(unit) {
        return None;
    }

    let time = match time {
        DataType::Time64(_) | DataType::Time32(_) => DataType::Time64(TimeUnit::Microsecond),
        _ => as_time(time)?,
    };
    let args = [Some(DataType::Utf8View), Some(time.clone()), zone].into_iter().flatten().collect();
    Some((args, time))
}

macro_rules! round {
    ($name:literal, $signature:literal, $doc:literal, $up:literal) => {
        Function {
            name: $name,
            aliases: &[],
            family: "time",
            signature: $signature,
            doc: $doc,
            properties: Properties::PLAIN.in_zone(ZoneUse::Moves(1)),
            types: |types| match types {
                [unit, DataType::Date32] if is_text(unit) => Some((vec![DataType::Utf8View, DataType::Date32], DataType::Date32)),
                [_, DataType::Timestamp(..) | DataType::Time64(_) | DataType::Null, ..] => unit_time_and_zone(types),
                _ => None,
            },
            eval: |call| round(call, $name, SUNDAY, $up),
        }
    };
}

pub(crate) const FUNCTIONS: &[Function] = &[
    round!(
        "floor_time",
        "FLOOR(time TO unit)",
        "Rounds a time down to a SECOND, MINUTE, HOUR, DAY, WEEK (from Sunday), MONTH, QUARTER, YEAR, DECADE, \
             CENTURY or MILLENNIUM.",
        false
    ),
    round!("ceil_time", "CEIL(time TO unit)", "Rounds a time up to a unit; see FLOOR(time TO unit).", true),
    Function {
        name: "date_trunc",
        aliases: &["datetrunc"],
        family: "time",
        signature: "date_trunc(unit, time [, zone])",
        doc: "Truncates a time to a 'second', 'minute', 'hour', 'day', 'week' (from Monday), 'month', 'quarter', 'year', \
             'decade', 'century' or 'millennium'. A TIMESTAMP_LTZ is truncated in `zone` (default: the session time \
             zone).",
        properties: Properties::PLAIN.in_zone(ZoneUse::Moves(1)),
        types: unit_time_and_zone,
        eval: |call| round(call, "date_trunc", MONDAY, false),
    },
];

/// The spacing of boundaries.
#[derive(Clone, Copy, Debug, PartialEq)]
enum RoundingStep {
    /// A fixed number of µs from a start.
    Fixed { step_us: i64, start_us: i64 },
    /// A number of months, counted from January of year 0.
    Months { step: i64, start: i64 },
}

impl RoundingStep {
    /// Weeks begin on `first_weekday`.
    fn of(unit: Unit, first_weekday: i64) -> Self {
        let fixed = |step_us| Self::Fixed { step_us, start_us: 0 };
        let months = |step| Self::Months { step, start: 0 };
        match unit {
            Unit::Nanosecond | Unit::Microsecond => fixed(1),
            Unit::Millisecond => fixed(1000),
            Unit::Second => fixed(SECOND_US),
            Unit::Minute => fixed(MINUTE_US),
            Unit::Hour => fixed(HOUR_US),
            Unit::Day => fixed(DAY_US),
            // 1970 began on a Thursday.
            Unit::Week => Self::Fixed { step_us: 7 * DAY_US, start_us: (first_weekday - weekday(0)) * DAY_US },
            Unit::Month => months(1),
            Unit::Quarter => months(3),
            Unit::Year => months(12),
            Unit::Decade => months(120),
            Unit::Century => Self::Months { step: 1200, start: 12 },
            Unit::Millennium => Self::Months { step: 12_000, start: 12 },
        }
    }

    /// Whether truncation subtracts elapsed time, which is the same in every zone.
    fn is_of_time(self) -> bool {
        matches!(self, Self::Fixed { step_us, .. } if step_us <= HOUR_US)
    }

    /// The nearest boundary at or before `time_us`, or at or after it if `up`. `None` if out of range.
    fn round(self, time_us: i64, up: bool) -> Option<i64> {
        match self {
            Self::Fixed { step_us, start_us } => {
                let rest = time_us.checked_sub(start_us)?.rem_euclid(step_us);
                let floor = time_us.checked_sub(rest)?;
                if up && rest != 0 { floor.checked_add(step_us) } else { Some(floor) }
            }
            Self::Months { step, start } => {
                let (year, month, _) = civil(time_us.div_euclid(DAY_US));
                let index = (year * 12 + month - 1 - start).div_euclid(step);
                let boundary = |index: i64| {
                    let months = index * step + start;
                    days_from_civil(months.div_euclid(12), months.rem_euclid(12) + 1, 1).checked_mul(DAY_US)
                };
                let floor = boundary(index)?;
                if up && floor != time_us { boundary(index + 1) } else { Some(floor) }
            }
        }
    }

    /// Like `round`, for an instant in a time zone.
    fn round_instant(self, instant_us: i64, up: bool, clock: &mut ZoneClock) -> Option<i64> {
        let shown_us = clock.clock_us(instant_us)?;
        let rounded_us = self.round(shown_us, up)?;
        if self.is_of_time() { instant_us.checked_add(rounded_us - shown_us) } else { clock.last_instant_us(rounded_us) }
    }
}

fn out_of_range() -> DataFusionError {
    error(Code::Overflow, "the rounded time is out of range for TIMESTAMP")
}

/// The unit in use, which seldom changes between rows.
struct Steps<'u> {
    function: &'static str,
    first_weekday: i64,
    last: Option<(&'u str, RoundingStep)>,
}

impl<'u> Steps<'u> {
    fn get(&mut self, text: &'u str) -> Result<RoundingStep> {
        if let Some((known, step)) = self.last
            && known == text
        {
            return Ok(step);
        }

        let unit = Unit::parse(text).ok_or_else(|| no_unit(self.function, text))?;
        let step = RoundingStep::of(unit, self.first_weekday);
        self.last = Some((text, step));
        Ok(step)
    }
}

fn round(call: &Call<'_>, function: &'static str, first_weekday: i64, up: bool) -> Result<ArrayRef> {
    let units = call.text(0)?;
    let times = call.column(1)?;
    let mut steps = Steps { function, first_weekday, last: None };
    if let Some(dates) = times.as_primitive_opt::<Date32Type>() {
        let mut out = Date32Array::builder(call.rows);
        for row in 0..call.rows {
            let Some(unit) = units.get(row).filter(|_| dates.is_valid(row)) else {
                out.append_null();
                continue;
            };
            let rounded = steps.get(unit)?.round(i64::from(dates.value(row)) * DAY_US, up).ok_or_else(out_of_range)?;
            out.append_value(i32::try_from(rounded.div_euclid(DAY_US)).map_err(|_| out_of_range())?);
        }
        return Ok(Arc::new(out.finish()));
    }

    if let Some(times) = times.as_primitive_opt::<Time64MicrosecondType>() {
        let Text::Constant(Some(unit)) = units else {
            return Err(error(Code::InvalidArgument, format!("{function}: the unit for a TIME must be a string literal")));
        };

        let step = steps.get(unit)?;
        if !step.is_of_time() {
            return Err(error(Code::InvalidArgument, format!("{function}: unit {unit} is not supported for TIME")));
        }

        let cut = times.try_unary::<_, Time64MicrosecondType, DataFusionError>(|time| {
            step.round(time, up).map(|rounded| if up { rounded % DAY_US } else { rounded }).ok_or_else(out_of_range)
        })?;
        return Ok(Arc::new(cut));
    }

    let times = times.as_primitive::<TimestampMicrosecondType>();
    let names = if call.arity() == 3 { Some(call.text(2)?) } else { None };
    let mut zones = Zones::default();

    // Nearly always the unit is the same for all rows.
    if let (Text::Constant(Some(unit)), None) = (units, names) {
        let step = steps.get(unit)?;
        let cut = times
            .try_unary::<_, TimestampMicrosecondType, DataFusionError>(|time| step.round(time, up).ok_or_else(out_of_range))?;
        return Ok(Arc::new(cut.with_data_type(call.return_type.clone())));
    }

    let mut out = TimestampMicrosecondArray::builder(call.rows);
    for row in 0..call.rows {
        let zone = names.map_or(Some(""), |names| names.get(row));
        let (Some(unit), Some(zone), true) = (units.get(row), zone, times.is_valid(row)) else {
            out.append_null();
            continue;
        };
        let step = steps.get(unit)?;
        let time = times.value(row);
        let rounded = if names.is_some() { step.round_instant(time, up, zones.get(zone)?) } else { step.round(time, up) };
        out.append_value(rounded.ok_or_else(out_of_range)?);
    }

    Ok(Arc::new(out.finish().with_data_type(call.return_type.clone())))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use chrono::{DateTime, Datelike};
    use proptest::prelude::*;

    use super::*;

    fn us(text: &str) -> i64 {
        text.parse::<DateTime<chrono::Utc>>().unwrap().timestamp_micros()
    }

    #[test]
    fn each_unit_has_its_start_and_its_next() {
        let time = us("2020-02-29T20:01:02.123456Z");
        for (unit, floor, ceil) in [
            ("MILLISECOND", "2020-02-29T20:01:02.123Z", "2020-02-29T20:01:02.124Z"),
            ("SECOND", "2020-02-29T20:01:02Z", "2020-02-29T20:01:03Z"),
            ("MINUTE", "2020-02-29T20:01:00Z", "2020-02-29T20:02:00Z"),
            ("HOUR", "2020-02-29T20:00:00Z", "2020-02-29T21:00:00Z"),
            ("DAY", "2020-02-29T00:00:00Z", "2020-03-01T00:00:00Z"),
            ("WEEK", "2020-02-23T00:00:00Z", "2020-03-01T00:00:00Z"),
            ("MONTH", "2020-02-01T00:00:00Z", "2020-03-01T00:00:00Z"),
            ("QUARTER", "2020-01-01T00:00:00Z", "2020-04-01T00:00:00Z"),
            ("YEAR", "2020-01-01T00:00:00Z", "2021-01-01T00:00:00Z"),
            ("DECADE", "2020-01-01T00:00:00Z", "2030-01-01T00:00:00Z"),
            ("CENTURY", "2001-01-01T00:00:00Z", "2101-01-01T00:00:00Z"),
            ("millennium", "2001-01-01T00:00:00Z", "3001-01-01T00:00:00Z"),
        ] {
            let parsed = RoundingStep::of(Unit::parse(unit).unwrap(), SUNDAY);
            assert_eq!(parsed.round(time, false), Some(us(floor)), "{unit}");
            assert_eq!(parsed.round(time, true), Some(us(ceil)), "{unit}");
            assert_eq!(parsed.round(us(floor), true), Some(us(floor)), "{unit}");
        }

        assert_eq!(RoundingStep::of(Unit::Year, SUNDAY).round(-1, false), Some(us("1969-01-01T00:00:00Z")));
        assert_eq!(RoundingStep::of(Unit::Second, SUNDAY).round(i64::MIN, false), None);
        assert_eq!(Unit::parse("FORTNIGHT"), None);
    }

    proptest! {
        #[test]
        fn a_time_lies_between_its_boundaries(seconds in -60_000_000_000i64..200_000_000_000, micros in 0i64..SECOND_US) {
            let time = seconds * SECOND_US + micros;
            for unit in ["SECOND", "HOUR", "DAY", "WEEK", "MONTH", "QUARTER", "YEAR", "DECADE", "CENTURY", "MILLENNIUM"] {
                let parsed = RoundingStep::of(Unit::parse(unit).unwrap(), SUNDAY);
                let floor = parsed.round(time, false).unwrap();
                let ceil = parsed.round(time, true).unwrap();
                prop_assert!(floor <= time && time <= ceil, "{}", unit);
                prop_assert_eq!(floor == ceil, floor == time, "{}", unit);
                prop_assert_eq!(parsed.round(floor, false), Some(floor));

                if unit == "MONTH" {
                    let date = DateTime::from_timestamp_micros(time).unwrap();
                    let start = DateTime::from_timestamp_micros(floor).unwrap();
                    prop_assert_eq!((date.year(), date.month(), 1), (start.year(), start.month(), start.day()));
                }
            }
        }
    }
}
