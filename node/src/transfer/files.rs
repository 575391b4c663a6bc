//! The local files of a transfer, with errors for users. Paths from other processes stay within their folder.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use tiderace_cluster::record;
use tiderace_engine::error::{Code, Diagnostic, Result};
pub(super) use tiderace_engine::runtime::files::FileSet;
pub use tiderace_engine::runtime::files::if_found;
use tiderace_engine::runtime::files::{self, FileError, Folder, Progress, is_below, read_part};

/// The size of a response with a part of a file.
pub(super) const CHUNK_BYTES_MAX: u64 = 4 << 20;
/// The size of a message in JSON: a list of files, or a checkpoint with its unpublished output.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The only hidden name that is transferred.
pub(super) const START_FOLDER: &str = ".start";

pub fn failed(path: &Path, error: &dyn std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot use {}: {error}", path.display()))
        .hint("check the volume's free space and permissions; the job's checkpoints are unchanged")
}

fn failed_file(FileError { path, error }: FileError) -> Diagnostic {
    failed(&path, &error)
}

pub(super) fn invalid_path(path: &str) -> Diagnostic {
    Diagnostic::new(Code::BadRequest, format!("invalid path {:?}", &path[..path.floor_char_boundary(200)]))
}

/// Joins a relative path from another process to `root`.
pub(super) fn below(root: &Path, path: &str) -> Result<PathBuf> {
    if is_below(path) { Ok(root.join(path)) } else { Err(invalid_path(path)) }
}

/// The files below `root`, in the top-level folders that `enters` accepts. Links are skipped, and a missing `root` is empty.
pub(super) fn list(root: &Path, enters: &dyn Fn(&str) -> bool) -> Result<FileSet> {
    files::list(root, enters).map_err(failed_file)
}

pub(super) fn list_all(root: &Path) -> Result<FileSet> {
    list(root, &|_| true)
}

/// Up to [`CHUNK_BYTES_MAX`] of a file.
pub(super) fn read_chunk(root: &Path, path: &str, offset: u64) -> Result<Vec<u8>> {
    let path = below(root, path)?;
    File::open(&path).and_then(|file| read_part(&file, offset, CHUNK_BYTES_MAX)).map_err(|error| failed(&path, &error))
}

/// Links or copies files that never change to another folder, without syncing them.
pub(super) fn link(from: &Path, wanted: &FileSet, to: &Path) -> Result<()> {
    Folder::immutable(from).copy_to(wanted, to, &Progress::silent()).map(drop).map_err(failed_file)
}

/// `None` if the file is missing or damaged.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    record::read(path).map_err(|error| failed(path, &error))
}

/// Replaces a file atomically. It is durable when this returns.
pub(super) fn write_json(folder: &Path, name: &str, value: &impl serde::Serialize) -> Result<()> {
    let written = tiderace_storage::create_directory(folder).and_then(|()| record::write(folder, name, value));
    written.map_err(|error| failed(&folder.join(name), &error))
}

/// Makes files below `root` durable, with their names.
pub(super) fn sync(root: &Path, written: &FileSet) -> Result<()> {
    files::sync(root, written).map_err(failed_file)
}

/// Removes a file or a folder, if it is there. Follows no link.
pub(super) fn remove(path: &Path) -> Result<()> {
    let remove = |found: fs::Metadata| if found.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    if_found(path.symlink_metadata().and_then(remove)).map(drop).map_err(|error| failed(path, &error))
}

/// The sorted names in a folder; none if it is missing.
pub(super) fn names(folder: &Path) -> Result<Vec<String>> {
    let entries = if_found(fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>));
    let entries = entries.map_err(|error| failed(folder, &error))?.unwrap_or_default();
    let mut names: Vec<String> = entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort_unstable();
    Ok(names)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn paths_stay_within_their_folder() {
        let root = Path::new("volume");
        for path in ["", "/etc/passwd", "..", "a/../../b", "a//b", "a/", "./a", ".lock", "a\\b", "a\0"] {
            assert_eq!(below(root, path).unwrap_err().code, Code::BadRequest, "{path:?}");
        }
        assert_eq!(below(root, ".start/core-0/shard-1.data").unwrap(), root.join(".start/core-0/shard-1.data"));
    }
}
