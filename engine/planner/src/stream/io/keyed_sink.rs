//! Plans an INSERT. A sink with a primary key deletes by that key, so it gets one row for each key and every delete:
//!
//! ```text
//! statement ───────────────┬─▶ UpsertMaterialize ─▶ sink      unless the key is proven unique
//! statement ───────────────┤
//! source ─▶ DeletedKeys ───┘                                  if the sink's key follows from the source's
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::key_origins::{KeyColumn, KeyOrigin, key_origins};
use super::sink::{self, Fitted, Target};
use super::{copies, local_times, row_keys};
use crate::bind::time::TimeRules;
use crate::connect::ChangelogMode;
use crate::error::{Result, Span};
use crate::expr::{self, column_at, plain_column, unqualified};
use crate::ids::NodeId;
use crate::operators::changelog::SinkInput;
use crate::operators::expiry::ExpiryPlan;
use crate::operators::{PORT_MAIN, RowPolicy};
use crate::parse::interval;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::emission::{Emission, EmissionMode};
use crate::stream::op::{DeletedKeysOp, OnRetraction, StreamOp};
use crate::stream::plan::{Edge, NodeInfo, Retention, StreamNode};
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::row_times;

/// A statement that writes a table.
pub(crate) struct Insert {
    table: Target,
    /// The columns of `table` that it writes, ascending.
    written: Vec<usize>,
    /// For each column of the query, its column of `table`.
    listed: Vec<usize>,
    query: LogicalPlan,
    /// Its rows, materialized, with the columns `written`.
    rows: Fitted,
    /// The same rows, before their last steps became a node.
    steps: Stream,
    emission: Emission,
    times: TimeRules,
    span: Span,
    /// Its own sink, if it has one already.
    sink: Option<NodeId>,
}

/// Writes `stream`, the rows of `query`, to the columns `listed` of `table`.
pub(crate) fn insert(
    builder: &mut Builder<'_>,
    query: &LogicalPlan,
    stream: Stream,
    table: &Target,
    listed: &[usize],
    emission: &Emission,
    span: Span,
) -> Result<()> {
    // A column that must have a value stays, so that its absence is reported.
    let is_written = |at: &usize| listed.contains(at) || table.primary_key.contains(at) || !table.schema.field(*at).is_nullable();
    let all = 0..table.schema.fields().len();
    let is_partial = !all.clone().all(|at| is_written(&at))
        && table.sink.capabilities().updates_columns
        && builder.uses(PlanRule::PartialInserts);
    let written: Vec<usize> = all.filter(|at| !is_partial || is_written(at)).collect();
    let target = table.narrowed(&written);

    let columns: Vec<usize> = listed.iter().filter_map(|column| written.binary_search(column).ok()).collect();
    let mut rows = sink::fit(builder, stream, &target, &columns, span)?;
    let (mode, _) = sink::changelog(&rows.stream, &target, emission, span)?;
    let has_key = !target.primary_key.is_empty();
    let is_shared = has_key && builder.changelogs.statements.get(&target.name).is_some_and(|count| *count > 1);

    let steps = rows.stream.clone();
    let is_copy = || {
        let stores_by_key = mode == ChangelogMode::Upsert && target.sink.capabilities().stores_by_key;
        stores_by_key && !is_shared && is_unique(builder, query, &rows, &target.primary_key)
    };
    rows.stream = match copies::stamps_of(builder, &steps).filter(|_| is_copy()) {
        Some(stamps) => copies::last_changes(builder, rows.stream, stamps, &target.primary_key)?,
        None => builder.materialize(rows.stream)?,
    };

    let table = table.clone();
    let listed = listed.to_vec();
    let query = query.clone();
    let emission = emission.clone();

    let mut insert = Insert { table, written, listed, query, rows, steps, emission, times: builder.times, span, sink: None };
    if !has_key || insert.rows.stream.kind == ChangeKind::Append {
        let node = sink::write(builder, insert.rows.stream.clone(), &target, &insert.emission, span)?;
        insert.mark_times(builder, node);
        insert.sink = Some(node);
    } else if !(is_shared && builder.uses(PlanRule::UpsertMaterialize)) {
        return write_keyed(builder, &[insert], 0);
    }

    if is_shared {
        builder.changelogs.inserts.entry(target.name).or_default().push(insert);
    }

    Ok(())
}

