//! DataFusion takes `corr(DISTINCT x, x)` for a call with one argument, and fails while it turns DISTINCT into GROUP BY.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

use crate::expr::any_expression;

/// Wraps `SingleDistinctToGroupBy`, so that it skips such calls.
#[derive(Debug)]
pub(crate) struct SkipDistinctPairs(pub Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for SkipDistinctPairs {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let is_pair =
            |expr: &Expr| matches!(expr, Expr::AggregateFunction(call) if call.params.distinct && call.params.args.len() > 1);
        if any_expression(&plan, is_pair) { Ok(Transformed::no(plan)) } else { self.0.rewrite(plan, config) }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_fails() {
        let sql = "SELECT covar_samp(DISTINCT x, x) FROM (VALUES (CAST(1 AS DOUBLE))) t(x)";
        let error = crate::workarounds::in_datafusion(sql).expect_err("it fails");
        assert!(error.to_string().contains("exactly one argument"), "{error}");
    }
}
