//! Chooses the checkpoint for a savepoint, and opens its files. Open files outlast the job's clean-up, and leave nothing behind.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::index::Outline;
use crate::checkpoint::directory::{LOCK_FILE, TABLE_PREFIX, UNDO_FOLDER, manifest_name, shown_name};
use crate::checkpoint::files::{FileSet, Folder, if_found, is_plain};
use crate::checkpoint::manifest::{Form, Manifest, encode};
use crate::checkpoint::remote::mirror::is_piece;
use crate::checkpoint::remote::{LocalCopy, Say, cache, is_remote};
use crate::checkpoint::revisions::hint_of_newest;
use crate::checkpoint::stored::StoredCheckpoint;
use crate::checkpoint::undo::correcting_markers;
use crate::checkpoint::{damaged, unusable};
use crate::error::{Code, Diagnostic, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A shorter wait for the sinks is not reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// How often in a row reading may fail while the job replaces its files.
const ATTEMPTS_MAX: usize = 50;
/// How often a bucket is read while its newest checkpoint is unpublished, and the pause in between.
const DOWNLOADS_MAX: usize = 10;
const DOWNLOAD_PAUSE: Duration = Duration::from_millis(300);

/// The checkpoints of a job, running or not.
#[derive(Debug)]
pub struct SavepointSource {
    location: PathBuf,
    directory: PathBuf,
    copy: Option<LocalCopy>,
}

/// A checkpoint whose files are held open.
#[derive(Debug)]
pub struct PinnedCheckpoint {
    pub(super) checkpoint: StoredCheckpoint,
    /// Relative to the job's directory.
    pub(super) files: FileSet,
    pub(super) folder: Folder,
}

impl PinnedCheckpoint {
    fn open(checkpoint: StoredCheckpoint) -> Result<Self> {
        // The usual soft limit of 1024 is too low for many cores. If it can't be raised, opening a file says so.
        let limit = getrlimit(Resource::Nofile);
        let _unchanged = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });

        let folder = Folder::new(checkpoint.directory());
        let mut this = Self { checkpoint, files: FileSet::default(), folder };
        for path in this.checkpoint.files()? {
            if !this.hold(&path)? {
                return Err(damaged(this.checkpoint.directory(), &path.to_string_lossy(), "the file is missing"));
            }
        }
        Ok(this)
    }

    /// Adds a file. Returns false if it is missing.
    fn hold(&mut self, path: &Path) -> Result<bool> {
        let name = path.to_string_lossy().into_owned();
        let held =
            if_found(self.folder.hold(&name)).map_err(|error| unusable(&self.checkpoint.directory().join(path), &error))?;
        let Some(digest) = held else { return Ok(false) };
        self.files.insert(name, digest);
        Ok(true)
    }

    /// Adds what publishing has left on the volumes.
    fn with_files_of_sinks(mut self, is_running: bool) -> Result<Self> {
        let version = self.checkpoint.version();
        let manifest = encode(&Manifest::new(self.checkpoint.checkpoint()), Form::Readable).map_err(Diagnostic::internal)?;
        let marker = encode(&version, Form::Readable).map_err(Diagnostic::internal)?;
        let volumes = self.checkpoint.volumes().to_vec();
        for volume in &volumes {
            let relative = self.checkpoint.relative(volume);
            let failed = |error: io::Error| unusable(volume, &error);
            for path in files_of_sinks(volume, version, is_running).map_err(failed)? {
                // A marker vanishes when a later one is written.
                self.hold(&relative.join(path))?;
            }

            // The manifest reaches the volumes one by one, and a marker without it would count as damage.
            for (name, bytes) in [(manifest_name(version), &manifest), (shown_name(version), &marker)] {
                let path = relative.join(name.as_str()).to_string_lossy().into_owned();
                if self.files.get(&path).is_none() {
                    let digest = in_memory(bytes).and_then(|file| self.folder.hold_as(&path, file)).map_err(failed)?;
                    self.files.insert(path, digest);
                }
            }
        }

        Ok(self)
    }

    pub(super) fn outline(&self) -> Outline {
        let files = self.files.lengths();
        Outline { files, ..Outline::new(self.checkpoint.job(), self.checkpoint.version(), self.checkpoint.time_us()) }
    }

    /// A file of its [outline](Self::outline).
    pub(super) fn file(&self, path: &str) -> Result<&File> {
        self.folder.held(path).ok_or_else(|| Diagnostic::internal(format!("{path} is not pinned")))
    }

    /// The checkpoint.
    #[must_use]
    pub fn checkpoint(&self) -> &StoredCheckpoint {
        &self.checkpoint
    }

    /// The number of its files.
    #[must_use]
    pub fn file_count(&self) -> usize {
        self.files.paths().count()
    }

    /// The size of its files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.bytes()
    }
}

