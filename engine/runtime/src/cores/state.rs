//! A core's state: its shard, and the folder for state that exceeds the core's memory.
//!
//! The folder is scratch: it is useless without the running shard that wrote it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tiderace_storage::{
    Backend, DeviceOptions, PressureGauge, Shard, ShardOptions, StoreError, StoreOptions, TableLayout, open_device_with,
};

use crate::checkpoint::WarmCore;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;
use crate::job::options::JobOptions;
use crate::job::progress::{IoBackend, StateIo};
use crate::operators::aggregate::TableIds;

/// Pages of dropped tables freed per turn: a few hundred microseconds without huge pages.
const RECLAIMED_PAGES: usize = 2;
/// Longest single wait for the device, after which rings and the clock are checked.
const WAIT: Duration = Duration::from_millis(1);
/// Consecutive waits without progress before memory counts as too small: half a minute at least.
const FRUITLESS_WAITS_MAX: usize = 30_000;
/// The minimum memory of a core with a folder; less would be filled by page directories.
pub(crate) const BUDGET_BYTES_MIN: usize = 4 << 20;
/// The share of the budget for a buffer that grows during an epoch.
const EPOCH_BUFFER_PART: usize = 8;
/// Above this percentage of its budget, a shard keeps nothing for a rollback.
const ROLLBACK_PERCENT: usize = 75;
/// The file that marks a folder as ours; a device keeps it locked.
const LOCK_FILE: &str = ".lock";

/// A core's shard and its optional spill folder.
pub(crate) struct CoreState {
    /// Dropped before its folder.
    pub(crate) shard: Shard,
    folder: Option<Folder>,
    /// Set if the shard outlasts the run. One with a folder doesn't.
    pub(crate) warm: Option<WarmCore>,
}

impl Drop for CoreState {
    fn drop(&mut self) {
        if let Some(warm) = self.warm.take().filter(|_| !std::thread::panicking()) {
            warm.keep(std::mem::replace(&mut self.shard, Shard::new(ShardOptions { budget_bytes: 0 })));
        }
    }
}

struct Folder {
    path: PathBuf,
    backend: IoBackend,
    pressure: PressureGauge,
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(folder = %self.path.display(), %error, "cannot remove an unused state folder");
        }
    }
}

impl CoreState {
    /// The empty state of one core.
    pub(crate) fn open(options: &JobOptions, core: CoreId) -> Result<Self> {
        let budget = ShardOptions { budget_bytes: options.memory_bytes / options.cores };
        let Some(directory) = &options.state_directory else {
            return Ok(Self { shard: Shard::new(budget), folder: None, warm: None });
        };
        let path = directory.join(format!("core-{core}"));
        refuse_foreign(&path)?;
        let device = DeviceOptions { io_uring: options.io_uring, ..DeviceOptions::default() };
        let opened = open_device_with(&path, &device).map_err(|e| failed(&path, &StoreError::Device(e)))?;
        let backend = match opened.backend {
            Backend::IoUring { .. } => IoBackend::IoUring,
            Backend::Threads { .. } => IoBackend::Threads,
        };
        let store = StoreOptions { shard: u32::from(core.0), ..StoreOptions::default() };
        let mut shard =
            Shard::with_device(budget, TableLayout::for_device(), opened.device, store).map_err(|e| failed(&path, &e))?;
        shard.set_pressure_gauge(options.pressure.clone());
        Ok(Self { shard, folder: Some(Folder { path, backend, pressure: options.pressure.clone() }), warm: None })
    }

    /// With a folder, its path and the limit for each of two kinds of buffer that grow during an epoch: the sinks' changes, and
    /// an operator's list of changed keys. Eviction keeps state below five eighths of the budget.
    pub(crate) fn epoch_buffer_limit(&self) -> Option<(&Path, usize)> {
        self.folder.as_ref().map(|folder| (folder.path.as_path(), self.shard.budget_bytes() / EPOCH_BUFFER_PART))
    }

    /// Called once per turn: frees memory and writes pages. Returns whether more work is ready.
    pub(crate) fn turn(&mut self) -> Result<bool> {
        let more = self.shard.reclaim(RECLAIMED_PAGES);
        self.warm.iter().for_each(|warm| warm.set_used_bytes(self.shard.used_bytes()));
        if let Some(folder) = &self.folder {
            self.shard.maintain().map_err(|e| failed(&folder.path, &e))?;
        }
        Ok(more)
    }

