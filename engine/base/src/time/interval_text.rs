//! Intervals as PostgreSQL writes them: `1 year 2 mons 3 days 04:05:06`.

use std::fmt::Write as _;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringViewBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, DurationMicrosecondType, FieldRef, IntervalMonthDayNanoType, IntervalUnit, Schema, TimeUnit};
use datafusion::common::Result;

use super::{DAY_US, HOUR_US, MINUTE_US, SECOND_US};

/// The type of an interval.
pub const SPAN: DataType = DataType::Interval(IntervalUnit::MonthDayNano);
/// The type of a difference of two times.
pub const DURATION: DataType = DataType::Duration(TimeUnit::Microsecond);

/// Appends an interval to `out` in PostgreSQL's format.
fn write(out: &mut String, months: i64, days: i64, time_us: i64) {
    let start = out.len();
    let mut was_negative = false;
    for (value, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if value != 0 {
            let between = if out.len() > start { " " } else { "" };
            let sign = if was_negative && value > 0 { "+" } else { "" };
            let plural = if value == 1 { "" } else { "s" };
            // Writing to a String can't fail.
            let _infallible = write!(out, "{between}{sign}{value} {unit}{plural}");
            was_negative = value < 0;
        }
    }

    if time_us == 0 && out.len() > start {
        return;
    }

    let between = if out.len() > start { " " } else { "" };
    let sign = if time_us < 0 {
        "-"
    } else if was_negative {
        "+"
    } else {
        ""
    };

    let time = time_us.unsigned_abs();
    let hour = HOUR_US.unsigned_abs();
    let minute = MINUTE_US.unsigned_abs();
    let second = SECOND_US.unsigned_abs();
    let _infallible = write!(out, "{between}{sign}{:02}:{:02}:{:02}", time / hour, time / minute % 60, time / second % 60);
    if !time.is_multiple_of(second) {
        let fraction = format!("{:06}", time % second);
        let _infallible = write!(out, ".{}", fraction.trim_end_matches('0'));
    }
}

/// Converts interval and duration columns to readable text.
pub fn with_interval_texts(rows: &RecordBatch) -> Result<RecordBatch> {
    let schema = rows.schema();
    let mut columns = rows.columns().to_vec();
    let mut fields: Vec<FieldRef> = schema.fields().iter().cloned().collect();
    let mut is_changed = false;
    for (field, column) in fields.iter_mut().zip(&mut columns) {
        let kind = match column.data_type() {
            DataType::Duration(_) => DURATION,
            DataType::Interval(_) => SPAN,
            _ => continue,
        };
        *column = texts(&cast(column, &kind)?)?;
        *field = Arc::new(field.as_ref().clone().with_data_type(DataType::Utf8View));
        is_changed = true;
    }

    if !is_changed {
        return Ok(rows.clone());
    }

    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}

/// A column of [`SPAN`] or [`DURATION`] as text.
pub fn texts(spans: &ArrayRef) -> Result<ArrayRef> {
    let mut out = StringViewBuilder::with_capacity(spans.len());
    let mut buffer = String::new();
    let durations = spans.as_primitive_opt::<DurationMicrosecondType>();
    let intervals = spans.as_primitive_opt::<IntervalMonthDayNanoType>();
    for row in 0..spans.len() {
        if spans.is_null(row) {
            out.append_null();
            continue;
        }

        buffer.clear();
        if let Some(durations) = durations {
            // In a duration, a day is always 24 hours.
            write(&mut buffer, 0, durations.value(row) / DAY_US, durations.value(row) % DAY_US);
        } else if let Some(intervals) = intervals {
            let span = intervals.value(row);
            write(&mut buffer, span.months.into(), span.days.into(), span.nanoseconds / 1000);
        }

        out.try_append_value(&buffer)?;
    }

    Ok(Arc::new(out.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_written_as_in_postgresql() {
        for (months, days, time_us, expected) in [
            (0, 0, 0, "00:00:00"),
            (14, 3, 14_706_789_000, "1 year 2 mons 3 days 04:05:06.789"),
            (0, 1, 0, "1 day"),
            (0, -1, 2 * HOUR_US, "-1 days +02:00:00"),
            (0, -28, -23 * HOUR_US, "-28 days -23:00:00"),
            (-1, 2, 0, "-1 mons +2 days"),
            (0, 0, 25 * HOUR_US, "25:00:00"),
            (0, 0, -500_000, "-00:00:00.5"),
        ] {
            let mut out = String::new();
            write(&mut out, months, days, time_us);
            assert_eq!(out, expected);
        }
    }
}
