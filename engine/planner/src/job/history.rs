//! What earlier plan versions make of a job. Only checkpoints and plan hashes depend on that, so it is planned on first use.

use std::collections::BTreeSet;
use std::fmt;
use std::iter::successors;
use std::sync::OnceLock;

use super::planner::{Planner, on_deep_stack};
use super::{JobPlan, statements};
use crate::diagnostics::trace::Trace;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::{PlanRule, PlanVersion};
use crate::stream::program::Program;

/// What is needed to plan a job again.
pub(super) struct History {
    pub planner: Planner,
    pub sql: String,
    /// The earliest version with all rules that the plan has used, and the earliest with the logical ones.
    since: PlanVersion,
    logical_since: PlanVersion,
    /// The plan of the latest version before `since` that accepts the job, and whether it has been the same from then on.
    previous: OnceLock<Option<(Box<JobPlan>, bool)>>,
}

impl History {
    /// For a plan of `version` that asked for these logical rules, and these of the stream plan.
    pub(super) fn new(planner: Planner, sql: &str, version: PlanVersion, met: [&BTreeSet<PlanRule>; 2]) -> Self {
        let [logical_since, stream_since] = met.map(|rules| {
            rules
                .iter()
                .copied()
                .map(PlanRule::first_version)
                .filter(|first| *first <= version)
                .max()
                .unwrap_or(PlanVersion::FIRST)
        });
        Self { planner, sql: sql.to_owned(), since: logical_since.max(stream_since), logical_since, previous: OnceLock::new() }
    }
}

/// Leaves out the SQL, which may have passwords.
impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History").field("since", &self.since).finish_non_exhaustive()
    }
}

impl JobPlan {
    /// The earliest plan version that gives this plan. The first call may plan the job again, to compare.
    #[must_use]
    pub fn version(&self) -> PlanVersion {
        self.same_before().map_or(self.history.since, Self::version)
    }

    /// The plan whose text the plan hash covers.
    pub(super) fn hashed(&self) -> &Self {
        let first = if self.is_version_set { self } else { self.first_accepted(None) };
        if first.version() < self.version() {
            return first;
        }

        // Equal plans may be worded differently. Released hashes have the earliest wording with the same logical rules.
        let mut plan = self;
        while plan.history.logical_since < plan.history.since
            && let Some(earlier) = plan.same_before()
        {
            plan = earlier;
        }

        plan
    }

    /// The plan of the earliest version that accepts the job. `program` takes the place of the planner's.
    pub(crate) fn first_accepted(&self, program: Option<&dyn Program>) -> &Self {
        successors(Some(self), |&plan| Some(plan.previous(program)?.0)).last().unwrap_or(self)
    }

    fn same_before(&self) -> Option<&Self> {
        self.previous(None).and_then(|(plan, is_same)| is_same.then_some(plan))
    }

    fn previous(&self, program: Option<&dyn Program>) -> Option<(&Self, bool)> {
        let History { planner, sql, since, previous, .. } = &self.history;
        // No release could copy a database, and its many tables are slow to plan.
        let latest = since.previous().filter(|_| self.copies().is_empty())?;
        let plan_in = |version: PlanVersion| {
            let rules = LogicalRules::for_comparison(version);
            let program = program.or(planner.own_program());
            let plan = statements::plan_script(sql, planner, program, &Trace::default(), rules).ok()?.1.ok()?;
            let is_same = version == latest && plan.stream == self.stream;
            Some((Box::new(plan), is_same))
        };

        let search = || PlanVersion::all().rev().filter(|version| *version <= latest).find_map(plan_in);
        let (plan, is_same) = previous.get_or_init(|| on_deep_stack(search).ok().flatten()).as_ref()?;
        Some((plan.as_ref(), *is_same))
    }
}
