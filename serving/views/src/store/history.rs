//! The recent changes of a view, which all of its subscribers share.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::run::Run;

/// Charged for each step besides its rows.
const STEP_BYTES: usize = 128;
/// How long a subscriber may take for changes that exceed the history's share of memory.
const BURST_TIME_MAX: Duration = Duration::from_secs(30);

/// The net changes of one epoch or checkpoint.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub time: u64,
    pub changes: Arc<Run>,
    /// Of the view after the changes.
    pub digest: u64,
    pub published: Instant,
}

/// Has every change after `start`. Times without changes have no step.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    start: u64,
    start_digest: u64,
    steps: VecDeque<Step>,
    bytes: usize,
    /// The time up to which each has read.
    subscribers: Vec<Weak<AtomicU64>>,
}

impl History {
    pub fn starting_at(start: u64, start_digest: u64) -> Self {
        Self { start, start_digest, ..Self::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add_subscriber(&mut self, time: &Arc<AtomicU64>) {
        self.subscribers.retain(|other| other.strong_count() > 0);
        self.subscribers.push(Arc::downgrade(time));
    }

    pub fn has_subscribers(&self) -> bool {
        self.subscribers.iter().any(|time| time.strong_count() > 0)
    }

    /// Whether the oldest step is recent, and a subscriber has yet to read it.
    pub fn is_being_read(&self) -> bool {
        let Some(oldest) = self.steps.front().filter(|step| step.published.elapsed() < BURST_TIME_MAX) else { return false };
        self.subscribers
            .iter()
            .filter_map(Weak::upgrade)
            .any(|time| (self.start..oldest.time).contains(&time.load(Ordering::Relaxed)))
    }

    pub fn push(&mut self, step: Step) {
        if !step.changes.is_empty() {
            self.bytes += STEP_BYTES + step.changes.bytes();
            self.steps.push_back(step);
        }
    }

    pub fn drop_oldest(&mut self) {
        if let Some(step) = self.steps.pop_front() {
            self.bytes -= STEP_BYTES + step.changes.bytes();
            (self.start, self.start_digest) = (step.time, step.digest);
        }
    }

    /// The view's digest at `time`, and the next step if there is one. `None` if changes after `time` were dropped.
    pub fn at(&self, time: u64) -> Option<(u64, Option<&Step>)> {
        let next = self.steps.partition_point(|step| step.time <= time);
        let digest = next.checked_sub(1).map_or(self.start_digest, |last| self.steps[last].digest);
        (time >= self.start).then(|| (digest, self.steps.get(next)))
    }
}
