//! State that stays in a process's memory outside a run: that of its own cores, and that of the workers it stands by for.
//!
//! It is only a cache. A core always loads the checkpoint that its run has chosen, and skips the blocks that it finds here.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tiderace_base::sync::lock;
use tiderace_storage::{Checkpoint, Checkpoints, Device, FileName, LoadedShard, Shard, ShardOptions, read_checkpoint};

use super::prefetched::Prefetched;
use super::savepoint::newest_on_volume;
use super::tables_failed;
use crate::error::Result;
use crate::ids::CoreId;

/// A standby loads a core if all state then takes at most this percentage of the budget, and drops it above the second.
const LOADING_PERCENT: usize = 75;
const KEEPING_PERCENT: usize = 87;
/// The most that a checkpoint is expected to take in memory, as a percentage of its blocks.
const LOADED_PERCENT: usize = 150;

/// The last two checkpoints that a core has restored or written, the newer first.
pub(super) type LastTables = Arc<Mutex<[Option<Checkpoint>; 2]>>;

/// The loaded state of one process.
#[derive(Debug, Default)]
pub struct WarmState {
    /// By worker and core.
    slots: Mutex<BTreeMap<(usize, CoreId), Arc<Slot>>>,
    pub(crate) prefetched: Arc<Prefetched>,
}

#[derive(Debug, Default)]
struct Slot {
    /// Locked while a checkpoint is read into it.
    content: Mutex<Content>,
    used_bytes: AtomicUsize,
    /// What was read to roll it back, for the log.
    read_bytes: AtomicU64,
}

#[derive(Debug, Default)]
enum Content {
    #[default]
    Empty,
    InUse,
    /// As a run has left it.
    Returned(Shard, LastTables),
    Loaded(LoadedShard),
}

/// A core's place in the [`WarmState`] during a run.
pub(crate) struct WarmCore {
    core: CoreId,
    slot: Arc<Slot>,
    found: Content,
    pub(super) last: LastTables,
    pub(crate) prefetched: Arc<Prefetched>,
}

impl Content {
    /// What is closest to checkpoint `version`.
    fn into_loaded(self, version: u64) -> Option<LoadedShard> {
        match self {
            Self::Empty | Self::InUse => None,
            Self::Returned(shard, last) => {
                let last = lock(&last).iter().flatten().find(|last| last.version() <= version).cloned();
                last.map(|last| LoadedShard::rolled_back(shard, last))
            }
            Self::Loaded(loaded) => Some(loaded),
        }
    }

    /// Whether a core has the shard, or its last checkpoint is still being written.
    fn is_busy(&self) -> bool {
        matches!(self, Self::InUse) || matches!(self, Self::Returned(_, last) if Arc::strong_count(last) > 1)
    }
}

impl Slot {
    fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Brings the content to a core's tables in `volume`. An empty slot stays so unless they fit into `room_bytes`.
    /// Returns the bytes read.
    fn update(&self, volume: &Path, (core, version): (CoreId, u64), room_bytes: usize) -> Result<u64> {
        let mut content = lock(&self.content);
        if content.is_busy() {
            return Ok(0);
        }
        let folder = volume.join(format!("core-{core}"));
        let (mut checkpoints, tables) = read_checkpoint(&folder, version).map_err(|error| tables_failed(&folder, &error))?;
        let fits = expected_bytes(&tables) < room_bytes;
        let empty = || fits.then(|| LoadedShard::new(ShardOptions { budget_bytes: room_bytes }));
        let loaded = std::mem::take(&mut *content).into_loaded(tables.version()).or_else(empty);
        let updated = loaded.map(|loaded| loaded.update(&mut checkpoints, &tables)).transpose();
        self.used_bytes.store(updated.iter().flatten().map(|(loaded, _)| loaded.used_bytes()).sum(), Ordering::Relaxed);
        let Some((loaded, read_bytes)) = updated.map_err(|error| tables_failed(&folder, &error))? else { return Ok(0) };
        *content = Content::Loaded(loaded);
        Ok(read_bytes)
    }
}

