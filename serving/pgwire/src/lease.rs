//! A value that is dropped at a deadline, whatever its connection is waiting for then.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::error::{Error, Result};

pub(crate) struct Lease<T> {
    value: Arc<Mutex<Option<T>>>,
    timer: JoinHandle<()>,
}

impl<T: Send + 'static> Lease<T> {
    pub fn new(value: T, deadline: Instant) -> Self {
        let value = Arc::new(Mutex::new(Some(value)));
        let weak = Arc::downgrade(&value);
        let timer = tokio::spawn(async move {
            sleep_until(deadline).await;
            if let Some(value) = weak.upgrade() {
                value.lock().unwrap_or_else(PoisonError::into_inner).take();
            }
        });
        Self { value, timer }
    }

    pub fn with<R>(&self, action: impl FnOnce(&mut T) -> R) -> Result<R> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(action).ok_or_else(|| {
            let message = "the transaction or cursor has kept its snapshot for longer than tiderace.snapshot_timeout";
            Error::limit(message, "start a new transaction, and finish it sooner").state("72000")
        })
    }
}

impl<T> Drop for Lease<T> {
    fn drop(&mut self) {
        self.timer.abort();
    }
}
