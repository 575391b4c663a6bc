//! The recent changes of a view, which all of its subscribers share.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use super::levels::Levels;
use super::run::Run;

/// Charged for each step besides its rows.
const STEP_BYTES: usize = 192;
/// How long a subscriber may take for changes that exceed the history's share of memory.
const BURST_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a view's history is stored after its last subscriber has left.
const ABSENCE_MAX: Duration = Duration::from_hours(7 * 24);

/// The net changes of one epoch or checkpoint.
#[derive(Clone, Debug)]
pub(crate) struct HistoryStep {
    pub time: u64,
    pub changes: Arc<Run>,
    /// Of the view after the changes.
    pub digest: u64,
    published: Instant,
}

impl HistoryStep {
    pub fn new(time: u64, changes: Arc<Run>, digest: u64) -> Self {
        Self { time, changes, digest, published: Instant::now() }
    }
}

/// A view's committed history, and its rows at the end of it.
pub(crate) struct Past {
    pub rows: Levels,
    pub history: History,
}

/// Has every change after `start`. Times without changes have no step.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    start: u64,
    start_digest: u64,
    steps: VecDeque<HistoryStep>,
    memory_bytes: usize,
    disk_bytes: usize,
    pub last_followed: u64,
    /// The time up to which each has read.
    subscribers: Vec<Weak<AtomicU64>>,
}

impl History {
    /// Forgets all steps.
    pub fn restart(&mut self, start: u64, start_digest: u64) {
        let subscribers = std::mem::take(&mut self.subscribers);
        let last_followed = self.last_followed;
        *self = Self { start, start_digest, subscribers, last_followed, ..Self::default() };
    }

    /// Without `changes` it begins anew.
    pub fn advance(&mut self, time: u64, changes: Option<Arc<Run>>, digest: u64) {
        match changes {
            Some(changes) => self.push(HistoryStep::new(time, changes, digest)),
            None => self.restart(time, digest),
        }
    }

    /// The time and the digest before the first step.
    pub fn start(&self) -> (u64, u64) {
        (self.start, self.start_digest)
    }

    /// The same after the last step.
    pub fn end(&self) -> (u64, u64) {
        self.steps.back().map_or(self.start(), |step| (step.time, step.digest))
    }

    pub fn steps(&self) -> impl Iterator<Item = &HistoryStep> {
        self.steps.iter()
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub fn disk_bytes(&self) -> usize {
        self.disk_bytes
    }

    pub fn add_subscriber(&mut self, time: &Arc<AtomicU64>) {
        self.subscribers.retain(|other| other.strong_count() > 0);
        self.subscribers.push(Arc::downgrade(time));
        self.last_followed = now();
    }

    /// When it last had a subscriber, in Unix seconds.
    pub fn followed_at(&self) -> u64 {
        if self.subscribers.iter().any(|time| time.strong_count() > 0) { now() } else { self.last_followed }
    }

    /// Whether it has a subscriber, or one may come back.
    pub fn is_followed(&self) -> bool {
        now().saturating_sub(self.followed_at()) < ABSENCE_MAX.as_secs()
    }

    /// Whether the oldest step is recent, and a subscriber has yet to read it.
    pub fn is_being_read(&self) -> bool {
        let Some(oldest) = self.steps.front().filter(|step| step.published.elapsed() < BURST_TIME_MAX) else { return false };
        self.subscribers
            .iter()
            .filter_map(Weak::upgrade)
            .any(|time| (self.start..oldest.time).contains(&time.load(Ordering::Relaxed)))
    }

    pub fn push(&mut self, step: HistoryStep) {
        if !step.changes.is_empty() {
            self.memory_bytes += STEP_BYTES + step.changes.memory_bytes();
            self.disk_bytes += step.changes.disk_bytes();
            self.steps.push_back(step);
        }
    }

    pub fn drop_oldest(&mut self) {
        if let Some(step) = self.steps.pop_front() {
            self.memory_bytes -= STEP_BYTES + step.changes.memory_bytes();
            self.disk_bytes -= step.changes.disk_bytes();
            self.start = step.time;
            self.start_digest = step.digest;
        }
    }

    /// The view's digest at `time`, and the next step if there is one. `None` if changes after `time` were dropped.
    pub fn at(&self, time: u64) -> Option<(u64, Option<&HistoryStep>)> {
        let next = self.steps.partition_point(|step| step.time <= time);
        let digest = next.checked_sub(1).map_or(self.start_digest, |last| self.steps[last].digest);
        (time >= self.start).then(|| (digest, self.steps.get(next)))
    }
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
