//! Stage 6: the stream plan to the runtime's graph. This is the only place that makes operator factories.

use std::sync::Arc;

use crate::error::Result;
use crate::ids::{CoreId, NodeId};
use crate::operators::Operator;
use crate::operators::aggregate::local_distinct::LocalDistinct;
use crate::operators::aggregate::{DistinctCount, GroupAggregate, LocalAggregate};
use crate::operators::chain::ChainOperator;
use crate::operators::changelog::{DeletedKeys, LastChanges, RestoreMetadata, RowTimes, UpsertMaterialize, UpsertOrder};
use crate::operators::emit::{EmitAfterWatermark, EmitEvery};
use crate::operators::expiry::Expiring;
use crate::operators::join::{DeltaJoin, EquiJoin, Index, IndexLookup, NetChanges};
use crate::operators::known_rows::KnownRows;
use crate::operators::late_inserts::LateInserts;
use crate::operators::lookup::{DeferredLookup, LookupJoin};
use crate::operators::materialize::Materialize;
use crate::operators::over::{ChangingOver, RunningOver};
use crate::operators::pattern::MatchRecognize;
use crate::operators::rank::{FinalSort, FirstRows, TimeSort, TopN};
use crate::operators::session::SessionWindows;
use crate::operators::temporal_filter::TemporalFilter;
use crate::operators::time_join::{AsOfJoin, ChangingAsOfJoin, IntervalJoin, Untimed};
use crate::operators::upsert_normalize::UpsertNormalize;
use crate::operators::window::{WindowAggregate, WindowAssign};
use crate::runtime::graph::{Graph, Input, NodeSpec, OperatorFactory, Role};
use crate::state::TableIds;
use crate::stream::op::{AsOfOp, DeletedKeysOp, GroupOp, KnownRowsInput, LookupOp, StreamOp, values_source};
use crate::stream::plan::{Edge, StreamNode, StreamPlan};
use crate::stream::properties::ChangeKind;

/// The graph of a plan. Fails if an operator rejects its parameters, such as a key of an unsupported type.
pub(crate) fn lower(plan: &StreamPlan) -> Result<Graph> {
    let spec = |(id, node): (NodeId, &StreamNode)| {
        let role = role(id, node, withholds_failures(plan, node)).and_then(|role| wrapped(role, id, node)).map_err(|error| {
            let span = error.span.or(node.text.statement);
            error.at(span)
        })?;
        let inputs = node.inputs.iter().cloned().map(|Edge { from, port, route }| Input { from, port, route }).collect();
        Ok(NodeSpec { id, name: node.name.clone(), role, inputs, policy: node.policy, schema: node.schema.clone() })
    };
    Ok(Graph { nodes: plan.iter().map(spec).collect::<Result<_>>()? })
}

/// Whether a node reads rows that the job has computed and may replace. A bad row of a source's own changes stays an error.
pub(crate) fn withholds_failures(plan: &StreamPlan, node: &StreamNode) -> bool {
    let changes = |node: &StreamNode| node.changes != ChangeKind::Append;
    let passes_rows = |node: &StreamNode| {
        use StreamOp as O;

        let is_plain = matches!(node.op, O::Source(_) | O::Chain { .. } | O::Union | O::Unnest(_) | O::Untimed | O::NetChanges);
        is_plain
            || matches!(
                node.op,
                O::UpsertOrder(_)
                    | O::UpsertNormalize { .. }
                    | O::KnownRows { .. }
                    | O::RestoreMetadata { .. }
                    | O::RowTimes { .. }
            )
    };

    matches!(node.op, StreamOp::Chain { .. } | StreamOp::Join(_) | StreamOp::CrossJoin(_))
        && node.inputs.iter().any(|input| !plan.upstream(input.from, changes).all(passes_rows))
}

