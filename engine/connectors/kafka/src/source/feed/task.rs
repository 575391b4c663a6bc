//! Blocking work on a thread of its own, so that one slow broker doesn't hold up the others' records.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use crate::protocol::Failure;
use crate::source::wakeup::Wakeup;

/// Dropping it leaves the work to end by its own timeouts.
pub struct Task<T>(Receiver<Result<T, Failure>>);

impl<T: Send + 'static> Task<T> {
    /// Wakes `wakeup` when there is a result.
    pub fn start(wakeup: &Arc<Wakeup>, work: impl FnOnce() -> Result<T, Failure> + Send + 'static) -> Self {
        let (sender, receiver) = sync_channel(1);
        let wakeup = wakeup.clone();
        let run = move || {
            drop(sender.send(work()));
            wakeup.wake();
        };

        // Without a thread the channel closes, which `result` reports.
        drop(std::thread::Builder::new().name("kafka-connect".to_owned()).spawn(run));
        Self(receiver)
    }

    /// `None` while it runs.
    pub fn result(&self) -> Option<Result<T, Failure>> {
        self.wait(Duration::ZERO)
    }

    /// `None` if it still runs after `timeout`.
    pub fn wait(&self, timeout: Duration) -> Option<Result<T, Failure>> {
        match self.0.recv_timeout(timeout) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(Failure::Network("cannot start a thread".to_owned()))),
        }
    }
}
