//! Revisions: each version of a job's definition keeps its checkpoints in a folder of its own.
//!
//! A revision with a checkpoint is kept while a new one is tried, and for a while after that, so that a rollback resumes from it.
//! Its sinks have published the checkpoint's output, and other revisions' rows count as separate output, so each row that it
//! writes appears once.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::executor::block_on;
use rustix::fs::{FlockOperation, flock};
use tiderace_protocol::Checkpoint;
use tiderace_storage::{CheckpointStore as _, DirectoryStore};

use super::directory::{
    JOB_FILE, LOCK_FILE, Lock, failed, has_ended, is_published, manifest_name, newest, table_folder, unusable,
};
use super::identity::recorded_revision;
use super::manifest::{Form, Manifest, decode, encode, fingerprint};
use super::removal::{purge, retire};
use super::{CheckpointOptions, REVISIONS_KEPT};
use crate::connect::outbox::Outbox;
use crate::connect::{RunCheckpoints, SinkCapabilities, SinkRef};
use crate::control::at_node;
use crate::error::Result;
use crate::placement::Placement;

/// Marks a directory in which every folder with a [revision's name](is_revision) is one, whichever job it now holds.
pub(super) const MARKER_FILE: &str = ".revisions";
/// Far more than a job's ID and its checksum take.
const JOB_FILE_BYTES_MAX: u64 = 4096;

/// For errors about a directory of `tiderace serve`, which has no checkpoint of its own.
pub(super) fn hint_of_newest(directory: &Path) -> Option<String> {
    let entries = fs::read_dir(directory).ok()?.flatten().filter(|entry| is_revision(&entry.file_name().to_string_lossy()));
    let time_us = |folder: &Path| Some(newest(folder, &DirectoryStore::open(folder).ok()?).ok()??.time_us);
    let folders = entries.map(|entry| entry.path()).filter(|folder| !folder.is_symlink() && folder.join(JOB_FILE).is_file());
    let (_, folder) = folders.filter_map(|folder| Some((time_us(&folder)?, folder))).max()?;
    Some(format!("`tiderace serve` keeps its checkpoints in subfolders; take a savepoint of the newest, {}", folder.display()))
}

/// The folder's name for a job with this definition, number of cores and vnodes.
pub(super) fn revision(definition: &str, cores: usize, max_parallelism: u32) -> String {
    fingerprint(&format!("{definition}\n{cores} {max_parallelism}"))
}

/// Whether a folder's name was made by [`revision`].
pub(super) fn is_revision(name: &str) -> bool {
    name.len() == 16 && name.bytes().all(|b| b.is_ascii_hexdigit())
}

/// The folders of the job's other revisions.
#[derive(Debug)]
pub(super) struct Revisions {
    all: PathBuf,
    own: String,
    /// The worker whose volume this is.
    worker: usize,
}

/// A revision other than the running one.
struct Other {
    folder: PathBuf,
    /// The time of its newest checkpoint, µs; `None` if it has none.
    time_us: Option<i64>,
}

/// The jobs of other revisions, whose writes a sink's target may hold.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct OtherJobs {
    /// Their IDs, each with the time of its newest checkpoint, µs.
    pub(super) known: Vec<(String, Option<i64>)>,
    /// The folder of a revision whose ID cannot be read.
    pub(super) unknown: Option<PathBuf>,
}

impl Revisions {
    /// The other revisions beside a job's directory; none if the directory isn't a revision's.
    pub(super) fn beside(options: &CheckpointOptions, placement: Placement, max_parallelism: u32) -> Option<Self> {
        let own = revision(&options.definition, placement.cores(), max_parallelism);
        let all = options.directory.parent()?.to_owned();
        let name = options.directory.file_name()?.to_str()?;

        // The folder keeps the name of the definition that the job began with.
        let is_own = name == own
            || is_revision(name) && all.join(MARKER_FILE).exists()
            || recorded_revision(&options.directory) == Some(own);

        // A link stands for its folder.
        let target = fs::read_link(&options.directory).ok();
        let name = target.as_deref().and_then(Path::to_str).unwrap_or(name);
        is_own.then(|| Self { all, own: name.to_owned(), worker: placement.worker })
    }

