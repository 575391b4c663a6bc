//! One worker's part in a start order. Worker 0 decides for all; once the order has a checkpoint, each worker
//! resumes by itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tiderace_crds::admin::v1::{StartOrder, StartSource, StartedFrom, StatePolicy};
use tiderace_engine::connect::ReplicationSlot;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{Edition, JobPlan, PlanVersion, Planner, PreviousJob};
use tiderace_engine::runtime::remote::{Say, WorkingDirectory, is_remote};
use tiderace_engine::runtime::restore::{Scratch, StoredCheckpoint, worker_volume};
use tiderace_runner::checkpoint_options;
use tiderace_runner::group::Absent;
use tiderace_runner::order::changes::ALL_OPERATORS;
use tiderace_runner::order::{Found, Move, Outcome, StartRecord, Starting, hash_of};

use super::absent;
use super::empty_start::check_checkpoint_of_run;
use super::{Context, Located, Problems, one};
use crate::host::Started;
use crate::job::state_diff::Previous;
use crate::job::{checkpoints, planning};
use crate::transfer::{BucketFollower, Decision, Hosts, Lead, Rewriter, Store, Transfer};
use crate::volume::folders;

/// Where state that is being rescaled spills to if the job has no state directory, relative to the working directory.
const STAGING_DIRECTORY: &str = ".staging";

/// Where a worker's checkpoints are.
pub(super) enum Place {
    /// In one of the folders below this directory.
    Folders(PathBuf),
    Bucket {
        mirror: WorkingDirectory,
        volume: PathBuf,
    },
}

/// An order, for one worker of a job that has checkpoints.
#[derive(Clone, Copy)]
pub(super) struct Ordered<'a> {
    pub order: &'a StartOrder,
    pub transfer: &'a Arc<Transfer>,
    /// The job's plan by whichever version accepts it.
    pub first: &'a JobPlan,
    /// Its checkpoint directory.
    pub directory: &'a Path,
    pub has_ended: bool,
}

/// `first` is the job's plan by whichever version accepts it, and `directory` its checkpoint directory, if it has one.
pub(crate) fn locate(
    job: &Context<'_>,
    order: &StartOrder,
    transfer: &Arc<Transfer>,
    first: &JobPlan,
    directory: Option<&Path>,
    has_ended: bool,
) -> Result<Located, Problems> {
    let Some(directory) = directory else { return without_checkpoints(job, order) };
    let ordered = &Ordered { order, transfer, first, directory, has_ended };
    let place = ordered.open(job)?;

    let own = ordered.own_checkpoint(job, &place)?;
    let mut hosted = absent::hosted(job, ordered);
    if let Some(own) = &own {
        // From then on, absent workers are taken over like any that are lost.
        absent::announce(job, ordered, &std::mem::take(&mut hosted), &own.as_outcome(order), &place.volume(&own.folder))?;
    }

    let ((outcome, follower), buckets) = absent::start_with(job, ordered, &hosted, || ordered.prepare(job, &place, own))?;
    let (planner, plan) = ordered.plan(job, &place, &outcome)?;
    let checkpoints = checkpoint_options(&plan, place.volume(&outcome.folder), outcome.reopens_finished);
    let mirror = match place {
        Place::Folders(_) => None,
        Place::Bucket { mirror, .. } => Some(mirror),
    };
    let from = outcome.started;
    let plan_version = plan.version().number();
    job.host.set_started(Started { from, plan_version, format: outcome.format, is_shared: mirror.is_some() });

    let absent = Absent::new(&outcome.idle_workers, buckets);
    Ok(Located { planner, plan, checkpoints: Some(checkpoints), mirror, follower, absent })
}

impl Place {
    fn volume(&self, folder: &str) -> PathBuf {
        match self {
            Self::Folders(base) => base.join(folder),
            Self::Bucket { volume, .. } => volume.clone(),
        }
    }
}

