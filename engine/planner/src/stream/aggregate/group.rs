//! GROUP BY without a window.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::DFSchemaRef;
use datafusion::logical_expr::Expr;

use super::{Calls, keys_bound, with_names};
use crate::error::{Code, Diagnostic, Result};
use crate::expr::{column_at, plain_column};
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::operators::aggregate::GroupPlan;
use crate::runtime::graph::Route;
use crate::settings::AggregatePhases;
use crate::stream::builder::{Builder, with_types};
use crate::stream::emission::{Emission, EmissionMode};
use crate::stream::expiry::{self, Kept};
use crate::stream::known_rows;
use crate::stream::op::GroupOp;
use crate::stream::op::StreamOp;
use crate::stream::phrase::reworded;
use crate::stream::plan::Edge;
use crate::stream::plan::{NodeInfo, StreamPlan};
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::row_identity;
use crate::stream::sql_text::spell;
use crate::stream::untimed_windows;

pub(crate) fn aggregate(
    builder: &mut Builder<'_>,
    input: Stream,
    keys: &[Expr],
    calls: Calls,
    schema: &DFSchemaRef,
    emission: &Emission,
) -> Result<Stream> {
    if let Some(note) = &untimed_windows::behind(builder, &input) {
        untimed_windows::check_emission(note, emission)?;
    }
    check(builder, emission)?;

    let kind = input.kind;
    let has_watermark = input.has_watermark;
    let mut exprs: Vec<Expr> = keys.iter().chain(&calls.exprs).cloned().collect();
    let descriptions = calls.shown.clone();
    let totals = calls.totals.clone();
    let key_names: Vec<String> = keys.iter().map(|key| spell(key, input.names())).collect();
    let is_of_fixed_size = calls.are_of_fixed_size(kind == ChangeKind::Append);

    // No TTL for a grand total over changing input: deletes would empty it, while its row remains.
    let expiring = Vec::from_iter(0..if kind == ChangeKind::Append || totals.is_empty() { keys.len() } else { 0 });
    let ttl_us = expiry::ttl_us(builder, &expiring);
    let expires = ttl_us.is_some();
    let read: Vec<usize> = exprs.iter().filter_map(|expr| input.schema.maybe_index_of_column(plain_column(expr)?)).collect();
    let (input, identity) = match ttl_us {
        Some(ttl_us) => row_identity::carry(builder, input, ttl_us, |at| read.contains(&at))?,
        None => (input, None),
    };
    exprs.extend(identity.into_iter().flatten().filter(|at| !read.contains(at)).map(|at| column_at(&input.schema, at)));

    let names: Vec<String> =
        (0..keys.len()).map(|i| format!("__key{i}")).chain((0..exprs.len() - keys.len()).map(|i| format!("__arg{i}"))).collect();
    let placed = builder.columns(input, exprs, &names)?;

    // Expiry drops unknown deletes itself.
    let placed = if expires { placed } else { known_rows::checked(builder, placed)? };
    let columns = with_names(placed.base.as_arrow(), &key_names);
    let roles: Vec<TimeRole> = placed.roles[..keys.len()].to_vec();

    let plan = GroupPlan {
        input: columns.clone(),
        keys: (0..keys.len()).collect(),
        calls: calls.over(&columns, keys.len())?,
        append_only: kind == ChangeKind::Append,
    };
    plan.check().map_err(|e| e.at(builder.statement))?;

    let changes = if plan.emits_append_only() { ChangeKind::Append } else { ChangeKind::Retract };
    let output = plan.output_schema();
    let route = if keys.is_empty() { Route::Single } else { Route::Hash((0..keys.len()).collect()) };

    let mut info = NodeInfo::default().changes(changes).keys(key_names.clone()).state(
        if descriptions.is_empty() { "the keys seen".to_owned() } else { "a group's accumulators".to_owned() },
        keys_bound(&key_names, is_of_fixed_size),
    );
    let shown: Vec<String> = key_names.iter().chain(&descriptions).cloned().collect();
    info = info.shown(&shown);

    if !descriptions.is_empty() {
        info = info.detail(descriptions.join(", "));
    }

    let kept = match (plan.append_only, is_of_fixed_size) {
        (false, _) => Kept::Changing,
        (true, false) => Kept::Growing,
        (true, true) => Kept::Fixed,
    };

    // All state of a group must expire at once, so it must be kept in one place.
    let may_split = kept == Kept::Fixed || !expires;
    let node = if may_split && splits(builder, &plan, keys)? {
        two_phases(builder, &placed, &plan, &output, info, &key_names, totals)?
    } else {
        let edge = Edge { from: placed.node, port: placed.port, route };
        builder.add(group_op(plan, totals, false), vec![edge], output.clone(), info)
    };

    expiry::apply(builder, &expiring, kept)?;
    let base = with_types(schema, &output).map_err(|e| builder.refuse(&e))?;

    // Event time does not survive a grouping that may retract rows; processing time becomes an ordinary value.
    let mut all_roles: Vec<TimeRole> =
        roles.into_iter().map(|r| if changes == ChangeKind::Append { r } else { TimeRole::None }).collect();
    all_roles.resize(base.fields().len(), TimeRole::None);
    let mut stream = Stream::behind(node, base, all_roles, changes, has_watermark);

    // An expired key can be emitted again, in addition to its final row.
    if !expires || changes == ChangeKind::Retract {
        stream.unique_keys = vec![(0..keys.len()).collect()];
    }
    stream.shown = shown;
    Ok(stream)
}

