//! `x = ANY(array)` and the other comparisons with any element. If none matches and one is NULL, the result is NULL, where
//! `array_has` and DataFusion give false.

use std::ops::ControlFlow;

use sqlparser::ast::{BinaryOperator, Expr, Select, Value, VisitMut, VisitorMut};
use sqlparser::tokenizer::Span;

use super::clauses::group_window::call;
use super::functions::synonyms::filled;
use crate::error::{Diagnostic, Result};
use crate::parse::walk;

/// `$1` is whether an element of the array `$2` matches.
const THREE_VALUED: &str = "((($1) OR CASE WHEN array_position($2, NULL) IS NULL THEN false END) AND array_length($2) <> 0)";

/// `is_three_valued` is called only where its answer matters.
pub(crate) fn expand(syntax: &mut impl VisitMut, is_three_valued: &dyn Fn() -> bool) -> Result<()> {
    walk::tree_mut(syntax, &mut Expander { is_three_valued }).break_value().map_or(Ok(()), Err)
}

struct Expander<'a> {
    is_three_valued: &'a dyn Fn() -> bool,
}

impl VisitorMut for Expander<'_> {
    type Break = Diagnostic;

    /// WHERE treats NULL as false, and a plain search can use an index.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Diagnostic> {
        let mut terms = Vec::from_iter(&mut select.selection);
        while let Some(term) = terms.pop() {
            match term {
                Expr::BinaryOp { left, op: BinaryOperator::And | BinaryOperator::Or, right } => {
                    terms.extend([&mut **left, &mut **right]);
                }
                Expr::Nested(inner) => terms.push(inner),
                other => equality_as_search(other),
            }
        }

        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Diagnostic> {
        let array = match expr {
            Expr::AnyOp { right, .. } if !matches!(**right, Expr::Subquery(_)) => right.clone(),
            _ => return ControlFlow::Continue(()),
        };
        equality_as_search(expr);

        if *array != Expr::value(Value::Null) && (self.is_three_valued)() {
            *expr = filled(THREE_VALUED, &[expr, &array], expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)?;
        }

        ControlFlow::Continue(())
    }
}

/// Our `array_has` accepts more types than the one that DataFusion would call.
fn equality_as_search(expr: &mut Expr) {
    if let Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } = expr
        && !matches!(**right, Expr::Subquery(_))
    {
        *expr = call("array_has", Span::empty(), vec![*right.clone(), *left.clone()]);
    }
}
