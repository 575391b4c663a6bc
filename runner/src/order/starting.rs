//! Carries out a start order on worker 0: reads what the volumes have, and starts from the source that [`Choice`] picks.

use std::cell::OnceCell;
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Diagnostics};
use tiderace_connect::connect::{ReplicationSlot, Secrets, SourceRef};
use tiderace_crds::admin::v1::{self, RestoreOrder, StartOrder, StartSource, StartedFrom, StatePolicy};
use tiderace_planner::plan::{OperatorVerdict, Planner, PreviousJob, RestoreOptions, RestorePlan, Verdict};
use tiderace_runtime::runtime::remote::{Say, WorkingDirectory};
use tiderace_runtime::runtime::restore::{self, Scratch, Shape, StoredCheckpoint};
use tiderace_runtime::runtime::savepoint::{RestoreMode, Savepoint, is_of_tables};

use super::changes::{self, ALL_OPERATORS, OPERATORS_MAX};
use super::prepare::Chosen;
use super::{Found, Gathered, Outcome, StartRecord, Volumes, hash_of, newest_snapshot, rank};
use crate::choice::{Choice, EmptyStart, Move, Origin, Policy, Source};
use crate::workers_text;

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

/// A checkpoint, and the folder of all workers that has it.
type Candidate<'a> = (&'a Found, &'a dyn Gathered);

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

    /// `folders` has the other folders, the newest first.
    fn choose(&self, volumes: &dyn Volumes, newest: Option<Candidate<'_>>, folders: &[String]) -> Result<Outcome, Diagnostics> {
        let origin = newest.map(|(found, _)| self.origin_of(found)).unwrap_or_default();
        let is_applied = |restore: &RestoreOrder| origin.is_same_order || restore.ids().any(|id| self.restores.contains(id));
        let earlier = OnceCell::new();
        let find_earlier = || {
            let (found, gathered) = earlier.get_or_init(|| self.find_earlier(volumes, folders)).as_ref()?;
            Some((found, &**gathered))
        };

        let choice = Choice {
            policy: match self.order.state {
                StatePolicy::Keep => Policy::Keep,
                StatePolicy::KeepOrEmpty => Policy::KeepOrEmpty,
                StatePolicy::Stateless => Policy::Stateless,
                _ => Policy::AllowDropped,
            },
            savepoint: self.order.restore.as_ref().filter(|restore| !is_applied(restore)),
            newest,
            origin,
            earlier: &find_earlier,
            moved: self.moved,
            expects_state: self.order.expects_state,
            was_checkpointed: self.was_checkpointed,
            has_slot: self.has_slot,
        };
        choice.start(|source| self.start_from(volumes, source))
    }

    fn origin_of(&self, found: &Found) -> Origin {
        Origin {
            is_same_job: found.is_same_job,
            is_same_shape: found.stored.shape() == self.shape,
            is_same_order: found.is_of(self.order),
            had_order: found.start.is_some(),
            has_replaced_state: found.start.as_ref().is_some_and(|start| start.has_replaced_state),
        }
    }

    fn start_from(&self, volumes: &dyn Volumes, source: Source<&RestoreOrder, Candidate<'_>>) -> Result<Outcome, Diagnostics> {
        match source {
            Source::Savepoint { savepoint, replaced } => self.restore(volumes, savepoint, replaced),
            Source::Newest { checkpoint: (found, gathered), is_outdated } => {
                let source = if is_outdated { StartSource::EarlierCheckpoint } else { StartSource::Checkpoint };
                self.resume(found, Some(gathered), source, None)
            }
            Source::Earlier { checkpoint: (found, gathered), left } => {
                self.resume(found, Some(gathered), StartSource::EarlierCheckpoint, Some(self.leave(left)?))
            }
            Source::Empty(reason) => {
                let (started, replaced) = self.describe_empty(reason)?;
                self.start_empty(volumes, started, replaced)
            }
        }
    }

    fn open<'a>(&self, volumes: &'a dyn Volumes, folder: &str) -> Result<Option<(Found, Box<dyn Gathered + 'a>)>, Diagnostic> {
        let gathered = volumes.gather(folder)?;
        let Some(stored) = StoredCheckpoint::open(gathered.directory())? else { return Ok(None) };
        Ok(Some((self.examine(folder, stored)?, gathered)))
    }

    /// Pins a checkpoint that the job leaves behind, and describes what it loses.
    fn leave(&self, (found, gathered): Candidate<'_>) -> Result<StartedFrom, Diagnostic> {
        let mut left = StartedFrom::new(&self.order.id, StartSource::Empty, "");
        let verdicts = self.plan(&self.planner, &found.stored, false).map(|planned| planned.verdicts).unwrap_or_default();
        left.changes = changes::changes(&verdicts, self.secrets);
        left.dropped = all_state(&verdicts);

        // The folder stays for some time as an earlier revision. A bucket has only one.
        left.pin = self.pin(gathered, self.mirror.is_some())?;
        Ok(left)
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

    /// Also pins and returns the checkpoint that the start replaces.
    fn describe_empty<'c>(
        &self,
        reason: EmptyStart<Candidate<'c>>,
    ) -> Result<(StartedFrom, Option<&'c StoredCheckpoint>), Diagnostic> {
        let mut started = StartedFrom::new(&self.order.id, StartSource::Empty, "started with empty state");
        match reason {
            EmptyStart::First => Ok((started, None)),
            EmptyStart::Moved => {
                started.message += ", as 'checkpoint.directory' has changed; the earlier directory still has its checkpoints";
                started.dropped = vec![ALL_OPERATORS.to_owned()];
                Ok((started, None))
            }
            EmptyStart::Outdated((found, gathered)) => {
                started.message += ", as the checkpoint in its directory is not of the revision that ran last";
                started.pin = self.pin(gathered, self.mirror.is_some())?;
                started.dropped = vec![ALL_OPERATORS.to_owned()];
                Ok((started, Some(&found.stored)))
            }
            EmptyStart::Unfit((found, gathered), why) => {
                let mut started = self.leave((found, gathered))?;
                started.message = format!("started without the state of checkpoint {}: {why}", found.stored.version());
                Ok((started, Some(&found.stored)))
            }
        }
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

    fn restore(&self, volumes: &dyn Volumes, order: &RestoreOrder, own: Option<Candidate<'_>>) -> Result<Outcome, Diagnostics> {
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
}

const RESTORE_HINT: &str = "to resume the job as it is, remove spec.restoreFrom; to replace its state and write the output since the \
                            snapshot again, set spec.restoreFrom.mode to Rewind, and allowStaleRows if a sink updates rows";

const SLOT_RESET_ADVICE: &str = "The job reads its tables anew, so its targets keep the rows that were deleted at the source in the \
    meantime, and those that only the old job wrote. A replication slot cannot go back, so no pin or snapshot can undo that. Delete \
    those rows, or point the sinks at empty targets with spec.upgrade.mode: Stateless. In mode LastState such a change waits instead";
const SLOT_ADVANCE_ADVICE: &str = "A replication slot cannot go back, so no pin or snapshot can restore that state. To rebuild it, \
    apply the previous SQL with its sinks pointed at empty targets, and spec.upgrade.mode: Stateless";

/// The names of everything that had state. Never empty.
fn all_state(verdicts: &[OperatorVerdict]) -> Vec<String> {
    let had_state = verdicts.iter().filter(|one| one.verdict != Verdict::New);
    let names: Vec<String> = had_state.map(|one| one.name.clone()).collect();
    if (1..=OPERATORS_MAX).contains(&names.len()) { names } else { vec![ALL_OPERATORS.to_owned()] }
}
