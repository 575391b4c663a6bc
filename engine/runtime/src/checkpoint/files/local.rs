//! Lists, reads and syncs the files in a local folder.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, DirEntry, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tiderace_storage::{FileName, sync_directory};
use twox_hash::XxHash3_64;

use super::parallel::{THREADS_MAX, in_parallel};
use super::set::{Digest, FileSet};
use crate::checkpoint::start;

/// How much of a local file is read at once.
pub(super) const PART_BYTES: u64 = 1 << 20;

/// A failure of the local file system.
#[derive(Debug)]
pub struct FileError {
    pub path: PathBuf,
    pub error: io::Error,
}

/// Tells whether a file has changed: its inode, length and modification time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp([u64; 4]);

impl FileError {
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self { path: path.to_owned(), error }
    }
}

impl Stamp {
    pub fn of(file: &Metadata) -> Self {
        Self([file.ino(), file.len(), file.mtime() as u64, file.mtime_nsec() as u64])
    }
}

/// As the index of a copy stores it.
impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", XxHash3_64::oneshot(self.0.map(u64::to_le_bytes).as_flattened()))
    }
}

/// Whether a path consists of plain names, so that it stays within its folder and is not hidden.
pub fn is_plain(path: &str) -> bool {
    path.split('/').all(|name| FileName::new(name).is_some())
}

/// Like [`is_plain`], but the path may lead through the scratch folder of a start. Only such files are fetched.
pub fn is_below(path: &str) -> bool {
    path.split('/').all(|name| name == start::FOLDER || is_plain(name))
}

/// `None` if the file does not exist.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Goes through `folder` of `root`, and the folders below it that `enters` accepts. Calls `visit` with all else that is in them.
///
/// Paths are relative to `root`, and `folder` is empty or ends with a slash. Links are not followed, and a missing folder is empty.
pub fn walk(
    root: &Path,
    folder: &str,
    enters: &dyn Fn(&str) -> bool,
    visit: &mut dyn FnMut(String, &DirEntry) -> io::Result<()>,
) -> Result<(), FileError> {
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let location = root.join(&folder);
        let entries = fs::read_dir(&location).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        for entry in if_found(entries).map_err(FileError::at(&location))?.unwrap_or_default() {
            let path = format!("{folder}{}", entry.file_name().to_string_lossy());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) && enters(&path) {
                folders.push(path + "/");
            } else {
                visit(path, &entry).map_err(|error| FileError { path: entry.path(), error })?;
            }
        }
    }

    Ok(())
}

/// The files below `root` that can be [fetched](is_below), with their lengths. `enters` chooses among the top-level folders.
pub fn list(root: &Path, enters: &dyn Fn(&str) -> bool) -> Result<FileSet, FileError> {
    let mut files = FileSet::default();
    let enters = |path: &str| is_below(path) && (path.contains('/') || enters(path));
    walk(root, "", &enters, &mut |path, entry| {
        if is_below(&path) {
            let found = entry.metadata()?;
            if found.is_file() {
                files.insert(path, Digest::of_length(found.len()));
            }
        }
        Ok(())
    })?;
    Ok(files)
}

/// Reads `bytes` at an offset, or fewer if the file ends before.
pub fn read_part(mut file: &File, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
    let left_bytes = file.metadata()?.len().saturating_sub(offset);
    let mut part = Vec::with_capacity(bytes.min(left_bytes) as usize);
    file.seek(SeekFrom::Start(offset))?;
    file.take(bytes).read_to_end(&mut part)?;
    Ok(part)
}

/// Makes files below `root` durable, with their names. Each file and each folder is synced once.
pub fn sync(root: &Path, files: &FileSet) -> Result<(), FileError> {
    let locations = Vec::from_iter(files.paths().map(|path| root.join(path)));
    in_parallel(&locations, THREADS_MAX, |location| {
        File::open(location).and_then(|file| file.sync_all()).map_err(FileError::at(location))
    })?;

    let folders = BTreeSet::from_iter(files.paths().flat_map(|path| Path::new(path).ancestors().skip(1)));
    for folder in folders {
        let location = root.join(folder);
        sync_directory(&location).map_err(FileError::at(&location))?;
    }

    Ok(())
}
