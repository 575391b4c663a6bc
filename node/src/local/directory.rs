//! The checkpoint directory of `run --workers`.
//!
//! ```text
//! DIRECTORY/.lock            held by the parent
//!           workers.json     how the job was started
//!           worker-0/        what a pod has on its volume: checkpoints/, raft/, copies/; also results/ and views/
//!           .results/        once the job has had copies: each worker's results/, which must outlast its folder
//! ```

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_runner::Restore;
use tiderace_storage::{create_directory, replace_file, sync_directory};

use super::copies;

const RECORD_FILE: &str = "workers.json";
/// The same name as in the directory of a job in one process, so that the two exclude each other.
const LOCK_FILE: &str = ".lock";
pub(super) const CHECKPOINTS: &str = "checkpoints";
const SHARED_RESULTS: &str = ".results";
const RECORD_BYTES_MAX: u64 = 4096;
const FORMAT: u32 = 1;

/// How the job was last started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Shape {
    pub workers: usize,
    /// Of each worker.
    pub cores: usize,
    /// Bare queries are collected for a table; one that was printed in part would be incomplete.
    pub collects_results: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DirectoryRecord {
    format: u32,
    pub shape: Shape,
    /// Counts the starts. Each has a Raft group of its own.
    pub epoch: u64,
    /// The job must not start empty.
    pub has_checkpoint: bool,
    /// The workers' copies are being removed, and no longer count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discards_copies: bool,
    /// The workers that have come or gone since the last checkpoint that is known. Their folders may have copies, and no state.
    #[serde(default, skip_serializing_if = "Range::is_empty")]
    pub rescaled: Range<usize>,
}

/// The directory, locked until this is dropped.
#[derive(Debug)]
pub struct Directory {
    pub path: PathBuf,
    pub record: DirectoryRecord,
    _lock: File,
}

/// One worker's part of the directory.
pub struct WorkerDirectory(PathBuf);

impl WorkerDirectory {
    pub fn of(directory: &Path, ordinal: usize) -> Self {
        Self(directory.join(format!("worker-{ordinal}")))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn checkpoints(&self) -> PathBuf {
        self.0.join(CHECKPOINTS)
    }

    pub fn copies(&self) -> PathBuf {
        self.0.join("copies")
    }

    pub fn raft(&self) -> PathBuf {
        self.0.join("raft")
    }

    /// The rows of the bare query with this index.
    pub fn result(&self, index: usize) -> PathBuf {
        let is_shared = self.0.with_file_name(SHARED_RESULTS).exists();
        self.results(is_shared).join(index.to_string())
    }

    fn results(&self, is_shared: bool) -> PathBuf {
        match is_shared {
            true => self.0.with_file_name(SHARED_RESULTS).join(self.0.file_name().unwrap_or_default()),
            false => self.0.join("results"),
        }
    }

    pub fn views(&self) -> PathBuf {
        self.0.join("views")
    }
}

fn unusable(path: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot use the checkpoint directory {}: {error}", path.display()))
        .hint("check its permissions and free space; another --checkpoint-dir starts the job without its state")
}

fn mismatch(path: &Path, written: &str, resume: &str) -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, format!("the checkpoints in {} were written {written}", path.display()))
        .hint(format!("resume {resume}, or start from the beginning, without state, with another --checkpoint-dir"))
}

impl Shape {
    fn needed_for_table(&self, path: &Path) -> Diagnostic {
        mismatch(path, "by a job that prints a final table, which cannot be rescaled", &format!("with {}", self.flags()))
    }

    fn flags(&self) -> String {
        format!("--workers {} --cores {}", self.workers, self.cores)
    }

    /// Refuses to resume the job in `path` with a shape that would lose rows of its final table.
    pub fn check(&self, new: &Self, path: &Path) -> Result<(), Diagnostic> {
        // The rows are in files of the cores that made them, in the order of their changes.
        if self.collects_results && (self.workers, self.cores) != (new.workers, new.cores) {
            return Err(self.needed_for_table(path));
        }

        match (self.collects_results, new.collects_results) {
            (true, false) => Err(mismatch(path, "by a job that prints a final table", "the same job without --changes")),
            (false, true) => Err(mismatch(path, "by a job that prints changes", "the same job with --changes")),
            _ => Ok(()),
        }
    }
}

