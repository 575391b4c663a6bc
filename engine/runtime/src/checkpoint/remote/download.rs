//! Makes a local folder equal to the checkpoints in a bucket.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;

use super::bucket::Bucket;
use super::log::{Entry, Log, VolumeRecord, in_use};
use super::mirror::{is_of_tables, is_piece};
use crate::checkpoint::files::{Digest, Failure, FetchError, FileError, FileSet, Flaw, Progress, Receive, Source, fetch, walk};
use crate::checkpoint::stored::StoredCheckpoint;
use crate::checkpoint::{damaged, unusable};
use crate::error::{Diagnostic, Result};

/// How often a download catches up with a job that keeps replacing its files.
const ATTEMPTS_MAX: usize = 10;

/// The number of each volume's newest record, by worker.
pub(super) type Sequences = BTreeMap<usize, u64>;

/// What the folder is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Resume,
    /// To prepare the start of so many pods, and to resume worker 0. The tables of workers that have another pod are left out.
    Prepare {
        pods: usize,
    },
    /// To resume one worker, whose volume another process may still be writing. The folder may then end up incomplete, and
    /// behind the volume's log.
    ResumeWorker(usize),
    /// Only the newest checkpoint is needed, without unpublished output. The job may be running.
    Read,
}

/// Files that are already there are kept if their checksums match; all else is removed.
pub(super) fn download(bucket: &Bucket<'_>, folder: &Path, purpose: Purpose) -> Result<Sequences> {
    let mut volumes = newest_records(bucket, purpose)?;
    for attempt in 1..=ATTEMPTS_MAX {
        let downloaded = sequences(&volumes);
        let missing = download_once(bucket, &volumes, folder, purpose)?;
        let is_usable = match purpose {
            Purpose::Resume | Purpose::Prepare { .. } | Purpose::ResumeWorker(_) => missing.is_none(),
            Purpose::Read => has_newest_checkpoint(folder),
        };
        if is_usable {
            return Ok(downloaded);
        }

        volumes = newest_records(bucket, purpose)?;
        if sequences(&volumes) == downloaded {
            return missing.map_or(Ok(downloaded), Err);
        }
        if attempt == ATTEMPTS_MAX && matches!(purpose, Purpose::ResumeWorker(_)) {
            return Ok(downloaded);
        }
    }

    Err(in_use(bucket.url()))
}

struct Volume<'a> {
    worker: usize,
    log: Log<'a>,
    sequence: u64,
    record: VolumeRecord,
}

fn newest_records<'a>(bucket: &Bucket<'a>, purpose: Purpose) -> Result<Vec<Volume<'a>>> {
    let volume = |worker| {
        let log = Log::of(bucket, worker);
        log.newest().map(|(sequence, record)| Volume { worker, log, sequence, record })
    };
    match purpose {
        Purpose::ResumeWorker(worker) => Ok(vec![volume(worker)?]),
        Purpose::Resume | Purpose::Prepare { .. } | Purpose::Read => {
            bucket.folders()?.iter().filter_map(|folder| Log::worker_of(folder)).map(volume).collect()
        }
    }
}

fn sequences(volumes: &[Volume<'_>]) -> Sequences {
    volumes.iter().map(|volume| (volume.worker, volume.sequence)).collect()
}

fn has_newest_checkpoint(folder: &Path) -> bool {
    let files = StoredCheckpoint::open(folder).ok().flatten().and_then(|stored| stored.files().ok());
    files.is_some_and(|files| files.iter().all(|file| folder.join(file).exists()))
}

/// Goes on after an object that is missing, and returns the error for one of them.
fn download_once(bucket: &Bucket<'_>, volumes: &[Volume<'_>], folder: &Path, purpose: Purpose) -> Result<Option<Diagnostic>> {
    let recorded = Recorded::of(volumes, purpose);
    let mut files = recorded.files();
    let kept = keep_matching(folder, &files).map_err(|FileError { path, error }| unusable(&path, &error))?;
    files.retain(|path, _| kept.get(path).is_none());

    let progress = Progress::new("downloaded", files.bytes(), bucket.say());
    let Err(FetchError { path, failure }) = fetch(&recorded, &files, folder, &progress) else { return Ok(None) };
    match failure {
        Failure::Flawed(Flaw::Missing) => Ok(Some(recorded.damaged(&path, "the object is missing"))),
        Failure::Flawed(flaw) => Err(recorded.damaged(&path, &flaw.to_string())),
        Failure::Failed(error) => Err(error),
        Failure::Unwritable(error) => Err(unusable(&folder.join(path), &error)),
        Failure::Cancelled => Err(Diagnostic::internal("the download of checkpoints was cancelled")),
    }
}

/// The files that the records of some volumes name, by path.
struct Recorded<'a>(BTreeMap<&'a str, (&'a Log<'a>, &'a Entry)>);

impl<'a> Recorded<'a> {
    fn of(volumes: &'a [Volume<'a>], purpose: Purpose) -> Self {
        let mut wanted = BTreeMap::new();
        for Volume { worker, log, record, .. } in volumes {
            let files = record.files.iter().filter(|(path, _)| match purpose {
                Purpose::Resume | Purpose::ResumeWorker(_) => true,
                Purpose::Prepare { pods } => !(1..pods).contains(worker) || !is_of_tables(path),
                Purpose::Read => !is_piece(path),
            });
            wanted.extend(files.map(|(path, entry)| (path.as_str(), (log, entry))));
        }
        Self(wanted)
    }

    fn files(&self) -> FileSet {
        self.0.iter().map(|(path, (_, entry))| ((*path).to_owned(), entry.digest())).collect()
    }

    /// Names the object that holds one of its files.
    fn damaged(&self, path: &str, because: &str) -> Diagnostic {
        let (log, entry) = self.0[path];
        damaged(Path::new(log.data.url()), entry.object().unwrap_or_default(), &format!("{because} (it holds {path})"))
    }
}

impl Source for Recorded<'_> {
    type Error = Diagnostic;

    fn read_file(&self, path: &str, bytes: u64, receive: Receive<'_, Diagnostic>) -> Result<(), Failure<Diagnostic>> {
        match self.0.get(path) {
            Some((_, Entry::Text(text))) => receive(Cow::Borrowed(text.as_bytes())),
            Some((log, Entry::Object { name, .. })) => log.data.read_file(name, bytes, receive),
            None => Err(Failure::Flawed(Flaw::Missing)),
        }
    }
}

/// Deletes all that is in `folder` except intact files of `wanted`, and returns those.
fn keep_matching(folder: &Path, wanted: &FileSet) -> Result<FileSet, FileError> {
    // A folder that is lost must not be created again as one that others can read.
    fs::metadata(folder).map_err(FileError::at(folder))?;

    let mut kept = FileSet::default();
    let has_wanted = |below: &str| wanted.paths().any(|path| path.strip_prefix(below).is_some_and(|rest| rest.starts_with('/')));
    walk(folder, "", &has_wanted, &mut |path, entry| {
        let kind = entry.file_type()?;
        let read = || File::open(entry.path()).and_then(|file| Digest::of_file(&file, &|_| Ok(()))).ok();
        match wanted.get(&path).filter(|expected| kind.is_file() && read() == Some(*expected)) {
            Some(digest) => kept.insert(path, digest),
            None if kind.is_dir() => fs::remove_dir_all(entry.path())?,
            None => fs::remove_file(entry.path())?,
        }
        Ok(())
    })?;
    Ok(kept)
}
