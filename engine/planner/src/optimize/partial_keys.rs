//! `t JOIN u ON CAST(t.s AS INT) = u.n WHERE t.id IN (…)`: tests a subquery before a join's key that can fail is computed.
//!
//! The optimizer moves plain conditions below a join by itself, but turns a subquery into another join above it.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan};

use super::join_condition::equality;
use super::subquery::decorrelate::reads_only;
use super::subquery::lateral::is_lateral;
use super::subquery::predicates::filtered;
use crate::expr::fallible::{has_partial_subquery, is_partial};
use crate::expr::is_in;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};

pub(crate) fn filter_first(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let LogicalPlan::Filter(filter) = &node else { return Ok(Transformed::no(node)) };
        let conditions = split_conjunction(&filter.predicate);
        let schema = filter.input.schema();

        let mut input = filter.input.as_ref().clone();
        let mut rest = Vec::new();
        for condition in &conditions {
            let is_safe = is_in(condition) && !is_partial(condition, schema) && !has_partial_subquery(condition, schema);
            match if is_safe { below_key(&input, condition, &conditions)? } else { None } {
                Some(moved) if rules.uses(PlanRule::GuardedExpressions) => input = moved,
                _ => rest.push((*condition).clone()),
            }
        }

        if rest.len() == conditions.len() { Ok(Transformed::no(node)) } else { filtered(input, rest).map(Transformed::yes) }
    })?;
    Ok(done.data)
}

/// `plan` with `condition` below the lowest join that computes a partial key of the side that it reads. `above` may become keys, too.
fn below_key(plan: &LogicalPlan, condition: &Expr, above: &[&Expr]) -> Result<Option<LogicalPlan>> {
    let LogicalPlan::Join(join) = plan else { return Ok(None) };
    let mut join = join.clone();
    let own: Vec<Expr> = join.filter.iter().flat_map(split_conjunction).cloned().collect();

    let side = match join.join_type {
        _ if is_lateral(&join.right) => return Ok(None),
        JoinType::Inner | JoinType::Left if depends_only_on(condition, &join.left) => &mut join.left,
        JoinType::Inner | JoinType::Right if depends_only_on(condition, &join.right) => &mut join.right,
        _ => return Ok(None),
    };

    let is_partial_key = |operand: &Expr| !is_in(operand) && reads_only(operand, side) && is_partial(operand, side.schema());
    let mut equalities = own.iter().chain(above.iter().copied()).filter_map(equality);
    let has_key = equalities.any(|(a, b, _)| is_partial_key(a) || is_partial_key(b));
    *side = Arc::new(match below_key(side, condition, above)? {
        Some(moved) => moved,
        None if has_key => filtered(side.as_ref().clone(), vec![condition.clone()])?,
        None => return Ok(None),
    });

    Ok(Some(LogicalPlan::Join(join)))
}

/// Whether a condition and its subqueries read only `side`, and have the same value wherever they are tested.
fn depends_only_on(condition: &Expr, side: &LogicalPlan) -> bool {
    let is_own = |outer: &Expr| matches!(outer, Expr::OuterReferenceColumn(_, column) if side.schema().has_column(column));
    let reads_more = condition.exists(|part| {
        Ok(match part {
            Expr::Exists(Exists { subquery, .. }) | Expr::InSubquery(InSubquery { subquery, .. }) => {
                !subquery.outer_ref_columns.iter().all(is_own)
            }
            // A scalar subquery fails if it has several rows.
            Expr::ScalarSubquery(_) | Expr::SetComparison(_) | Expr::OuterReferenceColumn(..) => true,
            Expr::Column(column) => !side.schema().has_column(column),
            _ => false,
        })
    });
    !reads_more.unwrap_or(true) && !condition.is_volatile()
}
