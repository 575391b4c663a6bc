//! Our optimizer rules for joins, in addition to DataFusion's.

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, Join, JoinConstraint, JoinType, LogicalPlan, Operator};
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

use super::decorrelate::{Fresh, correlation, outer_columns, unsupported};
use super::{lateral, set_operation, single_value, subquery};
use crate::functions::DECIMAL_QUOTIENT;
use crate::plan::compile::literal;
use crate::plan::session::{Leaf, LeafKind};

/// Turns subqueries into joins, and INTERSECT and EXCEPT into nodes of their own. Runs before any other rule.
pub(in crate::plan) fn lower(plan: LogicalPlan) -> Result<LogicalPlan> {
    let fresh = Fresh::default();
    let done = plan.transform_up_with_subqueries(|node| match node {
        // So far, only set operations have become such joins.
        LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull => {
            set_operation::instead_of(&join).map(Transformed::yes)
        }
        // DataFusion would take the left side's column, NULL or not.
        LogicalPlan::Join(Join {
            join_constraint: JoinConstraint::Using, join_type: JoinType::Right | JoinType::Full, ..
        }) => Err(unsupported("a RIGHT or FULL join with USING or NATURAL can't be run here", "write its condition with ON")),
        other => subquery::as_joins(other, &fresh),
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
            &format!("a subquery reads `{}`, which the outer query doesn't have at that place", column.name),
            "add the column to the outer query's GROUP BY",
        )),
        None => Ok(done.data),
    }
}

/// Whether any node has a subquery in an expression.
pub(in crate::plan) fn has_subqueries(plan: &LogicalPlan) -> bool {
    plan.exists(|node| Ok(any_expression(node, subquery::is_in))).unwrap_or(false)
}

pub(super) fn any_expression(node: &LogicalPlan, holds: impl Fn(&Expr) -> bool) -> bool {
    let walked =
        node.apply_expressions(|expr| Ok(if holds(expr) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue }));
    matches!(walked, Ok(TreeNodeRecursion::Stop))
}

/// Whether an expression may fail for values that are each valid but from different points in time: it divides by a column, takes
/// its root or logarithm, or reads a subquery that must have one row.
pub(super) fn may_fail(expr: &Expr) -> bool {
    const PARTIAL: &[&str] = &[DECIMAL_QUOTIENT, single_value::NAME, "mod", "sqrt", "ln", "log", "log2", "log10"];
    let is_partial = |part: &Expr| match part {
        Expr::BinaryExpr(BinaryExpr { op: Operator::Divide | Operator::Modulo, right, .. }) => literal(right).is_none(),
        Expr::ScalarFunction(call) => PARTIAL.contains(&call.name()) && call.args.last().and_then(literal).is_none(),
        _ => false,
    };
    expr.exists(|part| Ok(is_partial(part))).unwrap_or(true)
}

/// Whether such an expression reads the rows of a join, or of a stream that may be one.
pub(super) fn may_fail_behind_a_join(plan: &LogicalPlan) -> bool {
    let may_join = |node: &LogicalPlan| match node {
        LogicalPlan::TableScan(scan) => Ok(scan.source.downcast_ref::<Leaf>().is_some_and(|leaf| leaf.kind == LeafKind::Shared)),
        other => Ok(matches!(other, LogicalPlan::Join(_))),
    };
    let is_behind = |node: &LogicalPlan| Ok(any_expression(node, may_fail) && node.exists(may_join)?);
    plan.exists(may_join).unwrap_or(true) && plan.exists(is_behind).unwrap_or(true)
}

/// Extracts keys from `=`, and leaves `IS NOT DISTINCT FROM` in the filter. DataFusion has one null-equality flag for all keys of
/// a join, which its later rules apply to the keys that they add, and to the joins that they reorder.
#[derive(Debug)]
pub(in crate::plan) struct ExtractKeys;

impl OptimizerRule for ExtractKeys {
    fn name(&self) -> &str {
        "extract_keys"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if !matches!(plan, LogicalPlan::Join(_)) {
            return Ok(Transformed::no(plan));
        }
        let done = ExtractEquijoinPredicate::new().rewrite(plan.clone(), config)?;
        let is_null_safe = matches!(&done.data, LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull);
        Ok(if is_null_safe { Transformed::no(plan) } else { done })
    }
}
