//! DataFusion's INTERSECT ALL and EXCEPT ALL ignore how often a row occurs. Batch queries number the copies of each row.

use std::sync::Arc;

use datafusion::common::{NullEquality, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{Distinct, Expr, ExprFunctionExt, Join, LogicalPlan, LogicalPlanBuilder};

use crate::expr::{self, project};

/// Whether it is a set operation whose left side may have a row twice.
pub(crate) fn counts_rows(join: &Join) -> bool {
    join.null_equality == NullEquality::NullEqualsNull && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_)))
}

/// The n-th copy of a row matches the n-th copy on the other side.
pub(crate) fn numbered(mut join: Join) -> Result<LogicalPlan> {
    let columns = expr::columns(&join.schema);
    let number = |side: &mut Arc<LogicalPlan>, keys: Vec<Expr>, name: &str| -> Result<Expr> {
        let copy = row_number().partition_by(keys).build()?.alias(name);
        *side = Arc::new(LogicalPlanBuilder::from(side.clone()).window([copy])?.build()?);
        Ok(datafusion::logical_expr::col(name))
    };

    let (left, right) = join.on.iter().cloned().unzip();
    join.on.push((number(&mut join.left, left, "__left_copy")?, number(&mut join.right, right, "__right_copy")?));
    project(LogicalPlan::Join(join).recompute_schema()?, columns)
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_ignores_counts() {
        let sql = "SELECT * FROM (VALUES (1), (1)) t EXCEPT ALL SELECT 1";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "");
    }
}
