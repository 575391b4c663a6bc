//! A job inside a program.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::thread;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tiderace_runner::Run;

use super::builder::{PipelineBuilder, Restored, no_checkpoint_directory};
use super::inline::Inline;
use super::input::{Feed, Input, Start, read_position};
use super::subscription::Subscription;
use super::tables::Tables;
use crate::connect::Position;
use crate::error::{Code, Diagnostic, Diagnostics, RefusedRecord, Result};
use crate::ids::Epoch;
use crate::plan::{ExplainFormat, JobPlan, OperatorVerdict, ViewQuery};
use crate::runtime::{CheckpointOptions, Job, JobOptions, JobProgress, JobReport, RunOptions, panicked, positions};

/// How often blocking calls poll the job.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The stack size for planning a query, since expression trees are walked recursively. Only the used part takes memory.
const STACK_BYTES: usize = 64 << 20;

/// SQL that runs inside a program, on threads of its own or [inline](PipelineBuilder::inline): the program pushes rows in,
/// and reads changes or current rows out.
///
/// All methods may be called from any thread. A program may have several pipelines; they share nothing. Dropping one ends it at
/// once, as [`abort`](Self::abort) does, and leaves no thread behind. Methods that wait block the calling thread: in async code
/// call them through `spawn_blocking` or the like, or use [`Input::push_async`] and [`Subscription::next_async`].
#[derive(Debug)]
pub struct Pipeline {
    run: Run,
    tables: Arc<Tables>,
    checkpoints: Option<CheckpointOptions>,
    patience: Duration,
    restored: Option<Restored>,
    inline: Option<Arc<Inline>>,
}

impl Pipeline {
    /// Starts a pipeline on one core. See [`builder`](Self::builder) for other options.
    ///
    /// # Errors
    /// All errors in the SQL.
    pub fn start(sql: &str) -> Result<Self, Diagnostics> {
        Self::builder(sql).start()
    }

    /// A pipeline with options: cores, checkpoints, variables, tables without a statement.
    pub fn builder(sql: &str) -> PipelineBuilder {
        PipelineBuilder::new(sql)
    }

    /// Runs a job that was [planned](crate::plan::plan) before, with all options of the runtime. All its tables use their
    /// connectors; the program feeds or reads none. [`wait`](Self::wait) reports errors, including those at startup.
    #[doc(hidden)]
    #[must_use]
    pub fn run(plan: impl Into<Arc<JobPlan>>, options: JobOptions) -> Self {
        let tables = Tables::new(Arc::default(), Vec::new(), PipelineBuilder::INPUT_BYTES, PipelineBuilder::OUTPUT_BYTES);
        Self::launch(plan.into(), options.into(), Arc::new(tables), PipelineBuilder::PATIENCE, None)
    }

    /// Starts the threads of a job.
    pub(super) fn launch(
        plan: Arc<JobPlan>,
        options: RunOptions,
        tables: Arc<Tables>,
        patience: Duration,
        restored: Option<Restored>,
    ) -> Self {
        let checkpoints = options.checkpoints.clone();
        let run = Run::start(plan, options, None, None);
        tables.life.begin(run.job.pulse());
        run.job.pulse().call_at_end(Waker::from(tables.clone()));

        let inline = tables.life.is_inline.then(|| Arc::new(Inline::new(&tables, patience)));
        if let Some(inline) = &inline {
            for feed in &tables.feeds() {
                _ = feed.inline.set(inline.clone());
            }
        }

        Self { run, tables, checkpoints, patience, restored, inline }
    }

    /// What its start has done with the state of each source, stateful operator and sink. Empty without checkpoints.
    #[must_use]
    pub fn verdicts(&self) -> &[OperatorVerdict] {
        self.restored.as_ref().map_or(&[], |restored| &restored.verdicts)
    }

    /// Waits until every input knows its resume position. Returns the job's error if it has failed by then.
    pub(super) fn wait_until_open(&self, look_again: Duration) -> Result<()> {
        for feed in self.tables.feeds() {
            let mut waiting = feed.queue.look();
            while feed.start.get().is_none() && !self.run.job.is_finished() {
                waiting = feed.queue.wait(waiting, look_again);
            }
        }

        // The first push shouldn't wait for the start, nor process a backfill.
        self.inline.as_ref().map_or(Ok(()), |inline| inline.run_within(Duration::MAX))?;
        if self.run.job.is_finished() { self.wait().map(drop) } else { Ok(()) }
    }

