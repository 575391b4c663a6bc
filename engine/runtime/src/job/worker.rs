//! A process as a member of its job's group.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tiderace_protocol::{Join, LocalLog, Log, Network, State, Ticket};

use crate::checkpoint::WarmState;
use crate::cluster::Participant;
use crate::cluster::loopback::Loopback;
use crate::cluster::standbys::Standbys;

/// One of the processes that run a job together. It outlives the runs that it takes part in.
#[derive(Clone, Debug)]
pub struct Worker {
    pub(crate) index: usize,
    pub(crate) workers: usize,
    pub(crate) network: Arc<dyn Network>,
    /// All workers are in this process, so they can share a connector that doesn't support several.
    pub(crate) shares_process: bool,
    log: Arc<dyn Log>,
    incarnation: u64,
    process: u64,
    attempts: Arc<AtomicU64>,
    /// What all of its joins have in common.
    join: Join,
    job_uid: Option<String>,
    standbys: Option<Arc<dyn Standbys>>,
    pub(crate) warm: Option<Arc<WarmState>>,
}

impl Worker {
    /// Worker `index` of `workers`. `incarnation` counts the processes that have started on its volume.
    #[must_use]
    pub fn new(index: usize, workers: usize, incarnation: u64, log: Arc<dyn Log>, network: Arc<dyn Network>) -> Self {
        let process = RandomState::new().hash_one(std::process::id());
        let attempts = Arc::default();
        let join = Join::default();

        Self {
            index,
            workers,
            network,
            shares_process: false,
            log,
            incarnation,
            process,
            attempts,
            join,
            job_uid: None,
            standbys: None,
            warm: None,
        }
    }

    /// Names its build and plan. No run starts unless all workers have the same.
    #[must_use]
    pub fn with_plan(mut self, build: &str, plan_hash: &str) -> Self {
        self.join.build = build.to_owned();
        self.join.plan = plan_hash.to_owned();
        self
    }

    /// Gives the job an ID that outlasts its revisions and volumes. Sinks then also fence runs that had other checkpoints, or none.
    #[must_use]
    pub fn with_job_uid(self, job_uid: Option<String>) -> Self {
        Self { job_uid, ..self }
    }

    /// Has its checkpoints and logs copied to other workers before they count.
    #[doc(hidden)]
    #[must_use]
    pub fn with_standbys(self, standbys: Option<Arc<dyn Standbys>>) -> Self {
        Self { standbys, ..self }
    }

    /// Has its cores leave their state in `warm` after each run, and start from what they find there.
    #[doc(hidden)]
    #[must_use]
    pub fn with_warm_state(self, warm: Arc<WarmState>) -> Self {
        Self { warm: Some(warm), ..self }
    }

    /// Says whether the job is known to have had a checkpoint. It then fails with TR-5003 instead of starting empty.
    #[must_use]
    pub fn expecting_checkpoint(mut self, expects: bool) -> Self {
        self.join.expects_checkpoint = expects;
        self
    }

    /// All workers of a new group within this process, for tests. They exchange encoded frames.
    #[doc(hidden)]
    #[must_use]
    pub fn in_process(workers: usize) -> Vec<Self> {
        Self::in_process_with_owners(workers, Vec::new())
    }

    /// Like [`Self::in_process`], with the core of each vnode for a new job.
    #[doc(hidden)]
    #[must_use]
    pub fn in_process_with_owners(workers: usize, owners: Vec<u16>) -> Vec<Self> {
        let mut state = State::new(workers);
        state.owners = owners;
        let log = Arc::new(LocalLog::new(state));
        let worker = |(index, network)| Self { shares_process: true, ..Self::new(index, workers, 1, log.clone(), network) };
        Loopback::mesh(workers).into_iter().enumerate().map(worker).collect()
    }

    /// Replaces its network by a wrapper, for tests that inject faults.
    #[doc(hidden)]
    #[must_use]
    pub fn map_network(self, wrap: impl FnOnce(Arc<dyn Network>) -> Arc<dyn Network>) -> Self {
        Self { network: wrap(self.network), ..self }
    }

    /// Its part in the next run.
    pub(crate) fn next_participant(&self) -> Participant {
        let attempt = self.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let ticket = Ticket { incarnation: self.incarnation, process: self.process, attempt };
        let mut participant = Participant::new(self.log.clone(), self.index, ticket, self.join.clone());
        participant.job_uid = self.job_uid.clone();
        participant.standbys = self.standbys.clone();
        participant
    }
}
