//! Rewrites of aggregate calls: a FILTER guards the arguments, and functions with several right answers get a fixed one.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::min_max::min_udaf;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{AggregateUDF, Expr, LogicalPlan, WindowFunctionDefinition, lit, when};

use crate::bind::pattern::PatternMatch;
use crate::expr::fallible::{can_fail, has_partial_subquery};
use crate::expr::kept_names::keep_names;
use crate::expr::operands::Operand;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};
use crate::workarounds::percentile::percentile_cont;

/// Computes an argument that can fail only for the rows that pass its call's FILTER.
pub(crate) fn guard_filtered_arguments(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    rewrite_calls(plan, |call, schema| guarded(call, schema, rules))
}

/// Replaces a job's `any_value` and approximate percentiles by functions whose results don't depend on the order of the rows.
pub(crate) fn fix_results(plan: LogicalPlan) -> Result<LogicalPlan> {
    rewrite_calls(plan, |mut expr, _| {
        let is_changed = match &mut expr {
            Expr::AggregateFunction(call) => fix_result(&mut call.func, &mut call.params.args),
            Expr::WindowFunction(call) => match &mut call.fun {
                WindowFunctionDefinition::AggregateUDF(function) => fix_result(function, &mut call.params.args),
                WindowFunctionDefinition::WindowUDF(_) => false,
            },
            _ => false,
        };
        Ok(Transformed::new_transformed(expr, is_changed))
    })
}

fn fix_result(function: &mut Arc<AggregateUDF>, args: &mut Vec<Expr>) -> bool {
    match (function.name(), args.as_slice()) {
        ("any_value", [_]) => *function = min_udaf(),
        ("approx_median", [value]) | ("approx_percentile_cont", [value, _]) => {
            *args = vec![Operand::Rounded.call(vec![value.clone()]), args.get(1).cloned().unwrap_or_else(|| lit(0.5))];
            *function = Arc::new(percentile_cont());
        }
        _ => return false,
    }

    true
}

fn rewrite_calls(plan: LogicalPlan, rewrite: impl Fn(Expr, &DFSchema) -> Result<Transformed<Expr>>) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        if !matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) && PatternMatch::of(&node).is_none() {
            return Ok(Transformed::no(node));
        }
        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        node.map_exprs(|expr| keep_names(&names, expr, &mut |expr| expr.transform_up(|part| rewrite(part, &schema))))
    })?;
    Ok(done.data)
}

fn guarded(mut call: Expr, schema: &DFSchema, rules: &LogicalRules) -> Result<Transformed<Expr>> {
    let (filter, args): (_, Vec<&mut Expr>) = match &mut call {
        Expr::AggregateFunction(call) => {
            let params = &mut call.params;
            (params.filter.as_deref(), params.args.iter_mut().chain(params.order_by.iter_mut().map(|by| &mut by.expr)).collect())
        }
        Expr::WindowFunction(call) => (call.params.filter.as_deref(), call.params.args.iter_mut().collect()),
        _ => (None, Vec::new()),
    };

    let mut is_changed = false;
    if let Some(filter) = filter.filter(|filter| !filter.is_volatile()) {
        let needs_guard = |arg: &Expr| can_fail(arg, schema) || has_partial_subquery(arg, schema);
        for arg in args.into_iter().filter(|arg| needs_guard(arg) && rules.uses(PlanRule::GuardedExpressions)) {
            *arg = when(filter.clone(), std::mem::take(arg)).end()?;
            is_changed = true;
        }
    }

    Ok(Transformed::new_transformed(call, is_changed))
}
