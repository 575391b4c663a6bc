//! Counts, sizes and durations of a run's checkpoints.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::connect::ConnectorStatus;
use crate::ids::CoreId;

/// A checkpoint that has taken this long counts as a wait.
const SLOW_AFTER: Duration = Duration::from_secs(30);
/// How many completed checkpoints are remembered.
const HISTORY_MAX: usize = 100;

/// Why requests to a bucket are being retried, and whether anybody still waits for them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outage {
    reason: Arc<Mutex<Option<String>>>,
    pub is_given_up: Arc<AtomicBool>,
}

impl Outage {
    /// Ends the retries, as the run is over.
    pub(crate) fn give_up(&self) {
        self.is_given_up.store(true, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, reason: Option<String>) {
        *self.reason.lock().unwrap_or_else(PoisonError::into_inner) = reason;
    }
}

/// The checkpoints of one run, as one worker sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckpointStats {
    /// How many were completed.
    pub completed: u64,
    /// How many were begun, and abandoned because the run was aborted.
    pub failed: u64,
    /// The version of the last completed one; 0 if there is none.
    pub last_version: u64,
    /// Its time, µs since 1970.
    pub last_time_us: Option<i64>,
    /// How long it took, from this worker's first cut until all workers had stored it.
    pub last_duration: Duration,
    /// The bytes of state that this worker wrote for it.
    pub last_bytes: u64,
    /// The bytes of state that this worker reads to restore it.
    pub state_bytes: u64,
    /// Whether a rescale would rewrite all state, which an earlier release has written.
    pub is_rewritten_by_rescale: bool,
    /// The newest version whose output this worker's sinks have published, apart from rows that they hold back; 0 if there is
    /// none. It is behind [`Self::last_version`] while a target is slow or down.
    pub published_version: u64,
    /// The longest time that a core has spent on one cut or one slice of a capture.
    pub longest_pause: Duration,
}

/// One worker's part in a completed checkpoint.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CompletedCheckpoint {
    /// Its version.
    pub version: u64,
    /// Its time, µs since 1970.
    pub time_us: i64,
    /// The bytes of state written.
    pub bytes: u64,
    /// The longest time that a core spent on its cut or on one slice of its capture.
    pub pause: Duration,
    /// From the first core's cut until the last core had written its part.
    pub write: Duration,
    /// From then until all workers had stored it.
    pub commit: Duration,
}

/// Collects [`CheckpointStats`] from the threads that write and complete checkpoints.
#[derive(Debug, Default)]
pub(crate) struct CheckpointMeter {
    measured: Mutex<Measured>,
    /// Outside the lock, as cores set it.
    longest_pause_us: AtomicU64,
    /// The same since the last completed checkpoint.
    recent_pause_us: AtomicU64,
    pub(crate) outage: Outage,
}

#[derive(Debug, Default)]
struct Measured {
    stats: CheckpointStats,
    /// When the checkpoint in flight began, and its bytes so far.
    in_flight: Option<(Instant, u64)>,
    /// How long its parts have taken to write.
    write: Duration,
    history: VecDeque<CompletedCheckpoint>,
    /// The size of each core's newest part.
    state_bytes: BTreeMap<CoreId, u64>,
    /// While the publish queue is full: the sink that holds it up, and what the job waits for.
    full_queue: Option<(String, String)>,
    /// By sink that the run does without, what it waits for.
    offline: BTreeMap<String, String>,
}

impl CheckpointMeter {
    fn lock(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A core has begun its part (0 bytes), or has written it.
    pub(crate) fn add(&self, bytes: u64) {
        let Measured { in_flight, write, .. } = &mut *self.lock();
        let (began, total) = in_flight.get_or_insert_with(|| (Instant::now(), 0));
        *total += bytes;
        *write = began.elapsed();
    }

    /// A core's part has this size, with what it keeps of earlier ones.
    pub(crate) fn set_state(&self, core: CoreId, bytes: u64, has_movable_vnodes: bool) {
        let Measured { stats, state_bytes, .. } = &mut *self.lock();
        state_bytes.insert(core, bytes);
        stats.state_bytes = state_bytes.values().sum();
        stats.is_rewritten_by_rescale = !has_movable_vnodes;
    }

    /// A core has spent this long on a cut or a slice of a capture.
    pub(crate) fn paused(&self, pause_us: i64) {
        for longest_us in [&self.longest_pause_us, &self.recent_pause_us] {
            longest_us.fetch_max(u64::try_from(pause_us).unwrap_or(0), Ordering::Relaxed);
        }
    }

    pub(crate) fn completed(&self, version: u64, time_us: i64) {
        let Measured { stats, in_flight, write, history, .. } = &mut *self.lock();
        (stats.last_duration, stats.last_bytes) =
            in_flight.take().map_or((Duration::ZERO, 0), |(at, bytes)| (at.elapsed(), bytes));
        stats.completed += 1;
        stats.last_version = version;
        stats.last_time_us = Some(time_us);

        if history.len() == HISTORY_MAX {
            history.pop_front();
        }

        let pause = Duration::from_micros(self.recent_pause_us.swap(0, Ordering::Relaxed));
        let write = std::mem::take(write);
        let commit = stats.last_duration.saturating_sub(write);
        history.push_back(CompletedCheckpoint { version, time_us, bytes: stats.last_bytes, pause, write, commit });
    }

    pub(crate) fn history(&self) -> Vec<CompletedCheckpoint> {
        self.lock().history.iter().copied().collect()
    }

    pub(crate) fn published(&self, version: u64) {
        self.lock().stats.published_version = version;
    }

    pub(crate) fn set_full_queue(&self, full_queue: Option<(String, String)>) {
        self.lock().full_queue = full_queue;
    }

    pub(crate) fn set_offline(&self, sink: &str, awaited: Option<String>) {
        match awaited {
            Some(awaited) => self.lock().offline.insert(sink.to_owned(), awaited),
            None => self.lock().offline.remove(sink),
        };
    }

    /// Adds to a sink's own status that it is offline, or that the job is paused for it.
    pub(crate) fn status_of(&self, sink: &str, mut status: ConnectorStatus) -> ConnectorStatus {
        if let Some(awaited) = self.lock().offline.get(sink) {
            status.waits_for = Some(awaited.clone());
            // The sink has not counted what earlier runs have left.
            status.behind = None;
        }
        if let Some((_, what)) = self.lock().full_queue.as_ref().filter(|(name, _)| name == sink) {
            status.waits_for = Some(status.waits_for.map_or_else(|| what.clone(), |own| format!("{own}, and so for {what}")));
        }
        status
    }

    /// See [`Job::checkpoint_waits_for`](crate::runtime::Job::checkpoint_waits_for).
    pub(crate) fn waits_for(&self) -> Option<String> {
        let is_slow = || self.lock().in_flight.is_some_and(|(since, _)| since.elapsed() >= SLOW_AFTER);
        self.outage.get().or_else(|| is_slow().then(|| "its storage or for another worker".to_owned()))
    }

    pub(crate) fn stats(&self, is_aborted: bool) -> CheckpointStats {
        let measured = self.lock();
        let longest_pause = Duration::from_micros(self.longest_pause_us.load(Ordering::Relaxed));
        CheckpointStats { failed: u64::from(is_aborted && measured.in_flight.is_some()), longest_pause, ..measured.stats }
    }
}
