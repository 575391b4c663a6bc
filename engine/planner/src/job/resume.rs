//! Finds the checkpoints that a job resumes from, and plans it with their edition and plan version.

use super::JobPlan;
use super::planner::{Inherited, Planner};
use crate::error::Diagnostics;
use crate::runtime::{CheckpointLocation, StoredJob, StoredJobs};
use crate::settings::definition::{Context, JobText, suffix};
use crate::settings::edition::Edition;
use crate::settings::version::PlanVersion;

/// How much text is hashed in search of the definition that a released version has stored.
const SEARCH_BYTES_MAX: usize = 64 << 20;

/// The rules by which a job was planned.
type Rules = (Edition, PlanVersion);

impl Planner {
    /// Finds the job's checkpoints among `stored`, even if options such as `on_error` have changed; without any, says where they
    /// will be. Also returns the plan to run if that isn't `fresh`, the result of [`plan`](Self::plan), because the checkpoints are
    /// of an earlier edition or plan version.
    pub fn locate(
        &self,
        sql: &str,
        fresh: &JobPlan,
        stored: &StoredJobs,
    ) -> Result<(Option<JobPlan>, CheckpointLocation), Diagnostics> {
        match find(&self.text_of(sql, fresh), fresh, &resumable_rules(fresh), stored) {
            Some(((edition, version), location)) => Ok((self.plan_again(sql, fresh, edition, version)?, location)),
            None => Ok((None, stored.location(fresh.definition(), fresh.identity()))),
        }
    }

    /// Like [`locate`](Self::locate) for a program that stores definitions itself: `has_checkpoint` tells whether a checkpoint with a
    /// [definition](JobPlan::definition) exists. Returns `None` if `fresh` is the plan to run.
    pub fn resume(
        &self,
        sql: &str,
        fresh: &JobPlan,
        has_checkpoint: impl Fn(&str) -> bool,
    ) -> Result<Option<JobPlan>, Diagnostics> {
        let is_stored = |(edition, version): &Rules| has_checkpoint(&self.definition(*edition, *version, sql, &fresh.modules));
        resumable_rules(fresh)
            .into_iter()
            .find(is_stored)
            .map_or(Ok(None), |(edition, version)| self.plan_again(sql, fresh, edition, version))
    }

    /// Whether a job that [`plan`](Self::plan) rejects has a checkpoint of plan version 1, and so must be planned with that version.
    /// `stored` lists the checkpoints in the directory that a plan names.
    pub fn has_first_version_checkpoint(&self, sql: &str, stored: impl FnOnce(&JobPlan) -> Option<StoredJobs>) -> bool {
        let Ok(plan) = self.clone().version(PlanVersion::FIRST).plan(sql) else { return false };
        let rules = [Edition::First, plan.edition].map(|edition| (edition, PlanVersion::FIRST));
        stored(&plan).is_some_and(|stored| find(&self.text_of(sql, &plan), &plan, &rules, &stored).is_some())
    }

    /// The plan that wrote the checkpoint among `stored`, if its definition is that of `sql`.
    pub(crate) fn recognize(&self, sql: &str, stored: &StoredJobs) -> Result<Option<JobPlan>, Diagnostics> {
        let Ok(plan) = self.plan(sql).or_else(|_| self.clone().version(PlanVersion::FIRST).plan(sql)) else { return Ok(None) };
        let Some(((edition, version), _)) = find(&self.text_of(sql, &plan), &plan, &resumable_rules(&plan), stored) else {
            return Ok(None);
        };
        Ok(Some(self.plan_again(sql, &plan, edition, version)?.unwrap_or(plan)))
    }

