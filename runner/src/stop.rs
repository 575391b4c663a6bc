//! Stops a job from any thread, also between two runs.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tiderace_runtime::runtime::Job;

/// How to stop. A request replaces those above it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    /// All rows that were read reach the sinks. Other workers then wait for this one's successor.
    Drain,
    /// The same by the order with this ID, which ends the job on all workers.
    Order(String),
    /// At once.
    Abort,
    /// Without waiting for threads in a blocking call, as the process is about to exit.
    Abandon,
}

#[derive(Debug, Default)]
pub struct StopSignal(Mutex<(Option<Stop>, Weak<Job>)>);

impl StopSignal {
    fn state(&self) -> MutexGuard<'_, (Option<Stop>, Weak<Job>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn requested(&self) -> Option<Stop> {
        self.state().0.clone()
    }

    pub fn is_requested(&self) -> bool {
        self.state().0.is_some()
    }

    /// Stops the current run, and prevents further ones. Idempotent.
    pub fn request(&self, stop: Stop) {
        let (requested, job) = &mut *self.state();
        *requested = requested.take().max(Some(stop));
        match job.upgrade().zip(requested.as_ref()) {
            Some((job, Stop::Drain)) => job.stop(),
            Some((job, Stop::Order(id))) => job.stop_by_order(id),
            Some((job, Stop::Abort | Stop::Abandon)) => job.abort(),
            None => {}
        }
    }

    /// Also applies a request that has arrived while the run was being started.
    pub(crate) fn attach(&self, job: &Arc<Job>) {
        self.state().1 = Arc::downgrade(job);
        if let Some(stop) = self.requested() {
            self.request(stop);
        }
    }
}
