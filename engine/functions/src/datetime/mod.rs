//! Functions of dates, times, intervals and time zones.

pub(crate) mod add;
pub(crate) mod cast;
pub(crate) mod clock;
pub(crate) mod convert;
pub(crate) mod convert_tz;
pub(crate) mod date_bin;
pub(crate) mod date_part;
pub(crate) mod fields;
pub(crate) mod interval;
pub(crate) mod overlaps;
pub(crate) mod pattern;
pub(crate) mod precision;
pub(crate) mod round;
pub(crate) mod unit;
pub(crate) mod zone;
