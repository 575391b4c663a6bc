//! Keeps the optimizer from computing a condition that can fail for rows that the query doesn't give it.
//!
//! Below a step that drops rows, such as a join, the condition would see those rows too. So it is pinned in its place, and a copy
//! that can't fail moves down instead, which keeps the step's state as small as before.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, NullEquality, Result};
use datafusion::logical_expr::utils::{conjunction, find_valid_equijoin_key_pair, merge_schema, split_conjunction};
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, Filter, Join, JoinType, LogicalPlan, Operator, Projection, TryCast, when,
};
use datafusion::optimizer::OptimizerConfig;

use super::join_condition::equality;
use super::subquery::decorrelate::reads_only;
use super::subquery::predicates::filtered;
use super::time_join::TimeJoin;
use crate::expr::fallible::{is_partial, partial_steps};
use crate::expr::marks::Mark;
use crate::expr::plans::reads;
use crate::expr::rule::{Rewritten, Rule};
use crate::expr::{any_expression, is_in};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};

/// What becomes of one condition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Move,
    /// It was pinned earlier.
    Keep,
    Pin,
    PinAndCopy,
    /// Like `PinAndCopy`, for a condition on the NULL-padded side of an outer join further down.
    PinAndCopyWithNulls,
}

/// Wraps `PushDownFilter`.
pub(crate) fn pin_partial_conditions(rule: &Rule, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
    use LogicalPlan as P;

    let mut predicates = Vec::new();
    let mut step = &plan;
    while let P::Filter(filter) = step {
        predicates.push(&filter.predicate);
        step = &filter.input;
    }

    if !matches!(step, P::Join(_) | P::Aggregate(_) | P::Window(_) | P::Unnest(_) | P::Extension(_)) {
        return rule.rewrite(plan, config);
    }

    let join = if let P::Join(join) = step { Some(join) } else { None };
    let above: Vec<&Expr> = predicates.into_iter().rev().flat_map(split_conjunction).collect();
    let on: Vec<&Expr> = join.iter().flat_map(|join| &join.filter).flat_map(split_conjunction).collect();
    let actions_above = actions(&above, step.schema(), |condition| above_step(condition, &above, step));
    let actions_on = match join.filter(|_| !on.is_empty()) {
        Some(join) => actions(&on, &merge_schema(&step.inputs()), |condition| in_join(condition, on.len(), join)),
        None => Vec::new(),
    };
    if actions_above.iter().chain(&actions_on).all(|action| *action == Action::Move)
        || !LogicalRules::of(&config.options()).uses(PlanRule::GuardedExpressions)
    {
        return rule.rewrite(plan, config);
    }

    let (moved, pinned) = split(&above, actions_above);
    let (moved_on, pinned_on) = split(&on, actions_on);
    let step = join.map_or_else(|| step.clone(), |join| P::Join(Join { filter: conjunction(moved_on), ..join.clone() }));
    let pushed = rule.rewrite(filtered(step, moved)?, config)?.data;

    Ok(Transformed::yes(match with_join_conditions(pushed, pinned_on) {
        P::Filter(Filter { predicate, input, .. }) => filtered(Arc::unwrap_or_clone(input), [vec![predicate], pinned].concat())?,
        other => filtered(other, pinned)?,
    }))
}

/// The action for each condition. `decide` is asked about those that can fail.
fn actions(conditions: &[&Expr], schema: &DFSchema, decide: impl Fn(&Expr) -> Action) -> Vec<Action> {
    let action = |condition: &&Expr| match Mark::of(condition) {
        Some(Mark::Pinned) => Action::Keep,
        None if is_partial(condition, schema) && !condition.is_volatile() && !condition.contains_outer() && !is_in(condition) => {
            decide(condition)
        }
        _ => Action::Move,
    };
    conditions.iter().map(action).collect()
}

/// The conditions that may move, and those that stay.
fn split(conditions: &[&Expr], actions: Vec<Action>) -> (Vec<Expr>, Vec<Expr>) {
    let mut moved = Vec::new();
    let mut pinned = Vec::new();
    for (condition, action) in conditions.iter().copied().cloned().zip(actions) {
        match action {
            Action::Move => moved.push(condition),
            Action::Keep => pinned.push(condition),
            Action::Pin => pinned.push(Mark::Pinned.on(condition)),
            Action::PinAndCopy | Action::PinAndCopyWithNulls => {
                moved.extend(not_null(&condition, true).filter(|_| action == Action::PinAndCopyWithNulls));
                moved.push(Mark::TrueIfError.on(condition.clone()));
                pinned.push(Mark::Pinned.on(condition));
            }
        }
    }

    (moved, pinned)
}

