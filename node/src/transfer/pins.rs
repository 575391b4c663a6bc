//! Pins: checkpoints that the workers keep on their volumes, as hard links where possible.
//!
//! ```text
//! .pins/NAME/pin.json    which checkpoint it is, and who else holds a part
//!            files/      this volume's part, under the paths that it has in a savepoint
//!       .NAME/           the same, while it is being made
//! ```
//! Worker 0 finishes its part last, so a pin that it has is whole. If it is absent, its host keeps that part until it
//! is back.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tiderace_crds::admin::snapshots::is_valid_name;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::runtime::restore::{StoredCheckpoint, worker_volume};
use tiderace_engine::runtime::savepoint::{Outline, VolumePart, Wanted, newest_on_volume};
use tiderace_protocol::Checkpoint;
use tiderace_storage::sync_directory;

use super::files::{self, FileSet, failed};
use super::wait::{Fault, Watcher};
use super::{Transfer, lock, routes};
use crate::host::now_ms;

/// How many pins of starts are kept: enough for a change and two attempts to correct it.
const START_PINS_MAX: usize = 3;
const RECORD_FILE: &str = "pin.json";
const FILES_FOLDER: &str = "files";

/// The content of [`RECORD_FILE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PinRecord {
    pub job: String,
    pub run: u64,
    pub version: u64,
    pub time_us: i64,
    pub workers: usize,
    pub max_parallelism: u32,
    /// The other workers whose parts are on their own volumes.
    pub holders: Vec<usize>,
    /// This volume has the record and the files of worker 0, which was absent.
    #[serde(default)]
    pub is_hosted: bool,
    /// A start may pin a checkpoint whose output only its run will publish.
    pub is_published: bool,
    pub is_of_start: bool,
    pub created_ms: i64,
}

impl PinRecord {
    pub fn new(checkpoint: &Checkpoint, holders: &[usize]) -> Self {
        Self {
            job: checkpoint.job.clone(),
            run: checkpoint.run,
            version: checkpoint.version,
            time_us: checkpoint.time_us,
            workers: checkpoint.parts.len(),
            max_parallelism: checkpoint.owners.len() as u32,
            holders: holders.to_vec(),
            is_hosted: false,
            is_published: true,
            is_of_start: false,
            created_ms: now_ms(),
        }
    }

    pub fn is_of(&self, checkpoint: &Checkpoint) -> bool {
        (&self.job, self.run, self.version) == (&checkpoint.job, checkpoint.run, checkpoint.version)
    }

    /// The other worker that has a file of the pin, if any.
    pub fn holder_of(&self, path: &str) -> Option<usize> {
        self.holders.iter().copied().find(|worker| Path::new(path).starts_with(worker_volume(Path::new(""), *worker)))
    }
}

/// Asks a worker to pin its part of a checkpoint.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PinRequest {
    pub checkpoint: Checkpoint,
    /// Set by a start, before the job runs. Otherwise the job's own folder is meant, and the worker waits for its sinks.
    pub folder: Option<String>,
}

/// The pins on this volume.
#[derive(Clone, Debug)]
pub(super) struct Pins {
    directory: PathBuf,
    /// Held while a pin changes: a request that has timed out may still be at work when it is repeated.
    changing: Arc<Mutex<()>>,
}

pub(super) fn check_name(name: &str) -> Result<()> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Diagnostic::new(Code::BadRequest, format!("invalid name {:?}", &name[..name.floor_char_boundary(300)]))
        .hint("use letters, digits, '-', '_' and '.'"))
}

pub(super) fn no_such_pin(name: &str) -> Diagnostic {
    Diagnostic::new(Code::SavepointFailed, format!("worker 0 has no pin named '{name}'")).hint(format!(
        "a pin is removed with its snapshot or its volume, or after {START_PINS_MAX} later changes; use a snapshot"
    ))
}

pub(super) fn unpublished(name: &str) -> Diagnostic {
    Diagnostic::new(Code::SavepointFailed, format!("the checkpoint of pin '{name}' has output that its job has not published"))
        .hint("start the revision that wrote it, which publishes the output; then take a snapshot")
}

