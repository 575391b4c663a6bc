//! Where a node's time goes. The clock is read per call and when a wait begins or ends, never per row.
//!
//! These times are only reported, so they don't use the core's [`Env`](crate::options::env::Env), whose simulated clock moves when read.

use std::time::{Duration, Instant};

/// See [`NodeActivity`](crate::progress::NodeActivity).
#[derive(Debug, Default)]
pub(super) struct NodeTimes {
    pub busy: Duration,
    /// Its output is full: a downstream queue, or a sink's writer.
    pub full: Stopwatch,
    /// It waits for state or a lookup.
    pub waiting: Stopwatch,
}

#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    total: Duration,
    since: Option<Instant>,
}

impl Stopwatch {
    pub fn set_running(&mut self, is_running: bool) {
        if is_running {
            self.since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.since.take() {
            self.total += since.elapsed();
        }
    }

    /// Includes a wait that has not ended.
    pub fn elapsed(&self) -> Duration {
        self.total + self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}
