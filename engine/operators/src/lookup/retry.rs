//! Retries for a table that is unavailable.

use std::convert::Infallible;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::error::{Class, Code, Diagnostic, Result};

/// The pause before the first retry; it doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Dropping it interrupts the thread's pauses.
#[derive(Debug)]
pub(super) struct Owner {
    _alive: SyncSender<Infallible>,
    outage: Outage,
}

/// The error that is being retried.
type Outage = Arc<Mutex<Option<String>>>;

impl Owner {
    pub(super) fn outage(&self) -> Option<String> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Retry and backoff for a join's background thread.
pub(super) struct Retry {
    owner: Receiver<Infallible>,
    retries_max: u64,
    outage: Outage,
}

impl Retry {
    /// Starts a detached thread: a core must not wait for a connection's timeout.
    pub(super) fn spawn(retries_max: u64, work: impl FnOnce(&Self) + Send + 'static) -> Result<Owner> {
        let (sender, owner) = sync_channel(0);
        let outage = Outage::default();
        let retry = Self { owner, retries_max, outage: outage.clone() };
        std::thread::Builder::new().name("lookup".into()).spawn(move || work(&retry)).map_err(Diagnostic::internal)?;
        Ok(Owner { _alive: sender, outage })
    }

    /// Sleeps; returns whether the join still exists.
    pub(super) fn pause(&self, time: Duration) -> bool {
        self.owner.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
    }

    /// Fails when the join is gone.
    pub(super) fn check(&self) -> Result<()> {
        if self.owner.try_recv() == Err(TryRecvError::Empty) {
            Ok(())
        } else {
            Err(Diagnostic::internal("the lookup join has stopped"))
        }
    }

    /// Retries `attempt` after transient errors. A panic of a connector becomes an error, or the cores would wait forever.
    pub(super) fn run<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let mut retries = 0;
        let mut pause = PAUSE;
        loop {
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(&mut attempt));
            let done = done.unwrap_or_else(|_| Err(Diagnostic::new(Code::Internal, "the connector panicked")));
            let retried = done.as_ref().err().filter(|error| error.class() == Class::Retryable && retries < self.retries_max);
            *self.outage.lock().unwrap_or_else(PoisonError::into_inner) =
                retried.map(|error| format!("retry {} of {} of a lookup: {}", retries + 1, self.retries_max, error.message));
            if retried.is_none() || !self.pause(pause) {
                return done;
            }
            retries += 1;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}
