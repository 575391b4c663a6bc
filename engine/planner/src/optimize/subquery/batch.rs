//! Works around DataFusion's join bugs in batch queries: INTERSECT ALL and EXCEPT ALL ignore counts, and many subqueries
//! lose rows or are refused.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{ExprSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Aggregate, Expr, JoinType, LogicalPlan, LogicalPlanBuilder};

use super::decorrelate::{Fresh, conditions_of};
use super::guards::is_conditional;
use super::lateral::is_lateral;
use super::predicates;
use crate::expr::fallible::has_partial_subquery;
use crate::expr::{self, any_expression};
use crate::optimize::aggregate_calls::guard_filtered_arguments;
use crate::settings::logical_rules::LogicalRules;
use crate::tree::{PlanWalk, Walk};
use crate::workarounds::set_operation_counts::{counts_rows, numbered};
use crate::workarounds::subqueries::is_unreliable;

/// Makes these joins return the same results as in a job.
pub(crate) fn correct_subqueries(plan: LogicalPlan) -> Result<LogicalPlan> {
    let fresh = Fresh::for_batch();
    let search = plan.apply_nested(|node| {
        Ok(if needs_own_decorrelation(node) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    let plans_all = search == TreeNodeRecursion::Stop;

    // A FILTER must guard a subquery before that becomes a join.
    let plan = if plans_all { guard_filtered_arguments(plan, &LogicalRules::default())? } else { plan };
    let done = plan.transform_up_nested(|node| match node {
        LogicalPlan::Join(join) if counts_rows(&join) => numbered(join).map(Transformed::yes),
        node if plans_all => predicates::as_joins(node, &fresh),
        node => Ok(Transformed::no(node)),
    })?;
    Ok(done.data.transform_up_nested(with_distinct_flags)?.data)
}

/// Whether DataFusion fails on a subquery at this node, or gets it wrong.
fn needs_own_decorrelation(node: &LogicalPlan) -> bool {
    match node {
        _ if is_unreliable(node) || needs_guards(node) => true,
        LogicalPlan::Join(join) => is_lateral(&join.right),
        LogicalPlan::Sort(_) => any_expression(node, expr::is_in),
        _ => false,
    }
}

/// Whether a subquery that can fail is only needed for some rows. DataFusion computes it for all.
fn needs_guards(node: &LogicalPlan) -> bool {
    any_expression(node, expr::is_in) && {
        let schema = merge_schema(&node.inputs());
        let needs = |part: &Expr| Ok(is_conditional(part) && has_partial_subquery(part, &schema));
        any_expression(node, |expr| expr.exists(needs).unwrap_or(false))
    }
}

/// A join that only asks whether a subquery has a row, or a NULL, has no key and would compare all pairs of rows. One row for each
/// value of the flags that it reads is enough.
fn with_distinct_flags(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut join = match node {
        LogicalPlan::Join(join) if matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark) => join,
        other => return Ok(Transformed::no(other)),
    };
    let conditions = conditions_of(&join);
    let schema = join.right.schema();
    let read: BTreeSet<_> = conditions.iter().flat_map(Expr::column_refs).filter(|column| schema.has_column(column)).collect();
    if !read.iter().all(|column| matches!(schema.data_type(column), Ok(DataType::Boolean))) {
        return Ok(Transformed::no(LogicalPlan::Join(join)));
    }

    let flags: Vec<Expr> = read.into_iter().cloned().map(Expr::Column).collect();
    join.right = Arc::new(match flags.is_empty() {
        true => LogicalPlanBuilder::from(join.right).limit(0, Some(1))?.build()?,
        false => LogicalPlan::Aggregate(Aggregate::try_new(join.right, flags, Vec::new())?),
    });
    Ok(Transformed::yes(LogicalPlan::Join(join)))
}
