//! Rules for filters: pushdown, and rebalancing of long conditions.

use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::utils::split_conjunction_owned;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, Projection, lit};
use datafusion::optimizer::OptimizerConfig;

use super::row_order::RowOrder;
use super::time_join;
use crate::bind::windows::session_call;
use crate::expr::clock::needs_time;
use crate::expr::plain_column;
use crate::expr::rule::{Rewritten, Rule};
use crate::normalize::balance::in_pairs;
use crate::tree::Walk;

/// The maximum node count to which a condition may grow when pushed through a projection or into another filter.
const PUSHED_PARTS_MAX: usize = 1000;

/// Pushes filters down, with exceptions. A filter without columns doesn't go below an aggregation without keys, which has a row
/// even without input, so `WHERE 1 = 0` means something else below. And no filter grows without bound: below `SELECT x + x AS x`
/// a condition on `x` is twice as long.
pub(crate) fn push_down_column_filter(rule: &Rule, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
    if let LogicalPlan::Filter(filter) = &plan {
        if let Some(join) = time_join::TimeJoin::of(&filter.input) {
            return join.push_down(filter);
        }

        let stays = match filter.input.as_ref() {
            LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty() || session_call::is_below(aggregate),
            LogicalPlan::Projection(projection) => grows(&filter.predicate, projection),
            LogicalPlan::Filter(below) => {
                let parts = parts(&filter.predicate, |_| 1) + parts(&below.predicate, |_| 1);
                parts > PUSHED_PARTS_MAX
            }
            // A filter by the clock retracts rows, which then have no order of arrival.
            other => RowOrder::of(other).is_some() && needs_time(&filter.predicate),
        };
        if stays {
            return Ok(Transformed::no(plan));
        }
    }

    rule.rewrite(plan, config)
}

/// The node count of `expr`, where `of` gives each column's weight.
fn parts(expr: &Expr, of: impl Fn(&Column) -> usize) -> usize {
    let mut count = 0usize;
    let _always_walks = expr.apply(|part| {
        count = count.saturating_add(part.try_as_col().map_or(1, &of));
        Ok(TreeNodeRecursion::Continue)
    });
    count
}

/// Whether pushing a condition below `projection` would grow it and exceed the limit.
fn grows(condition: &Expr, projection: &Projection) -> bool {
    if projection.expr.iter().all(|expr| plain_column(expr).is_some()) {
        return false;
    }
    let below = parts(condition, |column| {
        let at = projection.schema.maybe_index_of_column(column);
        at.and_then(|at| projection.expr.get(at)).map_or(1, |expr| parts(expr, |_| 1))
    });
    below > PUSHED_PARTS_MAX && below > parts(condition, |_| 1)
}

/// Chains up to this length stay as they are.
const CHAIN_MAX: usize = 32;

/// Balances long conditions again: pushing filters down joins them one by one into a deep tree.
pub(crate) fn balance_conditions(plan: LogicalPlan, _config: &dyn OptimizerConfig) -> Rewritten {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
    let mut length = 0;
    let mut at = &filter.predicate;
    while let Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, .. }) = at {
        length += 1;
        at = left;
    }

    if length <= CHAIN_MAX {
        return Ok(Transformed::no(LogicalPlan::Filter(filter)));
    }

    let conditions = split_conjunction_owned(std::mem::take(&mut filter.predicate));
    filter.predicate = in_pairs(conditions, Expr::and).unwrap_or_else(|| lit(true));
    Ok(Transformed::yes(LogicalPlan::Filter(filter)))
}
