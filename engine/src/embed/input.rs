//! Rows from the program to a table of its job.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::columns;
use super::inline::Inline;
use super::life::Life;
use super::queue::{Queue, Waiting};
use crate::batch::{DeltaBatch, Weights, values_bytes};
use crate::connect::EventTime;
use crate::error::{Code, Diagnostic, Result};

/// How long a waiting thread sleeps before it checks again without being notified.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Feeds a table of a running [`Pipeline`](super::Pipeline); clones feed the same one. Rows are taken in the order in which they are pushed.
///
/// At most [`PipelineBuilder::input_bytes`](super::PipelineBuilder::input_bytes) are buffered here, plus some in flight to the
/// job; beyond that, [`push`](Self::push) blocks.
#[derive(Clone, Debug)]
pub struct Input {
    pub(super) feed: Arc<Feed>,
}

/// State shared by an input, the job's source and the pipeline.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) table: String,
    /// The columns that the table declares.
    pub(super) columns: SchemaRef,
    /// Whether rows may be retracted.
    pub(super) is_changelog: bool,
    pub(super) bytes_max: usize,
    pub(super) queue: Queue<FeedItem>,
    /// Rows that were put into the queue in this run.
    pub(super) pushed: AtomicU64,
    /// Reports of event time that were put into the queue in this run.
    pub(super) time_reports: AtomicU64,
    pub(super) has_watermark: AtomicBool,
    /// Whether the core takes rows from the queue itself, instead of a thread that reads ahead.
    pub(super) is_read_on_core: AtomicBool,
    /// Wakes that core.
    pub(super) reader: OnceLock<Waker>,
    /// Set if the thread that adds input runs the job.
    pub(super) inline: OnceLock<Arc<Inline>>,
    /// Fires when everything has been read and no more rows will arrive.
    pub(super) end: End,
    /// Set when the job's source has been opened.
    pub(super) start: OnceLock<Start>,
    pub(super) life: Arc<Life>,
}

/// A one-time event that threads and cores can wait for.
#[derive(Debug, Default)]
pub(super) struct End {
    has_come: AtomicBool,
    cores: Mutex<Vec<Waker>>,
    news: Condvar,
}

impl End {
    fn cores(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.cores.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn come(&self) {
        self.has_come.store(true, Ordering::Release);
        let cores = std::mem::take(&mut *self.cores());
        self.news.notify_all();
        for waker in cores {
            waker.wake();
        }
    }

    pub(super) fn has_come(&self) -> bool {
        self.has_come.load(Ordering::Acquire)
    }

    /// Has `waker` called if the event occurs later.
    pub(super) fn remember(&self, waker: &Waker) {
        self.cores().push(waker.clone());
    }

    /// Waits up to `patience` for the event; returns whether it has occurred.
    pub(super) fn wait(&self, patience: Duration) -> bool {
        drop(self.news.wait_timeout_while(self.cores(), patience, |_| !self.has_come()));
        self.has_come()
    }
}

/// A message from the program to the source.
#[derive(Debug)]
pub(super) enum FeedItem {
    Rows(DeltaBatch, Option<Value>),
    Time(EventTime),
}

/// A source's starting position, from the checkpoint.
#[derive(Clone, Debug, Default)]
pub(super) struct Start {
    pub(super) rows: u64,
    pub(super) at: Option<Value>,
}

/// Rows, optionally with the input position to resume from after a restart.
#[derive(Clone, Debug)]
pub struct InputBatch {
    rows: RecordBatch,
    weights: Option<Vec<i64>>,
    at: Option<Result<Value, String>>,
}

impl InputBatch {
    /// The maximum size of a position, in bytes of JSON.
    pub const POSITION_BYTES_MAX: usize = 64 << 10;

    /// Rows without a position of their own.
    #[must_use]
    pub fn new(rows: RecordBatch) -> Self {
        Self { rows, weights: None, at: None }
    }

    /// Attaches the position in the program's own input up to which everything is pushed with this batch: an offset, a file and
    /// line, or anything else serializable. Checkpoints store it with the rows; [`Input::resumed_from`] returns it.
    #[must_use]
    pub fn at(self, position: impl Serialize) -> Self {
        let at = serde_json::to_value(position).map_err(|e| e.to_string());
        Self { at: Some(at), ..self }
    }

