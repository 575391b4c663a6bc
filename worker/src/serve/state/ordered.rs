//! One worker's part in a start order. Worker 0 decides for all; once the order has a checkpoint, each worker
//! resumes by itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tiderace_crds::admin::v1::{StartOrder, StartSource, StartedFrom, StatePolicy};
use tiderace_engine::connect::ReplicationSlot;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::{Edition, JobPlan, PlanVersion, PreviousJob};
use tiderace_engine::runtime::remote::{Say, WorkingDirectory, is_remote};
use tiderace_engine::runtime::restore::{Scratch, StoredCheckpoint, worker_volume};
use tiderace_runner::checkpoint_options;
use tiderace_runner::order::changes::ALL_OPERATORS;
use tiderace_runner::order::{Found, Move, Outcome, StartRecord, Starting, hash_of};

use super::empty_start::check_checkpoint_of_run;
use super::folders;
use crate::job::state_diff::Previous;
use crate::job::{checkpoints, planning};
use crate::serve::host::Started;
use crate::serve::setup::{Context, Located, Problems, one};
use crate::transfer::{Decision, Lead, Transfer};

/// Where state that is being rescaled spills to if the job has no state directory, relative to the working directory.
const STAGING_DIRECTORY: &str = ".staging";

/// Where this worker's checkpoints are.
enum Place {
    /// In one of the folders below this directory.
    Folders(PathBuf),
    Bucket {
        mirror: WorkingDirectory,
        volume: PathBuf,
    },
}

/// `first` is the job's plan by whichever version accepts it, and `directory` its checkpoint directory, if it has one.
pub(in crate::serve) fn locate(
    job: &Context<'_>,
    order: &StartOrder,
    transfer: &Arc<Transfer>,
    first: &JobPlan,
    directory: Option<&Path>,
    has_ended: bool,
) -> Result<Located, Problems> {
    let Some(directory) = directory else { return without_checkpoints(job, order) };
    let (work, workers) = (&job.arguments.work_directory, job.shape.workers);
    let place = if is_remote(directory) {
        let say = |text: &str| job.host.set_waiting(Some(format!("its checkpoints: {text}")));
        let mirror = WorkingDirectory::of_worker(directory, work, workers, job.ordinal, &say).map_err(one)?;
        let volume = if workers == 1 { mirror.path().to_owned() } else { worker_volume(mirror.path(), job.ordinal) };
        transfer.donate_download(&volume);
        Place::Bucket { mirror, volume }
    } else {
        let base = folders::base(work, directory, job.ordinal, workers);
        if job.ordinal == 0 && order.restore.is_none() && folders::newest(&base).is_none() {
            check_checkpoint_of_run(&work.join(directory), order.state == StatePolicy::Keep).map_err(one)?;
        }
        job.take_over_checkpoints(&base).map_err(one)?;
        transfer.donate(&base);
        Place::Folders(base)
    };
    let progress = |step: &str| job.host.set_waiting(Some(format!("its state: {step}")));
    let is_cancelled = || job.host.is_asked_to_stop();
    let starting = starting(job, order, first, directory, &place, &progress, &is_cancelled);
    let own = own_checkpoint(&starting, &place).map_err(one)?;
    let is_prepared_alone = own.is_some() || workers == 1;
    let outcome = match own {
        Some(own) if workers == 1 && !has_ended => starting.restart(&own).map_err(|errors| job.problems(errors))?,
        Some(own) if own.stored.shape() == job.shape || has_ended => {
            let outcome = own.as_outcome(order);
            if job.ordinal == 0 {
                transfer.announce(decision(&outcome)?);
            }
            outcome
        }
        _ => agree(job, &starting, transfer, &place)?,
    };
    let staging = work.join(STAGING_DIRECTORY);
    if let Err(error) = staging.exists().then(|| std::fs::remove_dir_all(&staging)).transpose() {
        tracing::warn!(%error, "cannot remove {}", staging.display());
    }

    let planner = outcome.planner(&starting.planner).map_err(one)?;
    let plan = planner.plan(&job.file.sql).map_err(|errors| job.problems(errors))?;
    drop(starting);
    let (volume, mirror) = match place {
        Place::Folders(base) => {
            folders::adopt(&base, &outcome.folder, &released_definitions(job, &plan), job.shape).map_err(one)?;
            (base.join(&outcome.folder), None)
        }
        Place::Bucket { mirror, volume } => (volume, Some(mirror)),
    };
    let checkpoints = checkpoint_options(&plan, volume, outcome.reopens_finished);
    let (from, plan_version) = (outcome.started, plan.version().number());
    job.host.set_started(Started { from, plan_version, format: outcome.format, is_shared: mirror.is_some() });
    let repeat = (mirror.is_some() && job.ordinal > 0 && !is_prepared_alone).then(|| transfer.clone());
    Ok(Located { planner, plan, checkpoints: Some(checkpoints), mirror, repeat })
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
    let mut from = StartedFrom::new(&order.id, StartSource::Empty, "started with empty state, as the job has no checkpoints");
    from.dropped.extend(order.expects_state.then(|| ALL_OPERATORS.to_owned()));
    // There is nothing to wait for.
    from.is_committed = true;
    job.host.set_started(Started { from, plan_version: plan.version().number(), format: None, is_shared: false });
    Ok(Located { planner, plan, checkpoints: None, mirror: None, repeat: None })
}

