//! Formats with a schema: Avro, Protobuf, JSON Schema, and the schema registry.
//!
//! The table decides names and types, the writer's schema how bytes are read. Each pair of them is compiled once, into steps that
//! go from a record's bytes straight into columns and skip what the plan doesn't need.

#[macro_use]
mod options;

mod avro;
mod datum;
mod decoder;
mod describe;
mod encoder;
mod framing;
mod input;
mod json_schema;
mod protobuf;
mod registry;
mod view;

use tiderace_connect::connect::Connectors;

#[doc(hidden)]
pub use describe::list_topics;

/// Adds `avro`, `avro-confluent`, `debezium-avro-confluent`, `json-schema` and `protobuf`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let formats = [&avro::BARE, &avro::CONFLUENT, &avro::DEBEZIUM, &json_schema::FORMAT, &protobuf::FORMAT];
    formats.into_iter().fold(connectors, Connectors::with_format)
}
