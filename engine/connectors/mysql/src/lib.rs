//! MySQL: a snapshot of tables and then their changes (`mysql-cdc`), and a sink, lookups and scans (`jdbc`).
//!
//! ```text
//! server ─▶ client ─▶ binlog ─▶ capture (a thread for each server) ─▶ a delivery to each table's reader on core 0
//! ```
//! See `docs/design/cdc.md` for why each change counts once.

mod binlog;
mod capture;
mod cascades;
mod catalog;
mod charset;
mod client;
mod column;
mod describe;
mod history;
mod jdbc;
mod key;
mod lag;
mod offset;
mod options;
mod reader;
mod rows;
mod source;
mod statements;

use tiderace_connect::connect::jdbc::with_mysql;
use tiderace_connect::connect::{Connector, ConnectorSpec, Connectors, EditRules, OptionEffect, gtid};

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

/// Adds `mysql-cdc`, and `jdbc` for MySQL's URLs.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&SPEC).of_running(options::RUNTIME_OPTIONS).upserts_if(options::is_upsert);
    let rules = EditRules::new(&[(OptionEffect::Location, &["database-name", "table-name"])]);
    let connector = connector.with_edit_rules(rules).listed_by(describe::list_captured).with_history(history::read);
    with_mysql(connectors, jdbc::connector().listed_by(describe::list_jdbc)).with_connector(connector)
}