    pub(super) fn identity(&self, sql: &str, plan: &JobPlan) -> String {
        // Only a checkpoint or a measurement may have changed the plan, and the identity must follow from the SQL.
        let Inherited { join_orders, join_strategies, table_rows, kept, .. } = &self.inherited;
        let has_choices = !join_orders.is_empty() || !join_strategies.is_empty() || !table_rows.is_empty() || !kept.is_empty();
        let own = has_choices.then(|| self.clone().version(plan.version()).plan_with(sql, Inherited::default()).ok()).flatten();
        self.text_of(sql, plan).identity(&plan.hint_identity) + &suffix(plan.edition, own.as_ref().unwrap_or(plan).version())
    }

    fn text_of(&self, sql: &str, plan: &JobPlan) -> JobText<'_> {
        let lengths = plan.settings.lengths;
        let unused_tables = plan.unused_tables.as_slice();
        let context = Context { connectors: &self.connectors, lengths, unused_tables, omits_version: true };
        JobText::new(&context, sql, &self.variables, &self.config_with(&plan.modules))
    }

    /// The plan for checkpoints that were written with this edition and version, unless it is `fresh`.
    fn plan_again(
        &self,
        sql: &str,
        fresh: &JobPlan,
        edition: Edition,
        version: PlanVersion,
    ) -> Result<Option<JobPlan>, Diagnostics> {
        if edition == Edition::First {
            // Without state, nothing needs the old types.
            let planned = if fresh.keeps_state() { edition } else { fresh.edition };
            let plan = self.clone().edition(planned).version(version).plan(sql)?;
            return Ok(Some(JobPlan { definition: self.definition(edition, version, sql, &plan.modules).into(), ..plan }));
        }
        (version < fresh.version()).then(|| self.clone().version(version).plan(sql)).transpose()
    }
}

/// The rules of the checkpoints that a job may resume from, the preferred first.
fn resumable_rules(fresh: &JobPlan) -> Vec<Rules> {
    // Moving to a later version is an edit of the job.
    if fresh.is_version_set && fresh.version() > PlanVersion::FIRST {
        return vec![(fresh.edition, fresh.version())];
    }
    // A later version than the plan's is possible: a rule may have applied only to an option that is now removed.
    let versions = PlanVersion::all().rev().filter(|version| !fresh.is_version_set || *version <= fresh.version());
    [(Edition::First, PlanVersion::FIRST)].into_iter().chain(versions.map(|version| (fresh.edition, version))).collect()
}

