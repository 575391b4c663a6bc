//! The table, as commits and compactions share it.

use std::fmt::Display;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use roaring::RoaringTreemap;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::JobRun;
use tokio::sync::{Mutex, MutexGuard};

use crate::store::{Store, in_parallel, is_below};
use crate::table::{At, DataFile, NewFile, Snapshot, SnapshotRef, TableRef};
use crate::write::WriteOptions;

/// Small requests that run at once.
pub(super) const REQUESTS_MAX: usize = 8;
/// Data files that are indexed or rewritten at once, if each gets [`READER_BYTES_MIN`].
const READERS_MAX: usize = 4;
const READER_BYTES_MIN: usize = 16 << 20;
/// The pause after a conflict grows by this much with each attempt.
const BACKOFF_STEP: Duration = Duration::from_millis(10);
const NAMES_SHOWN_MAX: usize = 3;

#[derive(Debug)]
pub(super) struct Target {
    pub table: TableRef,
    pub run: JobRun,
    /// A commit and a compaction may each use this buffer.
    pub write: WriteOptions,
    table_id: String,
    /// Fair, so that neither commits nor compactions starve.
    turn: Mutex<()>,
    is_closed: AtomicBool,
    fatal_error: OnceLock<Diagnostic>,
}

impl Target {
    pub fn new(table: TableRef, snapshot: &dyn Snapshot, write: WriteOptions, run: JobRun) -> Self {
        let write = WriteOptions { buffer_bytes: write.buffer_bytes / 2, ..write };
        Self {
            table,
            run,
            write,
            table_id: snapshot.table_id().to_owned(),
            turn: Mutex::new(()),
            is_closed: false.into(),
            fatal_error: OnceLock::new(),
        }
    }

    pub fn store(&self) -> &Store {
        self.table.store()
    }

    pub fn readers(&self) -> usize {
        (self.write.buffer_bytes / READER_BYTES_MIN).clamp(1, READERS_MAX)
    }

    /// Keeps this process from conflicting with itself. Correctness doesn't depend on it.
    pub fn take_turn(&self) -> MutexGuard<'_, ()> {
        futures::executor::block_on(self.turn.lock())
    }

    pub fn load(&self) -> Result<SnapshotRef> {
        self.check_running()?;
        let snapshot = self.table.load(At::Latest)?.ok_or_else(|| self.changed("it was dropped"))?;
        self.check_id(snapshot.table_id()).map(|()| snapshot)
    }

    pub fn check_id(&self, table_id: &str) -> Result<()> {
        if table_id == self.table_id { Ok(()) } else { Err(self.changed("it was dropped and created again")) }
    }

    pub fn changed(&self, reason: impl Display) -> Diagnostic {
        Diagnostic::new(Code::TableChanged, format!("cannot commit to {}: {reason}", self.table.name()))
            .hint("undo the change and restart the job, or fill a new table with a job that starts without state")
    }

    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub fn check_running(&self) -> Result<()> {
        if self.is_closed.load(Ordering::Relaxed) || self.run.is_aborted() { Err(self.interrupted()) } else { Ok(()) }
    }

    pub fn back_off(&self, attempt: u32) -> Result<()> {
        if self.store().pause(BACKOFF_STEP * attempt) { Ok(()) } else { Err(self.interrupted()) }
    }

    /// Reports the failure of work that the job can do without. A failed write to disk is still fatal.
    pub fn warn(&self, verb: &str, error: &Diagnostic) {
        if error.code == Code::SinkPoisoned {
            self.fatal_error.get_or_init(|| error.clone());
        }
        if self.check_running().is_ok() {
            tracing::warn!(code = %error.code, hint = error.hint.as_deref(), "cannot {verb} {}: {}", self.table.name(), error.message);
        }
    }

    pub fn check_no_fatal_error(&self) -> Result<()> {
        self.fatal_error.get().cloned().map_or(Ok(()), Err)
    }

    fn interrupted(&self) -> Diagnostic {
        Diagnostic::new(Code::SinkUnavailable, format!("the job ended during a commit to {}", self.table.name()))
    }

    /// Fails if one of the files is missing.
    pub fn sizes_of_prepared(&self, locations: &[String]) -> Result<Vec<u64>> {
        let found = in_parallel(locations, REQUESTS_MAX, |location| self.store().head(location))?;
        // Folders are named after partition values, which are row data.
        let names = locations.iter().zip(&found).filter(|(_, entry)| entry.is_none()).filter_map(|(at, _)| at.rsplit('/').next());
        let missing: Vec<_> = names.collect();
        if missing.is_empty() {
            return Ok(found.into_iter().flatten().map(|entry| entry.bytes).collect());
        }

        let table = self.table.name();
        let shown = missing[..missing.len().min(NAMES_SHOWN_MAX)].join("', '");
        let message = format!("cannot commit to {table}: prepared files are missing ({} in all): '{shown}'", missing.len());
        Err(Diagnostic::new(Code::PreparedFilesGone, message)
            .hint("restore the files and restart the job; let programs that remove orphan files keep them for longer"))
    }

    /// Deletes files that no commit can refer to. One that stays only wastes space.
    pub fn discard(&self, snapshot: &dyn Snapshot, files: &[&NewFile]) {
        let inside: Vec<_> = files.iter().filter(|file| is_below(&file.location, &snapshot.layout().data_folder)).collect();
        if let Err(error) = in_parallel(&inside, REQUESTS_MAX, |file| self.store().delete(&file.location)) {
            self.warn("clean up", &error);
        }
    }
}

pub(super) fn deleted_rows(snapshot: &dyn Snapshot, file: &DataFile) -> Result<RoaringTreemap> {
    if file.deletes.is_some() { snapshot.deleted_rows(file) } else { Ok(RoaringTreemap::new()) }
}
