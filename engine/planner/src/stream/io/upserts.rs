//! The nodes that convert a source's upserts into a changelog.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema, SchemaRef};

use super::changelog::{has_changelog_format, starts_midstream};
use super::readers::Reader;
use crate::bind::table::{PlannedTable, has_format_of};
use crate::catalog::{ColumnSource, TableDef};
use crate::connect::Connector;
use crate::connect::table_options::{CHANGELOG_COMPLETE, CHANGELOG_FILTER};
use crate::error::{Code, Diagnostic, Result};
use crate::expr::{clock, column_at, unqualified};
use crate::ids::NodeId;
use crate::operators::changelog::{Unchanged, UpsertOrderPlan};
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};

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

fn is_topic(def: &TableDef) -> bool {
    let connector = def.options.text("connector").and_then(|name| def.options.connectors().connector(name));
    connector.is_some_and(Connector::takes_records)
}

/// Whether the table has a primary key, and a producer that delivers at least once.
pub(super) fn may_repeat(table: &PlannedTable) -> bool {
    is_topic(&table.def)
        && !table.is_complete
        && has_format_of(&table.def.options, &["debezium", "canal-json", "maxwell-json"])
        && !table.def.primary_key.is_empty()
}

/// Like `key_of`, but includes tables that may deliver duplicate changes, which are harmless when read as upserts.
pub(crate) fn key_of_planned<'t>(builder: &Builder<'_>, name: &str, table: &'t PlannedTable) -> Result<Option<&'t [usize]>> {
    let def = &table.def;
    if def.options.copy().is_some_and(|copy| copy.is_stateless) {
        return Ok(None);
    }

    // These readers keep state for each row anyway.
    let repeats_by_default = || {
        let was_upserts = builder.changelogs.stored_checks.get(name).is_some_and(|checks| checks.is_upserts);
        let counts = |reader| matches!(reader, Reader::Total | Reader::Groups | Reader::Rows);
        may_repeat(table)
            && !starts_midstream(def)
            && builder.joins.state_ttl_us == 0
            && (was_upserts || builder.changelogs.readers.of(name).iter().any(|scan| counts(scan.reader)))
            && builder.uses(PlanRule::RepeatedChanges)
    };

    let needs_old_rows = [
        (table.is_complete, CHANGELOG_COMPLETE, "are not a complete changelog"),
        (table.filters_changelog, CHANGELOG_FILTER, "cannot be filtered before they are kept"),
    ];
    if let Some((_, option, outcome)) = needs_old_rows.into_iter().find(|(is_set, ..)| *is_set)
        && key_of(def)?.is_some()
    {
        let message = format!("table `{}`: upserts lack their old rows, so they {outcome}", def.name);
        return Err(Diagnostic::new(Code::InvalidOption, message)
            .at(def.options.span(option).unwrap_or(def.span))
            .hint(format!("remove '{option}'; the job keeps the last row of each key")));
    }

    if !has_changelog_format(def) || !table.changes_repeat.unwrap_or_else(repeats_by_default) {
        return key_of(def);
    }

    let lacks = match (is_topic(def), def.primary_key.is_empty()) {
        (true, false) => return Ok(Some(&def.primary_key)),
        (true, true) => "a PRIMARY KEY",
        (false, _) => "a topic, which preserves the order of each key's changes",
    };

    let message = format!("table `{}`: 'table.exec.source.cdc-events-duplicate' requires {lacks}", def.name);
    Err(Diagnostic::new(Code::UnsupportedSchema, message).at(def.span))
}

/// Whether to ask a source of upserts to mark its updates and their unchanged values. `read` lists the columns that it delivers.
pub(crate) fn fills_unchanged(builder: &Builder<'_>, name: &str, table: &PlannedTable, read: &[usize]) -> bool {
    let def = &table.def;
    let connector = def.options.text("connector").and_then(|name| def.options.connectors().connector(name));
    let may_be_long = |at: &usize| {
        let kind = table.schema.field(*at).data_type();
        let is_value = matches!(def.columns[*at].source, ColumnSource::Physical) && !def.primary_key.contains(at);
        is_value && !kind.is_primitive() && *kind != DataType::Boolean
    };

    // A temporal join reads the upserts themselves if their time is metadata.
    let is_metadata = |(time, _): &(usize, _)| matches!(def.columns[*time].source, ColumnSource::Metadata { .. });
    let is_bypassed = table.watermark.as_ref().is_some_and(is_metadata)
        && builder.changelogs.readers.of(name).iter().any(|scan| scan.reader == Reader::Versions);

    connector.is_some_and(Connector::can_mark_unchanged)
        && (read.iter().any(may_be_long) || starts_midstream(def))
        && !is_bypassed
        && builder.uses(PlanRule::UnchangedValues)
}

