//! `DISTINCT ON (keys) … ORDER BY keys, order` as `ROW_NUMBER() OVER (PARTITION BY keys ORDER BY order) = 1`.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{Distinct, DistinctOn, Expr, Filter, LogicalPlan, Projection, Sort, Window, lit};

use crate::bind::windows::window_functions::window_function;
use crate::expr::free_name;
use crate::tree::PlanWalk;

const RANK: &str = "__distinct_rank";

/// Rewrites each `DISTINCT ON` of an analyzed plan.
pub(crate) fn distinct_on_as_rank(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_down_nested(|node| match node {
        LogicalPlan::Distinct(Distinct::On(distinct)) => ranked(distinct, false).map(Transformed::yes),
        LogicalPlan::Limit(mut limit) => {
            let LogicalPlan::Distinct(Distinct::On(distinct)) = limit.input.as_ref() else {
                return Ok(Transformed::no(LogicalPlan::Limit(limit)));
            };
            limit.input = Arc::new(ranked(distinct.clone(), true)?);
            Ok(Transformed::yes(LogicalPlan::Limit(limit)))
        }
        other => Ok(Transformed::no(other)),
    });
    Ok(done?.data)
}

/// `is_limited`: the order of the result matters, too.
fn ranked(distinct: DistinctOn, is_limited: bool) -> Result<LogicalPlan> {
    let DistinctOn { on_expr, select_expr, sort_expr, input, schema } = distinct;
    let mut call = WindowFunction::new(Arc::new(window_function("row_number")), Vec::new());
    call.params.order_by = sort_expr.iter().flatten().skip(on_expr.len()).cloned().collect();
    call.params.partition_by = on_expr;

    let rank = free_name(input.schema(), RANK);
    let window = LogicalPlan::Window(Window::try_new(vec![Expr::from(call).alias(&rank)], input)?);
    let is_first = Expr::Column(Column::new_unqualified(rank)).eq(lit(1_i64));
    let mut plan = LogicalPlan::Filter(Filter::try_new(is_first, Arc::new(window))?);
    if let Some(expr) = sort_expr.filter(|_| is_limited) {
        plan = LogicalPlan::Sort(Sort { expr, input: Arc::new(plan), fetch: None });
    }

    Projection::try_new_with_schema(select_expr, Arc::new(plan), schema).map(LogicalPlan::Projection)
}
