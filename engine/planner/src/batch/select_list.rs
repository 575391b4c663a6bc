//! `ORDER BY ALL`, which refers to the select list.

use sqlparser::ast::{Expr, OrderByExpr, OrderByKind, Query, Value};

use crate::error::Result;

/// Writes `ORDER BY ALL` of the outermost query as positions. `columns` names the columns of a query.
pub(crate) fn order_by_all(query: &mut Query, columns: impl FnOnce(&Query) -> Result<Vec<String>>) -> Result<()> {
    let Some(OrderByKind::Expressions(keys)) = query.order_by.as_ref().map(|order| &order.kind) else { return Ok(()) };
    let [key @ OrderByExpr { expr: Expr::Identifier(word), .. }] = keys.as_slice() else { return Ok(()) };
    if word.quote_style.is_some() || !word.value.eq_ignore_ascii_case("all") {
        return Ok(());
    }

    let columns = columns(&Query { order_by: None, ..query.clone() })?;
    if columns.iter().any(|name| name.eq_ignore_ascii_case("all")) {
        return Ok(());
    }

    let position = |at: usize| Expr::Value(Value::Number(at.to_string(), false).with_span(word.span));
    let keys = (1..=columns.len()).map(|at| OrderByExpr { expr: position(at), ..key.clone() }).collect();
    if let Some(order) = &mut query.order_by {
        order.kind = OrderByKind::Expressions(keys);
    }

    Ok(())
}
