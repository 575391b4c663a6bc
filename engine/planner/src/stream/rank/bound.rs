//! Finds a Top-N in a plan: a filter that bounds the only function of an `OVER` window, a rank.

use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, Window};

use crate::expr::plans::{follow, peel, reads};
use crate::operators::rank::{RANKS_MAX, RankFunction, Ranks};

/// `[Projection] Filter [Projection | SubqueryAlias]… Window`.
pub(crate) struct BoundedRank<'p> {
    pub window: &'p Window,
    pub call: &'p WindowFunction,
    pub ranks: Ranks,
    /// The nodes between window and filter, the lowest first.
    pub between: Vec<&'p LogicalPlan>,
    /// The filter's other conditions.
    pub rest: Option<Expr>,
    /// The projection above it.
    pub above: Option<&'p LogicalPlan>,
}

/// Extracts the call from a window node's expression.
pub(crate) fn window_call(expr: &Expr) -> Option<&WindowFunction> {
    match expr {
        Expr::Alias(alias) => window_call(&alias.expr),
        Expr::WindowFunction(call) => Some(call),
        _ => None,
    }
}

impl<'p> BoundedRank<'p> {
    pub(crate) fn of(plan: &'p LogicalPlan) -> Option<Self> {
        let (above, below) = match plan {
            LogicalPlan::Projection(projection) => (Some(plan), projection.input.as_ref()),
            _ => (None, plan),
        };
        let LogicalPlan::Filter(filter) = below else { return None };
        let (between, LogicalPlan::Window(window)) = peel(&filter.input, false) else { return None };
        let [call] = window.window_expr.as_slice() else { return None };

        let call = window_call(call).filter(|call| !call.params.distinct && call.params.null_treatment.is_none())?;
        let function = match call.fun.name() {
            "row_number" => RankFunction::RowNumber,
            "rank" => RankFunction::Rank,
            "dense_rank" => RankFunction::DenseRank,
            _ => return None,
        };

        let (copies, is_used) = follow(window.input.schema().fields().len(), &between);
        let reads_rank = |expr: &Expr| reads(expr, filter.input.schema(), &copies);

        let mut from = 1;
        let mut to = i64::MAX;
        let mut rest = Vec::new();
        for condition in split_conjunction(&filter.predicate) {
            let span = span(condition, &|expr| matches!(expr, Expr::Column(_)) && reads_rank(expr));
            if let Some((first, last, _)) = span {
                from = from.max(first);
                to = to.min(last);
            }
            if span.is_none_or(|(_, _, is_exact)| !is_exact) {
                rest.push(condition.clone());
            }
        }

        let is_read =
            is_used || rest.iter().any(reads_rank) || above.is_none_or(|above| above.expressions().iter().any(reads_rank));

        // A single rank is a constant.
        let ranks = Ranks { function, from: from as u64, to: to.max(0) as u64, are_shown: is_read && from < to };
        (ranks.to <= RANKS_MAX).then(|| Self { window, call, ranks, between, rest: conjunction(rest), above })
    }
}

/// The first and last rank that a condition accepts, and whether it accepts all ranks in between.
fn span(condition: &Expr, is_rank: &dyn Fn(&Expr) -> bool) -> Option<(i64, i64, bool)> {
    let number = |expr: &Expr| if let Expr::Literal(ScalarValue::Int64(number), _) = expr { *number } else { None };
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let (left, right) = (span(left, is_rank)?, span(right, is_rank)?);
            Some((left.0.min(right.0), left.1.max(right.1), false))
        }
        Expr::InList(list) if !list.negated && is_rank(&list.expr) => {
            let numbers = list.list.iter().map(number).collect::<Option<Vec<_>>>()?;
            Some((*numbers.iter().min()?, *numbers.iter().max()?, false))
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_rank(left) || is_rank(right) => {
            let (op, number) = if is_rank(left) { (*op, number(right)?) } else { (op.swap()?, number(left)?) };
            match op {
                Operator::Eq => Some((number, number, true)),
                Operator::Lt => Some((1, number.saturating_sub(1), true)),
                Operator::LtEq => Some((1, number, true)),
                Operator::Gt => Some((number.saturating_add(1), i64::MAX, true)),
                Operator::GtEq => Some((number, i64::MAX, true)),
                _ => None,
            }
        }
        _ => None,
    }
}
