//! Keeps what workers report, and renders it as the JSON that the pages read.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::bottleneck::Diagnosis;
use crate::checkpoints::Checkpoints;
use crate::errors::Errors;
use crate::history::{History, Point};
use crate::overview::{Overview, Reports};
use crate::sample::{Plan, Problem, Sample};

/// An open page asks every second.
const WATCHED_FOR: Duration = Duration::from_secs(3);

/// The console of one job. Clones share their data, which outlives the job's runs.
#[derive(Clone, Debug)]
pub struct Console {
    store: Arc<Mutex<Store>>,
    started: (Instant, SystemTime),
}

impl Console {
    /// A console without samples.
    #[must_use]
    pub fn new(job: &str, workers: usize) -> Self {
        Self { store: Arc::new(Mutex::new(Store::new(job, workers))), started: (Instant::now(), SystemTime::now()) }
    }

    /// Sets the graph that the following samples describe.
    pub fn set_plan(&self, plan: Plan) {
        self.lock().set_plan(plan, self.now_ms());
    }

    /// Sets the job's SQL. It must have no secrets.
    #[doc(hidden)]
    pub fn set_sql(&self, sql: &str) {
        sql.clone_into(&mut self.lock().sql);
    }

    /// Adds a worker's sample.
    pub fn record(&self, sample: Sample) {
        self.lock().record(sample, self.now_ms());
    }

    /// Adds the error that ended a run, with its Unix time.
    pub fn record_failure(&self, at_ms: i64, problem: Problem) {
        self.lock().errors.add(None, problem, 1, at_ms);
    }

    /// Whether a page is open, judging by its last request.
    #[must_use]
    pub fn is_watched(&self) -> bool {
        self.lock().asked.is_some_and(|asked| asked.elapsed() < WATCHED_FOR)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Unix time that never goes back.
    pub(crate) fn now_ms(&self) -> i64 {
        (self.started.1.duration_since(UNIX_EPOCH).unwrap_or_default() + self.started.0.elapsed()).as_millis() as i64
    }
}

#[derive(Debug, Default)]
pub(crate) struct Store {
    job: String,
    pub plan: Plan,
    pub sql: String,
    /// When a page last asked for the status.
    pub asked: Option<Instant>,
    /// When the plan changed, which tells an open page to load it again.
    planned_ms: i64,
    workers: Vec<Reports>,
    pub history: History,
    checkpoints: Option<Checkpoints>,
    errors: Errors,
}

impl Store {
    pub fn new(job: &str, workers: usize) -> Self {
        Self { job: job.to_owned(), workers: (0..workers.max(1)).map(|_| Reports::default()).collect(), ..Self::default() }
    }

    pub fn set_plan(&mut self, plan: Plan, now_ms: i64) {
        if self.plan != plan {
            self.plan = plan;
            self.planned_ms = now_ms;
            self.history = History::default();
            self.workers.fill_with(Reports::default);
        }
    }

    pub fn record(&mut self, sample: Sample, now_ms: i64) {
        let Some(reports) = self.workers.get_mut(sample.worker) else { return };
        if let Some(parts) = &sample.checkpoints {
            self.checkpoints.get_or_insert_default().record(sample.worker, parts);
        }

        self.errors.add_rejected(&self.plan, &reports.last, &sample, now_ms);
        reports.push(sample, now_ms);
        if self.history.is_due(now_ms) {
            self.history.push(&self.plan, &Overview::new(&self.plan, &mut self.workers, now_ms), now_ms);
        }
    }

    /// `Status` in `web/types.d.ts`.
    pub fn status(&mut self, now_ms: i64) -> Value {
        let overview = Overview::new(&self.plan, &mut self.workers, now_ms);
        json!({
            "name": self.job,
            "planned_ms": self.planned_ms,
            "total": Point::of_job(&self.plan, &overview, now_ms),
            "diagnosis": Diagnosis::new(&self.plan, &overview),
            "job": overview,
            "checkpoints": self.checkpoints.as_ref().map(Checkpoints::merged),
            "errors": self.errors,
        })
    }
}
