//! Spark before version 3, and later ones on request, count days before 15 October 1582 in the Julian calendar. The footer says so.

use std::sync::Arc;

use ::parquet::file::metadata::ParquetMetaData;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, make_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use chrono::NaiveDate;

use super::int96;
use crate::error::{Code, Diagnostic, Result};

/// 1582-10-15, in days since 1970.
const FIRST_GREGORIAN_DAY: i64 = -141_427;
/// Before 1900-01-01, Spark's two calendars also disagree on the offsets of time zones.
const FIRST_STANDARD_DAY: i64 = -25_567;

/// Which values of a file are in Spark's legacy calendar.
#[derive(Clone, Copy, Debug)]
pub struct LegacyCalendar {
    has_dates: bool,
    has_int96: bool,
    is_utc: bool,
}

impl LegacyCalendar {
    /// `None` if the file has no such values.
    #[must_use]
    pub fn of(file: &ParquetMetaData) -> Option<Self> {
        let pairs = file.file_metadata().key_value_metadata()?;
        let find = |name: &str| pairs.iter().find(|pair| pair.key.strip_prefix("org.apache.spark.") == Some(name));
        let text = |name| find(name).and_then(|pair| pair.value.as_deref()).unwrap_or_default();
        let number = |at| text("version").split('.').nth(at).and_then(|digits| digits.parse::<u32>().ok());
        let is_before = |version| number(0).zip(number(1)).is_some_and(|own| own < version);
        let has_dates = is_before((3, 0)) || find("legacyDateTime").is_some();
        let has_int96 = is_before((3, 1)) || find("legacyINT96").is_some();
        let is_utc = ["UTC", "Etc/UTC", "GMT", "Z"].contains(&text("timeZone"));
        (has_dates || has_int96).then_some(Self { has_dates, has_int96, is_utc })
    }

    /// Gives each date and timestamp the fields that Spark shows for it. `file` is for messages.
    pub fn convert(self, rows: &RecordBatch, file: &str) -> Result<RecordBatch> {
        if rows.num_columns() == 0 {
            return Ok(rows.clone());
        }

        let columns = rows.columns().iter().map(|column| self.column(column)).collect::<Result<_, _>>();
        columns.and_then(|columns| RecordBatch::try_new(rows.schema(), columns)).map_err(|error| {
            let reason = if let ArrowError::ComputeError(reason) = error { reason } else { error.to_string() };
            Diagnostic::new(Code::FieldType, format!("file '{file}' is in Spark's legacy calendar, and {reason}")).hint(
                "rewrite it with Spark, with spark.sql.parquet.datetimeRebaseModeInWrite and int96RebaseModeInWrite set to CORRECTED",
            )
        })
    }

    fn column(self, values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        let failed = |reason: &str| ArrowError::ComputeError(reason.to_owned());
        let day = |day| gregorian(day).ok_or_else(|| failed("has a date that is out of range"));
        match values.data_type() {
            DataType::Date32 if self.has_dates => {
                let days = values.as_primitive::<Date32Type>();
                Ok(Arc::new(days.try_unary::<_, Date32Type, _>(|old| day(old.into()).map(|new| new as i32))?))
            }
            // Spark's local times never had the legacy calendar, and nanoseconds don't reach back to it.
            DataType::Timestamp(unit @ (TimeUnit::Millisecond | TimeUnit::Microsecond), Some(zone))
                if if int96::is_marked(Some(zone)) { self.has_int96 } else { self.has_dates } =>
            {
                let per_day: i64 = if *unit == TimeUnit::Millisecond { 86_400_000 } else { 86_400_000_000 };
                let times = cast(values, &DataType::Int64)?;
                let times =
                    times.as_primitive::<Int64Type>().try_unary::<_, Int64Type, _>(|time| match time.div_euclid(per_day) {
                        FIRST_STANDARD_DAY.. => Ok(time),
                        old if self.is_utc => Ok(time.saturating_add((day(old)? - old) * per_day)),
                        _ => Err(failed("has a timestamp before 1900 that was not written in UTC")),
                    })?;
                cast(&times, values.data_type())
            }
            kind if kind.is_nested() => {
                let data = values.to_data();
                let children = data.child_data().iter().map(|child| Ok(self.column(&make_array(child.clone()))?.to_data()));
                let children = children.collect::<Result<_, ArrowError>>()?;
                Ok(make_array(data.into_builder().child_data(children).build()?))
            }
            _ => Ok(values.clone()),
        }
    }
}

/// The day that has the same year, month and day of the month in today's calendar.
fn gregorian(day: i64) -> Option<i64> {
    if day >= FIRST_GREGORIAN_DAY {
        return Some(day);
    }

    // Years begin on 1 March here, so that a leap day is the last of four years.
    let since_year_0 = day + 719_470;
    let year = (4 * since_year_0 + 3).div_euclid(1461);
    let of_year = since_year_0 - (1461 * year).div_euclid(4);
    let month = (5 * of_year + 2) / 153;
    let first = NaiveDate::from_ymd_opt((year + month / 10).try_into().ok()?, ((month + 2) % 12 + 1) as u32, 1)?;
    Some(i64::from(first.to_epoch_days()) + of_year - (153 * month + 2) / 5)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{ListArray, TimestampMicrosecondArray};
    use arrow::util::display::array_value_to_string;

    use super::*;

    fn shown(calendar: LegacyCalendar, values: impl Array + 'static) -> Result<String> {
        let rows = calendar.convert(&RecordBatch::try_from_iter([("c", Arc::new(values) as ArrayRef)]).unwrap(), "f")?;
        Ok(array_value_to_string(rows.column(0), 0).unwrap())
    }

    #[test]
    fn old_values_keep_the_fields_that_spark_shows() {
        let utc = LegacyCalendar { has_dates: true, has_int96: true, is_utc: true };
        let days = [-719_164, -171_503, -141_428, -141_427, 20_000].map(Some);
        let dates = ListArray::from_iter_primitive::<Date32Type, _, _>([Some(days)]);
        assert_eq!(shown(utc, dates).unwrap(), "[0001-01-01, 1500-06-01, 1582-10-04, 1582-10-15, 2024-10-04]");
        let noon = || TimestampMicrosecondArray::from(vec![-719_164 * 86_400_000_000 + 43_200_000_000]).with_timezone_utc();
        assert_eq!(shown(utc, noon()).unwrap(), "0001-01-01T12:00:00Z");
        assert!(shown(LegacyCalendar { is_utc: false, ..utc }, noon()).unwrap_err().message.contains("before 1900"));
    }
}
