//! `SELECT upper(s) … GROUP BY s ORDER BY 1`. DataFusion takes the position of an unnamed expression for a column that isn't grouped.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, GroupByExpr, OrderByKind, Query, SelectItem, SetExpr, Value, ValueWithSpan};

use crate::parse::walk;

/// Replaces such positions with their expressions.
pub(crate) fn rewrite(query: &mut Query) {
    let SetExpr::Select(select) = query.body.as_ref() else { return };
    let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|order| &mut order.kind) else { return };
    if matches!(&select.group_by, GroupByExpr::Expressions(groups, _) if groups.is_empty()) {
        return;
    }

    // Positions after a `*` aren't known yet.
    let is_column = |item: &&SelectItem| matches!(item, SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. });
    for key in keys {
        let Expr::Value(ValueWithSpan { value: Value::Number(position, _), .. }) = &key.expr else { continue };
        let index = position.parse::<usize>().ok().and_then(|position| position.checked_sub(1));
        if let Some(SelectItem::UnnamedExpr(expr)) = index.and_then(|at| select.projection.iter().take_while(is_column).nth(at))
            && !matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_))
            && !names_alias(expr, &select.projection)
        {
            key.expr = expr.clone();
        }
    }
}

/// Whether a name in `expr` would mean an output column in ORDER BY.
fn names_alias(expr: &Expr, items: &[SelectItem]) -> bool {
    let is_alias = |name: &str| {
        items.iter().any(|item| matches!(item, SelectItem::ExprWithAlias { alias, .. } if alias.value.eq_ignore_ascii_case(name)))
    };
    let visit = |part: &Expr| match part {
        Expr::Identifier(name) if is_alias(&name.value) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    walk::expressions(expr, visit).is_break()
}
