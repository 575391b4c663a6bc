//! A local folder as a source of files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::fetch::{FetchError, fetch};
use super::local::{FileError, PART_BYTES, if_found, is_below, read_part};
use super::progress::Progress;
use super::set::{Digest, FileSet, Flaw};
use super::source::{Failure, Receive, Source, read_in_parts};

/// Files that never change are linked where the file system allows it. The others are copied.
#[derive(Debug)]
pub struct Folder {
    root: PathBuf,
    is_immutable: bool,
    /// These are read instead of the files that have their names now.
    held: BTreeMap<String, File>,
}

impl Folder {
    /// A folder that a job may write to. Only its data files never change.
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), is_immutable: false, held: BTreeMap::new() }
    }

    /// A folder in which no file changes.
    pub fn immutable(root: &Path) -> Self {
        Self { is_immutable: true, ..Self::new(root) }
    }

    /// A [`fetch`] whose every failure is that of a local file.
    pub fn copy_to(&self, files: &FileSet, folder: &Path, progress: &Progress<'_>) -> Result<FileSet, FileError> {
        fetch(self, files, folder, progress).map_err(|error| error.into_file_error(&self.root, folder))
    }

    /// Keeps a file readable as it is now, even if it is replaced or removed. Returns its length.
    pub(crate) fn hold(&mut self, path: &str) -> io::Result<Digest> {
        let file = File::open(self.root.join(path))?;
        self.hold_as(path, file)
    }

    /// Like [`Self::hold`], for a file from elsewhere.
    pub(crate) fn hold_as(&mut self, path: &str, file: File) -> io::Result<Digest> {
        let digest = Digest::of_length(file.metadata()?.len());
        self.held.insert(path.to_owned(), file);
        Ok(digest)
    }

    pub(crate) fn held(&self, path: &str) -> Option<&File> {
        self.held.get(path)
    }

    pub(crate) fn may_change(&self, path: &str) -> bool {
        !self.is_immutable && !path.ends_with(".data")
    }

    /// Whether another file than the held one has its name now.
    fn is_replaced(&self, path: &str) -> bool {
        let inode = |found: io::Result<fs::Metadata>| found.map(|found| found.ino()).ok();
        self.held(path).is_some_and(|file| inode(file.metadata()) != inode(fs::metadata(self.root.join(path))))
    }
}

impl Source for Folder {
    type Error = io::Error;

    fn read_file(&self, path: &str, bytes: u64, receive: Receive<'_, io::Error>) -> Result<(), Failure<io::Error>> {
        if let Some(file) = self.held(path) {
            return read_in_parts(bytes, PART_BYTES, |offset| read_part(file, offset, PART_BYTES.min(bytes - offset)), receive);
        }
        if !is_below(path) {
            return Err(Failure::Flawed(Flaw::InvalidPath));
        }

        let file = if_found(File::open(self.root.join(path))).map_err(Failure::Failed)?;
        let file = file.ok_or(Failure::Flawed(Flaw::Missing))?;
        // To its end, as others will read the whole of a file that was verified in place.
        read_in_parts(u64::MAX, PART_BYTES, |offset| read_part(&file, offset, PART_BYTES), receive)
    }

    /// A link fails on another file system, or if the job has removed the name.
    fn link(&self, path: &str, target: &Path) -> bool {
        !self.may_change(path) && !self.is_replaced(path) && fs::hard_link(self.root.join(path), target).is_ok()
    }
}

impl FetchError<io::Error> {
    /// For a fetch from the folder `source` to the folder `target`.
    pub(crate) fn into_file_error(self, source: &Path, target: &Path) -> FileError {
        let (folder, error) = match self.failure {
            Failure::Failed(error) => (source, error),
            Failure::Flawed(flaw) => (source, io::Error::other(flaw.to_string())),
            Failure::Unwritable(error) => (target, error),
            Failure::Cancelled => (target, io::ErrorKind::Interrupted.into()),
        };
        FileError { path: folder.join(self.path), error }
    }
}