fn find(text: &JobText<'_>, plan: &JobPlan, all_rules: &[Rules], stored: &StoredJobs) -> Option<(Rules, CheckpointLocation)> {
    let definition = text.definition();
    let identity = text.identity(&plan.hint_identity);
    let complete = |text: &str, (edition, version): Rules| format!("{text}{}", suffix(edition, version));

    // The newest of `jobs` that began with a definition, and its index.
    let by_definition = |jobs: &[StoredJob], definition: &str, rules: Rules| {
        let definition = complete(definition, rules);
        let key = stored.key(&definition);
        let at = jobs.iter().position(|job| job.has_definition(&key))?;
        Some((at, rules, stored.location(&definition, &complete(&identity, rules))))
    };

    let by_identity = |rules: Rules| {
        let identity = complete(&identity, rules);
        let key = stored.key(&identity);
        let at = stored.jobs().iter().position(|job| job.identity() == Some(key.as_str()))?;
        Some((at, rules, CheckpointLocation::of_recorded(&stored.jobs()[at], &identity)))
    };

    // A released version kept a revision for each text, and an old manifest that is applied again returns to its own.
    let unchanged = all_rules.iter().find_map(|rules| by_definition(stored.jobs(), &definition, *rules));
    if let Some((_, rules, location)) = unchanged.clone().filter(|(at, ..)| stored.jobs()[*at].identity().is_none()) {
        return Some((rules, location));
    }

    let known = all_rules.iter().flat_map(|rules| [by_identity(*rules), by_definition(stored.jobs(), &identity, *rules)]);
    let mut newest = known.flatten().chain(unchanged).min_by_key(|(at, ..)| *at);
    let mut earlier = None;
    let mut bytes = 0;
    while bytes < SEARCH_BYTES_MAX {
        let newer = &stored.jobs()[..newest.as_ref().map_or(stored.jobs().len(), |(at, ..)| *at)];
        if newer.iter().all(|job| job.identity().is_some()) {
            break;
        }
        let Some(definition) = earlier.get_or_insert_with(|| text.earlier_definitions()).next() else { break };
        bytes += definition.len();
        let mut released = all_rules.iter().filter(|(_, version)| *version == PlanVersion::FIRST);
        newest = released.find_map(|rules| by_definition(newer, &definition, *rules)).or(newest);
    }

    newest.map(|(_, rules, location)| (rules, location))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn job(settings: &str, options: &str) -> String {
        format!(
            "{settings} CREATE TABLE t (k INT, bad INT) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv'{options});
             SELECT k, sum(bad) FROM t GROUP BY k"
        )
    }

    fn identity(planner: &Planner, sql: &str) -> String {
        planner.plan(sql).unwrap().identity().to_owned()
    }

    const BAD: &str = "CREATE TABLE bad (raw STRING) WITH ('connector' = 'print');";

    #[test]
    fn the_identity_has_only_what_gives_the_state_its_meaning() {
        let planner = Planner::new();
        let plain = planner.plan(&job("", "")).unwrap();
        assert_eq!(plain.identity(), plain.definition());

        for same in [job(BAD, ", on_error = 'dead_letter(bad)'"), job("set ON_ERROR = skip;", ", 'max-record-size' = '1 MiB'")] {
            assert_eq!(identity(&planner, &same), plain.identity(), "{same}");
        }

        let given = Planner::new().setting("table.exec.source.idle-timeout", "1 s").variable("size", "1 MiB");
        assert_eq!(identity(&given, &job("", ", 'max-record-size' = '${size}'")), plain.identity());

        for other in [
            job("", ", 'csv.header' = 'true'"),
            job("", ", 'source.monitor-interval' = '1 s'"),
            job("SET 'table.exec.state.ttl' = '1 h';", ""),
            job("SET 'table.exec.sink.type-length-enforcer' = 'trim_pad';", ""),
            job(&format!("{BAD} INSERT INTO bad VALUES ('x');"), ""),
        ] {
            assert_ne!(identity(&planner, &other), plain.identity(), "{other}");
        }

        let watched = |interval: &str| identity(&planner, &job("", &format!(", 'source.monitor-interval' = '{interval}'")));
        assert_eq!(watched("1 s"), watched("2 s"));
        let reading = |path: &str| identity(&Planner::new().variable("path", path), &job("", "").replace("'in'", "'${path}'"));
        assert_ne!(reading("a"), reading("b"));
    }

    #[test]
    fn the_definition_before_an_edit_is_among_the_earlier_ones() {
        let planner = Planner::new();
        let skips = job("", ", 'on_error' = 'skip'");
        for (before, after) in [
            (skips.clone(), job("SET 'consistency' = 'lenient';", ", 'encoding' = 'utf-8', 'on_error' = 'skip'")),
            (skips.clone(), job(BAD, ", 'on_error' = 'dead_letter(bad)'")),
            (job("", ", 'max-record-size' = '2mb'"), job("SET 'on_error' = 'skip';", ", 'max-record-size' = '8 MiB'")),
        ] {
            let wanted = planner.definition(Edition::First, PlanVersion::FIRST, &before, &Default::default());
            let text = planner.text_of(&after, &planner.plan(&after).unwrap());
            assert!(text.earlier_definitions().any(|definition| definition == wanted), "{after}");
        }

        let given = Planner::new().setting("time.max_future", "1 d").variable("size", "8 MiB");
        let after = job("", ", 'on_error' = 'skip', 'max-record-size' = '${size}'");
        let wanted = planner.definition(Edition::First, PlanVersion::FIRST, &skips, &Default::default());
        assert!(given.text_of(&after, &given.plan(&after).unwrap()).earlier_definitions().any(|definition| definition == wanted));
    }
}
