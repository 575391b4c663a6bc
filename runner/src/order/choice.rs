//! Carries out a start order on worker 0: chooses the state to start from, and prepares it for the job's plan and shape.
//!
//! | policy | tries, in this order |
//! |---|---|
//! | `Keep` | the newest checkpoint |
//! | `AllowDropped` | the newest checkpoint, dropping what doesn't fit; an empty start |
//! | `KeepOrEmpty` | the newest checkpoint; an earlier one of this very job; an empty start |
//! | `Stateless` | a checkpoint of this very job and shape; an empty start |

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Diagnostics};
use tiderace_connect::connect::{ReplicationSlot, Secrets, SourceRef};
use tiderace_crds::admin::v1::{self, RestoreOrder, StartOrder, StartSource, StartedFrom, StatePolicy};
use tiderace_planner::plan::{Edition, OperatorVerdict, Planner, PreviousJob, RestoreOptions, RestorePlan, Verdict};
use tiderace_runtime::runtime::remote::{Say, WorkingDirectory};
use tiderace_runtime::runtime::restore::{self, Migration, Request, Scratch, Shape, StoredCheckpoint, Target};
use tiderace_runtime::runtime::savepoint::{RestoreMode, Savepoint, is_of_tables};

use super::changes::{self, ALL_OPERATORS, OPERATORS_MAX};
use super::{Gathered, StartRecord, Volumes, hash_of, newest_snapshot, rank};
use crate::{first_error, workers_text};

/// What all workers need to start the run that was prepared.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The folder on each volume; empty in a bucket.
    pub folder: String,
    /// The job record, with its [`StartRecord`].
    pub record: String,
    pub started: StartedFrom,
    pub reopens_finished: bool,
    /// The format of the job's newest checkpoint before this start.
    pub format: Option<u32>,
    /// The workers that own no vnodes.
    pub idle_workers: Vec<usize>,
}

/// How the checkpoint directory compares with that of the revision that ran last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Move {
    /// It is the same, or nothing is known.
    None,
    /// That revision had no checkpoints.
    FromNowhere,
    /// It had the same by default, which applies only with a start order.
    ByDefault,
    FromElsewhere,
}

/// The job that is to start.
#[derive(Clone)]
pub struct Starting<'a> {
    /// Empty if the operator gave none.
    pub job_uid: &'a str,
    /// Is told each step.
    pub progress: Say<'a>,
    pub is_cancelled: &'a (dyn Fn() -> bool + Sync),
    pub order: &'a StartOrder,
    pub sql: &'a str,
    pub secrets: &'a Secrets,
    pub planner: Planner,
    pub shape: Shape,
    /// The workers whose vnodes the others share, ascending.
    pub absent: Vec<usize>,
    /// The number of workers, with those that only hand over their state.
    pub pods: usize,
    pub scratch: Scratch,
    /// For a checkpoint that doesn't record its SQL.
    pub previous: Option<PreviousJob>,
    pub moved: Move,
    /// Whether this very revision has had a checkpoint.
    pub was_checkpointed: bool,
    /// Whether a source reads a replication slot, which no earlier checkpoint can use again.
    pub has_slot: bool,
    /// The mirror of the job's bucket, if it has one.
    pub mirror: Option<&'a WorkingDirectory>,
    /// The checkpoint directory, if other jobs could write to it too.
    pub shared_directory: Option<String>,
    pub checkpoint_interval: Duration,
    /// For the [`StartRecord`]; known once the folders have been listed.
    pub rank_min: i64,
    /// The restores that the newest checkpoint records. They count whichever state the start chooses.
    pub restores: Vec<String>,
}

/// The newest checkpoint of a folder.
pub struct Found {
    pub folder: String,
    pub stored: StoredCheckpoint,
    pub start: Option<StartRecord>,
    /// Whether the starting job wrote it, on whatever cores, and apart from options that leave the state valid.
    pub is_same_job: bool,
}

