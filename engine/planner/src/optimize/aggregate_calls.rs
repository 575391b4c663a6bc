//! Rewrites of aggregate calls: FILTER guards the arguments, and `first_value` and `last_value` follow event time.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Aggregate, Expr, Filter, LogicalPlan, SubqueryAlias, when};

use crate::bind::context::Leaf;
use crate::bind::window_call::WindowTvf;
use crate::expr::fallible::can_fail;
use crate::expr::kept_names::keep_names;
use crate::expr::{any_expression, column_at, plain_column, project};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;

/// Computes an argument that can fail only for the rows that pass its call's FILTER.
pub(crate) fn guard_filtered_arguments(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let done = plan.transform_up_with_subqueries(|node| {
        if !matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) {
            return Ok(Transformed::no(node));
        }
        let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
        node.map_expressions(|expr| keep_names(&names, expr, &mut |expr| expr.transform_up(|part| guarded(part, &schema, rules))))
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
        for arg in args.into_iter().filter(|arg| can_fail(arg, schema) && rules.uses(PlanRule::GuardedExpressions)) {
            *arg = when(filter.clone(), std::mem::take(arg)).end()?;
            is_changed = true;
        }
    }
    Ok(Transformed::new_transformed(call, is_changed))
}

/// Orders a group's `first_value` and `last_value` by event time, if they have no order and the input has one. They skip NULLs,
/// as in Flink.
pub(crate) fn order_by_event_time(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let done = plan.transform_up_with_subqueries(|node| {
        let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
        if !any_expression(&node, |expr| expr.exists(|part| Ok(is_unordered(part))).unwrap_or(false)) {
            return Ok(Transformed::no(node));
        }
        let Some((input, time)) = with_event_time(&aggregate.input)?.filter(|_| rules.uses(PlanRule::ValuesByEventTime)) else {
            return Ok(Transformed::no(node));
        };
        let (names, time) = (NamePreserver::new(&node), column_at(input.schema(), time));
        let order = |mut part: Expr| {
            let is_changed = is_unordered(&part);
            if is_changed && let Expr::AggregateFunction(call) = &mut part {
                call.params.order_by = vec![time.clone().sort(true, false)];
                call.params.null_treatment.get_or_insert(NullTreatment::IgnoreNulls);
            }
            Ok(Transformed::new_transformed(part, is_changed))
        };
        let calls = aggregate
            .aggr_expr
            .iter()
            .map(|call| Ok(keep_names(&names, call.clone(), &mut |call| call.transform_up(order))?.data));
        let ordered = Aggregate::try_new(Arc::new(input), aggregate.group_expr.clone(), calls.collect::<Result<_>>()?)?;
        Ok(Transformed::yes(LogicalPlan::Aggregate(ordered)))
    })?;
    Ok(done.data)
}

fn is_unordered(expr: &Expr) -> bool {
    matches!(expr, Expr::AggregateFunction(call)
        if matches!(call.func.name(), "first_value" | "last_value") && call.params.order_by.is_empty() && !call.params.distinct)
}

/// The plan and the index of its event time. A projection that drops that column gets it back.
fn with_event_time(plan: &LogicalPlan) -> Result<Option<(LogicalPlan, usize)>> {
    let below = match plan {
        LogicalPlan::TableScan(scan) => {
            let time = scan.source.downcast_ref::<Leaf>().and_then(|leaf| Some(leaf.schema.field(leaf.event_time?).name()));
            let at = time.and_then(|name| plan.schema().index_of_column_by_name(None, name));
            return Ok(at.map(|at| (plan.clone(), at)));
        }
        LogicalPlan::Extension(extension) => {
            let time = extension.node.as_any().downcast_ref::<WindowTvf>().and_then(|window| plain_column(&window.time));
            return Ok(time.and_then(|time| plan.schema().maybe_index_of_column(time)).map(|at| (plan.clone(), at)));
        }
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => with_event_time(plan.inputs()[0])?,
        _ => None,
    };
    let Some((input, time)) = below else { return Ok(None) };
    Ok(Some(match plan {
        LogicalPlan::Filter(filter) => (LogicalPlan::Filter(Filter::try_new(filter.predicate.clone(), Arc::new(input))?), time),
        LogicalPlan::SubqueryAlias(alias) => {
            (LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(input), alias.alias.clone())?), time)
        }
        _ => {
            let (mut exprs, column) = (plan.expressions(), Column::from(input.schema().qualified_field(time)));
            let at = exprs.iter().position(|expr| plain_column(expr) == Some(&column)).unwrap_or_else(|| {
                exprs.push(Expr::Column(column).alias("__event_time"));
                exprs.len() - 1
            });
            (project(input, exprs)?, at)
        }
    }))
}
