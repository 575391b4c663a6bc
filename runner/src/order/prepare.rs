//! Prepares the chosen state for the job's plan and shape, with a record of the order.

use tiderace_base::error::{Diagnostic, Diagnostics};
use tiderace_crds::admin::v1::{RestoreOrder, StartSource, StartedFrom, StatePolicy};
use tiderace_planner::plan::{Edition, JobPlan, RestorePlan};
use tiderace_runtime::runtime::restore::{self, Migration, Request, StoredCheckpoint, Target};

use super::{Gathered, Outcome, StartRecord, Starting, hash_of};
use crate::first_error;

/// A start whose state is chosen.
pub(super) struct Chosen<'a> {
    pub folder: &'a str,
    /// `None` for a folder that only this worker has.
    pub gathered: Option<&'a dyn Gathered>,
    pub stored: Option<&'a StoredCheckpoint>,
    pub planned: RestorePlan,
    pub started: StartedFrom,
    pub is_new_job: bool,
    pub has_replaced_state: bool,
    /// The plan of `stored`, if none of its state is used.
    pub discarded: Option<JobPlan>,
    /// Fetches the tables of `stored`, if that is a savepoint.
    pub fetch_savepoint: Option<&'a dyn Fn() -> Result<(), Diagnostic>>,
}

impl Starting<'_> {
    pub(super) fn download_tables(&self) -> Result<(), Diagnostic> {
        self.mirror.map_or(Ok(()), |mirror| mirror.download_tables(self.progress))
    }

    pub(super) fn prepare(&self, chosen: Chosen<'_>) -> Result<Outcome, Diagnostics> {
        let Chosen { folder, gathered, stored, planned, mut started, is_new_job, has_replaced_state, discarded, fetch_savepoint } =
            chosen;

        // Otherwise the other workers would plan by other rules, or for no stored state.
        let can_plan_again = !started.is_committed && discarded.is_none();
        let (plan, mut migration): (_, Migration) = planned.into_parts();

        // They would also plan for the checkpoint's tables.
        let can_plan_again = can_plan_again && plan.table_check().is_none();

        // A conversion that is refused must be so here, while another state can still be chosen.
        let has_fallback = self.order.state != StatePolicy::Keep && fetch_savepoint.is_none();
        let can_plan_again = can_plan_again && !(has_fallback && migration.converts());
        if let Some(discarded) = discarded {
            migration.old = Some(discarded.graph);
        }

        if let Some(advice) = started.advice.as_ref().filter(|_| !started.is_committed) {
            started.message += &format!(". {advice}");
        } else if let Some(pin) = started.pin.as_ref().filter(|_| !started.dropped.is_empty() && !started.is_committed) {
            // An ordered pin becomes the snapshot of that name, and is then released.
            let source = if self.order.pin.is_some() { format!("the snapshot {pin}") } else { format!("pin:{pin}") };
            started.message += &format!("; to get it back, restore {source} in mode Rewind");
        }

        started.message = self.secrets.redact(&started.message);
        let mut start = StartRecord {
            started: started.clone(),
            restore: self.order.restore.as_ref().map(|restore| restore.id.clone()),
            earlier_restores: self.restores.clone(),
            owner: self.owner(),
            identity: String::new(),
            is_first_edition: plan.edition() == Edition::First,
            plan_version: plan.version().number(),
            has_replaced_state,
            rank_min: self.rank_min,
        };
        start.add_restores(self.order.restore.iter().flat_map(RestoreOrder::ids).chain(&self.order.applied_restores));

        // Every worker plans the job like this, now and after a restart.
        let planner = start.with_rules(&self.planner)?.inherit(&migration.record);
        let again = planner.plan(self.sql)?;
        start.identity = hash_of(&[again.identity()]);
        migration.record = start.added_to(&migration.record)?;

        let definition = again.definition();
        let scratch = self.scratch.clone();
        let mut target = match (gathered, stored) {
            (Some(gathered), _) if self.mirror.is_none() || self.shape.workers > 1 => {
                Target::of_workers(gathered.directory(), self.shape, definition, scratch)
            }
            (Some(gathered), _) => Target::of_process(gathered.directory(), self.shape, definition, scratch),
            (None, Some(stored)) => Target::of_process(stored.directory(), self.shape, definition, scratch),
            (None, None) => return Err(Diagnostic::internal("a start has no directory").into()),
        };
        target.new_job = is_new_job;

        // Other workers may have resumed by themselves, with the owners that the order has chosen before.
        let chosen = stored.filter(|stored| started.is_committed && stored.shape() == self.shape);
        target.idle_workers = chosen.map_or_else(|| self.absent.clone(), StoredCheckpoint::idle_workers);
        target.allows_stale_rows = started.source == StartSource::Savepoint
            && self.order.restore.as_ref().is_some_and(|restore| restore.allow_stale_rows);

        let plan_again = || planner.plan(self.sql).map(|plan| plan.graph).map_err(first_error);
        let fetch = || self.download_tables().and_then(|()| gathered.map_or(Ok(()), Gathered::fetch_state));
        let fetch_outboxes = || gathered.map_or(Ok(()), Gathered::fetch_outboxes);
        let mut request = Request::new(stored, &plan.graph, &migration, &plan_again);

        request.fetch_outboxes = &fetch_outboxes;
        request.exporters = gathered.and_then(Gathered::exporters);
        request.progress = self.progress;
        request.is_cancelled = self.is_cancelled;
        request.fetch = fetch_savepoint.unwrap_or(&fetch);
        request.can_plan_again = can_plan_again;
        let prepared = restore::prepare(request, &target)?;

        // Staged state of a finished job must be committed too, or it would still need the volumes that it came from.
        let reopens_finished = prepared.reopens_finished || prepared.is_staged;
        let folder = folder.to_owned();
        let idle_workers = prepared.idle_workers;
        Ok(Outcome { folder, record: migration.record, started, reopens_finished, format: None, idle_workers })
    }
}
