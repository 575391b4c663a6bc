//! `savepoint.json`: lists a savepoint's files with their checksums. It is written last, so it also marks the savepoint as finished.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};
use tiderace_storage::sync_directory;

use crate::checkpoint::manifest::{Form, Format, decode, encode};
use crate::checkpoint::remote::bucket::Bucket;
use crate::checkpoint::remote::files::{Digest, Progress, Say, create, digest, in_parallel, is_plain};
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
    /// By relative path.
    pub files: BTreeMap<String, Digest>,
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
        let progress = Progress::new("saved", self.bytes(), say);
        let index = self.index(|path, _| {
            let synced = File::open(folder.join(path)).and_then(|file| file.sync_all().and_then(|()| digest(&file, &progress)));
            synced.map_err(|error| unwritable(&folder.join(path), &error))
        })?;
        self.write_index(folder, &index).map_err(|error| unwritable(folder, &error))
    }

    /// Has `store` write each file, given its path and length, and returns the encoded index.
    pub(super) fn index(&self, store: impl Fn(&str, u64) -> Result<Digest> + Sync) -> Result<Vec<u8>> {
        let files: Vec<_> = self.files.iter().collect();
        let files = in_parallel(&files, |(path, bytes)| Ok(((*path).clone(), store(path, **bytes)?)))?.into_iter().collect();
        let job = self.job.clone();
        let owner = self.owner.clone();
        let index = Index { format: FORMAT, job, version: self.version, time_us: self.time_us, owner, files };
        encode(&index, Form::Readable).map_err(Diagnostic::internal)
    }

    /// Finishes a folder whose files are synced.
    pub(super) fn write_index(&self, folder: &Path, index: &[u8]) -> io::Result<()> {
        let folders: BTreeSet<&Path> = self.files.keys().flat_map(|path| Path::new(path).ancestors().skip(1)).collect();
        for below in &folders {
            sync_directory(&folder.join(below))?;
        }

        let temporary = folder.join(format!(".{INDEX_FILE}"));
        let mut file = create(&temporary)?;
        file.write_all(index)?;
        file.sync_all()?;
        fs::rename(temporary, folder.join(INDEX_FILE))?;
        sync_directory(folder)
    }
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

        let progress = Progress::new("verified", index.bytes(), say);
        index.check_files(folder, |path, _| match File::open(folder.join(path)).and_then(|file| digest(&file, &progress)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some).map_err(|error| unreadable(folder, path, &error)),
        })?;
        Ok(index)
    }

    /// Downloads and checks the files that `is_wanted` accepts of the savepoint in a bucket.
    pub(crate) fn download(bucket: &Bucket<'_>, folder: &Path, is_wanted: Wanted<'_>) -> Result<Self> {
        let location = Path::new(bucket.url());
        let bytes = bucket.read(INDEX_FILE)?.ok_or_else(|| unfinished(location))?;
        let mut index = Self::decode(location, &bytes)?;
        index.files.retain(|path, _| is_wanted(path));
        let progress = Progress::new("downloaded", index.bytes(), bucket.say());
        index.check_files(location, |path, expected| bucket.download(path, expected.bytes, &folder.join(path), &progress))?;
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
        match index.files.keys().find(|path| !is_plain(path)) {
            Some(path) => Err(damaged(format!("invalid path `{path}`"))),
            None => Ok(index),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.values().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// `read` returns a file's digest, or `None` if it is missing.
    fn check_files(&self, location: &Path, read: impl Fn(&str, &Digest) -> Result<Option<Digest>> + Sync) -> Result<()> {
        let files: Vec<_> = self.files.iter().collect();
        let checked = in_parallel(&files, |(path, expected)| {
            let fault = read(path, expected)?.map_or(Some("the file is missing".to_owned()), |found| found.difference(expected));
            fault.map_or(Ok(()), |because| Err(damaged(location, path, &because)))
        });
        checked.map(drop)
    }
}
