//! The connectors `http`, a lookup table and a sink, and `http-async-sink`, which is Flink's name for the sink.
//!
//! See `docs/design/sinks.md` for why a request keeps its idempotency key.

#[doc(hidden)]
pub mod client;
mod codes;
#[doc(hidden)]
pub mod delivery;
mod endpoint;
mod gateway;
mod lookup;
mod oidc;
mod options;
mod sink;
mod template;

use tiderace_connect::connect::{Connector, ConnectorSpec, Connectors, EditRules, OptionEffect};

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "http",
    doc: "Looks up rows with HTTP requests, or sends rows to an HTTP endpoint.",
    options: &options::ALL,
    takes_format: false,
    takes_partitions: false,
    source: Some(lookup::plan),
    sink: Some(sink::plan),
    metadata: &[],
};

const SINK_SPEC: ConnectorSpec = ConnectorSpec {
    name: "http-async-sink",
    doc: "Flink's name for the sink of `http`.",
    options: &options::OF_SINK,
    source: None,
    ..SPEC
};

/// Adds `http` and `http-async-sink`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let rules = EditRules::new(&[(OptionEffect::Values, &[options::FORMAT])]);
    let connector = |spec| Connector::new(spec).of_running(options::RUNTIME_OPTIONS).with_records().with_edit_rules(rules);
    connectors.with_connector(connector(&SPEC)).with_connector(connector(&SINK_SPEC))
}