    /// Lets the device load what operators have requested; waits a little when the core has nothing else to do.
    pub(crate) fn poll_loads(&mut self, is_idle: bool) -> usize {
        self.shard.complete_pending(if is_idle { WAIT } else { Duration::ZERO })
    }

    /// Called after each call of a node: writes pages until state and `others_bytes` fit into the budget. Returns whether they
    /// do. Without a folder it only checks.
    pub(crate) fn settle(&mut self, others_bytes: usize) -> Result<bool> {
        if self.warm.is_some() {
            self.shard
                .keep_old_records(self.shard.used_bytes() + others_bytes <= self.shard.budget_bytes() / 100 * ROLLBACK_PERCENT);
        }
        let Some(folder) = &self.folder else { return Ok(self.shard.used_bytes() + others_bytes <= self.shard.budget_bytes()) };
        // A result based on a failed read must not leave the core.
        if let Some(failure) = self.shard.failure() {
            return Err(failed(&folder.path, &failure));
        }
        let (mut fruitless, mut least) = (0, usize::MAX);
        while self.shard.used_bytes() + others_bytes > self.shard.budget_bytes() {
            self.shard.maintain().map_err(|e| failed(&folder.path, &e))?;
            self.shard.complete_pending(WAIT);
            let used = self.shard.used_bytes();
            fruitless = if used < least { 0 } else { fruitless + 1 };
            least = least.min(used);
            if fruitless > FRUITLESS_WAITS_MAX {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Memory of the tables of each node.
    pub(crate) fn bytes_by_node(&self, nodes: usize) -> Vec<i64> {
        let mut bytes = vec![0; nodes];
        for (table, held) in self.shard.table_bytes() {
            if let Some(sum) = bytes.get_mut(TableIds::node_of(table).0 as usize) {
                *sum += held as i64;
            }
        }
        bytes
    }

    /// Statistics of the folder; `None` without one.
    pub(crate) fn io(&self) -> Option<StateIo> {
        let folder = self.folder.as_ref()?;
        let counts = self.shard.store_counts();
        Some(StateIo {
            backend: folder.backend,
            pages_written: counts.pages_written,
            bytes_written: counts.bytes_written,
            pages_read: counts.pages_read + counts.pages_waited_for,
            pages_waited_for: counts.pages_waited_for,
            relief_permille: folder.pressure.relief_permille(),
        })
    }
}

/// The folder is emptied at the start and removed at the end, so it must not exist, or be a leftover of a job.
fn refuse_foreign(path: &Path) -> Result<()> {
    // A crash while the folder is removed may leave pages without the lock file.
    let is_pages = |name: &str| name.starts_with("pages-") && name.ends_with(".seg");
    let is_foreign = |entry: fs::DirEntry| !entry.file_name().to_str().is_some_and(is_pages);
    if !fs::read_dir(path).into_iter().flatten().flatten().any(is_foreign) || path.join(LOCK_FILE).exists() {
        return Ok(());
    }
    let message = format!("{} contains unrelated files", path.display());
    Err(Diagnostic::new(Code::StateUnavailable, message)
        .hint("use a new or empty directory: the job deletes the contents of its state directory"))
}

fn failed(path: &Path, error: &StoreError) -> Diagnostic {
    store_failed(path.display(), error)
}

/// The error of a shard whose pages are in `place`.
pub(crate) fn store_failed(place: impl std::fmt::Display, error: &StoreError) -> Diagnostic {
    let (code, hint) = match error {
        StoreError::Damaged { .. } => {
            (Code::StateCorrupt, "the data on disk is corrupt; check the disk and file system, then restart the job")
        }
        StoreError::BudgetShortfall(_) => (
            Code::MemoryExceeded,
            "give the job more memory (`--memory`); the key index is always in memory, so a larger disk doesn't help",
        ),
        StoreError::BudgetTooSmall { .. } => (Code::InvalidConfig, "give the job more memory (`--memory`), or fewer cores"),
        _ => (
            Code::StateUnavailable,
            "check the state directory's free space and permissions, and that no other process uses it; then restart the job",
        ),
    };
    Diagnostic::new(code, format!("state in {place}: {error}")).hint(hint)
}
