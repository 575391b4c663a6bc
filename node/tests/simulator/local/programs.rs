//! The programs of a simulated job: `tiderace run`, and the parent and the nodes of `run --workers`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tiderace_base::error::Result;
use tiderace_node::local::{self, Directory, DirectoryRecord, LocalConfig, LocalNode, Program, Shape, Stored};
use tiderace_planner::plan::{JobPlan, Planner, Verdict};
use tiderace_runner::copies::Copies;
use tiderace_runner::group::Pem;
use tiderace_runner::{
    Events, Restore, Run, RunEnd, Runner, StatePolicy, Stop, StopSignal, checkpoint_options, first_error, job_options,
};
use tiderace_runtime::runtime::RunOptions;
use tiderace_runtime::runtime::remote::WorkingDirectory;
use tiderace_runtime::runtime::restore::{self, Target};
use tiderace_runtime::runtime::savepoint::{RestoreMode, Savepoint, SavepointDestination, SavepointSource};

use crate::deployment::{CHECKPOINTS, COPIED_US, Deployment, JOB, Layout, Tuning, connectors};
use crate::machine::scheduler::{self, Event};
use crate::trace;

/// What the processes of a job need to start.
pub struct Launch {
    pub deployment: Deployment,
    pub planner: Planner,
    pub reopens_finished: bool,
    /// All processes use one directory.
    pub target: Target,
    pub directory: PathBuf,
    /// Set for a job with workers.
    pub record: Option<DirectoryRecord>,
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
    local::recover(location, false)?;
    let source = SavepointSource::open(location, &say)?;
    SavepointDestination::new(destination, location, &say)?.write(&source.pin(&say)?)?;
    Ok(Exit::Finished)
}

impl Deployment {
    /// Plans the job for its checkpoint, and brings the state into its plan and layout.
    pub fn prepare(self) -> Result<Exit> {
        let mut planner = Planner::new().connectors(connectors()).cores(self.layout.processes() * self.layout.cores_each);
        for (name, value) in self.settings() {
            planner = planner.setting(name, value);
        }
        self.prepare_directory(&planner).map(Arc::new).map(Exit::Prepared)
    }

    fn prepare_directory(self, planner: &Planner) -> Result<Launch> {
        let working = WorkingDirectory::open(&self.location, self.layout.processes(), &say)?;
        local::recover(working.path(), false)?;
        let stored = Stored::read(working.path(), false)?;

        let mut policy = StatePolicy::default();
        if let (Some(savepoint), None) = (&self.savepoint, &stored.checkpoint) {
            trace::count("restored savepoints");
            policy.savepoint = Some((Savepoint::open(savepoint, &say)?, RestoreMode::Continue));
        }

        let (restore, plan) = Restore::plan(planner, &self.sql, planner.plan(&self.sql), working, policy).map_err(first_error)?;
        if restore.verdicts.iter().any(|one| one.verdict == Verdict::Rebuild) {
            trace::count("rebuilding edits");
        }

        let record = self.begin(restore.directory(), &stored)?;
        let target = restore.target(&plan, &self.options(&plan, 0), self.layout.workers)?;
        let prepared = restore.prepare(&plan, &target, &say)?;
        if let Some(stored) = restore.stored() {
            trace::note(format_args!("prepared from checkpoint {} of {}: {prepared:?}", stored.version(), stored.shape()));
            trace::count(if stored.shape() == target.shape { "resumed starts" } else { "rescales" });
        }

        Ok(Launch {
            deployment: self,
            reopens_finished: prepared.reopens_finished,
            target,
            directory: restore.directory().to_owned(),
            record,
            planner: restore.planner,
            _working: Some(restore.working),
        })
    }

    /// Records the start in the directory.
    fn begin(&self, path: &Path, stored: &Stored) -> Result<Option<DirectoryRecord>> {
        let Some(workers) = self.layout.workers else { return local::remove_unwanted(path, 1).map(|()| None) };
        let shape = Shape { workers, cores: self.layout.cores_each, collects_results: false };
        let directory = Directory::begin(path.to_owned(), shape, stored.workers().unwrap_or(workers), self.layout.copies)?;
        Ok(Some(directory.record))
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
        let options = deployment.options(&plan, worker);
        let mut observer = Observer { worker, must_stop, stop: stop.clone(), ..Observer::default() };
        let (end, _) = match &self.record {
            None => {
                let mut checkpoints = checkpoint_options(&plan, self.directory.clone(), self.reopens_finished);
                checkpoints.definition = self.target.definition.clone();
                let runner = Runner::new(RunOptions { checkpoints: Some(checkpoints), ..options }, &stop);
                runner.run_alone(Arc::new(plan), &mut observer).inspect(|_| drop(restore::discard(&self.target)))?
            }
            Some(record) => {
                // The process stays up after the job's end, so that the others keep their quorum.
                let node = Box::leak(Box::new(LocalNode::join(&self.config(worker, epoch, record), &plan, options)?));
                observer.copies = node.group.copies().cloned();
                observer.parent = (worker == 0).then(|| (self.directory.clone(), record.clone()));

                let program = Program { plan: &new_plan, plan_hash: "", events_of: &take_over, stop: &stop };
                node.run(&program, plan, &mut observer)?
            }
        };

        match end {
            RunEnd::Finished => Ok(Exit::Finished),
            RunEnd::Failed(error) => Err(error),
            RunEnd::Ordered(_) | RunEnd::Stopped { .. } | RunEnd::Interrupted(_) => Ok(Exit::Stopped),
        }
    }

    fn config(&self, ordinal: usize, epoch: &Epoch, record: &DirectoryRecord) -> LocalConfig {
        LocalConfig {
            ordinal,
            addresses: (0..record.shape.workers).map(|worker| format!("127.0.0.1:{}", 8000 + worker)).collect(),
            tls: epoch.certificates.clone(),
            directory: self.directory.clone(),
            epoch: epoch.number,
            copies: self.deployment.layout.copies,
            expects_checkpoint: record.has_checkpoint,
            has_run: false,
            definition: self.target.definition.clone(),
            reopens_finished: self.reopens_finished,
        }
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
    /// The parent has exited here, so worker 0 keeps the record of its directory.
    parent: Option<(PathBuf, DirectoryRecord)>,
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
        if let Some((path, record)) = &mut self.parent {
            // After a fault of the disk, the record stays as a killed parent leaves it.
            let _failed = record.note_checkpoint(path, completed, 0);
        }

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
