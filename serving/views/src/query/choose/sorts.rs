//! Reads only the first rows of a key or an index for `ORDER BY … LIMIT`, `min` and `max`.

use std::sync::Arc;

use arrow::compute::SortOptions;
use datafusion::common::Result;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, LogicalPlanBuilder, SortExpr, Union};
use tiderace_base::sync::lock;

use super::origin::Origin;
use crate::query::table::external;

/// Each takes a scan of its own.
const EXTREMES_MAX: usize = 8;

/// The origin of `expr`, if the rows of its scan keep their order up to `input`.
fn sortable<'a>(expr: &Expr, input: &'a LogicalPlan) -> Option<Origin<'a>> {
    let keeps_order =
        |node: &LogicalPlan| matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_));
    Origin::of(expr, input).filter(|origin| origin.scan().is_some() && origin.steps.iter().all(|(node, _)| keeps_order(node)))
}

/// Lets the scan below `input` deliver its rows by `keys`, and returns the plan of the first `rows` if that needs no sort. If the
/// scan has only the leading keys, DataFusion's sort stops early by itself.
pub(super) fn first_rows(input: &LogicalPlan, keys: &[SortExpr], rows: usize) -> Result<Option<LogicalPlan>> {
    let Some(origin) = keys.first().and_then(|key| sortable(&key.expr, input)) else { return Ok(None) };
    let Some((scan, _)) = origin.scan() else { return Ok(None) };

    let of_view = Vec::from_iter(keys.iter().map_while(|key| {
        Some((sortable(&key.expr, input)?.scan()?.1, SortOptions { descending: !key.asc, nulls_first: key.nulls_first }))
    }));
    let mut path = lock(&scan.path);
    let Some((sorted, has_all)) = path.sorted(&of_view, rows).map_err(external)? else { return Ok(None) };

    *path = sorted;
    if !has_all || of_view.len() < keys.len() {
        return Ok(None);
    }

    if !origin.steps.iter().any(|(node, _)| matches!(node, LogicalPlan::Filter(_))) {
        path.limit = Some(rows);
    }

    LogicalPlanBuilder::from(input.clone()).limit(0, Some(rows.min(isize::MAX as usize)))?.build().map(Some)
}

/// The few rows that decide an aggregate of only `min` and `max`. `copy` gives its input with new scans.
pub(super) fn extremes(aggregate: &Aggregate, copy: &dyn Fn() -> Result<LogicalPlan>) -> Result<Option<Arc<LogicalPlan>>> {
    if !aggregate.group_expr.is_empty() || aggregate.aggr_expr.len() > EXTREMES_MAX {
        return Ok(None);
    }

    let mut inputs = Vec::new();
    for call in &aggregate.aggr_expr {
        let Some(key) = extreme(call).filter(|key| is_repeatable(&key.expr, &aggregate.input)) else { return Ok(None) };
        let Some(first) = first_rows(&copy()?, &[key], 1)? else { return Ok(None) };
        inputs.push(Arc::new(first));
    }

    let schema = aggregate.input.schema().clone();
    Ok(if inputs.len() > 1 { Some(Arc::new(LogicalPlan::Union(Union { inputs, schema }))) } else { inputs.pop() })
}

/// Whether each copy of `input` has the same rows, and no scan but that of `column`.
fn is_repeatable(column: &Expr, input: &LogicalPlan) -> bool {
    let is_plain = |expr: &Expr| !expr.is_volatile() && !expr.contains_scalar_subquery();
    sortable(column, input).is_some_and(|origin| origin.steps.iter().all(|(node, _)| node.expressions().iter().all(is_plain)))
}

/// The order whose first row has the result of the call.
fn extreme(call: &Expr) -> Option<SortExpr> {
    match call {
        Expr::Alias(alias) => extreme(&alias.expr),
        Expr::AggregateFunction(call) => match (call.func.name(), &call.params.args[..], &call.params.filter) {
            (name @ ("min" | "max"), [value], None) => Some(value.clone().sort(name == "min", false)),
            _ => None,
        },
        _ => None,
    }
}
