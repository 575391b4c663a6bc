//! DataFusion's `ProjectionPushdown` moves a projection below a limit, where it is computed for rows that the limit drops.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;

use crate::tree::Walk;

type Rule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// DataFusion's physical rules, of which that one skips a plan that computes something above a limit.
pub(crate) fn rules() -> Vec<Rule> {
    let wrap = |rule: Rule| if rule.name() == "ProjectionPushdown" { Arc::new(KeepAboveLimit(rule)) as Rule } else { rule };
    PhysicalOptimizer::new().rules.into_iter().map(wrap).collect()
}

#[derive(Debug)]
struct KeepAboveLimit(Rule);

impl PhysicalOptimizerRule for KeepAboveLimit {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let computes_above_limit = plan.exists(|node| {
            let Some(projection) = node.downcast_ref::<ProjectionExec>() else { return Ok(false) };
            Ok(projection.expr().iter().any(|item| item.expr.downcast_ref::<Column>().is_none())
                && is_limited(projection.input()))
        })?;
        if computes_above_limit { Ok(plan) } else { self.0.optimize(plan, config) }
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

fn is_limited(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let is_limit = plan.fetch().is_some() || plan.downcast_ref::<GlobalLimitExec>().is_some();
    is_limit || matches!(plan.children()[..], [input] if is_limited(input))
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_computes_a_projection_for_rows_beyond_the_limit() {
        let kept = "SELECT * FROM (VALUES (1, '7', 0), (2, 'x', 0)) t(j, s, k) ORDER BY j LIMIT 1";
        assert!(crate::workarounds::in_datafusion(&format!("SELECT j, CAST(s AS INT) + k FROM ({kept})")).is_err());
    }
}
