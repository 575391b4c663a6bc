//! State that stays loaded in a process outside a run: that of its own cores, and that of the workers it stands by for.
//!
//! It is only a cache. A core always loads the checkpoint that its run has chosen, and skips the blocks that it finds here.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tiderace_base::sync::lock;
use tiderace_storage::{Checkpoint, Checkpoints, Device, FileName, LoadedShard, Shard, read_checkpoint};

use super::prefetched::Prefetched;
use super::preloaded::{Counted, Preloaded, has_disk_for, needed_bytes};
use super::savepoint::newest_on_volume;
use super::tables_failed;
use crate::error::Result;
use crate::ids::CoreId;
use crate::options::RunOptions;
use crate::spill::{SpillFolder, open_shard, remove_leftovers};

/// A standby loads a core if all state then takes at most this percentage of the budget, and drops it above the second.
const LOADING_PERCENT: usize = 75;
const KEEPING_PERCENT: usize = 87;
/// A run that ends waits this long for its state directory. A shard whose disk takes longer is not kept.
const IO_TIMEOUT: Duration = Duration::from_secs(1);

/// The last two checkpoints that a core has restored or written, the newer first.
pub(super) type LastTables = Arc<Mutex<[Option<Checkpoint>; 2]>>;

/// The loaded state of one process.
#[derive(Debug, Default)]
pub struct WarmState {
    /// By worker and core.
    slots: Mutex<BTreeMap<(usize, CoreId), Arc<Slot>>>,
    pub(crate) prefetched: Prefetched,
    /// The memory that running cores with a state directory leave to preloaded state, and how many cores run.
    lent_bytes: Arc<AtomicUsize>,
    running_cores: Arc<AtomicUsize>,
    /// Spill folders are named by the process's ordinal and a number, as several processes may share a state directory.
    ordinal: AtomicUsize,
    folders: AtomicUsize,
    removed_leftovers: OnceLock<()>,
}

#[derive(Debug, Default)]
struct Slot {
    /// Locked while a checkpoint is read into it.
    content: Mutex<Content>,
    /// With a state directory, the memory that it needs at least.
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
    Returned(Shard, Option<SpillFolder>, LastTables),
    Loaded(Preloaded),
}

/// A core's place in the [`WarmState`] during a run.
pub(crate) struct WarmCore {
    core: CoreId,
    slot: Arc<Slot>,
    found: Content,
    pub(super) last: LastTables,
    pub(crate) process: Arc<WarmState>,
    _running: Counted,
}

impl Content {
    /// What is closest to checkpoint `version`.
    fn into_loaded(self, version: u64) -> Option<Preloaded> {
        match self {
            Self::Empty | Self::InUse => None,
            Self::Returned(shard, folder, last) => {
                let last = lock(&last).iter().flatten().find(|last| last.version() <= version).cloned();
                last.map(|last| LoadedShard::rolled_back(shard, last)).map(|shard| Preloaded::new(shard, folder))
            }
            Self::Loaded(loaded) => Some(loaded),
        }
    }

    /// Whether a core has the shard, or its last checkpoint is still being written.
    fn is_busy(&self) -> bool {
        matches!(self, Self::InUse) || matches!(self, Self::Returned(.., last) if Arc::strong_count(last) > 1)
    }
}

