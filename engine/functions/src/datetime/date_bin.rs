//! `date_bin`: truncates times to bins of any width. If the origin is an instant, bins of instants are measured in elapsed time,
//! as in PostgreSQL. If it is a local time, they are measured in local time, with calendar days. The default origin is midnight
//! of 1970-01-01 in the session time zone.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Time64MicrosecondArray, TimestampMicrosecondArray};
use arrow::datatypes::{
    DataType, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, Time64MicrosecondType, TimeUnit,
    TimestampMicrosecondType,
};
use datafusion::common::{DataFusionError, Result};

use super::add::add_months;
use super::pattern::{DAY_US, HOUR_US, civil};
use super::zone::Zones;
use crate::call::{Call, Function, as_time, error, error_with_hint, is_text};
use crate::error::Code;
use crate::properties::{Properties, ZoneUse};
use crate::time::ZoneClock;

pub(crate) const FUNCTIONS: &[Function] = &[Function {
    name: "date_bin",
    aliases: &[],
    family: "time",
    signature: "date_bin(interval, time [, origin [, zone]])",
    doc: "The start of the bin that contains a time. Bins have the length of the interval and are aligned to the origin \
         (default: 1970-01-01 00:00 in the session time zone).",
    properties: Properties::PLAIN.in_zone(ZoneUse::Moves(1)),
    types,
    eval: date_bin,
}];

fn types(types: &[DataType]) -> Option<(Vec<DataType>, DataType)> {
    let [stride, time, rest @ ..] = types else { return None };
    if !matches!(stride, DataType::Interval(_)) && !is_text(stride) {
        return None;
    }

    let interval = DataType::Interval(IntervalUnit::MonthDayNano);
    let time = match time {
        DataType::Time32(_) | DataType::Time64(_) => DataType::Time64(TimeUnit::Microsecond),
        other => as_time(other)?,
    };

    let mut args = vec![interval, time.clone()];
    match rest {
        [] => {}
        [origin] if as_time(origin).is_some() || matches!(origin, DataType::Time32(_) | DataType::Time64(_)) => {
            args.push(time.clone())
        }
        [origin @ DataType::Timestamp(..), zone] if is_text(zone) => args.extend([as_time(origin)?, DataType::Utf8View]),
        _ => return None,
    }

    Some((args, time))
}

fn out_of_range() -> DataFusionError {
    error(Code::Overflow, "date_bin: the result is out of range for TIMESTAMP")
}

/// The bin width.
#[derive(Clone, Copy)]
enum Stride {
    Months(i64),
    Micros(i64),
}

impl Stride {
    fn read(span: IntervalMonthDayNano) -> Result<Self> {
        let wrong = |what: &str| {
            error_with_hint(Code::InvalidArgument, format!("date_bin: {what}"), "for example, INTERVAL '15 minutes'")
        };
        let micros = i64::from(span.days) * DAY_US + span.nanoseconds / 1000;
        if span.months != 0 {
            if micros != 0 {
                return Err(wrong("the interval cannot mix months with smaller units"));
            }
            return if span.months > 0 {
                Ok(Self::Months(span.months.into()))
            } else {
                Err(wrong("the interval must be greater than zero"))
            };
        }

        if micros > 0 { Ok(Self::Micros(micros)) } else { Err(wrong("the interval must be greater than zero")) }
    }

    /// The start of the bin of `time_us`, counted from `origin_us`.
    fn cut(self, time_us: i64, origin_us: i64) -> Option<i64> {
        match self {
            Self::Micros(stride_us) => time_us.checked_sub(time_us.checked_sub(origin_us)?.rem_euclid(stride_us)),
            Self::Months(stride) => {
                let months = |us: i64| {
                    let (year, month, _) = civil(us.div_euclid(DAY_US));
                    year * 12 + month
                };
                let whole = (months(time_us) - months(origin_us)).div_euclid(stride) * stride;
                let start = add_months(origin_us, whole)?;
                if start <= time_us { Some(start) } else { add_months(origin_us, whole - stride) }
            }
        }
    }

    /// The start of an instant's bin, counted in local time from the local time `origin_us`.
    fn cut_on(self, instant_us: i64, origin_us: i64, clock: &mut ZoneClock) -> Option<i64> {
        let shown_us = clock.clock_us(instant_us)?;
        let start_us = self.cut(shown_us, origin_us)?;
        match self {
            Self::Micros(stride_us) if stride_us <= HOUR_US => instant_us.checked_add(start_us - shown_us),
            // Pick the earliest instant, since a bin must start before its contents.
            _ => clock.instant_us(start_us),
        }
    }

    /// The start of an instant's bin, where the origin is an instant too.
    fn cut_from(self, instant_us: i64, origin_us: i64, clock: &mut ZoneClock) -> Option<i64> {
        match self {
            Self::Micros(_) => self.cut(instant_us, origin_us),
            Self::Months(_) => {
                let start_us = self.cut(clock.clock_us(instant_us)?, clock.clock_us(origin_us)?)?;
                clock.last_instant_us(start_us)
            }
        }
    }
}

fn date_bin(call: &Call<'_>) -> Result<ArrayRef> {
    let strides = call.column(0)?;
    let strides = strides.as_primitive::<IntervalMonthDayNanoType>();
    let times = call.column(1)?;
    let origins = if call.arity() >= 3 { Some(call.column(2)?) } else { None };
    let is_null = |row: usize| strides.is_null(row) || times.is_null(row) || origins.as_ref().is_some_and(|o| o.is_null(row));
    if let Some(times) = times.as_primitive_opt::<Time64MicrosecondType>() {
        let mut out = Time64MicrosecondArray::builder(call.rows);
        for row in 0..call.rows {
            if is_null(row) {
                out.append_null();
                continue;
            }
            let origin = origins.as_ref().map_or(0, |origins| origins.as_primitive::<Time64MicrosecondType>().value(row));
            let start = Stride::read(strides.value(row))?.cut(times.value(row), origin).ok_or_else(out_of_range)?;
            out.append_value(start.rem_euclid(DAY_US));
        }

        return Ok(Arc::new(out.finish()));
    }

    let times = times.as_primitive::<TimestampMicrosecondType>();
    let is_instant = |kind: &DataType| matches!(kind, DataType::Timestamp(_, Some(_)));
    let is_on_clock = is_instant(times.data_type()) && origins.as_ref().is_some_and(|origins| !is_instant(origins.data_type()));
    let origins = origins.as_ref().map(AsArray::as_primitive::<TimestampMicrosecondType>);
    let names = if call.arity() == 4 { Some(call.text(3)?) } else { None };

    let mut zones = Zones::default();
    let mut out = TimestampMicrosecondArray::builder(call.rows);
    for row in 0..call.rows {
        let name = names.map_or(Some("UTC"), |names| names.get(row));
        let Some(name) = name.filter(|_| !is_null(row)) else {
            out.append_null();
            continue;
        };

        let stride = Stride::read(strides.value(row))?;
        let time = times.value(row);
        let start = match origins {
            Some(origins) if is_on_clock => stride.cut_on(time, origins.value(row), zones.get(name)?),
            Some(origins) => stride.cut_from(time, origins.value(row), zones.get(name)?),
            None => stride.cut(time, 0),
        };
        out.append_value(start.ok_or_else(out_of_range)?);
    }

    Ok(Arc::new(out.finish().with_data_type(call.return_type.clone())))
}