/// For one of `all` conditions of a filter above `step`.
fn above_step(condition: &Expr, all: &[&Expr], step: &LogicalPlan) -> Action {
    use JoinType::{Full, Inner, Left, LeftAnti, LeftMark, LeftSemi, Right, RightAnti, RightMark, RightSemi};

    // Whether it would move ahead of a condition that stays.
    let overtakes = |moves: &dyn Fn(&Expr) -> bool| moves(condition) && !all.iter().all(|other| moves(other));
    let (input, sees_more) = match step {
        LogicalPlan::Join(join) => {
            let input = match join.join_type {
                Inner | Left | LeftSemi | LeftAnti | LeftMark if reads_only(condition, &join.left) => &join.left,
                Inner | Right | RightSemi | RightAnti | RightMark if reads_only(condition, &join.right) => &join.right,
                Inner if would_be_another_key(condition, join) => return Action::Pin,
                Inner => return for_both_sides(condition, join),
                Left | LeftSemi | LeftAnti | LeftMark | Right | RightSemi | RightAnti | RightMark | Full => return Action::Move,
            };
            let keeps_rows = matches!(join.join_type, Left | LeftMark | Right | RightMark);
            (input, !keeps_rows || overtakes(&|other| reads_only(other, input)))
        }
        LogicalPlan::Aggregate(aggregate) => {
            let width = aggregate.schema.fields().len();
            let results: Vec<usize> = (width - aggregate.aggr_expr.len()..width).collect();
            (&aggregate.input, overtakes(&|other| !reads(other, &aggregate.schema, &results)))
        }
        LogicalPlan::Window(window) => {
            (&window.input, overtakes(&|other| window.window_expr.iter().all(|call| reads_only_partition(other, call))))
        }
        LogicalPlan::Unnest(unnest) => {
            let reads_elements = condition.column_refs().iter().any(|column| unnest.exec_columns.contains(column));
            (&unnest.input, reads_only(condition, &unnest.input) && !reads_elements)
        }
        other => match TimeJoin::of(other) {
            Some(join) if !join.is_outer => (&join.left, reads_only(condition, &join.left)),
            Some(join) => (&join.left, overtakes(&|other| reads_only(other, &join.left))),
            None => return Action::Move,
        },
    };
    if sees_more { for_input(condition, input) } else { Action::Move }
}

/// For one of the `count` conditions of a join, other than its keys.
fn in_join(condition: &Expr, count: usize, join: &Join) -> Action {
    let (left_moves, right_moves) = join.join_type.on_lr_is_preserved();
    match [(&join.left, left_moves), (&join.right, right_moves)].into_iter().find(|(side, _)| reads_only(condition, side)) {
        Some((side, true)) if count > 1 || !join.on.is_empty() => for_input(condition, side),
        Some(_) => Action::Move,
        None => for_both_sides(condition, join),
    }
}

/// A condition on the padded side of an outer join may turn it into an inner join, whose rows are final. Its copy can't, so it
/// takes along a test for NULL that does.
fn for_input(condition: &Expr, input: &LogicalPlan) -> Action {
    let is_padded = condition.column_refs().into_iter().any(|column| may_be_padded(column, input));
    if is_padded { Action::PinAndCopyWithNulls } else { Action::PinAndCopy }
}

/// Tests for NULL that hold whenever `expr` is true (`is_top`), or else whenever it is not NULL. It knows the forms that
/// `EliminateOuterJoin` knows.
fn not_null(expr: &Expr, is_top: bool) -> Option<Expr> {
    let all = |parts: &[&Expr], is_top| conjunction(parts.iter().filter_map(|part| not_null(part, is_top)));
    match expr {
        Expr::Column(_) => Some(expr.clone().is_not_null()),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) if is_top => all(&[left, right], true),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And | Operator::Or, right }) => {
            Some(not_null(left, is_top)?.or(not_null(right, is_top)?))
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if op.returns_null_on_null() => all(&[left, right], false),
        Expr::IsNotNull(inner) | Expr::IsTrue(inner) | Expr::IsFalse(inner) | Expr::IsNotUnknown(inner) if is_top => {
            not_null(inner, false)
        }
        Expr::Not(inner)
        | Expr::Negative(inner)
        | Expr::Cast(Cast { expr: inner, .. })
        | Expr::TryCast(TryCast { expr: inner, .. }) => not_null(inner, false),
        Expr::InList(list) => not_null(&list.expr, false),
        Expr::Between(between) => not_null(&between.expr, false),
        Expr::Like(like) => all(&[&like.expr, &like.pattern], false),
        Expr::ScalarFunction(call) if call.func.is_strict() => all(&call.args.iter().collect::<Vec<_>>(), false),
        _ => None,
    }
}

