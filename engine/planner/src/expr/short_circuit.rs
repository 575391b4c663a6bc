//! Lets the operands of AND and OR guard each other.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::split_binary_owned;
use datafusion::logical_expr::{BinaryExpr, Case, Expr, Operator, lit};

use super::fallible::is_partial;
use crate::normalize::balance::in_pairs;
use crate::tree::Walk;

/// Computes a partial operand of AND and OR only for the rows that the others leave undecided. In a filter, NULL is as good as
/// false.
pub(crate) fn short_circuited(expr: Expr, schema: &DFSchema, is_filter: bool) -> Result<Transformed<Expr>> {
    if !is_partial(&expr, schema) {
        return Ok(Transformed::no(expr));
    }

    let op = match &expr {
        Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), .. }) if !expr.is_volatile() => *op,
        _ => return expr.map_children(|child| short_circuited(child, schema, false)),
    };
    let is_or = op == Operator::Or;
    let join = |operands: Vec<Expr>| in_pairs(operands, if is_or { Expr::or } else { Expr::and });
    let (partial, total): (Vec<Expr>, Vec<Expr>) =
        split_binary_owned(expr, op).into_iter().partition(|part| is_partial(part, schema));
    let total = join(total);

    let mut operands = Vec::from_iter(total.clone());
    for operand in partial {
        operands.push(short_circuited(operand, schema, is_filter)?.data);
    }

    let decides = |operand: &Expr| match (is_or, is_filter) {
        (true, _) => operand.clone().is_true(),
        (false, true) => operand.clone().is_not_true(),
        (false, false) => operand.clone().is_false(),
    };

    let branches =
        operands[..operands.len() - 1].iter().map(|operand| (Box::new(decides(operand)), Box::new(lit(is_or)))).collect();
    let otherwise = if is_filter { operands.pop() } else { join(operands) };
    let case = Expr::Case(Case::new(None, branches, otherwise.map(Box::new)));

    // A scan can still skip data by the plain conditions.
    Ok(Transformed::yes(match total.filter(|_| is_filter && !is_or) {
        Some(total) => total.and(case),
        None => case,
    }))
}
