//! In a batch query over a table with a watermark, a group's `first_value` and `last_value` follow event time, as in a job.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::functions_window::row_number::row_number;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, Window};

use super::row_order::is_unordered;
use crate::expr::kept_names::keep_names;
use crate::expr::{any_expression, column_at, columns, project};
use crate::parse::marker::marker;
use crate::parse::table_mark::TableMark;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};

/// The columns that order the rows of such a table.
const ORDER: [&str; 2] = [marker!("arrival"), marker!("event time")];

/// Orders each such call by event time, then by arrival. They skip NULLs.
pub(crate) fn order_first_and_last(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
        if !any_expression(&node, |expr| expr.exists(|part| Ok(is_unordered(part))).unwrap_or(false)) {
            return Ok(Transformed::no(node));
        }
        let Some(input) = with_order(&aggregate.input)?.filter(|_| rules.uses(PlanRule::ValuesByEventTime)) else {
            return Ok(Transformed::no(node));
        };

        let names = NamePreserver::new(&node);
        let keys = order_columns(&input);
        let order = |mut part: Expr| {
            let is_changed = is_unordered(&part);
            if is_changed && let Expr::AggregateFunction(call) = &mut part {
                call.params.order_by = keys.iter().rev().map(|key| key.clone().sort(true, false)).collect();
                call.params.null_treatment.get_or_insert(NullTreatment::IgnoreNulls);
            }
            Ok(Transformed::new_transformed(part, is_changed))
        };

        let ordered = |call: &Expr| Ok(keep_names(&names, call.clone(), &mut |call| call.transform_up(order))?.data);
        let calls = aggregate.aggr_expr.iter().map(ordered).collect::<Result<_>>()?;
        Ok(Transformed::yes(LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input), aggregate.group_expr.clone(), calls)?)))
    })?;
    Ok(done.data)
}

fn order_columns(plan: &LogicalPlan) -> Vec<Expr> {
    let named = ORDER.iter().filter_map(|name| plan.schema().index_of_column_by_name(None, name));
    named.map(|at| column_at(plan.schema(), at)).collect()
}

/// `plan` with the columns of [`ORDER`], if its rows are those of one such table.
fn with_order(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    use LogicalPlan as P;

    if let Some(TableMark::EventTime { column: time }) = TableMark::of(plan) {
        let numbered = P::Window(Window::try_new(vec![row_number().alias(ORDER[0])], Arc::new(plan.clone()))?);
        let exprs = [columns(numbered.schema()), vec![column_at(plan.schema(), time).alias(ORDER[1])]].concat();
        return project(numbered, exprs).map(Some);
    }

    let (P::Projection(_) | P::Filter(_) | P::SubqueryAlias(_) | P::Extension(_)) = plan else { return Ok(None) };
    let Some(input) = with_order(plan.inputs()[0])? else { return Ok(None) };

    if let P::Projection(projection) = plan {
        let exprs = [projection.expr.clone(), order_columns(&input)].concat();
        return project(input, exprs).map(Some);
    }

    plan.clone().map_children(|_| Ok(Transformed::yes(input.clone())))?.data.recompute_schema().map(Some)
}