/// Gives one sink to the statements that write one keyed table, if any of them retracts rows or the sink needs each key's rows in
/// order. Call after the last statement.
pub(crate) fn merge_inserts(builder: &mut Builder<'_>) -> Result<()> {
    for mut inserts in std::mem::take(&mut builder.changelogs.inserts).into_values() {
        let retracting = inserts.iter().position(|insert| insert.sink.is_none());
        if retracting.is_none() && !sink::needs_key_order(&inserts[0].table) {
            continue;
        }

        for insert in &mut inserts {
            // Nodes can't be removed, so the sink of an append-only statement now passes its rows on.
            let Some(id) = insert.sink else { continue };
            let schema = builder.plan[insert.rows.stream.node].schema.clone();
            let node = &mut builder.plan[id];
            node.op = StreamOp::Union;
            node.name = format!("{}#{id}", StreamOp::Union.name_prefix());
            node.schema = schema;
            for edge in &mut node.inputs {
                edge.route = Route::Local;
            }

            node.text.details = Vec::new();
            node.text.keys = Vec::new();
            insert.rows.stream.node = id;
            insert.rows.stream.port = PORT_MAIN;
        }

        builder.statement = inserts[retracting.unwrap_or(0)].span;
        match retracting {
            Some(first) => write_keyed(builder, &inserts, first)?,
            None => write_united(builder, &inserts)?,
        }
    }

    Ok(())
}

/// Adds one sink for append-only statements that write whole rows.
fn write_united(builder: &mut Builder<'_>, inserts: &[Insert]) -> Result<()> {
    let Insert { table, emission, span, .. } = &inserts[0];
    let schema = unqualified(&table.schema).map_err(|e| builder.refuse(&e))?;
    let rows = builder.union(inserts.iter().map(|insert| insert.rows.stream.clone()).collect(), &schema)?;
    let node = sink::write(builder, rows, table, emission, *span)?;
    for insert in inserts {
        insert.mark_times(builder, node);
    }
    Ok(())
}

impl Insert {
    /// The table's primary key among the columns of `rows`.
    fn key(&self) -> Vec<usize> {
        self.table.narrowed(&self.written).primary_key
    }

    fn has_unique_key(&self, builder: &Builder<'_>) -> bool {
        is_unique(builder, &self.query, &self.rows, &self.key())
    }

    fn mark_times(&self, builder: &mut Builder<'_>, sink: NodeId) {
        let times = std::mem::replace(&mut builder.times, self.times);
        local_times::mark(builder, sink, &self.query, &self.table, &self.listed);
        builder.times = times;
    }
}

/// Whether the columns `key` of `rows`, which are those of `query`, are known to be unique.
fn is_unique(builder: &Builder<'_>, query: &LogicalPlan, rows: &Fitted, key: &[usize]) -> bool {
    let exact: Vec<Option<usize>> = key.iter().map(|at| rows.exact[*at]).collect();
    rows.stream.unique_keys.iter().any(|unique| unique.iter().all(|at| key.contains(at)))
        || !row_keys::moved(&row_keys::unique_keys(builder, query), &exact).is_empty()
}

/// A table whose deleted keys give keys of the sink.
struct Deletes {
    origin: KeyOrigin,
    /// The sink's key.
    key: Vec<Expr>,
    /// Whether only one key of the table gives each key of the sink, and nothing else does.
    is_exact: bool,
    /// Whether an upsert, too, can remove a row that the job has never seen: by making it fail a filter.
    includes_upserts: bool,
}

