//! The node that converts a source's upserts into a changelog.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use crate::bind::table::PlannedTable;
use crate::catalog::{ColumnSource, TableDef};
use crate::error::{Code, Diagnostic, Result};
use crate::optimize::usage::TableUsage;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, Stream};

/// The primary key of a table whose source emits upserts; `None` for other tables.
pub(crate) fn key_of(def: &TableDef) -> Result<Option<&[usize]>> {
    let connector = def.options.text("connector").and_then(|name| def.options.connectors().connector(name));
    let Some(connector) = connector.filter(|connector| connector.gives_upserts(&def.options)) else { return Ok(None) };
    if def.primary_key.is_empty() {
        let message = format!("table `{}`: connector '{}' requires a primary key", def.name, connector.spec().name);
        return Err(Diagnostic::new(Code::UnsupportedSchema, message).at(def.span).hint("add PRIMARY KEY (…) NOT ENFORCED"));
    }
    Ok(Some(&def.primary_key))
}

/// Like `key_of`, but includes tables that may deliver duplicate changes, which are harmless when read as upserts.
pub(crate) fn key_of_planned(table: &PlannedTable) -> Result<Option<&[usize]>> {
    let (def, all) = (&table.def, table.def.options.connectors());
    if !table.changes_repeat || !has_changelog_format(def) {
        return key_of(def);
    }
    let is_topic =
        def.options.text("connector").and_then(|name| all.connector(name)).is_some_and(crate::connect::Connector::takes_records);
    let lacks = match (is_topic, def.primary_key.is_empty()) {
        (true, false) => return Ok(Some(&def.primary_key)),
        (true, true) => "a PRIMARY KEY",
        (false, _) => "a topic, which preserves the order of each key's changes",
    };
    let message = format!("table `{}`: 'table.exec.source.cdc-events-duplicate' requires {lacks}", def.name);
    Err(Diagnostic::new(Code::UnsupportedSchema, message).at(def.span))
}

fn has_changelog_format(def: &TableDef) -> bool {
    let has_changes = |name: &str| def.options.connectors().format(name).is_some_and(|format| !format.spec.is_append_only);
    def.options.iter().any(|(key, name)| matches!(key, "format" | "value.format") && has_changes(&name))
}

/// The primary key of a changelog whose metadata the job reads. A record's old row has the metadata of that record, not of the
/// one that inserted it, so it retracts nothing; the key finds the row. Event time is exempt: a delete needs the change's time.
pub(crate) fn key_for_metadata<'t>(builder: &Builder<'_>, table: &'t PlannedTable, usage: &TableUsage) -> Option<&'t [usize]> {
    let def = &table.def;
    let is_metadata = |at: usize| matches!(def.columns[at].source, ColumnSource::Metadata { .. });
    let reads_metadata = |at: usize| match &table.computed[at] {
        Some(expr) => expr.column_refs().iter().any(|column| table.schema.index_of(&column.name).is_ok_and(is_metadata)),
        None => is_metadata(at),
    };
    let time = table.watermark.as_ref().map(|(time, _)| *time);
    let read = usage.columns.keys().find(|at| Some(**at) != time && reads_metadata(**at));
    // Without a key the row cannot be found.
    let is_needed = read.is_some() && !def.primary_key.is_empty() && has_changelog_format(def);
    (is_needed && builder.uses(PlanRule::RetractedMetadata)).then_some(&def.primary_key)
}

/// Converts the upserts of `source` into a changelog. `key` lists the primary key columns.
pub(crate) fn normalize(builder: &mut Builder<'_>, source: Stream, key: Vec<usize>) -> Stream {
    let schema: SchemaRef = Arc::new(source.base.as_arrow().clone());

    let info = NodeInfo::default()
        .changes(ChangeKind::Retract)
        .keys(key.iter().map(|at| schema.field(*at).name().clone()).collect())
        .state("the last row of each key", Retention::keys("one row for each key that is not deleted".into()));
    let edge = Edge { from: source.node, port: source.port, route: Route::Hash(key.clone()) };
    let node = builder.add(StreamOp::UpsertNormalize { key: key.clone() }, vec![edge], schema, info);
    Stream { node, kind: ChangeKind::Retract, unique_keys: vec![key], ..source }
}
