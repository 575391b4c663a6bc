//! Removes folders in two steps, because a checkpoint that a crash leaves half removed would look damaged.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tiderace_protocol::WORKERS_MAX;
use tiderace_storage::sync_directory;

use super::target::worker_volume;

/// Prefix of a folder that is being removed. No reader looks at it.
pub(super) const REMOVED: &str = ".removed-";

/// Atomically takes a folder out of use. [`purge`] of its parent frees the space.
pub(super) fn retire(folder: &Path) -> io::Result<()> {
    let mut name = OsString::from(REMOVED);
    name.push(folder.file_name().unwrap_or_default());
    fs::rename(folder, folder.with_file_name(name))
}

/// Deletes the retired folders in `parent`. Only a failed fsync is an error: what can't be deleted is left for the next call.
pub(super) fn purge(parent: &Path) -> io::Result<()> {
    let is_retired = |entry: &fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(REMOVED.as_bytes());
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let retired: Vec<PathBuf> = entries.filter(is_retired).map(|entry| entry.path()).collect();
    if retired.is_empty() {
        return Ok(());
    }

    // Otherwise a power loss could bring back an old name with some of its files.
    sync_directory(parent)?;
    for folder in retired {
        if let Err(error) = fs::remove_dir_all(&folder) {
            tracing::warn!(folder = %folder.display(), %error, "cannot remove a folder that the job no longer uses");
        }
    }

    Ok(())
}

/// Completes the removals that a crash has interrupted in a job's directory and its workers' volumes.
pub(crate) fn purge_job(directory: &Path) -> io::Result<()> {
    for volume in (0..WORKERS_MAX).map(|worker| worker_volume(directory, worker)) {
        for folder in volume.ancestors().take(2) {
            purge(folder)?;
        }
    }
    purge(directory)
}