/// Adds the sink of `inserts`. The one at `first` retracts rows.
fn write_keyed(builder: &mut Builder<'_>, inserts: &[Insert], first: usize) -> Result<()> {
    let Insert { table, rows, steps, emission, span, .. } = &inserts[first];
    let written = Vec::from_iter(inserts.iter().flat_map(|insert| insert.written.iter().copied()).collect::<BTreeSet<_>>());
    let target = table.narrowed(&written);
    let (mode, key) = sink::changelog(&rows.stream, &target, emission, *span)?;
    let mut deletes = Vec::new();
    if mode == ChangelogMode::Upsert && target.sink.capabilities().stores_by_key {
        for insert in inserts.iter().filter(|insert| insert.sink.is_none()) {
            deletes.extend(deletes_of(builder, insert));
        }
    }

    // `LastChanges` passes on the deletes of unknown rows too, unless a filter has dropped them.
    let is_copy = matches!(builder.plan[rows.stream.node].op, StreamOp::LastChanges(_));
    deletes.retain(|deletes| !is_copy || deletes.origin.is_filtered);

    // A sink takes a key without a net change in the epoch for one without a row, which only holds for these plans.
    let is_direct = deletes.iter().all(|deletes| deletes.is_exact && !deletes.includes_upserts)
        && (deletes.is_empty() || all_upstream(builder, rows.stream.node, is_prompt));
    let is_unique = inserts.len() == 1 && is_direct && inserts[0].has_unique_key(builder);
    let materializes = !is_unique && builder.uses(PlanRule::UpsertMaterialize);

    // Nothing may store the rows on their way to the sink.
    let is_immediate = matches!(emission.mode, EmissionMode::Default | EmissionMode::OnUpdate)
        && builder.plan[rows.stream.node].inputs.iter().all(|edge| edge.from == steps.node);
    if is_unique && is_immediate && mode == ChangelogMode::Upsert && target.sink.capabilities().stores_by_key {
        row_times::drop_state(builder, steps, &key).map_err(|e| builder.refuse(&e))?;
    }

    let is_nullable = |at: usize| {
        let of_insert = |insert: &Insert| {
            insert.written.binary_search(&written[at]).map_or(true, |own| insert.rows.stream.base.field(own).is_nullable())
        };
        inserts.iter().any(of_insert) || !deletes.is_empty() && !key.contains(&at)
    };

    let typed = if materializes { target.schema.clone() } else { builder.plan[rows.stream.node].schema.clone() };
    let fields = typed.fields().iter().enumerate().map(|(at, field)| field.as_ref().clone().with_nullable(is_nullable(at)));
    let schema: SchemaRef = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let mut by_key = Vec::new();
    for deletes in &deletes {
        let find = if is_copy { deleted_in_copied_source } else { deleted_in_source };
        by_key.push(find(builder, deletes, &schema, &key)?);
    }

    let mut stream = rows.stream.clone();
    if materializes {
        stream = materialize(builder, inserts, &written, std::mem::take(&mut by_key), &schema, &key)?;
    } else if !deletes.is_empty() {
        if deletes.iter().any(|deletes| deletes.origin.is_filtered) && all_upstream(builder, stream.node, keeps_order) {
            by_key.push(deleted_keys(builder, &stream, key.clone(), false, &schema, &key));
        }
        if builder.plan[stream.node].schema.fields() != schema.fields() {
            stream = builder.relabelled_as(stream, &schema, "allows deletes that have only a key")?;
            stream.base = unqualified(&nullable_as(&target.schema, &schema)).map_err(|e| builder.refuse(&e))?;
            stream.schema = stream.base.clone();
        }
    }

    let node = sink::write_with_deletes(builder, stream, &by_key, &target, emission, *span)?;
    for insert in inserts {
        insert.mark_times(builder, node);
    }

    Ok(())
}

fn nullable_as(named: &Schema, other: &Schema) -> Schema {
    let fields = named.fields().iter().zip(other.fields()).map(|(named, other)| other.as_ref().clone().with_name(named.name()));
    Schema::new(fields.collect::<Vec<_>>())
}

fn all_upstream(builder: &Builder<'_>, node: NodeId, holds: fn(&StreamNode) -> bool) -> bool {
    builder.plan.upstream(node, |_| true).all(holds)
}

/// Whether a node passes on each key's changes in their order.
fn keeps_order(node: &StreamNode) -> bool {
    use StreamOp::{Chain, KnownRows, RestoreMetadata, RowTimes, Source, UpsertNormalize, UpsertOrder};

    matches!(
        node.op,
        Source(_)
            | Chain { .. }
            | UpsertOrder(_)
            | UpsertNormalize { .. }
            | RestoreMetadata { .. }
            | KnownRows { .. }
            | RowTimes { .. }
    )
}

