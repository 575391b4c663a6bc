//! The programs of a simulated job: hosts of the runner, like `tiderace run` and `tiderace serve`.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_cluster::{Config, Peers};
use tiderace_connect::connect::{Connector, Connectors};
use tiderace_planner::plan::{JobPlan, Planner, Verdict};
use tiderace_runner::copies::{self, Copies, Place, recover_all};
use tiderace_runner::group::{self, Failover, Group, Member, OutputFolders, Pem};
use tiderace_runner::{
    Events, Restore, Run, RunEnd, Runner, StatePolicy, Stop, StopSignal, checkpoint_options, first_error, job_options,
};
use tiderace_runtime::runtime::remote::{WorkingDirectory, is_remote};
use tiderace_runtime::runtime::restore::{self, StoredCheckpoint, Target, worker_volume};
use tiderace_runtime::runtime::savepoint::{RestoreMode, Savepoint, SavepointDestination, SavepointSource};
use tiderace_runtime::runtime::{RunOptions, find_checkpoint};

use crate::machine::scheduler::{self, Event};
use crate::models::{sinks, source};
use crate::pods::{self, Delivery};
use crate::script::WORKERS_MAX;
use crate::trace;

pub const JOB: &str = "simulated";
/// The least memory that a core with a state directory may have.
const SPILLING_CORE_BYTES: usize = 4 << 20;
const LINK_TIMEOUT: Duration = Duration::from_secs(2);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How many checkpoints were completed, in all runs.
pub static CHECKPOINTS: AtomicU64 = AtomicU64::new(0);

/// When each worker has last run in its own process with a standby, µs.
pub static COPIED_US: [AtomicU64; WORKERS_MAX] = [const { AtomicU64::new(0) }; WORKERS_MAX];
/// The workers whose copies count, as `workers.json` has them; 0 while there are none, or they are being removed.
static COPYING_WORKERS: AtomicUsize = AtomicUsize::new(0);

/// Where a job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// `None`: one process, without a group.
    pub workers: Option<usize>,
    /// Of each worker's state, in a job without a bucket.
    pub copies: usize,
    pub cores_each: usize,
    pub max_parallelism: u32,
}

/// The options that stay the same in all runs.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    pub tick_ms: u64,
    pub checkpoint_interval_ms: u64,
    pub poll_rows: usize,
    pub edge_bytes_max: usize,
    pub spills: bool,
}

/// What the user starts.
#[derive(Clone)]
pub struct Deployment {
    pub sql: String,
    pub layout: Layout,
    pub tuning: Tuning,
    /// Of its checkpoints.
    pub location: PathBuf,
    /// Counts until `location` has a checkpoint.
    pub savepoint: Option<PathBuf>,
}

/// What the processes of a job need to start.
pub struct Launch {
    pub deployment: Deployment,
    pub planner: Planner,
    pub reopens_finished: bool,
    pub state: State,
}

pub enum State {
    /// All processes use one directory.
    Shared { target: Target, _working: Option<WorkingDirectory> },
    /// Each pod has its own copy of its part of the bucket, and takes its delivery once.
    Pods(Vec<Mutex<Option<Delivery>>>),
}

/// What all workers of a group are told.
#[derive(Clone)]
pub struct Epoch {
    pub number: u64,
    pub certificates: Pem,
}

/// How a program has ended.
pub enum Exit {
    Prepared(Arc<Launch>),
    Finished,
    Stopped,
}

impl Layout {
    pub fn processes(&self) -> usize {
        self.workers.unwrap_or(1)
    }
}

pub fn planner() -> Planner {
    let upserts = Connector::new(&source::UPSERTS).upserts_if(|_| true).stamps_records();
    let models = [&source::SPEC, &source::CHANGES, &sinks::LEDGER, &sinks::STORE].map(Connector::new);
    // The choice between compiled code and the kernels depends on real time.
    let planner = Planner::new().setting("engine.compile-expressions", "never");
    planner.connectors(models.into_iter().chain([upserts]).fold(Connectors::default(), Connectors::with_connector))
}

pub fn say(text: &str) {
    trace::note(format_args!("{text}"));
}

/// Saves the last checkpoint of a job that has stopped.
pub fn take_savepoint(location: &Path, destination: &Path) -> Result<Exit> {
    bring_home(location)?;
    let source = SavepointSource::open(location, &say)?;
    SavepointDestination::new(destination, location, &say)?.write(&source.pin(&say)?)?;
    Ok(Exit::Finished)
}

fn copies_settings(location: &Path, ordinal: usize, workers: usize, wanted: usize, start: String) -> copies::Settings {
    let folder = location.join(format!("worker-{ordinal}"));
    let layout = copies::Layout::of_process(&folder, Path::new("checkpoints"));
    copies::Settings { ordinal, workers, wanted, start, folder: folder.join("copies"), layout, place: Place::default() }
}