fn starting<'a>(
    job: &'a Context<'_>,
    order: &'a StartOrder,
    first: &JobPlan,
    directory: &Path,
    place: &'a Place,
    progress: Say<'a>,
    is_cancelled: &'a (dyn Fn() -> bool + Sync),
) -> Starting<'a> {
    // Only a checkpoint that doesn't record its SQL needs it, and its start then says so.
    let previous = Previous::read(&job.arguments.previous_directory, None).unwrap_or_else(|errors| {
        tracing::warn!("cannot read the job's previous revision: {}", planning::first_error(errors).message);
        None
    });
    let previous = previous.map(|previous| (previous.given(&job.given.secrets), previous.file));
    let moved = previous.as_ref().and_then(|(given, file)| {
        let plan = planning::plan_in_any_version(file, given, 1, 1).ok()?;
        Some(match checkpoints::directory(&plan, file.replicas, order.has_volume && file.allows_checkpoints) {
            Some(before) if !checkpoints::is_same_directory(&before, directory) => Move::FromElsewhere,
            Some(_) if checkpoints::directory(&plan, file.replicas, false).is_none() => Move::ByDefault,
            Some(_) => Move::None,
            None => Move::FromNowhere,
        })
    });
    let spill_directory = first.settings.state_directory.as_deref().unwrap_or(Path::new(STAGING_DIRECTORY));
    Starting {
        job_uid: job.host.uid().unwrap_or_default(),
        progress,
        is_cancelled,
        order,
        sql: &job.file.sql,
        secrets: &job.given.secrets,
        planner: job.planner(),
        shape: job.shape,
        scratch: Scratch::new(job.budget_bytes, Some(job.arguments.work_directory.join(spill_directory))),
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

/// The newest checkpoint on this volume, if the order has written it on as many workers as there are now.
fn own_checkpoint(starting: &Starting<'_>, place: &Place) -> Result<Option<Found>, Diagnostic> {
    let (folder, stored) = match place {
        Place::Bucket { volume, .. } => (String::new(), StoredCheckpoint::open(volume)?),
        Place::Folders(base) => match folders::newest(base) {
            Some(folder) => (folder.name, Some(folder.checkpoint?)),
            None => return Ok(None),
        },
    };
    let Some(stored) = stored.filter(|stored| stored.shape().workers == starting.shape.workers) else { return Ok(None) };
    let start = stored.record().map(StartRecord::of).transpose()?.flatten();
    if start.is_none_or(|start| start.started.order_id != starting.order.id) {
        return Ok(None);
    }
    Ok(Some(starting.examine(&folder, stored)?).filter(|found| found.is_same_job))
}

/// Has worker 0 prepare the start, and installs this worker's part.
fn agree(job: &Context<'_>, starting: &Starting<'_>, transfer: &Transfer, place: &Place) -> Result<Outcome, Problems> {
    let decide = |lead: &Lead<'_>| decision(&starting.decide(lead).map_err(|errors| job.problems(errors))?);
    let agreed = match place {
        Place::Bucket { mirror, .. } => transfer.agree_in_bucket(mirror.path(), decide)?,
        Place::Folders(base) => {
            let (start, shape) = (job.start, job.shape);
            let uid = start.uid.as_deref().unwrap_or_default();
            // Not the manifest's text: a pod that has followed a rescale has that of another size.
            let (epoch, config) = (start.epoch.to_string(), format!("{:?}", job.file.config));
            let id = hash_of(&[uid, &epoch, &starting.order.id, &job.file.sql, &config, &shape.to_string()]);
            transfer.agree(base, &id, decide)?
        }
    };
    serde_json::from_value(agreed.note).map_err(|error| {
        one(Diagnostic::new(Code::PeerMismatch, format!("cannot read how worker 0 has prepared the start: {error}"))
            .hint("start all workers with the same image"))
    })
}

fn decision(outcome: &Outcome) -> Result<Decision, Problems> {
    let note = serde_json::to_value(outcome).map_err(|error| one(Diagnostic::internal(error)))?;
    Ok(Decision { folder: outcome.folder.clone(), moving_vnodes: outcome.started.moved_vnodes, note })
}

/// The texts under which workers without a start order, of this and of earlier releases, look for the job's checkpoints.
fn released_definitions(job: &Context<'_>, plan: &JobPlan) -> Vec<String> {
    let of_edition = |edition| job.planner().edition(edition).version(PlanVersion::FIRST).plan(&job.file.sql).ok();
    let earlier = [Edition::First, Edition::Second].into_iter().filter_map(of_edition).map(|plan| plan.definition().to_owned());
    let own = if job.shape.workers > 1 { plan.identity() } else { plan.definition() };
    earlier.chain([own.to_owned()]).collect()
}
