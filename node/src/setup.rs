//! What all runs of a process have in common: the plan, the checkpoints to start from, and the Raft group.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tiderace_crds::admin::v1::{StartOrder, StartSource, StatePolicy};
use tiderace_crds::admin::{START_VARIABLE, WorkerState};
use tiderace_engine::connect::Secrets;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::{JobPlan, Planner};
use tiderace_engine::runtime::remote::{WorkingDirectory, is_remote};
use tiderace_engine::runtime::restore::{Shape, worker_volume};
use tiderace_engine::runtime::{RunOptions, ViewFeed, find_checkpoint};
use tiderace_runner::job_options;
use tiderace_runner::order::hash_of;

use crate::config::Config;
use crate::host::retry::Retry;
use crate::host::{self, Host, Planned};
use crate::job::ingest;
use crate::job::planning::{self, Demand, Given};
use crate::job::slots::Slots;
use crate::job::{checkpoints, machine, plan_check, pod_memory, secret_files};
use crate::job_file::JobFile;
use crate::peers::{Membership, StoredState};
use crate::secrets;
use crate::serving::Resources;
use crate::start::Start;
use crate::state::{Context, Located, Orders, Problems, copies, one, ordered, unordered};
use crate::transfer::{BucketFollower, Checkpoints, problem_with};
use crate::volume::folders;

/// How often a pod that is not a worker checks whether it is asked to stop.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Parses the start order of the command line.
pub(crate) fn order_of(config: &Config) -> Result<Option<StartOrder>, Diagnostic> {
    let invalid = |why: &dyn std::fmt::Display| {
        Diagnostic::new(Code::InvalidConfig, format!("cannot read the start order in {START_VARIABLE}: {why}"))
            .hint("use a worker image that is at least as new as the operator")
    };
    let Some(text) = config.start_order.as_deref().filter(|text| !text.is_empty()) else { return Ok(None) };

    let order: StartOrder = serde_json::from_str(text).map_err(|error| invalid(&error))?;
    if let Some(why) = problem_with(&order.absent, config.workers.into(), order.previous_workers as usize) {
        return Err(invalid(&why));
    }

    if order.id.is_empty() { Err(invalid(&"it has no id")) } else { Ok(Some(order)) }
}

/// The order of a job that has none, if its checkpoints can't be found by the name of a folder.
fn implied_order(start: &Start, work: &Path, directory: &Path, workers: usize) -> Option<StartOrder> {
    let had_order = || {
        let newest = folders::newest(&folders::base(work, directory, 0, 1));
        newest.is_some_and(|folder| folder.checkpoint.is_ok_and(|stored| stored.record().is_some()))
    };
    let policy = match is_remote(directory) {
        true => StatePolicy::Keep,
        false => (workers == 1 && had_order()).then_some(StatePolicy::Stateless)?,
    };
    Some(StartOrder::new(hash_of(&[&start.definition, &workers.to_string()]), policy))
}

/// What all runs of this process have in common.
pub(crate) struct Setup<'a> {
    file: &'a JobFile,
    secrets_directory: PathBuf,
    /// With the secrets of the current run.
    planner: Mutex<(Planner, Secrets)>,
    has_order: bool,
    follower: Option<BucketFollower>,
    pub plan_hash: String,
    pub options: RunOptions,
    /// Whether the checkpoints may outlive the working directory; `None` without checkpoints.
    keeps_slots: Option<bool>,
    /// Whether a run must not begin without a checkpoint.
    pub expects_checkpoint: bool,
    /// The local copy of this worker's checkpoints in a bucket.
    pub mirror: Option<WorkingDirectory>,
    pub serving: Resources,
}

