//! The planner's replacements for `CAST(time AS STRING)` and for `CAST(text AS TIMESTAMP_LTZ)` in a time zone.

use std::fmt::Write as _;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StringViewBuilder, TimestampMicrosecondArray};
use arrow::compute::cast;
use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::datatypes::{DataType, Field, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

use super::convert::read_time_in;
use super::pattern::{DAY_US, HOUR_US, MINUTE_US, SECOND_US, civil};
use crate::call::{error, error_with_hint, one_argument};
use crate::error::Code;
use crate::parameters::{type_text, zone_text};
use crate::time::Zone;
use crate::types::timestamp_ltz;

/// See [`crate::parameters`].
pub(crate) fn stored_parameters(function: &ScalarUDF) -> Option<String> {
    let function = function.inner();
    if let Some(TimeText { digits, to, signature: _ }) = function.downcast_ref::<TimeText>() {
        let digits = digits.map_or_else(|| "None".to_owned(), |digits| format!("Some({digits})"));
        Some(format!("digits: {digits}, to: {}", type_text(to)))
    } else if let Some(ListText { zone, signature: _ }) = function.downcast_ref::<ListText>() {
        Some(format!("zone: {}", zone_text(*zone)))
    } else if let Some(ReadInstant { zone, is_try, signature: _ }) = function.downcast_ref::<ReadInstant>() {
        Some(format!("zone: {}, is_try: {is_try}", zone_text(*zone)))
    } else {
        let WrittenTime { keeps_zone, signature: _ } = function.downcast_ref::<WrittenTime>()?;
        Some(format!("keeps_zone: {keeps_zone}"))
    }
}

/// The name of the function that formats times, for EXPLAIN.
pub const TIME_TEXT: &str = "time_text";

/// `time`, a TIMESTAMP or TIME, as text of the type `to`: `2020-01-01 00:00:00.123` with `digits` fractional digits, or without
/// trailing zeros if `digits` is `None`.
pub fn time_text(time: Expr, digits: Option<u8>, to: DataType) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(TimeText { digits, to, signature }).call(vec![time])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeText {
    digits: Option<u8>,
    to: DataType,
    signature: Signature,
}

/// Writes the decimal point and the fractional seconds.
fn fraction(out: &mut String, micros: i64, digits: Option<u8>) {
    let mut value = micros;
    let mut width = 6;
    match digits {
        Some(digits) => {
            while width > usize::from(digits) {
                value /= 10;
                width -= 1;
            }
        }
        None => {
            while width > 0 && value % 10 == 0 {
                value /= 10;
                width -= 1;
            }
        }
    }

    if width > 0 {
        // Writing to a String can't fail.
        let _infallible = write!(out, ".{value:0width$}");
    }
}

fn two(out: &mut String, number: i64) {
    out.push(char::from(b'0' + (number / 10 % 10) as u8));
    out.push(char::from(b'0' + (number % 10) as u8));
}

fn time_of_day(out: &mut String, of_day_us: i64, digits: Option<u8>) {
    two(out, of_day_us / HOUR_US);
    out.push(':');
    two(out, of_day_us / MINUTE_US % 60);
    out.push(':');
    two(out, of_day_us / SECOND_US % 60);
    fraction(out, of_day_us % SECOND_US, digits);
}

/// Appends a time, in µs since 1970, to `out`.
fn date_and_time(out: &mut String, time_us: i64, digits: Option<u8>) {
    let (year, month, day) = civil(time_us.div_euclid(DAY_US));
    if (0..=9999).contains(&year) {
        two(out, year / 100);
        two(out, year % 100);
    } else {
        // ISO 8601 requires a sign on years outside the four-digit range.
        let _infallible = write!(out, "{}{:04}", if year < 0 { '-' } else { '+' }, year.abs());
    }

    out.push('-');
    two(out, month);
    out.push('-');
    two(out, day);
    out.push(' ');
    time_of_day(out, time_us.rem_euclid(DAY_US), digits);
}

impl TimeText {
    fn texts(&self, times: &ArrayRef) -> Result<ArrayRef> {
        let mut out = StringViewBuilder::with_capacity(times.len());
        let mut buffer = String::with_capacity(32);
        let mut write = |values: &[i64], put: fn(&mut String, i64, Option<u8>)| -> Result<()> {
            for (row, value) in values.iter().enumerate() {
                if times.is_null(row) {
                    out.append_null();
                    continue;
                }
                buffer.clear();
                put(&mut buffer, *value, self.digits);
                out.try_append_value(&buffer)?;
            }
            Ok(())
        };

        match times.data_type() {
            DataType::Timestamp(TimeUnit::Microsecond, _) => {
                write(times.as_primitive::<TimestampMicrosecondType>().values(), date_and_time)?;
            }
            DataType::Time64(TimeUnit::Microsecond) => {
                write(times.as_primitive::<Time64MicrosecondType>().values(), time_of_day)?;
            }
            other => return Err(error(Code::Internal, format!("{TIME_TEXT}: unexpected type {other}"))),
        }

        let texts: ArrayRef = Arc::new(out.finish());
        Ok(if self.to == DataType::Utf8View { texts } else { cast(&texts, &self.to)? })
    }
}

impl ScalarUDFImpl for TimeText {
    fn name(&self) -> &str {
        TIME_TEXT
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.to.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        one_argument(args, |times| {
            // Only DataFusion's own functions produce other units.
            let micros = match times.data_type() {
                DataType::Timestamp(TimeUnit::Microsecond, _) | DataType::Time64(TimeUnit::Microsecond) => times,
                DataType::Timestamp(_, zone) => cast(&times, &DataType::Timestamp(TimeUnit::Microsecond, zone.clone()))?,
                _ => cast(&times, &DataType::Time64(TimeUnit::Microsecond))?,
            };
            self.texts(&micros)
        })
    }
}

/// Formats the times in a list, showing instants in `zone`. NULLs are preserved.
pub fn list_text(times: Expr, zone: Zone) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(ListText { zone, signature }).call(vec![times])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ListText {
    zone: Zone,
    signature: Signature,
}

fn list_of_texts() -> DataType {
    DataType::List(Arc::new(Field::new_list_field(DataType::Utf8View, true)))
}

impl ScalarUDFImpl for ListText {
    fn name(&self) -> &str {
        "list_text"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(list_of_texts())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        one_argument(args, |lists| {
            let lists = lists.as_list_opt::<i32>().ok_or_else(|| error(Code::Internal, "list_text: expected a list"))?;
            let is_instant = matches!(lists.value_type(), DataType::Timestamp(_, Some(_)));
            let times = cast(lists.values(), &DataType::Timestamp(TimeUnit::Microsecond, None))?;
            let times = times.as_primitive::<TimestampMicrosecondType>();
            let shown: TimestampMicrosecondArray = if is_instant {
                // A local time that is out of range can't be formatted and becomes NULL.
                times.iter().map(|time| time.and_then(|time_us| self.zone.clock_us(time_us))).collect()
            } else {
                times.clone()
            };

            let write = TimeText { digits: None, to: DataType::Utf8View, signature: self.signature.clone() };
            let texts = write.texts(&(Arc::new(shown) as ArrayRef))?;
            let field = Arc::new(Field::new_list_field(DataType::Utf8View, true));
            let nulls = lists.nulls().cloned();
            Ok(Arc::new(ListArray::try_new(field, lists.offsets().clone(), texts, nulls)?) as ArrayRef)
        })
    }
}

/// Parses `text` as TIMESTAMP_LTZ, in `zone` unless it specifies its own. Invalid input is an error, or NULL with `is_try`.
pub fn read_instant(text: Expr, zone: Zone, is_try: bool) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(ReadInstant { zone, is_try, signature }).call(vec![text])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ReadInstant {
    zone: Zone,
    is_try: bool,
    signature: Signature,
}

impl ScalarUDFImpl for ReadInstant {
    fn name(&self) -> &str {
        "read_instant"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(timestamp_ltz())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        one_argument(args, |texts| {
            let texts = cast(&texts, &DataType::Utf8View)?;
            let mut out = TimestampMicrosecondArray::builder(texts.len());
            for text in texts.as_string_view() {
                let Some(text) = text else {
                    out.append_null();
                    continue;
                };

                match read_time_in(text, None, self.zone) {
                    Some(time_us) => out.append_value(time_us),
                    None if self.is_try => out.append_null(),
                    None => {
                        let shown: String = text.chars().take(80).collect();
                        return Err(error_with_hint(
                            Code::InvalidCast,
                            format!("cannot parse '{shown}' as TIMESTAMP_LTZ"),
                            "use TRY_CAST to get NULL instead",
                        ));
                    }
                }
            }

            Ok(Arc::new(out.finish().with_data_type(timestamp_ltz())) as ArrayRef)
        })
    }
}

/// The name of the function that normalizes strings for casts to times.
pub const WRITTEN_TIME: &str = "written_time";

/// Applies [`as_written`] to `text` before a cast to a time.
pub fn written_time(text: Expr, keeps_zone: bool) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(WrittenTime { keeps_zone, signature }).call(vec![text])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct WrittenTime {
    keeps_zone: bool,
    signature: Signature,
}

impl ScalarUDFImpl for WrittenTime {
    fn name(&self) -> &str {
        WRITTEN_TIME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8View)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        one_argument(args, |texts| {
            let texts = cast(&texts, &DataType::Utf8View)?;
            let all = texts.as_string_view();
            if !all.iter().flatten().any(|text| as_written(text, self.keeps_zone).is_some()) {
                return Ok(texts);
            }

            let mut out = StringViewBuilder::with_capacity(all.len());
            for text in all {
                match text.map(|text| (text, as_written(text, self.keeps_zone))) {
                    Some((_, Some(other))) => out.try_append_value(other)?,
                    Some((text, None)) => out.try_append_value(text)?,
                    None => out.append_null(),
                }
            }

            Ok(Arc::new(out.finish()) as ArrayRef)
        })
    }
}

