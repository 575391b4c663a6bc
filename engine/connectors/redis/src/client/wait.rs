//! Waiting for the server: backoff, cancellation, and the reason that the job's status shows.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tiderace_connect::connect::JobRun;

/// How often a waiting thread checks for cancellation.
pub(super) const TICK: Duration = Duration::from_millis(50);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// What a table waits for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiting(Arc<Mutex<Option<String>>>);

impl Waiting {
    pub(crate) fn set(&self, what: Option<String>) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(what) = what.as_ref().filter(|_| what != *known) {
            tracing::warn!("waiting for {what}");
        }
        *known = what;
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Where waits are reported, and the run whose abort ends them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiter {
    pub(crate) waiting: Waiting,
    pub(crate) run: JobRun,
}

impl Waiter {
    /// Pauses before a retry; returns whether the job still runs.
    pub(crate) fn back_off(&self, retries: u64) -> bool {
        let until = Instant::now() + (BACKOFF_MIN * (1 << retries.min(8))).min(BACKOFF_MAX);
        while !self.run.is_aborted() && Instant::now() < until {
            std::thread::sleep(TICK);
        }
        !self.run.is_aborted()
    }
}
