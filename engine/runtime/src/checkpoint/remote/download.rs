//! Makes a local folder equal to the checkpoints in a bucket.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::bucket::Bucket;
use super::files::{Progress, create, digest, in_parallel};
use super::log::{Entry, Log, VolumeRecord, in_use};
use super::mirror::{is_of_tables, is_piece};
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
        let missing = fetch(bucket, &volumes, folder, purpose)?;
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
fn fetch(bucket: &Bucket<'_>, volumes: &[Volume<'_>], folder: &Path, purpose: Purpose) -> Result<Option<Diagnostic>> {
    let mut wanted = BTreeMap::new();
    for Volume { worker, log, record, .. } in volumes {
        let files = record.files.iter().filter(|(path, _)| match purpose {
            Purpose::Resume | Purpose::ResumeWorker(_) => true,
            Purpose::Prepare { pods } => !(1..pods).contains(worker) || !is_of_tables(path),
            Purpose::Read => !is_piece(path),
        });
        wanted.extend(files.map(|(path, entry)| (path.as_str(), (log, entry))));
    }

    keep_matching(folder, "", &mut wanted).map_err(|error| unusable(folder, &error))?;
    let progress = Progress::new("downloaded", wanted.values().map(|(_, entry)| entry.digest().bytes).sum(), bucket.say());
    let wanted: Vec<_> = wanted.into_iter().collect();
    let missing = in_parallel(&wanted, |(path, (log, entry))| {
        let target = folder.join(path);
        let failed = |error: io::Error| unusable(&target, &error);
        let (name, expected) = match entry {
            Entry::Object { name, digest } => (name, digest),
            Entry::Text(text) => {
                return create(&target).and_then(|mut file| file.write_all(text.as_bytes())).map(|()| None).map_err(failed);
            }
        };

        let damaged = |because: &str| damaged(Path::new(log.data.url()), name, &format!("{because} (it holds {path})"));
        match log.data.download(name, expected.bytes, &target, &progress)? {
            Some(found) => found.difference(expected).map_or(Ok(None), |because| Err(damaged(&because))),
            None => fs::remove_file(&target).map(|()| Some(damaged("the object is missing"))).map_err(failed),
        }
    })?;
    Ok(missing.into_iter().flatten().next())
}

/// Takes the files that are there out of `wanted`, and deletes all others. Returns whether any were kept.
fn keep_matching(root: &Path, folder: &str, wanted: &mut BTreeMap<&str, (&Log<'_>, &Entry)>) -> io::Result<bool> {
    let mut has_kept = false;
    for found in fs::read_dir(root.join(folder))? {
        let found = found?;
        let path = format!("{folder}{}", found.file_name().to_string_lossy());
        let kind = found.file_type()?;
        let matches = |(_, entry): &(&Log<'_>, &Entry)| {
            File::open(found.path()).and_then(|file| digest(&file, &Progress::silent())).is_ok_and(|own| own == entry.digest())
        };
        if kind.is_dir() && keep_matching(root, &format!("{path}/"), wanted)? {
            has_kept = true;
        } else if kind.is_dir() {
            fs::remove_dir(found.path())?;
        } else if kind.is_file() && wanted.get(path.as_str()).is_some_and(matches) {
            wanted.remove(path.as_str());
            has_kept = true;
        } else {
            fs::remove_file(found.path())?;
        }
    }

    Ok(has_kept)
}
