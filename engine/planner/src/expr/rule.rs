//! Optimizer rules made from functions.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

pub(crate) type Rule = Arc<dyn OptimizerRule + Send + Sync>;
pub(crate) type Rewritten = Result<Transformed<LogicalPlan>>;

/// With an `order`, `rewrite` gets each node. Without, it gets the whole plan.
pub(crate) fn from_fn(
    name: &str,
    order: Option<ApplyOrder>,
    rewrite: impl Fn(LogicalPlan, &dyn OptimizerConfig) -> Rewritten + Send + Sync + 'static,
) -> Rule {
    Arc::new(FromFn { name: name.to_owned(), order, rewrite: Box::new(rewrite) })
}

/// A rule with the name and order of `rule`, which leaves calling it to `around`.
pub(crate) fn wrap(
    rule: Rule,
    around: impl Fn(&Rule, LogicalPlan, &dyn OptimizerConfig) -> Rewritten + Send + Sync + 'static,
) -> Rule {
    let name = rule.name().to_owned();
    let order = rule.apply_order();
    from_fn(&name, order, move |plan, config| around(&rule, plan, config))
}

struct FromFn {
    name: String,
    order: Option<ApplyOrder>,
    rewrite: Box<dyn Fn(LogicalPlan, &dyn OptimizerConfig) -> Rewritten + Send + Sync>,
}

impl fmt::Debug for FromFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl OptimizerRule for FromFn {
    fn name(&self) -> &str {
        &self.name
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.order
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
        (self.rewrite)(plan, config)
    }
}
