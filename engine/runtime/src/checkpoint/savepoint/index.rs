//! `savepoint.json`: lists a savepoint's files with their checksums. It is written last, so it also marks the savepoint as finished.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};
use tiderace_storage::sync_directory;

use crate::checkpoint::files::{
    Failure, FetchError, FileError, FileSet, Folder, Progress, Say, fetch, hexadecimal, is_plain, sync, verify,
};
use crate::checkpoint::manifest::{Form, Format, decode, encode};
use crate::checkpoint::remote::bucket::Bucket;
use crate::error::{Code, Diagnostic, Result};

pub(crate) const INDEX_FILE: &str = "savepoint.json";
const FORMAT: u32 = 1;
const INDEX_BYTES_MAX: u64 = 256 << 20;

/// Chooses files of a savepoint by their relative paths.
pub type Wanted<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// The content of [`INDEX_FILE`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Index {
    pub format: u32,
    pub job: String,
    pub version: u64,
    pub time_us: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(with = "hexadecimal::set")]
    pub files: FileSet,
}

/// What a savepoint will hold, before its files are read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outline {
    /// The job's unique ID.
    pub job: String,
    /// The checkpoint's number.
    pub version: u64,
    /// The job's time at the checkpoint, µs since 1970.
    pub time_us: i64,
    /// The StreamingJob, as NAMESPACE/NAME, if this is a snapshot of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The length of each file, by relative path.
    pub files: BTreeMap<String, u64>,
}

impl Outline {
    /// An outline without files.
    #[must_use]
    pub fn new(job: &str, version: u64, time_us: i64) -> Self {
        Self { job: job.to_owned(), version, time_us, owner: None, files: BTreeMap::new() }
    }

    /// The size of all files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.values().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// Makes a savepoint of a folder that has the files. It is durable when this returns.
    pub fn seal(&self, folder: &Path, say: Say<'_>) -> Result<()> {
        self.seal_files(folder, FileSet::of_lengths(&self.files), &Progress::new("saved", self.bytes(), say))
    }

    /// Like [`Self::seal`]. Reads only those of its `files` whose hashes are unknown.
    pub(super) fn seal_files(&self, folder: &Path, mut files: FileSet, progress: &Progress<'_>) -> Result<()> {
        let failed = |FileError { path, error }| unwritable(&path, &error);
        sync(folder, &files).map_err(failed)?;

        let mut unread = files.clone();
        unread.retain(|_, digest| digest.xxh3.is_none());
        let read = verify(&Folder::new(folder), &unread, progress);
        files.merge(read.map_err(|error| failed(error.into_file_error(folder, folder)))?);
        write_index(folder, &self.index(files)?).map_err(|error| unwritable(folder, &error))
    }

    /// Encodes the index, given the hashes of all files.
    pub(super) fn index(&self, files: FileSet) -> Result<Vec<u8>> {
        let job = self.job.clone();
        let owner = self.owner.clone();
        let index = Index { format: FORMAT, job, version: self.version, time_us: self.time_us, owner, files };
        encode(&index, Form::Readable).map_err(Diagnostic::internal)
    }
}

/// Finishes a folder whose files are durable.
fn write_index(folder: &Path, index: &[u8]) -> io::Result<()> {
    let temporary = folder.join(format!(".{INDEX_FILE}"));
    fs::create_dir_all(folder)?;
    let mut file = File::create(&temporary)?;
    file.write_all(index)?;
    file.sync_all()?;
    fs::rename(temporary, folder.join(INDEX_FILE))?;
    sync_directory(folder)
}

pub(super) fn unwritable(path: &Path, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::SavepointFailed, format!("cannot write {}: {error}", path.display()))
        .hint("check the free space and permissions there, then try again; the job's checkpoints are unchanged")
}

/// Refuses a savepoint as a job's checkpoint directory.
pub fn check_not_savepoint(directory: &Path) -> Result<()> {
    if directory.join(INDEX_FILE).exists() { Err(is_read_only(directory)) } else { Ok(()) }
}

pub(crate) fn is_read_only(location: &Path) -> Diagnostic {
    let location = location.display();
    Diagnostic::new(Code::CheckpointMismatch, format!("{location} is a savepoint, which no job may write to"))
        .hint(format!("use --restore-from {location}, with another checkpoint directory"))
}