/// A start whose state is chosen.
struct Chosen<'a> {
    folder: &'a str,
    /// `None` for a folder that only this worker has.
    gathered: Option<&'a dyn Gathered>,
    stored: Option<&'a StoredCheckpoint>,
    planned: RestorePlan,
    started: StartedFrom,
    is_new_job: bool,
    has_replaced_state: bool,
    /// The plan of `stored`, if none of its state is used.
    discarded: Option<tiderace_planner::plan::JobPlan>,
    /// Fetches the tables of `stored`, if that is a savepoint.
    fetch_savepoint: Option<&'a dyn Fn() -> Result<(), Diagnostic>>,
}

impl Outcome {
    /// The planner with which every worker plans the job.
    pub fn planner(&self, planner: &Planner) -> Result<Planner, Diagnostic> {
        let start = StartRecord::of(&self.record)?.ok_or_else(|| Diagnostic::internal("a prepared start has no record"))?;
        Ok(start.with_rules(planner)?.inherit(&self.record))
    }
}

impl Found {
    /// Whether the order has this checkpoint of its own.
    pub fn is_of(&self, order: &StartOrder) -> bool {
        self.start.as_ref().is_some_and(|start| start.started.order_id == order.id)
    }

    /// The start of a worker whose order is done, and whose state needs no preparation.
    pub fn as_outcome(&self, order: &StartOrder) -> Outcome {
        Outcome {
            folder: self.folder.clone(),
            record: self.stored.record().unwrap_or_default().to_owned(),
            started: self.resumed(order),
            reopens_finished: false,
            format: Some(self.stored.format()),
            idle_workers: self.stored.idle_workers(),
        }
    }

    fn resumed(&self, order: &StartOrder) -> StartedFrom {
        let version = self.stored.version();
        let mut started = StartedFrom::new(&order.id, StartSource::Checkpoint, format!("resumed from checkpoint {version}"));
        started.checkpoint = Some(version);

        if let Some(StartRecord { started: first, .. }) = self.start.clone().filter(|_| self.is_of(order)) {
            started.changes = first.changes;
            started.dropped = first.dropped;
            started.pin = first.pin;
            started.advice = first.advice;
            started.is_committed = true;
        }

        started
    }

    fn restores(&self) -> Vec<String> {
        self.start.as_ref().map(StartRecord::restores).unwrap_or_default()
    }
}

