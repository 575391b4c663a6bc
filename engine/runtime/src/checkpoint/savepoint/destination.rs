//! Writes a savepoint to a new folder or prefix.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use tiderace_storage::{create_directory, sync_directory};

use super::index::unwritable;
use super::objects;
use super::source::PinnedCheckpoint;
use crate::checkpoint::files::{FileError, Progress};
use crate::checkpoint::remote::bucket::{Bucket, check_local};
use crate::checkpoint::remote::cache::unique;
use crate::checkpoint::remote::{Say, is_remote};
use crate::error::{Code, Diagnostic, Result};

/// A place for a savepoint, where there is nothing yet.
pub struct SavepointDestination<'a> {
    location: PathBuf,
    bucket: Option<Bucket<'a>>,
    say: Say<'a>,
}

impl<'a> SavepointDestination<'a> {
    /// Checks that `location` is free, and outside the job's own `checkpoints`. Writes nothing.
    pub fn new(location: &Path, checkpoints: &Path, say: Say<'a>) -> Result<Self> {
        let bucket = is_remote(location).then(|| Bucket::open(location, Code::SavepointFailed, say)).transpose()?;
        let this = Self { location: location.to_owned(), bucket, say };
        let is_inside = match &this.bucket {
            Some(bucket) if !bucket.connect()?.is_empty() || bucket.has_files()? => return Err(this.exists()),
            Some(_) => location.starts_with(checkpoints),
            None if location.symlink_metadata().is_ok() => return Err(this.exists()),
            None => {
                check_local(location)?;
                let parent = this.existing_parent().map_err(|error| this.failed(&error))?;
                checkpoints.canonicalize().is_ok_and(|checkpoints| parent.starts_with(checkpoints))
            }
        };

        if is_inside {
            let message = format!("{} is inside the job's checkpoint directory", location.display());
            return Err(Diagnostic::new(Code::SavepointFailed, message).hint("choose a place that the job doesn't clean up"));
        }

        Ok(this)
    }

    /// Fails if writing is sure to fail. Call it before stopping a job.
    pub fn check_writable(&self) -> Result<()> {
        let Some(bucket) = &self.bucket else {
            let allowed = self.existing_parent().and_then(|parent| Ok(access(parent.join("."), Access::WRITE_OK)?));
            return allowed.map_err(|error| self.failed(&error));
        };
        bucket.check_conditional_writes()
    }

    /// Writes the savepoint. It is durable when this returns.
    pub fn write(&self, pinned: &PinnedCheckpoint) -> Result<()> {
        if let Some(bucket) = &self.bucket {
            let open = |path: &str| pinned.file(path)?.try_clone().map_err(|error| self.failed(&error));
            return objects::upload(bucket, unique(), &pinned.outline(), &open);
        }

        let parent = self.location.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        create_directory(parent).map_err(|error| self.failed(&error))?;

        match fs::create_dir(&self.location) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(self.exists()),
            created => created.map_err(|error| self.failed(&error))?,
        }

        // If the rest can't be removed either, it is refused for lack of an index.
        self.fill_folder(pinned, parent).inspect_err(|_| drop(fs::remove_dir_all(&self.location)))
    }

    fn fill_folder(&self, pinned: &PinnedCheckpoint, parent: &Path) -> Result<()> {
        let progress = Progress::new("saved", pinned.bytes(), self.say);
        let copied = pinned.folder.copy_to(&pinned.files, &self.location, &progress);
        let files = copied.map_err(|FileError { path, error }| unwritable(&path, &error))?;
        pinned.outline().seal_files(&self.location, files, &progress)?;
        sync_directory(parent).map_err(|error| self.failed(&error))
    }

    fn existing_parent(&self) -> io::Result<PathBuf> {
        let path = std::path::absolute(&self.location)?;
        path.ancestors().find(|parent| parent.exists()).unwrap_or(&path).canonicalize()
    }

    fn exists(&self) -> Diagnostic {
        objects::exists(&self.location.to_string_lossy())
    }

    fn failed(&self, error: &io::Error) -> Diagnostic {
        unwritable(&self.location, error)
    }
}
