//! Rewrites expressions while preserving their column names.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr_rewriter::NamePreserver;

use crate::tree::Walk;

/// Rewrites an expression, preserving its name with `names`. In GROUPING SETS, each key is a separate column.
pub(crate) fn keep_names(
    names: &NamePreserver,
    expr: Expr,
    change: &mut dyn FnMut(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<Expr>> {
    if matches!(expr, Expr::GroupingSet(_)) {
        return expr.map_children(|key| keep_names(names, key, change));
    }
    let name = names.save(&expr);
    Ok(change(expr)?.update_data(|expr| name.restore(expr)))
}