impl Starting<'_> {
    /// The planner for a checkpoint. An order keeps the modules that it began with, even if their files change.
    fn planner_of(&self, start: &StartRecord, stored: &StoredCheckpoint) -> Result<Planner, Diagnostic> {
        let planner = start.with_rules(&self.planner)?;
        Ok(match stored.record() {
            Some(record) if start.started.order_id == self.order.id => planner.stored_modules(record).stored_tables(record),
            _ => planner,
        })
    }

    pub fn examine(&self, folder: &str, stored: StoredCheckpoint) -> Result<Found, Diagnostic> {
        let start = stored.record().map(StartRecord::of).transpose()?.flatten();
        let is_same_job = match &start {
            Some(start) => {
                let plan = self.planner_of(start, &stored)?.plan(self.sql);
                plan.is_ok_and(|plan| hash_of(&[plan.identity()]) == start.identity)
            }
            None => {
                let fresh = self.planner.plan(self.sql);
                let planned = self.planner.plan_restore(self.sql, fresh, Some(&stored), &RestoreOptions::default());
                // Without a record or a previous job, only the job that wrote the checkpoint is accepted.
                planned.is_ok_and(|planned| stored.record().is_none() || planned.is_unchanged())
            }
        };
        Ok(Found { folder: folder.to_owned(), stored, start, is_same_job })
    }

    /// Prepares another start of a job's only worker, after its order is done.
    pub fn restart(&self, found: &Found) -> Result<Outcome, Diagnostics> {
        let ranked = Self { rank_min: rank(&found.stored), restores: found.restores(), ..self.clone() };
        Ok(Outcome { format: Some(found.stored.format()), ..ranked.resume(found, None, StartSource::Checkpoint, None)? })
    }

    /// Chooses and prepares the state for all workers.
    pub fn decide(&self, volumes: &dyn Volumes) -> Result<Outcome, Diagnostics> {
        let ranked = match self.mirror {
            Some(mirror) => mirror.download_for_start(self.pods, self.progress).map(|()| vec![(0, String::new())])?,
            None => volumes.folders()?,
        };
        let (ranks, folders): (Vec<i64>, Vec<String>) = ranked.into_iter().unzip();
        let rank_min = ranks.first().map_or(0, |newest| newest.saturating_add(1));
        let newest = folders.first().map(|folder| self.open(volumes, folder)).transpose()?.flatten();
        let found = newest.as_ref().map(|(found, _)| found);
        found.map_or(Ok(()), |found| self.check_owner(volumes, found))?;

        let starting = Self { rank_min, restores: found.map(Found::restores).unwrap_or_default(), ..self.clone() };
        let outcome = starting.choose(
            volumes,
            newest.as_ref().map(|(found, gathered)| (found, &**gathered)),
            folders.get(1..).unwrap_or_default(),
        )?;
        Ok(Outcome { format: found.map(|found| found.stored.format()), ..outcome })
    }

    /// `earlier` has the other folders, the newest first.
    fn choose(
        &self,
        volumes: &dyn Volumes,
        newest: Option<(&Found, &dyn Gathered)>,
        earlier: &[String],
    ) -> Result<Outcome, Diagnostics> {
        let is_applied = |restore: &RestoreOrder| {
            newest.is_some_and(|(found, _)| found.is_of(self.order)) || restore.ids().any(|id| self.restores.contains(id))
        };
        match (self.order.restore.as_ref().filter(|restore| !is_applied(restore)), newest) {
            (Some(restore), _) => self.restore(volumes, restore, newest),
            (None, None) => self.start_first(volumes),
            (None, Some((found, gathered))) => self.follow_policy(volumes, found, gathered, earlier),
        }
    }

    fn open<'a>(&self, volumes: &'a dyn Volumes, folder: &str) -> Result<Option<(Found, Box<dyn Gathered + 'a>)>, Diagnostic> {
        let gathered = volumes.gather(folder)?;
        let Some(stored) = StoredCheckpoint::open(gathered.directory())? else { return Ok(None) };
        Ok(Some((self.examine(folder, stored)?, gathered)))
    }

    fn follow_policy(
        &self,
        volumes: &dyn Volumes,
        newest: &Found,
        gathered: &dyn Gathered,
        earlier: &[String],
    ) -> Result<Outcome, Diagnostics> {
        let policy = self.order.state;
        let is_done = newest.is_of(self.order);
        let is_outdated = !is_done
            && match self.moved {
                Move::None => false,
                Move::ByDefault => newest.start.is_none(),
                Move::FromNowhere | Move::FromElsewhere => true,
            };

        if is_outdated && self.moved == Move::FromElsewhere && policy == StatePolicy::Keep {
            return Err(directory_changed().into());
        }

        if is_outdated && (!newest.is_same_job || self.has_slot) {
            let message = "started with empty state, as the checkpoint in its directory is not of the revision that ran last";
            let mut started = StartedFrom::new(&self.order.id, StartSource::Empty, message);
            started.pin = self.pin(gathered, self.mirror.is_some())?;
            started.dropped = vec![ALL_OPERATORS.to_owned()];
            return self.start_empty(volumes, started, Some(&newest.stored));
        }

        let source = if is_outdated { StartSource::EarlierCheckpoint } else { StartSource::Checkpoint };
        let is_unchanged = newest.is_same_job && (is_done || newest.stored.shape() == self.shape);
        if is_unchanged || policy == StatePolicy::Keep {
            return self.resume(newest, Some(gathered), source, None);
        }

        let may_go_back = matches!(policy, StatePolicy::KeepOrEmpty | StatePolicy::Stateless) && !self.has_slot;
        let way_back = if may_go_back { self.find_earlier(volumes, earlier) } else { None };

        // Taking back a change that dropped state asks for that state, even if the little that came since would fit.
        let is_taken_back =
            way_back.is_some() && !newest.is_same_job && newest.start.as_ref().is_some_and(|one| one.has_replaced_state);
        let mut why = "the job has changed, and its upgrade mode is Stateless".to_owned();
        if policy != StatePolicy::Stateless && !is_taken_back {
            match self.resume(newest, Some(gathered), source, None) {
                Err(errors) if errors.0.iter().all(is_incompatible) => why = first_error(errors).message,
                resumed => return resumed,
            }
        }

        let mut left = StartedFrom::new(&self.order.id, StartSource::Empty, "");
        let verdicts = self.plan(&self.planner, &newest.stored, false).map(|planned| planned.verdicts).unwrap_or_default();
        left.changes = changes::changes(&verdicts, self.secrets);
        left.dropped = all_state(&verdicts);

        // The folder stays for some time as an earlier revision. A bucket has only one.
        left.pin = self.pin(gathered, self.mirror.is_some())?;
        if let Some((found, gathered)) = &way_back {
            return self.resume(found, Some(&**gathered), StartSource::EarlierCheckpoint, Some(left));
        }

        left.message = format!("started without the state of checkpoint {}: {why}", newest.stored.version());
        self.start_empty(volumes, left, Some(&newest.stored))
    }

    /// The newest of `folders` that this very job has written, and that is still complete.
    fn find_earlier<'a>(&self, volumes: &'a dyn Volumes, folders: &[String]) -> Option<(Found, Box<dyn Gathered + 'a>)> {
        let fits = |(found, gathered): &(Found, Box<dyn Gathered + 'a>)| {
            found.is_same_job
                && (self.order.state != StatePolicy::Stateless || found.stored.shape() == self.shape)
                && gathered.check_whole().is_ok()
        };
        // An unreadable one is no way back. The start reports what it does instead.
        folders.iter().filter_map(|folder| self.open(volumes, folder).ok().flatten()).find(fits)
    }

    /// `left` describes the newer state that the job leaves behind, if it goes back.
    fn resume(
        &self,
        found: &Found,
        gathered: Option<&dyn Gathered>,
        source: StartSource,
        left: Option<StartedFrom>,
    ) -> Result<Outcome, Diagnostics> {
        gathered.map_or(Ok(()), Gathered::check_whole)?;
        let is_done = found.is_of(self.order) && found.is_same_job;

        // Other workers may have resumed by themselves, so an order never changes its rules.
        let planner = match &found.start {
            Some(start) if is_done => self.planner_of(start, &found.stored)?,
            _ => self.planner.clone(),
        };
        let planned = self.plan(&planner, &found.stored, false)?;
        self.check(&planned)?;

        let mut started = found.resumed(self.order);
        started.is_committed = is_done;
        if !is_done {
            self.describe(&mut started, &found.stored, &planned);
        }

        if let Some(left) = left {
            started.changes = left.changes;
            started.dropped = left.dropped;
            started.pin = left.pin;
        } else if let Some(gathered) = gathered.filter(|_| !is_done && (self.order.pin.is_some() || !started.dropped.is_empty()))
        {
            started.pin = self.pin(gathered, true)?;
        }

        if source == StartSource::EarlierCheckpoint {
            started.source = source;
            started.message +=
                "; it is not the job's newest checkpoint, so the input since then is read again and output repeats";
        }

        self.prepare(Chosen {
            folder: &found.folder,
            gathered,
            stored: Some(&found.stored),
            planned,
            started,
            is_new_job: false,
            has_replaced_state: source == StartSource::Checkpoint
                && found.is_same_job
                && found.start.as_ref().is_some_and(|start| start.has_replaced_state),
            discarded: None,
            fetch_savepoint: None,
        })
    }

    /// The start of a job whose directory has no checkpoint.
    fn start_first(&self, volumes: &dyn Volumes) -> Result<Outcome, Diagnostics> {
        let mut started = StartedFrom::new(&self.order.id, StartSource::Empty, "started with empty state");
        if self.was_checkpointed || self.order.expects_state && self.moved != Move::FromElsewhere {
            return Err(Diagnostic::new(Code::StateLost, "the job has had a checkpoint, but its checkpoint directory has none")
                .hint("reattach the job's volume, or restore a snapshot with spec.restoreFrom; `tiderace error TR-5003` has more")
                .into());
        }

        if self.order.expects_state {
            if self.order.state == StatePolicy::Keep {
                return Err(directory_changed().into());
            }
            started.message += ", as 'checkpoint.directory' has changed; the earlier directory still has its checkpoints";
            started.dropped = vec![ALL_OPERATORS.to_owned()];
        }

        self.start_empty(volumes, started, None)
    }

    fn start_empty(
        &self,
        volumes: &dyn Volumes,
        mut started: StartedFrom,
        replaced: Option<&StoredCheckpoint>,
    ) -> Result<Outcome, Diagnostics> {
        if !started.dropped.is_empty() && self.moves_slot_of(replaced) {
            started.advice = Some(SLOT_RESET_ADVICE.to_owned());
        }

        let mut options = RestoreOptions::default();
        options.lists_tables = true;

        let planned = self.planner.plan_restore(self.sql, self.planner.plan(self.sql), None, &options)?;
        let folder = self.new_folder(planned.plan.identity());
        let gathered = volumes.gather(&folder)?;

        // In a bucket the empty state is staged like any other, and replaces the old one with its first checkpoint.
        let stored = replaced.filter(|_| self.mirror.is_some());
        let discarded = stored.map(|stored| self.planner.plan_stored(stored, self.previous.as_ref())).transpose()?;

        self.prepare(Chosen {
            folder: &folder,
            gathered: Some(&*gathered),
            stored,
            planned,
            started,
            is_new_job: stored.is_some(),
            has_replaced_state: replaced.is_some(),
            discarded: discarded.map(|(plan, _)| plan),
            fetch_savepoint: None,
        })
    }

    /// Whether the job reads a replication slot, and the one that wrote `stored` did so too, as far as that is known.
    fn moves_slot_of(&self, stored: Option<&StoredCheckpoint>) -> bool {
        let old = || self.planner.plan_stored(stored?, self.previous.as_ref()).ok();
        let has_slot = |source: &SourceRef| source.capabilities().slot.is_some_and(ReplicationSlot::has_slot);
        self.has_slot && old().is_none_or(|(plan, _)| plan.graph.sources().any(|(_, source)| has_slot(source)))
    }

    fn new_folder(&self, identity: &str) -> String {
        match self.mirror {
            Some(_) => String::new(),
            None => hash_of(&[self.job_uid, &self.order.id, identity, &self.shape.to_string()]),
        }
    }

    fn restore(
        &self,
        volumes: &dyn Volumes,
        order: &RestoreOrder,
        own: Option<(&Found, &dyn Gathered)>,
    ) -> Result<Outcome, Diagnostics> {
        let uri = &match &order.newest_of {
            Some(job) => {
                (self.progress)(&format!("searching {}", order.uri));
                newest_snapshot::find(&order.uri, job)?
            }
            // The operator replaces this order once the snapshot is there.
            None if order.uri.is_empty() => {
                volumes.wait_for("the snapshot in spec.restoreFrom", &mut || Ok(false)).map(|()| String::new())?
            }
            None => order.uri.clone(),
        };

        let savepoint = Savepoint::open_part(&volumes.savepoint(uri)?, &|path| !is_of_tables(path), self.progress)?;
        let stored = savepoint.checkpoint();
        let (mode, effect) = match order.mode {
            v1::RestoreMode::Continue => (RestoreMode::Continue, ""),
            v1::RestoreMode::Rewind => (RestoreMode::Rewind, "; output since then is written again"),
            v1::RestoreMode::Fork => (RestoreMode::Fork, "; this is a new job"),
            other => return Err(Diagnostic::new(Code::InvalidConfig, format!("unknown restore mode {other:?}")).into()),
        };

        savepoint.check_restore(own.map(|(found, _)| &found.stored), mode).map_err(|error| {
            let message = error.message.replace(&savepoint.path().display().to_string(), uri);
            Diagnostic { message, ..error }.hint(RESTORE_HINT)
        })?;

        let planned = self.plan(&self.planner, stored, true)?;
        self.check(&planned)?;

        let message = format!("restored checkpoint {} from {uri}", stored.version());
        let mut started = StartedFrom::new(&self.order.id, StartSource::Savepoint, message);
        started.checkpoint = Some(stored.version());
        started.uri = Some(uri.clone());
        self.describe(&mut started, stored, &planned);
        started.message += effect;

        let (folder, fresh);
        let (folder, gathered) = match own {
            Some((found, gathered)) => {
                // A restore is also the way out if a volume has lost its part, and then nothing can be pinned.
                started.pin = if gathered.check_whole().is_ok() { self.pin(gathered, true)? } else { None };
                (found.folder.as_str(), gathered)
            }
            None => {
                folder = self.new_folder(planned.plan.identity());
                fresh = volumes.gather(&folder)?;
                (folder.as_str(), &*fresh)
            }
        };

        let chosen = Chosen {
            folder,
            gathered: Some(gathered),
            stored: Some(stored),
            planned,
            started,
            is_new_job: mode != RestoreMode::Continue,
            has_replaced_state: false,
            discarded: None,
            fetch_savepoint: Some(&|| volumes.fetch_savepoint_tables()),
        };

        let with_hint = |error: Diagnostic| if error.code == Code::OutputRepeats { error.hint(RESTORE_HINT) } else { error };
        self.prepare(chosen).map_err(|errors| Diagnostics(errors.0.into_iter().map(with_hint).collect()))
    }

    fn plan(&self, planner: &Planner, stored: &StoredCheckpoint, is_savepoint: bool) -> Result<RestorePlan, Diagnostics> {
        let mut options = RestoreOptions::default();
        options.previous = self.previous.clone();
        options.is_savepoint = is_savepoint;

        // Other workers may have resumed by themselves from a checkpoint of this order, with its tables.
        let start = stored.record().map(StartRecord::of).transpose()?.flatten();
        options.lists_tables = self.shape.workers == 1 || start.is_none_or(|start| start.started.order_id != self.order.id);

        planner.plan_restore(self.sql, planner.plan(self.sql), Some(stored), &options).map_err(|errors| {
            let is_unknown = |error: &Diagnostic| error.code == Code::CheckpointMismatch && stored.record().is_none();
            let hint = "apply the manifest that wrote the checkpoint, let it run until its next checkpoint, then make the change";
            Diagnostics(errors.0.into_iter().map(|error| if is_unknown(&error) { error.hint(hint) } else { error }).collect())
        })
    }

    /// Fails if the plan would lose more state than the order allows.
    fn check(&self, planned: &RestorePlan) -> Result<(), Diagnostic> {
        let mut options = RestoreOptions::default();
        options.allow_dropped_state = (self.order.state == StatePolicy::AllowDropped).then(Vec::new);
        planned.check(&options).map_err(|error| {
            error.hint("take the change back, or accept the loss with spec.upgrade.allowDroppedState; a job that doesn't fit then starts empty")
        })
    }

    /// Adds what the start does to the state of `stored`.
    fn describe(&self, started: &mut StartedFrom, stored: &StoredCheckpoint, planned: &RestorePlan) {
        let verdicts = &planned.verdicts;
        started.changes = changes::changes(verdicts, self.secrets);
        started.dropped = changes::dropped(verdicts);

        let (from, to) = (stored.shape(), self.shape);
        if (from.workers, from.cores) != (to.workers, to.cores) {
            started.message += &format!(", rescaled from {from} to {to}");
        }

        if let Some(first) = planned.changes.first() {
            started.message += &format!("; {first}");
        }

        if !self.absent.is_empty() {
            started.message += &format!(", without {}", workers_text(&self.absent));
        }

        let moved = restore::vnodes_changing_workers(stored, &planned.plan.graph, to, &self.absent);
        if let Some(moved) = moved.filter(|moved| *moved > 0) {
            started.moved_vnodes = Some(moved as u32);
            started.message += &format!(", which moves {moved} of {} vnodes to other workers", to.max_parallelism);
        }

        if !started.dropped.is_empty() {
            started.message += &format!(", without the state of `{}`", started.dropped.join("`, `"));
            started.advice = self.moves_slot_of(Some(stored)).then(|| SLOT_ADVANCE_ADVICE.to_owned());
        }
    }

    /// Pins the checkpoint that the start leaves behind, and returns the pin's name.
    fn pin(&self, gathered: &dyn Gathered, is_needed: bool) -> Result<Option<String>, Diagnostic> {
        let own_name = || {
            let name = format!("before-{}", self.order.id);
            if tiderace_crds::admin::snapshots::is_valid_name(&name) { name } else { format!("before-{}", hash_of(&[&name])) }
        };
        let name = self.order.pin.clone().unwrap_or_else(own_name);
        self.download_tables()?;

        match gathered.pin(&name) {
            Ok(is_pinned) => Ok(is_pinned.then_some(name)),
            Err(error) if is_needed || self.order.pin.is_some() => Err(error),
            Err(error) => {
                tracing::warn!(code = %error.code, "cannot pin the checkpoint that this start leaves behind: {}", error.message);
                Ok(None)
            }
        }
    }

    fn download_tables(&self) -> Result<(), Diagnostic> {
        self.mirror.map_or(Ok(()), |mirror| mirror.download_tables(self.progress))
    }

    fn prepare(&self, chosen: Chosen<'_>) -> Result<Outcome, Diagnostics> {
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

const RESTORE_HINT: &str = "to resume the job as it is, remove spec.restoreFrom; to replace its state and write the output since the \
                            snapshot again, set spec.restoreFrom.mode to Rewind, and allowStaleRows if a sink updates rows";

const SLOT_RESET_ADVICE: &str = "The job reads its tables anew, so its targets keep the rows that were deleted at the source in the \
    meantime, and those that only the old job wrote. A replication slot cannot go back, so no pin or snapshot can undo that. Delete \
    those rows, or point the sinks at empty targets with spec.upgrade.mode: Stateless. In mode LastState such a change waits instead";
const SLOT_ADVANCE_ADVICE: &str = "A replication slot cannot go back, so no pin or snapshot can restore that state. To rebuild it, \
    apply the previous SQL with its sinks pointed at empty targets, and spec.upgrade.mode: Stateless";

/// Whether the state doesn't fit the job, as opposed to a failure of a disk or a server.
fn is_incompatible(error: &Diagnostic) -> bool {
    matches!(error.code, Code::CheckpointMismatch | Code::CheckpointUnsupported)
}

/// The names of everything that had state. Never empty.
fn all_state(verdicts: &[OperatorVerdict]) -> Vec<String> {
    let had_state = verdicts.iter().filter(|one| one.verdict != Verdict::New);
    let names: Vec<String> = had_state.map(|one| one.name.clone()).collect();
    if (1..=OPERATORS_MAX).contains(&names.len()) { names } else { vec![ALL_OPERATORS.to_owned()] }
}

fn directory_changed() -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, "'checkpoint.directory' has changed, so the job would lose its state")
        .hint("take the change back; to move the state, take a snapshot and name it in spec.restoreFrom")
}
