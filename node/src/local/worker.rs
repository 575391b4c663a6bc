//! One worker of a job whose start is prepared.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tiderace_cluster::Peers;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::{RunOptions, find_checkpoint};
use tiderace_runner::copies::Copies;
use tiderace_runner::group::{self, Failover, Group, Member, OutputFolders, Pem};
use tiderace_runner::{Events, Run, RunEnd, Runner, StopSignal, checkpoint_options};

use super::copies;
use super::directory::WorkerDirectory;
use crate::peers::Membership;

/// Jobs on one machine are told apart by their certificates.
const JOB_UID: &str = "local";

/// What the parent tells a worker about the start.
#[derive(Clone, Serialize, Deserialize)]
pub struct LocalConfig {
    pub ordinal: usize,
    /// Of all workers.
    pub addresses: Vec<String>,
    pub tls: Pem,
    /// The directory of all workers.
    pub directory: PathBuf,
    pub epoch: u64,
    pub copies: usize,
    /// Whether a run must not begin without a checkpoint.
    pub expects_checkpoint: bool,
    /// See [`RunOptions::has_run`].
    pub has_run: bool,
    /// That of the prepared start.
    pub definition: String,
    /// Whether a job that has finished loads its state again.
    pub reopens_finished: bool,
}

/// What the program around a node contributes to its runs.
pub struct Program<'a> {
    /// Plans the job anew for a worker.
    pub plan: &'a (dyn Fn(usize) -> Result<JobPlan> + Sync),
    pub plan_hash: &'a str,
    /// Gets the events of a worker that the node takes over.
    pub events_of: &'a (dyn Fn(usize) -> Box<dyn Events> + Sync),
    pub stop: &'a StopSignal,
}

/// A worker in its job's group.
pub struct LocalNode {
    pub group: Arc<Group>,
    own: WorkerDirectory,
    options: RunOptions,
    expects_checkpoint: bool,
}

impl LocalNode {
    /// Opens the worker's port and its copies, and starts its Raft node. The checkpoints of `options` are replaced.
    pub fn join(config: &LocalConfig, plan: &JobPlan, mut options: RunOptions) -> Result<Self> {
        let workers = config.addresses.len();
        let has_copies = config.copies > 1;
        let own = WorkerDirectory::of(&config.directory, config.ordinal);
        let mut checkpoints = checkpoint_options(plan, own.checkpoints(), config.reopens_finished);
        checkpoints.definition.clone_from(&config.definition);

        // With copies, the folder may be outdated or empty until this worker has its lease.
        let find = || find_checkpoint(&checkpoints, workers * options.cores, options.max_parallelism);
        let found = if has_copies { None } else { find()? };
        options.checkpoints = Some(checkpoints);
        options.has_run = config.has_run;

        let peers = (workers > 1).then(|| config.peers()).transpose()?;
        let mut membership = Membership::local(config.ordinal, workers, peers);
        let mut group = membership.group_config(JOB_UID, config.epoch, own.raft(), has_copies, false);
        group.checkpoint = found.map_or(0, |found| found.version);

        let settings = copies::settings(&config.directory, config.ordinal, workers, config.copies, config.epoch.to_string());
        let copies = has_copies.then(|| Copies::open(settings)).transpose()?;
        let group = Arc::new(Group::start(group, copies)?);
        Ok(Self { group, own, options, expects_checkpoint: config.expects_checkpoint })
    }

    /// Takes part in one run after another, first with `plan`, until the job ends or the node is stopped.
    pub fn run(&self, program: &Program<'_>, plan: JobPlan, events: &mut dyn Events) -> Result<(RunEnd, Option<Run>)> {
        let output = &OutputFolders::default();
        let failover = Failover {
            mirror: None,
            work: self.own.path(),
            output,
            progress: &|_| {},
            events_of: program.events_of,
            serving_bytes: 0,
        };
        let member = Member {
            group: &self.group,
            plan: program.plan,
            plan_hash: program.plan_hash,
            expects_checkpoint: self.expects_checkpoint,
            job_uid: None,
            failover: self.group.has_failover().then_some(failover),
        };
        Runner::new(self.options.clone(), program.stop).run_as(&member, plan, events)
    }
}

impl LocalConfig {
    fn peers(&self) -> Result<Peers> {
        let address = &self.addresses[self.ordinal];
        let listener = TcpListener::bind(address).map_err(|error| {
            Diagnostic::new(Code::PortUnavailable, format!("worker {} cannot listen on {address}: {error}", self.ordinal))
                .hint("another process has taken the port; resume the job, which chooses new ones")
        })?;
        let tls = self.tls.configs().map_err(|error| group::diagnostic(&error))?;
        Ok(Peers::new(self.ordinal, self.addresses.clone(), listener, Arc::new(tls)))
    }
}
