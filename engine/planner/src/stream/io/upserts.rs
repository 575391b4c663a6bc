//! The node that converts a source's upserts into a changelog.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use crate::bind::table::PlannedTable;
use crate::catalog::TableDef;
use crate::error::{Code, Diagnostic, Result};
use crate::runtime::graph::Route;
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
    let has_changes = |name: &str| all.format(name).is_some_and(|format| !format.spec.is_append_only);
    if !table.changes_repeat
        || !def.options.iter().any(|(key, name)| matches!(key, "format" | "value.format") && has_changes(&name))
    {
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