impl<'a> Setup<'a> {
    /// Plans the job, finds its state and joins the Raft group. Also returns the plan for the first run. If the job `has_ended`,
    /// no state is changed.
    pub fn new(
        host: &Host,
        file: &'a JobFile,
        config: &Config,
        start: &Start,
        membership: &mut Membership,
        orders: &Orders,
        has_ended: bool,
    ) -> Result<(Self, JobPlan), Problems> {
        let secrets = read_secrets(host, &config.secrets_directory, file)?;
        let workers = membership.workers();
        let ordinal = membership.ordinal();

        if workers == 1 {
            // A job's only worker always loads its state.
            host.warm.clear();
        }

        let cores = own_cores(file, workers).map_err(one)?;
        let given = Given::new(config.connectors.clone(), secrets.clone());
        let errors = |errors| plan_check::problems_in(&errors, file);
        let span = tracing::info_span!("plan", job = file.name, epoch = config.deploy_epoch, cores).entered();

        // Only a checkpoint can allow the first version, but this plan must say where to look for one.
        let first = planning::plan_in_any_version(file, &given, workers, cores).map_err(errors)?;
        let plan_hash = match plan_check::planned_cores(file) {
            hashed if hashed == cores => plan_check::plan_hash(&first, file),
            hashed => plan_check::plan_hash(&planning::plan_in_any_version(file, &given, workers, hashed).map_err(errors)?, file),
        };
        let budget_bytes = pod_memory::budget_bytes(&first, file, machine::memory_available_bytes());
        let serving_bytes = pod_memory::serving_bytes(file, budget_bytes).map_err(one)?;
        let budget_bytes = budget_bytes - if ordinal == 0 { serving_bytes } else { 0 };
        tracing::info!(job = file.name, plan_hash, cores, workers, budget_bytes, "planned");
        drop(span);

        let has_volume = file.allows_checkpoints && orders.order.as_ref().is_some_and(|order| order.has_volume);
        let directory = checkpoints::directory(&first, workers, has_volume);
        checkpoints::check_allowed(file, directory.as_deref()).map_err(one)?;

        let copies = copies::open(file, config, membership, orders, directory.as_deref(), has_ended).map_err(one)?;
        let ingest_folder =
            ingest::folder(&config.work_directory).filter(|_| directory.is_some() && file.has_checkpoint_volume());
        ingest::check_start(&first, file.serving.is_some(), ingest_folder.as_deref()).map_err(one)?;

        let bucket = directory.clone().filter(|directory| is_remote(directory));
        let order = orders.order.clone().or_else(|| implied_order(start, &config.work_directory, directory.as_deref()?, workers));
        let shape = Shape::new(workers, workers * cores, file.max_parallelism);
        let context = Context { host, file, config, start, given, ordinal, shape, budget_bytes, copies: copies.clone() };
        let located = match &order {
            Some(order) => ordered::locate(&context, order, &orders.transfer, &first, directory.as_deref(), has_ended),
            None => unordered::locate(&context, directory.as_deref()),
        };
        host.set_waiting(None);

        let Located { planner, plan, checkpoints, mirror, follower, absent } = located?;
        orders.transfer.set_job(planner.clone(), &file.sql);
        for rule in plan.withheld_rules().iter().filter(|_| checkpoints.is_some()) {
            tracing::warn!(version = %plan.version(), withheld_rule = %rule, "resuming with the plan version of the checkpoint");
        }

        orders.transfer.set_checkpoints(match (checkpoints.as_ref().map(|own| own.directory.clone()), bucket) {
            (Some(volume), Some(url)) => Checkpoints::Bucket { url, volume },
            (Some(volume), None) => Checkpoints::Volume(volume),
            (None, _) => Checkpoints::None,
        });

        if ordinal == 0 && orders.transfer.absent().contains_key(&0) {
            orders.transfer.take_back_pins_soon();
        }

        let checkpoint_interval = checkpoints.is_some().then_some(plan.settings.checkpoint_interval);
        let kept = Planned::kept(&plan.graph);
        host.set_planned(Planned { plan_hash: plan_hash.clone(), cores, budget_bytes, kept, checkpoint_interval });

        let started = host.started_from();
        let has_run =
            checkpoints.is_some() && started.as_ref().is_some_and(|started| started.is_committed || context.was_checkpointed());
        if started.is_some() {
            host.set_retry(Retry::new(config.secrets_directory.clone(), secrets.clone(), checkpoints.is_some(), has_run));
        }

        // A revision that has had a checkpoint may still be ordered to start anew.
        let is_resumed = started.as_ref().is_some_and(|started| started.source != StartSource::Empty);
        let is_reset = started.is_some_and(|started| !started.dropped.is_empty());
        let expects_checkpoint = checkpoints.is_some() && (is_resumed || context.was_checkpointed() && !is_reset);

        if workers > 1 || !has_ended {
            let found = checkpoints.as_ref().map(|own| find_checkpoint(own, shape.cores, shape.max_parallelism));
            let found = found.transpose().map_err(one)?.flatten();
            if let Some(found) = found.as_ref().filter(|_| checkpoints.as_ref().is_some_and(|own| !own.reopens_finished)) {
                log_resume_point(found.version, found.time_us, found.finished);
            }
            let version = found.map_or(0, |found| found.version);
            let stored = StoredState { checkpoint: version, is_remote: mirror.is_some(), copies };
            membership
                .join(host, start, &config.work_directory, stored, orders.transfer.absent_workers(), absent)
                .map_err(one)?;
        }

        let options =
            RunOptions { checkpoints, pin: membership.pin, has_run, ..pod_options(&plan, file, config, cores, budget_bytes) };
        orders.transfer.set_prefetch_options(options.clone());
        if config.shares_cores {
            host.measure_throttling();
        }

        let may_outlive_job =
            |directory: PathBuf| is_remote(&directory) || file.folders.as_ref().is_none_or(|all| all.may_outlive_job(&directory));
        let setup = Self {
            file,
            secrets_directory: config.secrets_directory.clone(),
            planner: Mutex::new((planner, secrets)),
            has_order: order.is_some(),
            follower,
            plan_hash,
            options,
            keeps_slots: directory.map(may_outlive_job),
            expects_checkpoint,
            mirror,
            serving: Resources { memory_bytes: serving_bytes, ingest_folder, directory: Some(config.work_directory.clone()) },
        };
        Ok((setup, plan))
    }

