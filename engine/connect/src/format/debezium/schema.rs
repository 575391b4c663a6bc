//! The schema that Kafka Connect's JSON converter embeds in each record: how the values of each column are encoded.

use serde_json::Value;

use crate::format::columns::{Column, Kind};
use crate::format::json::RecordReader;
use crate::format::names::{Place, Target};
use crate::format::wire::{Unit, Wire};

/// Sets how the columns of `reader` are read, by the schema of an envelope or of a plain row.
pub fn apply(schema: &str, reader: &mut RecordReader) {
    let schema: Value = serde_json::from_str(schema).unwrap_or_default();
    let fields = |of: &Value| of["fields"].as_array().cloned().unwrap_or_default();
    let outer = fields(&schema);
    let image = outer.iter().find(|field| field["field"] == "after").or_else(|| outer.iter().find(|f| f["field"] == "before"));
    let fields = image.map_or(outer.clone(), fields);

    for column in reader.columns().iter_mut() {
        column.set_wire(Wire::Plain);
    }

    for field in &fields {
        let name = field["field"].as_str().unwrap_or_default();
        if let Target::Column(at) = reader.names().find(&mut Place::default(), name) {
            set(&mut reader.columns()[at], field);
        }
    }
}

fn set(column: &mut Column, schema: &Value) {
    column.wire = wire(schema);
    match &mut column.kind {
        Kind::List { child, .. } => set(child, &schema["items"]),
        Kind::Map { values, .. } => set(values, &schema["values"]),
        Kind::Struct { children, names, .. } => {
            for field in schema["fields"].as_array().into_iter().flatten() {
                let name = field["field"].as_str().unwrap_or_default();
                if let Target::Column(at) = names.find(&mut Place::default(), name) {
                    set(&mut children[at], field);
                }
            }
        }
        _ => {}
    }
}

fn wire(schema: &Value) -> Wire {
    match schema["name"].as_str().unwrap_or_default() {
        "org.apache.kafka.connect.data.Decimal" => {
            let scale = &schema["parameters"]["scale"];
            let scale = scale.as_str().and_then(|text| text.parse().ok()).or_else(|| i32::try_from(scale.as_i64()?).ok());
            scale.map_or(Wire::Untold(Default::default()), Wire::Decimal)
        }
        "io.debezium.data.VariableScaleDecimal" => Wire::VariableDecimal,
        "io.debezium.time.Date" | "org.apache.kafka.connect.data.Date" => Wire::Days,
        "io.debezium.time.Time" | "org.apache.kafka.connect.data.Time" => Wire::TimeOfDay(Unit::Milli),
        "io.debezium.time.MicroTime" => Wire::TimeOfDay(Unit::Micro),
        "io.debezium.time.NanoTime" => Wire::TimeOfDay(Unit::Nano),
        "io.debezium.time.Timestamp" | "org.apache.kafka.connect.data.Timestamp" => Wire::ClockTime(Unit::Milli),
        "io.debezium.time.MicroTimestamp" => Wire::ClockTime(Unit::Micro),
        "io.debezium.time.NanoTimestamp" => Wire::ClockTime(Unit::Nano),
        "io.debezium.time.IsoDate" | "io.debezium.time.IsoTime" | "io.debezium.time.IsoTimestamp" => Wire::IsoText,
        _ => Wire::Plain,
    }
}
