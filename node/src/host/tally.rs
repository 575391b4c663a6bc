//! What a worker has counted over all its runs, so that no counter goes backwards when a run ends.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tiderace_engine::runtime::{Job, JobProgress};

use crate::job::counters;

/// The period over which the load of the cores is averaged.
const LOAD_PERIOD: Duration = Duration::from_secs(5);

/// Totals since the start of the process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// `None` before the first run.
    pub progress: Option<JobProgress>,
    /// Records that connectors skipped, by node and cause.
    pub passed_over: BTreeMap<(String, &'static str), u64>,
    /// `None` if the job keeps none.
    pub checkpoints: Option<Checkpoints>,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub sent_rows: u64,
    pub received_rows: u64,
    /// Runs that another worker or a lost link has ended.
    pub interrupted_runs: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checkpoints {
    pub completed: u64,
    pub failed: u64,
    pub last: Option<LastCheckpoint>,
}

/// The last checkpoint that this process has completed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastCheckpoint {
    pub version: u64,
    /// µs since 1970.
    pub time_us: i64,
    pub duration: Duration,
    /// What this worker has written for it.
    pub bytes: u64,
    /// This worker's part, with what it keeps of earlier checkpoints.
    pub state_bytes: u64,
    pub is_rewritten_by_rescale: bool,
}

impl Tally {
    /// These totals plus the counts of a run.
    pub fn plus(mut self, job: &Job) -> Self {
        let mut progress = job.progress();
        if let Some(earlier) = &self.progress {
            counters::carry(&mut progress, earlier);
        }
        self.progress = Some(progress);

        for (_, name, status) in job.connectors() {
            for (cause, count) in status.counts {
                *self.passed_over.entry((name.clone(), cause)).or_default() += count;
            }
        }

        if let Some(stats) = job.checkpoint_stats() {
            let total = self.checkpoints.get_or_insert_default();
            total.completed += stats.completed;
            total.failed += stats.failed;

            if let Some(time_us) = stats.last_time_us.filter(|_| stats.completed > 0) {
                let version = stats.last_version;
                let duration = stats.last_duration;
                let bytes = stats.last_bytes;
                let state_bytes = stats.state_bytes;
                let is_rewritten_by_rescale = stats.is_rewritten_by_rescale;
                total.last = Some(LastCheckpoint { version, time_us, duration, bytes, state_bytes, is_rewritten_by_rescale });
            }
        }

        let network = job.network_stats();
        self.sent_bytes += network.sent_bytes;
        self.received_bytes += network.received_bytes;
        self.sent_rows += network.sent_rows;
        self.received_rows += network.received_rows;
        self
    }
}

/// How busy the cores were in the last [`LOAD_PERIOD`], from samples of their busy and idle time.
#[derive(Debug, Default)]
pub(crate) struct Load(VecDeque<(Instant, Duration, Duration)>);

impl Load {
    pub fn observe(&mut self, progress: &JobProgress) {
        self.0.retain(|(at, ..)| at.elapsed() <= LOAD_PERIOD);
        let cores = progress.cores.iter();
        self.0.push_back((Instant::now(), cores.clone().map(|core| core.busy).sum(), cores.map(|core| core.idle).sum()));
    }

    /// From 0 to 1; `None` if the cores have reported nothing in that time.
    pub fn busy_share(&self) -> Option<f64> {
        let (first, last) = (self.0.front()?, self.0.back()?);
        let busy = last.1.saturating_sub(first.1);
        let idle = last.2.saturating_sub(first.2);
        (!(busy + idle).is_zero()).then(|| busy.div_duration_f64(busy + idle))
    }
}
