//! Lets a process spill to its volume while it has the state of a lost worker too, or a share of it.
//!
//! All workers in the process spill or none does. Each change between the two makes them load their state again, so state that is
//! expected to fit stays in memory until a run fails for lack of it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use tiderace_base::sync::lock;
use tiderace_runtime::runtime::RunOptions;

use super::Group;
use super::leases::Leases;
use crate::copies::Space;

/// Relative to the working directory.
const DIRECTORY: &str = ".spill";
/// A shard keeps this file in its folder locked.
const LOCK_FILE: &str = ".lock";
/// A state directory grows to this many times the state.
pub(super) const DIRECTORY_FACTOR: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Spill {
    /// `None` without failover, and if the job has a state directory of its own.
    directory: Option<PathBuf>,
    /// The memory for all state in the process.
    budget_bytes: usize,
    /// The size of this worker's state once it has its share of absent workers' vnodes; 0 if unknown.
    shared_bytes: usize,
    is_on: bool,
}

impl Group {
    /// Call it before the first run.
    pub(super) fn prepare_spill(&self, work: &Path, options: &RunOptions) {
        let directory = work.join(DIRECTORY);
        remove_leftovers(&directory);

        let owners = self.workers.saturating_sub(self.absent.count()).max(1);
        *lock(&self.spill) = Spill {
            directory: options.state_directory.is_none().then_some(directory),
            budget_bytes: options.memory_bytes,
            shared_bytes: self.state_bytes_of(self.ordinal) * self.workers / owners,
            is_on: false,
        };
    }

    /// The directory that the next run spills to, if the state under `leases` needs more than `budget_bytes`.
    pub(super) fn spill_directory(&self, leases: &Leases, budget_bytes: usize) -> Option<PathBuf> {
        let workers = || leases.numbers.keys().copied();
        let is_too_large = |worker| self.expected_bytes(worker) > self.absent.share(budget_bytes, worker, workers());
        if !self.has_state_of_others(leases) {
            self.stop_spilling();
        } else if self.has_spilled() || workers().any(is_too_large) {
            self.start_spilling();
        }

        let spill = lock(&self.spill);
        spill.directory.clone().filter(|_| spill.is_on)
    }

    /// Has the next runs spill, if this process has state of a lost worker and its volume has room. Returns whether they will.
    pub fn start_spilling(&self) -> bool {
        let leases = self.leases();
        let expected_bytes: usize = leases.numbers.keys().map(|worker| self.expected_bytes(*worker)).sum();
        let has_spilled = self.has_spilled();
        let mut spill = lock(&self.spill);
        let Some(directory) = spill.directory.clone().filter(|_| self.has_state_of_others(&leases)) else { return false };
        if spill.is_on {
            return true;
        }

        // Copies make room for what the directory grows by later.
        let state_bytes = expected_bytes.max(spill.budget_bytes) as u64;
        spill.is_on = has_spilled || Space::of(&directory).is_none_or(|space| space.has_room_for(state_bytes));
        if !spill.is_on {
            tracing::warn!(state_bytes, "the state of a lost worker fits neither into the memory nor on the volume");
            return false;
        }

        tracing::warn!(directory = %directory.display(), "the state of a lost worker does not fit into the memory; spilling to disk");
        if let Some(copies) = self.copies() {
            copies.expect_spill(Some((directory, state_bytes.saturating_mul(DIRECTORY_FACTOR))));
        }

        true
    }

    /// Whether runs spill for a lost worker, or their state is still loaded.
    pub fn has_spilled(&self) -> bool {
        let spill = lock(&self.spill);
        let is_on = spill.is_on;
        let directory = spill.directory.clone();
        drop(spill);
        is_on || directory.is_some_and(|directory| fs::read_dir(directory).is_ok_and(|mut folders| folders.next().is_some()))
    }

    /// Whether this process runs a lost worker, or the workers share the vnodes of one.
    pub(super) fn has_state_of_others(&self, leases: &Leases) -> bool {
        leases.numbers.keys().any(|worker| *worker != self.ordinal) || self.absent.count() > 0
    }

    /// The memory that the loaded state of a worker takes.
    pub(super) fn state_bytes_of(&self, worker: usize) -> usize {
        self.warm.used_bytes(|other| other == worker)
    }

    fn stop_spilling(&self) {
        let mut spill = lock(&self.spill);
        spill.is_on = false;
        if let Some(copies) = self.copies() {
            copies.expect_spill(None);
        }
    }

    /// Workers with vnodes have about the same amount of state.
    fn expected_bytes(&self, worker: usize) -> usize {
        let shared_bytes = if self.state().has_checkpointed { 0 } else { lock(&self.spill).shared_bytes };
        let typical_bytes = if self.absent.is_idle(worker) { 0 } else { shared_bytes.max(self.state_bytes_of(self.ordinal)) };
        typical_bytes.max(self.state_bytes_of(worker))
    }
}

/// Removes what a killed process has left. State that is still loaded from before a rescale stays.
fn remove_leftovers(directory: &Path) {
    for folder in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let is_in_use = File::open(folder.join(LOCK_FILE)).is_ok_and(|file| file.try_lock().is_err());
        if !is_in_use && let Err(error) = fs::remove_dir_all(&folder) {
            tracing::warn!(%error, "cannot remove {}, which the job no longer needs", folder.display());
        }
    }
}
