//! The released options of a job, which cannot gain a field, and the functions that start a job with them.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use tiderace_storage::PressureGauge;

use crate::error::Result;
use crate::graph::Graph;
use crate::job::Job;
use crate::job::worker::Worker;
use crate::options::env::EnvFactory;
use crate::options::tuning::Tuning;
use crate::options::{CheckpointOptions, RunOptions};
use crate::progress::profile::Profile;

/// The fields of [`RunOptions`] that were released, with the same meanings.
#[derive(Clone)]
#[expect(missing_docs, reason = "see RunOptions")]
pub struct JobOptions {
    pub name: String,
    pub cores: usize,
    pub memory_bytes: usize,
    pub state_directory: Option<PathBuf>,
    pub checkpoints: Option<CheckpointOptions>,
    pub io_uring: bool,
    pub pressure: PressureGauge,
    pub interval_ms: u64,
    pub pin: bool,
    pub max_parallelism: u32,
    pub edge_bytes_max: usize,
    pub poll_rows: usize,
    pub exchange_rows: usize,
    pub spin_us: u64,
    pub start_us: Option<i64>,
    pub env: Option<EnvFactory>,
}

impl JobOptions {
    /// The maximum number of cores.
    pub const CORES_MAX: usize = RunOptions::CORES_MAX;

    /// Small batches and epochs of 5 ms.
    #[must_use]
    pub fn latency() -> Self {
        Self::released(RunOptions::latency())
    }

    /// Refuses values that are out of range, as a job in one process does at its start.
    pub fn check(&self) -> Result<()> {
        RunOptions::from(self.clone()).check()
    }

    fn released(options: RunOptions) -> Self {
        Self {
            name: options.name,
            cores: options.cores,
            memory_bytes: options.memory_bytes,
            state_directory: options.state_directory,
            checkpoints: options.checkpoints,
            io_uring: options.io_uring,
            pressure: options.pressure,
            interval_ms: options.interval_ms,
            pin: options.pin,
            max_parallelism: options.max_parallelism,
            edge_bytes_max: options.edge_bytes_max,
            poll_rows: options.poll_rows,
            exchange_rows: options.exchange_rows,
            spin_us: options.spin_us,
            start_us: options.start_us,
            env: options.env,
        }
    }
}

impl From<JobOptions> for RunOptions {
    fn from(options: JobOptions) -> Self {
        Self {
            name: options.name,
            cores: options.cores,
            memory_bytes: options.memory_bytes,
            state_directory: options.state_directory,
            checkpoints: options.checkpoints,
            io_uring: options.io_uring,
            pressure: options.pressure,
            interval_ms: options.interval_ms,
            pin: options.pin,
            max_parallelism: options.max_parallelism,
            edge_bytes_max: options.edge_bytes_max,
            poll_rows: options.poll_rows,
            exchange_rows: options.exchange_rows,
            spin_us: options.spin_us,
            start_us: options.start_us,
            env: options.env,
            ..Self::default()
        }
    }
}

impl Default for JobOptions {
    fn default() -> Self {
        Self::released(RunOptions::default())
    }
}

impl fmt::Debug for JobOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        RunOptions::from(self.clone()).fmt(f)
    }
}

impl Job {
    /// [`Self::launch`] without a worker.
    #[must_use]
    pub fn start(graph: Graph, options: JobOptions) -> Self {
        Self::launch(None, graph, options.into(), None)
    }

    /// [`Self::launch`] with a worker.
    #[must_use]
    pub fn start_as(worker: &Worker, graph: Graph, options: JobOptions) -> Self {
        Self::launch(Some(worker), graph, options.into(), None)
    }

    /// [`Self::launch`] with [`RunOptions::tuning`].
    #[must_use]
    pub fn start_tuned(worker: Option<&Worker>, graph: Graph, options: JobOptions, tuning: Tuning) -> Self {
        Self::launch(worker, graph, RunOptions { tuning, ..options.into() }, None)
    }

    /// [`Self::launch`] with [`RunOptions::profile`].
    #[must_use]
    pub fn start_profiled(graph: Graph, options: JobOptions) -> (Self, Arc<Profile>) {
        let profile = Arc::<Profile>::default();
        let options = RunOptions { profile: Some(profile.clone()), ..options.into() };
        (Self::launch(None, graph, options, None), profile)
    }
}