impl SavepointSource {
    /// `location` is a checkpoint directory or `s3://bucket/prefix`. A bucket is downloaded, unless its job runs on this machine.
    pub fn open(location: &Path, say: Say<'_>) -> Result<Self> {
        let directory = if is_remote(location) { cache::working_directory(location)? } else { location.to_owned() };
        if !is_remote(location) || is_locked(&directory) {
            return Ok(Self { location: location.to_owned(), directory, copy: None });
        }

        let copy = LocalCopy::open(location, say)?;
        for download in 1..DOWNLOADS_MAX {
            let Some(stored) = StoredCheckpoint::open(copy.path())?.filter(|stored| !is_published(stored)) else { break };
            if download == 1 {
                say(&format!("waiting for the sinks to publish checkpoint {}", stored.version()));
            }
            std::thread::sleep(DOWNLOAD_PAUSE);
            copy.refresh(location, say)?;
        }

        Ok(Self { location: location.to_owned(), directory: copy.path().to_owned(), copy: Some(copy) })
    }

    /// The local directory with the checkpoints.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether it was downloaded. Its job may then be running on another machine.
    #[must_use]
    pub fn is_download(&self) -> bool {
        self.copy.is_some()
    }

    /// Whether a job is using the directory.
    #[must_use]
    pub fn is_running(&self) -> bool {
        is_locked(&self.directory)
    }

    /// The newest checkpoint, published or not; `None` if a running job has none yet.
    pub fn newest(&self) -> Result<Option<PinnedCheckpoint>> {
        self.read(|stored, is_running| match stored {
            None if is_running => Ok(None),
            stored => PinnedCheckpoint::open(self.check_found(stored)?)?.with_files_of_sinks(is_running).map(Some),
        })
    }

    /// A published checkpoint with all that the job has read until now. Waits for it while the job runs.
    pub fn pin(&self, say: Say<'_>) -> Result<PinnedCheckpoint> {
        if self.is_running() {
            if let Some(pinned) = self.pin_next(say)?
                && self.wait_until_published(&pinned.checkpoint, say)
            {
                return pinned.with_files_of_sinks(true);
            }
            say("the job has ended; saving its last checkpoint");
        }

        self.read(|stored, is_running| {
            PinnedCheckpoint::open(self.check_published(self.check_found(stored)?)?)?.with_files_of_sinks(is_running)
        })
    }

    /// The first checkpoint that is cut from now on; `None` if the job ends first.
    fn pin_next(&self, say: Say<'_>) -> Result<Option<PinnedCheckpoint>> {
        let began_us = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64);
        let (seen, seen_us) =
            self.read(|stored, _| Ok(stored.map_or((0, i64::MIN), |found| (found.version(), found.time_us()))))?;

        // The next checkpoint may have been cut already, the one after it not. Its time tells, unless the job's clock is ahead.
        let is_recent = |stored: &StoredCheckpoint| {
            stored.version() > seen + 1 || stored.version() > seen && seen_us <= began_us && stored.time_us() > began_us
        };
        say("waiting for the job's next checkpoint");

        while self.is_running() {
            if let Some(pinned) = self.read(|stored, _| stored.filter(is_recent).map(PinnedCheckpoint::open).transpose())? {
                return Ok(Some(pinned));
            }
            std::thread::sleep(POLL_INTERVAL);
        }

