//! The connector `clickhouse`: a sink for appends and upserts.
//!
//! See `docs/design/sinks.md` for why each row arrives once.

mod block;
mod client;
mod column;
mod commits;
mod options;
mod publisher;
mod sending;
mod sink;
mod sql;
mod stored_deletes;
mod table;
mod trial;
mod types;
mod views;
mod window;
mod writer;

use tiderace_connect::connect::{Connector, ConnectorSpec, Connectors, EditRules, OptionEffect};

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "clickhouse",
    doc: "Appends rows to a ClickHouse table exactly once, or upserts them by primary key.",
    options: options::OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: None,
    sink: Some(sink::plan),
    metadata: &[],
};

/// Adds `clickhouse`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let rules = EditRules::new(&[(OptionEffect::Location, &[options::DATABASE, options::TABLE])]);
    connectors.with_connector(Connector::new(&SPEC).of_running(options::RUNTIME_OPTIONS).with_edit_rules(rules))
}