    /// Attaches a weight to each row: how many times it is inserted or, if negative, retracted. Only for tables declared as a
    /// [`changelog`](super::PipelineBuilder::changelog). An update retracts the old row and inserts the new one, in one batch.
    #[must_use]
    pub fn weights(self, weights: Vec<i64>) -> Self {
        Self { weights: Some(weights), ..self }
    }

    /// The rows.
    #[must_use]
    pub fn rows(&self) -> &RecordBatch {
        &self.rows
    }
}

impl From<RecordBatch> for InputBatch {
    fn from(rows: RecordBatch) -> Self {
        Self::new(rows)
    }
}

/// Why [`Input::try_push`] didn't take a batch.
#[derive(Debug)]
#[non_exhaustive]
pub enum TryPushError {
    /// The queue is full. The batch is returned.
    Full(InputBatch),
    /// The batch was rejected; retrying won't help.
    Refused(Diagnostic),
}

impl std::fmt::Display for TryPushError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Full(_) => f.write_str("the input buffer is full; retry when the job has read some rows"),
            Self::Refused(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for TryPushError {}

/// The outcome of an offer.
enum OfferOutcome {
    Taken,
    Full(FeedItem),
}

impl Input {
    /// The table's name.
    #[must_use]
    pub fn table(&self) -> &str {
        &self.feed.table
    }

    /// The table's columns, without computed ones.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.feed.columns
    }

    /// Hands rows to the job, and waits while its queue is full. Columns are matched by name, in any order. An
    /// [inline](super::PipelineBuilder::inline) pipeline processes them before this returns.
    ///
    /// # Errors
    /// When columns or types don't match the table's, when the input was closed ([`Code::InputClosed`]), or when the job has
    /// failed.
    pub fn push(&self, batch: impl Into<InputBatch>) -> Result<()> {
        let (mut fed, bytes) = self.feed.prepare(batch.into())?;
        let mut since = None;
        loop {
            match self.feed.offer(fed, bytes, self.feed.bytes_max)? {
                OfferOutcome::Taken => return Ok(()),
                OfferOutcome::Full(back) => fed = back,
            }

            if let Some(inline) = self.feed.inline.get() {
                inline.wait_for_reader(*since.get_or_insert_with(Instant::now))?;
            }

            let waiting = self.feed.queue.look();
            if !waiting.has_capacity(self.feed.bytes_max) && !waiting.is_over() {
                drop(self.feed.queue.wait(waiting, RECHECK_INTERVAL));
            }
        }
    }

    /// As [`push`](Self::push), but gives the batch back when the queue is full.
    ///
    /// # Errors
    /// See [`TryPushError`].
    pub fn try_push(&self, batch: impl Into<InputBatch>) -> Result<(), TryPushError> {
        let batch = batch.into();
        let (fed, bytes) = self.feed.prepare(batch.clone()).map_err(TryPushError::Refused)?;
        match self.feed.offer(fed, bytes, self.feed.bytes_max).map_err(TryPushError::Refused)? {
            OfferOutcome::Taken => Ok(()),
            OfferOutcome::Full(_) => Err(TryPushError::Full(batch)),
        }
    }

    /// As [`push`](Self::push), for a task of any async runtime. A future that is dropped before it is ready has pushed nothing.
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub async fn push_async(&self, batch: impl Into<InputBatch>) -> Result<()> {
        let (fed, bytes) = self.feed.prepare(batch.into())?;
        let mut fed = Some(fed);

        poll_fn(|cx| {
            let Some(next) = fed.take() else { return Poll::Ready(Ok(())) };
            // Register the waker first, so that space freed right after the offer wakes this task.
            self.feed.queue.look().remember(cx);
            if let Some(inline) = self.feed.inline.get() {
                inline.remember(cx);
            }

            match self.feed.offer(next, bytes, self.feed.bytes_max) {
                Ok(OfferOutcome::Taken) => Poll::Ready(Ok(())),
                Ok(OfferOutcome::Full(back)) => {
                    fed = Some(back);
                    Poll::Pending
                }
                Err(error) => Poll::Ready(Err(error)),
            }
        })
        .await
    }

    /// Pushes structs or maps as rows, matching fields to columns by name.
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub fn push_rows<T: Serialize>(&self, rows: &[T]) -> Result<()> {
        self.push(self.batch(rows)?)
    }

    /// Converts structs or maps to a batch of this table, for [`push`](Self::push) with a position, [`try_push`](Self::try_push)
    /// or [`push_async`](Self::push_async).
    ///
    /// # Errors
    /// When a field is none of the table's columns, or its value doesn't fit the column's type.
    pub fn batch<T: Serialize>(&self, rows: &[T]) -> Result<RecordBatch> {
        columns::from_serde(&self.feed.table, &self.feed.columns, rows)
    }

    /// Declares that no more rows with an event time before `time_us` (µs since 1970) will arrive, closing windows that end by
    /// then. Needed only if the table's WATERMARK, which is derived from the rows, advances too slowly.
    ///
    /// # Errors
    /// When the table has no WATERMARK, or as [`push`](Self::push).
    pub fn advance_watermark(&self, time_us: i64) -> Result<()> {
        self.say(EventTime::Reached(time_us))
    }

    /// Marks the input idle until its next row, so that it doesn't hold back the watermark. (If all other tables of a query are closed,
    /// this ends the query's event time: any further rows are late.)
    ///
    /// # Errors
    /// As [`advance_watermark`](Self::advance_watermark).
    pub fn idle(&self) -> Result<()> {
        self.say(EventTime::Idle)
    }

    fn say(&self, time: EventTime) -> Result<()> {
        if !self.feed.has_watermark.load(Ordering::Relaxed) {
            let message = format!("table `{}` has no WATERMARK, so it has no event time", self.feed.table);
            return Err(Diagnostic::new(Code::NoTimeAttribute, message)
                .hint("declare one: WATERMARK FOR column AS column - INTERVAL '5' SECOND"));
        }
        // Time messages are tiny, so they bypass the queue's limit.
        self.feed.offer(FeedItem::Time(time), 0, usize::MAX).map(drop)
    }

    /// Closes the input permanently. When all inputs of a job are closed and other sources are exhausted, all windows close and
    /// the job ends.
    pub fn close(&self) {
        self.feed.close();
    }

    /// The input position at the checkpoint that the job resumed from: that of the last batch it includes ([`InputBatch::at`]),
    /// or the total number of rows pushed if batches had no position. `None` if no checkpoint covers this table: start from the
    /// beginning. Push exactly the rows after this position again.
    ///
    /// ```no_run
    /// # fn f<Order: serde::Serialize>(orders: tiderace_engine::Input, all: Vec<Order>) -> tiderace_engine::error::Result<()> {
    /// let done: usize = orders.resumed_from()?.unwrap_or(0);
    /// orders.push_rows(&all[done..])?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// When the stored position can't be deserialized as `P`.
    pub fn resumed_from<P: DeserializeOwned>(&self) -> Result<Option<P>> {
        let start = self.feed.start.get().cloned().unwrap_or_default();
        read_position(&self.feed.table, start)
    }
}

/// The size of a queued batch, including string contents.
pub(super) fn held_bytes(rows: &RecordBatch) -> usize {
    let bytes: usize = rows.columns().iter().map(|column| values_bytes(column.as_ref(), 0, column.len())).sum();
    bytes.max(DeltaBatch::BYTES_MIN)
}

/// Deserializes a position into the program's type.
pub(super) fn read_position<P: DeserializeOwned>(table: &str, start: Start) -> Result<Option<P>> {
    let value = match start {
        Start { at: Some(at), .. } => at,
        Start { rows: 0, at: None } => return Ok(None),
        Start { rows, at: None } => Value::from(rows),
    };

    let text = value.to_string();
    serde_json::from_value(value).map(Some).map_err(|e| {
        let message = format!("table `{table}`: cannot convert the stored position {text} to the requested type: {e}");
        Diagnostic::new(Code::InvalidArgument, message)
    })
}

impl Feed {
    /// Converts a batch to the table's columns and computes its size in the queue.
    fn prepare(&self, batch: InputBatch) -> Result<(FeedItem, usize)> {
        // Arrow has checked a batch against its own schema.
        let fits = *batch.rows.schema_ref() == self.columns;
        let rows = if fits { batch.rows } else { columns::fit(&self.table, &self.columns, &batch.rows)? };
        let weights = self.weights_of(&rows, batch.weights)?;
        let refuse = |why: String| {
            let message = format!("table `{}`: cannot store the position: {why}", self.table);
            Err(Diagnostic::new(Code::InvalidArgument, message))
        };

        let at = match batch.at {
            Some(Ok(at)) => {
                let bytes = at.to_string().len();
                if bytes > InputBatch::POSITION_BYTES_MAX {
                    return refuse(format!(
                        "it has {bytes} bytes, which exceeds the limit of {}",
                        InputBatch::POSITION_BYTES_MAX
                    ));
                }
                Some(at)
            }
            Some(Err(why)) => return refuse(why),
            None => None,
        };

        let bytes = held_bytes(&rows);
        Ok((FeedItem::Rows(DeltaBatch::new(rows, weights), at), bytes))
    }

