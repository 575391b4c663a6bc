//! Connects the SQL server, the webhook tables and the console to each run of a job.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiderace_access::Access;
use tiderace_console::{Column, Console, QueryFn, QueryResult, Sample};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::{Job, ViewFeed};
use tiderace_engine::sync::lock;
use tiderace_pgwire::{JobInfo, OtherProtocol};
use tiderace_runner::group::Group;
use tiderace_views::{Options, ViewStatus, Views};
use tiderace_webhook::Webhooks;

use super::ports::{Listeners, Ports, sql_server};
use super::samples;
use crate::job::ingest;

/// How long SQL clients may take at the end to get their last changes, and the reason why they are disconnected.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);
const HISTORY_FOLDER: &str = ".views";

/// What serving a run may use.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Resources {
    /// For the copies of the views, and for queries.
    pub memory_bytes: usize,
    /// See [`ingest::folder`].
    pub ingest_folder: Option<PathBuf>,
    /// For the rows that exceed the memory, and the history of views. Without it, rows go to `$TMPDIR`.
    pub directory: Option<PathBuf>,
}

/// The ports of worker 0.
pub struct Server {
    sql: tiderace_pgwire::Server,
    webhooks: Webhooks,
    console: Console,
    workers: usize,
    /// Of the current run, or of the one that finished the job.
    views: Mutex<Option<Views>>,
    /// The rows of `SHOW JOB`.
    status: Arc<Mutex<Vec<(String, String)>>>,
    ports: Ports,
}

impl Server {
    /// Until the first run, only the console answers.
    pub fn open(job: &str, workers: usize, listeners: Listeners, access: Access, protocols: &[OtherProtocol]) -> Result<Self> {
        let sql = sql_server(job, access.clone(), protocols);
        let webhooks = Webhooks::new();
        let console = Console::new(job, workers);
        let router = sql.router().merge(webhooks.router(access.clone())).merge(console.router(access, query_box(sql.clone())));
        let ports = Ports::open(listeners, Some(sql.clone()), router)?;
        let status = Arc::new(Mutex::new(status_rows(workers, &samples::sample(0, None, None))));
        Ok(Self { sql, webhooks, console, workers, views: Mutex::default(), status, ports })
    }

    /// The run of `plan` must be started with the returned feed. All views are copied, so that a new grant needs no new run.
    pub fn start_run(&self, plan: &JobPlan, resources: &Resources) -> Result<ViewFeed> {
        self.webhooks.attach(ingest::sources(plan), resources.ingest_folder.as_deref())?;
        let options =
            Options::new(resources.memory_bytes).spill_to(resources.directory.clone().unwrap_or_else(std::env::temp_dir));
        let (views, feed) = Views::start(
            plan,
            options.keep_history_in(resources.directory.as_ref().map(|directory| directory.join(HISTORY_FOLDER))),
        )?;
        self.webhooks.report_epochs(views.write_listener());

        let status = self.status.clone();
        self.console.set_sql(plan.shown_sql());
        self.console.set_plan(samples::plan(plan));
        self.sql.start_run(views.clone(), JobInfo::new(plan).with_status(move || lock(&status).clone()));
        *lock(&self.views) = Some(views);
        Ok(feed)
    }

    /// Like [`Self::start_run`], where another process may take over: reads are answered only while this one's lease holds.
    pub fn start_leased_run(&self, plan: &JobPlan, resources: &Resources, group: &Group) -> Result<ViewFeed> {
        let feed = self.start_run(plan, resources)?;
        if let Some(views) = lock(&self.views).as_ref().filter(|_| group.has_failover()) {
            views.confirm_reads_with(group.lease_check(0));
        }
        Ok(feed)
    }

    /// Why the views need a new run. That waits for a checkpoint, so that the job gets ahead even if the disk stays bad.
    pub fn restart_reason(&self, job: &Job) -> Option<&'static str> {
        let is_damaged = lock(&self.views).as_ref().is_some_and(Views::is_damaged);
        let is_due = is_damaged && job.checkpoint_stats().is_some_and(|checkpoints| checkpoints.completed > 0);
        is_due.then_some("served rows are damaged on disk, and must be loaded again")
    }

    /// Closes the SQL connections: the next run may undo what they have seen.
    pub fn end_run(&self) {
        self.sql.end_run();
        *lock(&self.views) = None;
    }

    /// Lists the end of a run among the console's errors. `reason` has no secrets.
    pub fn record_interruption(&self, reason: String) {
        self.record_failure(jiff::Timestamp::now().as_millisecond(), &Diagnostic::new(Code::RunInterrupted, reason));
    }

    /// Records the error that ends the process, and gives an open console the time to fetch it.
    pub fn show_last_failure(&self, error: &Diagnostic) {
        self.record_failure(jiff::Timestamp::now().as_millisecond(), error);
        if self.console.is_watched() {
            std::thread::sleep(2 * tiderace_console::SAMPLE_INTERVAL);
        }
    }

    pub fn record_failure(&self, at_ms: i64, error: &Diagnostic) {
        self.console.record_failure(at_ms, samples::problem(error));
    }

    /// Takes the sample of any worker.
    pub fn record(&self, sample: Sample) {
        if sample.worker == 0 {
            *lock(&self.status) = status_rows(self.workers, &sample);
        }
        self.console.record(sample);
    }

    /// `None` between runs.
    pub fn views(&self) -> Option<Vec<ViewStatus>> {
        lock(&self.views).as_ref().map(Views::status)
    }

    pub fn connections(&self) -> usize {
        self.sql.connections()
    }

    /// Lets responses that are on their way finish, and closes the ports.
    pub fn close(&self) {
        self.end_run();
        let began = Instant::now();
        while self.connections() > 0 && began.elapsed() < CLOSE_TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.ports.close();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.close();
    }
}

fn status_rows(workers: usize, sample: &Sample) -> Vec<(String, String)> {
    let has_ended = !sample.nodes.is_empty() && sample.nodes.iter().all(|node| node.ended);
    let waiting_for = sample.waiting_for.clone().filter(|_| !has_ended);
    let state = waiting_for.as_ref().map_or(if has_ended { "finished" } else { "running" }, |_| "waiting");
    let checkpoint = sample.checkpoints.iter().flatten().map(|checkpoint| checkpoint.version).max();
    let rows = [
        ("state", Some(state.to_owned())),
        ("waiting for", waiting_for),
        ("workers", Some(workers.to_string())),
        ("cores", (!sample.cores.is_empty()).then(|| (workers * sample.cores.len()).to_string())),
        ("last checkpoint", checkpoint.map(|version| version.to_string())),
    ];
    rows.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// The console's queries have the permissions and limits of any other.
fn query_box(sql: tiderace_pgwire::Server) -> QueryFn {
    Arc::new(move |login, statement| {
        let sql = sql.clone();
        Box::pin(async move {
            let text = sql.query(&login, &statement, QueryResult::ROWS_MAX).await.map_err(|error| samples::problem(&error))?;
            let mut result =
                QueryResult::new(text.columns.into_iter().map(|(name, is_numeric)| Column { name, is_numeric }).collect());
            let is_complete = text.rows.into_iter().all(|row| result.push(row));
            result.is_truncated = text.is_truncated || !is_complete;
            Ok(result)
        })
    })
}
