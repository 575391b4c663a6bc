//! The workers of a job in one process, each with its own plan and checkpoint directory. The tests of the connector crates include
//! this file, too.
#![allow(dead_code, reason = "each crate uses a part")]

#[path = "moves.rs"]
pub mod moves;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tiderace_engine::connect::{Connectors, SourceRef};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::{CheckpointOptions, Job, JobOptions, Worker};

const TIMEOUT: Duration = Duration::from_secs(300);

pub struct Group {
    workers: Vec<Worker>,
    connectors: Connectors,
    /// Per worker.
    pub cores: usize,
    pub checkpoint_interval_ms: u64,
    directory: Option<PathBuf>,
}

impl Group {
    /// Without a directory the job keeps no checkpoints.
    pub fn new(workers: usize, connectors: Connectors, directory: Option<&Path>) -> Self {
        let directory = directory.map(Path::to_owned);
        Self { workers: Worker::in_process(workers), connectors, cores: 1, checkpoint_interval_ms: 100, directory }
    }

    /// Starts the next run. `{worker}` in the SQL stands for each worker's ordinal.
    pub fn start(&self, sql: &str) -> Run {
        let mut sources = Vec::new();
        let start = |(index, worker): (usize, &Worker)| {
            let options = Planner::new().cores(self.cores * self.workers.len());
            let sql = sql.replace("{worker}", &index.to_string());
            let graph = options.clone().connectors(self.connectors.clone()).plan(&sql).unwrap().graph;
            graph.check_workers().unwrap();
            sources.extend(graph.sources().map(|(_, source)| source.clone()));

            let checkpoints = self.directory.as_ref().map(|directory| CheckpointOptions {
                directory: directory.join(format!("worker-{index}")),
                interval_ms: self.checkpoint_interval_ms,
                definition: "test".to_owned(),
                reopens_finished: false,
            });

            let options =
                JobOptions { cores: self.cores, pin: false, interval_ms: 25, spin_us: 0, checkpoints, ..JobOptions::default() };
            Job::start_as(worker, graph, options)
        };
        Run { jobs: self.workers.iter().enumerate().map(start).collect(), sources }
    }
}

pub struct Run {
    /// By worker.
    pub jobs: Vec<Job>,
    /// Those of all workers.
    pub sources: Vec<SourceRef>,
}

impl Run {
    /// Waits for a condition while all workers run.
    #[track_caller]
    pub fn until(&self, mut holds: impl FnMut() -> bool) {
        let since = Instant::now();
        while !holds() {
            assert!(!self.jobs.iter().any(Job::is_finished), "the run has ended: {:?}", self.failure());
            assert!(since.elapsed() < TIMEOUT, "timeout: {:?}", Vec::from_iter(self.jobs.iter().map(Job::connectors)));
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// How many rows of a table all workers have read in this run.
    pub fn rows_read(&self, table: &str) -> u64 {
        self.jobs.iter().map(|job| job.progress().node(table).map_or(0, |node| node.rows_in)).sum()
    }

    /// Waits for the end. Returns the error of the worker that caused it, if any.
    #[track_caller]
    pub fn failure(&self) -> Option<Diagnostic> {
        let since = Instant::now();
        while !self.jobs.iter().all(Job::is_finished) {
            assert!(since.elapsed() < TIMEOUT, "timeout: {:?}", Vec::from_iter(self.jobs.iter().map(Job::connectors)));
            std::thread::sleep(Duration::from_millis(20));
        }
        self.jobs.iter().filter_map(|job| job.wait().err()).min_by_key(|error| error.code == Code::RunInterrupted)
    }

    #[track_caller]
    pub fn finish(self) {
        assert_eq!(self.failure(), None);
    }

    /// Waits until the run is open, as an earlier stop would abort it.
    #[track_caller]
    pub fn stop(self) {
        self.until(|| self.jobs.iter().all(Job::is_open));
        self.jobs[0].stop();
        self.finish();
    }

    /// Aborts one worker, which interrupts the others.
    #[track_caller]
    pub fn abort(self, worker: usize) {
        self.jobs[worker].abort();
        assert_eq!(self.failure().filter(|error| error.code != Code::RunInterrupted), None);
    }
}
