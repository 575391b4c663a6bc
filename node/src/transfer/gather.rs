//! Worker 0's view of all volumes: a directory in the layout of `run --workers`, in which it prepares the start.
//!
//! ```text
//! .transfer/gathered/FOLDER/worker-0/checkpoints    a link to its own folder
//!                           worker-1/checkpoints    a copy of the manifests and notes; the tables only if they are needed
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::files::{Digest, Stamp};
use tiderace_engine::runtime::restore::{RewriteStep, StoredCheckpoint, worker_volume};
use tiderace_engine::runtime::savepoint::{Outline, VolumePart, is_of_tables, newest_on_volume};
use tiderace_protocol::Checkpoint;
use tiderace_runner::order;
use tiderace_storage::create_directory;

use super::files::{self, FileSet, START_FOLDER, failed};
use super::pins::PinRecord;
use super::savepoints::SavepointSource;
use super::start::Delivery;
use super::wait::{Fault, Watcher};
use super::{Transfer, lock, routes};
use crate::volume::folders;

pub(super) const GATHERED_FOLDER: &str = "gathered";
pub(super) const SAVEPOINT_FOLDER: &str = "savepoint";
const UNDO_FOLDER: &str = "undo";
const CORE_PREFIX: &str = "core-";
const TABLE_PREFIX: &str = "table-";

/// Which files of its checkpoint folder a worker is asked for.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Selection {
    /// Enough to find the newest checkpoint, and to plan for it.
    Summary,
    /// The files of its sinks, if it is a donor.
    Outboxes,
    /// The same, and the tables of its cores.
    Tables(Checkpoint),
    /// What it has for a worker in a step of a rewrite.
    Rewritten(RewriteStep, usize),
}

/// By path.
type Stamps = BTreeMap<String, Stamp>;

pub(super) fn volume_lost(worker: usize, what: &str) -> Diagnostic {
    let message = format!("the volume of worker {worker} is missing, empty or outdated: it lacks its part of {what}");
    Diagnostic::new(Code::StateLost, message)
        .hint("nothing was changed; attach the original volume again, or restore the job from a snapshot")
}

/// What worker 0 can do while it decides on a start.
#[derive(Debug)]
pub(crate) struct Lead<'a> {
    transfer: &'a Transfer,
    /// The directory with the checkpoint folders, or a bucket's working directory.
    base: &'a Path,
    is_bucket: bool,
    /// The folder and the number of workers of the previous start.
    started: Option<(String, usize)>,
    /// By folder.
    gathered: Mutex<BTreeMap<String, Arc<Volumes>>>,
    /// The savepoint that it restores.
    savepoint: Arc<Mutex<Option<SavepointSource>>>,
}

/// One checkpoint folder of all volumes.
#[derive(Debug)]
struct Volumes {
    folder: String,
    directory: PathBuf,
    /// For each worker of the new start: what it has offered, and its files before the start was prepared.
    before: Vec<(Delivery, Stamps)>,
    /// The workers whose tables are here.
    fetched: Mutex<BTreeSet<usize>>,
}

/// One checkpoint folder of all volumes, as a local directory.
#[derive(Debug)]
struct Gathered<'a> {
    transfer: &'a Transfer,
    volumes: Arc<Volumes>,
    is_bucket: bool,
    savepoint: Arc<Mutex<Option<SavepointSource>>>,
}

impl<'a> Lead<'a> {
    pub(super) fn of_volumes(transfer: &'a Transfer, base: &'a Path, started: Option<(String, usize)>) -> Self {
        Self { transfer, base, is_bucket: false, started, gathered: Mutex::default(), savepoint: Arc::default() }
    }

    pub(super) fn savepoint_source(&self) -> Option<SavepointSource> {
        lock(&self.savepoint).clone()
    }

    pub(super) fn of_bucket(transfer: &'a Transfer, root: &'a Path) -> Self {
        Self { is_bucket: true, ..Self::of_volumes(transfer, root, None) }
    }

