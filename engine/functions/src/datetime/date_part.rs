//! `EXTRACT(part FROM time)` and `date_part`, as in PostgreSQL: seconds include their fraction, an interval is split into months,
//! days and time, and the difference of two times has days of 24 hours.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int32Array, Int64Array, PrimitiveArray};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, DurationMicrosecondType, Field, FieldRef, Float64Type, Int32Type, Int64Type,
    IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};

use super::pattern::{DAY_US, HOUR_US, MINUTE_US, SECOND_US, civil, day_of_year, iso_week, weekday};
use super::unit::Unit;
use crate::call::{as_time, error, error_with_hint, is_text, no_overload};
use crate::error::Code;

pub(crate) const NAME: &str = "date_part";
pub(crate) const SIGNATURE: &str = "date_part('part', time or interval)  or  EXTRACT(part FROM time or interval)";
pub(crate) const DOC: &str = "A part of a time: YEAR, QUARTER, MONTH, WEEK (ISO), DAY, HOUR, MINUTE, SECOND with its fraction, DOW (Sunday is 0), ISODOW (Monday is 1), DOY, EPOCH (seconds since 1970), ISOYEAR, DECADE, CENTURY, MILLENNIUM, JULIAN, MILLISECOND, MICROSECOND.";

/// A field that can be extracted from a time.
#[derive(Clone, Copy, Debug, PartialEq)]
enum TimePart {
    Unit(Unit),
    IsoYear,
    DayOfYear,
    /// Sunday is 0.
    DayOfWeek,
    /// Monday is 1.
    IsoDayOfWeek,
    Epoch,
    Julian,
}

impl TimePart {
    fn parse(text: &str) -> Option<Self> {
        // EXTRACT('year' FROM …) passes the name with its quotes.
        let text = text.trim_matches(['\'', '"']);
        Some(match text.to_ascii_lowercase().as_str() {
            "isoyear" => Self::IsoYear,
            "doy" => Self::DayOfYear,
            "dow" => Self::DayOfWeek,
            "isodow" => Self::IsoDayOfWeek,
            "epoch" => Self::Epoch,
            "julian" => Self::Julian,
            other => Self::Unit(Unit::parse(other)?),
        })
    }

    fn kind(self) -> DataType {
        match self {
            Self::Epoch | Self::Julian | Self::Unit(Unit::Second | Unit::Millisecond) => DataType::Float64,
            Self::Unit(Unit::Nanosecond) => DataType::Int64,
            _ => DataType::Int32,
        }
    }
}

/// A field's value, integral or fractional.
#[derive(Clone, Copy)]
enum Value {
    Whole(i64),
    Fraction(f64),
}

use Value::{Fraction, Whole};

/// Parts of a time of day, or of the time of an interval; `hours` may exceed a day.
fn of_time(part: TimePart, time_us: i64) -> Option<Value> {
    Some(match part {
        TimePart::Unit(Unit::Hour) => Whole(time_us / HOUR_US),
        TimePart::Unit(Unit::Minute) => Whole(time_us % HOUR_US / MINUTE_US),
        TimePart::Unit(Unit::Second) => Fraction((time_us % MINUTE_US) as f64 / 1e6),
        TimePart::Unit(Unit::Millisecond) => Fraction((time_us % MINUTE_US) as f64 / 1e3),
        TimePart::Unit(Unit::Microsecond) => Whole(time_us % MINUTE_US),
        TimePart::Unit(Unit::Nanosecond) => Whole(time_us % MINUTE_US * 1000),
        _ => return None,
    })
}