    /// Feeds a table all its rows, except those that the checkpoint already covers.
    pub(super) fn preload(&self, table: &str, batches: &[RecordBatch]) -> Result<()> {
        // A table that no query reads needs no rows.
        let Ok(feed) = self.tables.feed(table) else { return Ok(()) };
        let mut held = feed.start.get().map_or(0, |start| start.rows);
        if feed.queue.look().is_closed {
            return Ok(());
        }

        for batch in batches {
            let rows = batch.num_rows() as u64;
            let passed = held.min(rows);
            held -= passed;
            if passed < rows {
                // The casts are safe: both counts are bounded by the rows in memory.
                feed.preload(&batch.slice(passed as usize, (rows - passed) as usize))?;
            }
        }

        feed.close();
        Ok(())
    }

    /// The input of a table that is created `WITH ('connector' = 'memory')` and read by a query.
    ///
    /// # Errors
    /// When there is none of that name ([`Code::UnknownTable`]).
    pub fn input(&self, table: &str) -> Result<Input> {
        self.tables.feed(table).map(|feed| Input { feed })
    }

    /// Subscribes to the changes of an in-memory table that the job writes (`INSERT INTO`), or of a bare `SELECT`: `result1`,
    /// `result2`, … in their order. Each allows one subscription; subscribe soon after the start, as the job blocks once the
    /// buffer is full.
    ///
    /// # Errors
    /// When there is no such output ([`Code::UnknownTable`]), or it already has a subscription ([`Code::OutputTaken`]).
    pub fn subscribe(&self, output: &str) -> Result<Subscription> {
        let outlet = self.tables.outlet(output)?;
        if !outlet.subscribe() {
            return Err(Diagnostic::new(Code::OutputTaken, format!("`{}` already has a subscription", outlet.name))
                .hint("share that subscription, or repeat the SELECT in the SQL"));
        }
        Ok(Subscription::new(outlet))
    }

