//! Applies `key IN (subquery)` to the table that has the key, before that table's inner joins.
//!
//! After them, the semi join would store their whole result. Before them, it stores at most one more copy of the table. The choice
//! doesn't depend on sizes, so it need not be stored with the job.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan};

use super::{Orderer, hint_of, region};
use crate::optimize::join_condition::Condition;
use crate::settings::version::PlanRule;
use crate::stream::io::row_keys::exact_column;
use crate::tree::Walk;

impl Orderer<'_, '_> {
    /// The left side of `semi`, with the semi join moved to one of its inputs; `None` if it stays.
    pub(super) fn with_early_semi_join(&self, semi: &Join) -> Option<LogicalPlan> {
        if semi.join_type != JoinType::LeftSemi || !region::is_part(&semi.left, &self.tables) {
            return None;
        }
        let pairs = semi.left.schema().join(semi.right.schema()).ok()?;
        if !region::has_movable_condition(semi, &pairs, &self.tables) || self.expires(semi) {
            return None;
        }
        self.lowered(semi, &semi.left).filter(|_| self.builder.uses(PlanRule::EarlySemiJoins))
    }

    fn lowered(&self, semi: &Join, plan: &LogicalPlan) -> Option<LogicalPlan> {
        let schema = plan.schema();
        let mut read = semi.on.iter().map(|(left, _)| left).chain(&semi.filter).flat_map(Expr::column_refs);
        if !read.all(|column| schema.has_column(column) || semi.right.schema().has_column(column))
            || schema.join(semi.right.schema()).is_err()
            || matches!(plan, LogicalPlan::Join(join) if self.expires(join))
        {
            return None;
        }

        if region::is_part(plan, &self.tables) {
            let lower = |input| Ok(self.lowered(semi, &input).map_or(Transformed::no(input), Transformed::yes));
            return plan.clone().map_children(lower).ok().filter(|done| done.transformed).map(|done| done.data);
        }

        let compared = Vec::from_iter(Condition::of(semi).ok()?.keys[0].iter().filter_map(|key| exact_column(key, schema)));
        let has_key = self.tables.facts(plan).keys.iter().any(|key| key.iter().all(|column| compared.contains(column)));
        (has_key && !compared.is_empty() && hint_of(plan).is_none())
            .then(|| LogicalPlan::Join(Join { left: Arc::new(plan.clone()), schema: schema.clone(), ..semi.clone() }))
    }
}
