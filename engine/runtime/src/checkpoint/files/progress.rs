//! Reports how far a long copy is, and lets its caller end it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Receives one line for each progress report, and for each wait.
pub type Say<'a> = &'a (dyn Fn(&str) + Sync);

/// Says `LABEL 12 of 300 MiB` now and then.
pub struct Progress<'a> {
    label: &'a str,
    total_bytes: u64,
    done_bytes: AtomicU64,
    reported: Mutex<Instant>,
    say: Say<'a>,
    is_cancelled: &'a (dyn Fn() -> bool + Sync),
}

impl<'a> Progress<'a> {
    pub fn new(label: &'a str, total_bytes: u64, say: Say<'a>) -> Self {
        let reported = Mutex::new(Instant::now());
        Self { label, total_bytes, done_bytes: AtomicU64::new(0), reported, say, is_cancelled: &|| false }
    }

    pub fn silent() -> Self {
        Self::new("", 0, &|_| {})
    }

    /// Has a fetch ask `is_cancelled` before each file and each part.
    pub fn cancelled_by(self, is_cancelled: &'a (dyn Fn() -> bool + Sync)) -> Self {
        Self { is_cancelled, ..self }
    }

    /// Reports at once.
    pub fn report(&self) {
        // A file that is sent again counts twice.
        let done_bytes = self.done_bytes.load(Ordering::Relaxed).min(self.total_bytes);
        (self.say)(&format!("{} {} of {} MiB", self.label, done_bytes >> 20, self.total_bytes.div_ceil(1 << 20)));
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.elapsed() >= REPORT_INTERVAL {
            *reported = Instant::now();
            self.report();
        }
    }

    pub(super) fn is_cancelled(&self) -> bool {
        (self.is_cancelled)()
    }
}
