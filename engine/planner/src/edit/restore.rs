//! The entry points: finds the stored job, chooses the plan version, and hands the decisions to the runtime.

use std::collections::{BTreeMap, BTreeSet};

use super::compare::{Outcome, SECOND_JOB, Stored};
use super::databases::follow_tables;
use super::descriptor::Class;
use super::operators::distinct_parts;
use super::outline::Outline;
use super::owners::Owners;
use super::record::JobRecord;
use super::resync::{self, Resync};
use super::search::{Candidate, Search};
use super::{PreviousJob, RestoreOptions, RestorePlan, Verdict, query_hashes};
use crate::databases::changes::Consequences;
use crate::error::{Code, Diagnostic, Diagnostics};
use crate::job::JobPlan;
use crate::job::planner::{Inherited, Planner};
use crate::runtime::restore::{Migration, Origin, StoredCheckpoint};
use crate::settings::resync::ResyncRequest;
use crate::settings::version::PlanRule;
use crate::stream::op::StreamOp;
use crate::stream::plan::StreamNode;

/// The plan that wrote a checkpoint.
struct OldJob {
    job: JobPlan,
    /// By node. Empty if it has no record.
    ids: BTreeMap<usize, String>,
}

impl Planner {
    /// Plans `sql` to resume from `stored`, or as a first start. `fresh` is the result of [`plan`](Self::plan). Nothing on disk is
    /// changed; [`RestorePlan::check`] says whether the job may start.
    pub fn plan_restore(
        &self,
        sql: &str,
        fresh: Result<JobPlan, Diagnostics>,
        stored: Option<&StoredCheckpoint>,
        options: &RestoreOptions,
    ) -> Result<RestorePlan, Diagnostics> {
        let Some(copying) = fresh.as_ref().ok().filter(|fresh| !fresh.copies().is_empty()) else {
            let mut restore = self.plan_for_state(sql, Box::new(|| fresh), stored, options, &Consequences::default())?;
            if options.lists_tables && !restore.is_unchanged() {
                restore.migration.query_hashes = query_hashes::of(&restore.plan);
            }
            return Ok(restore);
        };

        let (databases, found) = follow_tables(copying, stored, &stored.map(unpublished).unwrap_or_default(), options)?;
        let mut planner = self.clone();
        let mut options = options.clone();
        planner.databases = databases;

        let id = format!("tables at checkpoint {}", stored.map_or(0, StoredCheckpoint::version));
        options.resync.extend(found.resync.iter().map(|table| ResyncRequest::new(Some(table), &id)));

        let mut restore = std::thread::scope(|scope| {
            // The job is stopped meanwhile, so the new tables are planned beside the old ones.
            let thread = std::thread::Builder::new().spawn_scoped(scope, || planner.plan(sql)).map_err(Diagnostic::internal)?;
            let fresh = || thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            planner.plan_for_state(sql, Box::new(fresh), stored, &options, &found)
        })?;

        if !found.first_loads.is_empty() {
            let loads = Vec::from_iter(found.first_loads.iter().map(|table| ResyncRequest::new(Some(table), &id)));
            let outline = Outline::with_ids(&restore.plan, &BTreeMap::new());
            let mut replaced = BTreeSet::from_iter(resync::replaceable(&outline, &Vec::from_iter(&loads)));
            replaced.extend(restore.migration.replaced.drain(..));
            restore.migration.replaced = replaced.into_iter().collect();
        }

        restore.changes = found.changes;
        restore.migration.discarded = found.discarded;
        Ok(restore)
    }

