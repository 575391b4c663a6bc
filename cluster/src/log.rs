//! The engine's side of Raft: a queue of proposals, and the newest state.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tiderace_protocol::{Command, Log, Proposal, State};
use tokio::sync::Notify;

use crate::error::Failure;
use crate::raft::codec;
use crate::{Error, lock};

/// The maximum size of an encoded proposal. A larger one stops the node.
pub const ENTRY_BYTES_MAX: usize = 16 << 20;
/// A `Join` replaces the pending proposals if there are this many. Fewer are kept, as they tell the peers why the run ended.
const PENDING_BEFORE_JOIN_MAX: usize = 16;
/// The maximum number of pending proposals. A worker waits for each barrier, so only a bug can reach it.
pub(crate) const PENDING_MAX: usize = 1024;

pub(crate) struct ReplicatedLog {
    state: Mutex<Arc<State>>,
    changed: Condvar,
    queue: Mutex<Queue>,
    queued: Notify,
    failure: Failure,
}

#[derive(Default)]
struct Queue {
    pending: VecDeque<(u64, Bytes)>,
    count: u64,
}

impl ReplicatedLog {
    pub fn new(workers: usize, failure: Failure) -> Self {
        let state = Mutex::new(Arc::new(State::new(workers)));
        Self { state, changed: Condvar::new(), queue: Mutex::default(), queued: Notify::new(), failure }
    }

    pub fn publish(&self, state: Arc<State>) {
        *lock(&self.state) = state;
        self.changed.notify_all();
    }

    /// Waits for the oldest pending proposal, and returns it with its number. It stays pending.
    pub async fn next(&self) -> (u64, Bytes) {
        loop {
            if let Some(first) = lock(&self.queue).pending.front() {
                return first.clone();
            }
            self.queued.notified().await;
        }
    }

    pub fn committed(&self, number: u64) {
        lock(&self.queue).pending.pop_front_if(|(first, _)| *first == number);
    }

    pub fn pending(&self) -> usize {
        lock(&self.queue).pending.len()
    }
}

impl Log for ReplicatedLog {
    fn propose(&self, proposal: Proposal) {
        let encoded = codec::encode(&proposal);
        if encoded.len() > ENTRY_BYTES_MAX {
            let message = format!("a Raft log entry has {} bytes, the limit is {ENTRY_BYTES_MAX}", encoded.len());
            return self.failure.set(Error::RaftFailed(message));
        }

        let queue = &mut *lock(&self.queue);
        if matches!(proposal.command, Command::Join(_)) && queue.pending.len() >= PENDING_BEFORE_JOIN_MAX {
            queue.pending.clear();
        }

        if queue.pending.len() >= PENDING_MAX {
            return self
                .failure
                .set(Error::RaftFailed(format!("more than {PENDING_MAX} proposals are waiting for a Raft quorum")));
        }

        // Whatever follows a dropped proposal must be dropped too.
        if self.failure.get().is_none() {
            queue.count += 1;
            queue.pending.push_back((queue.count, encoded));
            self.queued.notify_one();
        }
    }

    fn wait(&self, applied: u64, timeout: Duration) -> Arc<State> {
        let waited = self.changed.wait_timeout_while(lock(&self.state), timeout, |state| state.applied <= applied);
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }
}

impl fmt::Debug for ReplicatedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedLog").finish_non_exhaustive()
    }
}
