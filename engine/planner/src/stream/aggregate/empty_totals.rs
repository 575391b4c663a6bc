//! `… / count(*)` without GROUP BY: an aggregation has a row even without input, but a job must not fail because its source is
//! quiet. If an expression fails for that row, the aggregation withholds it until the input ends.
//!
//! The expression may be far away, as with a scalar subquery. So the row is followed through the plan, as far as its values are
//! known.

use std::collections::BTreeMap;

use arrow::datatypes::{FieldRef, Schema};
use datafusion::common::ScalarValue;

use super::known_values::{Fails, Row, through_chain};
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::operators::aggregate::{AggregateCall, AggregateFunction, GroupPlan};
use crate::operators::join::{IndexRole, JoinColumn, JoinPlan};
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::op::{GroupOp, StreamOp};
use crate::stream::plan::{StreamNode, StreamPlan};

/// The rows that are followed through one node.
const ROWS_MAX: usize = 64;

/// Marks those aggregations in a finished plan.
pub(crate) fn withhold(builder: &mut Builder<'_>) {
    let plan = &builder.plan;
    let totals = plan.iter().filter(|(_, node)| !empty_rows(node).is_empty()).map(|(id, _)| id);
    let (mut failing, others): (Vec<NodeId>, Vec<NodeId>) = totals.partition(|total| fails(plan, &[*total]));

    // Some expressions fail only while several totals are empty. Withholding one of them is enough.
    if others.len() > 1 && fails(plan, &others) {
        let mut shown = Vec::new();
        for total in others {
            shown.push(total);
            if fails(plan, &shown) {
                failing.extend(shown.pop());
            }
        }
    }

    for node in failing {
        if builder.uses(PlanRule::TotalsAwaitInput)
            && let StreamOp::GroupAggregate(group) = &mut builder.plan[node].op
        {
            group.withholds_empty_totals = true;
        }
    }
}

/// The rows that a node has without input.
fn empty_rows(node: &StreamNode) -> Vec<Row> {
    let StreamOp::GroupAggregate(GroupOp { plan, totals, .. }) = &node.op else { return Vec::new() };
    let key_count = plan.keys.len();
    let row = |set: u64| {
        let value = |at: usize| match at.checked_sub(key_count).map(|call| plan.calls[call].function) {
            Some(AggregateFunction::Count | AggregateFunction::ApproxDistinct) => ScalarValue::Int64(Some(0)),
            None if at + 1 == key_count => ScalarValue::UInt64(Some(set)),
            _ => ScalarValue::Null,
        };
        typed((0..node.schema.fields().len()).map(|at| Some(value(at))), &node.schema)
    };
    if key_count == 0 { vec![row(0)] } else { totals.iter().copied().map(row).collect() }
}

fn typed(values: impl Iterator<Item = Option<ScalarValue>>, schema: &Schema) -> Row {
    let typed = |(value, field): (Option<ScalarValue>, &FieldRef)| match value? {
        null if null.is_null() => ScalarValue::try_from(field.data_type()).ok(),
        value => value.cast_to(field.data_type()).ok(),
    };
    values.zip(schema.fields()).map(typed).collect()
}

/// Whether an expression fails while `totals`, in the order of the plan, have no input.
fn fails(plan: &StreamPlan, totals: &[NodeId]) -> bool {
    let mut known: BTreeMap<NodeId, Vec<Row>> = BTreeMap::new();
    for (id, node) in plan.iter().skip(totals.first().map_or(0, |first| first.0 as usize)) {
        let mut rows = if totals.binary_search(&id).is_ok() { empty_rows(node) } else { Vec::new() };
        if node.inputs.iter().any(|edge| known.contains_key(&edge.from)) {
            let inputs = node.inputs.iter().map(|edge| known.get(&edge.from).filter(|_| edge.port == PORT_MAIN));
            let inputs: Vec<&[Row]> = inputs.map(|rows| rows.map_or(&[][..], Vec::as_slice)).collect();
            let Ok(passed) = through_node(plan, node, &inputs) else { return true };
            rows.extend(passed.into_iter().filter(|row| row.iter().any(Option::is_some)).take(ROWS_MAX));
        }
        if !rows.is_empty() {
            known.insert(id, rows);
        }
    }

    false
}