impl WarmState {
    fn slot(&self, worker: usize, core: CoreId) -> Arc<Slot> {
        lock(&self.slots).entry((worker, core)).or_default().clone()
    }

    /// The memory that the state of some workers takes, in use or not.
    pub fn used_bytes(&self, is_counted: impl Fn(usize) -> bool) -> usize {
        lock(&self.slots).iter().filter(|((worker, _), _)| is_counted(*worker)).map(|(_, slot)| slot.used_bytes()).sum()
    }

    /// Loads the newest checkpoint in a copy of a worker's volume, for as many cores as `budget_bytes` has room.
    pub fn follow(&self, worker: usize, volume: &Path, budget_bytes: usize) -> Result<()> {
        newest_tables(worker, volume)?.into_iter().try_for_each(|(core, version)| {
            self.slot(worker, core).update(volume, (core, version), self.room_bytes(budget_bytes)).map(drop)
        })
    }

    /// How much more state may be loaded that no core needs yet.
    pub(crate) fn room_bytes(&self, budget_bytes: usize) -> usize {
        (budget_bytes / 100 * LOADING_PERCENT).saturating_sub(self.used_bytes(|_| true) + self.prefetched.used_bytes())
    }

    /// Frees what was fetched for a rescale, but has become none of its imports.
    pub fn clear_unused_prefetched(&self) {
        self.prefetched.clear_copies();
    }

    /// Frees what was fetched for a rescale, as that is over or was taken back. The caller removes the files.
    pub fn clear_prefetched(&self) {
        self.prefetched.clear();
    }

    /// Frees all state but that of the workers in `running`, and in `followed` as far as `budget_bytes` has room.
    pub fn trim(&self, running: &[usize], followed: &[usize], budget_bytes: usize) {
        let slots = lock(&self.slots).clone();
        for ((worker, _), slot) in slots.iter().rev().filter(|((worker, _), _)| !running.contains(worker)) {
            if !followed.contains(worker) || self.used_bytes(|_| true) > budget_bytes / 100 * KEEPING_PERCENT {
                let mut content = lock(&slot.content);
                if !matches!(*content, Content::InUse) {
                    *content = Content::Empty;
                    slot.used_bytes.store(0, Ordering::Relaxed);
                }
            }
        }
    }

    /// Frees all state that no core uses.
    pub fn clear(&self) {
        self.trim(&[], &[], 0);
    }

