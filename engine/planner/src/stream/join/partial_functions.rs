//! Expressions that may fail, around a join.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{BinaryExpr, Expr, Join, LogicalPlan, Operator, binary_expr};

use crate::bind::context::{Leaf, LeafKind};
use crate::error::Result;
use crate::expr::fallible::is_partial;
use crate::expr::marks::Mark;
use crate::expr::{any_expression, literal};
use crate::functions::{DECIMAL_QUOTIENT, Fails, properties_of};
use crate::ids::NodeId;
use crate::operators::RowPolicy;
use crate::optimize::checked_expressions::uncompiled;
use crate::optimize::join_condition::Condition;
use crate::optimize::subquery::single_value;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::io::row_keys;
use crate::stream::plan::Edge;
use crate::stream::properties::Stream;
use crate::stream::sql_text::{Names, spell};
use crate::tree::{PlanWalk, Walk};
use crate::user_functions::call::UserCall;

/// A filter's condition. A table that skips its bad rows, or sends them to a dead-letter table, still does so for a condition
/// that is copied below a join: behind the join its `on_error` no longer applies.
pub(crate) fn under_own_policy(builder: &Builder<'_>, input: &Stream, condition: &Expr) -> Result<Expr> {
    let edge = Edge { from: input.node, port: input.port, route: Route::Local };
    if builder.policy_table(&[edge]).is_none() || builder.plan[input.node].policy == RowPolicy::Fail {
        return Ok(condition.clone());
    }
    Mark::TrueIfError.remove(condition.clone()).map(|done| done.data).map_err(|e| builder.refuse(&e))
}

/// Tests the equalities that can fail only on pairs, if the other keys give each row of a side at most one partner. A key is computed
/// also for rows that have none.
pub(crate) fn test_keys_on_pairs(builder: &Builder<'_>, join: &Join, condition: &mut Condition) {
    let sides = [&join.left, &join.right];
    let can_fail = |at: &usize| (0..2).any(|side| is_partial(&condition.keys[side][*at], sides[side].schema()));
    let (partial, total): (Vec<usize>, Vec<usize>) = (0..condition.null_safe.len()).partition(can_fail);
    let is_unique = |side: usize| {
        let column = |at: &usize| row_keys::exact_column(&condition.keys[side][*at], sides[side].schema());
        let fixed: Vec<usize> = total.iter().filter_map(column).collect();
        row_keys::unique_keys(builder, sides[side]).iter().any(|key| key.iter().all(|column| fixed.contains(column)))
    };

    if partial.is_empty() || total.is_empty() || !(0..2).any(is_unique) || !builder.uses(PlanRule::GuardedExpressions) {
        return;
    }

    for at in partial.into_iter().rev() {
        let op = if condition.null_safe.remove(at) { Operator::IsNotDistinctFrom } else { Operator::Eq };
        let test = binary_expr(condition.keys[0].remove(at), op, condition.keys[1].remove(at));
        condition.residual = Some(condition.residual.take().map_or_else(|| test.clone(), |rest| rest.and(test.clone())));
    }
}

/// The rewrite for a key that can fail. The equality is then no key.
pub(crate) const TEST_ON_PAIRS: &str =
    "write its equality as `(a = b) IS TRUE`, which is tested only on the pairs that the other conditions keep";

/// Gives the errors of `node`, which computes `keys` of `input` for a join with other conditions, the cause and `rewrite` as a hint.
pub(crate) fn explain_keys(builder: &mut Builder<'_>, node: NodeId, keys: &[Expr], input: &Stream, rewrite: &str) {
    let partial = keys.iter().filter(|key| is_partial(key, &input.schema));
    let names: Vec<String> = partial.map(|key| format!("`{}`", spell(key, input.names()))).collect();
    if !names.is_empty() {
        builder.plan[node].text.failure_hint = Some(key_hint(&names, rewrite));
    }
}

/// The same hint for the errors of an optimized batch query, if one of its joins has such keys.
pub(crate) fn explain_batch_keys(plan: &LogicalPlan) -> Option<String> {
    let mut names = Vec::new();
    let visited = plan.apply_nested(|node| {
        if let LogicalPlan::Join(join) = node
            && (join.on.len() > 1 || join.filter.is_some())
        {
            for (key, side) in join.on.iter().flat_map(|(left, right)| [(left, &join.left), (right, &join.right)]) {
                let schema = side.schema();
                if is_partial(key, schema) {
                    let shown: Vec<String> = schema.fields().iter().map(|field| field.name().clone()).collect();
                    names.push(format!("`{}`", spell(&uncompiled(key)?, Names { schema, shown: &shown })));
                }
            }
        }

        Ok(TreeNodeRecursion::Continue)
    });
    (visited.is_ok() && !names.is_empty()).then(|| key_hint(&names, TEST_ON_PAIRS))
}

fn key_hint(keys: &[String], rewrite: &str) -> String {
    format!("a join computes its key {} also for rows without a partner; if that failed, {rewrite}", keys.join(", "))
}

/// Whether an expression may fail for values that are each valid but from different points in time: it divides by a column, takes
/// its root or logarithm, or reads a subquery that must have one row.
pub(crate) fn may_fail(expr: &Expr) -> bool {
    let has_domain =
        |name: &str| matches!(name, DECIMAL_QUOTIENT | single_value::NAME) || properties_of(name).fails == Fails::OutsideDomain;
    let is_risky = |part: &Expr| match part {
        Expr::BinaryExpr(BinaryExpr { op: Operator::Divide | Operator::Modulo, right, .. }) => literal(right).is_none(),
        Expr::ScalarFunction(call) if UserCall::is_partial(&call.func) => true,
        Expr::ScalarFunction(call) => has_domain(call.name()) && call.args.last().and_then(literal).is_none(),
        _ => false,
    };
    expr.exists(|part| Ok(is_risky(part))).unwrap_or(true)
}

/// Whether such an expression reads the rows of a join, or of a stream that may be one.
pub(crate) fn may_fail_behind_a_join(plan: &LogicalPlan) -> bool {
    let may_join = |node: &LogicalPlan| match node {
        LogicalPlan::TableScan(scan) => Ok(scan.source.downcast_ref::<Leaf>().is_some_and(|leaf| leaf.kind == LeafKind::Shared)),
        other => Ok(matches!(other, LogicalPlan::Join(_))),
    };
    let is_behind = |node: &LogicalPlan| Ok(any_expression(node, may_fail) && node.exists(may_join)?);
    plan.exists(may_join).unwrap_or(true) && plan.exists(is_behind).unwrap_or(true)
}
