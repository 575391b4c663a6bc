//! Finds the plan of an edited job that fits the stored state best.

use super::choices;
use super::compare::{Outcome, Stored};
use super::moved_conditions::newly_moved;
use super::outline::Outline;
use super::remedies::best_outcome;
use crate::error::Diagnostics;
use crate::job::JobPlan;
use crate::job::planner::{Inherited, KeptChoices, Planner};
use crate::runtime::restore::Origin;

/// A plan, and what it does to the state of the old one.
pub(super) struct Candidate {
    pub plan: JobPlan,
    pub outcome: Outcome,
}

pub(super) struct Search<'a> {
    pub planner: &'a Planner,
    pub sql: &'a str,
    pub old: &'a Outline<'a>,
    pub facts: &'a Stored,
}

impl Search<'_> {
    /// Starts from `fresh`, the plan of a new job. A choice of the old job replaces a fresh one only if the verdicts get better.
    pub(super) fn best(&self, fresh: JobPlan) -> Result<Candidate, Diagnostics> {
        let mut best = self.with_held_conditions(self.compared(fresh)?);
        for choose in [choices::with_stored_checks, choices::with_stored_sharing, choices::with_stored_ties] {
            let Some(mut kept) = choose(&best, self.old.job).filter(|_| !best.outcome.keeps_all()) else { continue };
            kept.held_conditions.clear();
            let Some(other) = self.planned_with(kept) else { continue };
            let other = self.with_held_conditions(other);
            if other.outcome.cost() < best.outcome.cost() {
                best = other;
            }
        }

        Ok(best)
    }

    /// Leaves conditions where they are written if moving them would change the input of an operator that has state.
    fn with_held_conditions(&self, moving: Candidate) -> Candidate {
        let added = newly_moved(&moving.plan, self.old.job);
        if added.is_empty() || moving.outcome.keeps_all() {
            return moving;
        }
        let all = KeptChoices { held_conditions: added.clone(), ..moving.plan.kept_choices().clone() };
        let Some(mut best) = self.planned_with(all) else { return moving };

        // Holding a condition costs state, so each statement must gain by it.
        for statement in added.keys() {
            let mut fewer = best.plan.kept_choices().clone();
            fewer.held_conditions.remove(statement);
            if fewer.held_conditions.is_empty() || best.outcome.keeps_all() {
                break;
            }
            if let Some(other) = self.planned_with(fewer).filter(|other| other.outcome.cost() <= best.outcome.cost()) {
                best = other;
            }
        }
        if best.outcome.cost() < moving.outcome.cost() { best } else { moving }
    }

    /// `None` if the job cannot run with these choices, as when it requires bounded state.
    fn planned_with(&self, kept: KeptChoices) -> Option<Candidate> {
        let plan = self.planner.plan_with(self.sql, Inherited { kept, ..Inherited::default() });
        plan.and_then(|plan| self.compared(plan)).ok()
    }

    /// Compares a plan with the old one. It is planned again first if it should inherit the layout of state from that.
    fn compared(&self, mut plan: JobPlan) -> Result<Candidate, Diagnostics> {
        let kept = plan.kept_choices().clone();
        let plan_with = |inherited: Inherited| self.planner.plan_with(self.sql, Inherited { kept: kept.clone(), ..inherited });
        let shape = choices::of_shape(&plan, self.old.job);
        if let Some(shape) = &shape {
            plan = plan_with(shape.clone())?;
        }
        if let Some(inherited) = choices::of_operators(&plan, self.old, shape.unwrap_or_default()) {
            plan = plan_with(inherited)?;
        }

        let mut outcome = best_outcome(self.old, &plan, self.facts)?;
        if outcome.keeps_all() && plan.stream == self.old.job.stream {
            // First phases and the like keep their places too.
            let same_place = |(at, origin): (usize, &Origin)| !matches!(origin, Origin::Kept(from) if *from != at);
            if outcome.origins.iter().enumerate().all(same_place) {
                outcome.origins = (0..plan.stream.nodes.len()).map(Origin::Kept).collect();
            }
        }
        Ok(Candidate { plan, outcome })
    }
}