fn role(id: NodeId, node: &StreamNode, withholds: bool) -> Result<Role> {
    let schema = node.schema.clone();
    let window_start = node.window_start;
    let is_append_only = node.changes == ChangeKind::Append;
    let table = move |core| TableIds::of(id, core).next();
    match node.op.clone() {
        StreamOp::Source(source) => Ok(Role::Source(source.spec)),
        StreamOp::Values(rows) => Ok(Role::Source(values_source(&rows))),
        StreamOp::Sink(sink) => Ok(Role::Sink(sink.spec)),
        StreamOp::Materialize(view) => operator(move |core| Materialize::new(&view, core, &[], table(core))),

        StreamOp::Chain { chain, is_behind_join } => {
            let hint = node.text.failure_hint.clone();
            let new = if is_behind_join { ChainOperator::behind_join } else { ChainOperator::new };
            operator(move |_| Ok(new(chain.clone()).withholding_failures(withholds).with_hint(hint.clone())))
        }
        StreamOp::Union => Ok(Role::Union),
        StreamOp::Unnest(unnest) => operator(move |_| unnest.operator()),
        StreamOp::WindowAssign { input, time, spec } => operator(move |_| WindowAssign::new(&input, time, spec)),
        StreamOp::Untimed => operator(|_| Ok(Untimed)),

        StreamOp::UpsertOrder(plan) => operator(move |_| UpsertOrder::new(&plan, id)),
        StreamOp::UpsertNormalize { key, unknown_deletes, unchanged } => operator(move |_| {
            Ok(UpsertNormalize::new(id, &schema, &key)?.reporting_unknown_deletes(unknown_deletes).filling(unchanged.clone()))
        }),
        StreamOp::KnownRows { rows, consistency, horizon, input } => checked(move |_| {
            let known = KnownRows::by(&schema, &rows.route, &rows.columns, consistency, id)?;
            let known = match input {
                KnownRowsInput::Changes => known,
                KnownRowsInput::Filtered => known.filtering(),
                KnownRowsInput::Reloaded => known.reloading(is_append_only),
            };
            Ok(horizon.into_iter().fold(known, |known, (column, length_us)| known.within(column, length_us)))
        }),
        StreamOp::RestoreMetadata { rows, metadata } => {
            checked(move |_| RestoreMetadata::new(&schema, &rows.route, &rows.columns, &metadata, id))
        }
        StreamOp::RowTimes { key } => checked(move |_| RowTimes::new(&schema, &key, id)),
        StreamOp::DeletedKeys(DeletedKeysOp { input, columns, key, includes_upserts }) => {
            checked(move |_| Ok(DeletedKeys::new(&input, &columns, &schema, &key, id)?.including_upserts(includes_upserts)))
        }
        StreamOp::LastChanges(plan) => checked(move |_| LastChanges::new(&schema, &plan, id)),
        StreamOp::UpsertMaterialize { key, inputs } => checked(move |_| UpsertMaterialize::new(&schema, &key, &inputs, id)),
        StreamOp::NetChanges => operator(move |_| NetChanges::new(&schema, id)),
        StreamOp::EmitEvery { interval_us } => operator(move |core| EmitEvery::new(&schema, interval_us, table(core))),
        StreamOp::EmitAfterWatermark { time } => operator(move |core| EmitAfterWatermark::new(&schema, time, table(core))),
        StreamOp::TemporalFilter(plan) => checked(move |_| TemporalFilter::new(&plan, id)),

        StreamOp::GroupAggregate(GroupOp { plan, totals, is_second_phase, withholds_empty_totals })
        | StreamOp::Distinct(GroupOp { plan, totals, is_second_phase, withholds_empty_totals }) => {
            let new = if is_second_phase { GroupAggregate::merging } else { GroupAggregate::new };
            operator(move |core| new(&plan, id, core)?.withholding_empty_totals(withholds_empty_totals).with_totals(&totals))
        }
        StreamOp::LocalAggregate(plan) => operator(move |core| LocalAggregate::new(&plan, id, core)),
        StreamOp::LocalDistinct { plan, set } => operator(move |core| LocalDistinct::new(&plan, set, id, core)),
        StreamOp::DistinctCount { plan, set } => operator(move |core| DistinctCount::new(&plan, set, id, core)),
        StreamOp::WindowAggregate { plan, combines } => {
            operator(move |core| Ok(WindowAggregate::new(&plan, id, core)?.combining(combines)))
        }
        StreamOp::SessionAssign(plan) => checked(move |core| SessionWindows::new(&plan, id, core)),
        StreamOp::SessionAggregate { plan, combines } => {
            checked(move |core| Ok(SessionWindows::new(&plan, id, core)?.combining(combines)))
        }

        StreamOp::Join(plan)
        | StreamOp::CrossJoin(plan)
        | StreamOp::WindowJoin(plan)
        | StreamOp::Intersect(plan)
        | StreamOp::Except(plan) => {
            checked(move |_| Ok(EquiJoin::new(&plan, id)?.withholding_failures(withholds).with_window_start(window_start)))
        }
        StreamOp::Index { layout, role, consistency } => checked(move |_| Index::new(&layout, role, consistency)),
        StreamOp::IndexLookup(plan) => operator(move |_| IndexLookup::new(&plan)),
        StreamOp::DeltaJoin(join) => operator(move |_| Ok(DeltaJoin::new(join.start.clone(), join.path.clone()))),
        StreamOp::IntervalJoin(plan) => checked(move |_| IntervalJoin::new(&plan, id)),
        StreamOp::AsOfJoin(AsOfOp { plan, filter, retractions })
        | StreamOp::TemporalProbe(AsOfOp { plan, filter, retractions })
        | StreamOp::TemporalJoin(AsOfOp { plan, filter, retractions }) => match retractions {
            Some((compared, consistency)) => checked(move |_| ChangingAsOfJoin::new(&plan, filter, &compared, consistency, id)),
            None => checked(move |_| Ok(AsOfJoin::new(&plan, id)?.with_filter(filter))),
        },
        StreamOp::LookupJoin(LookupOp { plan, deferral, .. }) | StreamOp::BroadcastJoin(LookupOp { plan, deferral, .. }) => {
            match deferral {
                Some(deferral) => operator(move |_| DeferredLookup::new(&plan, deferral, id)),
                None => operator(move |_| LookupJoin::new(&plan, id)),
            }
        }

        StreamOp::TimeSort { by, clock, ties } => checked(move |_| TimeSort::with_ties(&by, &ties, clock, id)),
        StreamOp::MatchRecognize(plan) => checked(move |_| MatchRecognize::new(&plan, id)),
        StreamOp::FinalSort { by, consistency } => checked(move |_| FinalSort::new(&by, consistency, id)),
        StreamOp::FirstRows { by, ranks } => checked(move |_| FirstRows::new(&by, ranks, id)),
        StreamOp::TopN(plan) | StreamOp::Deduplicate(plan) | StreamOp::WindowTopN(plan) => {
            checked(move |_| Ok(TopN::new(&plan, id)?.with_window_start(window_start)))
        }
        StreamOp::RunningOver { plan, clock } => checked(move |core| RunningOver::new(&plan, clock, id, core)),
        StreamOp::ChangingOver { plan, window, consistency } => {
            checked(move |core| Ok(ChangingOver::new(&plan, window, consistency, id, core)?.with_window_start(window_start)))
        }
    }
}

fn operator<O: Operator + 'static>(make: impl Fn(CoreId) -> Result<O> + Send + Sync + 'static) -> Result<Role> {
    Ok(Role::Operator(Arc::new(move |core| Ok(Box::new(make(core)?) as Box<dyn Operator>))))
}

/// Like [`operator`], for a constructor that validates its parameters: it is called once now, so that planning reports the error.
fn checked<O: Operator + 'static>(make: impl Fn(CoreId) -> Result<O> + Send + Sync + 'static) -> Result<Role> {
    make(CoreId(0))?;
    operator(make)
}

/// Adds the operators that wrap a node's own.
fn wrapped(role: Role, id: NodeId, node: &StreamNode) -> Result<Role> {
    let Role::Operator(inner) = &role else { return Ok(role) };
    let inner: OperatorFactory = inner.clone();
    match node.expiry.clone() {
        Some(expiry) => checked(move |core| Expiring::new(inner(core)?, &expiry, id)),
        None if node.keeps_only_inserts => operator(move |core| Ok(LateInserts(inner(core)?))),
        None => Ok(role),
    }
}