    /// The newest checkpoint of each revision that has a readable one, by folder name.
    pub(super) fn checkpoints(&self) -> io::Result<Vec<(String, Checkpoint)>> {
        let named = |other: Other| Some((other.folder.file_name()?.to_str()?.to_owned(), checkpoint_in(&other.folder)?));
        Ok(self.others()?.into_iter().filter_map(named).collect())
    }

    pub(super) fn volumes(&self) -> Result<Vec<PathBuf>> {
        let others = self.others().map_err(|error| unusable(&self.all, &error))?;
        Ok(others.into_iter().map(|other| other.folder).collect())
    }

    /// The jobs of the other revisions, also of damaged ones.
    pub(super) fn jobs(&self) -> Result<OtherJobs> {
        let mut jobs = OtherJobs::default();
        for Other { folder, time_us } in self.folders().map_err(|error| unusable(&self.all, &error))? {
            match checkpoint_in(&folder).map(|checkpoint| checkpoint.job).or_else(|| job_in(&folder)) {
                Some(job) => jobs.known.push((job, time_us)),
                None if time_us.is_some() || folder.join(JOB_FILE).exists() => jobs.unknown = Some(folder),
                // A job writes nothing before it has an ID.
                None => {}
            }
        }

        Ok(jobs)
    }

    /// Writes the manifests that only other workers had, so that all publish and remove revisions by the same checkpoints.
    pub(super) fn store(&self, agreed: &[(String, Checkpoint)]) -> Result<()> {
        for (name, checkpoint) in agreed.iter().filter(|(name, _)| is_revision(name) && *name != self.own) {
            let folder = self.all.join(name);
            if !folder.join(JOB_FILE).is_file() {
                continue;
            }

            let store = DirectoryStore::open(&folder).map_err(|e| failed(&folder, &e))?;
            let is_behind = newest(&folder, &store).is_ok_and(|own| own.is_none_or(|own| own.version < checkpoint.version));
            if is_behind && job_in(&folder).is_some_and(|job| job == checkpoint.job) {
                let bytes = encode(&Manifest::new(checkpoint), Form::Readable).map_err(|because| unusable(&folder, &because))?;
                block_on(store.create(&manifest_name(checkpoint.version), Bytes::from(bytes)))
                    .map_err(|e| failed(&folder, &e))?;
            }
        }

        Ok(())
    }

    /// Called before the job runs: has its sinks send the output left by sinks of the same name in other revisions, oldest first.
    /// `await_own` waits until they have sent the leftovers of this revision, which go before that.
    pub(super) fn commit_unpublished(&self, tables: &[(String, SinkRef)], await_own: impl Fn() -> Result<()>) -> Result<()> {
        // A folder that can't be listed is logged by `remove`.
        let mut others = self.others().unwrap_or_default();
        others.sort_by_key(|other| other.time_us);

        for other in others {
            let Ok(Some(_lock)) = lock(&other.folder) else { continue };
            for ((_, table), (earlier, pieces)) in unpublished(&other.folder, self.worker).unwrap_or_default() {
                let heir = tables.iter().find(|(name, _)| table_of(name) == table);
                if let Some(sink) = heir.and_then(|(_, sink)| sink.capabilities().commit_recovery) {
                    if Outbox::records_in(&earlier.folder, &pieces) > 0 {
                        await_own()?;
                    }
                    sink.commit_earlier(&earlier, &pieces).map_err(|failure| at_node(failure, "sink", &table))?;
                }
                let rows = Outbox::records_in(&earlier.folder, &pieces);
                if rows > 0 {
                    tracing::warn!(folder = %other.folder.display(), sink = table, rows, "an earlier revision has unsent rows for a sink that this revision lacks; they are kept until that revision runs again");
                }
            }
        }

        Ok(())
    }

    /// Called before the job runs: removes revisions without a checkpoint, as they can't be rolled back to.
    pub(super) fn remove_unfinished(&self, sinks: &[(String, SinkRef)]) {
        self.remove(usize::MAX, sinks);
    }

    /// Called when the job has a checkpoint: keeps the newest [`REVISIONS_KEPT`] others.
    pub(super) fn remove_old(&self, sinks: &[(String, SinkRef)]) {
        self.remove(REVISIONS_KEPT, sinks);
    }