    fn weights_of(&self, rows: &RecordBatch, weights: Option<Vec<i64>>) -> Result<Weights> {
        let Some(weights) = weights else { return Ok(Weights::Ones(rows.num_rows())) };
        let refuse = |why: String| Err(Diagnostic::new(Code::InvalidArgument, format!("table `{}`: {why}", self.table)));
        if weights.len() != rows.num_rows() {
            return refuse(format!("got {} rows but {} weights", rows.num_rows(), weights.len()));
        }
        if let Some(row) = weights.iter().position(|weight| *weight == 0) {
            return refuse(format!("row {row} has weight 0; omit it"));
        }

        if !self.is_changelog && weights.iter().any(|weight| *weight < 0) {
            return refuse("cannot retract rows, because the table is append-only".to_owned()).map_err(|e| {
                e.hint(format!("declare it as a changelog when you build the pipeline: .changelog(\"{}\")", self.table))
            });
        }

        Ok(Weights::from_vec(weights))
    }

    fn offer(&self, fed: FeedItem, bytes: usize, bytes_max: usize) -> Result<OfferOutcome> {
        let inline = self.inline.get();
        let _admitted = inline.map(|inline| inline.admit());
        let awaits_reader = bytes_max < usize::MAX && inline.is_some_and(|inline| inline.full_outlet().is_some());
        let mut waiting = self.queue.look();
        if waiting.is_over() {
            drop(waiting);
            return Err(self.over());
        }

        if awaits_reader || !waiting.has_capacity(bytes_max) {
            return Ok(OfferOutcome::Full(fed));
        }

        match &fed {
            FeedItem::Rows(rows, _) => self.pushed.fetch_add(rows.num_rows() as u64, Ordering::Relaxed),
            FeedItem::Time(_) => self.time_reports.fetch_add(1, Ordering::Relaxed),
        };

        waiting.put(fed, bytes);
        self.tell_reader(waiting);
        inline.map_or(Ok(()), |inline| inline.run()).map(|()| OfferOutcome::Taken)
    }