    /// `found` is about the tables of copied databases.
    fn plan_for_state(
        &self,
        sql: &str,
        fresh: Box<dyn FnOnce() -> Result<JobPlan, Diagnostics> + '_>,
        stored: Option<&StoredCheckpoint>,
        options: &RestoreOptions,
        found: &Consequences,
    ) -> Result<RestorePlan, Diagnostics> {
        let Some(checkpoint) = stored else {
            let mut plan = fresh()?;
            // Sizes count only here, where one process decides for all workers and the record stores the outcome.
            let table_rows = plan.measure_joined_tables();
            if !table_rows.is_empty() {
                plan = self.plan_with(sql, Inherited { table_rows, ..Inherited::default() })?;
            }
            let outline = Outline::with_ids(&plan, &BTreeMap::new());

            // A new job writes all its rows anyway. Where it can, it also deletes those that the targets had before.
            let requests = Vec::from_iter(plan.resync_requests().iter().chain(&options.resync));
            let replaced = resync::replaceable(&outline, &requests);
            let outcome = Outcome { replaced, ..Outcome::uniform(&outline, None) };
            drop(outline);
            return self.restore_plan(sql, plan, outcome, None, &options.resync);
        };

        let mut facts = Stored {
            time_us: checkpoint.time_us(),
            unpublished: unpublished(checkpoint).into_iter().filter(|sink| !found.discarded.contains(sink)).collect(),
            ended: found.ended.clone(),
            requested: options.resync.clone(),
            replays: options.replays,
            owners: Owners::new(options.lists_tables.then(|| checkpoint.job())),
            ..Stored::default()
        };

        let mut restore = match checkpoint.record().map(JobRecord::decode).transpose()? {
            Some(record) => {
                facts.incomplete = record.incomplete();
                facts.may_have_skipped = record.may_have_skipped;
                facts.former_targets.clone_from(&record.former_targets);
                facts.resynced = record.resynced.iter().chain(&found.void_requests).cloned().collect();
                match record.plan(self) {
                    Ok(job) => self.edit(sql, fresh(), OldJob { job, ids: record.ids() }, &facts)?,
                    Err(errors) => self.without_old_plan(sql, fresh(), &record, &facts, &errors)?,
                }
            }
            None => self.without_record(sql, fresh(), checkpoint, options.previous.as_ref(), &facts)?,
        };

        restore.migration.skips_downtime = restore.plan.settings.joins.skips_downtime.unwrap_or(options.is_savepoint);
        if checkpoint.is_finished() {
            restore.refuse_edits_without_input();
        }

        Ok(restore)
    }

    /// The verdicts that `sql` would get on a checkpoint of `old`.
    pub fn diff(&self, sql: &str, old: &PreviousJob) -> Result<RestorePlan, Diagnostics> {
        self.diff_with(sql, old, &RestoreOptions::default())
    }

    /// Like [`Self::diff`], for a start with these options.
    #[doc(hidden)]
    pub fn diff_with(&self, sql: &str, old: &PreviousJob, options: &RestoreOptions) -> Result<RestorePlan, Diagnostics> {
        let job = old.planner.plan(&old.sql)?;
        let facts = Stored { resynced: job.resync_requests().clone(), replays: options.replays, ..Stored::default() };
        self.edit(sql, self.plan(sql), OldJob { job, ids: BTreeMap::new() }, &facts)
    }

    /// The sources that `requests` would read again in the job that wrote `stored`, and the sinks whose rows they would replace.
    pub fn plan_resync(&self, stored: &StoredCheckpoint, requests: &[ResyncRequest]) -> Result<[Vec<String>; 2], Diagnostics> {
        let (job, _) = self.plan_stored(stored, None)?;
        let outline = Outline::with_ids(&job, &BTreeMap::new());

        // The plan lacks the source of a paused table, and perhaps its sink.
        let copies = job.copies();
        let databases = copies.iter().filter_map(|copy| Some(job.planner().databases.get(&copy.key())?.paused_names(copy)));
        let is_for = |request: &ResyncRequest, names: &[String; 2]| names.iter().any(|table| resync::names(request, table));
        let paused = Vec::from_iter(databases.flatten().filter(|names| requests.iter().any(|request| is_for(request, names))));
        let others = requests.iter().filter(|request| !paused.iter().any(|names| is_for(request, names)));

        let resync = Resync::select(&outline, others, true)?;
        let sources = outline.entries().filter(|entry| entry.descriptor.class == Class::Source && resync.contains(entry.node));
        let mut sources = Vec::from_iter(sources.filter_map(|entry| entry.descriptor.table.clone()));
        let mut sinks = resync.replaced_tables(&outline);
        for [source, sink] in paused {
            sources.push(source);
            sinks.push(sink);
        }
        Ok([sources, sinks])
    }

    /// The plan that wrote a checkpoint, and the id of each node that has one. `previous` is needed if it has no record.
    pub fn plan_stored(
        &self,
        stored: &StoredCheckpoint,
        previous: Option<&PreviousJob>,
    ) -> Result<(JobPlan, Vec<Option<String>>), Diagnostics> {
        let OldJob { job, ids } = match stored.record().map(JobRecord::decode).transpose()? {
            Some(record) => OldJob { job: record.plan(self).map_err(|errors| not_plannable(&errors))?, ids: record.ids() },
            None => previous_job(stored, previous)?,
        };

        let outline = Outline::with_ids(&job, &ids);
        let mut ids: Vec<Option<String>> =
            (0..job.stream.nodes.len()).map(|at| outline.get(at).map(|entry| entry.id.clone())).collect();
        for entry in outline.entries() {
            for (part, _) in distinct_parts(&outline, entry.node) {
                ids[part] = Some(entry.id.clone());
            }
            for (index, _) in job.stream.indexes(entry.node) {
                ids[index] = Some(entry.id.clone());
            }
        }

        Ok((job, ids))
    }

