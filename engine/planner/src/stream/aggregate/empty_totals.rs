//! `… / count(*)` without GROUP BY: an aggregation has a row even without input, but a job must not fail because its source is
//! quiet. If an expression fails for that row, the aggregation withholds it until the input ends.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, UInt64Array, new_null_array};
use arrow::compute::cast;

use crate::operators::aggregate::AggregateFunction;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::op::{GroupOp, StreamOp};

/// Marks those aggregations in a finished plan.
pub(crate) fn withhold(builder: &mut Builder<'_>) {
    let failing = builder.plan.nodes.iter().filter_map(|node| {
        let (StreamOp::Chain { chain, .. }, [input]) = (&node.op, &node.inputs[..]) else { return None };
        let StreamOp::GroupAggregate(group) = &builder.plan[input.from].op else { return None };
        chain.fails_for(empty_rows(group)?).then_some(input.from)
    });
    for node in failing.collect::<Vec<_>>() {
        if builder.uses(PlanRule::TotalsAwaitInput)
            && let StreamOp::GroupAggregate(group) = &mut builder.plan[node].op
        {
            group.withholds_empty_totals = true;
        }
    }
}

/// The rows that an aggregation has without input, if any.
fn empty_rows(GroupOp { plan, totals, .. }: &GroupOp) -> Option<RecordBatch> {
    let (schema, key_count) = (plan.output_schema(), plan.keys.len());
    let rows = if key_count == 0 { 1 } else { totals.len() };
    if rows == 0 {
        return None;
    }
    let columns = schema.fields().iter().enumerate().map(|(at, field)| {
        let values: ArrayRef = match at.checked_sub(key_count).map(|call| plan.calls[call].function) {
            Some(AggregateFunction::Count | AggregateFunction::ApproxDistinct) => Arc::new(Int64Array::from_value(0, rows)),
            None if at + 1 == key_count => Arc::new(UInt64Array::from(totals.clone())),
            _ => new_null_array(field.data_type(), rows),
        };
        cast(&values, field.data_type()).ok()
    });
    RecordBatch::try_new(schema.clone(), columns.collect::<Option<_>>()?).ok()
}
