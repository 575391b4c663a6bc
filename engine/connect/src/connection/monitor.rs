//! Waits that show in the job's status, and end with the job.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;

use crate::connect::{ConnectorStatus, JobRun};

/// How often a waiting thread checks for cancellation.
pub const TICK: Duration = Duration::from_millis(50);

/// A wait has ended because its result is no longer wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cancelled;

/// Sleeps, unless it is cancelled.
pub fn pause(time: Duration, is_cancelled: &dyn Fn() -> bool) -> Result<(), Cancelled> {
    let until = Instant::now() + time;
    while !is_cancelled() {
        let Some(rest) = until.checked_duration_since(Instant::now()).filter(|rest| !rest.is_zero()) else { return Ok(()) };
        std::thread::sleep(rest.min(TICK));
    }
    Err(Cancelled)
}

/// What a source or sink waits for. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Waiting(Arc<Mutex<Option<String>>>);

impl Waiting {
    /// Logs a reason that is new.
    pub fn set(&self, what: Option<String>) {
        let mut known = lock(&self.0);
        if let Some(what) = what.as_ref().filter(|_| what != *known) {
            tracing::warn!("waiting for {what}");
        }
        *known = what;
    }

    /// Logs only the first reason of a wait, for a server that words each failure differently.
    pub fn update(&self, what: String) {
        let mut known = lock(&self.0);
        if known.is_none() {
            tracing::warn!("waiting for {what}");
        }
        *known = Some(what);
    }

    /// `None` while it doesn't wait.
    #[must_use]
    pub fn get(&self) -> Option<String> {
        lock(&self.0).clone()
    }

    /// A status with nothing else.
    #[must_use]
    pub fn status(&self) -> ConnectorStatus {
        ConnectorStatus { waits_for: self.get(), ..ConnectorStatus::default() }
    }
}

/// What a table shares with the threads that talk to its server.
#[derive(Debug, Default)]
pub struct Monitor {
    /// For the job's status.
    pub waiting: Waiting,
    is_cancelled: AtomicBool,
    run: JobRun,
}

impl Monitor {
    /// One that is also cancelled when the run aborts.
    #[must_use]
    pub fn of(run: &JobRun, waiting: Waiting) -> Self {
        Self { waiting, is_cancelled: AtomicBool::new(false), run: run.without_sinks() }
    }

    /// Ends all waits, for good.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Whether waits end.
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed) || self.run.is_aborted()
    }

    /// Sleeps, unless it is cancelled.
    pub fn pause(&self, time: Duration) -> Result<(), Cancelled> {
        pause(time, &|| self.is_cancelled())
    }
}
