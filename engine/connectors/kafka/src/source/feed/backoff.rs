//! The pause between attempts, which doubles while they follow each other closely.

use std::time::{Duration, Instant};

#[derive(Clone)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    pause: Duration,
    due: Instant,
}

impl Backoff {
    pub fn new(min: Duration, max: Duration) -> Self {
        Self { min, max: max.max(min), pause: Duration::ZERO, due: Instant::now() }
    }

    /// Whether an attempt may start now. If so, it counts as started.
    pub fn attempt(&mut self) -> bool {
        let now = Instant::now();
        let Some(overdue) = now.checked_duration_since(self.due) else { return false };
        self.pause = if overdue > self.max { self.min } else { (self.pause * 2).clamp(self.min, self.max) };
        self.due = now + self.pause;
        true
    }
}
