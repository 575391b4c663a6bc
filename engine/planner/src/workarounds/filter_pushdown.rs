//! DataFusion moves conditions to places where they mean something else:
//!
//! - below an aggregation whose key is random, so that it is drawn twice;
//! - a random condition below a step that merges or multiplies rows;
//! - a condition without columns below an aggregation that has a row even without input;
//! - across a join's keys, so that a condition that can fail sees the values of the other table.
//!
//! It also takes `1 = a AND a = 1` for a contradiction, and `a > NULL` for weaker than any other bound.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result, ScalarValue};
use datafusion::logical_expr::utils::{conjunction, merge_schema, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, Filter, Join, LogicalPlan, Operator, binary_expr, lit};
use datafusion::optimizer::OptimizerConfig;

use crate::expr::clock::needs_time;
use crate::expr::fallible::can_fail;
use crate::expr::plans::reads;
use crate::expr::rule::{Rewritten, Rule};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;

/// Wraps `PushDownFilter`.
pub(crate) fn push_down_exactly(rule: &Rule, mut plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
    let uses = |plan_rule| LogicalRules::of(&config.options()).uses(plan_rule);
    if let LogicalPlan::Filter(filter) = &mut plan
        && let Some(predicate) = with_canonical_bounds(filter)
        && uses(PlanRule::ExactSimplification)
    {
        filter.predicate = predicate;
    }

    // The rule merges adjacent filters, and pushes them in the same step.
    let mut predicates = Vec::new();
    let mut below = &plan;
    while let LogicalPlan::Filter(filter) = below {
        predicates.push(&filter.predicate);
        below = &filter.input;
    }

    if !changes_row_count(below) {
        return rule.rewrite(plan, config);
    }

    let conditions: Vec<&Expr> = predicates.into_iter().rev().flat_map(split_conjunction).collect();
    if conditions.iter().any(|condition| must_stay(condition, below)) && uses(PlanRule::FiltersInPlace) {
        let (kept, moved): (Vec<Expr>, Vec<Expr>) = conditions.into_iter().cloned().partition(|part| must_stay(part, below));
        let input =
            if moved.is_empty() { below.clone() } else { push_down_exactly(rule, filtered(below.clone(), moved)?, config)?.data };
        return filtered(input, kept).map(Transformed::yes);
    }

    if let LogicalPlan::Join(join) = below
        && would_copy_a_fallible_condition(join, &conditions)
        && uses(PlanRule::GuardedExpressions)
    {
        let without_keys = LogicalPlan::Join(Join { on: Vec::new(), ..join.clone() });
        let pushed = rule.rewrite(filtered(without_keys, conditions.into_iter().cloned().collect())?, config)?;
        return Ok(Transformed::yes(with_keys(pushed.data, &join.on)));
    }

    rule.rewrite(plan, config)
}

fn filtered(input: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    match conjunction(conditions) {
        Some(predicate) => Filter::try_new(predicate, Arc::new(input)).map(LogicalPlan::Filter),
        None => Ok(input),
    }
}

fn changes_row_count(plan: &LogicalPlan) -> bool {
    use LogicalPlan as P;
    matches!(plan, P::Aggregate(_) | P::Distinct(_) | P::Window(_) | P::Join(_) | P::Unnest(_) | P::Extension(_))
}

fn is_random(expr: &Expr) -> bool {
    expr.is_volatile() && !needs_time(expr)
}

fn must_stay(condition: &Expr, below: &LogicalPlan) -> bool {
    let LogicalPlan::Aggregate(aggregate) = below else { return is_random(condition) };
    let random_keys: Vec<usize> = (0..aggregate.group_expr.len()).filter(|at| is_random(&aggregate.group_expr[*at])).collect();
    let has_total = matches!(aggregate.group_expr[..], [] | [Expr::GroupingSet(_)]);
    is_random(condition) || reads(condition, &aggregate.schema, &random_keys) || has_total && !condition.any_column_refs()
}

