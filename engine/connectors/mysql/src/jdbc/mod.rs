//! The connector `jdbc` with a MySQL URL: Flink's DDL, without Java.

mod apply;
mod changes;
mod evolution;
mod ledger;
mod records;
mod sample;
pub mod selection;
mod session;
mod sink;
mod source;
mod target;
mod types;
pub mod url;
mod values;

use tiderace_base::error::Result;
use tiderace_connect::connect::{Connector, ConnectorSpec, TableSpec, jdbc};
use tiderace_connect::format::cells::check_type;

use url::{Address, TableName};

const SPEC: ConnectorSpec = jdbc::spec(source::plan, sink::plan);

pub fn connector() -> Connector {
    jdbc::connector(&SPEC)
}

/// What sources and sinks have in common.
fn locate(table: &TableSpec<'_>) -> Result<(Address, TableName)> {
    for field in table.physical.fields() {
        check_type(field, true)?;
        check_type(field, false).map_err(|error| error.hint("declare it as STRING, which can hold JSON and SET"))?;
    }
    Address::with_table(table.options)
}