/// Extracts a field from a local time, given in µs since 1970.
fn of_timestamp(part: TimePart, time_us: i64) -> Option<Value> {
    if let Some(value) = of_time(part, time_us.rem_euclid(DAY_US)) {
        return Some(value);
    }
    if part == TimePart::Epoch {
        return Some(Fraction(time_us as f64 / 1e6));
    }

    let days = time_us.div_euclid(DAY_US);
    // 1970-01-01 is day 2440588.
    if part == TimePart::Julian {
        return Some(Fraction((days + 2_440_588) as f64 + time_us.rem_euclid(DAY_US) as f64 / DAY_US as f64));
    }

    let (year, month, day) = civil(days);
    // There is no year 0: 1 BC is -1, and belongs to the first century before Christ.
    let counted = |length: i64| if year > 0 { (year + length - 1) / length } else { -((length - year) / length) };

    Some(Whole(match part {
        TimePart::Unit(Unit::Year) => {
            if year > 0 {
                year
            } else {
                year - 1
            }
        }
        TimePart::Unit(Unit::Quarter) => (month + 2) / 3,
        TimePart::Unit(Unit::Month) => month,
        TimePart::Unit(Unit::Week) => iso_week(days).1,
        TimePart::Unit(Unit::Day) => day,
        TimePart::Unit(Unit::Decade) => year.div_euclid(10),
        TimePart::Unit(Unit::Century) => counted(100),
        TimePart::Unit(Unit::Millennium) => counted(1000),
        TimePart::IsoYear => match iso_week(days).0 {
            year @ 1.. => year,
            year => year - 1,
        },
        TimePart::DayOfYear => day_of_year(days),
        TimePart::DayOfWeek => weekday(days),
        TimePart::IsoDayOfWeek => (weekday(days) + 6) % 7 + 1,
        _ => return None,
    }))
}

fn of_interval(part: TimePart, span: IntervalMonthDayNano) -> Option<Value> {
    let months = i64::from(span.months);
    let days = i64::from(span.days);
    let time_us = span.nanoseconds / 1000;
    if let Some(value) = of_time(part, time_us) {
        return Some(value);
    }

    Some(Whole(match part {
        // A year has 365.25 days here, a month 30.
        TimePart::Epoch => {
            let day_quarters = (months / 12) * 1461 + (months % 12) * 120 + days * 4;
            return Some(Fraction((day_quarters * 21_600) as f64 + time_us as f64 / 1e6));
        }
        TimePart::Unit(Unit::Day) => days,
        TimePart::Unit(Unit::Month) => months % 12,
        TimePart::Unit(Unit::Quarter) => months % 12 / 3 + 1,
        TimePart::Unit(Unit::Year) => months / 12,
        TimePart::Unit(Unit::Decade) => months / 120,
        TimePart::Unit(Unit::Century) => months / 1200,
        TimePart::Unit(Unit::Millennium) => months / 12_000,
        _ => return None,
    }))
}