impl Ordered<'_> {
    /// Offers the worker's checkpoints to the others.
    pub(super) fn open(&self, job: &Context<'_>) -> Result<Place, Problems> {
        let Self { order, transfer, directory, .. } = self;
        let work = &job.config.work_directory;
        let workers = job.shape.workers;
        if is_remote(directory) {
            let say = |text: &str| job.host.set_waiting(Some(format!("its checkpoints: {text}")));
            let mirror = WorkingDirectory::of_worker(directory, work, workers, job.ordinal, &say).map_err(one)?;
            let volume = if workers == 1 { mirror.path().to_owned() } else { worker_volume(mirror.path(), job.ordinal) };
            transfer.donate_download(&volume);
            return Ok(Place::Bucket { mirror, volume });
        }

        let base = folders::base(work, directory, job.ordinal, workers);
        if job.ordinal == 0 && order.restore.is_none() && folders::newest(&base).is_none() {
            check_checkpoint_of_run(&work.join(directory), order.state == StatePolicy::Keep).map_err(one)?;
        }

        job.take_over_checkpoints(&base).map_err(one)?;
        transfer.donate(&base);
        Ok(Place::Folders(base))
    }

    /// The newest checkpoint in `place`, if the order has written it on as many workers as there are now.
    pub(super) fn own_checkpoint(&self, job: &Context<'_>, place: &Place) -> Result<Option<Found>, Problems> {
        let (folder, stored) = match place {
            Place::Bucket { volume, .. } => (String::new(), StoredCheckpoint::open(volume).map_err(one)?),
            Place::Folders(base) => match folders::newest(base) {
                Some(folder) => (folder.name, Some(folder.checkpoint.map_err(one)?)),
                None => return Ok(None),
            },
        };

        let Some(stored) = stored.filter(|stored| stored.shape().workers == job.shape.workers) else { return Ok(None) };
        let start = stored.record().map(StartRecord::of).transpose().map_err(one)?.flatten();
        if start.is_none_or(|start| start.started.order_id != self.order.id) {
            return Ok(None);
        }

        let found = starting(job, self, place, &|_| {}, &|| false).examine(&folder, stored).map_err(one)?;
        Ok(Some(found).filter(|found| found.is_same_job))
    }

    /// Gives `place` what the worker needs to start. Also returns what must repeat that before each run.
    pub(super) fn prepare(
        &self,
        job: &Context<'_>,
        place: &Place,
        own: Option<Found>,
    ) -> Result<(Outcome, Option<BucketFollower>), Problems> {
        let progress = |step: &str| self.transfer.set_waiting(Some(format!("its state: {step}")));
        let is_cancelled = || job.host.is_asked_to_stop();
        let starting = || starting(job, self, place, &progress, &is_cancelled);
        let follows_again = matches!(place, Place::Bucket { .. }) && job.ordinal > 0 && own.is_none();
        let scratch = scratch(job, self.first, &self.transfer.absent_workers());
        let rewriter = Rewriter { planner: job.planner(), sql: job.file.sql.clone(), scratch };

        let outcome = match own {
            Some(own) if job.shape.workers == 1 && !self.has_ended => {
                starting().restart(&own).map_err(|errors| job.problems(errors))?
            }
            Some(own) if own.stored.shape() == job.shape || self.has_ended => {
                let outcome = own.as_outcome(self.order);
                self.transfer.resume(decision(&outcome)?, &place.volume(&outcome.folder));
                outcome
            }
            _ => agree(job, self, place, &rewriter, &|lead| starting().decide(lead))?,
        };

        self.transfer.set_waiting(None);
        let staging = job.config.work_directory.join(STAGING_DIRECTORY);
        if let Err(error) = staging.exists().then(|| std::fs::remove_dir_all(&staging)).transpose() {
            tracing::warn!(%error, "cannot remove {}", staging.display());
        }

        Ok((outcome, follows_again.then(|| BucketFollower { transfer: self.transfer.clone(), rewriter })))
    }

    /// Plans the job as the start has, and makes its folder the job's.
    pub(super) fn plan(&self, job: &Context<'_>, place: &Place, outcome: &Outcome) -> Result<(Planner, JobPlan), Problems> {
        let planner = outcome.planner(&job.planner()).map_err(one)?;
        let plan = planner.plan(&job.file.sql).map_err(|errors| job.problems(errors))?;
        if let Place::Folders(base) = place {
            folders::adopt(base, &outcome.folder, &released_definitions(job, &plan), job.shape).map_err(one)?;
        }
        Ok((planner, plan))
    }
}

fn without_checkpoints(job: &Context<'_>, order: &StartOrder) -> Result<Located, Problems> {
    let hint = "set spec.storage or 'checkpoint.directory'; `kubectl tiderace check` says if the job cannot have checkpoints";
    if order.restore.is_some() {
        return Err(one(Diagnostic::new(Code::CheckpointUnsupported, "a job without checkpoints cannot be restored").hint(hint)));
    }

    if order.expects_state && order.state == StatePolicy::Keep {
        let message = "the changed job has no checkpoints, so it would lose its state";
        return Err(one(Diagnostic::new(Code::CheckpointMismatch, message).hint(hint)));
    }

    let planner = job.planner();
    let plan = planner.plan(&job.file.sql).map_err(|errors| job.problems(errors))?;
    tiderace_runner::check_needs_no_restore(&plan).map_err(one)?;

    let mut from = StartedFrom::new(&order.id, StartSource::Empty, "started with empty state, as the job has no checkpoints");
    from.dropped.extend(order.expects_state.then(|| ALL_OPERATORS.to_owned()));

    // There is nothing to wait for.
    from.is_committed = true;
    job.host.set_started(Started { from, plan_version: plan.version().number(), format: None, is_shared: false });
    Ok(Located { planner, plan, checkpoints: None, mirror: None, follower: None, absent: Absent::default() })
}