/// The rows that a node emits for these rows of its inputs.
fn through_node(plan: &StreamPlan, node: &StreamNode, inputs: &[&[Row]]) -> Result<Vec<Row>, Fails> {
    use StreamOp as Op;

    let rows = inputs.iter().copied().flatten();
    if let (Some(join), [left, right]) = (node.op.as_join(), inputs) {
        return through_join(join, [left, right]);
    }

    match &node.op {
        Op::Chain { chain, .. } => {
            let schema = &plan[node.inputs[0].from].schema;
            rows.filter_map(|row| through_chain(chain, schema, row.clone()).transpose()).collect()
        }
        // The second phase of a grouping is described by the rows of its first phase.
        Op::LocalAggregate(_) | Op::LocalDistinct { .. } | Op::DistinctCount { .. } => Ok(rows.cloned().collect()),
        Op::GroupAggregate(group) | Op::Distinct(group) => Ok(rows.map(|row| as_group(&group.plan, row, &node.schema)).collect()),
        Op::IndexLookup(lookup) => {
            let value =
                |row: &Row, column: &JoinColumn| if let JoinColumn::Value(0, at) = column { row[*at].clone() } else { None };
            Ok(rows.map(|row| typed(lookup.columns.iter().map(|column| value(row, column)), &node.schema)).collect())
        }
        Op::Index { role: IndexRole::Secondary, .. } => Ok(Vec::new()),
        // These emit the columns of their input, and perhaps more.
        Op::Union
        | Op::Untimed
        | Op::KnownRows { .. }
        | Op::Index { .. }
        | Op::DeltaJoin(_)
        | Op::NetChanges
        | Op::LastChanges(_)
        | Op::RowTimes { .. }
        | Op::Materialize(_)
        | Op::EmitEvery { .. }
        | Op::TemporalFilter(_)
        | Op::TopN(_)
        | Op::Deduplicate(_)
        | Op::ChangingOver { .. } => {
            Ok(rows.map(|row| typed(row.iter().cloned().chain(std::iter::repeat(None)), &node.schema)).collect())
        }
        Op::Source(_) | Op::Values(_) | Op::Sink(_) | Op::Unnest(_) | Op::WindowAssign { .. } => Ok(Vec::new()),
        Op::UpsertOrder(_) | Op::UpsertNormalize { .. } | Op::RestoreMetadata { .. } => Ok(Vec::new()),
        Op::DeletedKeys(_) | Op::UpsertMaterialize { .. } | Op::EmitAfterWatermark { .. } => Ok(Vec::new()),
        Op::WindowAggregate { .. } | Op::SessionAssign(_) | Op::SessionAggregate { .. } => Ok(Vec::new()),
        Op::Join(_) | Op::CrossJoin(_) | Op::WindowJoin(_) | Op::Intersect(_) => Ok(Vec::new()),
        Op::Except(_) | Op::IntervalJoin(_) | Op::AsOfJoin(_) | Op::TemporalProbe(_) => Ok(Vec::new()),
        Op::TemporalJoin(_) | Op::LookupJoin(_) | Op::BroadcastJoin(_) => Ok(Vec::new()),
        Op::TimeSort { .. } | Op::FinalSort { .. } | Op::FirstRows { .. } => Ok(Vec::new()),
        Op::WindowTopN(_) | Op::RunningOver { .. } | Op::MatchRecognize(_) => Ok(Vec::new()),
    }
}

/// The result of a group that has only `row`.
fn as_group(plan: &GroupPlan, row: &Row, schema: &Schema) -> Row {
    use AggregateFunction::{ArgMax, ArgMin, Avg, Count, FirstValue, LastValue, Max, Min, Sum};
    let result = |call: &AggregateCall| match (call.function, &call.args[..], call.filter) {
        (Sum | Avg | Min | Max | FirstValue | LastValue | ArgMin | ArgMax, [value, ..], None) => row[*value].clone(),
        // A row with unknown values stands for any number of rows.
        (Count, [], None) if row.iter().all(Option::is_some) => Some(ScalarValue::Int64(Some(1))),
        _ => None,
    };
    typed(plan.keys.iter().map(|key| row[*key].clone()).chain(plan.calls.iter().map(result)), schema)
}

/// Pairs the known rows of both sides. A side without any has a row whose values are unknown.
fn through_join(join: &JoinPlan, sides: [&[Row]; 2]) -> Result<Vec<Row>, Fails> {
    let unknown = [Row::new()];
    let [lefts, rights] = sides.map(|rows| if rows.is_empty() { &unknown[..] } else { rows });
    let mut rows = Vec::new();
    for pair in lefts.iter().flat_map(|left| rights.iter().map(move |right| [left, right])).take(ROWS_MAX) {
        let value = |column: &JoinColumn| match *column {
            JoinColumn::Key(side, at) => pair[side].get(at)?.clone(),
            JoinColumn::Value(side, at) => pair[side].get(join.null_safe.len() + at)?.clone(),
            JoinColumn::Mark => None,
        };

        if let Some(residual) = &join.residual
            && through_chain(&residual.filter, &residual.input, residual.columns.iter().map(value).collect())?.is_none()
        {
            continue;
        }

        rows.push(join.columns.iter().map(value).collect());
    }

    Ok(rows)
}