/// Whether an equality above a join that has a key would become a part of that key, which is computed for all rows.
fn would_be_another_key(condition: &Expr, join: &Join) -> bool {
    let Some((a, b, _)) = equality(condition) else { return false };
    let is_key = matches!(find_valid_equijoin_key_pair(a, b, join.left.schema(), join.right.schema()), Ok(Some(_)));
    is_key && !join.on.is_empty()
}

fn may_be_padded(column: &Column, plan: &LogicalPlan) -> bool {
    let Some(at) = plan.schema().maybe_index_of_column(column) else { return false };
    let below = |column: &Column| plan.inputs().into_iter().any(|input| may_be_padded(column, input));
    match plan {
        LogicalPlan::Join(join) => match join.join_type {
            JoinType::Left if join.right.schema().has_column(column) => true,
            JoinType::Right if join.left.schema().has_column(column) => true,
            kind => kind == JoinType::Full || below(column),
        },
        LogicalPlan::Projection(projection) => projection.expr[at].column_refs().into_iter().any(below),
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
            plan.inputs().into_iter().any(|input| may_be_padded(&Column::from(input.schema().qualified_field(at)), input))
        }
        _ => below(column),
    }
}

/// Of `a AND b OR c AND d`, DataFusion moves `a OR c` to the side that they read.
fn for_both_sides(condition: &Expr, join: &Join) -> Action {
    fn has_partial_operand(expr: &Expr, side: &LogicalPlan) -> bool {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And | Operator::Or, right }) => {
                has_partial_operand(left, side) || has_partial_operand(right, side)
            }
            other => reads_only(other, side) && is_partial(other, side.schema()),
        }
    }

    let is_split = [&join.left, &join.right].into_iter().any(|side| has_partial_operand(condition, side));
    if is_split && equality(condition).is_none() { Action::Pin } else { Action::Move }
}

fn reads_only_partition(condition: &Expr, call: &Expr) -> bool {
    match call {
        Expr::Alias(alias) => reads_only_partition(condition, &alias.expr),
        Expr::WindowFunction(call) => {
            let is_key = |column| call.params.partition_by.iter().any(|key| key.try_as_col() == Some(column));
            condition.column_refs().into_iter().all(is_key)
        }
        _ => false,
    }
}

/// Adds conditions to the join below any filters.
fn with_join_conditions(plan: LogicalPlan, conditions: Vec<Expr>) -> LogicalPlan {
    match plan {
        other if conditions.is_empty() => other,
        LogicalPlan::Filter(mut filter) => {
            filter.input = Arc::new(with_join_conditions(Arc::unwrap_or_clone(filter.input), conditions));
            LogicalPlan::Filter(filter)
        }
        LogicalPlan::Join(mut join) => {
            join.filter = conjunction(join.filter.into_iter().chain(conditions));
            LogicalPlan::Join(join)
        }
        other => other,
    }
}

/// Computes a key that can fail only for the rows that pass the join's conditions on their own side. Such conditions remain on
/// the outer side of an outer join.
pub(crate) fn guard_join_keys(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let LogicalPlan::Join(mut join) = node else { return Ok(Transformed::no(node)) };
        let mut is_changed = false;
        let rejects_nulls = join.null_equality == NullEquality::NullEqualsNothing;
        for (key, side) in join.on.iter_mut().flat_map(|(left, right)| [(left, &join.left), (right, &join.right)]) {
            let is_guard = |part: &&Expr| reads_only(part, side) && !part.is_volatile() && !is_partial(part, side.schema());
            if rejects_nulls
                && is_partial(key, side.schema())
                && let Some(guard) = conjunction(join.filter.iter().flat_map(split_conjunction).filter(is_guard).cloned())
                && rules.uses(PlanRule::GuardedExpressions)
            {
                *key = when(guard, key.clone()).end()?;
                is_changed = true;
            }
        }

        Ok(Transformed::new_transformed(LogicalPlan::Join(join), is_changed))
    })?;
    Ok(done.data)
}