    /// The working directory of a bucket, once it is downloaded for a start.
    fn downloaded(&self) -> Result<Gathered<'a>> {
        let before = |worker| Ok((Delivery::default(), stamps(&worker_volume(self.base, worker))?));
        let before = (0..self.transfer.workers).map(before).collect::<Result<_>>()?;
        Ok(self.remember(Volumes { folder: String::new(), directory: self.base.to_owned(), before, fetched: Mutex::default() }))
    }

    fn remember(&self, volumes: Volumes) -> Gathered<'a> {
        let volumes = Arc::new(volumes);
        lock(&self.gathered).insert(volumes.folder.clone(), volumes.clone());
        Gathered { transfer: self.transfer, volumes, is_bucket: self.is_bucket, savepoint: self.savepoint.clone() }
    }

    /// Moves what was written for the other workers in `folder` to `target_of` each, and removes copies that are no longer needed.
    pub(super) fn into_deliveries(self, folder: &str, target_of: &dyn Fn(usize) -> PathBuf) -> Result<Vec<Delivery>> {
        files::remove(&self.transfer.scratch.join(SAVEPOINT_FOLDER))?;
        let mut gathered = std::mem::take(&mut *lock(&self.gathered));
        let chosen = gathered.remove(if self.is_bucket { "" } else { folder });
        for unused in gathered.values() {
            files::remove(&unused.directory)?;
        }

        let Some(volumes) = chosen else { return Ok(Vec::new()) };
        let mut deliveries = vec![Delivery::default()];
        for (worker, (delivery, before)) in volumes.before.iter().enumerate().skip(1) {
            let volume = worker_volume(&volumes.directory, worker);
            let target = target_of(worker);
            let after = stamps(&volume)?;
            let mut written = prepared_files(&volume)?;
            written.retain(|path, _| before.get(path) != after.get(path));
            files::link(&volume, &written, &target)?;
            deliveries.push(Delivery { files: files::list_all(&target)?, ..delivery.clone() });
            files::remove(&if self.is_bucket { volume.join(START_FOLDER) } else { volume })?;
        }

        // The run still reads the undo logs of workers that go.
        for worker in lock(&volumes.fetched).range(self.transfer.workers..) {
            let volume = worker_volume(&volumes.directory, *worker);
            let cores = files::names(&volume)?.into_iter().filter(|name| name.starts_with(CORE_PREFIX));
            for core in cores.map(|name| volume.join(name)) {
                files::remove(&core)?;
            }
        }

        Ok(deliveries)
    }
}

