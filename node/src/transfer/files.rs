//! Lists, reads and removes the files of a transfer. Paths from other processes stay within their folder.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use tiderace_cluster::record;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_storage::{FileName, sync_directory};

/// The size of a response with a part of a file.
pub(super) const CHUNK_BYTES_MAX: u64 = 4 << 20;
/// The size of a message in JSON: a list of files, or a checkpoint with its unpublished output.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The only hidden name that is transferred.
pub(super) const START_FOLDER: &str = ".start";

/// The length of each file, by relative path.
pub(super) type Listing = BTreeMap<String, u64>;

pub fn failed(path: &Path, error: &dyn std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("cannot use {}: {error}", path.display()))
        .hint("check the volume's free space and permissions; the job's checkpoints are unchanged")
}

fn is_transferred(name: &str) -> bool {
    name == START_FOLDER || FileName::new(name).is_some()
}

/// Joins a relative path from another process to `root`.
pub(super) fn below(root: &Path, path: &str) -> Result<PathBuf> {
    if path.split('/').all(is_transferred) {
        return Ok(root.join(path));
    }
    Err(Diagnostic::new(Code::BadRequest, format!("invalid path {:?}", &path[..path.floor_char_boundary(200)])))
}

/// The files below `root`, in the top-level folders that `enters` accepts. Links are skipped, and a missing `root` is empty.
pub(super) fn list(root: &Path, enters: &dyn Fn(&str) -> bool) -> Result<Listing> {
    let mut files = Listing::new();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        let failed = |error: io::Error| failed(&root.join(&folder), &error);
        let Some(entries) = if_found(fs::read_dir(root.join(&folder))).map_err(failed)? else { continue };
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let Some(name) = entry.file_name().into_string().ok().filter(|name| is_transferred(name)) else { continue };
            let found = entry.metadata().map_err(failed)?;
            if found.is_file() {
                files.insert(format!("{folder}{name}"), found.len());
            } else if found.is_dir() && (!folder.is_empty() || enters(&name)) {
                folders.push(format!("{folder}{name}/"));
            }
        }
    }

    Ok(files)
}

pub(super) fn list_all(root: &Path) -> Result<Listing> {
    list(root, &|_| true)
}

/// Up to [`CHUNK_BYTES_MAX`] of a file.
pub(super) fn read_chunk(root: &Path, path: &str, offset: u64) -> Result<Vec<u8>> {
    let path = below(root, path)?;
    let read = || {
        let mut file = File::open(&path)?;
        let mut chunk = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        file.take(CHUNK_BYTES_MAX).read_to_end(&mut chunk).map(|_| chunk)
    };
    read().map_err(|error: io::Error| failed(&path, &error))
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

/// Creates or empties a file, and creates its folder.
pub(super) fn create(path: &Path) -> Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create(path)).map_err(|error| failed(path, &error))
}

/// Makes files below `root` durable, with their names.
pub(super) fn sync(root: &Path, files: &Listing) -> Result<()> {
    let mut folders = std::collections::BTreeSet::new();
    for path in files.keys() {
        File::open(root.join(path)).and_then(|file| file.sync_all()).map_err(|error| failed(&root.join(path), &error))?;
        folders.extend(Path::new(path).ancestors().skip(1));
    }
    folders.iter().try_for_each(|folder| sync_directory(&root.join(folder))).map_err(|error| failed(root, &error))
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

/// `None` if the file does not exist.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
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

    #[test]
    fn a_listing_has_no_links_hidden_files_or_unwanted_folders() {
        let folder = tempfile::tempdir().unwrap();
        for path in ["job.json", ".lock", "undo/deep/log", "core-0/manifest"] {
            create(&folder.path().join(path)).unwrap().set_len(3).unwrap();
        }
        std::os::unix::fs::symlink("job.json", folder.path().join("link")).unwrap();
        let expected = ["job.json", "undo/deep/log"].map(|path| (path.to_owned(), 3));
        assert_eq!(list(folder.path(), &|name| name == "undo").unwrap(), Listing::from(expected));
    }
}