    /// Repeats the choices of a restore, whose [`Migration`] has this record. With the plan's edition and version, another process
    /// then gets the same graph.
    #[must_use]
    pub fn inherit(mut self, record: &str) -> Self {
        self.inherited = JobRecord::decode(record).map(|record| record.inherited()).unwrap_or_default();
        self.stored_modules(record).stored_tables(record)
    }

    /// Takes WebAssembly modules from a job's record instead of their files, which may have changed since.
    #[must_use]
    pub fn stored_modules(mut self, record: &str) -> Self {
        self.functions.modules = JobRecord::decode(record).map(|record| record.modules).unwrap_or_default();
        self
    }

    /// Checkpoints of formats 1 and 2, and those of `serve`, have only the hash of their job's definition.
    fn without_record(
        &self,
        sql: &str,
        fresh: Result<JobPlan, Diagnostics>,
        checkpoint: &StoredCheckpoint,
        previous: Option<&PreviousJob>,
        facts: &Stored,
    ) -> Result<RestorePlan, Diagnostics> {
        let cores = checkpoint.shape().cores;
        let Some(job) = self.clone().cores(cores).recognize(sql, &checkpoint.stored_jobs()?)? else {
            return match (previous, fresh) {
                (None, Err(errors)) => Err(errors),
                (_, fresh) => self.edit(sql, fresh, previous_job(checkpoint, previous)?, facts),
            };
        };

        if cores != self.cores.max(1) || !job.resync_requests().is_empty() || !facts.requested.is_empty() {
            return self.edit(sql, fresh, OldJob { job, ids: BTreeMap::new() }, facts);
        }

        // The hash doesn't cover hints and error policies, so the runtime checks this plan against the stored catalog.
        let outcome = Outcome::uniform(&Outline::with_ids(&job, &BTreeMap::new()), Some(facts));
        let old = self.clone().edition(job.edition()).version(job.version()).plan(sql)?;
        self.restore_plan(sql, job, outcome, Some(old), &[])
    }

    /// If the stored SQL can't be planned again, only a plan with the stored descriptors resumes.
    fn without_old_plan(
        &self,
        sql: &str,
        fresh: Result<JobPlan, Diagnostics>,
        record: &JobRecord,
        facts: &Stored,
        errors: &Diagnostics,
    ) -> Result<RestorePlan, Diagnostics> {
        let (edition, version) = record.rules()?;
        let mut planner = self.clone().edition(edition).version(version);
        planner.inherited = Inherited { padded_columns: BTreeMap::new(), ..record.inherited() };
        let Some(job) = planner.clone().cores(record.cores).plan(sql).ok().filter(|job| record.describes(job)) else {
            return Err(fresh.err().unwrap_or_else(|| not_plannable(errors)));
        };
        self.edit(sql, fresh, OldJob { job, ids: record.ids() }, facts)
    }

    /// Takes the newest rules if all state fits them exactly, and else those of the old job.
    fn edit(
        &self,
        sql: &str,
        fresh: Result<JobPlan, Diagnostics>,
        old: OldJob,
        facts: &Stored,
    ) -> Result<RestorePlan, Diagnostics> {
        let outline = Outline::with_ids(&old.job, &old.ids);
        let search = Search { planner: self, sql, old: &outline, facts };
        let mut best = fresh.and_then(|plan| search.best(plan));
        let has_older_rules = old.job.edition() != self.edition || !old.job.withheld_rules().is_empty();

        // Waiting rows can be sorted again, but the job would then find other matches than it has so far.
        let has_other_ties = old.job.withheld_rules().contains(&PlanRule::TiesByPosition);
        if has_older_rules && (has_other_ties || !best.as_ref().is_ok_and(|best| best.outcome.is_exact())) {
            let mut planner = self.clone().edition(old.job.edition());
            if !old.job.withheld_rules().is_empty() {
                planner = planner.version(old.job.version());
            }
            let older = planner.plan(sql).and_then(|plan| Search { planner: &planner, ..search }.best(plan));
            best = if older.is_ok() { older } else { best };
        }

        let Candidate { plan, outcome } = best?;
        drop(outline);
        self.restore_plan(sql, plan, outcome, Some(old.job), &facts.requested)
    }

