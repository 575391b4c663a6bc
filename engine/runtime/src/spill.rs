//! The folder for a shard's state that exceeds its memory. It is scratch: useless without the running shard that wrote it.

use std::fs;
use std::path::{Path, PathBuf};

use tiderace_storage::{
    Backend, DeviceOptions, PressureGauge, Shard, ShardOptions, StoreError, StoreOptions, TableLayout, open_device_with,
};

use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;
use crate::options::RunOptions;
use crate::progress::{IoBackend, StateIo};

/// The minimum memory of a shard with a folder; less would be filled by page directories.
pub(crate) const BUDGET_BYTES_MIN: usize = 4 << 20;
/// The file that marks a folder as ours; a device keeps it locked.
const LOCK_FILE: &str = ".lock";

/// It is removed when it is dropped, which must be after its shard.
#[derive(Debug)]
pub(crate) struct SpillFolder {
    pub path: PathBuf,
    backend: IoBackend,
    pub pressure: PressureGauge,
}

impl Drop for SpillFolder {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(folder = %self.path.display(), %error, "cannot remove an unused state folder");
        }
    }
}

/// An empty shard with the memory of one core. If there is a state directory, it spills to the folder `name` there.
pub(crate) fn open_shard(options: &RunOptions, core: CoreId, name: &str) -> Result<(Shard, Option<SpillFolder>)> {
    let budget = ShardOptions { budget_bytes: options.memory_bytes / options.cores };
    let Some(directory) = &options.state_directory else { return Ok((Shard::new(budget), None)) };
    let path = directory.join(name);
    refuse_foreign(&path)?;

    let failed = |error| store_failed(path.display(), &error);
    let device = DeviceOptions { io_uring: options.io_uring, ..DeviceOptions::default() };
    let opened = open_device_with(&path, &device).map_err(|error| failed(StoreError::Device(error)))?;
    let backend = match opened.backend {
        Backend::IoUring { .. } => IoBackend::IoUring,
        Backend::Threads { .. } => IoBackend::Threads,
    };

    let store = StoreOptions { shard: u32::from(core.0), ..StoreOptions::default() };
    let mut shard = Shard::with_device(budget, TableLayout::for_device(), opened.device, store).map_err(failed)?;
    shard.set_pressure_gauge(options.pressure.clone());
    Ok((shard, Some(SpillFolder { path, backend, pressure: options.pressure.clone() })))
}

/// Removes the folders whose names `is_leftover` accepts, unless a process uses them or they aren't ours.
pub(crate) fn remove_leftovers(options: &RunOptions, is_leftover: impl Fn(&str) -> bool) {
    let entries = options.state_directory.iter().flat_map(fs::read_dir).flatten().flatten();
    for name in entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| is_leftover(name)) {
        drop(open_shard(options, CoreId(0), &name));
    }
}

impl SpillFolder {
    pub(crate) fn failed(&self, error: &StoreError) -> Diagnostic {
        store_failed(self.path.display(), error)
    }

    pub(crate) fn io(&self, shard: &Shard) -> StateIo {
        let counts = shard.store_counts();
        StateIo {
            backend: self.backend,
            pages_written: counts.pages_written,
            bytes_written: counts.bytes_written,
            pages_read: counts.pages_read + counts.pages_waited_for,
            pages_waited_for: counts.pages_waited_for,
            relief_permille: self.pressure.relief_permille(),
        }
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