impl order::Volumes for Lead<'_> {
    fn folders(&self) -> Result<Vec<(i64, String)>> {
        let transfer = self.transfer;
        let ask = |worker: usize, watcher: Watcher<'_>| {
            let mut client = transfer.start_client(worker)?;
            watcher.retry(&offer_of(worker), || client.get::<Vec<(i64, String)>>(routes::VOLUMES))
        };
        let mut found = folders_in(self.base)?;
        found.extend(transfer.watched(|watcher| watcher.for_each(1..transfer.workers, ask))?.into_iter().flatten());
        found.sort_unstable();

        let mut seen = BTreeSet::new();
        Ok(found.into_iter().rev().filter(|(_, name)| seen.insert(name.clone())).collect())
    }

    /// Copies the manifests and notes in a folder from all workers, and from the donors that have a part in it.
    fn gather(&self, folder: &str) -> Result<Box<dyn order::Gathered + '_>> {
        if self.is_bucket {
            return Ok(Box::new(self.downloaded()?));
        }

        let transfer = self.transfer;
        let own = files::below(self.base, folder)?;
        let directory = files::below(&transfer.scratch.join(GATHERED_FOLDER), folder)?;
        files::remove(&directory)?;

        let link = worker_volume(&directory, 0);
        let linked = create_directory(&own).and_then(|()| link.parent().map_or(Ok(()), fs::create_dir_all));
        linked.and_then(|()| std::os::unix::fs::symlink(std::path::absolute(&own)?, &link)).map_err(|e| failed(&link, &e))?;

        // The workers of a start that never committed may have left undo logs.
        let started = self.started.as_ref().filter(|(started, _)| started == folder && own.join(START_FOLDER).exists());
        let mut wanted = transfer.workers.max(started.map_or(0, |(_, workers)| *workers));
        let mut found = vec![newest_on_volume(&own)?];
        loop {
            let summary = |worker: usize, watcher: Watcher<'_>| {
                let volume = worker_volume(&directory, worker);
                transfer.fetch(worker, folder, &Selection::Summary, &volume, watcher)?;
                newest_on_volume(&volume)
            };

            let missing = found.len()..wanted.min(transfer.peers.count());
            found.extend(transfer.watched(|watcher| watcher.for_each(missing, summary))?);
            wanted = newest(&found).map_or(0, |newest| newest.parts.len());
            if wanted.min(transfer.peers.count()) <= found.len() {
                break;
            }
        }

        let mut before = Vec::new();
        for (worker, offered) in found.iter().enumerate() {
            let volume = worker_volume(&directory, worker);
            let is_stale = offered.is_some() && worker >= wanted;
            if is_stale {
                files::remove(&volume)?;
            }
            if worker < transfer.workers {
                let offered = offered.as_ref().map(|offered| (offered.run, offered.version));
                before.push((Delivery { offered, is_stale, files: FileSet::default() }, stamps(&volume)?));
            }
        }

        Ok(Box::new(self.remember(Volumes { folder: folder.to_owned(), directory, before, fetched: Mutex::new([0].into()) })))
    }

    fn wait_for(&self, what: &str, poll: &mut dyn FnMut() -> Result<bool>) -> Result<()> {
        self.transfer.watched(|watcher| watcher.retry(what, || poll()?.then_some(()).ok_or_else(|| Fault::Wait(String::new()))))
    }

    fn savepoint(&self, uri: &str) -> Result<PathBuf> {
        let transfer = self.transfer;
        let folder = self.transfer.scratch.join(SAVEPOINT_FOLDER);
        files::remove(&folder)?;
        create_directory(&folder).map_err(|error| failed(&folder, &error))?;

        let source = transfer.find_savepoint(uri)?;
        let files =
            transfer.watched(|watcher| transfer.fetch_savepoint(&source, &folder, &|path| !is_of_tables(path), watcher))?;
        if let SavepointSource::Pin(_, record) = &source {
            let mut outline = Outline::new(&record.job, record.version, record.time_us);
            outline.files = files.lengths();
            outline.seal(&folder, &|_| {})?;
        }
        *lock(&self.savepoint) = Some(source);
        Ok(folder)
    }

    fn fetch_savepoint_tables(&self) -> Result<()> {
        let transfer = self.transfer;
        let Some(source) = self.savepoint_source() else { return Ok(()) };
        let folder = transfer.scratch.join(SAVEPOINT_FOLDER);
        transfer.watched(|watcher| transfer.fetch_savepoint(&source, &folder, &is_of_tables, watcher)).map(drop)
    }
}