impl Slot {
    fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// The content, for a core that is about to run.
    fn wait_for_content(&self, core: CoreId) -> MutexGuard<'_, Content> {
        self.content.try_lock().unwrap_or_else(|_| {
            tracing::info!(core = core.0, "waiting for the checkpoint that is being preloaded");
            lock(&self.content)
        })
    }

    /// Brings the content to a core's tables in `volume`, and returns the bytes read. `prepare` gets what is loaded, and returns
    /// the shard to update, if any.
    fn update(
        &self,
        volume: &Path,
        core: CoreId,
        version: u64,
        is_cancelled: Arc<AtomicBool>,
        prepare: impl FnOnce(Option<Preloaded>, &Checkpoint) -> Result<Option<Preloaded>>,
    ) -> Result<u64> {
        let mut content = lock(&self.content);
        if content.is_busy() {
            return Ok(0);
        }

        let folder = volume.join(format!("core-{core}"));
        let (mut checkpoints, tables) = read_checkpoint(&folder, version).map_err(|error| tables_failed(&folder, &error))?;
        checkpoints.cancel_by(is_cancelled);

        let update = |loaded: Preloaded| {
            loaded.update(|shard| shard.update(&mut checkpoints, &tables)).map_err(|error| tables_failed(&folder, &error))
        };
        let loaded = prepare(std::mem::take(&mut *content).into_loaded(tables.version()), &tables);
        let updated = loaded.and_then(|loaded| loaded.map(update).transpose());
        let bytes =
            |loaded: &Preloaded| if loaded.directory().is_some() { needed_bytes(&tables, true) } else { loaded.used_bytes() };
        self.used_bytes.store(updated.iter().flatten().map(|(loaded, _)| bytes(loaded)).sum(), Ordering::Relaxed);

        let Some((loaded, read_bytes)) = updated? else { return Ok(0) };
        *content = Content::Loaded(loaded);
        Ok(read_bytes)
    }
}

impl WarmState {
    /// Sets the worker whose process this is.
    pub fn set_ordinal(&self, ordinal: usize) {
        self.ordinal.store(ordinal, Ordering::Relaxed);
    }

    /// An empty shard that may outlast a run.
    fn open_shard(&self, options: &RunOptions, core: CoreId) -> Result<(Shard, Option<SpillFolder>)> {
        let prefix = format!("worker-{}-", self.ordinal.load(Ordering::Relaxed));
        if options.state_directory.is_some() {
            self.removed_leftovers.get_or_init(|| remove_leftovers(options, |name| name.starts_with(&prefix)));
        }
        open_shard(options, core, &format!("{prefix}core-{core}-{}", self.folders.fetch_add(1, Ordering::Relaxed)))
    }

    /// Prepares `loaded` for `tables`, or makes an empty shard if they fit into the memory and the state directory of `options`.
    pub(crate) fn preload(
        &self,
        loaded: Option<Preloaded>,
        core: CoreId,
        tables: &Checkpoint,
        options: &RunOptions,
        empty: fn(Shard) -> LoadedShard,
    ) -> Result<Option<Preloaded>> {
        let has_disk = options.state_directory.iter().all(|directory| has_disk_for(directory, tables, loaded.is_some()));
        let is_new = has_disk && loaded.is_none() && self.has_room(tables, options);
        let new = is_new.then(|| self.open_shard(options, core)).transpose()?;
        let mut loaded = loaded.filter(|_| has_disk).or(new.map(|(shard, folder)| Preloaded::new(empty(shard), folder)));
        if let Some(loaded) = &mut loaded {
            loaded.borrow_memory(&self.lent_bytes, tables);
        }
        Ok(loaded)
    }

    /// Whether `tables` may be loaded though no core needs them yet.
    pub(crate) fn has_room(&self, tables: &Checkpoint, options: &RunOptions) -> bool {
        let used_bytes = self.used_bytes(|_| true) + self.prefetched.used_bytes();
        used_bytes + needed_bytes(tables, options.state_directory.is_some()) < options.memory_bytes / 100 * LOADING_PERCENT
    }

    fn slot(&self, worker: usize, core: CoreId) -> Arc<Slot> {
        lock(&self.slots).entry((worker, core)).or_default().clone()
    }

    /// The memory that the state of some workers takes, in use or not.
    pub fn used_bytes(&self, is_counted: impl Fn(usize) -> bool) -> usize {
        lock(&self.slots).iter().filter(|((worker, _), _)| is_counted(*worker)).map(|(_, slot)| slot.used_bytes()).sum()
    }

