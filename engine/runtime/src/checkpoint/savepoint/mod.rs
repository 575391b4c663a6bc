//! Savepoints: self-contained copies of a published checkpoint, which no job changes or removes.
//!
//! ```text
//! SavepointSource ── pin ─▶ PinnedCheckpoint ── SavepointDestination::write ─▶ folder or bucket ── Savepoint::open ─▶ restore
//! ```
//! `docs/reference/savepoints.md` describes the format.

mod destination;
pub(super) mod index;
mod listing;
mod objects;
mod part;
mod source;

use std::path::{Path, PathBuf};

pub use self::destination::SavepointDestination;
pub use self::index::{Outline, Wanted, check_not_savepoint};
pub use self::listing::{ListedSavepoint, list_savepoints};
#[doc(hidden)]
pub use self::objects::fetch_savepoint_part;
pub use self::objects::{OpenFile, delete_savepoint, download_savepoint, download_savepoint_part, upload_savepoint};
pub use self::part::{VolumePart, newest_on_volume};
pub use self::source::{PinnedCheckpoint, SavepointSource};
pub use super::remote::mirror::is_of_tables;

use self::index::{INDEX_FILE, Index, damaged};
use super::remote::bucket::{Bucket, check_local};
use super::remote::cache::Temporary;
use super::remote::{Say, is_remote};
use super::stored::StoredCheckpoint;
use crate::error::{Code, Diagnostic, Result};

/// How a job that is restored from a savepoint relates to the job that it was taken of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreMode {
    /// It is the same job, which has published nothing since. Output stays exactly once.
    Continue,
    /// It replaces that job, and writes the output since the savepoint again.
    Rewind,
    /// It runs beside that job, with its own checkpoint directory and sinks.
    Fork,
}

/// A verified savepoint in a local folder. A download is removed when this is dropped.
#[derive(Debug)]
pub struct Savepoint {
    location: PathBuf,
    checkpoint: StoredCheckpoint,
    _download: Option<Temporary>,
}

impl Savepoint {
    /// Opens the savepoint in a folder, or downloads the one at `s3://bucket/prefix`. Reads every file to check it.
    pub fn open(location: &Path, say: Say<'_>) -> Result<Self> {
        Self::open_part(location, &|_| true, say)
    }

    /// Like [`Self::open`], with only the files that `is_wanted` accepts. It may leave out [tables](is_of_tables).
    pub fn open_part(location: &Path, is_wanted: Wanted<'_>, say: Say<'_>) -> Result<Self> {
        let (index, download) = if is_remote(location) {
            let bucket = Bucket::open(location, Code::SavepointFailed, say)?;
            let folder = Temporary::create()?;
            bucket.connect()?;
            (Index::download(&bucket.or_unencoded()?, folder.path(), is_wanted, &|| false)?, Some(folder))
        } else {
            check_local(location)?;
            (Index::verify(location, is_wanted, say)?, None)
        };

        let found = StoredCheckpoint::open(download.as_ref().map_or(location, Temporary::path))?;
        let checkpoint = found.filter(|found| found.job() == index.job && found.version() == index.version).ok_or_else(|| {
            damaged(location, INDEX_FILE, &format!("it names checkpoint {}, which is not the newest there", index.version))
        })?;
        Ok(Self { location: location.to_owned(), checkpoint, _download: download })
    }

    /// The local folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.checkpoint.directory()
    }

    /// The checkpoint that it holds.
    #[must_use]
    pub fn checkpoint(&self) -> &StoredCheckpoint {
        &self.checkpoint
    }

    /// Decides whether it may be restored into a checkpoint directory whose newest checkpoint is `target`. An empty directory
    /// can't tell what was published since; exactly-once sinks then check their targets when they begin.
    pub fn check_restore(&self, target: Option<&StoredCheckpoint>, mode: RestoreMode) -> Result<()> {
        let Some(target) = target else { return Ok(()) };
        let saved = &self.checkpoint;
        let location = self.location.display();
        let newest = target.version();

        let version = saved.version();
        match mode {
            RestoreMode::Rewind => Ok(()),
            RestoreMode::Fork => Err(Diagnostic::new(
                Code::CheckpointMismatch,
                format!("a fork needs an empty checkpoint directory, but this one has checkpoint {newest}"),
            )
            .hint("give the fork its own --checkpoint-dir; to resume a fork that has run, leave out --restore-from and --fork")),
            RestoreMode::Continue if target.job() != saved.job() => Err(Diagnostic::new(
                Code::OutputRepeats,
                format!("the checkpoint directory belongs to another job than the savepoint {location}, or to a rewound one"),
            )
            .hint("to resume that job, leave out --restore-from; to replace its state and write output again, add --rewind")),
            RestoreMode::Continue if newest < version || target.key() == saved.key() => Ok(()),
            RestoreMode::Continue => Err(Diagnostic::new(
                Code::OutputRepeats,
                format!(
                    "the job has reached checkpoint {newest} since the savepoint {location} was taken at checkpoint {version}"
                ),
            )
            .hint("to resume the job, leave out --restore-from; to write its output since the savepoint again, add --rewind")),
        }
    }
}