fn starting<'a>(
    job: &'a Context<'_>,
    &Ordered { order, transfer, first, directory, .. }: &Ordered<'a>,
    place: &'a Place,
    progress: Say<'a>,
    is_cancelled: &'a (dyn Fn() -> bool + Sync),
) -> Starting<'a> {
    // Only a checkpoint that doesn't record its SQL needs it, and its start then says so.
    let previous = Previous::read(&job.config.previous_directory, None).unwrap_or_else(|errors| {
        tracing::warn!("cannot read the job's previous revision: {}", planning::first_error(errors).message);
        None
    });
    let previous = previous.map(|previous| (previous.given(&job.given), previous.file));
    let moved = previous.as_ref().and_then(|(given, file)| {
        let plan = planning::plan_in_any_version(file, given, 1, 1).ok()?;
        Some(match checkpoints::directory(&plan, file.replicas, order.has_volume && file.allows_checkpoints) {
            Some(before) if !checkpoints::is_same_directory(&before, directory) => Move::FromElsewhere,
            Some(_) if checkpoints::directory(&plan, file.replicas, false).is_none() => Move::ByDefault,
            Some(_) => Move::None,
            None => Move::FromNowhere,
        })
    });

    Starting {
        job_uid: job.host.uid().unwrap_or_default(),
        progress,
        is_cancelled,
        order,
        sql: &job.file.sql,
        secrets: &job.given.secrets,
        planner: job.planner(),
        shape: job.shape,
        absent: transfer.absent_workers().into_keys().collect(),
        pods: transfer.pods(),
        scratch: scratch(job, first, &transfer.absent_workers()),
        previous: previous.map(|(given, file)| PreviousJob::new(planning::planner(&file, &given, 1), file.sql)),
        moved: moved.unwrap_or(Move::None),
        was_checkpointed: job.was_checkpointed(),
        has_slot: first.graph.sources().any(|(_, source)| source.capabilities().slot.is_some_and(ReplicationSlot::has_slot)),
        mirror: match place {
            Place::Folders(_) => None,
            Place::Bucket { mirror, .. } => Some(mirror),
        },
        shared_directory: (is_remote(directory) || !checkpoints::is_private(directory)).then(|| directory.display().to_string()),
        checkpoint_interval: first.settings.checkpoint_interval,
        rank_min: 0,
        restores: Vec::new(),
    }
}

/// The workers in a pod share its memory.
fn scratch(job: &Context<'_>, first: &JobPlan, absent: &Hosts) -> Scratch {
    let pod = absent.get(&job.ordinal).unwrap_or(&job.ordinal);
    let memory_bytes = job.budget_bytes / (1 + absent.values().filter(|host| *host == pod).count());
    let directory = first.settings.state_directory.as_deref().unwrap_or(Path::new(STAGING_DIRECTORY));
    Scratch::new(memory_bytes, Some(job.config.work_directory.join(directory)))
}

/// Has worker 0 `decide` on the start, and installs this worker's part.
fn agree(
    job: &Context<'_>,
    Ordered { order, transfer, .. }: &Ordered<'_>,
    place: &Place,
    rewriter: &Rewriter,
    decide: &dyn Fn(&Lead<'_>) -> Result<Outcome, Diagnostics>,
) -> Result<Outcome, Problems> {
    let decide = |lead: &Lead<'_>| decision(&decide(lead).map_err(|errors| job.problems(errors))?);
    let start_id = start_id(job, order);
    let store = match place {
        Place::Folders(base) => Store::Volumes { base, start_id: &start_id },
        Place::Bucket { mirror, .. } => Store::Bucket { root: mirror.path() },
    };

    let agreed = transfer.agree(store, rewriter, &decide)?;
    serde_json::from_value(agreed.note).map_err(|error| {
        one(Diagnostic::new(Code::PeerMismatch, format!("cannot read how worker 0 has prepared the start: {error}"))
            .hint("start all workers with the same image"))
    })
}

/// The same on all workers of a deploy epoch.
fn start_id(job: &Context<'_>, order: &StartOrder) -> String {
    let uid = job.start.uid.as_deref().unwrap_or_default();
    // Not the manifest's text: a pod that has followed a rescale has that of another size.
    let epoch = job.start.epoch.to_string();
    let settings = format!("{:?}", job.file.config);
    hash_of(&[uid, &epoch, &order.id, &job.file.sql, &settings, &job.shape.to_string()])
}

pub(super) fn decision(outcome: &Outcome) -> Result<Decision, Problems> {
    let note = serde_json::to_value(outcome).map_err(|error| one(Diagnostic::internal(error)))?;
    Ok(Decision::new(outcome.folder.clone(), outcome.started.moved_vnodes, note))
}

/// The texts under which workers without a start order, of this and of earlier releases, look for the job's checkpoints.
fn released_definitions(job: &Context<'_>, plan: &JobPlan) -> Vec<String> {
    let of_edition = |edition| job.planner().edition(edition).version(PlanVersion::FIRST).plan(&job.file.sql).ok();
    let earlier = [Edition::First, Edition::Second].into_iter().filter_map(of_edition).map(|plan| plan.definition().to_owned());
    let own = if job.shape.workers > 1 { plan.identity() } else { plan.definition() };
    earlier.chain([own.to_owned()]).collect()
}
