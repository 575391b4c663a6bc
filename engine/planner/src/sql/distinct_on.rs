//! `DISTINCT ON (1)` means the first column, as in PostgreSQL. DataFusion would take the constant.

use sqlparser::ast::{Distinct, Expr, Select, SelectItem, Value, ValueWithSpan};

use super::span_of;
use crate::error::{Code, Diagnostic, Result};

pub(super) fn rewrite(select: &mut Select) -> Result<()> {
    let Some(Distinct::On(keys)) = &mut select.distinct else { return Ok(()) };
    for key in keys {
        let Expr::Value(ValueWithSpan { value: Value::Number(position, _), span }) = &*key else { continue };
        // Positions behind a `*` aren't known yet.
        let mut columns = select.projection.iter().map_while(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
        let Some(column) = position.parse::<usize>().ok().and_then(|position| columns.nth(position.checked_sub(1)?)) else {
            let error = Diagnostic::new(Code::Unsupported, format!("DISTINCT ON ({position}) is no column that SELECT lists"));
            return Err(error.at(span_of(*span)).hint("write the column's name"));
        };
        *key = column.clone();
    }
    Ok(())
}