/// Whether a node emits all effects of a change within its epoch.
fn is_prompt(node: &StreamNode) -> bool {
    let is_immediate = match &node.op {
        StreamOp::LookupJoin(lookup) | StreamOp::BroadcastJoin(lookup) => lookup.deferral.is_none(),
        StreamOp::AsOfJoin(join) | StreamOp::TemporalProbe(join) | StreamOp::TemporalJoin(join) => join.retractions.is_some(),
        op => keeps_order(node) || matches!(op.on_retraction(), OnRetraction::Forwards | OnRetraction::Forgets),
    };
    is_immediate && !node.has_ttl()
}

/// The tables whose deletes reach the sink by their keys. The others report a delete that could not reach it.
fn deletes_of(builder: &mut Builder<'_>, insert: &Insert) -> Vec<Deletes> {
    let is_read = |node: NodeId| {
        builder.plan.upstream(insert.rows.stream.node, |_| true).any(|upstream| std::ptr::eq(upstream, &builder.plan[node]))
    };

    let of_origin = |origin: KeyOrigin| {
        let Fitted { exprs, input, exact, .. } = &insert.rows;
        let key: Vec<KeyColumn> =
            insert.key().iter().map(|at| origin.column(&exprs[*at], input, exact[*at])).collect::<Option<_>>()?;
        let width = builder.tables.planned[&origin.table].def.primary_key.len();
        let read: BTreeSet<&str> =
            key.iter().flat_map(|part| part.expr.column_refs()).map(|column| column.name.as_str()).collect();
        if read.len() < width {
            return None;
        }

        let is_exact = !origin.is_united && (0..width).all(|at| key.iter().any(|part| part.exact == Some(at)));
        let includes_upserts = origin.is_filtered && builder.changelogs.keyed[&origin.table].midstream_upserts.is_some();
        Some(Deletes { origin, key: key.into_iter().map(|part| part.expr).collect(), is_exact, includes_upserts })
    };

    if builder.changelogs.keyed.is_empty() {
        return Vec::new();
    }

    let deletes: Vec<Deletes> = key_origins(builder, &insert.query).into_iter().filter_map(of_origin).collect();
    let unreached = builder.changelogs.keyed.iter().filter(|(table, _)| deletes.iter().all(|d| d.origin.table != **table));
    let unreached: Vec<NodeId> =
        unreached.filter_map(|(_, changes)| changes.midstream_upserts).filter(|node| is_read(*node)).collect();
    if deletes.is_empty() && unreached.is_empty() || !builder.uses(PlanRule::DeletesByKey) {
        return Vec::new();
    }

    for node in unreached {
        if let StreamOp::UpsertNormalize { unknown_deletes, .. } = &mut builder.plan[node].op {
            *unknown_deletes = Some(builder.consistency);
        }
    }

    deletes
}

/// Computes the sink's key from the source's changes, and finds those that are deleted.
fn deleted_in_source(builder: &mut Builder<'_>, deletes: &Deletes, schema: &SchemaRef, key: &[usize]) -> Result<NodeId> {
    let mut source = builder.changelogs.keyed[&deletes.origin.table].source.clone();
    let plain: Option<Vec<usize>> =
        deletes.key.iter().map(|expr| source.schema.maybe_index_of_column(plain_column(expr)?)).collect();
    let columns = match plain {
        Some(columns) if deletes.origin.filters.is_empty() => columns,
        _ => {
            source = key_columns(builder, deletes, Vec::new())?;
            (0..key.len()).collect()
        }
    };
    Ok(deleted_keys(builder, &source, columns, deletes.includes_upserts, schema, key))
}

/// The same for a copy, in which the delete of a row that another one has replaced must leave the key.
fn deleted_in_copied_source(builder: &mut Builder<'_>, deletes: &Deletes, schema: &SchemaRef, key: &[usize]) -> Result<NodeId> {
    let stamped_row = expr::columns(&builder.changelogs.keyed[&deletes.origin.table].source.schema);
    let stamped = key_columns(builder, deletes, stamped_row)?;

    let columns = Vec::from_iter(0..key.len());
    let changes = copies::last_changes_of_stamped(builder, &stamped, &columns)?;
    Ok(deleted_keys(builder, &changes, columns, deletes.includes_upserts, schema, key))
}

