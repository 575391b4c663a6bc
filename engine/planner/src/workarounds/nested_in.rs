//! Inside an expression, DataFusion's `IN (SELECT …)` is false where it should be NULL. Batch queries use our own rewrite for it.

use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan};

use crate::expr::any_expression;

/// Whether an `IN (SELECT …)` appears anywhere but as a top-level condition of WHERE.
pub(crate) fn reads_value_of_in(node: &LogicalPlan) -> bool {
    let is_in = |expr: &Expr| matches!(expr, Expr::InSubquery(_));
    let has_in = |expr: &Expr| expr.exists(|part| Ok(is_in(part))).unwrap_or(false);
    match node {
        LogicalPlan::Filter(filter) => split_conjunction(&filter.predicate).into_iter().any(|part| !is_in(part) && has_in(part)),
        LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => any_expression(node, has_in),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_returns_false_for_null() {
        let sql = "SELECT x FROM (VALUES (1)) t(x) WHERE (x IN (SELECT y FROM (VALUES (2), (NULL)) u(y))) IS NULL";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "");
    }
}