        Ok(None)
    }

    /// Returns false if the job ends first. A slow sink may publish the output together with that of a later checkpoint.
    fn wait_until_published(&self, stored: &StoredCheckpoint, say: Say<'_>) -> bool {
        let volumes = stored.volumes();
        let version = stored.version();
        let is_published = || volumes.iter().all(|volume| has_published(volume, version));
        let is_corrected = || !volumes.iter().any(|volume| is_correcting(volume));
        self.wait_until(&is_published, &format!("the sinks to publish checkpoint {version}"), say)
            && self.wait_until(&is_corrected, "the sinks to correct the keys that they wrote before the last failure", say)
    }

    /// Returns false if the job ends first.
    fn wait_until(&self, holds: &dyn Fn() -> bool, what: &str, say: Say<'_>) -> bool {
        let mut quiet_since = Some(Instant::now());
        while !holds() {
            if !self.is_running() {
                return false;
            }
            if quiet_since.take_if(|since| since.elapsed() >= REPORT_AFTER).is_some() {
                say(&format!("waiting for {what}"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }

        true
    }

    /// Calls `read` with the newest checkpoint, and with whether the job runs. Repeats it if it fails while the job does.
    fn read<T>(&self, mut read: impl FnMut(Option<StoredCheckpoint>, bool) -> Result<T>) -> Result<T> {
        let mut attempts = 1;
        loop {
            let is_running = self.is_running();
            match StoredCheckpoint::open(&self.directory).and_then(|stored| read(stored, is_running)) {
                Err(_) if is_running && attempts < ATTEMPTS_MAX => attempts += 1,
                done => return done,
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn check_found(&self, stored: Option<StoredCheckpoint>) -> Result<StoredCheckpoint> {
        stored.ok_or_else(|| {
            Diagnostic::new(Code::SavepointFailed, format!("{} has no checkpoint", self.location.display()))
                .hint(hint_of_newest(&self.directory).as_deref().unwrap_or("name the job's --checkpoint-dir, or a running job"))
        })
    }

    fn check_published(&self, stored: StoredCheckpoint) -> Result<StoredCheckpoint> {
        if is_published(&stored) {
            return Ok(stored);
        }

        let version = stored.version();
        let location = self.location.display();
        Err(Diagnostic::new(
            Code::SavepointFailed,
            format!("the output of checkpoint {version} in {location} is not published yet"),
        )
        .hint("resume the job, which publishes it; then take the savepoint, with --stop if the job should end"))
    }
}

fn is_locked(directory: &Path) -> bool {
    File::open(directory.join(LOCK_FILE)).is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}

fn is_published(stored: &StoredCheckpoint) -> bool {
    (0..stored.volumes().len()).all(|worker| stored.is_published(worker))
}

/// Whether a volume has marked checkpoint `version`, or a later one, as published.
pub(super) fn has_published(volume: &Path, version: u64) -> bool {
    let names = fs::read_dir(volume).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let mut marked = names.filter_map(|name| name.to_str()?.strip_prefix('v')?.strip_suffix("-shown.json")?.parse().ok());
    marked.any(|marked: u64| marked >= version)
}

/// Whether a sink has keys left to correct after a failure. A savepoint of a running job has no undo logs, so it waits for that.
pub(super) fn is_correcting(volume: &Path) -> bool {
    !correcting_markers(&volume.join(UNDO_FOLDER)).is_empty()
}

fn in_memory(bytes: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("savepoint", MemfdFlags::CLOEXEC)?);
    file.write_all(bytes).map(|()| file)
}

/// What connectors need to continue from a published checkpoint: their small files and, after a crash, the undo logs.
pub(super) fn files_of_sinks(volume: &Path, version: u64, is_running: bool) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let markers = correcting_markers(&volume.join(UNDO_FOLDER));
    for folder in fs::read_dir(volume)? {
        let folder = folder?;
        let name = folder.file_name().to_string_lossy().into_owned();
        if !(name.starts_with(TABLE_PREFIX) || name == UNDO_FOLDER && !is_running) {
            continue;
        }

        for file in fs::read_dir(folder.path())? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            // With a later checkpoint's marker, a sink would skip the output of the restored job.
            let is_later = name.strip_prefix("sent-").is_some_and(|sent| sent.parse().is_ok_and(|sent: u64| sent > version));
            let is_passing = is_piece(&name) || name.starts_with("intent-") || name.ends_with(".new") || name.ends_with(".tmp");
            let is_marker = markers.iter().any(|(path, _)| *path == file.path());
            if is_plain(&name) && !is_later && !is_passing && !is_marker && !file.path().is_dir() {
                files.push(Path::new(&folder.file_name()).join(name));
            }
        }
    }

    Ok(files)
}
