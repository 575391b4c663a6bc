//! Writes statistics. The JSON is built as text, because `serde_json` would round long decimals.

use arrow::datatypes::{DataType, Decimal128Type, DecimalType as _, Schema};
use chrono::{DateTime, Datelike as _};
use serde_json::{Value as Json, json};
use tiderace_lake::table::{ColumnStats, NewFile, Value};

use crate::metadata::schema::physical_name;

#[derive(Clone, Copy, PartialEq)]
enum Side {
    Lower,
    Upper,
}

pub(crate) fn write(file: &NewFile, schema: &Schema) -> String {
    let mut mins = Vec::new();
    let mut maxes = Vec::new();
    let mut nulls = Vec::new();
    for column in &file.stats {
        let Some(field) = schema.fields().iter().find(|field| physical_name(field) == column.name) else { continue };
        let name = json!(column.name);
        nulls.extend(column.nulls.map(|count| format!("{name}:{count}")));
        if let Some((min, max)) = bounds(column, field.data_type()) {
            mins.push(format!("{name}:{min}"));
            maxes.push(format!("{name}:{max}"));
        }
    }

    let [mins, maxes, nulls] = [mins, maxes, nulls].map(|members| members.join(","));
    format!(r#"{{"numRecords":{},"minValues":{{{mins}}},"maxValues":{{{maxes}}},"nullCount":{{{nulls}}}}}"#, file.rows)
}

/// The statistics of a file once it has a deletion vector: they must have the number of rows, and not claim tight bounds.
pub(crate) fn with_deletes(stats: Option<&str>, rows: u64) -> String {
    let text = stats.unwrap_or_default().trim_end();
    let parsed: Json = serde_json::from_str(text).unwrap_or_default();
    let members = match parsed.get("tightBounds") {
        _ if parsed["numRecords"] != rows => None,
        Some(Json::Bool(false)) => return text.to_owned(),
        Some(_) => text.strip_suffix(r#","tightBounds":true}"#),
        None => text.strip_suffix('}'),
    };

    match members {
        Some(members) => format!(r#"{members},"tightBounds":false}}"#),
        None => json!({"numRecords": rows, "tightBounds": false}).to_string(),
    }
}

fn bounds(column: &ColumnStats, data_type: &DataType) -> Option<(String, String)> {
    // Readers sort NaN above all numbers, and Delta has no count of NaNs.
    if data_type.is_floating() && column.nans != Some(0) {
        return None;
    }
    Some((bound(column.min.as_ref()?, data_type, Side::Lower)?, bound(column.max.as_ref()?, data_type, Side::Upper)?))
}

fn bound(value: &Value, data_type: &DataType, side: Side) -> Option<String> {
    match (value, data_type) {
        (Value::Bool(value), _) => Some(value.to_string()),
        (Value::Text(text), _) => Some(json!(text).to_string()),
        (Value::Int(days), DataType::Date32) => time(days.checked_mul(86_400_000)?, "%F"),
        (Value::Int(us), DataType::Timestamp(_, zone)) => {
            let ms = us.checked_add(if side == Side::Upper { 999 } else { 0 })?.div_euclid(1000);
            time(ms, if zone.is_some() { "%FT%T%.3fZ" } else { "%FT%T%.3f" })
        }
        (Value::Int(value), _) => Some(value.to_string()),
        (Value::Decimal(value), DataType::Decimal128(digits, scale)) => {
            Some(Decimal128Type::format_decimal(*value, *digits, *scale))
        }
        (Value::Float(bits), _) => match f64::from_bits(*bits) {
            // Some readers sort -0.0 below 0.0.
            0.0 => Some(if side == Side::Lower { "-0.0" } else { "0.0" }.to_owned()),
            number => number.is_finite().then(|| json!(number).to_string()),
        },
        (Value::Decimal(_) | Value::Bytes(_), _) => None,
    }
}

/// Readers parse only years of four digits.
fn time(ms: i64, pattern: &str) -> Option<String> {
    let time = DateTime::from_timestamp_millis(ms).filter(|time| (1..=9999).contains(&time.year()))?;
    Some(format!("\"{}\"", time.format(pattern)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_keep_all_digits_and_clear_tight_bounds() {
        let members = r#"{"numRecords":2,"maxValues":{"d":0.12345678901234567890123,"tightBounds":true}"#;
        for end in ["}", r#","tightBounds":true}"#, r#","tightBounds":false}"#] {
            assert_eq!(with_deletes(Some(&format!("{members}{end}")), 2), format!(r#"{members},"tightBounds":false}}"#));
        }
        for stats in [None, Some("{}"), Some(r#"{"tightBounds":true,"numRecords":2}"#)] {
            assert_eq!(with_deletes(stats, 2), r#"{"numRecords":2,"tightBounds":false}"#);
        }
    }
}
