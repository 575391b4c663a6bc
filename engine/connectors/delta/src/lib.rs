//! The connector `delta`. This crate handles the transaction log; `tiderace-lake` reads and writes the rows.
//!
//! ```text
//! unity ─▶ table ─▶ snapshot ─▶ history, write ─▶ state ─▶ metadata ─▶ log
//! ```
//!
//! See `docs/design/lakes.md` for which parts are Delta Kernel's.

mod history;
mod log;
mod metadata;
mod options;
mod snapshot;
mod state;
mod table;
mod unity;
mod write;

use arrow::datatypes::DataType;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{
    Connector, ConnectorSpec, Connectors, EditRules, OptionEffect, Options, SinkRef, SourceRef, TableDescription, TableSpec,
};
use tiderace_lake::store::Access;
use tiderace_lake::table::TableRef;
use tiderace_lake::{sink, source};

use self::options::Settings;

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "delta",
    doc: "Reads a Delta Lake table or follows its commits; appends or upserts rows exactly once.",
    options: &options::OPTIONS,
    takes_format: false,
    takes_partitions: true,
    source: Some(plan_source),
    sink: Some(plan_sink),
    metadata: &[],
};

/// Adds `delta`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&SPEC).of_running(&options::RUNTIME_OPTIONS).described_by(describe);
    connectors.with_connector(
        connector
            .with_edit_rules(EditRules::new(&[(OptionEffect::Path, &["table-path"]), (OptionEffect::Location, &[unity::TABLE])])),
    )
}

/// The table that a sink with these options writes, for the tests of `tiderace-lake`.
#[doc(hidden)]
pub fn table(options: &Options) -> Result<TableRef> {
    Ok(Settings::read(options, Access::Write)?.table)
}

fn describe(options: &Options) -> Result<TableDescription> {
    source::describe(&*Settings::read(options, Access::Read)?.table)
}

fn plan_source(spec: &TableSpec<'_>) -> Result<SourceRef> {
    let settings = Settings::read(spec.options, Access::Read)?;
    source::plan(spec, settings.table, settings.source)
}

fn plan_sink(spec: &TableSpec<'_>) -> Result<SinkRef> {
    let settings = Settings::read(spec.options, Access::Write)?;
    check_partitions(spec)?;
    sink::plan(spec, settings.table, settings.sink)
}

fn check_partitions(spec: &TableSpec<'_>) -> Result<()> {
    let mut columns = spec.partitioned_by.iter().map(|column| spec.schema.field(*column));
    let has_no_text = |stored: DataType| stored.is_nested() || stored == DataType::Binary;
    let what = match columns.find(|field| metadata::schema::stored_type(field.data_type()).is_ok_and(has_no_text)) {
        Some(field) => format!("the binary or nested column `{}`", field.name()),
        None if spec.partitioned_by.len() >= spec.physical.fields().len() => "all its columns".to_owned(),
        None => return Ok(()),
    };

    Err(Diagnostic::new(Code::UnsupportedSchema, format!("Delta table '{}' cannot be partitioned by {what}", spec.name))
        .hint("change PARTITIONED BY"))
}
