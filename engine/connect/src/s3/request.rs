//! Runs requests for blocking callers, retries them, and says what they wait for.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use futures::TryFutureExt as _;
use tiderace_base::sync::lock;
use tiderace_clients::Runtime;
use tokio::task::AbortHandle;

use super::Service;
use super::failure::{Failure, Kind, classify};
use crate::connect::JobRun;
use crate::error::{Code, Diagnostic, Result};

/// How long a request is retried outside of a running job: at startup, in a batch query, for a lookup table.
const RETRY_TIME_MAX: Duration = Duration::from_secs(15);
/// The pause before the first retry; it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// A request without a response counts as a wait after this long.
const SLOW_AFTER: Duration = Duration::from_secs(10);
/// How often a waiting thread checks whether the job ends.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Shared by all tables, so that the number of threads doesn't grow with them.
static RUNTIME: Runtime = Runtime::new("s3");

/// Whether a client belongs to a source or to a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

impl Access {
    /// The code of a failed request.
    pub fn unavailable(self) -> Code {
        if self == Self::Read { Code::SourceUnavailable } else { Code::SinkUnavailable }
    }
}

/// One attempt in flight. Dropping it cancels it.
pub(super) struct Attempt<T> {
    response: Receiver<Result<T, (Kind, String)>>,
    task: AbortHandle,
}

impl<T: Send + 'static> Attempt<T> {
    pub fn start(request: impl Future<Output = object_store::Result<T>> + Send + 'static) -> Result<Self> {
        Self::spawn(async { request.await.map_err(|error| classify(&error)) })
    }

    fn spawn(request: impl Future<Output = Result<T, (Kind, String)>> + Send + 'static) -> Result<Self> {
        let (sender, response) = sync_channel(1);
        let task = RUNTIME.spawn(async move { drop(sender.send(request.await)) });
        let task = task.map_err(|error| Diagnostic::internal(format!("cannot start the S3 client: {error}")))?;
        Ok(Self { response, task: task.abort_handle() })
    }

    /// Waits briefly for a clean-up, whose failure does no harm.
    pub fn finish_cleanup(self) {
        if let Ok(Err((_, reason))) = self.response.recv_timeout(PAUSE_MAX) {
            tracing::debug!("cannot clean up in the object store: {reason}");
        }
    }
}

impl<T> Drop for Attempt<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The retries of one table.
#[derive(Debug)]
pub struct Retries {
    access: Access,
    run: Mutex<Option<JobRun>>,
    is_unlimited: AtomicBool,
    /// Why each blocked thread waits.
    waits: Mutex<HashMap<ThreadId, String>>,
}

impl Retries {
    pub fn new(access: Access) -> Self {
        Self { access, run: Mutex::default(), is_unlimited: AtomicBool::new(false), waits: Mutex::default() }
    }

    /// From now on, waits end with this run.
    pub fn begin(&self, run: &JobRun) {
        *lock(&self.run) = Some(run.clone());
        self.is_unlimited.store(false, Ordering::Relaxed);
    }

    /// Retries for as long as the run lasts, if there is one. Call it once the job can be stopped.
    pub fn wait_out_outages(&self) {
        if !self.is_unlimited.load(Ordering::Relaxed) {
            self.is_unlimited.store(lock(&self.run).is_some(), Ordering::Relaxed);
        }
    }

    /// Whether waits are given up because the job stops. A sink still has to write what was read.
    pub fn is_stopped(&self) -> bool {
        self.access == Access::Read && lock(&self.run).as_ref().is_some_and(JobRun::is_stopped)
    }

    pub fn reason(&self) -> Option<String> {
        lock(&self.waits).values().min().cloned()
    }

    /// Sends a request to a service that is no object store. The future's error is the reason of a transient failure.
    pub fn request<T: Send + 'static, F>(&self, action: &str, hint: &str, mut start: impl FnMut() -> Result<F>) -> Result<T>
    where
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        self.run(Service::S3, action, || Attempt::spawn(start()?.map_err(|reason| (Kind::Transient, reason))))
            .map_err(|failure| if failure.kind == Kind::Transient { failure.error.hint(hint).of_outage() } else { failure.error })
    }

    /// Waits for attempts from `start` until one succeeds or fails for good. `action` completes "cannot …".
    pub(super) fn run<T>(&self, service: Service, action: &str, start: impl FnMut() -> Result<Attempt<T>>) -> Result<T, Failure> {
        let result = self.retry(service, action, start);
        lock(&self.waits).remove(&thread::current().id());
        result
    }

    fn retry<T>(&self, service: Service, action: &str, mut start: impl FnMut() -> Result<Attempt<T>>) -> Result<T, Failure> {
        let mut first_failure = None;
        let mut pause = PAUSE;
        loop {
            let attempt = start().map_err(|error| {
                let message = format!("cannot {action}: {}", error.message);
                Failure { kind: Kind::Other, error: Diagnostic { message, ..error } }
            })?;
            let (kind, reason) = match self.response(&attempt) {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };

            // A single failure is routine.
            if first_failure.is_some() {
                self.report(&reason);
            }

            let has_time = first_failure.get_or_insert_with(Instant::now).elapsed() < RETRY_TIME_MAX;
            if kind != Kind::Transient || !(has_time || self.is_unlimited.load(Ordering::Relaxed)) || !self.sleep(pause) {
                let Failure { kind, error } = Failure::new(kind, service, self.access.unavailable(), action, &reason);
                return Err(Failure { kind, error: if kind == Kind::Transient { error.of_outage() } else { error } });
            }

            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    fn response<T>(&self, attempt: &Attempt<T>) -> Result<T, (Kind, String)> {
        const SILENT: &str = "the service has not responded";

        let began = Instant::now();
        while !self.is_aborted() {
            match attempt.response.recv_timeout(POLL_INTERVAL) {
                Ok(response) => return response,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err((Kind::Denied, "an AWS_* variable or a token file has invalid characters".to_owned()));
                }
                Err(RecvTimeoutError::Timeout) if began.elapsed() < SLOW_AFTER => {}
                Err(RecvTimeoutError::Timeout) if self.is_stopped() => break,
                Err(RecvTimeoutError::Timeout) => self.report(SILENT),
            }
        }

        Err((Kind::Transient, SILENT.to_owned()))
    }

    /// Sleeps for a random half or more of `time`, so that throttled clients spread out. `false`: the job ends.
    pub fn sleep(&self, time: Duration) -> bool {
        let end = Instant::now() + time * (50 + (RandomState::new().hash_one(0) % 50) as u32) / 100;
        while !self.is_aborted() && !self.is_stopped() {
            if Instant::now() >= end {
                return true;
            }
            thread::sleep(POLL_INTERVAL);
        }
        false
    }

    fn is_aborted(&self) -> bool {
        lock(&self.run).as_ref().is_some_and(JobRun::is_aborted)
    }

    fn report(&self, reason: &str) {
        lock(&self.waits).insert(thread::current().id(), reason.to_owned());
    }
}
