//! Turns a location that a user has named, a folder or a bucket's prefix, into a local folder.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use super::bucket::{Bucket, check_local, is_remote};
use super::cache::{self, Temporary};
use super::download::{Purpose, Sequences, download};
use super::log::{Log, in_use};
use super::probe::StorageProbe;
use crate::checkpoint::directory::Lock;
use crate::checkpoint::files::Say;
use crate::checkpoint::manifest::{Form, decode, encode};
use crate::checkpoint::savepoint::index::{INDEX_FILE, Index, check_not_savepoint, is_read_only};
use crate::checkpoint::{Start, unusable, worker_volume};
use crate::error::{Code, Diagnostic, Result};

const SESSION_FILE: &str = ".remote.json";

/// What ties a working directory to its bucket, from one download until the next.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Session {
    pub url: PathBuf,
    pub id: String,
    pub workers: usize,
    pub downloaded: Sequences,
}

impl Session {
    pub(super) fn read(root: &Path) -> Result<Self> {
        let bytes = fs::read(root.join(SESSION_FILE)).map_err(|_| lost(root, SESSION_FILE))?;
        decode(&bytes).map_err(|_| lost(root, SESSION_FILE))
    }
}

pub(super) fn lost(root: &Path, file: &str) -> Diagnostic {
    unusable(root, &format!("the working directory has lost {file}"))
        .hint("start the job again: it downloads its last checkpoint from the bucket")
}

/// The local directory in which a job keeps its checkpoints. Keep it until the job has ended.
#[derive(Debug)]
pub struct WorkingDirectory {
    path: PathBuf,
    /// `None` for a folder that is its own working directory.
    origin: Option<Origin>,
}

/// What a working directory mirrors.
#[derive(Debug)]
struct Origin {
    url: PathBuf,
    workers: usize,
    /// The worker that runs on it; 0 if all do.
    worker: usize,
    /// The last download has left the tables of other workers out.
    lacks_tables: AtomicBool,
    _lock: Lock,
}

impl WorkingDirectory {
    /// A folder is its own working directory. For `s3://bucket/prefix` the checkpoints are downloaded to the user's cache folder,
    /// and a job that runs there mirrors it to the bucket. A job that runs elsewhere isn't disturbed until this one begins.
    pub fn open(location: &Path, workers: usize, say: Say<'_>) -> Result<Self> {
        if !is_remote(location) {
            check_local(location)?;
            check_not_savepoint(location)?;
            return Ok(Self { path: location.to_owned(), origin: None });
        }
        let working = Self::connect(location, cache::working_directory(location)?, workers, 0, say)?;
        working.download_all(say).map(|()| working)
    }

    /// Downloads only one worker's volume from `s3://bucket/prefix`, to a folder below `work`. Another process may still be running
    /// that worker, so call [`Self::catch_up`] once it has been told to stop.
    pub fn of_worker(location: &Path, work: &Path, workers: usize, worker: usize, say: Say<'_>) -> Result<Self> {
        let working = Self::connect(location, cache::worker_directory(work, worker), workers, worker, say)?;
        working.download(Purpose::ResumeWorker(worker), say).map(|()| working)
    }

    fn connect(location: &Path, path: PathBuf, workers: usize, worker: usize, say: Say<'_>) -> Result<Self> {
        let bucket = Bucket::open(location, Code::CheckpointFailed, say)?;
        check_dedicated(&bucket, location)?;
        cache::create(&path)?;

        let lock = File::create(path.with_extension("lock")).map_err(|error| unusable(&path, &error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => in_use(bucket.url()),
            TryLockError::Error(error) => unusable(&path, &error),
        })?;
        Log::of(&bucket, worker).data.check_conditional_writes()?;

        Ok(Self {
            path,
            origin: Some(Origin { url: location.to_owned(), workers, worker, lacks_tables: false.into(), _lock: Lock(lock) }),
        })
    }

    /// Makes the directory equal to the volumes of all workers, to prepare a start from them.
    pub fn download_all(&self, say: Say<'_>) -> Result<()> {
        self.download(Purpose::Resume, say)
    }

    /// Like [`Self::download_all`], without the tables that the others of this many `pods` download by themselves.
    pub fn download_for_start(&self, pods: usize, say: Say<'_>) -> Result<()> {
        self.download(Purpose::Prepare { pods }, say)
    }

    /// Adds what [`Self::download_for_start`] has left out, and removes a prepared start. Fails if the job has gone on since.
    pub fn download_tables(&self, say: Say<'_>) -> Result<()> {
        let Some(origin) = self.origin.as_ref().filter(|origin| origin.lacks_tables.load(Ordering::Relaxed)) else {
            return Ok(());
        };
        let before = Session::read(&self.path)?.downloaded;
        self.download_all(say)?;
        if Session::read(&self.path)?.downloaded == before { Ok(()) } else { Err(in_use(&origin.url.to_string_lossy())) }
    }

