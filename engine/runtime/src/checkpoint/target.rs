//! Where a job runs: its shape, and the volumes of its workers.

use std::fmt;
use std::path::{Path, PathBuf};

/// How a job's state is partitioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shape {
    /// The number of processes.
    pub workers: usize,
    /// The cores of all workers together.
    pub cores: usize,
    /// The number of vnodes.
    pub max_parallelism: u32,
}

impl Shape {
    /// `cores` counts those of all workers.
    #[must_use]
    pub fn new(workers: usize, cores: usize, max_parallelism: u32) -> Self {
        Self { workers, cores, max_parallelism }
    }

    /// The worker that runs a core.
    pub(crate) fn worker_of(&self, core: usize) -> usize {
        core / (self.cores / self.workers)
    }
}

/// "1 core", "3 workers × 2 cores".
impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.workers > 1 {
            write!(f, "{} workers × ", self.workers)?;
        }
        let each = self.cores / self.workers.max(1);
        write!(f, "{each} core{}", if each == 1 { "" } else { "s" })
    }
}

/// The memory for state that is loaded outside a running job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Scratch {
    /// For the state of all cores. It is a limit only with a directory.
    pub memory_bytes: usize,
    /// Where state that exceeds the memory goes.
    pub directory: Option<PathBuf>,
}

impl Scratch {
    /// Spills to `directory`, if there is one.
    #[must_use]
    pub fn new(memory_bytes: usize, directory: Option<PathBuf>) -> Self {
        Self { memory_bytes, directory }
    }
}

/// Where a job is about to run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Target {
    /// The job's checkpoint directory.
    pub directory: PathBuf,
    /// The checkpoint folder of each worker; the directory itself for a job in one process.
    pub volumes: Vec<PathBuf>,
    /// Its workers, cores and vnodes.
    pub shape: Shape,
    /// As in [`CheckpointOptions`](super::CheckpointOptions).
    pub definition: String,
    /// For state that is rewritten before the start.
    pub scratch: Scratch,
    /// The job gets a new ID, so that its sinks start afresh: it is rewound or forked.
    pub new_job: bool,
    /// The sinks' targets may have updates from after the savepoint that the job is rewound to.
    pub allows_stale_rows: bool,
    /// The workers whose stored vnodes the others share, ascending. At least one worker must not be among them.
    pub idle_workers: Vec<usize>,
}

impl Target {
    /// A job in one process.
    #[must_use]
    pub fn of_process(directory: &Path, shape: Shape, definition: &str, scratch: Scratch) -> Self {
        let directory = directory.to_owned();
        let definition = definition.to_owned();
        Self {
            volumes: vec![directory.clone()],
            directory,
            shape,
            definition,
            scratch,
            new_job: false,
            allows_stale_rows: false,
            idle_workers: Vec::new(),
        }
    }

    /// A job with a process for each worker. The caller holds the lock of `directory`.
    #[must_use]
    pub fn of_workers(directory: &Path, shape: Shape, definition: &str, scratch: Scratch) -> Self {
        let volumes = (0..shape.workers).map(|worker| worker_volume(directory, worker)).collect();
        Self { volumes, ..Self::of_process(directory, shape, definition, scratch) }
    }
}

/// The checkpoint folder of a worker below a job's directory.
#[must_use]
pub fn worker_volume(directory: &Path, worker: usize) -> PathBuf {
    directory.join(format!("worker-{worker}")).join("checkpoints")
}
