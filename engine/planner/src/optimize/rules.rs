//! The optimizer rules of DataFusion that preserve streaming semantics.
//!
//! Left out, and why: `SingleDistinctToGroupBy` (we keep distinct state ourselves), `PushDownLimit` and `EliminateLimit` (LIMIT
//! over a stream is state), `PropagateEmptyRelation` (a source is never empty), `UnionsToFilter`, `FilterNullJoinKeys`. `now()`
//! and the like are our own volatile functions, so `SimplifyExpressions` has nothing to fold. `EliminateJoin` trusts keys that
//! aren't unique (group keys after UNNEST). Subqueries have rules of our own (`join::rules`).

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::common_subexpr_eliminate::CommonSubexprEliminate;
use datafusion::optimizer::eliminate_cross_join::EliminateCrossJoin;
use datafusion::optimizer::eliminate_duplicated_expr::EliminateDuplicatedExpr;
use datafusion::optimizer::eliminate_filter::EliminateFilter;
use datafusion::optimizer::eliminate_group_by_constant::EliminateGroupByConstant;
use datafusion::optimizer::eliminate_outer_join::EliminateOuterJoin;
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::optimize_unions::OptimizeUnions;
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::replace_distinct_aggregate::ReplaceDistinctWithAggregate;
use datafusion::optimizer::simplify_expressions::SimplifyExpressions;
use datafusion::optimizer::{Optimizer, OptimizerContext, OptimizerRule};

use super::filters::{FlatConditions, PushDownColumnFilter};
use super::{distinct_on, subquery, time_join};
use crate::workarounds::constant_overflow::CheckConstants;
use crate::workarounds::{declared_not_null, null_safe_keys, unnest_keys};

/// Optimizes an analyzed plan with the chosen rules.
///
/// With `keeps_columns`, unused columns aren't pruned, because late rows are emitted in full.
pub(crate) fn optimize(plan: LogicalPlan, config: &Arc<ConfigOptions>, keeps_columns: bool) -> Result<LogicalPlan> {
    let plan = time_join::lift(plan)?;
    let plan = subquery::lower(plan)?;
    let mut rules: Vec<Arc<dyn OptimizerRule + Send + Sync>> = vec![
        Arc::new(OptimizeUnions::new()),
        Arc::new(CheckConstants),
        Arc::new(SimplifyExpressions::new()),
        Arc::new(ReplaceDistinctWithAggregate::new()),
        Arc::new(null_safe_keys::ExtractKeys),
        Arc::new(EliminateDuplicatedExpr::new()),
        Arc::new(EliminateFilter::new()),
        Arc::new(EliminateCrossJoin::new()),
        Arc::new(EliminateOuterJoin::new()),
        Arc::new(PushDownColumnFilter(PushDownFilter::new())),
        Arc::new(FlatConditions),
        Arc::new(EliminateGroupByConstant::new()),
        Arc::new(CommonSubexprEliminate::new()),
    ];
    let plan = distinct_on::distinct_on_as_rank(plan)?;
    if !keeps_columns {
        rules.push(Arc::new(OptimizeProjections::new()));
    }
    let context = OptimizerContext::new_with_config_options(config.clone()).without_query_execution_start_time();
    declared_not_null::answer(Optimizer::with_rules(unnest_keys::guarded(rules)).optimize(
        declared_not_null::ask(plan)?,
        &context,
        |_, _| {},
    )?)
}