impl order::Gathered for Gathered<'_> {
    fn directory(&self) -> &Path {
        &self.volumes.directory
    }

    fn check_whole(&self) -> Result<()> {
        self.whole().map(drop)
    }

    fn fetch_state(&self) -> Result<()> {
        self.whole()?
            .map_or(Ok(()), |stored| self.fetch_from(&stored, &|_| true, &Selection::Tables(stored.checkpoint().clone())))
    }

    /// A worker that goes may leave its state in the bucket, and no pod.
    fn exporters(&self) -> Option<(usize, usize)> {
        if !self.is_bucket {
            return Some((0, usize::MAX));
        }
        // Worker 0 offers only a folder that it has as one of several workers, both before and after.
        let stored = StoredCheckpoint::open(&self.volumes.directory).ok().flatten();
        let is_offered = self.transfer.workers > 1 && stored.is_some_and(|stored| stored.shape().workers > 1);
        Some((usize::from(!is_offered), self.transfer.pods() - 1))
    }

    fn fetch_outboxes(&self) -> Result<()> {
        self.whole()?
            .map_or(Ok(()), |stored| self.fetch_from(&stored, &|worker| worker >= self.transfer.workers, &Selection::Outboxes))
    }

    fn pin(&self, name: &str) -> Result<bool> {
        let transfer = self.transfer;
        let Some(stored) = self.whole()? else { return Ok(false) };

        // The host of worker 0 may have only its own part.
        let is_whole = |record: &PinRecord| record.is_hosted || transfer.hosted_by.is_none();
        if transfer.pins.record(name)?.is_some_and(|record| record.is_of(stored.checkpoint()) && is_whole(&record)) {
            return Ok(true);
        }

        // The volumes of donors will be deleted, and the copy of an absent worker too. So this volume keeps their parts.
        let absent = transfer.absent();
        let end = if self.is_bucket { 1 } else { transfer.workers.min(stored.volumes().len()) };
        let holders =
            Vec::from_iter((1..end).filter(|worker| !absent.contains_key(worker) && transfer.hosted_by != Some(*worker)));
        self.fetch_from(&stored, &|worker| !holders.contains(&worker), &Selection::Tables(stored.checkpoint().clone()))?;

        let restored = lock(&self.savepoint).clone();
        let restored_pin = if let Some(SavepointSource::Pin(name, _)) = &restored { Some(name.as_str()) } else { None };
        transfer
            .watched(|watcher| transfer.pin_at_start(name, restored_pin, &stored, &self.volumes.folder, &holders, watcher))?;
        Ok(true)
    }
}

impl Gathered<'_> {
    fn whole(&self) -> Result<Option<StoredCheckpoint>> {
        let Some(stored) = StoredCheckpoint::open(&self.volumes.directory)? else { return Ok(None) };
        for (worker, volume) in stored.volumes().iter().enumerate() {
            if VolumePart::new(volume, stored.checkpoint(), worker).map(|part| part.is_present()).transpose()? != Some(true) {
                return Err(volume_lost(worker, &format!("checkpoint {}", stored.version())));
            }
        }
        Ok(Some(stored))
    }

    /// Copies files of the other workers that `is_wanted` accepts, and what else only donors have.
    fn fetch_from(
        &self,
        stored: &StoredCheckpoint,
        is_wanted: &(dyn Fn(usize) -> bool + Sync),
        selection: &Selection,
    ) -> Result<()> {
        if self.is_bucket {
            return Ok(());
        }

        let transfer = self.transfer;
        let volumes = &*self.volumes;
        let fetch = |worker: usize, watcher: Watcher<'_>| {
            if is_wanted(worker) && !lock(&volumes.fetched).contains(&worker) {
                transfer.fetch(worker, &volumes.folder, selection, &stored.volumes()[worker], watcher)?;
                // Pins have no copies.
                if worker >= transfer.workers && !transfer.absent().contains_key(&worker) {
                    transfer.take_over_pins(worker, watcher)?;
                }
                lock(&volumes.fetched).extend(matches!(selection, Selection::Tables(_)).then_some(worker));
            }
            Ok(())
        };
        transfer.watched(|watcher| watcher.for_each(1..stored.volumes().len(), fetch)).map(drop)
    }
}

impl Transfer {
    /// Copies files from a worker's checkpoint folder.
    pub(super) fn fetch(
        &self,
        worker: usize,
        folder: &str,
        selection: &Selection,
        to: &Path,
        watcher: Watcher<'_>,
    ) -> Result<()> {
        let mut client = self.start_client(worker)?;
        let root = routes::volume(folder);
        let listing: FileSet = watcher.retry(&offer_of(worker), || client.post(&root, selection))?;
        if matches!(selection, Selection::Tables(_)) {
            tracing::info!(worker, bytes = listing.bytes(), "fetching state");
        }
        client.download(&root, &listing, to, &format!("the state of worker {worker}"), watcher)
    }

