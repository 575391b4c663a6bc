//! DataFusion's physical `FilterPushdown` finds columns by name, so below a join `a.id > b.id` becomes `a.id > a.id`. The logical
//! rule has already moved the conditions that may move. `compat/3/corrected` has a query that shows it.

use std::sync::Arc;

use datafusion::physical_optimizer::PhysicalOptimizerRule;

type Rule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

pub(crate) fn without_pushdown(mut rules: Vec<Rule>) -> Vec<Rule> {
    rules.retain(|rule| rule.name() != "FilterPushdown");
    rules
}
