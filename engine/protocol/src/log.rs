//! The log that orders proposals.

use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::{Proposal, State};

/// One worker's access to the replicated [`State`].
pub trait Log: fmt::Debug + Send + Sync {
    /// Submits a proposal without waiting. A worker's proposals are applied in order, each at least once, whenever there is a
    /// quorum. A `Join` may replace all that are still pending, which bounds the queue.
    fn propose(&self, proposal: Proposal);

    /// Returns the state once more than `applied` proposals have been applied, or the current one after `timeout`. After a
    /// restart it may be older than what the worker saw before.
    fn wait(&self, applied: u64, timeout: Duration) -> Arc<State>;

    /// The current state.
    fn state(&self) -> Arc<State> {
        self.wait(0, Duration::ZERO)
    }
}

/// A log within one process, which applies each proposal at once.
#[derive(Debug)]
pub struct LocalLog {
    state: Mutex<Arc<State>>,
    changed: Condvar,
}

impl LocalLog {
    /// Starts from `state`.
    #[must_use]
    pub fn new(state: State) -> Self {
        Self { state: Mutex::new(Arc::new(state)), changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Arc<State>> {
        // `apply` doesn't panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log for LocalLog {
    fn propose(&self, proposal: Proposal) {
        Arc::make_mut(&mut self.lock()).apply(proposal);
        self.changed.notify_all();
    }

    fn wait(&self, applied: u64, timeout: Duration) -> Arc<State> {
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, |state| state.applied <= applied);
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }
}