/// Does nothing for a location without copies.
fn bring_home(location: &Path) -> Result<()> {
    let workers = COPYING_WORKERS.load(Ordering::Relaxed);
    let start = format!("at {}", scheduler::now_us());
    let volumes = Vec::from_iter((0..workers).map(|ordinal| copies_settings(location, ordinal, workers, workers, start.clone())));
    if volumes.iter().any(|volume| volume.folder.exists()) { recover_all(volumes.into_iter(), 0..0) } else { Ok(()) }
}

impl Deployment {
    /// Whether workers take over from each other, if there are enough.
    pub fn has_failover(&self) -> bool {
        self.has_pods() || self.layout.copies > 1
    }

    fn prepare_copies(&self) -> Result<()> {
        let workers = if self.layout.copies > 1 { self.layout.processes() } else { 0 };
        bring_home(&self.location)?;

        if workers == 0 || workers != COPYING_WORKERS.load(Ordering::Relaxed) {
            COPYING_WORKERS.store(0, Ordering::Relaxed);
            for worker in (0..WORKERS_MAX).map(|worker| self.folder_of(worker)).filter(|worker| worker.join("copies").exists()) {
                let removed =
                    std::fs::remove_dir_all(worker.join("copies")).and_then(|()| tiderace_storage::sync_directory(&worker));
                removed.map_err(|error| Diagnostic::new(Code::CheckpointFailed, error.to_string()))?;
            }
        }

        COPYING_WORKERS.store(workers, Ordering::Relaxed);
        Ok(())
    }

    /// Workers with a bucket are pods, which take over from each other. Other workers are local processes.
    pub fn has_pods(&self) -> bool {
        self.layout.workers.is_some() && is_remote(&self.location)
    }

    /// What a worker has on its own disk.
    pub fn folder_of(&self, worker: usize) -> PathBuf {
        if self.has_pods() { format!("pod-{worker}").into() } else { self.location.join(format!("worker-{worker}")) }
    }

    /// Plans the job for its checkpoint, and brings the state into its plan and layout.
    pub fn prepare(self, order_id: u64) -> Result<Exit> {
        let planner = planner()
            .cores(self.layout.processes() * self.layout.cores_each)
            .setting("engine.tick", format!("{} ms", self.tuning.tick_ms))
            .setting("checkpoint.interval", format!("{} ms", self.tuning.checkpoint_interval_ms));
        let launch = if self.has_pods() { pods::prepare(self, planner, order_id) } else { self.prepare_directory(&planner) };
        launch.map(Arc::new).map(Exit::Prepared)
    }

    fn prepare_directory(self, planner: &Planner) -> Result<Launch> {
        self.prepare_copies()?;
        let working = WorkingDirectory::open(&self.location, self.layout.processes(), &say)?;
        let mut policy = StatePolicy::default();
        if let (Some(savepoint), None) = (&self.savepoint, StoredCheckpoint::open(working.path())?) {
            trace::count("restored savepoints");
            policy.savepoint = Some((Savepoint::open(savepoint, &say)?, RestoreMode::Continue));
        }

        let (restore, plan) = Restore::plan(planner, &self.sql, planner.plan(&self.sql), working, policy).map_err(first_error)?;
        if restore.verdicts.iter().any(|one| one.verdict == Verdict::Rebuild) {
            trace::count("rebuilding edits");
        }

        let target = restore.target(&plan, &self.options(&plan, 0), self.layout.workers)?;
        let prepared = restore.prepare(&plan, &target, &say)?;
        if let Some(stored) = restore.stored() {
            trace::note(format_args!("prepared from checkpoint {} of {}: {prepared:?}", stored.version(), stored.shape()));
            trace::count(if stored.shape() == target.shape { "resumed starts" } else { "rescales" });
        }

        let state = State::Shared { target, _working: Some(restore.working) };
        Ok(Launch { deployment: self, planner: restore.planner, reopens_finished: prepared.reopens_finished, state })
    }

    fn options(&self, plan: &JobPlan, worker: usize) -> RunOptions {
        let Layout { cores_each, max_parallelism, .. } = self.layout;
        let Tuning { poll_rows, edge_bytes_max, spills, .. } = self.tuning;
        let mut options =
            RunOptions { poll_rows, edge_bytes_max, pin: false, ..job_options(plan, JOB, cores_each, max_parallelism) };
        if spills {
            // A standby shares its memory.
            options.memory_bytes = SPILLING_CORE_BYTES * cores_each * if self.has_failover() { 2 } else { 1 };
            options.state_directory = Some(format!("state-{worker}").into());
        }

        options
    }
}

