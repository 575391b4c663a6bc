//! The fields of Debezium's envelope that metadata columns read.

use arrow::datatypes::FieldRef;

use super::DebeziumLines;
use crate::format::changelog::members;
use crate::format::envelope::{Envelope, Enveloped};

impl Enveloped for DebeziumLines {
    fn envelope_of(&self, text: &str, columns: &[(FieldRef, String)]) -> Option<Envelope> {
        let keeps_schema = columns.iter().any(|(_, key)| key == "schema");
        // The record may follow its key.
        read(text, keeps_schema).or_else(|| read(text.split_once("}\t")?.1, keeps_schema))
    }
}

fn read(text: &str, keeps_schema: bool) -> Option<Envelope> {
    let scratch = &mut String::new();
    let [schema, payload, source, time] = members(text, ["schema", "payload", "source", "ts_ms"], scratch).ok()?;
    let [source, time] = match payload {
        Some(payload) => members(payload, ["source", "ts_ms"], scratch).ok()?,
        None => [source, time],
    };

    Some(Envelope {
        schema: schema.filter(|_| keeps_schema).map(str::to_owned),
        source: source.and_then(|source| serde_json::from_str(source).ok()).unwrap_or_default(),
        time_ms: time.and_then(|time| time.parse().ok()),
    })
}