    /// Takes what the last run has left of a core back to the newest checkpoint in `volume`, while others have yet to join.
    pub(crate) fn roll_back(&self, worker: usize, core: CoreId, volume: &Path) {
        let slot = self.slot(worker, core);
        if matches!(*lock(&slot.content), Content::Returned(..)) {
            // The run reports what is wrong with the volume.
            let own = newest_tables(worker, volume).unwrap_or_default().into_iter().find(|(of, _)| *of == core);
            slot.read_bytes.fetch_add(own.and_then(|own| slot.update(volume, own, 0).ok()).unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Takes what there is for a core. Waits for a checkpoint that is being read into it.
    pub(crate) fn take(&self, worker: usize, core: CoreId) -> WarmCore {
        let slot = self.slot(worker, core);
        let found = std::mem::replace(&mut *lock(&slot.content), Content::InUse);
        WarmCore { core, slot, found, last: LastTables::default(), prefetched: self.prefetched.clone() }
    }
}

/// The memory that a checkpoint takes at most when it is loaded.
pub(crate) fn expected_bytes(tables: &Checkpoint) -> usize {
    tables.block_bytes() as usize / 100 * LOADED_PERCENT
}

/// A worker's cores, each with the version of its tables.
fn newest_tables(worker: usize, volume: &Path) -> Result<Vec<(CoreId, u64)>> {
    let cores = newest_on_volume(volume)?.and_then(|newest| newest.parts.into_iter().nth(worker)).unwrap_or_default().cores;
    Ok((worker * cores.len()..).zip(&cores).map(|(core, part)| (CoreId(core as u16), part.version)).collect())
}

impl WarmCore {
    /// Makes `shard` hold the `tables` in `folder` with the help of what was found. Returns false if they must be read whole.
    pub(super) fn restore(
        &mut self,
        folder: &Path,
        checkpoints: &mut Checkpoints<impl Device>,
        tables: &Checkpoint,
        shard: &mut Shard,
    ) -> bool {
        // Later checkpoints build on the files, so a volume that has lost one must fail as it would without the memory.
        let has_file = |(file, bytes): &(FileName, u64)| folder.join(file.as_str()).metadata().is_ok_and(|it| it.len() >= *bytes);
        let found = Some(std::mem::take(&mut self.found)).filter(|_| tables.files().iter().all(has_file));
        let Some(loaded) = found.and_then(|found| found.into_loaded(tables.version())) else {
            // The state of other workers makes room for it.
            self.set_used_bytes(expected_bytes(tables));
            return false;
        };
        match loaded.update(checkpoints, tables) {
            Ok((loaded, read_bytes)) => {
                let read_bytes = read_bytes + self.slot.read_bytes.swap(0, Ordering::Relaxed);
                tracing::info!(core = self.core.0, records = tables.records(), read_bytes, "resuming from the state in memory");
                *shard = loaded.into_shard(ShardOptions { budget_bytes: shard.budget_bytes() });
                true
            }
            Err(error) => {
                tracing::warn!(%error, "cannot resume from the state in memory; reading the whole checkpoint");
                false
            }
        }
    }

    /// Frees what was found, as the core doesn't start from its own folder.
    pub(super) fn clear(&mut self) {
        self.found = Content::Empty;
    }

    pub(crate) fn set_used_bytes(&self, bytes: usize) {
        self.slot.used_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Keeps the core's shard for the next run.
    pub(crate) fn keep(mut self, shard: Shard) {
        self.set_used_bytes(shard.used_bytes());
        self.found = Content::Returned(shard, self.last.clone());
    }
}

impl Drop for WarmCore {
    fn drop(&mut self) {
        if matches!(self.found, Content::Empty | Content::InUse) {
            self.clear();
            self.set_used_bytes(0);
        }
        *lock(&self.slot.content) = std::mem::take(&mut self.found);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_storage::{Image, TableId, open_device};

    use super::*;

    #[test]
    fn the_state_of_others_takes_only_memory_that_running_cores_leave() {
        let (volume, mut shard) = (tempfile::tempdir().unwrap(), Shard::new(ShardOptions { budget_bytes: usize::MAX }));
        (0..1000_u64).for_each(|key| _ = shard.point(TableId(1), 8).put(key, &key.to_le_bytes(), &[0; 8]));
        let (device, _) = open_device(&volume.path().join("core-1"), false).unwrap();
        Checkpoints::open(device, 2).unwrap().commit(1, &Image::of(&shard, 4), b"").unwrap();
        let (warm, budget_bytes) = (WarmState::default(), 1_000_000);
        let load = |room_bytes| warm.slot(1, CoreId(1)).update(volume.path(), (CoreId(1), 1), room_bytes).unwrap();
        assert_eq!(load(30_000), 0);
        let own = warm.take(0, CoreId(0));
        for (own_bytes, followed, is_kept) in [(500_000, &[1][..], true), (860_000, &[1], false), (0, &[], false)] {
            load(budget_bytes);
            own.set_used_bytes(own_bytes);
            warm.trim(&[0], followed, budget_bytes);
            assert_eq!(warm.used_bytes(|worker| worker == 1) > 0, is_kept, "{own_bytes}");
        }
    }
}