/// Trims a time string, adds missing seconds and, unless `keeps_zone`, strips the zone. `None` if nothing changes or the format
/// isn't recognized.
pub fn as_written(text: &str, keeps_zone: bool) -> Option<String> {
    let bare = text.trim();
    let with_seconds = with_seconds(bare);
    let whole = with_seconds.as_deref().unwrap_or(bare);
    let zone_at = if keeps_zone { None } else { whole.get(19..) }
        .and_then(|rest| rest.find(|c: char| !c.is_ascii_digit() && c != '.'))
        .filter(|_| string_to_datetime(&chrono::Utc, whole).is_ok());
    let made = zone_at.map_or(whole, |at| &whole[..19 + at]);
    (made != text).then(|| made.to_owned())
}

/// Adds seconds to `2024-01-31 10:00`, as the ISO 8601 parser requires. `None` if they are present or the format differs.
pub fn with_seconds(text: &str) -> Option<String> {
    let bytes = text.as_bytes();
    let is_digit = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_digit);
    let has_minutes = matches!(bytes.get(10), Some(b' ' | b'T' | b't'))
        && bytes.get(13) == Some(&b':')
        && [11, 12, 14, 15].into_iter().all(is_digit)
        && !matches!(bytes.get(16), Some(b':' | b'0'..=b'9' | b'.'));
    has_minutes.then(|| format!("{}:00{}", &text[..16], &text[16..]))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn shown(time_us: i64, digits: Option<u8>) -> String {
        let mut out = String::new();
        date_and_time(&mut out, time_us, digits);
        out
    }

    #[test]
    fn seconds_may_be_left_out() {
        for (text, whole) in [
            ("2024-01-31 10:00", Some("2024-01-31 10:00:00")),
            ("2024-01-31T10:00Z", Some("2024-01-31T10:00:00Z")),
            ("2024-01-31 10:00+02", Some("2024-01-31 10:00:00+02")),
            ("2024-01-31 10:00:05", None),
            ("2024-01-31", None),
            ("2024-01-31 10", None),
            ("yesterday, at 10:00 é", None),
        ] {
            assert_eq!(with_seconds(text).as_deref(), whole, "{text}");
        }
    }

    #[test]
    fn as_many_digits_as_declared_or_as_are_not_zero() {
        let time_us = 1_582_920_062_120_500;
        for (digits, expected) in [
            (Some(0), "2020-02-28 20:01:02"),
            (Some(1), "2020-02-28 20:01:02.1"),
            (Some(3), "2020-02-28 20:01:02.120"),
            (Some(6), "2020-02-28 20:01:02.120500"),
            (None, "2020-02-28 20:01:02.1205"),
        ] {
            assert_eq!(shown(time_us, digits), expected);
        }

        assert_eq!(shown(0, None), "1970-01-01 00:00:00");
        assert_eq!(shown(-1, Some(6)), "1969-12-31 23:59:59.999999");
        assert_eq!(shown(-62_167_219_200_000_000 - 1, None), "-0001-12-31 23:59:59.999999");
        assert_eq!(shown(253_402_300_800_000_000, Some(0)), "+10000-01-01 00:00:00");
        let _the_ends_do_not_panic = (shown(i64::MIN, None), shown(i64::MAX, Some(6)));
    }
}