fn would_copy_a_fallible_condition(join: &Join, above: &[&Expr]) -> bool {
    let keys = join.on.iter().filter_map(|(left, right)| Some([left.try_as_col()?, right.try_as_col()?]));
    let keys: Vec<&Column> = keys.flatten().collect();
    let all = above.iter().copied().chain(join.filter.iter().flat_map(split_conjunction));
    let on_keys: Vec<&Expr> =
        all.filter(|condition| condition.column_refs().iter().any(|column| keys.contains(column))).collect();

    !on_keys.is_empty() && {
        let schema = merge_schema(&[&join.left, &join.right]);
        on_keys.iter().any(|condition| can_fail(condition, &schema))
    }
}

/// Gives the join below any filters its keys back.
fn with_keys(plan: LogicalPlan, keys: &[(Expr, Expr)]) -> LogicalPlan {
    match plan {
        LogicalPlan::Filter(mut filter) => {
            filter.input = Arc::new(with_keys(Arc::unwrap_or_clone(filter.input), keys));
            LogicalPlan::Filter(filter)
        }
        LogicalPlan::Join(join) => LogicalPlan::Join(Join { on: keys.to_vec(), ..join }),
        other => other,
    }
}

/// A comparison of a column with a literal, and the same with the column first, or NULL if the literal is NULL.
fn bound(condition: &Expr) -> Option<(&Column, Expr)> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq};

    let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Eq | Gt | GtEq | Lt | LtEq), right }) = condition else { return None };
    match (left.as_ref(), right.as_ref()) {
        (Expr::Column(column), Expr::Literal(value, _)) | (Expr::Literal(value, _), Expr::Column(column)) if value.is_null() => {
            Some((column, lit(ScalarValue::Boolean(None))))
        }
        (Expr::Column(column), Expr::Literal(..)) => Some((column, condition.clone())),
        (Expr::Literal(..), Expr::Column(column)) => Some((column, binary_expr(*right.clone(), op.swap()?, *left.clone()))),
        _ => None,
    }
}

/// The filter's predicate with canonical bounds, if one that isn't canonical would be merged with another.
fn with_canonical_bounds(filter: &Filter) -> Option<Expr> {
    let own = split_conjunction(&filter.predicate);
    let odd = own.iter().filter_map(|part| bound(part).filter(|(_, canonical)| canonical != *part));
    let odd: Vec<&Column> = odd.map(|(column, _)| column).collect();
    if odd.is_empty() {
        return None;
    }

    let below =
        if let LogicalPlan::Filter(below) = filter.input.as_ref() { split_conjunction(&below.predicate) } else { Vec::new() };
    let bounded: Vec<&Column> = own.iter().chain(&below).filter_map(|part| Some(bound(part)?.0)).collect();
    if !odd.iter().any(|column| bounded.iter().filter(|other| *other == column).count() > 1) {
        return None;
    }

    conjunction(own.into_iter().map(|part| bound(part).map_or_else(|| part.clone(), |(_, canonical)| canonical)))
}

#[cfg(test)]
mod tests {
    use crate::workarounds::in_datafusion;

    #[test]
    fn datafusion_still_copies_a_cast_across_a_join() {
        let sql = "SELECT 1 FROM (VALUES ('1')) a(k) JOIN (VALUES ('1'), ('x')) b(k) ON a.k = b.k WHERE CAST(a.k AS INT) > 0";
        assert!(in_datafusion(sql).is_err_and(|error| error.to_string().contains("'x'")));
    }

    #[test]
    fn datafusion_still_draws_a_key_twice() {
        let sql = "SELECT count(*) FROM (SELECT random() < 0.5 AS k FROM generate_series(1, 500) GROUP BY 1) WHERE k";
        assert_eq!(in_datafusion(sql).expect("it runs"), "2");
    }
}
