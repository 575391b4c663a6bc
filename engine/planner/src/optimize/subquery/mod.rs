//! Rewrites subqueries, LATERAL and set operations as joins.

pub(crate) mod batch;
pub(crate) mod decorrelate;
pub(crate) mod domain;
mod guards;
pub(crate) mod lateral;
mod outer_copy;
pub(crate) mod predicates;
pub(crate) mod single_value;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::{Join, JoinConstraint, JoinType, LogicalPlan};

use self::decorrelate::{Fresh, correlation, outer_columns, unsupported};
use super::set_operation;
use crate::settings::logical_rules::LogicalRules;
use crate::tree::{PlanWalk, Walk};

/// Turns subqueries into joins, and INTERSECT and EXCEPT into nodes of their own. Runs before any other rule.
pub(crate) fn to_joins(plan: LogicalPlan, rules: LogicalRules) -> Result<LogicalPlan> {
    let fresh = Fresh::new(rules);
    let done = plan.transform_up_nested(|node| match node {
        // So far, only set operations have become such joins.
        LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull => {
            set_operation::instead_of(&join).map(Transformed::yes)
        }
        // DataFusion would take the left side's column, NULL or not.
        LogicalPlan::Join(Join {
            join_constraint: JoinConstraint::Using, join_type: JoinType::Right | JoinType::Full, ..
        }) => Err(unsupported("a RIGHT or FULL join with USING or NATURAL is not supported here", "write its condition with ON")),
        other => predicates::as_joins(other, &fresh),
    })?;

    if outer_columns(&done.data)?.is_empty() {
        return Ok(done.data);
    }

    // DataFusion doesn't mark a side as lateral if only a subquery or a join inside it reads the other side.
    let done = done.data.transform_up(|node| match node {
        LogicalPlan::Join(join) if !correlation(&join.right, &join.left)?.is_empty() => {
            lateral::as_join(&join, &fresh).map(Transformed::yes)
        }
        other => Ok(Transformed::no(other)),
    })?;

    match outer_columns(&done.data)?.first() {
        Some(column) => Err(unsupported(
            &format!("a subquery refers to `{}`, which is not available at that point of the outer query", column.name),
            "add the column to the outer query's GROUP BY",
        )),
        None => Ok(done.data),
    }
}
