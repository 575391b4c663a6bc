//! Waiting for other processes, while saying what for.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tiderace_engine::error::{Code, Diagnostic, Result};

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The first retries come sooner, as rows may wait for them. Each pause is a quarter longer than the last.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(5);

/// Why a step didn't succeed.
#[derive(Debug)]
pub(crate) enum Fault {
    /// It may succeed later. The text gives the reason.
    Wait(String),
    Failed(Diagnostic),
}

impl Fault {
    /// For a caller that doesn't wait.
    pub fn into_error(self) -> Diagnostic {
        match self {
            Self::Wait(reason) => Diagnostic::new(Code::RunInterrupted, reason),
            Self::Failed(error) => error,
        }
    }
}

impl From<Diagnostic> for Fault {
    fn from(error: Diagnostic) -> Self {
        Self::Failed(error)
    }
}

/// Is told what a transfer waits for, and can end it.
#[derive(Clone, Copy)]
pub(crate) struct Watcher<'a> {
    /// Gets a phrase that completes "waiting for", again and again.
    pub report: &'a (dyn Fn(&str) + Sync),
    pub is_cancelled: &'a (dyn Fn() -> bool + Sync),
}

impl Watcher<'_> {
    /// Repeats `attempt` until it succeeds, fails for good, or is cancelled.
    pub fn retry<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T, Fault>) -> Result<T> {
        let mut waiting_for = what.to_owned();
        let mut pause = FIRST_RETRY_PAUSE;
        while !(self.is_cancelled)() {
            match attempt() {
                Ok(done) => return Ok(done),
                Err(Fault::Failed(error)) => return Err(error),
                Err(Fault::Wait(reason)) if reason.is_empty() => what.clone_into(&mut waiting_for),
                Err(Fault::Wait(reason)) => waiting_for = format!("{what} ({reason})"),
            }
            (self.report)(&waiting_for);
            std::thread::sleep(pause);
            pause = RETRY_PAUSE.min(pause + pause / 4);
        }

        Err(Diagnostic::new(Code::RunInterrupted, format!("stopped while waiting for {waiting_for}")))
    }

    /// Calls `work` for each worker, on a thread of its own. The first failure cancels the others.
    pub fn for_each<T: Send>(
        &self,
        workers: Range<usize>,
        work: impl Fn(usize, Watcher<'_>) -> Result<T> + Sync,
    ) -> Result<Vec<T>> {
        let is_done: Vec<AtomicBool> = workers.clone().map(|_| AtomicBool::new(false)).collect();
        let failure = std::sync::OnceLock::new();
        let run = |at: usize| {
            // Only the first that is still busy reports, so that the message doesn't alternate.
            let report = |text: &str| {
                if is_done[..at].iter().all(|is_done| is_done.load(Ordering::Relaxed)) {
                    (self.report)(text);
                }
            };
            let is_cancelled = || failure.get().is_some() || (self.is_cancelled)();
            let done = work(workers.start + at, Watcher { report: &report, is_cancelled: &is_cancelled });
            is_done[at].store(true, Ordering::Relaxed);
            done.map_err(|error| failure.get_or_init(|| error).clone())
        };

        let results: Vec<Result<T>> = std::thread::scope(|scope| {
            let run = &run;
            let spawn = |at| std::thread::Builder::new().name("transfer".to_owned()).spawn_scoped(scope, move || run(at));
            let threads: Vec<_> = (0..workers.len()).map(spawn).collect();
            let join = |thread: std::io::Result<std::thread::ScopedJoinHandle<'_, Result<T>>>| {
                thread.map_err(Diagnostic::internal)?.join().map_err(|_| Diagnostic::internal("a transfer has panicked"))?
            };
            threads.into_iter().map(join).collect()
        });
        results.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_ends_the_waits_for_other_workers() {
        let watcher = Watcher { report: &|_| {}, is_cancelled: &|| false };
        let done = watcher.for_each(1..4, |worker, watcher| {
            watcher.retry("a test", || -> Result<(), Fault> {
                Err(if worker == 2 { Diagnostic::new(Code::StateLost, "lost").into() } else { Fault::Wait(String::new()) })
            })
        });
        assert_eq!(done, Err(Diagnostic::new(Code::StateLost, "lost")));
    }
}
