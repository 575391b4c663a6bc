//! Standard syntax that DataFusion lacks: `BETWEEN SYMMETRIC`, `LIKE … ESCAPE`, `WHEN a, b THEN`, and `(a + 1, b)` as a ROW.

use sqlparser::ast::{CaseWhen, Expr, Select, SelectItem, Spanned};

use super::clauses::group_window::plain_call;
use super::functions::synonyms::filled;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::expressions::calls::{call, string};
use crate::parse::expressions::predicates::{BETWEEN_SYMMETRIC, WHEN_LIST};
use crate::parse::tokens::span_of_node;

/// The size limit for the copies of a CASE's operand. Nested expressions would otherwise grow without bound.
const REPEATED_BYTES_MAX: usize = 1 << 20;

pub(super) fn rewrite(expr: &mut Expr) -> Result<()> {
    if let Some(args) = marked(expr, BETWEEN_SYMMETRIC) {
        *expr = filled("($1 BETWEEN $2 AND $3 OR $1 BETWEEN $3 AND $2)", &args, expr)?;
    }

    match expr {
        Expr::Like { pattern, escape_char: Some(escape), .. } | Expr::ILike { pattern, escape_char: Some(escape), .. } => {
            if let Some(written) = escape.value.clone().into_string().filter(|it| it != "\\" && it.chars().count() <= 1) {
                **pattern = call("like_escape", pattern.span(), vec![pattern.as_ref().clone(), string(&written)]);
                escape.value = sqlparser::ast::Value::SingleQuotedString("\\".to_owned());
            }
        }
        Expr::Case { operand, conditions, .. } => value_lists(operand, conditions)?,
        Expr::Cast { expr: value, .. } => row(value),
        _ => {}
    }

    Ok(())
}

pub(super) fn rewrite_select(select: &mut Select) {
    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
            row(expr);
        }
    }
}

/// DataFusion only takes a tuple that starts with a name or a literal.
fn row(expr: &mut Expr) {
    if let Expr::Tuple(values) = expr
        && let Some(first) = values.first()
        && !matches!(first, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_))
    {
        *expr = call("row", first.span(), std::mem::take(values));
    }
}

fn marked<'e>(expr: &'e Expr, marker: &str) -> Option<Vec<&'e Expr>> {
    plain_call(expr).filter(|(name, _)| name.value == marker).map(|(_, args)| args)
}

/// `CASE x WHEN a, b THEN …` is `CASE WHEN x IN (a, b) THEN …`.
fn value_lists(operand: &mut Option<Box<Expr>>, branches: &mut [CaseWhen]) -> Result<()> {
    for CaseWhen { condition, .. } in &mut *branches {
        // The comma was part of a type.
        if let Some([only]) = marked(condition, WHEN_LIST).as_deref() {
            *condition = (*only).clone();
        }
    }

    let Some(list) = branches.iter().find(|branch| marked(&branch.condition, WHEN_LIST).is_some()) else { return Ok(()) };
    let place = span_of_node(&list.condition);
    let Some(operand) = operand.take() else {
        return Err(Diagnostic::new(Code::Syntax, "expected one condition after WHEN")
            .at(place)
            .hint("combine them with AND or OR"));
    };

    if operand.to_string().len() * branches.len() > REPEATED_BYTES_MAX {
        return Err(Diagnostic::new(Code::QueryTooLarge, "the value after CASE is too long")
            .at(place)
            .hint("compute it in a subquery"));
    }

    for CaseWhen { condition, .. } in branches {
        let list = marked(condition, WHEN_LIST).unwrap_or_else(|| vec![&*condition]).into_iter().cloned().collect();
        *condition = Expr::InList { expr: Box::new(Expr::Nested(operand.clone())), list, negated: false };
    }

    Ok(())
}
