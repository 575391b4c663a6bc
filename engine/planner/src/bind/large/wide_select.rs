//! Plans a very wide SELECT in chunks.
//!
//! DataFusion's SQL planner compares each column of a SELECT with all others, several times over. So a long list is planned in
//! parts of [`PART`] columns, each a SELECT of its own over the same FROM, WHERE and GROUP BY, and the parts are then merged. A
//! query that can't be split (DISTINCT, HAVING, ORDER BY, UNNEST, …) is planned as a whole.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, Projection};
use sqlparser::ast::{self, GroupByExpr, Query, Select, SelectItem, SetExpr};

use crate::parse::walk;

/// How many columns are planned at a time.
const PART: usize = 64;
/// The size limit for the rest of the query, which is planned once per part.
const FRAME_BYTES_MAX: usize = 2000;
/// Lists up to this length are planned as a whole.
pub(crate) const WIDE: usize = 128;

/// Plans `query` with `whole`, either at once or in parts.
pub(crate) fn plan(query: Query, whole: impl Fn(Query) -> Result<LogicalPlan>) -> Result<LogicalPlan> {
    let Some(parts) = parts(&query) else { return whole(query) };
    let plans = parts.into_iter().map(&whole).collect::<Result<Vec<_>>>();
    // If a part fails, plan the whole query to report the error.
    match plans.ok().and_then(side_by_side) {
        Some(plan) => Ok(plan),
        None => whole(query),
    }
}

fn parts(query: &Query) -> Option<Vec<Query>> {
    let SetExpr::Select(select) = query.body.as_ref() else { return None };
    let is_plain = query.with.is_none()
        && query.order_by.is_none()
        && query.limit_clause.is_none()
        && select.distinct.is_none()
        && select.having.is_none()
        && select.qualify.is_none()
        && select.named_window.is_empty();

    if select.projection.len() <= WIDE || !is_plain || !groups_by_columns(select) {
        return None;
    }

    let is_value = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => !spreads(expr),
        _ => false,
    };
    if !select.projection.iter().all(is_value) {
        return None;
    }

    // The query without its select list, repeated for each part.
    let mut frame = query.clone();
    if let SetExpr::Select(select) = frame.body.as_mut() {
        select.projection = Vec::new();
    }

    if frame.to_string().len() > FRAME_BYTES_MAX {
        return None;
    }

    let part = |items: &[SelectItem]| {
        let mut part = frame.clone();
        if let SetExpr::Select(select) = part.body.as_mut() {
            select.projection = items.to_vec();
        }
        part
    };
    Some(select.projection.chunks(PART).map(part).collect())
}

/// Whether GROUP BY only names columns, not positions or select aliases.
fn groups_by_columns(select: &Select) -> bool {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else { return false };
    let is_given = |name: &ast::Ident| {
        select.projection.iter().any(|item| {
            matches!(item, SelectItem::ExprWithAlias { expr, alias } if alias.value.eq_ignore_ascii_case(&name.value)
                && !matches!(expr, ast::Expr::Identifier(column) if column.value == alias.value))
        })
    };

    let given: HashSet<String> = select
        .projection
        .iter()
        .filter_map(|item| match item {
            SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.to_ascii_lowercase()),
            _ => None,
        })
        .collect();

    keys.iter().all(|key| match key {
        ast::Expr::Identifier(name) => !given.contains(&name.value.to_ascii_lowercase()) || !is_given(name),
        ast::Expr::CompoundIdentifier(_) => true,
        _ => false,
    })
}

/// Whether an item may become several columns or rows.
fn spreads(expr: &ast::Expr) -> bool {
    let mut found = false;
    let _: std::ops::ControlFlow<()> = walk::expressions(expr, |part| {
        found |= matches!(part, ast::Expr::Function(call)
            if call.over.is_some() || call.name.to_string().eq_ignore_ascii_case("unnest"));
        std::ops::ControlFlow::Continue(())
    });
    found
}

/// Merges plans that differ only in their columns; `None` if they differ otherwise.
fn side_by_side(plans: Vec<LogicalPlan>) -> Option<LogicalPlan> {
    let mut exprs: Vec<Expr> = Vec::new();
    let mut input: Option<Arc<LogicalPlan>> = None;
    let mut calls: Vec<Expr> = Vec::new();
    let mut known: HashSet<Expr> = HashSet::new();

    for plan in plans {
        let LogicalPlan::Projection(Projection { expr, input: below, .. }) = plan else { return None };
        exprs.extend(expr);
        let first = input.get_or_insert_with(|| below.clone());
        match (first.as_ref(), below.as_ref()) {
            (LogicalPlan::Aggregate(first), LogicalPlan::Aggregate(more)) => {
                if first.group_expr != more.group_expr {
                    return None;
                }
                calls.extend(more.aggr_expr.iter().filter(|call| known.insert((*call).clone())).cloned());
            }
            (LogicalPlan::Aggregate(_), _) | (_, LogicalPlan::Aggregate(_)) => return None,
            _ => {}
        }
    }

    let input = match input?.as_ref() {
        LogicalPlan::Aggregate(first) => {
            let whole = Aggregate::try_new(first.input.clone(), first.group_expr.clone(), calls).ok()?;
            Arc::new(LogicalPlan::Aggregate(whole))
        }
        other => Arc::new(other.clone()),
    };
    Projection::try_new(exprs, input).ok().map(LogicalPlan::Projection)
}
