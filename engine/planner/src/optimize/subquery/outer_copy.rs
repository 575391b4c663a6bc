//! Some subqueries are computed for each value in a copy of the outer query. That copy must have the same rows, and a bounded size.

use std::collections::BTreeSet;

use datafusion::common::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::{OptimizerContext, OptimizerRule};

use super::decorrelate::Outer;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::{any_expression, project, varies_by_call};
use crate::settings::version::PlanRule;
use crate::tree::Walk;

/// Each copy can double the plan. A job merges equal subplans again, but a batch query runs them all.
const JOB_NODES_MAX: usize = 500_000;
const BATCH_NODES_MAX: usize = 2_000;

impl Outer<'_> {
    /// The distinct values of the outer query's `columns`, and their new names.
    pub(super) fn distinct_values(&self, columns: &[Expr], is_guarded: bool) -> Result<(LogicalPlan, Vec<Expr>)> {
        let rules = &self.fresh.rules;
        let is_independent =
            is_guarded || self.fresh.is_batch || self.plan != self.base && rules.uses(PlanRule::IndependentSubqueries);
        let copy = if is_independent { self.asking(columns)? } else { self.plan.clone() };

        // A plan that is only compared is known to differ by now.
        let is_dispensable = rules.is_for_comparison && !is_independent && self.plan != self.base;
        check_size(&copy, if self.fresh.is_batch || is_dispensable { BATCH_NODES_MAX } else { JOB_NODES_MAX })?;
        if self.cannot_copy(columns)? {
            let message = "a subquery of this form cannot read outer rows that depend on random() or another volatile function";
            let hint = "store those rows first: in a materialized view, or in `tiderace query` with CREATE TABLE AS";
            return Err(external(Diagnostic::new(Code::UnsupportedJoin, message).hint(hint)));
        }

        self.fresh.aggregate(copy, columns.to_vec(), Vec::new())
    }

    /// Whether a copy of the outer query may have other rows, or other values of `exprs`.
    pub(super) fn cannot_copy(&self, exprs: &[Expr]) -> Result<bool> {
        let varies = |plan: &LogicalPlan| plan.exists(|node| Ok(any_expression(node, varies_by_call)));
        let copy = self.asking(exprs)?;
        if !varies(&copy)? {
            return Ok(false);
        }

        // A volatile column that nothing reads does no harm.
        let read: BTreeSet<_> = exprs.iter().flat_map(Expr::column_refs).collect();
        let copy = project(copy, read.into_iter().cloned().map(Expr::Column).collect())?;
        let pruned = OptimizeProjections::new().rewrite(copy, &OptimizerContext::new())?.data;
        Ok(varies(&pruned)? && self.fresh.rules.uses(PlanRule::RepeatableOuterRows))
    }
}

fn check_size(copy: &LogicalPlan, nodes_max: usize) -> Result<()> {
    let mut nodes = 0;
    let is_too_large = copy.exists(|_| {
        nodes += 1;
        Ok(nodes > nodes_max)
    })?;
    if is_too_large {
        let message = format!("the correlated subqueries expand to more than {nodes_max} operators");
        let hint = "correlate them only by equalities, or compute several values in one LATERAL subquery";
        return Err(external(Diagnostic::new(Code::QueryTooLarge, message).hint(hint)));
    }

    Ok(())
}
