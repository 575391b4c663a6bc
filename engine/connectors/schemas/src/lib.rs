//! Formats with a schema: Avro, Protobuf, and the schema registry.