/// Whether to pre-aggregate locally before the exchange. Each DISTINCT column costs an extra exchange, which pays off when there
/// are few groups: no key, or only computed keys such as a day.
fn splits(builder: &Builder<'_>, plan: &GroupPlan, keys: &[Expr]) -> Result<bool> {
    if let Some(stored) = builder.split_distincts.get(&groupings(&builder.plan).len()) {
        return Ok(*stored && plan.splits()?);
    }

    match builder.phases {
        AggregatePhases::One => Ok(false),
        AggregatePhases::Two => plan.splits(),
        AggregatePhases::Auto => {
            let few_groups = !keys.iter().any(|key| plain_column(key).is_some());
            Ok(builder.cores > 1 && plan.splits()? && (few_groups || plan.distinct_columns()?.is_empty()))
        }
    }
}

/// The nodes that hold the groups of a plan's GROUP BYs.
pub(crate) fn groupings(plan: &StreamPlan) -> Vec<usize> {
    (0..plan.nodes.len()).filter(|at| matches!(plan.nodes[*at].op, StreamOp::GroupAggregate(_) | StreamOp::Distinct(_))).collect()
}

/// For each of the [`groupings`] that has DISTINCT values, whether it has two phases. That decides where the values are stored.
pub(crate) fn split_distincts(plan: &StreamPlan) -> BTreeMap<usize, bool> {
    let choice = |(at, node): (usize, usize)| {
        let StreamOp::GroupAggregate(group) = &plan.nodes[node].op else { return None };
        group.plan.distinct_columns().is_ok_and(|columns| !columns.is_empty()).then_some((at, group.is_second_phase))
    };
    groupings(plan).into_iter().enumerate().filter_map(choice).collect()
}

fn two_phases(
    builder: &mut Builder<'_>,
    placed: &Stream,
    plan: &GroupPlan,
    output: &SchemaRef,
    info: NodeInfo,
    key_names: &[String],
    totals: Vec<u64>,
) -> Result<NodeId> {
    let partial = plan.partial_schema()?;
    let input = |route| Edge { from: placed.node, port: placed.port, route };
    let first_phase = || NodeInfo::default().changes(info.changes).detail("first phase").shown(key_names);

    let mut phases =
        vec![builder.add(StreamOp::LocalAggregate(plan.clone()), vec![input(Route::Local)], partial.clone(), first_phase())];
    for (set, column) in plan.distinct_columns()?.into_iter().enumerate() {
        let mut from = input(Route::Hash(plan.keys.iter().copied().chain([column]).collect()));
        if plan.append_only {
            let info = NodeInfo::default()
                .detail(reworded("removes duplicates on each core", "passes values on that are new to this core"))
                .shown(&placed.shown);
            let op = StreamOp::LocalDistinct { plan: plan.clone(), set };
            let schema = Arc::new(placed.base.as_arrow().clone());
            from.from = builder.add(op, vec![input(Route::Local)], schema, info);
            from.port = PORT_MAIN;
        }

        let info = first_phase().state(
            reworded("the distinct values of each group", "the different values of each group"),
            keys_bound(key_names, false),
        );
        phases.push(builder.add(StreamOp::DistinctCount { plan: plan.clone(), set }, vec![from], partial.clone(), info));
    }

    let edges = phases.into_iter().map(|from| Edge { from, port: PORT_MAIN, route: plan.merging_route() }).collect();
    Ok(builder.add(
        group_op(plan.clone(), totals, true),
        edges,
        output.clone(),
        info.detail("second phase: merges partial results"),
    ))
}

fn group_op(plan: GroupPlan, totals: Vec<u64>, is_second_phase: bool) -> StreamOp {
    let op = if plan.calls.is_empty() { StreamOp::Distinct } else { StreamOp::GroupAggregate };
    op(GroupOp { plan, totals, is_second_phase, withholds_empty_totals: false })
}

fn check(builder: &Builder<'_>, emission: &Emission) -> Result<()> {
    let refuse = |what: String, hint: &str| Err(Diagnostic::new(Code::EmitNotPossible, what).at(builder.statement).hint(hint));
    if emission.mode == EmissionMode::OnWindowClose {
        return refuse(
            "EMIT ON WINDOW CLOSE requires a window, but this GROUP BY has none".into(),
            "group by the window_start and window_end of TUMBLE, HOP or CUMULATE, or remove EMIT",
        );
    }

    if emission.lateness_us > 0 {
        return refuse(
            "ALLOW LATENESS requires a window, but this GROUP BY has none".into(),
            "group by a window, or remove the clause",
        );
    }

    Ok(())
}
