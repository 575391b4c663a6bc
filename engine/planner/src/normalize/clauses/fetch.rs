//! `FETCH FIRST n ROWS ONLY`, the standard's spelling of `LIMIT n`; and `WITH TIES`, which bounds a rank.

use sqlparser::ast::{
    BinaryOperator, Expr, Ident, LimitClause, OrderByKind, Query, SelectItem, SetExpr, TableAlias, TableFactor, Value,
    WindowSpec, WindowType,
};
use sqlparser::tokenizer::Span;

use super::group_window::call;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::names;
use crate::parse::tokens::span_of_node;

/// Rewrites the clause of `query` itself.
pub(crate) fn rewrite(query: &mut Query) -> Result<()> {
    let Some(fetch) = query.fetch.take() else { return Ok(()) };
    let place = span_of_node(&*query);
    let count = fetch.quantity.unwrap_or_else(|| Expr::value(Value::Number("1".to_owned(), false)));
    let refuse = |what: &str, hint: &str| Diagnostic::new(Code::UnsupportedOrder, what).at(place).hint(hint);
    if fetch.percent {
        return Err(refuse("FETCH with PERCENT is not supported", "write QUALIFY cume_dist() OVER (ORDER BY …) <= 0.1"));
    }

    if fetch.with_ties {
        return with_ties(query, count).ok_or_else(|| {
            let what = "WITH TIES requires a single SELECT with ORDER BY and without DISTINCT, QUALIFY or OFFSET";
            refuse(what, "write SELECT * FROM (…) ORDER BY column FETCH FIRST n ROWS WITH TIES")
        });
    }

    match query.limit_clause.get_or_insert(LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() }) {
        LimitClause::LimitOffset { limit: limit @ None, .. } => {
            *limit = Some(count);
            Ok(())
        }
        _ => Err(Diagnostic::new(Code::Syntax, "the query has both LIMIT and FETCH").at(place).hint("remove one of them")),
    }
}

/// Adds `QUALIFY rank() OVER (ORDER BY …) <= count`.
fn with_ties(query: &mut Query, count: Expr) -> Option<()> {
    let (SetExpr::Select(select), OrderByKind::Expressions(order)) = (query.body.as_mut(), &query.order_by.as_ref()?.kind) else {
        return None;
    };
    if select.distinct.is_some() || select.qualify.is_some() || query.limit_clause.is_some() {
        return None;
    }

    let mut order_by = order.clone();
    for by in &mut order_by {
        if let Expr::Identifier(name) = &by.expr {
            let selected = select.projection.iter().find_map(|item| match item {
                SelectItem::ExprWithAlias { expr, alias } if names::matches(name, &alias.value) => Some(expr),
                _ => None,
            });
            by.expr = selected.unwrap_or(&by.expr).clone();
            continue;
        }
        let Expr::Value(position) = &by.expr else { continue };

        // Positions after a `*` aren't known yet.
        let mut columns = select.projection.iter().map_while(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr.clone()),
            _ => None,
        });
        by.expr = columns.nth(position.to_string().parse::<usize>().ok()?.checked_sub(1)?)?;
    }

    // In QUALIFY, a SELECT alias would shadow a column of an unnamed subquery.
    let relations = select
        .from
        .iter_mut()
        .flat_map(|from| std::iter::once(&mut from.relation).chain(from.joins.iter_mut().map(|join| &mut join.relation)));
    for (at, relation) in relations.enumerate() {
        if let TableFactor::Derived { alias: alias @ None, .. } = relation {
            *alias = Some(TableAlias { explicit: true, name: Ident::new(format!("__from{at}")), columns: Vec::new(), at: None });
        }
    }

    let Expr::Function(mut rank) = call("rank", Span::empty(), Vec::new()) else { return None };
    rank.over =
        Some(WindowType::WindowSpec(WindowSpec { window_name: None, partition_by: Vec::new(), order_by, window_frame: None }));
    select.qualify =
        Some(Expr::BinaryOp { left: Box::new(Expr::Function(rank)), op: BinaryOperator::LtEq, right: Box::new(count) });
    Some(())
}