    fn restore_plan(
        &self,
        sql: &str,
        mut plan: JobPlan,
        outcome: Outcome,
        old: Option<JobPlan>,
        requested: &[ResyncRequest],
    ) -> Result<RestorePlan, Diagnostics> {
        plan.incomplete = outcome.incomplete;
        plan.allow_nulls(&outcome.padded);

        let mut record = JobRecord::new(self, sql, &Outline::with_ids(&plan, &outcome.ids));
        record.may_have_skipped = outcome.may_have_skipped;
        record.former_targets = outcome.former_targets;
        record.resynced = plan.resync_requests().iter().chain(requested).cloned().collect();

        let mut migration = Migration::new(record.encode()?, outcome.origins);
        migration.backfills = outcome.backfills;
        migration.replaced = outcome.replaced;
        let is_table = |node: &usize| matches!(plan.stream.nodes[*node].op, StreamOp::Source(_));
        migration.side_sources = outcome.side_nodes.iter().copied().filter(is_table).collect();
        migration.side_nodes = outcome.side_nodes;
        migration.old = old.map(|old| old.graph);

        let Outcome { verdicts, removes_sinks, can_replay, .. } = outcome;
        Ok(RestorePlan { plan, verdicts, migration, removes_sinks, can_replay, changes: Vec::new() })
    }
}

impl RestorePlan {
    /// A job that has read all its input would accept an edit, and then end without any result of it.
    fn refuse_edits_without_input(&mut self) {
        let is_new_source = |(node, origin): (&StreamNode, &Origin)| node.inputs.is_empty() && matches!(origin, Origin::Empty);
        let has_old_rows = !self.migration.backfills.is_empty() || self.migration.replays();
        if has_old_rows || self.plan.stream.nodes.iter().zip(&self.migration.nodes).any(is_new_source) {
            return;
        }

        for one in self.verdicts.iter_mut().filter(|one| matches!(one.verdict, Verdict::Forward | Verdict::Partial)) {
            one.verdict = Verdict::Refuse;
            one.reason += "; but the job has finished, so no more rows will come";
            one.hint = Some("use a new checkpoint directory to run the edited job over all of its input".to_owned());
        }
    }
}

/// The sink nodes that have output in a checkpoint which is not published yet.
fn unpublished(checkpoint: &StoredCheckpoint) -> BTreeSet<String> {
    let parts = checkpoint.checkpoint().parts.iter().enumerate().filter(|(worker, _)| !checkpoint.is_published(*worker));
    let output = parts.flat_map(|(_, part)| part.output(checkpoint.version())).filter(|(.., pieces)| !pieces.is_empty());
    output.map(|(_, node, _)| node.to_owned()).collect()
}

/// The plan of the job that the user names, for a checkpoint without a record.
fn previous_job(checkpoint: &StoredCheckpoint, previous: Option<&PreviousJob>) -> Result<OldJob, Diagnostics> {
    let mismatch = |how: &str, hint: &str| {
        let message = format!("the checkpoint in {} {how}", checkpoint.directory().display());
        Diagnostics::from(Diagnostic::new(Code::CheckpointMismatch, message).hint(hint))
    };
    let Some(PreviousJob { planner, sql }) = previous else {
        return Err(mismatch(
            "does not record its SQL, and was written by a different job: its statements, variables or settings differ",
            "pass the job's original SQL with --previous JOB, or resume with it once before you edit it",
        ));
    };

    let job = planner.clone().cores(checkpoint.shape().cores).recognize(sql, &checkpoint.stored_jobs()?)?.ok_or_else(|| {
        mismatch(
            "was not written by the previous job either",
            "give --previous the job's original SQL, with its variables and settings",
        )
    })?;
    Ok(OldJob { job, ids: BTreeMap::new() })
}

fn not_plannable(errors: &Diagnostics) -> Diagnostics {
    let why = errors.0.first().map_or("", |error| error.message.as_str());
    let message = format!("the job differs from the one in the checkpoint, whose SQL cannot be planned again: {why}");
    Diagnostic::new(Code::CheckpointMismatch, message).hint(SECOND_JOB).into()
}