    /// Loads the newest checkpoint in a copy of a worker's volume, for as many cores as the process's memory in `options` has room.
    /// Fails soon after `is_cancelled` is set.
    pub fn follow(&self, worker: usize, volume: &Path, options: &RunOptions, is_cancelled: &Arc<AtomicBool>) -> Result<()> {
        newest_tables(worker, volume)?.into_iter().try_for_each(|(core, version)| {
            let prepare = |loaded, tables: &Checkpoint| self.preload(loaded, core, tables, options, LoadedShard::new);
            self.slot(worker, core).update(volume, core, version, is_cancelled.clone(), prepare).map(drop)
        })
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
        if matches!(*slot.wait_for_content(core), Content::Returned(..)) {
            // The run reports what is wrong with the volume.
            let own = newest_tables(worker, volume).unwrap_or_default().into_iter().find(|(of, _)| *of == core);
            let read_bytes =
                own.and_then(|(core, version)| slot.update(volume, core, version, Arc::default(), |loaded, _| Ok(loaded)).ok());
            slot.read_bytes.fetch_add(read_bytes.unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Takes what there is for a core. Waits for a checkpoint that is being read into it.
    pub(crate) fn take(self: &Arc<Self>, worker: usize, core: CoreId) -> WarmCore {
        let slot = self.slot(worker, core);
        let found = std::mem::replace(&mut *slot.wait_for_content(core), Content::InUse);
        let _running = Counted::new(&self.running_cores, 1);
        WarmCore { core, slot, found, last: LastTables::default(), process: self.clone(), _running }
    }
}

/// A worker's cores, each with the version of its tables.
fn newest_tables(worker: usize, volume: &Path) -> Result<Vec<(CoreId, u64)>> {
    let cores = newest_on_volume(volume)?.and_then(|newest| newest.parts.into_iter().nth(worker)).unwrap_or_default().cores;
    Ok((worker * cores.len()..).zip(&cores).map(|(core, part)| (CoreId(core as u16), part.version)).collect())
}

impl WarmCore {
    /// The empty shard that the core starts with.
    pub(crate) fn open_shard(&self, options: &RunOptions) -> Result<(Shard, Option<SpillFolder>)> {
        // The name of this core's folder in 0.2, and in a job of one process.
        remove_leftovers(options, |name| name == format!("core-{}", self.core));
        self.process.open_shard(options, self.core)
    }

    /// Replaces an empty shard and its folder by what was found, brought to the `tables` in `folder`. Returns false if it can't.
    pub(super) fn restore(
        &mut self,
        folder: &Path,
        checkpoints: &mut Checkpoints<impl Device>,
        tables: &Checkpoint,
        shard: &mut Shard,
        spill: &mut Option<SpillFolder>,
    ) -> bool {
        // Later checkpoints build on the files, so a volume that has lost one must fail as it would without the memory.
        let has_file = |(file, bytes): &(FileName, u64)| folder.join(file.as_str()).metadata().is_ok_and(|it| it.len() >= *bytes);
        let found = tables.files().iter().all(has_file).then_some(std::mem::take(&mut self.found));
        let spills_alike = |loaded: &Preloaded| loaded.directory() == spill.as_ref().and_then(|spill| spill.path.parent());
        let Some(mut loaded) = found.and_then(|found| found.into_loaded(tables.version())).filter(spills_alike) else {
            // The state of other workers makes room for it.
            self.set_used_bytes(needed_bytes(tables, spill.is_some()));
            return false;
        };

        loaded.set_budget(shard.budget_bytes());
        match loaded.update(|loaded| loaded.update(checkpoints, tables)) {
            Ok((loaded, read_bytes)) => {
                let read_bytes = read_bytes + self.slot.read_bytes.swap(0, Ordering::Relaxed);
                tracing::info!(
                    core = self.core.0,
                    records = tables.records(),
                    read_bytes,
                    "resuming from state that is already loaded"
                );

                let (loaded, mut kept) = loaded.into_parts();
                *shard = loaded;
                if let Some((kept, unused)) = kept.as_mut().zip(spill.as_ref()) {
                    kept.pressure = unused.pressure.clone();
                    shard.set_pressure_gauge(unused.pressure.clone());
                }
                *spill = kept;
                true
            }
            Err(error) => {
                tracing::warn!(%error, "cannot resume from the loaded state; reading the whole checkpoint");
                false
            }
        }
    }

    /// Frees what was found, as the core doesn't start from its own folder.
    pub(super) fn clear(&mut self) {
        self.found = Content::Empty;
    }

    fn set_used_bytes(&self, bytes: usize) {
        self.slot.used_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Records how much memory the core's shard needs.
    pub(crate) fn note_memory(&self, shard: &Shard) {
        self.set_used_bytes(if shard.has_device() { shard.needed_budget_bytes() } else { shard.used_bytes() });
    }

    /// What was last [recorded](Self::note_memory).
    pub(crate) fn used_bytes(&self) -> usize {
        self.slot.used_bytes()
    }

    /// This core's part of the memory that preloaded state borrows.
    pub(crate) fn lent_bytes(&self) -> usize {
        self.process.lent_bytes.load(Ordering::Relaxed) / self.process.running_cores.load(Ordering::Relaxed).max(1)
    }

    /// Keeps the core's shard for the next run.
    pub(crate) fn keep(mut self, mut shard: Shard, folder: Option<SpillFolder>) {
        self.note_memory(&shard);
        let is_usable = shard.finish_io(IO_TIMEOUT).is_ok();
        let returned = Content::Returned(shard, folder, self.last.clone());
        self.found = if is_usable { returned } else { Content::Empty };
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
    use tiderace_storage::{Image, ShardOptions, TableId, open_device};

    use super::*;
    use crate::checkpoint::core_state::CoreState;

    /// With a checkpoint of core 1.
    fn volume() -> tempfile::TempDir {
        let volume = tempfile::tempdir().unwrap();
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        for key in 0..1000_u64 {
            shard.point(TableId(1), 8).put(key, &key.to_le_bytes(), &[0; 8]);
        }
        let (device, _) = open_device(&volume.path().join("core-1"), false).unwrap();
        Checkpoints::open(device, 2).unwrap().commit(1, &Image::of(&shard, 4), b"").unwrap();
        volume
    }

    fn load(warm: &WarmState, volume: &Path, options: &RunOptions) -> u64 {
        let prepare = |loaded, tables: &Checkpoint| warm.preload(loaded, CoreId(1), tables, options, LoadedShard::new);
        warm.slot(1, CoreId(1)).update(volume, CoreId(1), 1, Arc::default(), prepare).unwrap()
    }

    #[test]
    fn the_state_of_others_takes_only_memory_that_running_cores_leave() {
        let volume = volume();
        let warm = Arc::<WarmState>::default();
        let budget_bytes = 1_000_000;
        let load = |memory_bytes| load(&warm, volume.path(), &RunOptions { memory_bytes, ..RunOptions::default() });
        assert_eq!(load(30_000), 0);

        let own = warm.take(0, CoreId(0));
        for (own_bytes, followed, is_kept) in [(500_000, &[1][..], true), (860_000, &[1], false), (0, &[], false)] {
            load(2 * budget_bytes);
            own.set_used_bytes(own_bytes);
            warm.trim(&[0], followed, budget_bytes);
            assert_eq!(warm.used_bytes(|worker| worker == 1) > 0, is_kept, "{own_bytes}");
        }
    }

    #[test]
    fn a_core_with_a_state_directory_lends_memory_for_the_state_of_others() {
        let volume = volume();
        let warm = Arc::<WarmState>::default();
        let memory_bytes = 64 << 20;
        let directory = volume.path().join("state");
        let options = RunOptions { memory_bytes, cores: 1, state_directory: Some(directory.clone()), ..RunOptions::default() };
        for leftover in ["worker-0-core-5-9", "core-0"] {
            std::fs::create_dir_all(directory.join(leftover)).unwrap();
        }
        let mut own = CoreState::open_warm(&options, warm.take(0, CoreId(0))).unwrap();
        let mut budget_and_folders = || {
            assert!(own.settle(0).unwrap());
            (own.shard.budget_bytes(), std::fs::read_dir(&directory).unwrap().count())
        };
        assert!(load(&warm, volume.path(), &options) > 0);
        let lent_bytes = warm.used_bytes(|worker| worker == 1);
        assert!(lent_bytes > 4 << 20);
        assert_eq!(budget_and_folders(), (memory_bytes - lent_bytes, 2));
        warm.clear();
        assert_eq!(budget_and_folders(), (memory_bytes, 1));

        let prepare = |loaded, tables: &Checkpoint| warm.preload(loaded, CoreId(1), tables, &options, LoadedShard::new);
        let cancelled = warm.slot(1, CoreId(1)).update(volume.path(), CoreId(1), 1, Arc::new(true.into()), prepare);
        assert!(cancelled.unwrap_err().message.contains("cancelled"));
        assert_eq!(budget_and_folders(), (memory_bytes, 1));
    }
}
