//! Time unit names as PostgreSQL accepts them: case-insensitive, with plurals and abbreviations.

use crate::call::error_with_hint;
use crate::error::Code;

/// A unit to truncate a time to, or a field to extract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Nanosecond,
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
}

impl Unit {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Some(match text.trim().to_ascii_lowercase().as_str() {
            "nanosecond" | "nanoseconds" | "nsec" | "nsecs" | "ns" => Self::Nanosecond,
            "microsecond" | "microseconds" | "us" | "usec" | "usecs" | "usecond" | "useconds" => Self::Microsecond,
            "millisecond" | "milliseconds" | "ms" | "msec" | "msecs" | "msecond" | "mseconds" => Self::Millisecond,
            "second" | "seconds" | "s" | "sec" | "secs" => Self::Second,
            "minute" | "minutes" | "m" | "min" | "mins" => Self::Minute,
            "hour" | "hours" | "h" | "hr" | "hrs" => Self::Hour,
            "day" | "days" | "d" => Self::Day,
            "week" | "weeks" | "w" => Self::Week,
            "month" | "months" | "mon" | "mons" => Self::Month,
            "quarter" | "quarters" | "qtr" => Self::Quarter,
            "year" | "years" | "y" | "yr" | "yrs" => Self::Year,
            "decade" | "decades" | "dec" | "decs" => Self::Decade,
            "century" | "centuries" | "cent" | "c" => Self::Century,
            "millennium" | "millennia" | "mil" | "mils" => Self::Millennium,
            _ => return None,
        })
    }

    /// Whether the unit has the same length in every zone, i.e. is an hour or shorter.
    pub(crate) fn is_of_time(self) -> bool {
        matches!(self, Self::Nanosecond | Self::Microsecond | Self::Millisecond | Self::Second | Self::Minute | Self::Hour)
    }
}

/// Whether `text` names a unit with the same length in every zone.
pub fn is_unit_of_time(text: &str) -> bool {
    Unit::parse(text).is_some_and(Unit::is_of_time)
}

pub(crate) fn no_unit(function: &str, text: &str) -> datafusion::common::DataFusionError {
    let shown: String = text.chars().take(80).collect();
    error_with_hint(
        Code::InvalidArgument,
        format!("{function}: unknown time unit '{shown}'"),
        "the units are MICROSECOND, MILLISECOND, SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER, YEAR, DECADE, CENTURY and MILLENNIUM",
    )
}