/// The difference of two times.
fn of_duration(part: TimePart, duration_us: i64) -> Option<Value> {
    let days = i32::try_from(duration_us / DAY_US).ok()?;
    if part == TimePart::Epoch {
        return Some(Fraction(duration_us as f64 / 1e6));
    }
    of_interval(part, IntervalMonthDayNano { months: 0, days, nanoseconds: duration_us % DAY_US * 1000 })
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct DatePart {
    signature: Signature,
    aliases: Vec<String>,
}

impl DatePart {
    pub(crate) fn new() -> Self {
        Self { signature: Signature::user_defined(Volatility::Immutable), aliases: vec!["datepart".to_owned()] }
    }
}

fn part_of(value: Option<&ScalarValue>) -> Result<TimePart> {
    let hint = "for example, EXTRACT(HOUR FROM time); the parts are YEAR, QUARTER, MONTH, WEEK, DAY, HOUR, MINUTE, SECOND, DOW, \
         ISODOW, DOY, EPOCH, ISOYEAR, DECADE, CENTURY, MILLENNIUM, JULIAN, MILLISECOND and MICROSECOND";
    let Some(text) = value.and_then(|value| value.try_as_str().flatten()) else {
        return Err(error_with_hint(Code::InvalidArgument, "date_part: the part must be a string literal", hint));
    };

    TimePart::parse(text).ok_or_else(|| {
        let shown: String = text.chars().take(80).collect();
        error_with_hint(Code::InvalidArgument, format!("date_part: unknown part '{shown}'"), hint)
    })
}

fn values<T: ArrowPrimitiveType>(
    array: &PrimitiveArray<T>,
    kind: &DataType,
    of: impl Fn(T::Native) -> Result<Value>,
) -> Result<ArrayRef> {
    let whole = |value: T::Native| {
        of(value).map(|value| match value {
            Whole(value) => value,
            Fraction(value) => value as i64,
        })
    };

    Ok(match kind {
        DataType::Float64 => {
            let out: Float64Array = array.try_unary::<_, Float64Type, DataFusionError>(|value| {
                of(value).map(|value| match value {
                    Whole(value) => value as f64,
                    Fraction(value) => value,
                })
            })?;
            Arc::new(out)
        }
        DataType::Int64 => {
            let out: Int64Array = array.try_unary::<_, Int64Type, DataFusionError>(whole)?;
            Arc::new(out)
        }
        _ => {
            let out: Int32Array = array.try_unary::<_, Int32Type, DataFusionError>(|value| {
                i32::try_from(whole(value)?).map_err(|_| error(Code::Overflow, "date_part: the result is out of range for INT"))
            })?;
            Arc::new(out)
        }
    })
}

impl ScalarUDFImpl for DatePart {
    fn name(&self) -> &str {
        NAME
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let time = match types {
            [part, time] if is_text(part) => match time {
                DataType::Date32 => Some(DataType::Date32),
                DataType::Time32(_) | DataType::Time64(_) => Some(DataType::Time64(TimeUnit::Microsecond)),
                DataType::Interval(_) => Some(DataType::Interval(IntervalUnit::MonthDayNano)),
                DataType::Duration(_) => Some(DataType::Duration(TimeUnit::Microsecond)),
                other => as_time(other),
            },
            _ => None,
        };

        let time = time.ok_or_else(|| no_overload(NAME, types, SIGNATURE))?;
        // Leave the part's type alone: wrapped in a cast, it would no longer be a constant.
        Ok(vec![types[0].clone(), time])
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Err(error(Code::Internal, "the type of date_part depends on the part"))
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let part = part_of(args.scalar_arguments.first().copied().flatten())?;
        let is_nullable = args.arg_fields.get(1).is_none_or(|field| field.is_nullable());
        Ok(Arc::new(Field::new(NAME, part.kind(), is_nullable)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [ColumnarValue::Scalar(part), times] = args.args.as_slice() else {
            return part_of(None).map(|_| ColumnarValue::Scalar(ScalarValue::Null));
        };

        let part = part_of(Some(part))?;
        let is_constant = matches!(times, ColumnarValue::Scalar(_));
        let times = times.to_array(if is_constant { 1 } else { args.number_rows })?;
        let found = |value: Option<Value>| {
            value.ok_or_else(|| {
                let kind = crate::types::data_type_name(times.data_type());
                error(Code::InvalidArgument, format!("date_part: this part is not supported for {kind}"))
            })
        };

        let kind = part.kind();
        let out = match times.data_type() {
            DataType::Timestamp(..) => {
                values(times.as_primitive::<TimestampMicrosecondType>(), &kind, |time| found(of_timestamp(part, time)))?
            }
            DataType::Date32 => {
                values(times.as_primitive::<Date32Type>(), &kind, |day| found(of_timestamp(part, i64::from(day) * DAY_US)))?
            }
            DataType::Time64(_) => values(times.as_primitive::<Time64MicrosecondType>(), &kind, |time| {
                found(if part == TimePart::Epoch { Some(Fraction(time as f64 / SECOND_US as f64)) } else { of_time(part, time) })
            })?,
            DataType::Interval(_) => {
                values(times.as_primitive::<IntervalMonthDayNanoType>(), &kind, |span| found(of_interval(part, span)))?
            }
            DataType::Duration(_) => {
                values(times.as_primitive::<DurationMicrosecondType>(), &kind, |span| found(of_duration(part, span)))?
            }
            other => return Err(error(Code::Internal, format!("date_part: unexpected type {other}"))),
        };
        Ok(if is_constant { ColumnarValue::Scalar(ScalarValue::try_from_array(&out, 0)?) } else { ColumnarValue::Array(out) })
    }
}
