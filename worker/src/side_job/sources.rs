//! Which sources can tell the rows that the job has from them, and with which options they read those once.

use arrow::datatypes::SchemaRef;
use tiderace_engine::connect::key_selection::KeySelection;
use tiderace_engine::connect::{Options, SourceRef, UNCHANGED};
use tiderace_engine::error::Diagnostic;
use tiderace_engine::runtime::graph::SourceSpec;

use super::planned::Declaration;

const STARTUP_MODE: &str = "scan.startup.mode";
/// The options by which a lake source follows commits, and those by which it leaves some out.
pub(crate) const LAKE_STREAMING: &[&str] =
    &["streaming", "monitor-interval", "starting-strategy", "mode", "updateCheckIntervalMillis", "scan.changelog"];
pub(crate) const LAKE_SKIPPING: &[&str] = &[
    "startingVersion",
    "startingTimestamp",
    "start-snapshot-id",
    "start-snapshot-timestamp",
    "ignoreDeletes",
    "skipChangeCommits",
    "streaming-skip-delete-snapshots",
    "streaming-skip-overwrite-snapshots",
];

pub(crate) fn is_capture(table: &Declaration) -> bool {
    table.connector_name().ends_with("-cdc")
}

/// Whether it can be asked for the rows of some keys.
pub(crate) fn selects_keys(table: &Declaration) -> bool {
    matches!(table.connector_name(), "jdbc" | "mysql-cdc" | "postgres-cdc")
}

/// `table` must end by itself.
pub(crate) fn with_keys(table: Declaration, keys: KeySelection) -> Declaration {
    Declaration { options: table.options.with_selected_keys(keys), ..table }
}

/// Whether it is told to start within a log, so that the target may have rows from before.
pub(crate) fn starts_midstream(table: &Declaration) -> bool {
    let complete: &[&str] = if is_capture(table) { &["initial", "snapshot"] } else { &["earliest-offset", "group-offsets"] };
    !is_one_of(&table.options, STARTUP_MODE, complete)
}

/// Also true if the option isn't set.
fn is_one_of(options: &Options, key: &str, values: &[&str]) -> bool {
    options.text(key).is_none_or(|value| values.iter().any(|known| known.eq_ignore_ascii_case(value)))
}

/// How the current rows of `source` are read: by the source itself (`None`), or by another one. The error says why they can't be.
pub(crate) fn read_once(table: &Declaration, source: &SourceRef) -> Result<Option<Declaration>, String> {
    let name = &table.name;
    let options = table.options.clone();
    let is_bounded = source.capabilities().is_bounded;
    let skips_commits = || {
        LAKE_SKIPPING.iter().any(|key| !is_one_of(&options, key, &["false"]))
            || !is_one_of(&options, "starting-strategy", &["TABLE_SCAN_THEN_INCREMENTAL"])
    };
    let options = match table.connector_name() {
        _ if is_capture(table) && starts_midstream(table) => return Err(format!("`{name}` starts without a snapshot")),
        _ if is_capture(table) => match table.metadata.iter().find(|(_, key)| !key.ends_with("_name")) {
            Some((_, key)) => return Err(format!("a snapshot of `{name}` lacks the metadata '{key}'")),
            None => options.with(STARTUP_MODE, "snapshot"),
        },
        "filesystem" | "jdbc" | "delta" | "iceberg" if is_bounded => return Ok(None),
        "delta" | "iceberg" if !skips_commits() => options.without(LAKE_STREAMING),
        connector => return Err(format!("`{name}` ({connector}) may no longer have the rows that the job has read")),
    };
    Ok(Some(with_schema(Declaration { options, ..table.clone() }, source.planned().schema())))
}

/// Has `spec` deliver its rows once, from `bounded` if that is set.
pub(crate) fn end(spec: &mut SourceSpec, bounded: Option<Declaration>) -> Result<(), Diagnostic> {
    if let Some(bounded) = bounded {
        spec.source = bounded.into_source()?;
    }
    // One table's snapshot must not wait for the event time of another.
    if let Some(watermark) = &mut spec.watermark {
        watermark.max_drift = None;
    }
    Ok(())
}

/// The planner may have added a hidden column.
fn with_schema(mut table: Declaration, schema: SchemaRef) -> Declaration {
    table.metadata.extend((table.schema.fields().len()..schema.fields().len()).map(|at| (at, UNCHANGED.to_owned())));
    Declaration { schema, ..table }
}
