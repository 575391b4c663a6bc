//! PostgreSQL: change data capture (`postgres-cdc`), and a sink, lookups and scans (`jdbc`).
//!
//! See `docs/design/cdc.md` and `docs/design/sinks.md` for why each row arrives once.

mod catalog;
mod cdc;
mod connection;
mod describe;
mod fault;
mod jdbc;
mod login;
mod message;
mod selection;
mod server;
mod tls;
mod values;

use tiderace_connect::connect::jdbc::{check_refused, refused};
use tiderace_connect::connect::{Connector, Connectors, EditRules, OptionEffect};

/// Adds `postgres-cdc` and `jdbc`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let cdc = Connector::new(&cdc::SPEC).of_running(cdc::RUNTIME_OPTIONS).upserts_if(cdc::is_upsert).marks_unchanged();
    let cdc_rules = EditRules::new(&[
        (OptionEffect::Location, &["database-name", "schema-name", "table-name"]),
        (OptionEffect::None, &["slot.name", "debezium.publication.name"]),
    ]);
    let cdc = cdc.with_edit_rules(cdc_rules).listed_by(describe::list_captured).with_history(describe::history);
    connectors.with_connector(cdc).with_connector(jdbc::connector().listed_by(describe::list_jdbc))
}
