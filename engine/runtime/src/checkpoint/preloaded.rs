//! A checkpoint that is loaded for a core that doesn't run in this process now, and the memory that running cores lend to it.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tiderace_storage::{Checkpoint, CheckpointError, LoadedShard, Shard};

use super::publisher::free_bytes;
use crate::spill::{BUDGET_BYTES_MIN, SpillFolder};

/// The most that a checkpoint is expected to take when it is loaded, as a percentage of its blocks.
const LOADED_PERCENT: usize = 150;
/// State is spilled in advance to a volume with room for it this many times, and stays while there is room for it once more.
/// So running cores don't find the volume full.
const FREE_DISK_FACTOR: u64 = 3;

#[derive(Debug)]
pub(crate) struct Preloaded {
    /// Dropped before its folder.
    shard: LoadedShard,
    folder: Option<SpillFolder>,
    /// The budget of a shard with a folder.
    loan: Option<Counted>,
}

/// A part of a total, for as long as it lives.
#[derive(Debug)]
pub(super) struct Counted(Arc<AtomicUsize>, usize);

impl Counted {
    pub(super) fn new(total: &Arc<AtomicUsize>, amount: usize) -> Self {
        total.fetch_add(amount, Ordering::Relaxed);
        Self(total.clone(), amount)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// The size of a checkpoint at most when it is loaded.
pub(crate) fn expected_bytes(tables: &Checkpoint) -> usize {
    tables.block_bytes() as usize / 100 * LOADED_PERCENT
}

/// The memory for a checkpoint that is loaded: with a state directory, little more than its indexes take.
pub(super) fn needed_bytes(tables: &Checkpoint, spills: bool) -> usize {
    if spills { tables.needed_budget_bytes() + BUDGET_BYTES_MIN } else { expected_bytes(tables) }
}

/// Whether a state directory has the disk space for a checkpoint that is not needed yet.
pub(super) fn has_disk_for(directory: &Path, tables: &Checkpoint, is_loaded: bool) -> bool {
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    free_bytes(existing) / if is_loaded { 1 } else { FREE_DISK_FACTOR } >= expected_bytes(tables) as u64
}

impl Preloaded {
    pub(super) fn new(shard: LoadedShard, folder: Option<SpillFolder>) -> Self {
        Self { shard, folder, loan: None }
    }

    /// Its memory, or what it has borrowed.
    pub(crate) fn used_bytes(&self) -> usize {
        self.loan.as_ref().map_or_else(|| self.shard.used_bytes(), |loan| loan.1)
    }

    /// The state directory that it spills to.
    pub(crate) fn directory(&self) -> Option<&Path> {
        self.folder.as_ref()?.path.parent()
    }

    /// Has a shard with a folder make do with the least memory for `tables`, which it adds to `lent_bytes`.
    pub(super) fn borrow_memory(&mut self, lent_bytes: &Arc<AtomicUsize>, tables: &Checkpoint) {
        if self.folder.is_some() {
            let bytes = needed_bytes(tables, true);
            self.shard.set_budget(bytes);
            self.loan = Some(Counted::new(lent_bytes, bytes));
        }
    }

    /// Gives it memory of its own, as a core is about to use it.
    pub(crate) fn set_budget(&mut self, bytes: usize) {
        self.shard.set_budget(bytes);
        self.loan = None;
    }

    /// Applies one of the updates of [`LoadedShard`], which returns the bytes that it has read.
    pub(crate) fn update(
        self,
        update: impl FnOnce(LoadedShard) -> Result<(LoadedShard, u64), CheckpointError>,
    ) -> Result<(Self, u64), CheckpointError> {
        let Self { shard, folder, loan } = self;
        update(shard).map(|(shard, read_bytes)| (Self { shard, folder, loan }, read_bytes))
    }

    pub(crate) fn into_parts(self) -> (Shard, Option<SpillFolder>) {
        (self.shard.into_shard(), self.folder)
    }
}
