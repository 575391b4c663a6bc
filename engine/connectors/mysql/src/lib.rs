//! MySQL: a snapshot of tables, then their changes from the binary log.
//!
//! ```text
//! server ─▶ client ─▶ binlog ─▶ capture (a thread for each server) ─▶ a delivery to each table's reader on core 0
//! ```
//! See `docs/design/mysql.md` for why each change counts once.

#![allow(dead_code, reason = "the sink is not complete")]

mod binlog;
mod capture;
mod catalog;
mod client;
mod gtid;
mod jdbc;
mod offset;
mod options;
mod reader;
mod rows;
mod source;
mod statements;

use tiderace_connect::connect::{Connector, ConnectorSpec, Connectors, EditRules, OptionEffect};

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "mysql-cdc",
    doc: "Reads a MySQL table, and then its changes from the binary log.",
    options: options::OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(source::plan),
    sink: None,
    metadata: options::METADATA,
};

/// Adds `mysql-cdc`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&SPEC).of_running(options::RUNTIME_OPTIONS).upserts_if(options::is_upsert);
    let rules = EditRules::new(&[(OptionEffect::Location, &["database-name", "table-name"])]);
    connectors.with_connector(connector.with_edit_rules(rules))
}
