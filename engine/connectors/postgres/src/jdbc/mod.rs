//! The connector `jdbc` with a PostgreSQL URL: Flink's DDL, without Java.

mod block;
mod columns;
mod evolution;
mod fence;
mod group;
mod known_table;
mod ledger;
mod link;
mod lookup;
mod ordered;
mod receipts;
mod refusals;
mod sink;
mod sole_writer;
mod source;
mod stamps;
mod types;
pub mod url;

use tiderace_base::error::Result;
use tiderace_connect::connect::jdbc::{self, DRIVERS, FENCING};
use tiderace_connect::connect::{Connector, ConnectorSpec, SinkRef, SourceRef, TableSpec};

use crate::server::Server;
use crate::values;

const SPEC: ConnectorSpec = jdbc::spec(plan_source, plan_sink);

pub fn connector() -> Connector {
    jdbc::connector(&SPEC)
}

fn plan_source(table: &TableSpec<'_>) -> Result<SourceRef> {
    jdbc::for_mysql(table.options)?.and_then(|mysql| mysql.spec().source).unwrap_or(source::plan)(table)
}

fn plan_sink(table: &TableSpec<'_>) -> Result<SinkRef> {
    jdbc::for_mysql(table.options)?.and_then(|mysql| mysql.spec().sink).unwrap_or(sink::plan)(table)
}

/// Settings shared by source and sink: the server, and the table's name there.
fn address(table: &TableSpec<'_>) -> Result<(Server, String)> {
    let server = url::server(table.options)?;
    let name = jdbc::table_name(table.options, &DRIVERS[..1])?;
    values::check(&table.physical)?;
    Ok((server, name.to_owned()))
}