/// How to fill a source node's rows, which have the columns `wanted` of the table, and end with the marks at `column`. The
/// connector delivers the columns `read`.
pub(crate) fn unchanged(table: &PlannedTable, read: &[usize], wanted: &[usize], column: usize) -> Unchanged {
    let bit = |column: usize| read.iter().position(|at| *at == column).filter(|_| !table.def.primary_key.contains(&column));
    let bits_of = |at: &usize| match &table.computed[*at] {
        None => Vec::from_iter(bit(*at)),
        Some(expr) => {
            let columns = expr.column_refs().into_iter().filter_map(|column| table.schema.index_of(&column.name).ok());
            // The clock is an input that always changes.
            let clock = (expr.is_volatile() || clock::needs_time(expr)).then_some(usize::MAX);
            columns.filter_map(bit).collect::<BTreeSet<_>>().into_iter().chain(clock).collect()
        }
    };

    let mut bits: Vec<Vec<usize>> = wanted.iter().map(bits_of).collect();
    bits.resize(column + 1, Vec::new());
    Unchanged::new(table.def.name.clone(), column, bits)
}

/// Whether the upserts of a key may come from several partitions.
pub(crate) fn needs_order(builder: &Builder<'_>, def: &TableDef) -> bool {
    let connector = def.options.text("connector").and_then(|name| def.options.connectors().connector(name));
    connector.is_some_and(Connector::can_stamp_records) && builder.uses(PlanRule::MovedKeys)
}

/// Drops the outdated upserts of `source`, and its column `stamps`.
pub(crate) fn order(builder: &mut Builder<'_>, mut source: Stream, key: &[usize], stamps: usize) -> Result<Stream> {
    let table = builder.plan[source.node].name.clone();
    let input = builder.plan[source.node].schema.clone();
    let mut fields = input.fields().to_vec();
    fields.remove(stamps);
    source.roles.remove(stamps);

    let schema = Arc::new(Schema::new_with_metadata(fields, input.metadata().clone()));
    let base = unqualified(&schema).map_err(|e| builder.refuse(&e))?;
    let retention = Retention::keys("a deleted key stays until all partitions are read past its delete".into());
    let info = NodeInfo::default()
        .changes(ChangeKind::Retract)
        .keys(key.iter().map(|at| schema.field(*at).name().clone()).collect())
        .state("the partition and timestamp of each key", retention);
    let edge = Edge { from: source.node, port: source.port, route: Route::Hash(key.to_vec()) };
    let op = StreamOp::UpsertOrder(UpsertOrderPlan::new(table, input, key.to_vec(), stamps, builder.consistency));
    Ok(Stream::behind(builder.add(op, vec![edge], schema, info), base, source.roles, source.kind, source.has_watermark))
}

/// The upserts of `node` with the outdated ones, for a reader that sorts them by time.
pub(crate) fn unordered(builder: &mut Builder<'_>, node: NodeId) -> Result<NodeId> {
    let StreamOp::UpsertOrder(plan) = &builder.plan[node].op else { return Ok(node) };
    let base = unqualified(&plan.input).map_err(|e| builder.refuse(&e))?;
    let width = plan.input.fields().len();
    let kept = (0..width).filter(|at| *at != plan.stamps);
    let (exprs, names): (Vec<_>, Vec<_>) = kept.map(|at| (column_at(&base, at), base.field(at).name().clone())).unzip();
    let source = Stream::behind(builder.plan[node].inputs[0].from, base, vec![TimeRole::None; width], ChangeKind::Retract, true);
    Ok(builder.columns(source, exprs, &names)?.node)
}

/// Notes that a reader of `node` needs every version of a key, so that no outdated upsert is dropped silently.
pub(crate) fn require_history(builder: &mut Builder<'_>, mut node: NodeId) {
    while let Some(from) = builder.plan[node].inputs.first().map(|edge| edge.from) {
        if let StreamOp::UpsertOrder(plan) = &mut builder.plan[node].op {
            plan.needs_history = true;
        }
        node = from;
    }
}

/// Converts the upserts of `source` into a changelog. `key` lists the primary key columns.
pub(crate) fn normalize(builder: &mut Builder<'_>, source: Stream, key: Vec<usize>, unchanged: Option<Unchanged>) -> Stream {
    let schema: SchemaRef = Arc::new(source.base.as_arrow().clone());

    let info = NodeInfo::default()
        .changes(ChangeKind::Retract)
        .keys(key.iter().map(|at| schema.field(*at).name().clone()).collect())
        .state("the last row of each key", Retention::keys("one row for each key that is not deleted".into()));
    let is_routed = matches!(builder.plan[source.node].op, StreamOp::UpsertOrder(_));
    let edge =
        Edge { from: source.node, port: source.port, route: if is_routed { Route::Local } else { Route::Hash(key.clone()) } };
    let op = StreamOp::UpsertNormalize { key: key.clone(), unknown_deletes: None, unchanged };
    let node = builder.add(op, vec![edge], schema, info);
    Stream { node, kind: ChangeKind::Retract, unique_keys: vec![key], ..source }
}
