//! PostgreSQL keeps the order of a subquery's rows, and clients rely on that: `SELECT json_agg(t) FROM (… ORDER BY x) t`.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr::{AggregateFunction, WindowFunction};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, Expr, LogicalPlan, Projection, Sort, SortExpr, SubqueryAlias, Window, WindowFrameUnits, ident,
};

use crate::expr::kept_names::keep_names;
use crate::tree::{PlanWalk, Walk};

/// The window functions for which all rows tie unless the query itself orders them.
const BY_PEERS: [&str; 4] = ["rank", "dense_rank", "percent_rank", "cume_dist"];
/// Begins the name of a column that carries a sort key.
const KEY_PREFIX: &str = "__carried_order";

/// Gives aggregates and window functions the order of their input, and removes the sorts that neither the result nor a limit shows.
pub(super) fn keep(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let node = match node {
            _ if keeps_order(&node) || matches!(node, LogicalPlan::Limit(_)) => return Ok(Transformed::no(node)),
            LogicalPlan::Aggregate(aggregate) => LogicalPlan::Aggregate(with_ordered_calls(aggregate)?),
            LogicalPlan::Window(window) => with_ordered_rows(window)?,
            other => other,
        };
        if keeps_order(&node) { Ok(Transformed::yes(node)) } else { node.map_children(unsorted) }
    });
    Ok(done?.data)
}

fn keeps_order(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_))
}

fn unsorted(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(Sort { input, fetch: None, .. }) => Ok(Transformed::yes(unsorted(Arc::unwrap_or_clone(input))?.data)),
        _ if keeps_order(&plan) => plan.map_children(unsorted),
        _ => Ok(Transformed::no(plan)),
    }
}

fn with_ordered_calls(aggregate: Aggregate) -> Result<Aggregate> {
    let has_call = |test: &dyn Fn(&AggregateFunction) -> bool| {
        aggregate.aggr_expr.iter().any(|call| matches!(call.clone().unalias(), Expr::AggregateFunction(call) if test(&call)))
    };

    // DataFusion needs all calls of `string_agg` to have the same order.
    let orders_texts = !has_call(&|call| call.func.name() == "string_agg" && !call.params.order_by.is_empty());
    let lacks_order = |AggregateFunction { func, params }: &AggregateFunction| {
        (func.name() == "array_agg" || func.name() == "string_agg" && orders_texts)
            && params.order_by.is_empty()
            && !params.distinct
    };

    if !has_call(&lacks_order) {
        return Ok(aggregate);
    }
    let Some((input, order)) = with_sort_keys(&aggregate.input)? else { return Ok(aggregate) };

    let mut add_order = |call: Expr| {
        call.transform_down(|mut part| {
            if let Expr::AggregateFunction(call) = &mut part
                && lacks_order(call)
            {
                call.params.order_by.clone_from(&order);
            }
            Ok(Transformed::yes(part))
        })
    };

    let names = NamePreserver::new_for_projection();
    let calls = aggregate.aggr_expr.into_iter().map(|call| Ok(keep_names(&names, call, &mut add_order)?.data));
    Aggregate::try_new_with_schema(Arc::new(input), aggregate.group_expr, calls.collect::<Result<_>>()?, aggregate.schema)
}

/// All functions of a node have the same order, so those that get one move to a node of their own.
fn with_ordered_rows(window: Window) -> Result<LogicalPlan> {
    let Some((input, order)) = with_sort_keys(&window.input)? else { return Ok(LogicalPlan::Window(window)) };
    let names = NamePreserver::new_for_projection();

    let mut others = Vec::new();
    let mut ordered = Vec::new();
    let mut has_own_order = false;
    for written in window.window_expr {
        let name = names.save(&written);
        let mut call = written.unalias();
        let mut group = &mut others;
        if let Expr::WindowFunction(call) = &mut call {
            let WindowFunction { fun, params } = call.as_mut();
            // DataFusion gives a RANGE frame a constant key.
            let mut keys = params.partition_by.iter().chain(params.order_by.iter().map(|key| &key.expr));
            has_own_order |= keys.any(|key| !matches!(key, Expr::Literal(..)));

            if params.order_by.is_empty()
                && params.window_frame.units == WindowFrameUnits::Rows
                && !BY_PEERS.contains(&fun.name())
            {
                params.order_by.clone_from(&order);
                group = &mut ordered;
            }
        }

        group.push(name.restore(call));
    }

    let mut plan = unsorted(input)?.data;
    for calls in [others, ordered].into_iter().filter(|calls| !calls.is_empty()) {
        plan = LogicalPlan::Window(Window::try_new(calls, Arc::new(plan))?);
    }

    if !has_own_order {
        plan = LogicalPlan::Sort(Sort { expr: order, input: Arc::new(plan), fetch: None });
    }

    Ok(LogicalPlan::Projection(Projection::new_from_schema(Arc::new(plan), window.schema)))
}

/// If `plan` is sorted: the same with the keys as further columns, and its order by these.
fn with_sort_keys(plan: &LogicalPlan) -> Result<Option<(LogicalPlan, Vec<SortExpr>)>> {
    if let LogicalPlan::Sort(sort) = plan {
        if sort.expr.iter().all(|key| matches!(&key.expr, Expr::Column(column) if column.name.starts_with(KEY_PREFIX))) {
            return Ok(Some((plan.clone(), sort.expr.clone())));
        }
        let name = |at: usize| format!("{KEY_PREFIX}{at}");
        let keys = sort.expr.iter().enumerate().map(|(at, key)| key.expr.clone().alias(name(at)));
        let columns = sort.input.schema().columns().into_iter().map(Expr::Column).chain(keys).collect();
        let input = Arc::new(LogicalPlan::Projection(Projection::try_new(columns, sort.input.clone())?));
        let order = Vec::from_iter(sort.expr.iter().enumerate().map(|(at, key)| key.with_expr(ident(name(at)))));
        return Ok(Some((LogicalPlan::Sort(Sort { expr: order.clone(), input, fetch: sort.fetch }), order)));
    }

    if !keeps_order(plan) && !matches!(plan, LogicalPlan::Limit(_)) {
        return Ok(None);
    }
    let Some((input, order)) = with_sort_keys(plan.inputs()[0])? else { return Ok(None) };

    let plan = match plan {
        LogicalPlan::Projection(projection) => {
            let columns = projection.expr.iter().chain(order.iter().map(|key| &key.expr)).cloned().collect();
            LogicalPlan::Projection(Projection::try_new(columns, Arc::new(input))?)
        }
        LogicalPlan::SubqueryAlias(named) => {
            LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(input), named.alias.clone())?)
        }
        _ => plan.with_new_exprs(plan.expressions(), vec![input])?,
    };

    let columns = plan.schema().columns().split_off(plan.schema().fields().len() - order.len());
    let order = order.iter().zip(columns).map(|(key, column)| key.with_expr(Expr::Column(column))).collect();
    Ok(Some((plan, order)))
}