    /// Failed removals are retried at the next start.
    fn remove(&self, kept: usize, sinks: &[(String, SinkRef)]) {
        let mut others = match purge(&self.all).and_then(|()| self.others()) {
            Ok(others) => others,
            Err(error) => {
                tracing::warn!(folder = %self.all.display(), %error, "cannot list earlier revisions of the job");
                return;
            }
        };
        others.sort_by_key(|other| std::cmp::Reverse(other.time_us));

        let complete = others.iter().take_while(|other| other.time_us.is_some()).count();
        for other in others.drain(kept.min(complete)..) {
            match remove(&self.all, &other.folder, self.worker, sinks) {
                Ok(true) => {
                    tracing::info!(folder = %other.folder.display(), "removing the checkpoints of an earlier revision")
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(folder = %other.folder.display(), %error, "cannot remove the checkpoints of an earlier revision");
                }
            }
        }
    }

    fn others(&self) -> io::Result<Vec<Other>> {
        Ok(self.folders()?.into_iter().filter(|other| other.folder.join(JOB_FILE).is_file()).collect())
    }

    /// All other folders with a revision's name, also those that no job has claimed.
    fn folders(&self) -> io::Result<Vec<Other>> {
        let mut others = Vec::new();
        for entry in fs::read_dir(&self.all)? {
            let (folder, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
            if name.to_str().is_none_or(|name| !is_revision(name) || name == self.own) || folder.is_symlink() || !folder.is_dir()
            {
                continue;
            }
            let found = DirectoryStore::open(&folder).map_err(|e| e.to_string());
            let found = found.and_then(|store| newest(&folder, &store).map_err(|e| e.to_string()));
            // An unreadable revision may be restored from a copy, so it is only removed when there are enough others.
            let time_us = found.map_or(Some(i64::MIN), |found| found.map(|manifest| manifest.time_us));
            others.push(Other { folder, time_us });
        }

        Ok(others)
    }
}

/// Removes the checkpoints of revisions below `all` that had read all their input and whose rows were published, so that they
/// rerun when restarted. An unreadable one stays; its job's start will report it.
pub fn remove_finished(all: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(all) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let (folder, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        if name.to_str().is_none_or(|name| !is_revision(name)) || folder.is_symlink() || !folder.join(JOB_FILE).is_file() {
            continue;
        }
        // Nothing is unpublished, so the worker doesn't matter.
        if has_ended(&folder) && remove(all, &folder, 0, &[])? {
            tracing::info!(folder = %folder.display(), "removing the checkpoints of an earlier job that has finished");
        }
    }

    Ok(())
}

/// The table name of a sink node. Additional nodes of a table have the suffix `#` and a number.
pub(super) fn table_of(node: &str) -> &str {
    node.rsplit_once('#').filter(|(_, number)| number.parse::<u32>().is_ok()).map_or(node, |(table, _)| table)
}

pub(super) fn checkpoint_in(folder: &Path) -> Option<Checkpoint> {
    let store = DirectoryStore::open(folder).ok()?;
    checkpoint_of(folder, &newest(folder, &store).ok()??)
}

/// A manifest has the job's ID, unless its format is older.
fn checkpoint_of(folder: &Path, manifest: &Manifest) -> Option<Checkpoint> {
    Some(manifest.checkpoint(&job_in(folder).unwrap_or_default())).filter(|checkpoint| !checkpoint.job.is_empty())
}

/// The ID in a folder's [`JOB_FILE`], if that is readable. Never creates one.
fn job_in(folder: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(folder.join(JOB_FILE)).ok()?.take(JOB_FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    decode(&bytes).ok()
}

/// A worker's pieces of a revision's newest checkpoint by version and table, unless it is marked as published.
fn unpublished(folder: &Path, worker: usize) -> Option<BTreeMap<(u64, String), (RunCheckpoints, Vec<String>)>> {
    let store = DirectoryStore::open(folder).ok()?;
    let found = newest(folder, &store).ok()?.filter(|found| is_published(folder, &store, found) == Ok(false))?;
    let Checkpoint { job, version, parts, .. } = checkpoint_of(folder, &found)?;
    let mut tables = BTreeMap::new();
    for (version, node, pieces) in parts.get(worker)?.output(version) {
        let earlier = RunCheckpoints { job: job.clone(), version, folder: table_folder(folder, node), positions: Vec::new() };
        // Its snapshot may be incomplete.
        let pieces = pieces.iter().filter(|piece| *piece != SinkCapabilities::REPLACE_ROWS).cloned();
        tables.entry((version, table_of(node).to_owned())).or_insert((earlier, Vec::new())).1.extend(pieces);
    }

    Some(tables)
}

/// Locks a revision; `None`: a process uses it.
fn lock(folder: &Path) -> io::Result<Option<Lock>> {
    let lock = File::options().create(true).truncate(false).write(true).open(folder.join(LOCK_FILE))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        locked => Ok(locked.map(|()| Some(Lock(lock)))?),
    }
}

/// Permanently removes a revision and its sinks' prepared but unpublished output. Returns `false` if a process is using it or its
/// outbox has rows.
fn remove(all: &Path, folder: &Path, worker: usize, sinks: &[(String, SinkRef)]) -> io::Result<bool> {
    let Some(_lock) = lock(folder)? else { return Ok(false) };
    if unpublished(folder, worker)
        .unwrap_or_default()
        .values()
        .any(|(earlier, pieces)| Outbox::records_in(&earlier.folder, pieces) > 0)
    {
        return Ok(false);
    }

    if let Some(job) = job_in(folder) {
        let mut sinks = sinks.iter().filter_map(|(_, sink)| sink.capabilities().commit_recovery);
        sinks.try_for_each(|sink| sink.remove_uncommitted_of(&job)).map_err(io::Error::other)?;
    }

    retire(folder)?;
    purge(all)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_protocol::{CorePart, Part};

    use super::*;
    use crate::checkpoint::removal::REMOVED;

    #[test]
    fn no_revision_that_may_have_written_is_overlooked_and_nothing_is_changed() {
        let parts = vec![Part { cores: vec![CorePart { version: 1, checksum: None }], ..Part::default() }];
        let job = "id".to_owned();
        let definition = String::new();
        let checkpoint = Checkpoint { job, definition, run: 1, version: 1, time_us: 5, finished: false, owners: vec![0], parts };
        let id = encode(&checkpoint.job, Form::Readable).unwrap();

        let manifest = encode(&Manifest::new(&checkpoint), Form::Readable).unwrap();
        let id = Some(&id[..]);
        let manifest = Some(&manifest[..]);
        let damaged = Some(&b"damaged"[..]);

        for (job_file, manifest_file, time_us, is_unknown) in [
            (id, manifest, Some(Some(5)), false),
            (id, None, Some(None), false),
            (id, damaged, Some(Some(i64::MIN)), false),
            (damaged, manifest, Some(Some(5)), false),
            (None, manifest, Some(Some(5)), false),
            (damaged, damaged, None, true),
            (damaged, None, None, true),
            (None, damaged, None, true),
            (None, None, None, false),
        ] {
            let all = tempfile::tempdir().unwrap();
            let folder = all.path().join("0123456789abcdef");
            let leftover = all.path().join(format!("{REMOVED}old"));
            fs::create_dir(&folder).unwrap();
            fs::create_dir(&leftover).unwrap();

            for (name, bytes) in [(JOB_FILE, job_file), (manifest_name(1).as_str(), manifest_file)] {
                if let Some(bytes) = bytes {
                    fs::write(folder.join(name), bytes).unwrap();
                }
            }

            let revisions = Revisions { all: all.path().to_owned(), own: "f".repeat(16), worker: 0 };
            let known = time_us.map(|time_us| (checkpoint.job.clone(), time_us)).into_iter().collect();
            assert_eq!(revisions.jobs().unwrap(), OtherJobs { known, unknown: is_unknown.then(|| folder.clone()) });
            assert_eq!(fs::read_dir(&folder).unwrap().count(), job_file.iter().chain(&manifest_file).count());
            assert!(leftover.exists());

            revisions.remove_unfinished(&[]);
            assert!(!leftover.exists());
        }
    }
}
