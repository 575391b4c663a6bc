//! DataFusion fails to sort rows that have no columns, as for a count over `ORDER BY random() LIMIT 5`.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit};

use crate::tree::PlanWalk;

/// Such rows are all alike, so only a sort's limit matters. A window sorts them too, and is given a column.
pub(crate) fn avoid(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| match node {
        LogicalPlan::Sort(sort) if sort.input.schema().fields().is_empty() => {
            LogicalPlanBuilder::from(Arc::unwrap_or_clone(sort.input)).limit(0, sort.fetch)?.build().map(Transformed::yes)
        }
        LogicalPlan::Window(window) if window.input.schema().fields().is_empty() => {
            let results = window.schema.columns().into_iter().map(Expr::Column);
            let rows = LogicalPlanBuilder::from(Arc::unwrap_or_clone(window.input)).project([lit(true).alias("__row")])?;
            rows.window(window.window_expr)?.project(results)?.build().map(Transformed::yes)
        }
        other => Ok(Transformed::no(other)),
    });
    done.data()
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_cannot_sort_rows_without_columns() {
        let sql = "SELECT count(*) FROM (SELECT * FROM generate_series(1, 9) ORDER BY random() LIMIT 5)";
        let error = crate::workarounds::in_datafusion(sql).expect_err("it fails");
        assert!(error.to_string().contains("at least one column"), "{error}");
    }
}
