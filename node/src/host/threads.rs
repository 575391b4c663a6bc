//! The threads of one deploy epoch, which must have ended before the process begins the next.

use std::io;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use tiderace_engine::sync::lock;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(crate) struct Threads {
    is_over: Mutex<bool>,
    ended: Condvar,
    running: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    pub fn spawn(&self, builder: Builder, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let thread = builder.spawn(work)?;
        let mut running = lock(&self.running);
        running.retain(|thread| !thread.is_finished());
        running.push(thread);
        Ok(())
    }

    /// Sleeps for `time`. Returns false, at once, when the epoch is over.
    pub fn pause(&self, time: Duration) -> bool {
        let waited = self.ended.wait_timeout_while(lock(&self.is_over), time, |is_over| !*is_over);
        !*waited.unwrap_or_else(PoisonError::into_inner).0
    }

    pub fn is_over(&self) -> bool {
        *lock(&self.is_over)
    }

    /// Ends the epoch and waits for the threads. Returns the name of one that still runs after `timeout`.
    pub fn end(&self, timeout: Duration) -> Option<String> {
        *lock(&self.is_over) = true;
        self.ended.notify_all();

        let deadline = Instant::now() + timeout;
        loop {
            let name = lock(&self.running).iter().find(|thread| !thread.is_finished())?.thread().name().map(str::to_owned);
            if Instant::now() >= deadline {
                return Some(name.unwrap_or_default());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::{Arc, mpsc};

    use super::*;

    #[test]
    fn the_end_wakes_paused_threads_and_names_one_that_goes_on() {
        let threads = Arc::new(Threads::default());
        let hour = Duration::from_secs(3600);
        let (release, released) = mpsc::channel::<()>();
        let shared = threads.clone();
        threads.spawn(Builder::new().name("stuck".to_owned()), move || _ = released.recv()).unwrap();
        threads.spawn(Builder::new(), move || while shared.pause(hour) {}).unwrap();
        assert_eq!(threads.end(Duration::ZERO).as_deref(), Some("stuck"));

        drop(release);
        assert_eq!(threads.end(hour), None);
    }
}
