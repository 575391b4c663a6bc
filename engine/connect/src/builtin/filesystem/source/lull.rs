//! Lets the cores of a watched folder that get no files follow the watermark of the others.
//!
//! On one core, a folder whose files are all read has the watermark of its newest rows. Several cores reach the same: in a lull,
//! when none has a file, each notes the greatest watermark. It takes that over once a later scan has found no file for it either.
//! Declaring it idle instead would make a file late that arrives together with a newer one of another core.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// What a worker tells the others: whether it has files to read, and its greatest watermark in µs.
pub(super) type Activity = (bool, i64);

/// The activity of a table's readers.
#[derive(Debug)]
pub(super) struct Lull {
    /// This worker's readers that have files.
    busy: AtomicUsize,
    /// The other workers that have files, or haven't said.
    busy_peers: Mutex<BTreeSet<usize>>,
    reached_us: AtomicI64,
}

impl Lull {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { busy: 0.into(), busy_peers: Mutex::default(), reached_us: i64::MIN.into() })
    }

    /// Forgets earlier runs.
    pub fn begin(&self, worker: usize, workers: usize) {
        *self.busy_peers() = (0..workers).filter(|peer| *peer != worker).collect();
        self.busy.store(0, Relaxed);
        self.reached_us.store(i64::MIN, Relaxed);
    }

    fn busy_peers(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.busy_peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A core has reached this watermark.
    pub fn reach(&self, watermark_us: i64) {
        if watermark_us < i64::MAX {
            self.reached_us.fetch_max(watermark_us, Relaxed);
        }
    }

    pub fn activity(&self) -> Activity {
        (self.busy.load(Relaxed) > 0, self.reached_us.load(Relaxed))
    }

    pub fn receive(&self, worker: usize, is_busy: bool, reached_us: i64) {
        if is_busy {
            self.busy_peers().insert(worker);
        } else {
            self.busy_peers().remove(&worker);
        }
        self.reach(reached_us);
    }

    /// The greatest watermark, if no reader has a file.
    fn watermark_us(&self) -> Option<i64> {
        let reached_us = self.reached_us.load(Relaxed);
        (self.busy.load(Relaxed) == 0 && self.busy_peers().is_empty()).then_some(reached_us)
    }
}

/// One reader's part. It counts as busy until its first scan.
pub(super) struct Follower {
    lull: Arc<Lull>,
    /// How much later than another worker it may see a file.
    grace: Duration,
    is_busy: bool,
    /// The watermark of a lull, and when it was noted.
    noted: Option<(i64, Instant)>,
    reported_us: i64,
    due_us: Option<i64>,
}

impl Follower {
    pub fn new(lull: Arc<Lull>, grace: Duration) -> Self {
        lull.busy.fetch_add(1, Relaxed);
        Self { lull, grace, is_busy: true, noted: None, reported_us: i64::MIN, due_us: None }
    }

    /// Call after each scan, with the time at which it began.
    pub fn scanned(&mut self, began: Instant, has_files: bool) {
        match (std::mem::replace(&mut self.is_busy, has_files), has_files) {
            (false, true) => _ = self.lull.busy.fetch_add(1, Relaxed),
            (true, false) => _ = self.lull.busy.fetch_sub(1, Relaxed),
            _ => {}
        }

        if has_files {
            self.noted = None;
            self.due_us = None;
            return;
        }

        if let Some((watermark_us, _)) = self.noted.take_if(|(_, at)| *at + self.grace <= began) {
            self.reported_us = watermark_us;
            self.due_us = Some(watermark_us);
        }

        if self.noted.is_none() {
            self.noted = self.lull.watermark_us().filter(|us| *us > self.reported_us).map(|us| (us, Instant::now()));
        }
    }

    /// The watermark that the reader may take over now.
    pub fn take_due(&mut self) -> Option<i64> {
        self.due_us.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watermark_is_taken_over_only_after_a_lull_and_a_later_scan_without_files() {
        let lull = Lull::new();
        lull.begin(0, 2);

        let [mut quiet, mut other] = [0, 1].map(|_| Follower::new(lull.clone(), Duration::ZERO));
        let scan = |follower: &mut Follower, has_files| {
            follower.scanned(Instant::now(), has_files);
            follower.take_due()
        };
        lull.reach(50);
        assert_eq!([scan(&mut quiet, false), scan(&mut quiet, false)], [None, None], "another core has files");
        assert_eq!([scan(&mut other, false), scan(&mut quiet, false), scan(&mut quiet, false)], [None; 3], "so may a peer");

        lull.receive(1, false, 70);
        assert_eq!([scan(&mut quiet, false), scan(&mut quiet, true)], [None, None], "a file had arrived for it");
        assert_eq!([scan(&mut quiet, false), scan(&mut quiet, false), scan(&mut quiet, false)], [None, Some(70), None]);
    }
}
