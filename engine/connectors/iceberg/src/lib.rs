//! The connector `iceberg`. This crate handles catalogs and metadata; `tiderace-lake` reads and writes the rows.
//!
//! ```text
//! table ─▶ write ─▶ read ─▶ state ─▶ catalog, manifest ─▶ metadata
//! ```
//!
//! See `docs/design/lakes.md` for which parts are the `iceberg` crate's.

mod catalog;
mod error;
mod manifest;
mod metadata;
mod options;
mod partitioning;
mod read;
mod recent;
mod state;
mod table;
mod write;

use std::sync::Arc;

use tiderace_base::error::Result;
use tiderace_connect::connect::{
    Connector, ConnectorSpec, Connectors, EditRules, OptionEffect, Options, SinkRef, SourceRef, TableDescription, TableSpec,
};
use tiderace_lake::store::Access;
use tiderace_lake::table::TableRef;
use tiderace_lake::{sink, source};

use self::options::Settings;

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "iceberg",
    doc: "Reads an Apache Iceberg table or follows its commits; appends or upserts rows exactly once.",
    options: &options::OPTIONS,
    takes_format: false,
    takes_partitions: true,
    source: Some(plan_source),
    sink: Some(plan_sink),
    metadata: &[],
};

/// Adds `iceberg`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&SPEC).of_running(&options::RUNTIME_OPTIONS).described_by(describe);
    let rules = EditRules::new(&[(OptionEffect::Location, &["warehouse", "catalog-database", "catalog-table"])]);
    connectors.with_connector(connector.with_edit_rules(rules))
}

/// The table that a sink with these options writes, for tests.
#[doc(hidden)]
pub fn table(options: &Options) -> Result<TableRef> {
    Ok(Arc::new(Settings::read(options, options.required(catalog::TABLE)?, Access::Write)?.table))
}

fn describe(options: &Options) -> Result<TableDescription> {
    source::describe(&Settings::read(options, options.required(catalog::TABLE)?, Access::Read)?.table)
}

fn plan_source(spec: &TableSpec<'_>) -> Result<SourceRef> {
    let Settings { table, source, .. } = Settings::read(spec.options, spec.name, Access::Read)?;
    source::plan(spec, Arc::new(table), source)
}

fn plan_sink(spec: &TableSpec<'_>) -> Result<SinkRef> {
    let Settings { table, mut sink, .. } = Settings::read(spec.options, spec.name, Access::Write)?;
    sink.partitioned_by = write::definition::check_partitioning(&table.0, spec)?;
    sink::plan(spec, Arc::new(table), sink)
}