/// Removes a mark from all conditions of a plan.
pub(crate) fn unmarked(plan: LogicalPlan, mark: Mark) -> Result<LogicalPlan> {
    let has_mark = |expr: &Expr| expr.exists(|part| Ok(Mark::of(part) == Some(mark))).unwrap_or(true);
    let done = plan.transform_up_nested(|node| {
        let has_conditions = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_) | LogicalPlan::TableScan(_));
        match has_conditions && any_expression(&node, has_mark) {
            true => node.map_exprs(|expr| mark.remove(expr)),
            false => Ok(Transformed::no(node)),
        }
    })?;
    Ok(done.data)
}

/// Wraps `EliminateCrossJoin`, which makes keys of the equalities above inner joins, and reorders the joins by their keys. Either
/// can compute an expression for rows that a join was written to drop first.
pub(crate) fn keep_partial_keys_in_place(rule: &Rule, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
    let guards = || LogicalRules::of(&config.options()).uses(PlanRule::GuardedExpressions);
    let marked = plan.transform_up_nested(|node| match node {
        LogicalPlan::Filter(mut filter) => {
            let stays = |part: &Expr| meets_keyed_join(part, &filter.input) && is_partial(part, filter.input.schema());
            let parts = split_conjunction(&filter.predicate);
            let is_changed = parts.iter().any(|part| stays(part)) && guards();
            let hidden = |part: &Expr| if stays(part) { Mark::Whole.on(part.clone()) } else { part.clone() };
            if is_changed && let Some(predicate) = conjunction(parts.into_iter().map(hidden)) {
                filter.predicate = predicate;
            }
            Ok(Transformed::new_transformed(LogicalPlan::Filter(filter), is_changed))
        }
        LogicalPlan::Join(mut join) if join.join_type == JoinType::Inner => {
            let (lefts, rights): (Vec<&Expr>, Vec<&Expr>) = join.on.iter().map(|(left, right)| (left, right)).unzip();
            let mut is_changed = false;
            for (side, keys) in [(&mut join.left, lefts), (&mut join.right, rights)] {
                // The rule doesn't look through a projection.
                if is_join_with_condition(side) && keys.iter().any(|key| is_partial(key, side.schema())) && guards() {
                    let same = Projection::new_from_schema(side.clone(), side.schema().clone());
                    *side = Arc::new(LogicalPlan::Projection(same));
                    is_changed = true;
                }
            }

            Ok(Transformed::new_transformed(LogicalPlan::Join(join), is_changed))
        }
        other => Ok(Transformed::no(other)),
    })?;

    let done = rule.rewrite(marked.data, config)?;
    if marked.transformed { done.map_data(|plan| unmarked(plan, Mark::Whole)) } else { Ok(done) }
}

fn is_join_with_condition(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Join(join) if join.join_type == JoinType::Inner && (!join.on.is_empty() || join.filter.is_some()))
}

/// Whether `condition` would become another key of one of the inner joins at the top of `plan`.
fn meets_keyed_join(condition: &Expr, plan: &LogicalPlan) -> bool {
    let LogicalPlan::Join(join @ Join { join_type: JoinType::Inner, .. }) = plan else { return false };
    would_be_another_key(condition, join) || meets_keyed_join(condition, &join.left) || meets_keyed_join(condition, &join.right)
}

/// Wraps `CommonSubexprEliminate`, which computes a repeated part of a filter's first condition ahead of the other conditions.
pub(crate) fn keep_conditions_whole(rule: &Rule, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
    let marked = plan.transform_up_nested(|node| match node {
        LogicalPlan::Filter(mut filter)
            if repeats_partial_step(&filter) && LogicalRules::of(&config.options()).uses(PlanRule::GuardedExpressions) =>
        {
            filter.predicate = Mark::Whole.on(filter.predicate);
            Ok(Transformed::yes(LogicalPlan::Filter(filter)))
        }
        other => Ok(Transformed::no(other)),
    })?;

    let done = rule.rewrite(marked.data, config)?;
    if marked.transformed { done.map_data(|plan| unmarked(plan, Mark::Whole)) } else { Ok(done) }
}

fn repeats_partial_step(filter: &Filter) -> bool {
    let schema = filter.input.schema();
    let [first, _, ..] = split_conjunction(&filter.predicate)[..] else { return false };
    let own = partial_steps(first, schema);
    let all = if own.is_empty() { Vec::new() } else { partial_steps(&filter.predicate, schema) };
    own.iter().any(|step| all.iter().filter(|other| *other == step).count() > 1)
}
