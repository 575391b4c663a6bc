//! What the sinks that publish by HTTP have in common: their run, their outbox, and their retries and status.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::{Fields, Schema};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{ConnectorStatus, JobRun, RunCheckpoints};
use tiderace_connect::connection::{Retry, Waiting, backoff};
use tiderace_connect::table_files;

use crate::client::{Attempt, Fault};

/// The rows with the names and metadata of the table's columns, instead of the query's.
pub fn renamed(rows: &RecordBatch, table: &Schema) -> Result<RecordBatch> {
    let columns = table.fields().iter().zip(rows.columns());
    let fields =
        columns.map(|(field, array)| field.as_ref().clone().with_data_type(array.data_type().clone()).with_nullable(true));
    RecordBatch::try_new(Arc::new(Schema::new(fields.collect::<Fields>())), rows.columns().to_vec()).map_err(Diagnostic::internal)
}

/// What a sink has between the start and the end of a run.
pub struct Current<T>(Mutex<Option<Arc<T>>>);

impl<T> Default for Current<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Current<T> {
    pub fn set(&self, value: Option<T>) {
        *lock(&self.0) = value.map(Arc::new);
    }

    pub fn get(&self) -> Option<Arc<T>> {
        lock(&self.0).clone()
    }

    pub(crate) fn require(&self) -> Result<Arc<T>> {
        self.get().ok_or_else(|| Diagnostic::internal("the sink is not running"))
    }
}

/// Opens a run's outbox. A job that has gone back to an older checkpoint uses the later numbers again, for rows that are not sent.
pub fn open_outbox(checkpoints: &RunCheckpoints) -> Result<Outbox> {
    let outbox = Outbox::open(&checkpoints.folder)?;
    loop {
        let sent = outbox.sent()?;
        if sent <= checkpoints.version {
            return Ok(outbox);
        }
        outbox.note_sent(checkpoints.version, &[])?;
        table_files::remove(&checkpoints.folder, &format!("sent-{sent}"))?;
    }
}

/// A sink's unconfirmed rows, and the outage that it waits out.
pub struct Progress {
    server: String,
    retries_max: u64,
    unsent: AtomicU64,
    outage: Waiting,
}

impl Progress {
    pub fn new(server: String, retries_max: Option<u64>) -> Self {
        Self { server, retries_max: retries_max.unwrap_or(u64::MAX), unsent: AtomicU64::new(0), outage: Waiting::default() }
    }

    pub fn reset(&self) {
        self.note_sent(u64::MAX);
        self.note_available();
    }

    pub fn note_taken(&self, rows: usize) {
        self.unsent.fetch_add(rows as u64, Ordering::Relaxed);
    }

    pub fn note_sent(&self, rows: u64) {
        // Rows of an earlier process were never counted.
        self.unsent.update(Ordering::Relaxed, Ordering::Relaxed, |unsent| unsent.saturating_sub(rows));
    }

    pub fn note_available(&self) {
        self.outage.set(None);
    }

    /// Retries until the server has confirmed the work.
    pub fn persist<T>(&self, run: &JobRun, work: impl FnMut() -> Attempt<T>) -> Result<T> {
        let Self { server, retries_max, outage, .. } = self;
        let retry = Retry { server, waiting: outage, retries_max: *retries_max, is_cancelled: &|| run.is_aborted() };
        retry.run(work).map_err(|fault| self.diagnose(fault))
    }

    /// For concurrent requests, which must not block: reports an outage, and returns the pause before the next try. Fails if there
    /// is to be none.
    pub(crate) fn pause_after(&self, fault: Fault, retries: u64) -> Result<Duration> {
        match fault {
            Fault::Unavailable(why, pause) if retries < self.retries_max => {
                self.outage.update(format!("{}: {why}", self.server));
                Ok(backoff(retries).max(pause))
            }
            fault => Err(self.diagnose(fault)),
        }
    }

    pub fn diagnose(&self, fault: Fault) -> Diagnostic {
        match fault {
            Fault::Unavailable(why, _) => {
                Diagnostic::new(Code::SinkUnavailable, format!("{} is unavailable: {why}", self.server))
                    .hint("check the option 'url', and that the server is running")
                    .of_outage()
            }
            Fault::Failed(error) => error,
        }
    }

    pub fn status(&self) -> ConnectorStatus {
        let behind = Some(self.unsent.load(Ordering::Relaxed));
        ConnectorStatus { behind, ..self.outage.status() }
    }
}
