//! How a job runs.

pub mod env;
pub(crate) mod tuning;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use tiderace_storage::PressureGauge;

use self::env::EnvFactory;
use self::tuning::Tuning;
use crate::progress::profile::Profile;

/// How a job runs; [`Default`] is throughput mode on one core.
#[derive(Clone)]
pub struct RunOptions {
    /// The job's name, in thread names and messages.
    pub name: String,
    /// Ring 0 threads in this process; 1 to 256 over all workers.
    pub cores: usize,
    /// Bytes that the state of all cores together may take. Queued rows share it: up to an eighth, less when state needs more.
    pub memory_bytes: usize,
    /// A directory for state larger than `memory_bytes`: each core writes pages of its tables there and loads them on demand. Scratch,
    /// emptied at the start and the end. `None`: state that doesn't fit ends the job.
    pub state_directory: Option<PathBuf>,
    /// Where the job keeps checkpoints, and resumes from the last one; `None`: it always starts from scratch.
    pub checkpoints: Option<CheckpointOptions>,
    /// Whether to try io_uring for the state directory. If disabled or unavailable, I/O runs on threads.
    pub io_uring: bool,
    /// The memory pressure of the process. Under pressure, state with a directory keeps less in memory.
    pub pressure: PressureGauge,
    /// The length of an epoch, ms: 2–10 in latency mode, 100 by default.
    pub interval_ms: u64,
    /// Whether each core stays on one CPU. Without effect unless the process may use exactly as many CPUs as it has cores: other
    /// CPUs may be shared with processes that would choose the same ones. The setting `engine.pin` lifts this condition.
    pub pin: bool,
    /// The number of vnodes: how finely keys can be spread over cores, for the job's whole life. 1 to 65,536.
    pub max_parallelism: u32,
    /// Maximum bytes queued on one edge between two cores before the sender waits. The core's queue budget is divided among its
    /// edges, so the total doesn't grow with their number.
    pub edge_bytes_max: usize,
    /// Rows requested from a source per poll.
    pub poll_rows: usize,
    /// Rows for one destination that are gathered before they are sent to another core (fewer when it is idle, and at each mark).
    pub exchange_rows: usize,
    /// How long a core without work polls before it sleeps, µs.
    pub spin_us: u64,
    /// The start of epoch 1, µs since 1970; `None`: now. When that is later than now the job's clock begins there too, and runs
    /// at half speed until the machine's has caught up.
    pub start_us: Option<i64>,
    /// The environment of each core; `None`: the machine's clock.
    pub env: Option<EnvFactory>,
    /// What the job's SQL asks for.
    pub tuning: Tuning,
    /// Gets the time of each node and its most frequent keys, which makes the job slower.
    pub profile: Option<Arc<Profile>>,
    /// The job has run as it is, so a server that can't be reached is down, and its address is not wrong.
    pub has_run: bool,
}

impl RunOptions {
    /// The maximum number of cores.
    pub const CORES_MAX: usize = 256;

    /// Small batches and epochs of 5 ms.
    #[must_use]
    pub fn latency() -> Self {
        Self { interval_ms: 5, poll_rows: 1024, exchange_rows: 512, spin_us: 50, ..Self::default() }
    }

    /// The options with the batch sizes and the spin time that their `tuning` asks for.
    pub(crate) fn tuned(mut self) -> Self {
        if self.tuning.prefers_latency {
            let preset = Self::latency();
            self.poll_rows = self.poll_rows.min(preset.poll_rows);
            self.exchange_rows = self.exchange_rows.min(preset.exchange_rows);
            self.spin_us = self.spin_us.max(preset.spin_us);
        }
        if let Some(spin) = self.tuning.spin {
            self.spin_us = u64::try_from(spin.as_micros()).unwrap_or(u64::MAX);
        }
        self
    }
}

impl Default for RunOptions {
    fn default() -> Self {
        Self {
            name: "job".to_owned(),
            cores: 1,
            memory_bytes: 1 << 30,
            state_directory: None,
            checkpoints: None,
            io_uring: true,
            pressure: PressureGauge::default(),
            interval_ms: 100,
            pin: true,
            max_parallelism: 256,
            edge_bytes_max: 4 << 20,
            poll_rows: 8192,
            exchange_rows: 4096,
            spin_us: 0,
            start_us: None,
            env: None,
            tuning: Tuning::default(),
            profile: None,
            has_run: false,
        }
    }
}

impl fmt::Debug for RunOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunOptions")
            .field("name", &self.name)
            .field("cores", &self.cores)
            .field("memory_bytes", &self.memory_bytes)
            .field("state_directory", &self.state_directory)
            .field("checkpoints", &self.checkpoints)
            .field("io_uring", &self.io_uring)
            .field("interval_ms", &self.interval_ms)
            .field("pin", &self.pin)
            .field("max_parallelism", &self.max_parallelism)
            .field("edge_bytes_max", &self.edge_bytes_max)
            .field("poll_rows", &self.poll_rows)
            .field("exchange_rows", &self.exchange_rows)
            .field("spin_us", &self.spin_us)
            .field("start_us", &self.start_us)
            .field("tuning", &self.tuning)
            .finish_non_exhaustive()
    }
}

/// Where a job keeps its checkpoints, and how often it takes one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointOptions {
    /// A directory dedicated to the job, on a device that survives the crashes that matter.
    pub directory: PathBuf,
    /// The time between checkpoints, ms; rounded up to whole epochs. One begins only when the previous one is complete.
    pub interval_ms: u64,
    /// The job's definition: its statements with their variables filled in. State is only used by a job with the same definition.
    pub definition: String,
    /// Opens a job even if it had read all its input, so that its views can be queried. Otherwise such a job ends at once.
    pub reopens_finished: bool,
}
