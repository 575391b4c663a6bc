//! Works around DataFusion's join bugs in batch queries: INTERSECT ALL and EXCEPT ALL ignore counts, an `IN (SELECT …)` inside of
//! an expression is false where it is NULL, and an outer join that reads an outer query loses rows.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{NullEquality, Result};
use datafusion::functions_aggregate::min_max::min_udaf;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Distinct, Expr, ExprFunctionExt, Join, LogicalPlan, LogicalPlanBuilder};
use datafusion::optimizer::AnalyzerRule;

use super::decorrelate::{Fresh, columns_of, outer_columns, project};
use super::lateral::is_lateral;
use super::rules::any_expression;
use super::subquery;

/// Makes these joins return the same results as in a job.
#[derive(Debug)]
pub(in crate::plan) struct BatchJoins;

impl AnalyzerRule for BatchJoins {
    fn name(&self) -> &str {
        "batch_joins"
    }

    fn analyze(&self, plan: LogicalPlan, _config: &ConfigOptions) -> Result<LogicalPlan> {
        let fresh = Fresh::default();
        let search = plan.apply_with_subqueries(|node| {
            Ok(if needs_own_decorrelation(node) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })?;
        let plans_all = search == TreeNodeRecursion::Stop;
        let done = plan.transform_up_with_subqueries(|node| match node {
            LogicalPlan::Join(join) if counts_rows(&join) => numbered(join).map(Transformed::yes),
            node if plans_all || reads_value_of_in(&node) => subquery::as_joins(node, &fresh)?.map_data(with_batch_min),
            node => Ok(Transformed::no(node)),
        })?;
        Ok(done.data)
    }
}

/// Whether DataFusion fails on a subquery at this node, or gets it wrong.
fn needs_own_decorrelation(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::Join(join) => is_lateral(&join.right) || (join.join_type.is_outer() && node.contains_outer_reference()),
        LogicalPlan::Sort(_) => any_expression(node, subquery::is_in),
        LogicalPlan::Limit(_) => outer_columns(node).is_ok_and(|columns| !columns.is_empty()),
        // IN of several columns, as `sql::row_values` writes it.
        LogicalPlan::SubqueryAlias(alias) => alias.alias.table() == "__in",
        _ => false,
    }
}

/// Whether it is a set operation whose left side may have a row twice.
fn counts_rows(join: &Join) -> bool {
    join.null_equality == NullEquality::NullEqualsNull && !matches!(*join.left, LogicalPlan::Distinct(Distinct::All(_)))
}

/// The n-th copy of a row matches the n-th copy on the other side.
fn numbered(mut join: Join) -> Result<LogicalPlan> {
    let columns = columns_of(&join.schema);
    let number = |side: &mut Arc<LogicalPlan>, keys: Vec<Expr>, name: &str| -> Result<Expr> {
        let copy = row_number().partition_by(keys).build()?.alias(name);
        *side = Arc::new(LogicalPlanBuilder::from(side.clone()).window([copy])?.build()?);
        Ok(datafusion::logical_expr::col(name))
    };
    let (left, right) = join.on.iter().cloned().unzip();
    join.on.push((number(&mut join.left, left, "__left_copy")?, number(&mut join.right, right, "__right_copy")?));
    project(LogicalPlan::Join(join).recompute_schema()?, columns)
}

/// Whether an `IN (SELECT …)` appears anywhere but as a top-level condition of WHERE.
fn reads_value_of_in(node: &LogicalPlan) -> bool {
    let is_in = |expr: &Expr| matches!(expr, Expr::InSubquery(_));
    let has_in = |expr: &Expr| expr.exists(|part| Ok(is_in(part))).unwrap_or(false);
    match node {
        LogicalPlan::Filter(filter) => split_conjunction(&filter.predicate).into_iter().any(|part| !is_in(part) && has_in(part)),
        LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => any_expression(node, has_in),
        _ => false,
    }
}

/// Scalar subqueries become a `min` that only a job's operators can compute.
fn with_batch_min(plan: LogicalPlan) -> Result<LogicalPlan> {
    let replace = |expr| match expr {
        Expr::AggregateFunction(mut call) if call.func.name() == "min" => {
            call.func = min_udaf();
            Ok(Transformed::yes(Expr::AggregateFunction(call)))
        }
        other => Ok(Transformed::no(other)),
    };
    Ok(plan.transform_up(|node| node.map_expressions(|expr| expr.transform_up(replace)))?.data)
}