impl DirectoryRecord {
    /// How many workers' folders may have copies.
    pub(super) fn folders(&self) -> usize {
        self.shape.workers.max(self.rescaled.end)
    }

    /// `None` if no job with workers has used the directory.
    pub fn read(path: &Path) -> Result<Option<Self>, Diagnostic> {
        let damaged = |reason: String| {
            Diagnostic::new(Code::CheckpointDamaged, format!("cannot read {}: {reason}", path.join(RECORD_FILE).display()))
                .hint("restore the file from a copy, or start from the beginning, without state, with another --checkpoint-dir")
        };

        let mut text = Vec::new();
        match File::open(path.join(RECORD_FILE)).and_then(|file| file.take(RECORD_BYTES_MAX).read_to_end(&mut text)) {
            Ok(_) => {}
            Err(error) if WorkerDirectory::of(path, 0).checkpoints().exists() => return Err(damaged(error.to_string())),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return Ok(None),
            Err(error) => return Err(unusable(path, &error)),
        }

        match serde_json::from_slice::<Self>(&text) {
            Ok(record) if record.format == FORMAT => Ok(Some(record)),
            Ok(record) => Err(damaged(format!("expected format {FORMAT}, found {}", record.format))),
            Err(error) => Err(damaged(error.to_string())),
        }
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), Diagnostic> {
        let text = serde_json::to_vec(self).map_err(io::Error::from);
        text.and_then(|text| replace_file(path, RECORD_FILE, &text)).map_err(|error| unusable(path, &error))
    }

    /// Records that the job in `path` has reached `checkpoint`, having started from `resumed`.
    pub fn note_checkpoint(&mut self, path: &Path, checkpoint: u64, resumed: u64) -> Result<(), Diagnostic> {
        // So that emptied folders of workers are noticed.
        if checkpoint > 0 && !self.has_checkpoint {
            self.has_checkpoint = true;
            self.write(path)?;
        }

        // The copies in the folders of former workers no longer count.
        if checkpoint > resumed && !self.rescaled.is_empty() {
            copies::remove_folders(path, self.shape.workers..self.folders())?;
            self.rescaled = 0..0;
            self.write(path)?;
        }
        Ok(())
    }
}

/// What a directory has before a start.
pub struct Stored {
    pub checkpoint: Option<StoredCheckpoint>,
    /// `None` also if the job has run in one process since.
    pub record: Option<DirectoryRecord>,
}

impl Stored {
    /// `checks_volumes` refuses a checkpoint that lacks a whole worker's part. Reading it would report one missing file, as damage.
    pub fn read(path: &Path, checks_volumes: bool) -> Result<Self, Diagnostic> {
        let checkpoint = StoredCheckpoint::open(path)?;
        if let Some(stored) = checkpoint.as_ref().filter(|_| checks_volumes) {
            check_volumes(stored)?;
        }

        let is_of_workers = checkpoint.as_ref().is_none_or(|stored| stored.volumes() != [path]);
        Ok(Self { checkpoint, record: DirectoryRecord::read(path)?.filter(|_| is_of_workers) })
    }

    /// The workers of the checkpoint, or else of the last start.
    pub fn workers(&self) -> Option<usize> {
        let started = self.record.as_ref().map(|record| record.shape.workers);
        self.checkpoint.as_ref().map(|stored| stored.shape().workers).or(started)
    }
}

fn check_volumes(stored: &StoredCheckpoint) -> Result<(), Diagnostic> {
    let Some(missing) = stored.volumes().iter().find(|volume| !volume.exists()) else { return Ok(()) };
    let message = format!("{} is missing, which has a worker's part of checkpoint {}", missing.display(), stored.version());
    Err(Diagnostic::new(Code::StateLost, message)
        .hint("nothing was changed; put that folder back, or restore the whole directory from a backup"))
}