impl Pins {
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, changing: Arc::default() }
    }

    fn folder(&self, name: &str) -> Result<PathBuf> {
        check_name(name).map(|()| self.directory.join(name))
    }

    fn draft(&self, name: &str) -> Result<PathBuf> {
        check_name(name).map(|()| self.directory.join(format!(".{name}")))
    }

    pub fn files(&self, name: &str) -> Result<PathBuf> {
        Ok(self.folder(name)?.join(FILES_FOLDER))
    }

    /// `None` if the pin is missing or unfinished.
    pub fn record(&self, name: &str) -> Result<Option<PinRecord>> {
        files::read_json(&self.folder(name)?.join(RECORD_FILE))
    }

    /// The record of a pin that can be restored.
    pub fn published(&self, name: &str) -> Result<PinRecord> {
        Some(self.record(name)?.ok_or_else(|| no_such_pin(name))?)
            .filter(|record| record.is_published)
            .ok_or_else(|| unpublished(name))
    }

    /// The finished pins.
    pub fn names(&self) -> Result<Vec<String>> {
        Ok(self.records()?.into_iter().map(|(name, _)| name).collect())
    }

    /// The finished pins, the newest first. An unreadable one must not keep the job from starting.
    pub fn records(&self) -> Result<Vec<(String, PinRecord)>> {
        let with_record = |name: String| self.record(&name).ok()?.map(|record| (name, record));
        let mut all: Vec<_> = files::names(&self.directory)?.into_iter().filter_map(with_record).collect();
        all.sort_by_key(|(_, record)| std::cmp::Reverse(record.created_ms));
        Ok(all)
    }

    /// Begins a pin with the state of `parts`, each under its path in a savepoint. Does nothing if that is done already.
    pub fn begin(&self, name: &str, checkpoint: &Checkpoint, parts: &[(PathBuf, VolumePart<'_>)]) -> Result<()> {
        let _changing = lock(&self.changing);
        let draft = self.draft(name)?;
        if files::read_json::<PinRecord>(&draft.join(RECORD_FILE))?.is_some_and(|record| record.is_of(checkpoint)) {
            return Ok(());
        }

        remove(&draft)?;
        for (path, part) in parts {
            part.keep_state_in(&draft.join(FILES_FOLDER).join(path))?;
        }
        files::sync(&draft, &files::list_all(&draft)?)?;
        files::write_json(&draft, RECORD_FILE, &PinRecord::new(checkpoint, &[]))
    }

    /// Finishes what [`Self::begin`] has begun, and replaces a pin of that name. It is durable when this returns.
    pub fn finish(&self, name: &str, record: &PinRecord, parts: &[(PathBuf, VolumePart<'_>)], is_running: bool) -> Result<()> {
        let _changing = lock(&self.changing);
        let draft = self.draft(name)?;
        let folder = self.folder(name)?;
        let begun = files::read_json::<PinRecord>(&draft.join(RECORD_FILE))?;
        if begun.is_none_or(|begun| (begun.run, begun.version) != (record.run, record.version)) {
            return Err(Diagnostic::new(Code::SavepointFailed, format!("pin '{name}' was released while it was being made")));
        }

        for (path, part) in parts {
            part.keep_connectors_in(&draft.join(FILES_FOLDER).join(path), is_running)?;
        }
        files::sync(&draft, &files::list_all(&draft)?)?;

        // The oldest pins are removed first, so a clock that is behind must not make this one old.
        let after_ms = self.records()?.first().map_or(i64::MIN, |(_, newest)| newest.created_ms.saturating_add(1));
        files::write_json(&draft, RECORD_FILE, &PinRecord { created_ms: record.created_ms.max(after_ms), ..record.clone() })?;
        remove(&folder)?;
        fs::rename(&draft, &folder).and_then(|()| sync_directory(&self.directory)).map_err(|error| failed(&folder, &error))
    }

    /// Makes a pin of the files that `fetch` puts into a folder, and replaces one of that name.
    pub fn receive(&self, name: &str, record: &PinRecord, fetch: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        let _changing = lock(&self.changing);
        let draft = self.draft(name)?;
        let folder = self.folder(name)?;

        remove(&draft)?;
        fetch(&draft.join(FILES_FOLDER))?;
        files::sync(&draft, &files::list_all(&draft)?)?;
        files::write_json(&draft, RECORD_FILE, record)?;
        remove(&folder)?;
        fs::rename(&draft, &folder).and_then(|()| sync_directory(&self.directory)).map_err(|error| failed(&folder, &error))
    }

    pub fn release(&self, name: &str) -> Result<()> {
        let _changing = lock(&self.changing);
        remove(&self.draft(name)?).and_then(|()| remove(&self.folder(name)?))
    }

    /// Removes all other pins, and all unfinished ones.
    pub fn keep_only(&self, kept: &[String]) -> Result<()> {
        let _changing = lock(&self.changing);
        let others = files::names(&self.directory)?.into_iter().filter(|name| !kept.contains(name));
        others.map(|name| self.directory.join(name)).try_for_each(|pin| remove(&pin))
    }

    /// Marks pins as published if `volume` has a checkpoint of a later run of their job, as a run first publishes what is left.
    pub fn note_published(&self, volume: &Path) -> Result<()> {
        let _changing = lock(&self.changing);
        for (name, record) in self.records()?.into_iter().filter(|(_, record)| !record.is_published) {
            if newest_on_volume(volume)?.is_some_and(|newest| newest.job == record.job && newest.run > record.run) {
                files::write_json(&self.folder(&name)?, RECORD_FILE, &PinRecord { is_published: true, ..record })?;
            }
        }
        Ok(())
    }
}

/// The record goes first, so that the rest of a pin is never taken for the whole.
fn remove(pin: &Path) -> Result<()> {
    files::remove(&pin.join(RECORD_FILE)).and_then(|()| files::remove(pin))
}

/// The parts of a checkpoint in a local directory, except those of `holders`, with their paths in it.
pub(super) fn local_parts<'a>(stored: &'a StoredCheckpoint, holders: &[usize]) -> Vec<(PathBuf, VolumePart<'a>)> {
    let volumes = stored.volumes().iter().enumerate().filter(|(worker, _)| !holders.contains(worker));
    let parts = volumes.filter_map(|(worker, volume)| {
        Some((volume.strip_prefix(stored.directory()).ok()?.to_owned(), VolumePart::new(volume, stored.checkpoint(), worker)?))
    });
    parts.collect()
}

impl Transfer {
    /// Pins a gathered checkpoint. `holders` keep their own parts, which are in their folder of that name. The pin that the start
    /// has `restored` stays, as the workers have yet to read it.
    pub(super) fn pin_at_start(
        &self,
        name: &str,
        restored: Option<&str>,
        stored: &StoredCheckpoint,
        folder: &str,
        holders: &[usize],
        watcher: Watcher<'_>,
    ) -> Result<()> {
        let checkpoint = stored.checkpoint();
        let parts = local_parts(stored, holders);
        let mut of_starts = 0;
        let is_kept = |(other, record): &(String, PinRecord)| {
            of_starts += usize::from(record.is_of_start);
            !record.is_of_start || of_starts < START_PINS_MAX || restored == Some(other)
        };

        let others = self.pins.records()?.into_iter().filter(|(other, _)| other != name);
        let kept: Vec<String> = others.filter(is_kept).map(|(name, _)| name).collect();
        self.pins.keep_only(&kept)?;
        self.pins.begin(name, checkpoint, &parts)?;

        let request = PinRequest { checkpoint: checkpoint.clone(), folder: Some(folder.to_owned()) };
        watcher.for_each(0..holders.len(), |at, watcher| self.ask_to_pin(holders[at], name, &request, watcher))?;

        let is_published = local_parts(stored, &[]).iter().all(|(_, part)| part.is_published());
        self.pins.finish(
            name,
            &PinRecord {
                is_published,
                is_of_start: true,
                is_hosted: self.hosted_by.is_some(),
                ..PinRecord::new(checkpoint, holders)
            },
            &parts,
            false,
        )
    }

    pub(super) fn ask_to_pin(&self, worker: usize, name: &str, request: &PinRequest, watcher: Watcher<'_>) -> Result<()> {
        let mut client = self.peers.client(worker)?;
        let what = format!("worker {worker} to pin checkpoint {}", request.checkpoint.version);
        watcher.retry(&what, || client.post(&routes::pin(name), request))
    }

    /// The other side of [`Self::ask_to_pin`].
    pub(super) fn pin_own_part(&self, name: &str, PinRequest { checkpoint, folder }: &PinRequest) -> Result<(), Fault> {
        if self.pins.record(name)?.is_some_and(|record| record.is_of(checkpoint)) {
            return Ok(());
        }
        let volume = folder.as_ref().map_or_else(|| self.volume(), |folder| self.offered(folder))?;
        let parts = self.own_part(&volume, checkpoint)?;
        self.pins.begin(name, checkpoint, &parts)?;
        let is_running = folder.is_none() && self.check_published(&parts[0].1)?;
        Ok(self.pins.finish(name, &PinRecord::new(checkpoint, &[]), &parts, is_running)?)
    }

    pub(super) fn own_part<'a>(&self, volume: &'a Path, checkpoint: &'a Checkpoint) -> Result<[(PathBuf, VolumePart<'a>); 1]> {
        let part = VolumePart::new(volume, checkpoint, self.ordinal).ok_or_else(|| {
            Diagnostic::new(Code::BadRequest, format!("checkpoint {} has no worker {}", checkpoint.version, self.ordinal))
        })?;
        Ok([(worker_volume(Path::new(""), self.ordinal), part)])
    }

    /// Succeeds once this worker has published its part, and returns whether the job still runs.
    pub(super) fn check_published(&self, part: &VolumePart<'_>) -> Result<bool, Fault> {
        match self.host.has_ended() {
            false if part.has_marker() => Ok(true),
            false => Err(Fault::Wait("its sinks have not published it, or still correct keys after a failure".to_owned())),
            true if part.is_published() => Ok(false),
            true => Err(Diagnostic::new(Code::SavepointFailed, "the job has ended before its last output was published")
                .hint("resume the job, which publishes it; then take the snapshot")
                .into()),
        }
    }

    /// The files of this volume's part.
    pub(super) fn pinned_files(&self, name: &str) -> Result<FileSet> {
        let lacks = || {
            Diagnostic::new(Code::SavepointFailed, format!("the volume lacks its part of pin '{name}'"))
                .hint("the volume was replaced or the pin released; use another snapshot")
        };
        self.pins.record(name)?.ok_or_else(lacks)?;
        files::list_all(&self.pins.files(name)?)
    }

    /// The files that a worker holds for a pin.
    fn held_files(&self, name: &str, record: &PinRecord, worker: usize, watcher: Watcher<'_>) -> Result<FileSet> {
        if worker >= self.peers.count() {
            let message = format!("a part of pin '{name}' was on the volume of worker {worker}, which the job no longer has");
            return Err(Diagnostic::new(Code::SavepointFailed, message).hint("use another snapshot"));
        }

        let mut listing: FileSet = match (worker != self.ordinal).then(|| self.peers.client(worker)).transpose()? {
            Some(mut client) => watcher.retry(&part_of(worker), || client.get(&routes::pin(name)))?,
            None => self.pinned_files(name)?,
        };

        // Worker 0 may have more, from a takeover that was interrupted.
        listing.retain(|path, _| record.holder_of(path).unwrap_or(0) == worker);
        Ok(listing)
    }

    /// The savepoint that the parts of a pin make up.
    pub(super) fn outline(&self, name: &str, record: &PinRecord, watcher: Watcher<'_>) -> Result<Outline> {
        let mut outline = Outline::new(&record.job, record.version, record.time_us);
        for worker in [&0].into_iter().chain(&record.holders) {
            outline.files.extend(self.held_files(name, record, *worker, watcher)?.lengths());
        }
        Ok(outline)
    }

    /// Copies the files of a pin that `is_wanted` accepts to `folder`, and returns them.
    pub(super) fn fetch_pin(
        &self,
        name: &str,
        record: &PinRecord,
        folder: &Path,
        is_wanted: Wanted<'_>,
        watcher: Watcher<'_>,
    ) -> Result<FileSet> {
        let mut fetched = FileSet::default();
        for worker in [0].into_iter().chain(record.holders.iter().copied()) {
            let mut held = self.held_files(name, record, worker, watcher)?;
            held.retain(|path, _| is_wanted(path));
            if worker == self.ordinal {
                files::link(&self.pins.files(name)?, &held, folder)?;
            } else {
                self.peers.client(worker)?.download(&routes::pin(name), &held, folder, &part_of(worker), watcher)?;
            }

            fetched.merge(held);
        }

        Ok(fetched)
    }

    /// Moves the parts that a donor holds to worker 0, as its volume will be deleted.
    pub(super) fn take_over_pins(&self, donor: usize, watcher: Watcher<'_>) -> Result<()> {
        self.take_back_pins_from(donor, watcher)?;
        for (name, record) in self.pins.records()?.into_iter().filter(|(_, record)| record.holders.contains(&donor)) {
            let held = match self.held_files(&name, &record, donor, watcher) {
                Err(error) if error.code == Code::SavepointFailed => {
                    tracing::warn!(pin = name, "the pin is incomplete: {}", error.message);
                    continue;
                }
                held => held?,
            };

            let own = self.pins.files(&name)?;
            self.peers.client(donor)?.download(&routes::pin(&name), &held, &own, &part_of(donor), watcher)?;
            files::sync(&own, &held)?;

            // Other donors are taken over at the same time.
            let _changing = lock(&self.pins.changing);
            if let Some(mut record) = self.pins.record(&name)? {
                record.holders.retain(|holder| *holder != donor);
                files::write_json(&self.pins.folder(&name)?, RECORD_FILE, &record)?;
            }
        }

        Ok(())
    }
}

pub(super) fn part_of(worker: usize) -> String {
    format!("the pinned files of worker {worker}")
}