pub(super) fn damaged(location: &Path, file: &str, because: &str) -> Diagnostic {
    Diagnostic::new(Code::CheckpointDamaged, format!("cannot read the savepoint {}: {because}", location.join(file).display()))
        .hint("nothing was changed; restore the file from a backup, or use another savepoint")
}

fn unreadable(location: &Path, file: &str, error: &io::Error) -> Diagnostic {
    Diagnostic::new(Code::SavepointFailed, format!("cannot read {}: {error}", location.join(file).display()))
        .hint("check the savepoint's path and permissions")
}

/// The error of a fetch from the savepoint at `location` to `folder`. `of_source` is given the path of the file.
fn not_fetched<E>(
    FetchError { path, failure }: FetchError<E>,
    location: &Path,
    folder: &Path,
    of_source: impl FnOnce(&str, E) -> Diagnostic,
) -> Diagnostic {
    match failure {
        Failure::Failed(error) => of_source(&path, error),
        Failure::Flawed(flaw) => damaged(location, &path, &flaw.to_string()),
        Failure::Unwritable(error) => unwritable(&folder.join(path), &error),
        Failure::Cancelled => {
            Diagnostic::new(Code::RunInterrupted, format!("stopped while waiting for the savepoint {}", location.display()))
        }
    }
}

fn unfinished(location: &Path) -> Diagnostic {
    let message = format!("{} has no {INDEX_FILE}: it is not a savepoint, or an unfinished one", location.display());
    Diagnostic::new(Code::SavepointFailed, message).hint("check the path, or take a savepoint with `tiderace savepoint`")
}

impl Index {
    /// Reads the index of the savepoint in a folder, and checks the files that `is_wanted` accepts against it.
    pub(super) fn verify(folder: &Path, is_wanted: Wanted<'_>, say: Say<'_>) -> Result<Self> {
        let mut bytes = Vec::new();
        match File::open(folder.join(INDEX_FILE)).and_then(|file| file.take(INDEX_BYTES_MAX).read_to_end(&mut bytes)) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound && folder.is_dir() => return Err(unfinished(folder)),
            Err(error) => return Err(unreadable(folder, INDEX_FILE, &error)),
        }

        let mut index = Self::decode(folder, &bytes)?;
        index.files.retain(|path, _| is_wanted(path));

        let progress = Progress::new("verified", index.files.bytes(), say);
        verify(&Folder::new(folder), &index.files, &progress)
            .map_err(|error| not_fetched(error, folder, folder, |path, error| unreadable(folder, path, &error)))?;
        Ok(index)
    }

    /// Downloads and checks the files that `is_wanted` accepts of the savepoint in a bucket.
    pub(crate) fn download(
        bucket: &Bucket<'_>,
        folder: &Path,
        is_wanted: Wanted<'_>,
        is_cancelled: &(dyn Fn() -> bool + Sync),
    ) -> Result<Self> {
        let location = Path::new(bucket.url());
        let bytes = bucket.read(INDEX_FILE)?.ok_or_else(|| unfinished(location))?;
        let mut index = Self::decode(location, &bytes)?;
        index.files.retain(|path, _| is_wanted(path));

        let progress = Progress::new("downloaded", index.files.bytes(), bucket.say()).cancelled_by(is_cancelled);
        fetch(bucket, &index.files, folder, &progress).map_err(|error| not_fetched(error, location, folder, |_, error| error))?;
        fs::write(folder.join(INDEX_FILE), bytes).map_err(|error| unreadable(folder, INDEX_FILE, &error))?;
        Ok(index)
    }

    pub(super) fn decode(location: &Path, bytes: &[u8]) -> Result<Self> {
        let damaged = |because: String| damaged(location, INDEX_FILE, &because);
        let Format { format } = decode(bytes).map_err(damaged)?;
        if format > FORMAT {
            let location = location.display();
            let message = format!(
                "the savepoint {location} has format {format}, but this version of Tiderace supports only format {FORMAT}"
            );
            return Err(Diagnostic::new(Code::CheckpointMismatch, message)
                .hint("restore it with the version of Tiderace that wrote it, or a later one"));
        }

        let index: Self = decode(bytes).map_err(damaged)?;
        if let Some(path) = index.files.paths().find(|path| !is_plain(path)) {
            return Err(damaged(format!("invalid path `{path}`")));
        }
        Ok(index)
    }
}
