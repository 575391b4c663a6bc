//! Assigns operations to checkpoint versions, across threads.
//!
//! A batch of a session belongs to one version as a whole. It announces the version before it begins, and a shard is cut for
//! version `v` only when all batches of older versions have ended. So each shard's cut falls between the same two batches of a
//! session. Idle and dropped sessions are never waited for: the checkpoint records their serials itself.

use std::time::{Duration, Instant};

use super::bugs::{self, Bug};
use crate::sync::{Arc, AtomicU64, Mutex, MutexGuard, Ordering, PoisonError, thread};

/// No batch is running.
const OUTSIDE: u64 = 0;

/// A session's last serial before a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CutSerial {
    /// The version of the cut.
    pub(super) version: u64,
    /// The last serial before it.
    pub(super) before: u64,
}

/// The part of a session that other threads can see.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) id: u64,
    /// The version of the running batch, or [`OUTSIDE`].
    active: AtomicU64,
    /// The serial of the last operation of the last completed batch. Written only by the session, inside its batch.
    serial: AtomicU64,
    /// The last serial that is in a committed checkpoint.
    pub(super) durable: AtomicU64,
    at_cut: Mutex<CutSerial>,
}

impl Slot {
    pub(super) fn new(id: u64, serial: u64, version: u64) -> Self {
        Self {
            id,
            active: AtomicU64::new(OUTSIDE),
            serial: AtomicU64::new(serial),
            durable: AtomicU64::new(serial),
            at_cut: Mutex::new(CutSerial { version, before: serial }),
        }
    }

    pub(super) fn serial(&self) -> u64 {
        self.serial.load(Ordering::Acquire)
    }

    fn at_cut(&self) -> MutexGuard<'_, CutSerial> {
        // Poisoning is harmless: two numbers, written together by code that doesn't panic.
        self.at_cut.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the session's last serial before the cut for `version`, unless already recorded. Called by the session in its
    /// first batch of the version, or by the checkpoint once all older batches have ended.
    fn cut_for(&self, version: u64) -> CutSerial {
        let mut at_cut = self.at_cut();
        if at_cut.version < version {
            *at_cut = CutSerial { version, before: self.serial() };
        }
        *at_cut
    }
}

/// The versions of a store, and its sessions.
#[derive(Debug)]
pub(super) struct Gate {
    /// The version of new batches; starts at 1.
    version: AtomicU64,
    /// All batches of lower versions have ended.
    drained: AtomicU64,
    slots: Mutex<Vec<Arc<Slot>>>,
}

/// A running batch. Ends when it is dropped; counts only if [`complete`](Batch::complete) has been called.
#[derive(Debug)]
pub(super) struct Batch<'a> {
    slot: &'a Slot,
    pub(super) version: u64,
}

impl Batch<'_> {
    /// Completes the batch with this many operations.
    pub(super) fn complete(self, operations: u64) {
        self.slot.serial.store(self.slot.serial.load(Ordering::Relaxed) + operations, Ordering::Release);
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.slot.active.store(OUTSIDE, Ordering::Release);
    }
}

impl Gate {
    pub(super) fn new(version: u64) -> Self {
        Self { version: AtomicU64::new(version), drained: AtomicU64::new(version), slots: Mutex::new(Vec::new()) }
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// All sessions, live ones and dropped ones alike, until they are forgotten.
    pub(super) fn slots(&self) -> MutexGuard<'_, Vec<Arc<Slot>>> {
        // Poisoning is harmless: the list only changes by single pushes and removals.
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a batch. `known`: the newest version whose cut the session has recorded. `None` when batches of an older version
    /// don't end in time.
    pub(super) fn enter<'a>(&self, slot: &'a Slot, known: &mut u64, timeout: Duration) -> Option<Batch<'a>> {
        let mut version = self.version.load(Ordering::Relaxed);
        loop {
            slot.active.store(version, Ordering::SeqCst);
            // A thread that raised the version before this load sees the store above; otherwise this load sees the new version.
            let now = self.version.load(Ordering::SeqCst);
            if now == version {
                break;
            }
            version = now;
        }

        let batch = Batch { slot, version };
        if *known < version {
            *known = slot.cut_for(version).version;
        }

        if self.drained.load(Ordering::Acquire) < version && !self.wait_drained(version, timeout) {
            return None;
        }

        Some(batch)
    }

    /// Increments the version; new batches belong to the new one.
    pub(super) fn raise(&self) -> u64 {
        self.version.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Waits until no batch of a version below `version` runs; `false` after the timeout.
    pub(super) fn wait_drained(&self, version: u64, timeout: Duration) -> bool {
        let start = Instant::now();
        loop {
            let idles = |slot: &Arc<Slot>| bugs::is_on(Bug::WaitsForIdle) && slot.at_cut().version < version;
            let runs = |slot: &Arc<Slot>| (OUTSIDE + 1..version).contains(&slot.active.load(Ordering::SeqCst)) || idles(slot);
            if !self.slots().iter().any(runs) {
                self.drained.fetch_max(version, Ordering::Release);
                return true;
            }
            if start.elapsed() >= timeout {
                return false;
            }
            thread::yield_now();
        }
    }

    /// The last serial of each session before the cut for `version`. All older batches have ended.
    pub(super) fn cut_all(&self, version: u64) -> Vec<(u64, u64)> {
        let mut serials: Vec<_> = self.slots().iter().map(|slot| (slot.id, slot.cut_for(version).before)).collect();
        serials.sort_unstable();
        serials
    }
}
