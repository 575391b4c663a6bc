//! `time AT TIME ZONE zone`, as in PostgreSQL: converts an instant to local time in that zone, and a local time to an instant.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, TimestampMicrosecondArray};
use arrow::datatypes::DataType;
use datafusion::common::Result;

use crate::call::{Call, Function, error, error_with_hint, is_text};
use crate::error::Code;
use crate::properties::Properties;
use crate::time::{Zone, ZoneClock};
use crate::types::{timestamp, timestamp_ltz};

/// The function that implements `AT TIME ZONE`.
pub const AT_TIME_ZONE: &str = "at_time_zone";

pub(crate) const FUNCTIONS: &[Function] = &[Function {
    name: AT_TIME_ZONE,
    aliases: &[],
    family: "time",
    signature: "time AT TIME ZONE zone",
    doc: "Converts a TIMESTAMP_LTZ to the local TIMESTAMP in a zone, or a local TIMESTAMP in that zone to a \
         TIMESTAMP_LTZ. A zone is a name ('Europe/Berlin') or an offset ('+02:00').",
    properties: Properties::PLAIN,
    types: |types| match types {
        [DataType::Timestamp(_, Some(_)) | DataType::Date32, zone] if is_text(zone) => {
            Some((vec![timestamp_ltz(), DataType::Utf8View], timestamp()))
        }
        [DataType::Timestamp(_, None), zone] if is_text(zone) => Some((vec![timestamp(), DataType::Utf8View], timestamp_ltz())),
        _ => None,
    },
    eval: at_time_zone,
}];

/// Looks up a zone by name. The error describes the accepted forms.
pub(crate) fn zone_named(text: &str) -> Result<Zone> {
    Zone::parse(text).ok_or_else(|| {
        let shown: String = text.chars().take(80).collect();
        error_with_hint(
            Code::InvalidArgument,
            format!("unknown time zone '{shown}'"),
            "use a name such as 'Europe/Berlin', or a UTC offset such as '+02:00'",
        )
    })
}

/// The zone in use, which seldom changes between rows.
#[derive(Default)]
pub(crate) struct Zones<'z> {
    current: Option<(&'z str, ZoneClock)>,
}

impl<'z> Zones<'z> {
    pub(crate) fn get(&mut self, text: &'z str) -> Result<&mut ZoneClock> {
        if self.current.as_ref().is_none_or(|(known, _)| *known != text) {
            self.current = Some((text, ZoneClock::new(zone_named(text)?)));
        }
        match &mut self.current {
            Some((_, clock)) => Ok(clock),
            None => Err(error(Code::Internal, "missing time zone")),
        }
    }
}

/// The error for a zone conversion that leaves the range of TIMESTAMP.
pub(crate) fn out_of_range() -> datafusion::common::DataFusionError {
    error(Code::Overflow, "the time is out of range for TIMESTAMP in that time zone")
}

fn at_time_zone(call: &Call<'_>) -> Result<ArrayRef> {
    let times = call.column(0)?;
    let times: &TimestampMicrosecondArray = times.as_primitive();
    let is_instant = matches!(call.return_type, DataType::Timestamp(_, None));
    let names = call.text(1)?;

    let mut zones = Zones::default();
    let mut out = TimestampMicrosecondArray::builder(call.rows);
    for row in 0..call.rows {
        let Some(name) = names.get(row).filter(|_| times.is_valid(row)) else {
            out.append_null();
            continue;
        };
        let clock = zones.get(name)?;
        let time_us = times.value(row);
        let moved = if is_instant { clock.clock_us(time_us) } else { clock.last_instant_us(time_us) };
        out.append_value(moved.ok_or_else(out_of_range)?);
    }

    Ok(Arc::new(out.finish().with_data_type(call.return_type.clone())))
}
