//! Keeps an expression of a subquery that can fail from the rows that no outer row asks for.
//!
//! A join computes a subquery for all keys and all outer rows. So such an expression either moves above the join, or is wrapped in
//! a CASE on the conditions under which it is needed.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::{conjunction, merge_schema};
use datafusion::logical_expr::{BinaryExpr, Expr, JoinType, LogicalPlan, Operator, lit, when};

use super::decorrelate::{Flat, Outer, correlation, is_single_row, join, reads_only};
use super::predicates::filtered;
use crate::expr::any_expression;
use crate::expr::fallible::{has_partial_subquery, is_partial, is_partial_node, partial_steps};
use crate::expr::plans::peel;
use crate::optimize::join_condition::equality;
use crate::tree::Walk;
use crate::workarounds::repeated_arguments::FIRST_NOT_NULL;

/// Whether `expr` computes some of its operands only for some rows.
pub(super) fn is_conditional(expr: &Expr) -> bool {
    match expr {
        Expr::Case(_) | Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }) => true,
        Expr::ScalarFunction(call) => matches!(call.name(), "coalesce" | "nvl" | "nvl2" | FIRST_NOT_NULL),
        _ => false,
    }
}

impl Outer<'_> {
    /// Whether `expr` needs [`branches`](Self::branches).
    pub(super) fn has_guarded_subquery(&self, expr: &Expr) -> bool {
        is_conditional(expr)
            && has_partial_subquery(expr, self.plan.schema())
            && !expr.is_volatile()
            && !expr.contains_outer()
            && self.fresh.guards()
    }

    /// Like [`values`](Self::values) for a conditional expression: each operand's subqueries are computed only for the rows that
    /// reach it.
    pub(super) fn branches(&mut self, mut expr: Expr) -> Result<Expr> {
        let before = self.guard.clone();
        let mut replace = |part: &mut Expr, conditions: &[Expr]| -> Result<()> {
            self.guard = conjunction(before.iter().chain(conditions).cloned());
            *part = self.values(std::mem::take(part))?.data;
            Ok(())
        };

        let mut missed = Vec::new();
        match &mut expr {
            Expr::Case(case) => {
                if let Some(operand) = &mut case.expr {
                    replace(operand, &missed)?;
                }

                for (when, then) in &mut case.when_then_expr {
                    replace(when, &missed)?;
                    let matches = case.expr.as_deref().map_or(*when.clone(), |operand| operand.clone().eq(*when.clone()));
                    replace(then, &[&missed[..], &[matches.clone().is_true()]].concat())?;
                    missed.push(matches.is_not_true());
                }

                if let Some(otherwise) = &mut case.else_expr {
                    replace(otherwise, &missed)?;
                }
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                replace(left, &[])?;
                let first = left.as_ref().clone();
                replace(right, &[if *op == Operator::And { first.is_not_false() } else { first.is_not_true() }])?;
            }
            Expr::ScalarFunction(call) => match (call.func.name(), &mut call.args[..]) {
                ("nvl2", [asked, then, otherwise]) => {
                    replace(asked, &[])?;
                    replace(then, &[asked.clone().is_not_null()])?;
                    replace(otherwise, &[asked.clone().is_null()])?;
                }
                (_, values) => {
                    for value in values {
                        replace(value, &missed)?;
                        missed.push(value.clone().is_null());
                    }
                }
            },
            _ => {}
        }

        self.guard = before;
        Ok(expr)
    }

    /// The rows that need the current subquery, with at least the columns that `exprs` read. A copy of `plan` for each subquery
    /// would double its size each time.
    pub(super) fn asking(&self, exprs: &[Expr]) -> Result<LogicalPlan> {
        let is_enough = self.guard.iter().chain(exprs).all(|expr| reads_only(expr, &self.base));
        filtered(if is_enough { &self.base } else { &self.plan }.clone(), self.guard.iter().cloned().collect())
    }

    /// Flattens a whole subquery. If it is guarded but not correlated, it gets its rows only while some outer row needs it.
    pub(super) fn subquery(&mut self, plan: &LogicalPlan) -> Result<Flat> {
        if self.guard.is_none() || !correlation(plan, &self.plan)?.is_empty() || self.cannot_copy(&[])? {
            return self.flatten(plan);
        }
        let (asking, _) = self.fresh.project(self.asking(&[])?, vec![lit(true)])?;
        self.flatten(&gated(plan.clone(), &asking)?.data)
    }

    /// Flattens an input of a correlated step. Partial columns of a derived table are pulled up, although it isn't correlated.
    pub(super) fn flatten_input(&mut self, plan: &LogicalPlan) -> Result<Flat> {
        let (steps, _) = peel(plan, false);
        let pulls_up = steps.iter().any(|step| is_partial_node(step))
            && !steps.iter().any(|step| any_expression(step, Expr::is_volatile))
            && self.fresh.guards();
        match plan {
            LogicalPlan::SubqueryAlias(alias) if pulls_up => self.flatten_input(&alias.input),
            LogicalPlan::Projection(projection) if pulls_up => {
                let flat = self.flatten_input(&projection.input)?;
                Ok(Flat { columns: self.bind(&projection.expr, projection.input.schema(), &flat)?, ..flat })
            }
            _ => self.flatten(plan),
        }
    }

    /// The guard that an expression of a subquery needs, if it is partial and reads only the outer query. It may become a key.
    pub(super) fn guard_of_outer(&self, expr: &Expr, schema: &DFSchema) -> Option<Expr> {
        let is_call = matches!(expr, Expr::AggregateFunction(_) | Expr::WindowFunction(_));
        self.guard.as_ref().filter(|_| !is_call && !expr.any_column_refs() && is_partial(expr, schema)).cloned()
    }

    /// If `expr` is undefined for some of `rows`, returns it as computed only for the pairs that satisfy `conditions`. It then
    /// reads both sides, so it stays in the join.
    pub(super) fn guarded(&self, expr: &Expr, rows: &LogicalPlan, conditions: &[Expr]) -> Result<Option<Expr>> {
        let schema = merge_schema(&[rows, &self.plan]);
        let is_partial_for_rows = |expr: &Expr| {
            partial_steps(expr, &schema).into_iter().flat_map(Expr::column_refs).any(|column| rows.schema().has_column(column))
        };
        if !is_partial_for_rows(expr) {
            return Ok(None);
        }

        let is_inner = reads_only(expr, rows);
        let others: Vec<&Expr> = conditions.iter().filter(|other| is_inner || !is_partial_for_rows(other)).collect();

        // An equality stays a key unless there is another one. The join's other conditions guard any other pair.
        let is_needed = is_inner
            || if equality(expr).is_some() { others.iter().any(|other| equality(other).is_some()) } else { self.guard.is_some() };
        let guard = conjunction(self.guard.iter().chain(others).cloned()).filter(|guard| !guard.is_volatile());
        guard.filter(|_| is_needed && self.fresh.guards()).map(|guard| when(guard, expr.clone()).end()).transpose()
    }
}

/// `plan`, whose lowest partial step has no input while `asking` has no rows.
fn gated(plan: LogicalPlan, asking: &LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    use LogicalPlan as P;

    if !matches!(
        plan,
        P::Projection(_)
            | P::Filter(_)
            | P::SubqueryAlias(_)
            | P::Aggregate(_)
            | P::Distinct(_)
            | P::Sort(_)
            | P::Limit(_)
            | P::Window(_)
    ) {
        return Ok(Transformed::no(plan));
    }

    let below = plan.map_children(|input| gated(input, asking))?;
    if below.transformed || !is_partial_node(&below.data) {
        return Ok(below);
    }

    below.data.map_children(|input| {
        // A step over one row moves above the join anyway, and behind a join a time window would never close.
        match is_single_row(&input) || input.exists(|node| Ok(matches!(node, P::Extension(_))))? {
            true => Ok(Transformed::no(input)),
            false => join(input, asking.clone(), JoinType::LeftSemi, Vec::new()).map(Transformed::yes),
        }
    })
}
