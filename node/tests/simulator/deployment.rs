//! What the user starts, and where.

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;

use tiderace_connect::connect::{Connector, Connectors};
use tiderace_runtime::runtime::remote::is_remote;

use crate::models::{sinks, source};

pub const JOB: &str = "simulated";
/// The most workers of a job. Each has a host of its own.
pub const HOSTS_MAX: usize = 4;
/// The choice between compiled code and the kernels depends on real time.
pub const NO_COMPILED_CODE: (&str, &str) = ("engine.compile-expressions", "never");
/// The least memory that a core with a state directory may have.
const SPILLING_CORE_BYTES: usize = 4 << 20;

/// How many checkpoints were completed, in all runs.
pub static CHECKPOINTS: AtomicU64 = AtomicU64::new(0);
/// When each worker has last run in its own process with a standby, µs.
pub static COPIED_US: [AtomicU64; HOSTS_MAX] = [const { AtomicU64::new(0) }; HOSTS_MAX];

/// What starts a job's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Platform {
    /// `tiderace run`, with or without `--workers`.
    Local,
    /// Nodes, which an operator gives their orders.
    Pods,
    /// Nodes that find each other.
    Machines,
}

/// A job's size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// `None`: one local process, without a group.
    pub workers: Option<usize>,
    /// Of each worker's state, in a job without a bucket. A rescale in place may leave more than there are workers.
    pub copies: usize,
    pub cores_each: usize,
    pub max_parallelism: u32,
}

/// The options that stay the same in all runs.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    pub tick_ms: u64,
    pub checkpoint_interval_ms: u64,
    /// Nodes have no setting for this and the next.
    pub poll_rows: usize,
    pub edge_bytes_max: usize,
    pub spills: bool,
}

#[derive(Clone)]
pub struct Deployment {
    pub platform: Platform,
    pub sql: String,
    pub layout: Layout,
    pub tuning: Tuning,
    /// Of its checkpoints. Nodes without a bucket have them on their volumes instead.
    pub location: PathBuf,
    /// Counts until the job has a checkpoint.
    pub savepoint: Option<PathBuf>,
}

impl Layout {
    pub fn processes(&self) -> usize {
        self.workers.unwrap_or(1)
    }

    pub fn has_copies(&self) -> bool {
        self.copies.min(self.processes()) > 1
    }
}

impl Deployment {
    /// Whether workers take over from each other, if there are enough.
    pub fn has_failover(&self) -> bool {
        self.layout.has_copies() || self.platform != Platform::Local && is_remote(&self.location)
    }

    /// What a worker has on its own disk.
    pub fn folder_of(&self, worker: usize) -> PathBuf {
        match self.platform {
            Platform::Local => self.location.join(format!("worker-{worker}")),
            Platform::Pods | Platform::Machines => format!("volume-{worker}").into(),
        }
    }

    /// A budget that makes a worker's state spill.
    pub fn spilling_memory_bytes(&self) -> usize {
        // A standby shares its memory. Nodes may gain one in a rescale that keeps their manifest.
        let may_share = self.has_failover() || self.platform != Platform::Local;
        SPILLING_CORE_BYTES * self.layout.cores_each * if may_share { 2 } else { 1 }
    }

    /// The settings that every platform gives the job.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        vec![
            (NO_COMPILED_CODE.0, NO_COMPILED_CODE.1.to_owned()),
            ("engine.tick", format!("{} ms", self.tuning.tick_ms)),
            ("checkpoint.interval", format!("{} ms", self.tuning.checkpoint_interval_ms)),
        ]
    }
}

/// The built-in connectors, and the models of external systems.
pub fn connectors() -> Connectors {
    let upserts = Connector::new(&source::UPSERTS).upserts_if(|_| true).stamps_records();
    let models = [&source::SPEC, &source::CHANGES, &sinks::LEDGER, &sinks::STORE].map(Connector::new);
    models.into_iter().chain([upserts]).fold(Connectors::default(), Connectors::with_connector)
}
