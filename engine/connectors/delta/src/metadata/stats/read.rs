//! Reads the statistics of any writer.

use arrow::compute::kernels::cast_utils::{Parser as _, string_to_datetime};
use arrow::datatypes::{DataType, Date32Type, Field, Schema};
use chrono::Utc;
use serde_json::Value as Json;
use tiderace_lake::table::{ColumnStats, FIELD_ID, Value};

use crate::log::action::FileAction;
use crate::metadata::schema::physical_name;

/// Some writers convert decimals to `f64`, which keeps this many digits.
const EXACT_DIGITS_MAX: u8 = 15;
/// Spark cuts the seconds off a zone's offset. No zone has had any since 1973.
const WHOLE_MINUTE_ZONES_SINCE_US: i64 = 94_694_400_000_000;

/// The number of rows, and what is known about the columns. Statistics are optional, so invalid ones are ignored.
pub(crate) fn read(action: &FileAction, schema: &Schema) -> (Option<u64>, Vec<ColumnStats>) {
    let stats: Json = action.stats.as_ref().and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let rows = stats["numRecords"].as_u64();
    let has_deletes = action.deletion_vector.is_some();
    // Tight bounds leave out the deleted rows, which a changelog has to read.
    if has_deletes && stats["tightBounds"] != false {
        return (rows, Vec::new());
    }
    (rows, schema.fields().iter().filter_map(|field| column(&stats, field, has_deletes)).collect())
}

fn column(stats: &Json, field: &Field, has_deletes: bool) -> Option<ColumnStats> {
    let name = physical_name(field);
    let nulls = stats["nullCount"][name].as_u64().filter(|nulls| *nulls == 0 || !has_deletes);
    let min = range(&stats["minValues"][name], field.data_type()).map(|(low, _)| low);
    let max = range(&stats["maxValues"][name], field.data_type()).map(|(_, high)| high);
    let field_id = field.metadata().get(FIELD_ID).and_then(|id| id.parse().ok());
    let is_useful = !field.data_type().is_nested() && (nulls.is_some() || min.is_some() || max.is_some());
    is_useful.then(|| ColumnStats { field_id, name: name.to_owned(), nulls, nans: None, min, max })
}

/// The lowest and the highest value that a writer may have recorded as `bound`. Bounds of floats may or may not cover NaN.
fn range(bound: &Json, data_type: &DataType) -> Option<(Value, Value)> {
    let exact = |value: Value| (value.clone(), value);
    Some(match data_type {
        DataType::Boolean => exact(Value::Bool(bound.as_bool()?)),
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => exact(Value::Int(bound.as_i64()?)),
        DataType::Date32 => exact(Value::Int(Date32Type::parse(bound.as_str()?)?.into())),
        DataType::Decimal128(..=EXACT_DIGITS_MAX, scale) => {
            exact(Value::Decimal((bound.as_f64()? * 10_f64.powi((*scale).into())).round() as i128))
        }
        DataType::Timestamp(_, zone) => {
            let us = string_to_datetime(&Utc, bound.as_str()?).ok()?.timestamp_micros();
            let slack_us = if zone.is_some() && us < WHOLE_MINUTE_ZONES_SINCE_US { 60_000_000 } else { 0 };
            // Writers truncate to milliseconds, some towards 1970.
            (Value::Int(us - slack_us - if us <= 0 { 999 } else { 0 }), Value::Int(us + slack_us + 999))
        }
        DataType::Utf8 => {
            // Writers cut long strings off. Some append a character that is not the highest.
            let text = bound.as_str()?;
            let prefix = text.trim_end_matches([char::REPLACEMENT_CHARACTER, '\x7f']);
            (Value::Text(text.to_owned()), Value::Text(format!("{prefix}{}", char::MAX)))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::TimeUnit;
    use serde_json::json;

    use super::*;

    #[test]
    fn truncated_bounds_cover_the_real_value() {
        for bound in ["abc", "abc\u{fffd}", "abc\x7f"] {
            assert!(matches!(range(&json!(bound), &DataType::Utf8), Some((_, Value::Text(high))) if high.as_str() > "abc🌊"));
        }

        let instant = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        for (bound, real) in [
            ("2024-05-01T12:00:00.123+02:00", "2024-05-01T10:00:00.123999Z"),
            ("1850-01-01T01:01:01.000+00:53", "1850-01-01T00:07:33Z"),
        ] {
            let real = string_to_datetime(&Utc, real).expect("a valid time").timestamp_micros();
            let found = range(&json!(bound), &instant);
            assert!(matches!(found, Some((Value::Int(low), Value::Int(high))) if (low..=high).contains(&real)), "{bound}");
        }
    }
}