    /// Catches up with what may have changed since the last run.
    pub fn refresh(&self, host: &Host) -> Result<(), Diagnostic> {
        if !self.has_order {
            return Ok(());
        }

        let now = secret_files::read_if_any(&self.secrets_directory)?.of_job(&self.file.sql);
        {
            let (planner, before) = &mut *self.planner.lock().unwrap_or_else(PoisonError::into_inner);
            if !secrets::are_equal(&now, before) {
                host.hide(now.clone());
                tracing::info!("the next run uses the changed secrets");
                *planner = planner.clone().secrets(now.clone());
                *before = now;
            }
        }

        self.follower.as_ref().zip(self.mirror.as_ref()).map_or(Ok(()), |(follower, mirror)| follower.follow_again(mirror.path()))
    }

    pub fn plan(&self) -> Result<JobPlan, Diagnostic> {
        let planner = self.planner.lock().unwrap_or_else(PoisonError::into_inner).0.clone();
        planner.plan(&self.file.sql).map_err(planning::first_error)
    }

    pub fn note_slots(&self, host: &Host, plan: &JobPlan) {
        if let Some(are_kept) = self.keeps_slots {
            host.set_slots(Slots::of(&plan.graph), are_kept);
        }
    }

    /// Opens the views and webhooks of a run to clients.
    pub fn open(&self, host: &Host, plan: &JobPlan) -> Result<Option<ViewFeed>, Diagnostic> {
        self.note_slots(host, plan);
        let first = host.group().filter(|group| group.ordinal == 0);
        host.server().zip(first).map(|(server, group)| server.start_leased_run(plan, &self.serving, group)).transpose()
    }
}

