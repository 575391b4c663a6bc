//! Finds expressions that may fail on a half-applied update of a join.

use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

use crate::bind::context::{Leaf, LeafKind};
use crate::expr::{any_expression, literal};
use crate::functions::DECIMAL_QUOTIENT;
use crate::optimize::subquery::single_value;

/// Whether an expression may fail for values that are each valid but from different points in time: it divides by a column, takes
/// its root or logarithm, or reads a subquery that must have one row.
pub(crate) fn may_fail(expr: &Expr) -> bool {
    const PARTIAL: &[&str] = &[DECIMAL_QUOTIENT, single_value::NAME, "mod", "sqrt", "ln", "log", "log2", "log10"];
    let is_partial = |part: &Expr| match part {
        Expr::BinaryExpr(BinaryExpr { op: Operator::Divide | Operator::Modulo, right, .. }) => literal(right).is_none(),
        Expr::ScalarFunction(call) => PARTIAL.contains(&call.name()) && call.args.last().and_then(literal).is_none(),
        _ => false,
    };
    expr.exists(|part| Ok(is_partial(part))).unwrap_or(true)
}

/// Whether such an expression reads the rows of a join, or of a stream that may be one.
pub(crate) fn may_fail_behind_a_join(plan: &LogicalPlan) -> bool {
    let may_join = |node: &LogicalPlan| match node {
        LogicalPlan::TableScan(scan) => Ok(scan.source.downcast_ref::<Leaf>().is_some_and(|leaf| leaf.kind == LeafKind::Shared)),
        other => Ok(matches!(other, LogicalPlan::Join(_))),
    };
    let is_behind = |node: &LogicalPlan| Ok(any_expression(node, may_fail) && node.exists(may_join)?);
    plan.exists(may_join).unwrap_or(true) && plan.exists(is_behind).unwrap_or(true)
}
