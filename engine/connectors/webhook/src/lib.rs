//! A source of HTTP requests, on a write-ahead log.
//!
//! ```text
//! POST ─▶ decode ─▶ queue ─▶ a log per core: append, fdatasync ─▶ 200
//!                     └─ once durable, in order ─▶ reader ─▶ checkpoint ─▶ truncate the logs
//! ```
//!
//! This crate opens no port: the program serves [`Webhooks::router`]. See `docs/design/webhook.md`.

mod decode;
mod http;
mod keys;
mod metadata;
mod options;
mod queue;
mod reader;
mod record;
mod signature;
mod source;
mod store;
mod tokens;
mod webhooks;

use tiderace_base::sync::lock;
use tiderace_connect::connect::{Connector, ConnectorSpec, Connectors, EditRules};

#[doc(hidden)]
pub use webhooks::{FOLDER, Webhooks, check, check_unused, has_signature_check, signature_header, tables};

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "webhook",
    doc: "Accepts rows over HTTP, and acknowledges them once they are on disk.",
    options: options::OPTIONS,
    takes_format: true,
    takes_partitions: false,
    source: Some(source::plan),
    sink: None,
    metadata: metadata::KEYS,
};

/// Adds the connector `webhook`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&SPEC).of_running(&["log.*", "idempotency.*", "signature.*"]);
    connectors
        .with_connector(connector.with_edit_rules(EditRules::new(&[])).with_condition(options::CHECK, signature::check_columns))
}

fn now_us() -> i64 {
    chrono::Utc::now().timestamp_micros()
}
