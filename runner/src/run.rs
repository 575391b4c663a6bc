//! One run of a job in this process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_base::error::Diagnostic;
use tiderace_planner::plan::JobPlan;
use tiderace_runtime::runtime::{Job, RunOptions, ViewFeed, Worker};
use tiderace_storage::{PressureOptions, PressureWorker};

/// A started job. Dropping it aborts what still runs.
#[derive(Debug)]
pub struct Run {
    pub job: Arc<Job>,
    pub plan: Arc<JobPlan>,
    pub(crate) opened: Option<Instant>,
    _pressure: Option<PressureWorker>,
}

/// How a run has ended for this worker.
#[derive(Debug)]
pub enum RunEnd {
    /// All workers have read all their input and published all output.
    Finished,
    /// All workers have stopped at a last checkpoint, by the order with this ID.
    Ordered(String),
    /// This worker was asked to stop, and has. `interruption` says why there was no last checkpoint.
    Stopped { interruption: Option<String> },
    /// The job goes on with another run.
    Interrupted(String),
    /// This process must exit.
    Failed(Diagnostic),
}

impl Run {
    /// Starts the job's threads. A host that must not block calls this instead of [`Runner`](crate::Runner): without a `worker`
    /// there is never a second run.
    pub fn start(plan: Arc<JobPlan>, mut options: RunOptions, worker: Option<&Worker>, feed: Option<ViewFeed>) -> Self {
        // Only state with a directory can give memory back.
        let pressure = options.state_directory.is_some().then(|| PressureWorker::start(PressureOptions::default()));
        if let Some(pressure) = &pressure {
            options.pressure = pressure.gauge();
        }
        options.tuning = plan.tuning;
        let job = Arc::new(Job::launch(worker, plan.graph.clone(), options, feed));
        Self { job, plan, opened: None, _pressure: pressure }
    }

    /// The time since rows began to flow; `None` before that.
    pub fn open_for(&self) -> Option<Duration> {
        self.opened.map(|since| since.elapsed())
    }

    /// `error` with the record that the job has failed on, for readers who may see rows.
    pub fn with_refused_record(&self, error: Diagnostic) -> Diagnostic {
        self.job.refused_record().map_or(error.clone(), |record| record.told_with(error))
    }

    /// See [`Job::abandon`].
    pub fn abandon(self) {
        if let Some(job) = Arc::into_inner(self.job) {
            job.abandon();
        }
    }
}