    /// The other side of [`Self::fetch`]. Worker 0 stands in for a donor, so it also gets the files of its sinks.
    pub(super) fn select(&self, folder: &str, selection: &Selection) -> Result<FileSet, Fault> {
        let volume = self.offered(folder)?;
        let is_donor = self.ordinal >= self.workers;
        if let Selection::Rewritten(step, worker) = selection {
            return self.rewritten(&volume, *step, *worker);
        }
        if matches!(selection, Selection::Summary) {
            return Ok(files::list(&volume, &|name| is_donor && name == UNDO_FOLDER)?);
        }

        let mut listing = files::list(&volume, &|name| is_donor && name.starts_with(TABLE_PREFIX))?;
        listing.retain(|path, _| path.contains('/'));
        let Selection::Tables(checkpoint) = selection else { return Ok(listing) };

        let tables = VolumePart::new(&volume, checkpoint, self.ordinal).map(|part| part.table_files()).transpose()?;
        for path in tables.unwrap_or_default() {
            let found = fs::metadata(volume.join(&path)).map_err(|error| failed(&volume.join(&path), &error))?;
            listing.insert(path, Digest::of_length(found.len()));
        }

        Ok(listing)
    }
}

fn offer_of(worker: usize) -> String {
    format!("worker {worker} to offer its checkpoints")
}

/// The checkpoint folders in `base` that have a manifest, each with its rank.
pub(super) fn folders_in(base: &Path) -> Result<Vec<(i64, String)>> {
    // A directory that can't be listed must not pass for an empty one.
    files::names(base)?;
    Ok(folders::all(base).into_iter().map(|folder| (folder.rank, folder.name)).collect())
}

/// The checkpoint that the job resumes from, given the newest of each volume. A volume that worker 0's checkpoint doesn't name may
/// be left from an earlier job, whose runs were counted separately.
fn newest(found: &[Option<Checkpoint>]) -> Option<&Checkpoint> {
    let own = found.first().and_then(Option::as_ref);
    let counts = |worker: usize, other: &Checkpoint| {
        own.is_none_or(|own| worker < own.parts.len() || other.job == own.job || other.time_us > own.time_us)
    };
    let counted = found.iter().enumerate().filter_map(|(worker, other)| other.as_ref().filter(|other| counts(worker, other)));
    counted.max_by_key(|checkpoint| (checkpoint.run, checkpoint.version))
}

/// All files that preparing a start may write.
fn prepared_files(volume: &Path) -> Result<FileSet> {
    files::list(volume, &|name| !name.starts_with(CORE_PREFIX))
}

/// Of the [`prepared_files`].
fn stamps(volume: &Path) -> Result<Stamps> {
    let stamp = |path: &String| {
        let found = fs::metadata(volume.join(path)).map_err(|error| failed(&volume.join(path), &error))?;
        Ok((path.clone(), Stamp::of(&found)))
    };
    prepared_files(volume)?.paths().map(stamp).collect()
}

#[cfg(test)]
mod tests {
    use tiderace_protocol::Part;

    use super::*;

    #[test]
    fn an_old_volume_of_another_job_never_wins() {
        let of = |job: &str, run: u64, time_us: i64, workers: usize| {
            let job = job.to_owned();
            let definition = String::new();
            let parts = vec![Part::default(); workers];
            Some(Checkpoint { job, definition, run, version: 5, time_us, finished: false, owners: Vec::new(), parts })
        };

        let own = of("a", 2, 100, 1);
        for (other, wins) in [
            // Left from an earlier job, and from an earlier size of this one.
            (of("b", 9, 50, 2), false),
            (of("a", 1, 50, 2), false),
            // A rescale or a rewind whose first manifest has reached only that volume; or worker 0's volume was set back.
            (of("a", 3, 100, 2), true),
            (of("b", 3, 150, 2), true),
        ] {
            assert_eq!(newest(&[own.clone(), other.clone()]), if wins { other.as_ref() } else { own.as_ref() });
            assert_eq!(newest(&[None, other.clone()]), other.as_ref(), "an emptied volume 0 must not hide the others");
        }
    }
}
