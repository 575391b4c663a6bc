//! `DISTINCT ON` as PostgreSQL reads it.

use sqlparser::ast::{
    Distinct, Expr, OrderBy, OrderByExpr, OrderByKind, OrderByOptions, Query, Select, SelectItem, SetExpr, Value, ValueWithSpan,
};

use crate::error::{Code, Diagnostic, Result};
use crate::parse::tokens::span_of;

/// `DISTINCT ON (1)` means the first column. DataFusion would take the constant.
pub(crate) fn rewrite(select: &mut Select) -> Result<()> {
    let Some(Distinct::On(keys)) = &mut select.distinct else { return Ok(()) };
    for key in keys {
        let Expr::Value(ValueWithSpan { value: Value::Number(position, _), span }) = &*key else { continue };
        // Positions after a `*` aren't known yet.
        let mut columns = select.projection.iter().map_while(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
        let Some(column) = position.parse::<usize>().ok().and_then(|position| columns.nth(position.checked_sub(1)?)) else {
            let error = Diagnostic::new(Code::Unsupported, format!("DISTINCT ON position {position} is not in the select list"));
            return Err(error.at(span_of(*span)).hint("write the column's name"));
        };

        *key = column.clone();
    }

    Ok(())
}

/// ORDER BY may have the keys in any order, or only some of them and nothing else. DataFusion wants them all, in the same order.
pub(crate) fn match_order(query: &mut Query) {
    let (SetExpr::Select(select), Some(OrderBy { kind: OrderByKind::Expressions(order), .. })) =
        (query.body.as_mut(), &mut query.order_by)
    else {
        return;
    };

    let Some(Distinct::On(keys)) = &mut select.distinct else { return };
    for at in 0..keys.len() {
        let Some(by) = order.get(at) else {
            order.push(OrderByExpr { expr: keys[at].clone(), options: OrderByOptions::default(), with_fill: None });
            continue;
        };
        if let Some(found) = keys[at..].iter().position(|key| *key == by.expr) {
            keys.swap(at, at + found);
        }
    }
}