    /// The changes of the first bare `SELECT`: [`subscribe("result1")`](Self::subscribe).
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe).
    pub fn results(&self) -> Result<Subscription> {
        let name = self.tables.first_result()?.name.clone();
        self.subscribe(&name)
    }

    /// A consistent snapshot of a materialized view, reflecting everything pushed before the call.
    ///
    /// # Errors
    /// When there is no such view ([`Code::UnknownView`]), or the job doesn't catch up within
    /// [`patience`](PipelineBuilder::patience).
    pub fn rows(&self, view: &str) -> Result<RecordBatch> {
        let views = &self.run.plan.views;
        let same = || views.iter().find(|(name, _)| name.eq_ignore_ascii_case(view)).map(|(_, found)| found);
        let Some(found) = views.get(view).or_else(same) else {
            let names = views.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Err(Diagnostic::new(Code::UnknownView, format!("there is no materialized view `{view}`")).hint(
                if names.is_empty() {
                    "the job has none: CREATE MATERIALIZED VIEW … AS SELECT … keeps a result".to_owned()
                } else {
                    format!("available: {names}")
                },
            ));
        };

        let (_, batches) = self.read_views(|| found.snapshot(self.patience))?;
        concat_batches(found.schema(), &batches).map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))
    }

    /// Runs a query over the materialized views; ORDER BY, LIMIT and joins are allowed. The result reflects everything pushed
    /// before the call. Each view is read as a snapshot.
    ///
    /// # Errors
    /// When the query is invalid, or as [`rows`](Self::rows).
    pub fn query(&self, sql: &str) -> Result<RecordBatch> {
        // Plan first, so that an invalid query fails without waiting.
        let query = on_own_thread(|| ViewQuery::plan(&self.run.plan.views, self.run.plan.settings.zone, sql))?;
        self.read_views(|| query.run(self.patience))
    }

    fn read_views<T: Send>(&self, read: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.flush()?;
        match &self.inline {
            Some(inline) => inline.read_views(|| on_own_thread(read)),
            None => on_own_thread(read),
        }
    }

    /// Waits until all rows and watermarks pushed before the call have been processed: its changes are in the subscriptions and views.
    ///
    /// # Errors
    /// When the job has failed, or doesn't catch up within [`patience`](PipelineBuilder::patience).
    pub fn flush(&self) -> Result<()> {
        if let Some(inline) = &self.inline {
            let _admitted = inline.admit();
            return inline.run();
        }

        // Each core that doesn't read a table reports once that it is idle.
        let other_cores = self.run.job.progress().cores.len() as u64 - 1;
        let counts = |feed: &Feed| (feed.pushed.load(Ordering::Relaxed), feed.time_reports.load(Ordering::Relaxed) + other_cores);
        let pushed: Vec<_> = self.tables.feeds().into_iter().map(|feed| (counts(&feed), feed)).collect();
        let deadline = Instant::now() + self.patience;

        let mut epoch = Epoch(0);
        for ((rows, time_reports), feed) in pushed {
            self.wait_for(deadline, "read the pushed rows", || {
                // Read before the epoch, which then includes them.
                let has_times = self.run.job.time_reports(&feed.table).is_none_or(|taken| taken >= time_reports);
                let (taken, last) = self.run.job.taken_in(&feed.table);
                epoch = epoch.max(last);
                has_times && taken >= rows
            })?;
        }

        let outlets = self.tables.outlets();
        self.wait_for(deadline, "process the pushed rows", || {
            self.run.job.has_come_to(epoch) && outlets.iter().all(|outlet| outlet.has_reached(epoch))
        })
    }

    /// Waits until a checkpoint covers everything pushed before the call: none of it needs to be pushed again after a crash. A
    /// checkpoint is taken every [`checkpoint_interval`](PipelineBuilder::checkpoint_interval), so this takes up to two
    /// intervals. Changes that subscriptions have yielded count as read; those still buffered must be read by another thread
    /// meanwhile.
    ///
    /// # Errors
    /// When the pipeline has no checkpoint directory, the job has failed, or no checkpoint completes within
    /// [`patience`](PipelineBuilder::patience).
    pub fn checkpoint(&self) -> Result<()> {
        let Some(checkpoints) = &self.checkpoints else { return Err(no_checkpoint_directory()) };
        for outlet in self.tables.outlets() {
            let waiting = outlet.queue.look();
            outlet.acknowledge_delivered();
            outlet.queue.tell(waiting);
        }

        let rows_at_start = |start: &Start| start.rows;
        let wanted: Vec<(String, u64)> = self
            .tables
            .feeds()
            .into_iter()
            .map(|feed| (feed.table.clone(), feed.start.get().map_or(0, rows_at_start) + feed.pushed.load(Ordering::Relaxed)))
            .collect();
        let completed = || self.run.job.completed_checkpoints().map_or(0, |(count, _)| count);

        // A checkpoint in flight may have been cut before this call, so wait for the one after it.
        let first = completed();
        let mut seen = None;
        let mut failure = None;
        let deadline = Instant::now() + self.patience;

        self.wait_for(deadline, "complete a checkpoint", || {
            let count = completed();
            if seen.replace(count) == Some(count) {
                return false;
            }

            match on_own_thread(|| positions(&checkpoints.directory)) {
                Ok(held) => {
                    let holds = |(table, rows): &(String, u64)| *rows == 0 || start_of(held.get(table)).rows >= *rows;
                    wanted.iter().all(holds) && (count >= first + 2 || wanted.iter().any(|(_, rows)| *rows > 0))
                }
                Err(error) => {
                    failure = Some(error);
                    true
                }
            }
        })?;
        failure.map_or(Ok(()), Err)?;

        // Sinks publish a checkpoint's output after it is complete.
        let stats = || self.run.job.checkpoint_stats().unwrap_or_default();
        let version = stats().last_version;
        self.wait_for(deadline, "publish a checkpoint's output", || stats().published_version >= version)
    }

    /// The input position covered by the newest complete checkpoint; earlier rows never need to be replayed. This is what
    /// [`Input::resumed_from`] would return after a crash right now.
    ///
    /// # Errors
    /// When the pipeline has no checkpoint directory, they can't be read, or the position can't be deserialized as `P`.
    pub fn committed<P: DeserializeOwned>(&self, table: &str) -> Result<Option<P>> {
        let Some(checkpoints) = &self.checkpoints else { return Err(no_checkpoint_directory()) };
        let feed = self.tables.feed(table)?;
        let held = on_own_thread(|| positions(&checkpoints.directory))?;
        read_position(&feed.table, start_of(held.get(&feed.table)))
    }

    /// Closes all inputs and waits for the job to end: all windows close, and every row is processed. For a pipeline with sources
    /// that never end, see [`stop`](Self::stop). Changes may be read afterwards: up to 1 GiB is buffered.
    ///
    /// # Errors
    /// The job's error, if it failed.
    pub fn finish(&self) -> Result<JobReport> {
        self.drain();
        for feed in &self.tables.feeds() {
            feed.close();
        }
        self.wait()
    }

    /// Stops accepting input, waits until every pushed row is processed, and ends the job. Open windows stay open: with
    /// checkpoints, the next start resumes from here. Changes may be read afterwards, as with [`finish`](Self::finish).
    ///
    /// # Errors
    /// The job's error, if it failed.
    pub fn stop(&self) -> Result<JobReport> {
        let feeds = self.tables.feeds();
        for feed in &feeds {
            feed.stop();
        }
        self.drain();

        for feed in feeds {
            let mut waiting = feed.queue.look();
            while !waiting.is_empty() && !self.run.job.is_finished() {
                waiting = feed.queue.wait(waiting, POLL_INTERVAL);
            }
        }

        self.run.job.stop();
        self.wait()
    }

    /// Ends the job immediately, discarding work in flight. With checkpoints, the next start resumes from the last one.
    pub fn abort(&self) {
        self.run.job.abort();
        self.tables.wake_all();
    }

    /// Waits until the job has ended by itself: all inputs were closed, and other sources are exhausted.
    ///
    /// # Errors
    /// The job's error, if it failed.
    pub fn wait(&self) -> Result<JobReport> {
        self.run.job.wait().map_err(|error| self.tables.life.failure().unwrap_or(error))
    }

    /// Whether the job has ended, successfully or not, so that [`wait`](Self::wait) returns at once.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.run.job.is_settled()
    }

    /// Rows, event time and memory of each node, as of its last mark.
    #[must_use]
    pub fn progress(&self) -> JobProgress {
        self.run.job.progress()
    }

    /// The record that the job failed on, if any. Errors don't show it, as they go to logs.
    #[must_use]
    pub fn refused_record(&self) -> Option<RefusedRecord> {
        self.run.job.refused_record()
    }

    /// The plan in readable form: the operators and the state that each keeps.
    #[must_use]
    pub fn explain(&self) -> String {
        self.run.plan.explain(ExplainFormat::Text)
    }

    /// The plan itself.
    #[doc(hidden)]
    #[must_use]
    pub fn plan(&self) -> &JobPlan {
        &self.run.plan
    }

    /// The underlying job, for runtime details or to stop it without waiting.
    #[doc(hidden)]
    #[must_use]
    pub fn job(&self) -> &Job {
        &self.run.job
    }

    /// Ends at once without waiting for threads that are inside a blocking call: for a process that is about to end.
    pub fn abandon(self) {
        self.run.abandon();
    }

    /// The output of the SQL's `SHOW`, `DESCRIBE` and `EXPLAIN` statements, in order.
    #[must_use]
    pub fn texts(&self) -> &[String] {
        &self.run.plan.texts
    }

    fn drain(&self) {
        self.tables.life.drain();
        self.tables.wake_all();
    }

    /// Polls until `is_so` returns true.
    fn wait_for(&self, deadline: Instant, what: &str, mut is_so: impl FnMut() -> bool) -> Result<()> {
        loop {
            if is_so() {
                return Ok(());
            }

            if self.run.job.is_finished() {
                // Writer threads may end later than the cores.
                self.wait()?;
                if is_so() {
                    return Ok(());
                }
                return Err(Diagnostic::new(Code::SourceUnavailable, format!("the pipeline ended before it could {what}")));
            }

            if Instant::now() >= deadline {
                let full = self.tables.outlets().into_iter().find(|outlet| outlet.is_full());
                let message = format!("the pipeline didn't {what} within {} ms", self.patience.as_millis());
                let error = Diagnostic::new(Code::SourceUnavailable, message);
                return Err(match full {
                    Some(full) => {
                        error.hint(format!("it is waiting for a reader: read the subscription to `{}`, or drop it", full.name))
                    }
                    None => error.hint("it may be behind: try again, or give it more cores"),
                });
            }

            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Derives an input's position from its source's positions on all cores, only one of which is non-empty.
fn start_of(positions: Option<&Vec<Position>>) -> Start {
    let entry = positions.into_iter().flatten().find_map(|position| position.values().next());
    let field = |name: &str| entry.and_then(|entry| entry.get(name));
    Start { rows: field("rows").and_then(Value::as_u64).unwrap_or(0), at: field("at").cloned() }
}

/// Runs `work` on a thread that belongs to no async runtime: some of our code blocks on futures, which panics inside a runtime.
pub(super) fn on_own_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| {
        match thread::Builder::new().name("pipeline".to_owned()).stack_size(STACK_BYTES).spawn_scoped(scope, work) {
            Ok(thread) => thread.join().unwrap_or_else(|panic| Err(panicked(&*panic))),
            Err(error) => Err(Diagnostic::new(Code::Internal, format!("cannot start a thread: {error}"))),
        }
    })
}
