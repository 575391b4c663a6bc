//! The connector `redis`: a lookup table and an upsert sink.
//!
//! See `docs/design/sinks.md` for why the keys are right after a crash.

mod client;
mod key;
mod layout;
mod lookup;
mod options;
mod sink;

use tiderace_connect::connect::{Connector, ConnectorSpec, Connectors, EditRules};

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "redis",
    doc: "Looks up or writes Redis strings or hashes by primary key.",
    options: options::OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(lookup::plan),
    sink: Some(sink::plan),
    metadata: &[],
};

/// Adds `redis`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&SPEC).of_running(options::RUNTIME_OPTIONS).with_records();
    connectors.with_connector(connector.with_edit_rules(EditRules::new(&[])))
}
