//! Helpers for walking logical plans.

use datafusion::common::DFSchema;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::{any_expression, plain_column};
use crate::tree::Walk;

/// Splits off the projections, aliases and optionally filters at the top of a plan. Returns them, lowest first, and the plan
/// below.
pub(crate) fn peel(mut plan: &LogicalPlan, with_filters: bool) -> (Vec<&LogicalPlan>, &LogicalPlan) {
    let mut steps = Vec::new();
    loop {
        let input = match plan {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Filter(filter) if with_filters => &filter.input,
            _ => break,
        };
        steps.push(std::mem::replace(&mut plan, input.as_ref()));
    }

    steps.reverse();
    (steps, plan)
}

/// The output columns of `steps` that copy input column `at`, and whether any step uses it in a computation.
pub(crate) fn follow(at: usize, steps: &[&LogicalPlan]) -> (Vec<usize>, bool) {
    let mut copies = vec![at];
    let mut is_used = false;
    for step in steps {
        match step {
            LogicalPlan::Projection(projection) => {
                let readers =
                    (0..projection.expr.len()).filter(|at| reads(&projection.expr[*at], projection.input.schema(), &copies));
                let (plain, computed): (Vec<_>, Vec<_>) = readers.partition(|at| plain_column(&projection.expr[*at]).is_some());
                copies = plain;
                is_used |= !computed.is_empty();
            }
            LogicalPlan::Filter(filter) => is_used |= reads(&filter.predicate, filter.input.schema(), &copies),
            _ => {}
        }
    }

    (copies, is_used)
}

/// Whether an expression reads one of these columns.
pub(crate) fn reads(expr: &Expr, schema: &DFSchema, columns: &[usize]) -> bool {
    expr.column_refs().iter().any(|column| schema.maybe_index_of_column(column).is_some_and(|at| columns.contains(&at)))
}

/// Whether any node has a subquery in an expression.
pub(crate) fn has_subqueries(plan: &LogicalPlan) -> bool {
    plan.exists(|node| Ok(any_expression(node, super::is_in))).unwrap_or(false)
}
