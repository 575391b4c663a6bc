//! The programs of a simulated job: hosts of the runner, like `tiderace run` and its workers.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_cluster::{Config, Peers};
use tiderace_planner::plan::{JobPlan, Planner, Verdict};
use tiderace_runner::copies::{self, Copies, Place, recover_all};
use tiderace_runner::group::{self, Failover, Group, Member, OutputFolders, Pem};
use tiderace_runner::{
    Events, Restore, Run, RunEnd, Runner, StatePolicy, Stop, StopSignal, checkpoint_options, first_error, job_options,
};
use tiderace_runtime::runtime::remote::WorkingDirectory;
use tiderace_runtime::runtime::restore::{self, StoredCheckpoint, Target};
use tiderace_runtime::runtime::savepoint::{RestoreMode, Savepoint, SavepointDestination, SavepointSource};
use tiderace_runtime::runtime::{RunOptions, find_checkpoint};

use crate::deployment::{CHECKPOINTS, COPIED_US, Deployment, HOSTS_MAX, JOB, Layout, Tuning, connectors};
use crate::machine::scheduler::{self, Event};
use crate::trace;

const LINK_TIMEOUT: Duration = Duration::from_secs(2);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The workers whose copies count, as `workers.json` has them; 0 while there are none, or they are being removed.
static COPYING_WORKERS: AtomicUsize = AtomicUsize::new(0);

/// What the processes of a job need to start.
pub struct Launch {
    pub deployment: Deployment,
    pub planner: Planner,
    pub reopens_finished: bool,
    /// All processes use one directory.
    pub target: Target,
    pub _working: Option<WorkingDirectory>,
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

fn say(text: &str) {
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
    fn prepare_copies(&self) -> Result<()> {
        let workers = if self.layout.copies > 1 { self.layout.processes() } else { 0 };
        bring_home(&self.location)?;

        if workers == 0 || workers != COPYING_WORKERS.load(Ordering::Relaxed) {
            COPYING_WORKERS.store(0, Ordering::Relaxed);
            for worker in (0..HOSTS_MAX).map(|worker| self.folder_of(worker)).filter(|worker| worker.join("copies").exists()) {
                let removed =
                    std::fs::remove_dir_all(worker.join("copies")).and_then(|()| tiderace_storage::sync_directory(&worker));
                removed.map_err(|error| Diagnostic::new(Code::CheckpointFailed, error.to_string()))?;
            }
        }

        COPYING_WORKERS.store(workers, Ordering::Relaxed);
        Ok(())
    }

    /// Plans the job for its checkpoint, and brings the state into its plan and layout.
    pub fn prepare(self) -> Result<Exit> {
        let mut planner = Planner::new().connectors(connectors()).cores(self.layout.processes() * self.layout.cores_each);
        for (name, value) in self.settings() {
            planner = planner.setting(name, value);
        }
        self.prepare_directory(&planner).map(Arc::new).map(Exit::Prepared)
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

        let reopens_finished = prepared.reopens_finished;
        Ok(Launch { deployment: self, planner: restore.planner, reopens_finished, target, _working: Some(restore.working) })
    }

    fn options(&self, plan: &JobPlan, worker: usize) -> RunOptions {
        let Layout { cores_each, max_parallelism, .. } = self.layout;
        let Tuning { poll_rows, edge_bytes_max, spills, .. } = self.tuning;
        let mut options =
            RunOptions { poll_rows, edge_bytes_max, pin: false, ..job_options(plan, JOB, cores_each, max_parallelism) };
        if spills {
            options.memory_bytes = self.spilling_memory_bytes();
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
        checkpoints.directory = self.target.volumes[worker].clone();
        checkpoints.definition = self.target.definition.clone();

        let runner =
            Runner::new(RunOptions { checkpoints: Some(checkpoints.clone()), ..deployment.options(&plan, worker) }, &stop);
        let mut observer = Observer { worker, counted: 0, must_stop, stop: stop.clone(), copies: None };
        let (end, _) = match deployment.layout.workers {
            None => runner.run_alone(Arc::new(plan), &mut observer).inspect(|_| drop(restore::discard(&self.target)))?,
            Some(_) => {
                let layout = deployment.layout;
                let work = &deployment.folder_of(worker);
                let find = || find_checkpoint(&checkpoints, layout.processes() * layout.cores_each, layout.max_parallelism);
                let found = (layout.copies == 1).then(find).transpose()?.flatten();

                // The process stays up after the job's end, so that the others keep their quorum.
                let group = self.join(worker, epoch, found.map_or(0, |found| found.version))?;
                let group = &*Box::leak(Box::new(group));
                observer.copies = group.copies().cloned();

                let output = &OutputFolders::default();
                let failover = group.has_failover().then_some(Failover {
                    mirror: None,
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

    fn join(&self, worker: usize, epoch: &Epoch, checkpoint: u64) -> Result<Group> {
        let addresses =
            Vec::from_iter((0..self.deployment.layout.processes()).map(|worker| format!("127.0.0.1:{}", 8000 + worker)));
        let listener = TcpListener::bind(&addresses[worker]).unwrap();
        let tls = Arc::new(epoch.certificates.configs().unwrap());

        let mut config = Config::new(JOB, epoch.number, group::build(), self.deployment.folder_of(worker).join("raft"));
        config.checkpoint = checkpoint;
        config.link_timeout = LINK_TIMEOUT;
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
