//! The optimizer rules of DataFusion that preserve streaming semantics.
//!
//! Left out, and why: `SingleDistinctToGroupBy` (we keep distinct state ourselves), `PushDownLimit` and `EliminateLimit` (LIMIT
//! over a stream is state), `PropagateEmptyRelation` (a source is never empty), `UnionsToFilter`, `FilterNullJoinKeys`. `now()`
//! and the like are our own volatile functions, so `SimplifyExpressions` has nothing to fold. `EliminateJoin` trusts keys that
//! aren't unique (group keys after UNNEST). Subqueries have rules of our own (`subquery`).

use std::sync::Arc;

use datafusion::optimizer::OptimizerRule;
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

use super::filters::{FlatConditions, PushDownColumnFilter};
use super::partial_conditions::{KeepConditionsWhole, KeepPartialKeysInPlace, PinPartialConditions};
use crate::workarounds::constant_overflow::CheckConstants;
use crate::workarounds::distinct_pairs::SkipDistinctPairs;
use crate::workarounds::filter_pushdown::ExactPushDown;
use crate::workarounds::null_safe_keys;
use crate::workarounds::simplifier::ExactSimplifier;

/// The rules in their order. With `keeps_columns`, unused columns aren't pruned.
pub(crate) fn for_streams(keeps_columns: bool) -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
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

    if !keeps_columns {
        rules.push(Arc::new(OptimizeProjections::new()));
    }
    rules
}

/// Wraps the rules that can change a result.
pub(crate) fn exact(rules: Vec<Arc<dyn OptimizerRule + Send + Sync>>) -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let wrap = |rule: Arc<dyn OptimizerRule + Send + Sync>| match rule.name() {
        "simplify_expressions" => Arc::new(ExactSimplifier(rule)) as _,
        "eliminate_cross_join" => Arc::new(KeepPartialKeysInPlace(rule)) as _,
        "push_down_filter" => Arc::new(PinPartialConditions(Arc::new(ExactPushDown(rule)))) as _,
        "common_sub_expression_eliminate" => Arc::new(KeepConditionsWhole(rule)) as _,
        "single_distinct_aggregation_to_group_by" => Arc::new(SkipDistinctPairs(rule)) as _,
        _ => rule,
    };
    rules.into_iter().map(wrap).collect()
}