/// Serves the volume of a worker that a rescale removes, until the process is asked to stop.
pub(crate) fn donate(
    host: &Host,
    file: &JobFile,
    config: &Config,
    membership: &Membership,
    orders: &Orders,
) -> Result<(), Problems> {
    host.work_lock.hold(&config.work_directory).map_err(one)?;
    let given = Given::new(config.connectors.clone(), read_secrets(host, &config.secrets_directory, file)?);
    let plan = planning::plan_in_any_version(file, &given, 1, 1).map_err(|errors| plan_check::problems_in(&errors, file))?;
    let directory = plan.settings.checkpoint_directory.as_deref().unwrap_or(Path::new(checkpoints::DIRECTORY_DEFAULT));
    copies::open(file, config, membership, orders, Some(directory), false).map_err(one)?;

    let work = &config.work_directory;
    let ordinal = membership.ordinal();
    let workers = membership.workers();
    let say = |text: &str| host.set_waiting(Some(format!("its checkpoints: {text}")));

    let download = is_remote(directory).then(|| WorkingDirectory::of_worker(directory, work, workers, ordinal, &say));
    let download = download.transpose().map_err(one)?;
    match &download {
        Some(download) => orders.transfer.donate_download(&worker_volume(download.path(), ordinal)),
        None => orders.transfer.donate(&folders::base(work, directory, ordinal, workers)),
    }

    host.set_waiting(None);
    tracing::info!(job = file.name, "this pod is no longer a worker; serving its checkpoints to the others");
    stay_idle(host);
    Ok(())
}

/// Waits for the rescale that makes this pod a worker.
pub(crate) fn be_spare(host: &Host, file: &JobFile, config: &Config, orders: &Orders) -> Result<(), Problems> {
    let given = Given::new(config.connectors.clone(), read_secrets(host, &config.secrets_directory, file)?);
    let plan = planning::plan_in_any_version(file, &given, 1, 1).map_err(|errors| plan_check::problems_in(&errors, file))?;
    let budget_bytes = pod_memory::budget_bytes(&plan, file, machine::memory_available_bytes());
    orders.transfer.set_prefetch_options(pod_options(&plan, file, config, 1, budget_bytes));
    tracing::info!(job = file.name, "this pod is not a worker yet; waiting for the job to be rescaled");
    stay_idle(host);
    Ok(())
}

/// The options of a job without checkpoints.
fn pod_options(plan: &JobPlan, file: &JobFile, config: &Config, cores: usize, memory_bytes: usize) -> RunOptions {
    crate::job::machine::fit_pages_to(&plan.graph);
    let mut options = job_options(plan, &file.name, cores, file.max_parallelism);
    if config.shares_cores {
        options.tuning.spin = Some(Duration::ZERO);
    }

    let state_directory = options.state_directory.as_ref().map(|directory| config.work_directory.join(directory));
    RunOptions { memory_bytes, state_directory, ..options }
}

/// Keeps a pod that is not a worker ready, until the process is asked to stop.
fn stay_idle(host: &Host) {
    host.set_donor();
    host.warm.clear();
    host.warm.clear_prefetched();
    host.set_idle();
    while !host.is_asked_to_stop() && host.threads.pause(IDLE_POLL_INTERVAL) {
        host.set_idle();
    }
    host.end(WorkerState::Stopped, |_| {});
}

fn read_secrets(host: &Host, directory: &Path, file: &JobFile) -> Result<Secrets, Problems> {
    let secrets = secret_files::read_if_any(directory).map_err(one)?.of_job(&file.sql);
    host.hide(secrets.clone());
    Ok(secrets)
}

/// The cores of this worker.
fn own_cores(file: &JobFile, workers: usize) -> Result<usize, Diagnostic> {
    let available = machine::cores_available();
    if workers > 1 {
        return Demand::of_each_worker(file, available);
    }

    if file.replicas > 1 {
        tracing::warn!("the manifest requests {} replicas, but without --workers this process runs the whole job", file.replicas);
    }

    let demand = Demand::decide(file, None, available)?;
    if let Some(note) = &demand.note {
        tracing::warn!("{note}");
    }

    Ok(demand.cores)
}

fn log_resume_point(checkpoint: u64, time_us: i64, is_finished: bool) {
    if is_finished {
        tracing::info!(
            checkpoint,
            "the job has already finished: nothing to do (set another 'checkpoint.directory' to run it again)"
        );
    } else {
        let age_seconds = (host::now_ms() - time_us / 1000).max(0) / 1000;
        tracing::info!(checkpoint, age_seconds, "resuming from a checkpoint");
    }
}
