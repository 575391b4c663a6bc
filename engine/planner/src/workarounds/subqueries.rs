//! DataFusion's `IN (SELECT …)` can be false where it should be NULL, and its correlated aggregates lose their row over no input.
//! Batch queries use our own rewrite for all but uncorrelated scalar subqueries.

use datafusion::logical_expr::{Expr, LogicalPlan};

use crate::expr::any_expression;
use crate::tree::Walk;

/// Whether a node reads an outer query, or has EXISTS, IN, ANY or ALL of a subquery.
pub(crate) fn is_unreliable(node: &LogicalPlan) -> bool {
    let is_affected = |part: &Expr| {
        Ok(matches!(part, Expr::OuterReferenceColumn(..) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_)))
    };
    any_expression(node, |expr| expr.exists(is_affected).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_returns_false_for_null() {
        let sql = "SELECT x FROM (VALUES (1)) t(x) WHERE (x IN (SELECT y FROM (VALUES (2), (NULL)) u(y))) IS NULL";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "");
    }

    #[test]
    fn datafusion_still_loses_the_count_of_no_rows() {
        let sql = "SELECT x FROM (VALUES (1)) t(x) WHERE 0 IN (SELECT count(*) FROM (VALUES (2)) u(y) WHERE y = x)";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "");
    }
}
