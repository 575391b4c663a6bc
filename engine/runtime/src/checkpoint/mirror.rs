//! Keeps what a worker writes to its volume somewhere else too, so that another process can take over from it.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tiderace_protocol::{Checkpoint, CorePart};
use tiderace_storage::read_checkpoint;

use super::core::tables_failed;
use super::directory::{JOB_FILE, damaged, manifest_name, note_name, table_folder};
use crate::cluster::standbys::{CopyScope, Standbys};
use crate::connect::FileMirror;
use crate::connect::outbox::Outbox;
use crate::control::Control;
use crate::error::Result;
use crate::ids::CoreId;

/// A bucket, or the volumes of other workers, as one run uses them. After an error the run must end.
pub(super) trait Mirror: FileMirror {
    /// Fences earlier runs, and stores the volume as it is.
    fn begin(&self, run: u64) -> Result<()>;

    /// Stores this worker's tables and outbox pieces of the next checkpoint.
    fn prepare(&self, cores: &[CorePart]) -> Result<()>;

    /// Stores the manifest that was just written, and drops the files that are gone.
    fn commit(&self, checkpoint: &Checkpoint) -> Result<()>;
}

/// One run's use of [`Standbys`].
#[derive(Debug)]
pub(super) struct Replication {
    pub standbys: Arc<dyn Standbys>,
    pub volume: PathBuf,
    pub worker: usize,
    pub control: Arc<Control>,
    /// The checkpoint that the run resumes from, if its output may be unpublished.
    pub unpublished: Option<Checkpoint>,
}

impl Replication {
    fn copy(&self, scope: CopyScope<'_>) -> Result<()> {
        self.standbys.copy(scope, &|| self.control.is_aborted())
    }

    fn check(&self, cores: &[CorePart]) -> Result<()> {
        let missing = files_of_part(&self.volume, self.worker, cores)?.into_iter().find(|file| !self.volume.join(file).exists());
        missing.map_or(Ok(()), |file| Err(damaged(&self.volume.join(file), "", "the file was removed while the job ran")))
    }

    fn has(&self, file: &str) -> bool {
        self.volume.join(file).exists()
    }

    /// Whether the outboxes have all output of a checkpoint that was not sent.
    fn has_output(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.parts[self.worker].output(checkpoint.version).all(|(version, node, pieces)| {
            let folder = table_folder(&self.volume, node);
            let is_sent = || Outbox::open(&folder).and_then(|outbox| outbox.sent()).is_ok_and(|sent| sent >= version);
            Outbox::check_present(&folder, pieces).is_ok() || is_sent()
        })
    }
}

impl FileMirror for Replication {
    fn persist(&self) -> Result<()> {
        self.copy(CopyScope::Metadata)
    }

    fn persist_write(&self, file: &Path, range: Range<u64>) -> Result<()> {
        self.standbys.copy_write(file, range, &|| self.control.is_aborted())
    }
}

impl Mirror for Replication {
    fn begin(&self, _run: u64) -> Result<()> {
        self.copy(CopyScope::Start(&|| self.has(JOB_FILE) && self.unpublished.iter().all(|found| self.has_output(found))))
    }

    fn prepare(&self, cores: &[CorePart]) -> Result<()> {
        // A file that is still there was there to be copied.
        self.copy(CopyScope::Data).and_then(|()| self.check(cores))
    }

    fn commit(&self, checkpoint: &Checkpoint) -> Result<()> {
        let manifest = manifest_name(checkpoint.version);
        let cores = &checkpoint.parts[self.worker].cores;
        self.copy(CopyScope::Commit(&|| self.has(JOB_FILE) && self.check(cores).is_ok() && self.has_output(checkpoint)))?;
        match self.has(manifest.as_str()) {
            true => Ok(()),
            false => Err(damaged(&self.volume, manifest.as_str(), "the file was removed while the job ran")),
        }
    }
}

/// The notes and tables of a worker's cores, relative to its volume.
pub(super) fn files_of_part(volume: &Path, worker: usize, cores: &[CorePart]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for (core, part) in (worker * cores.len()..).zip(cores) {
        let folder = PathBuf::from(format!("core-{core}"));
        let local = volume.join(&folder);
        let (_, tables) = read_checkpoint(&local, part.version).map_err(|error| tables_failed(&local, &error))?;
        files.extend(tables.files().iter().map(|(file, _)| folder.join(file.as_str())));
        files.push(note_name(part.version, CoreId(core as u16)).as_str().into());
    }

    Ok(files)
}