/// The sink's key for each of the source's changes, followed by `others`.
fn key_columns(builder: &mut Builder<'_>, deletes: &Deletes, others: Vec<Expr>) -> Result<Stream> {
    let source = builder.changelogs.keyed[&deletes.origin.table].source.clone();
    let filtered = deletes.origin.filters.iter().fold(source, Stream::filter);
    let mut names: Vec<String> = (0..deletes.key.len()).map(|at| format!("__key{at}")).collect();
    names.extend((0..others.len()).map(|at| format!("__value{at}")));

    let stream = builder.columns(filtered, [deletes.key.clone(), others].concat(), &names)?;
    // A key that can't be computed is in no target. The query reports it, unless it filters the row out.
    builder.plan[stream.node].policy = RowPolicy::Skip;
    Ok(stream)
}

/// `columns` of `input` are the sink's key.
fn deleted_keys(
    builder: &mut Builder<'_>,
    input: &Stream,
    columns: Vec<usize>,
    includes_upserts: bool,
    schema: &SchemaRef,
    key: &[usize],
) -> NodeId {
    let info = NodeInfo::default()
        .changes(ChangeKind::Retract)
        .keys(columns.iter().map(|at| input.shown[*at].clone()).collect())
        .detail("deletes by key, for rows that the target has from elsewhere");
    let op = DeletedKeysOp { input: builder.plan[input.node].schema.clone(), columns, key: key.to_vec(), includes_upserts };
    let edge = Edge { from: input.node, port: input.port, route: Route::Local };
    builder.add(StreamOp::DeletedKeys(op), vec![edge], schema.clone(), info)
}

/// `schema` has the columns `written` of the table.
fn materialize(
    builder: &mut Builder<'_>,
    inserts: &[Insert],
    written: &[usize],
    by_key: Vec<NodeId>,
    schema: &SchemaRef,
    key: &[usize],
) -> Result<Stream> {
    let names: Vec<String> = schema.fields().iter().map(|field| field.name().clone()).collect();
    let mut edges = Vec::new();
    let mut inputs = Vec::new();
    for insert in inserts {
        let mut rows = insert.rows.stream.clone();
        let own = |at: usize| insert.written.binary_search(&written[at]).ok();
        if insert.written != written {
            let null = |at: usize| ScalarValue::try_from(schema.field(at).data_type()).map(|null| Expr::Literal(null, None));
            let exprs = (0..names.len()).map(|at| own(at).map_or_else(|| null(at), |own| Ok(column_at(&rows.schema, own))));
            let exprs = exprs.collect::<Result<Vec<_>, _>>().map_err(|e| builder.refuse(&e))?;
            rows = builder.columns(rows, exprs, &names)?;
        }
        edges.push(Edge { from: rows.node, port: rows.port, route: Route::Hash(key.to_vec()) });
        inputs.push(SinkInput::new((0..names.len()).filter(|at| own(*at).is_some()).collect(), rows.kind == ChangeKind::Append));
    }

    // An input that forgets rows without retracting them would leave them here for ever.
    let upstream = edges.iter().flat_map(|edge| builder.plan.upstream(edge.from, |_| true));
    let ttl_us = upstream.filter_map(StreamNode::ttl_us).max();
    edges.extend(by_key.into_iter().map(|from| Edge { from, port: PORT_MAIN, route: Route::Hash(key.to_vec()) }));

    let mut retention = "every current row of the result".to_owned();
    retention.extend(ttl_us.map(|us| format!("; a key is forgotten {} after its last row", interval::literal(0, 0, us))));

    let info = NodeInfo::default()
        .changes(ChangeKind::Retract)
        .keys(key.iter().map(|at| names[*at].clone()).collect())
        .detail("passes on the newest row of each key, as the sink's key is not known to be unique")
        .state("the rows of each key", Retention::keys(retention));

    let node = builder.add(StreamOp::UpsertMaterialize { key: key.to_vec(), inputs }, edges, schema.clone(), info);
    builder.plan[node].expiry = ttl_us.map(|ttl_us| ExpiryPlan {
        input: schema.clone(),
        keys: key.to_vec(),
        ttl_us,
        renews: true,
        retracts: false,
        keeps_rows: false,
    });

    let base = unqualified(schema).map_err(|e| builder.refuse(&e))?;
    let stream = Stream::behind(node, base, vec![TimeRole::None; names.len()], ChangeKind::Retract, false);
    Ok(Stream { partitioned_at: Some((node, key.to_vec())), ..stream })
}
