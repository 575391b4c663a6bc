//! Derives a table's schema with Flink's names and branch order, so that each can read the other's bare records.

use arrow::datatypes::{DataType, Field, Fields};
use serde_json::{Value, json};
use tiderace_base::types::time_digits;
use tiderace_connect::format::columns::sql_type;

use crate::datum::Datum;
use crate::view::{entry, specimen};

#[derive(Clone, Copy)]
pub struct Mapping {
    /// TIMESTAMP is an instant, like TIMESTAMP_LTZ.
    pub is_legacy: bool,
}

/// The first column or nested field whose name Avro doesn't allow.
pub fn invalid_name(kind: &DataType) -> Option<&str> {
    let is_valid = |name: &str| {
        name.starts_with(|c: char| c.is_alphabetic() || c == '_') && name.chars().all(|c| c.is_alphanumeric() || c == '_')
    };
    match kind {
        DataType::Struct(fields) => fields
            .iter()
            .find_map(|field| if is_valid(field.name()) { invalid_name(field.data_type()) } else { Some(field.name().as_str()) }),
        DataType::List(item) => invalid_name(item.data_type()),
        _ => entry(kind).and_then(|(_, value)| invalid_name(value.data_type())),
    }
}

impl Mapping {
    pub fn schema(self, columns: &Fields) -> Result<String, String> {
        let mut record = self.record("record", columns, &mut Vec::new())?;
        record["namespace"] = "org.apache.flink.avro.generated".into();
        Ok(record.to_string())
    }

    fn record(self, name: &str, columns: &Fields, taken: &mut Vec<String>) -> Result<Value, String> {
        let mut name = name.to_owned();
        while taken.contains(&name) {
            name.push('_');
        }
        taken.push(name.clone());

        let mut fields = Vec::new();
        for column in columns {
            let mut field =
                json!({ "name": column.name(), "type": self.kind(&format!("{name}_{}", column.name()), column, taken)? });
            if column.is_nullable() {
                field["default"] = Value::Null;
            }
            fields.push(field);
        }

        Ok(json!({ "type": "record", "name": name, "fields": fields }))
    }

    fn kind(self, name: &str, column: &Field, taken: &mut Vec<String>) -> Result<Value, String> {
        let unit = if time_digits(column).is_some_and(|digits| digits > 3) { "micros" } else { "millis" };
        let timed = |kind: &str, logical: &str| json!({ "type": kind, "logicalType": format!("{logical}-{unit}") });
        let kind = match (column.data_type(), specimen(column.data_type())) {
            (DataType::Struct(fields), _) => self.record(name, fields, taken)?,
            (DataType::List(item), _) => json!({ "type": "array", "items": self.kind(name, item, taken)? }),
            (DataType::Timestamp(_, None), _) if !self.is_legacy => timed("long", "local-timestamp"),
            (_, Datum::Timestamp(_)) => timed("long", "timestamp"),
            (_, Datum::Time(_)) => timed(if unit == "millis" { "int" } else { "long" }, "time"),
            (_, Datum::Date(_)) => json!({ "type": "int", "logicalType": "date" }),
            (_, Datum::Decimal(greatest, scale)) => {
                json!({ "type": "bytes", "logicalType": "decimal", "precision": greatest.to_string().len(), "scale": scale })
            }
            (_, Datum::Int(greatest)) if i32::try_from(greatest).is_ok() => "int".into(),
            (_, Datum::Int(_)) => "long".into(),
            (_, Datum::Bool(_)) => "boolean".into(),
            (_, Datum::Float(_)) => "float".into(),
            (_, Datum::Double(_)) => "double".into(),
            (_, Datum::Text(_)) => "string".into(),
            (_, Datum::Bytes(_)) => "bytes".into(),
            (other, Datum::Null) => match entry(other) {
                Some((key, value)) if key.data_type().is_string() => {
                    json!({ "type": "map", "values": self.kind(name, value, taken)? })
                }
                _ => {
                    return Err(format!("column '{}' has type {}, which Avro cannot represent", column.name(), sql_type(column)));
                }
            },
        };
        Ok(if column.is_nullable() { json!(["null", kind]) } else { kind })
    }
}
