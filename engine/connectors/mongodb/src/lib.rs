//! MongoDB: a snapshot of a collection, then its change stream.
//!
//! ```text
//! server ─▶ client ─▶ capture (a thread) ─▶ decode ─▶ deliveries ─▶ the reader of core 0
//! ```
//! See `docs/design/cdc.md` for why each change counts once.

mod capture;
mod client;
mod decode;
mod offset;
mod options;
mod reader;
mod source;

use tiderace_connect::connect::{Connector, ConnectorSpec, Connectors, EditRules, OptionEffect};

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "mongodb-cdc",
    doc: "Reads a MongoDB collection, and then its change stream.",
    options: options::OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(source::plan),
    sink: None,
    metadata: decode::METADATA,
};

/// Adds `mongodb-cdc`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&SPEC).of_running(options::RUNTIME_OPTIONS).upserts_if(options::is_upsert);
    let rules = EditRules::new(&[(OptionEffect::Location, &["database", "collection"])]);
    connectors.with_connector(connector.with_edit_rules(rules))
}
