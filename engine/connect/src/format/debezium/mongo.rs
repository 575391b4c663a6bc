//! MongoDB rows, which are strings in Debezium's envelope: MongoDB's Extended JSON, where `{"$numberLong": "5"}` is 5.

use serde_json::Value;

use crate::format::scalar::{TimestampStandard, write_timestamp};

/// The object that the JSON string `image` holds, with plain values; `None` when it holds none.
pub fn plain_row(image: &str) -> Option<String> {
    let text: String = serde_json::from_str(image).ok()?;
    let row: Value = serde_json::from_str(&text).ok()?;
    row.is_object().then(|| plain(row).to_string())
}

fn plain(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(plain).collect(),
        Value::Object(members) => match members.iter().next().filter(|(name, _)| name.starts_with('$')) {
            Some((name, value)) => typed(name, value).unwrap_or(Value::Object(members)),
            None => Value::Object(members.into_iter().map(|(name, value)| (name, plain(value))).collect()),
        },
        other => other,
    }
}

/// The plain value of `{name: value}`.
fn typed(name: &str, value: &Value) -> Option<Value> {
    match name {
        "$oid" | "$numberDecimal" | "$symbol" | "$code" | "$uuid" => Some(value.clone()),
        "$numberInt" | "$numberLong" => value.as_str()?.parse::<i64>().ok().map(Value::from),
        "$numberDouble" => match value.as_str()? {
            text @ ("NaN" | "Infinity" | "-Infinity") => Some(Value::from(text)),
            text => text.parse::<f64>().ok().map(Value::from),
        },
        "$date" if value.is_string() => Some(value.clone()),
        "$date" => {
            let millis = value.as_i64().or_else(|| value["$numberLong"].as_str()?.parse().ok())?;
            let mut text = String::new();
            write_timestamp(millis.checked_mul(1000)?, true, TimestampStandard::Iso8601, &mut text);
            Some(Value::from(text))
        }
        "$binary" => value["base64"].as_str().or_else(|| value.as_str()).map(Value::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_values_become_plain_ones() {
        let row = r#"{"_id":{"$oid":"64"},"n":{"$numberLong":"9007199254740993"},"d":{"$date":1714557600123},"x":[{"$numberDecimal":"1.50"}],"o":{"a":1}}"#;
        let image = serde_json::Value::from(row).to_string();
        let wanted = r#"{"_id":"64","d":"2024-05-01T10:00:00.123Z","n":9007199254740993,"o":{"a":1},"x":["1.50"]}"#;
        let read: Option<Value> = plain_row(&image).and_then(|text| serde_json::from_str(&text).ok());
        assert_eq!(read, serde_json::from_str(wanted).ok());
        assert_eq!(plain_row("\"5\""), None);
    }
}