/// Refuses to run a job in one process where that would lose what its workers have stored.
pub fn check_one_process(restore: &Restore) -> Result<(), Diagnostic> {
    let path = restore.directory();
    match (DirectoryRecord::read(path)?, restore.stored()) {
        (Some(DirectoryRecord { shape, .. }), Some(stored)) if shape.collects_results && stored.volumes() != [path] => {
            Err(shape.needed_for_table(path))
        }
        (Some(DirectoryRecord { has_checkpoint: true, .. }), None) => {
            Err(Diagnostic::new(Code::StateLost, format!("the workers' checkpoints in {} are gone", path.display()))
                .hint("restore the directory from a backup, or start without state with another --checkpoint-dir"))
        }
        _ => Ok(()),
    }
}

/// Creates a private directory among the temporary files.
pub fn temporary() -> Result<TempDir, Diagnostic> {
    use std::os::unix::fs::PermissionsExt as _;
    let created = tempfile::Builder::new().prefix("tiderace-run-").permissions(fs::Permissions::from_mode(0o700)).tempdir();
    created.map_err(|error| unusable(&std::env::temp_dir(), &error))
}

/// Creates a directory if needed, and locks it until the result is dropped.
pub(super) fn lock(path: &Path) -> Result<File, Diagnostic> {
    let failed = |error: io::Error| unusable(path, &error);
    create_directory(path).map_err(failed)?;
    let lock = File::options().create(true).truncate(false).write(true).open(path.join(LOCK_FILE)).map_err(failed)?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => failed(io::Error::other("it is in use by another process")).hint("stop the other job first"),
        TryLockError::Error(error) => failed(error),
    })?;
    Ok(lock)
}

/// Durably removes a folder, if it is there.
pub(super) fn remove_folder(folder: &Path) -> Result<(), Diagnostic> {
    let remove = || fs::remove_dir_all(folder).and_then(|()| folder.parent().map_or(Ok(()), sync_directory));
    if folder.exists() { remove().map_err(|error| unusable(folder, &error)) } else { Ok(()) }
}

impl Directory {
    /// Creates or locks the directory, and records a start with this many `copies`. `stored_workers` are those of [`Stored`].
    pub fn begin(path: PathBuf, shape: Shape, stored_workers: usize, copies: usize) -> Result<Self, Diagnostic> {
        copies::remove_unwanted(&path, copies)?;
        let lock = lock(&path)?;
        let mut record = DirectoryRecord::read(&path)?.unwrap_or(DirectoryRecord {
            format: FORMAT,
            shape,
            epoch: 0,
            has_checkpoint: false,
            discards_copies: false,
            rescaled: 0..0,
        });

        record.rescaled = stored_workers.min(shape.workers)..record.folders().max(stored_workers).max(shape.workers);
        record.shape = shape;
        record.epoch += 1;
        record.discards_copies = false;

        // A worker's folder without the record would count as damage.
        record.write(&path)?;
        copies::forget_former_workers(&path, &record, stored_workers)?;

        let directory = Self { path, record, _lock: lock };
        directory.share_results(copies > 1)?;
        Ok(directory)
    }

    /// Moves the rows of bare queries out of the workers' folders if the job has copies, or has had some.
    fn share_results(&self, has_copies: bool) -> Result<(), Diagnostic> {
        let shared = self.path.join(SHARED_RESULTS);
        let share = || {
            create_directory(&shared)?;
            let workers = (0..self.record.shape.workers).map(|ordinal| WorkerDirectory::of(&self.path, ordinal));
            for worker in workers.filter(|worker| worker.results(false).exists()) {
                fs::rename(worker.results(false), worker.results(true)).and_then(|()| sync_directory(&worker.0))?;
            }
            sync_directory(&shared)
        };

        let is_needed = self.record.shape.collects_results && (has_copies || shared.exists());
        if is_needed { share().map_err(|error| unusable(&shared, &error)) } else { Ok(()) }
    }

    pub fn remove(self) -> io::Result<()> {
        fs::remove_dir_all(&self.path)
    }
}