impl Launch {
    /// Runs the job in one process, or takes part in its runs as `worker`, until it ends or `must_stop` is set.
    pub fn run(&self, worker: usize, epoch: &Epoch, must_stop: Arc<AtomicBool>) -> Result<Exit> {
        let deployment = &self.deployment;
        let stop = Arc::<StopSignal>::default();
        let new_plan = |_| self.planner.plan(&deployment.sql).map_err(first_error);
        let plan = new_plan(worker)?;

        let mut checkpoints = checkpoint_options(&plan, PathBuf::new(), self.reopens_finished);
        let mut mirror = None;
        let mut is_start_committed = false;
        match &self.state {
            State::Shared { target, .. } => {
                checkpoints.directory = target.volumes[worker].clone();
                checkpoints.definition = target.definition.clone();
            }
            State::Pods(deliveries) => {
                let delivery = deliveries[worker].lock().unwrap().take();
                is_start_committed = delivery.is_none();
                checkpoints.directory = worker_volume(mirror.insert(pods::open(deployment, worker, delivery)?).path(), worker);
            }
        }

        let runner =
            Runner::new(RunOptions { checkpoints: Some(checkpoints.clone()), ..deployment.options(&plan, worker) }, &stop);
        let mut observer = Observer { worker, counted: 0, must_stop, stop: stop.clone(), copies: None };
        let (end, _) = match (deployment.layout.workers, &self.state) {
            (None, State::Shared { target, .. }) => {
                runner.run_alone(Arc::new(plan), &mut observer).inspect(|_| drop(restore::discard(target)))?
            }
            _ => {
                let layout = deployment.layout;
                let work = &deployment.folder_of(worker);
                let find = || find_checkpoint(&checkpoints, layout.processes() * layout.cores_each, layout.max_parallelism);
                let found = (layout.copies == 1).then(find).transpose()?.flatten();

                // The process stays up after the job's end, so that the others keep their quorum.
                let group = self.join(worker, epoch, found.map_or(0, |found| found.version), is_start_committed)?;
                let group = &*Box::leak(Box::new(group));
                observer.copies = group.copies().cloned();

                let output = &mirror.as_ref().map(|_| OutputFolders::new(&plan, JOB, epoch.number, group)).unwrap_or_default();
                let failover = group.has_failover().then_some(Failover {
                    mirror: mirror.as_ref(),
                    work,
                    output,
                    progress: &say,
                    events_of: &take_over,
                    serving_bytes: 0,
                });

                let member = Member { group, plan: &new_plan, plan_hash: "", expects_checkpoint: false, job_uid: None, failover };
                runner.run_as(&member, plan, &mut observer)?
            }
        };

        match end {
            RunEnd::Finished => Ok(Exit::Finished),
            RunEnd::Failed(error) => Err(error),
            RunEnd::Ordered(_) | RunEnd::Stopped { .. } | RunEnd::Interrupted(_) => Ok(Exit::Stopped),
        }
    }

    fn join(&self, worker: usize, epoch: &Epoch, checkpoint: u64, is_start_committed: bool) -> Result<Group> {
        let addresses =
            Vec::from_iter((0..self.deployment.layout.processes()).map(|worker| format!("127.0.0.1:{}", 8000 + worker)));
        let listener = TcpListener::bind(&addresses[worker]).unwrap();
        let tls = Arc::new(epoch.certificates.configs().unwrap());

        let mut config = Config::new(JOB, epoch.number, group::build(), self.deployment.folder_of(worker).join("raft"));
        config.checkpoint = checkpoint;
        config.link_timeout = LINK_TIMEOUT;
        config.is_start_committed = is_start_committed;
        config.failover_timeout = self.deployment.has_failover().then_some(FAILOVER_TIMEOUT);
        config.peers = Some(Peers::new(worker, addresses, listener, tls));

        let Deployment { layout, location, .. } = &self.deployment;
        let settings = copies_settings(location, worker, layout.processes(), layout.copies, epoch.number.to_string());
        Group::start(config, (layout.copies > 1).then(|| Copies::open(settings)).transpose()?)
    }
}

fn take_over(worker: usize) -> Box<dyn Events> {
    trace::count("takeovers");
    trace::note(format_args!("take over from worker {worker}"));
    Box::new(Observer { worker, ..Observer::default() })
}

#[derive(Default)]
struct Observer {
    worker: usize,
    /// The checkpoints of the current run.
    counted: u64,
    must_stop: Arc<AtomicBool>,
    stop: Arc<StopSignal>,
    /// Only for a process's own worker.
    copies: Option<Arc<Copies>>,
}

impl Events for Observer {
    fn idle(&mut self) {
        if self.must_stop.load(Ordering::Relaxed) {
            self.stop.request(Stop::Order("stop".to_owned()));
        }
    }

    fn running(&mut self, run: &Run) -> Option<RunEnd> {
        self.idle();
        if run.job.is_open() && self.copies.as_ref().is_some_and(|copies| !copies.standbys(self.worker).is_empty()) {
            COPIED_US[self.worker].store(scheduler::now_us(), Ordering::Relaxed);
        }

        let completed = run.job.checkpoint_stats().unwrap().completed;
        if self.worker == 0 && completed > self.counted {
            CHECKPOINTS.fetch_add(completed - std::mem::replace(&mut self.counted, completed), Ordering::Relaxed);
            scheduler::wake(Event::Director, 1);
        }

        None
    }

    fn ended(&mut self, run: &Run, end: &mut RunEnd) {
        self.running(run);
        self.counted = 0;
        trace::note(format_args!("the run of worker {} ends: {end:?}", self.worker));
        if run.job.progress().cores.iter().flat_map(|core| &core.state_io).any(|io| io.pages_read > 0) {
            trace::count("spills");
        }
    }
}