    fn download(&self, purpose: Purpose, say: Say<'_>) -> Result<()> {
        let Some(Origin { url, workers, lacks_tables, .. }) = &self.origin else { return Ok(()) };
        lacks_tables.store(matches!(purpose, Purpose::Prepare { pods: 2.. }), Ordering::Relaxed);
        let downloaded = download(&Bucket::open(url, Code::CheckpointFailed, say)?, &self.path, purpose)?;
        let session = Session { url: url.clone(), id: cache::unique(), workers: *workers, downloaded };
        let bytes = encode(&session, Form::Readable).map_err(|because| unusable(&self.path, &because))?;
        fs::write(self.path.join(SESSION_FILE), bytes).map_err(|error| unusable(&self.path, &error))
    }

    /// Whether another process has written to this worker's volume since the download. A run on the directory would be refused.
    pub fn is_behind(&self, say: Say<'_>) -> Result<bool> {
        let Some(Origin { url, worker, .. }) = &self.origin else { return Ok(false) };
        let bucket = Bucket::open(url, Code::CheckpointFailed, say)?;
        let session = Session::read(&self.path)?;
        let (newest, record) = Log::of(&bucket, *worker).newest()?;
        Ok(record.owner != session.id && newest != session.downloaded.get(worker).copied().unwrap_or(0))
    }

    /// Downloads this worker's volume again if the directory [is behind](Self::is_behind). That discards a prepared start, so it
    /// is refused if there is one, unless `is_start_over`.
    pub fn catch_up(&self, is_start_over: bool, say: Say<'_>) -> Result<()> {
        let Some(Origin { url, worker, .. }) = &self.origin else { return Ok(()) };
        if !self.is_behind(say)? {
            return Ok(());
        }
        if !is_start_over && Start::read(&worker_volume(&self.path, *worker))?.is_some() {
            return Err(in_use(&url.to_string_lossy()));
        }
        self.download(Purpose::ResumeWorker(*worker), say)
    }

    /// `None` without a bucket.
    #[doc(hidden)]
    #[must_use]
    pub fn probe(&self) -> Option<StorageProbe> {
        let Origin { url, worker, .. } = self.origin.as_ref()?;
        Some(StorageProbe {
            file: self.path.with_extension("probe"),
            remote: Some((url.clone(), *worker)),
            bucket: OnceLock::new(),
        })
    }

    /// Deletes the local copy of a bucket's files, to free their space.
    pub fn remove(self) -> Result<()> {
        self.origin.as_ref().map_or(Ok(()), |_| fs::remove_dir_all(&self.path).map_err(|error| unusable(&self.path, &error)))
    }

    /// The directory to run the job on.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// The location that the user has named for a [working directory](WorkingDirectory::path), for messages.
#[must_use]
pub fn location_of(directory: &Path) -> PathBuf {
    let session = cache::is_working_directory(directory).then(|| Session::read(directory).ok()).flatten();
    session.map_or_else(|| directory.to_owned(), |session| session.url)
}

/// Refuses a prefix that holds something else.
fn check_dedicated(bucket: &Bucket<'_>, location: &Path) -> Result<()> {
    let files = bucket.connect()?;
    let folders = bucket.folders()?;
    if files.iter().any(|file| file == INDEX_FILE) {
        return Err(is_read_only(location));
    }

    match files.iter().chain(&folders).next() {
        Some(foreign) if folders.iter().all(|folder| Log::worker_of(folder).is_none()) => {
            Err(unusable(location, &format!("the prefix contains unrelated objects, such as `{foreign}`"))
                .hint("use a new or empty prefix for the job; to start from a copy of checkpoints, take a savepoint of it"))
        }
        Some(_) | None => Ok(()),
    }
}

/// A job's checkpoints or a savepoint, in a local folder, for reading. A download is removed when this is dropped.
#[derive(Debug)]
pub struct LocalCopy {
    path: PathBuf,
    _download: Option<Temporary>,
}

impl LocalCopy {
    /// Changes nothing at the location, and disturbs no job that uses it.
    pub fn open(location: &Path, say: Say<'_>) -> Result<Self> {
        if !is_remote(location) {
            check_local(location)?;
            return Ok(Self { path: location.to_owned(), _download: None });
        }

        let bucket = Bucket::open(location, Code::CheckpointFailed, say)?.or_unencoded()?;
        let folder = Temporary::create()?;
        if bucket.connect()?.iter().any(|file| file == INDEX_FILE) {
            Index::download(&bucket, folder.path(), &|_| true, &|| false)?;
        } else {
            download(&bucket, folder.path(), Purpose::Read)?;
        }

        Ok(Self { path: folder.path().to_owned(), _download: Some(folder) })
    }

    /// Catches up with a job's checkpoints in a bucket; downloads only what is new.
    pub(crate) fn refresh(&self, location: &Path, say: Say<'_>) -> Result<()> {
        download(&Bucket::open(location, Code::CheckpointFailed, say)?.or_unencoded()?, &self.path, Purpose::Read).map(drop)
    }

    /// The local folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it is a savepoint.
    #[must_use]
    pub fn is_savepoint(&self) -> bool {
        self.path.join(INDEX_FILE).exists()
    }
}