    fn tell_reader(&self, waiting: MutexGuard<'_, Waiting<FeedItem>>) {
        self.queue.tell(waiting);
        if let Some(waker) = self.reader.get() {
            waker.wake_by_ref();
        }
    }

    /// Queues rows given up front. They are already in memory, so the limit doesn't apply.
    pub(super) fn preload(&self, rows: &RecordBatch) -> Result<()> {
        let (fed, bytes) = self.prepare(InputBatch::new(rows.clone()))?;
        self.offer(fed, bytes, usize::MAX).map(drop)
    }

    pub(super) fn close(&self) {
        let mut waiting = self.queue.look();
        waiting.is_closed = true;
        self.tell_reader(waiting);
        // A failure ends the job, whose subscriptions and `wait` report it.
        if let Some(inline) = self.inline.get() {
            _ = inline.run();
        }
    }

    /// Rejects further rows until the next start.
    pub(super) fn stop(&self) {
        let mut waiting = self.queue.look();
        waiting.is_stopped = true;
        self.queue.tell(waiting);
    }

    /// The error explaining why rows are no longer accepted.
    fn over(&self) -> Diagnostic {
        self.life.failure().unwrap_or_else(|| {
            Diagnostic::new(Code::InputClosed, format!("table `{}` accepts no more rows: its input was closed, or the job has ended", self.table))
                .hint("push before close(), finish() and stop(); a job that resumes from a checkpoint of finished input accepts no rows either")
        })
    }
}
