//! `ARRAY(SELECT x … ORDER BY y)`, as a scalar subquery with `array_agg(x ORDER BY y)`.

use sqlparser::ast::{Expr, Function, FunctionArgumentClause, FunctionArguments, Ident, OrderByKind, SelectItem, SetExpr};
use sqlparser::tokenizer::Span;

use super::clauses::group_window::call;
use super::row_values::{numbered_column, select_from};
use crate::error::{Code, Diagnostic, Result};
use crate::parse::names;
use crate::parse::tokens::span_of_node;

/// Rewrites `whole` itself, not its children.
pub(crate) fn rewrite(whole: &mut Expr) -> Result<()> {
    let Expr::Function(Function { name, args: FunctionArguments::Subquery(query), .. }) = &*whole else { return Ok(()) };
    if !names::last(name).eq_ignore_ascii_case("array") {
        return Ok(());
    }

    let refuse = |what: &str| {
        Diagnostic::new(Code::Unsupported, what).at(span_of_node(name)).hint("write ARRAY(SELECT x FROM (…) ORDER BY y)")
    };
    let mut query = query.clone();
    if matches!(&*query.body, SetExpr::Query(_)) || query.body.as_select().is_some_and(|select| select.projection.len() != 1) {
        return Err(refuse("ARRAY(…) requires a single-column query without extra parentheses"));
    }

    let order = if query.limit_clause.is_some() { query.order_by.clone() } else { query.order_by.take() };
    let mut order = match order.map(|order| order.kind) {
        Some(OrderByKind::Expressions(keys)) => keys,
        Some(OrderByKind::All(_)) => return Err(refuse("ARRAY(…) does not support ORDER BY ALL")),
        None => Vec::new(),
    };

    let mut width = 1;
    for key in &mut order {
        let at = match query.body.as_mut() {
            _ if key.expr.to_string() == "1" => 0,
            SetExpr::Select(select) if refers_to(&key.expr, &select.projection[0]) => 0,
            SetExpr::Select(select) if select.distinct.is_none() && !matches!(key.expr, Expr::Value(_)) => {
                select
                    .projection
                    .push(SelectItem::ExprWithAlias { expr: key.expr.clone(), alias: Ident::new(format!("__by{width}")) });
                width += 1;
                width - 1
            }
            _ => return Err(refuse("this query in ARRAY(…) only supports ORDER BY 1")),
        };
        key.expr = numbered_column(at);
    }

    let mut elements = call("array_agg", Span::empty(), vec![numbered_column(0)]);
    if let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = &mut elements
        && !order.is_empty()
    {
        list.clauses.push(FunctionArgumentClause::OrderBy(order));
    }

    let elements = Expr::Subquery(select_from(&query, width, Some(elements), None));
    *whole = call("coalesce", Span::empty(), vec![elements, call("make_array", Span::empty(), Vec::new())]);
    Ok(())
}

fn refers_to(key: &Expr, item: &SelectItem) -> bool {
    let is_name = |name: &Ident| matches!(key, Expr::Identifier(own) if own.value.eq_ignore_ascii_case(&name.value));
    match item {
        SelectItem::ExprWithAlias { expr, alias } => expr == key || is_name(alias),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) if parts.last().is_some_and(is_name) => true,
        SelectItem::UnnamedExpr(expr) => expr == key,
        _ => false,
    }
}
