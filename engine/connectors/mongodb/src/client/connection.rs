//! Blocking requests that can be cancelled, time out, and show in the job's status. The driver's blocking API does none of that.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use mongodb::bson::RawDocumentBuf;
use mongodb::options::{ClientOptions, ReadPreference, SelectionCriteria};
use mongodb::raw_batch_cursor::{RawBatch, RawBatchCursor};
use mongodb::{Client, Database};
use tiderace_connect::connection::{Monitor, TICK};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::fault::{Attempt, Fault};
use super::server::Server;

/// A request that takes longer shows in the status.
const SLOW_REQUEST: Duration = Duration::from_secs(2);
/// Doubles with each failure in a row, since the server may have to scan much of the oplog before it answers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUT_DOUBLINGS_MAX: u32 = 6;
const SELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

struct Executor {
    /// Has a thread of its own, so the driver monitors the servers while back-pressure blocks the caller.
    runtime: Runtime,
    monitor: Arc<Monitor>,
    server: String,
    timeout: Duration,
}

impl Executor {
    /// `expected`: how long the server was asked to wait.
    fn wait<T>(&self, expected: Duration, request: impl IntoFuture<Output = mongodb::error::Result<T>>) -> Attempt<T> {
        let since = Instant::now();
        let mut is_reported = false;
        let result = self.runtime.block_on(async {
            let mut request = pin!(request.into_future());
            while since.elapsed() < expected + self.timeout {
                if self.monitor.is_cancelled() {
                    return Err(Fault::Cancelled);
                }
                if let Ok(result) = timeout(TICK, &mut request).await {
                    return Ok(result?);
                }
                if since.elapsed() > expected + SLOW_REQUEST && self.monitor.waiting.get().is_none() {
                    self.monitor.waiting.set(Some(format!("an answer from {}", self.server)));
                    is_reported = true;
                }
            }

            Err(Fault::Unavailable(format!("no answer within {} s", self.timeout.as_secs())))
        });

        if is_reported && result.is_ok() {
            self.monitor.waiting.set(None);
        }

        result
    }
}

pub struct Connection {
    database: Database,
    preference: SelectionCriteria,
    executor: Executor,
}

impl Connection {
    /// `failures`: how many attempts in a row have failed.
    pub fn open(server: &Server, database: &str, monitor: Arc<Monitor>, failures: u32) -> Attempt<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("mongodb-driver").enable_all().build();
        let executor = Executor {
            runtime: runtime.map_err(|error| Fault::Unavailable(format!("cannot start a thread: {error}")))?,
            monitor,
            server: server.to_string(),
            timeout: REQUEST_TIMEOUT * (1 << failures.min(TIMEOUT_DOUBLINGS_MAX)),
        };

        let client = executor.wait(Duration::ZERO, async {
            let mut options = ClientOptions::parse(server.uri.as_str()).await?;
            options.app_name.get_or_insert_with(|| "tiderace".into());
            options.server_selection_timeout.get_or_insert(SELECTION_TIMEOUT);
            Client::with_options(options)
        })?;

        let preference = client.selection_criteria().cloned().unwrap_or(ReadPreference::Primary.into());
        Ok(Self { database: client.database(database), preference, executor })
    }

    pub fn run(&self, command: RawDocumentBuf) -> Attempt<RawDocumentBuf> {
        let request = self.database.run_raw_command(command).selection_criteria(self.preference.clone());
        self.executor.wait(Duration::ZERO, Box::pin(request.as_raw()))
    }

    /// Opens a cursor that has no end. Each later request takes up to `size` documents, and waits up to `wait` for the first.
    pub fn tail(&self, command: RawDocumentBuf, size: u32, wait: Duration) -> Attempt<RawBatchCursor> {
        let request = self.database.run_raw_cursor_command(command).selection_criteria(self.preference.clone());
        self.executor.wait(Duration::ZERO, Box::pin(request.batch_size(size).max_time(wait).batch()))
    }

    pub fn next_batch(&self, cursor: &mut RawBatchCursor, wait: Duration) -> Attempt<RawBatch> {
        self.executor.wait(wait, cursor.try_next())?.ok_or_else(|| Fault::Unavailable("the server closed the cursor".into()))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Gives the driver time to close its cursors and sessions on the server.
        let client = self.database.client().clone();
        let _timed_out = self.executor.runtime.block_on(async { timeout(CLOSE_TIMEOUT, client.shutdown()).await });
    }
}
