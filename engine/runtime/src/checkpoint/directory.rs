//! The directory of a job's checkpoints: its lock, its newest checkpoint, and which files are removed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::executor::block_on;
use rustix::fs::{FlockOperation, flock};
use tiderace_protocol::{Checkpoint, Join, State};
use tiderace_storage::{CheckpointStore as _, CheckpointStoreError, DirectoryStore, FileName, create_directory};
use twox_hash::XxHash3_64;

use super::identity::definition_hash;
use super::manifest::{CoreNote, FORMAT, Form, Format, Found, Manifest, NodeNote, decode, encode, fingerprint};
use super::moves::Moves;
use super::record::JobRecord;
use super::removal::{purge, retire};
use super::revisions::{Revisions, hint_of_newest};
use super::start::{CheckpointKey, Start};
use super::unlocked::read_unlocked;
use super::{CheckpointOptions, KEPT};
use crate::cluster::state_lost;
use crate::connect::Position;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;
use crate::placement::Placement;

/// Maximum size of a manifest or note, written or read: enough for a million unread files with long paths.
const FILE_BYTES_MAX: u64 = 1 << 30;
pub(super) const JOB_FILE: &str = "job.json";
pub(super) const LOCK_FILE: &str = ".lock";
pub(super) const UNDO_FOLDER: &str = "undo";
/// Followed by the hash of a table's name.
pub(super) const TABLE_PREFIX: &str = "table-";
/// Followed by the number of a run.
const RUN_PREFIX: &str = "run-";

/// A job's checkpoint directory. Holds the lock until dropped.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    store: DirectoryStore,
    pub(super) placement: Placement,
    /// The job's unique name.
    pub(super) job: String,
    /// The newest run that has used the directory; after [`Self::resume_from`], this run.
    pub(super) run: u64,
    /// Maximum size of a manifest or note.
    file_bytes_max: u64,
    /// The newest checkpoint in the directory; after [`Self::resume_from`], the one that the workers have agreed on.
    pub(super) found: Option<Checkpoint>,
    /// That checkpoint was known only to other workers.
    is_adopted: bool,
    /// The job's other revisions, if it uses revision folders.
    pub(super) revisions: Option<Revisions>,
    /// The sinks have published all output of that checkpoint.
    pub(super) is_published: bool,
    /// How this run gets from that checkpoint to its own plan and shape.
    start: Option<Start>,
    /// What this run stores with its checkpoints.
    record: Option<JobRecord>,
    /// The hash of the run's definition.
    pub(super) definition: String,
    _lock: Lock,
}

/// A locked file. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct Lock(pub(super) File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing isn't enough: a child that another thread is starting holds a copy of the descriptor until it calls exec.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// The checkpoint from which a job with this many cores and vnodes would resume; `None` if there is none. Fails if it belongs to
/// another job. Doesn't lock or change anything.
pub fn find_checkpoint(options: &CheckpointOptions, cores: usize, max_parallelism: u32) -> Result<Option<Found>> {
    read_unlocked(&options.directory, Option::is_some, || find_once(options, cores, max_parallelism))
}

fn find_once(options: &CheckpointOptions, cores: usize, max_parallelism: u32) -> Result<Option<Found>> {
    if !options.directory.is_dir() {
        return Ok(None);
    }

    let store = DirectoryStore::open(&options.directory).map_err(|e| failed(&options.directory, &e))?;
    let (manifest, start) = origin(options, &store, None, cores, max_parallelism)?;
    if let Some(manifest) = manifest.as_ref().filter(|_| start.is_none()) {
        manifest.check(options, cores, max_parallelism)?;
    }

    Ok(manifest.map(|m| Found { version: m.version, cores: m.cores.len(), time_us: m.time_us, finished: m.finished }))
}

/// The manifest that a run resumes from, and the start that was prepared for it.
fn origin(
    options: &CheckpointOptions,
    store: &DirectoryStore,
    workers: Option<usize>,
    cores: usize,
    max_parallelism: u32,
) -> Result<(Option<Manifest>, Option<Start>)> {
    let path = &options.directory;
    let own = newest(path, store)?;
    let start = Start::read(path)?.filter(|start| {
        start.replaces == own.as_ref().map(|own| (own.run, own.version))
            && start.definition == definition_hash(options)
            && start.shape == (workers.unwrap_or(start.shape.0), cores, max_parallelism)
    });

    if start.as_ref().is_none_or(|start| start.staged_job.is_none()) {
        return Ok((own, start));
    }

    let folder = Start::folder(path);
    let staged = newest(&folder, &DirectoryStore::open(&folder).map_err(|e| failed(&folder, &e))?)?;
    Ok((Some(staged.ok_or_else(|| damaged(&folder, "", "its manifest is missing"))?), start))
}

/// The highest number of a run that has used a volume.
pub(super) fn last_run(path: &Path, store: &DirectoryStore) -> Result<u64> {
    let runs = block_on(store.list(RUN_PREFIX)).map_err(|e| failed(path, &e))?;
    Ok(runs.iter().filter_map(|(file, _)| file.as_str().strip_prefix(RUN_PREFIX)?.parse().ok()).max().unwrap_or(0))
}

fn key(checkpoint: &Checkpoint) -> CheckpointKey {
    (checkpoint.run, checkpoint.version)
}

/// Each source's positions from all cores in a running job's newest checkpoint, by node name.
pub fn positions(path: &Path) -> Result<BTreeMap<String, Vec<Position>>> {
    read_unlocked(path, |positions: &BTreeMap<_, _>| !positions.is_empty(), || positions_once(path))
}

fn positions_once(path: &Path) -> Result<BTreeMap<String, Vec<Position>>> {
    let store = DirectoryStore::open(path).map_err(|e| failed(path, &e))?;
    let mut positions = BTreeMap::<String, Vec<Position>>::new();
    let Some(manifest) = newest(path, &store)? else { return Ok(positions) };

    for (core, version) in manifest.cores.iter().enumerate() {
        let file = note_name(*version, CoreId(core as u16));
        let bytes = block_on(store.read(&file, FILE_BYTES_MAX)).map_err(|e| failed(path, &e))?;
        let note: CoreNote = decode(&bytes).map_err(|because| damaged(path, file.as_str(), &because))?;
        for node in note.nodes {
            let position = Position::from(node.position);
            if !position.is_empty() {
                positions.entry(node.name).or_default().push(position);
            }
        }
    }

    Ok(positions)
}

/// The job's definition in the newest checkpoint in `path`.
pub(super) fn definition(path: &Path) -> Option<String> {
    if !path.is_dir() {
        return None;
    }
    newest(path, &DirectoryStore::open(path).ok()?).ok()?.map(|manifest| manifest.definition)
}

/// Whether the newest checkpoint in `path` records that all input was read, and the sinks have published everything.
pub(super) fn has_ended(path: &Path) -> bool {
    let Ok(store) = DirectoryStore::open(path) else { return false };
    let Ok(Some(found)) = newest(path, &store) else { return false };
    found.finished && is_published(path, &store, &found).unwrap_or(false)
}

/// A table's private folder under `path`.
pub(super) fn table_folder(path: &Path, node: &str) -> PathBuf {
    path.join(format!("{TABLE_PREFIX}{}", fingerprint(super::revisions::table_of(node))))
}

pub(super) fn is_published(path: &Path, store: &DirectoryStore, found: &Manifest) -> Result<bool> {
    Ok(block_on(store.list(shown_name(found.version).as_str())).map_err(|e| failed(path, &e))?.len() == 1)
}

impl Directory {
    /// Opens or creates the directory of a job with the given number of cores and vnodes.
    pub(crate) fn open(options: &CheckpointOptions, placement: Placement, max_parallelism: u32) -> Result<Self> {
        let path = options.directory.clone();
        create_directory(&path).map_err(|e| unusable(&path, &e))?;
        let store = DirectoryStore::open(&path).map_err(|e| failed(&path, &e))?;
        let lock = lock(&path)?;
        let mut job = job_name(&path, &store)?;
        let (found, start) = origin(options, &store, Some(placement.workers), placement.cores(), max_parallelism)?;
        let definition = definition_hash(options);

        if let Some(found) = found.as_ref().filter(|_| start.is_none()) {
            found.check_workers(options, placement.workers)?;
            found.check(options, placement.cores(), max_parallelism)?;
        }

        let is_published = match (&found, start.as_ref().and_then(|start| start.staged_job.as_ref())) {
            (Some(found), Some(staged_job)) => {
                job.clone_from(staged_job);
                Start::folder(&path).join(shown_name(found.version).as_str()).exists()
            }
            (Some(found), None) => is_published(&path, &store, found)?,
            (None, _) => false,
        };

        let record = match (&start, &found) {
            (Some(start), _) => {
                let job = serde_json::from_str(&start.record).map_err(|e| unusable(&path, &e))?;
                Some(JobRecord { definition: definition.clone(), job, has_movable_vnodes: start.has_movable_vnodes })
            }
            (None, Some(found)) => JobRecord::read(&path, found.run)?.filter(|record| record.definition == definition),
            (None, None) => None,
        };

        Ok(Self {
            run: last_run(&path, &store)?,
            found: found.map(|manifest| manifest.checkpoint(&job)),
            start,
            record,
            is_adopted: false,
            revisions: Revisions::beside(options, placement, max_parallelism),
            path,
            store,
            placement,
            job,
            file_bytes_max: FILE_BYTES_MAX,
            is_published,
            definition,
            _lock: lock,
        })
    }

    /// Tells the other workers what the directory holds.
    pub(crate) fn describe(&self, join: &mut Join) -> Result<()> {
        join.job = self.job.clone();
        join.definition = self.definition.clone();
        join.last_run = self.run;
        join.checkpoint = self.found.clone();
        if let Some(revisions) = self.revisions.as_ref().filter(|_| self.placement.workers > 1) {
            join.revisions = revisions.checkpoints().map_err(|e| unusable(&self.path, &e))?;
        }
        Ok(())
    }

    /// Takes the agreed job ID, run and checkpoint, and checks that this worker's part is here. Changes nothing on disk.
    pub(super) fn resume_from(&mut self, state: &State) -> Result<()> {
        self.is_adopted = self.found.as_ref().map(key) != state.checkpoint.as_ref().map(key);
        self.is_published &= !self.is_adopted;
        self.job = state.job.clone();
        self.run = state.run;
        self.found = state.checkpoint.clone();

        // Another worker may have stored a checkpoint of the new plan already.
        if let Some(start) = self.start.as_mut().filter(|start| start.from != state.checkpoint.as_ref().map(key)) {
            *start = Start { superseded: std::mem::take(&mut start.superseded), ..Start::default() };
        }

        if self.is_adopted {
            for core in self.placement.local_ids() {
                self.note(core)?;
            }
        }

        Ok(())
    }

    /// Writes what [`Self::resume_from`] has taken.
    pub(super) fn record_run(&self) -> Result<()> {
        let create = |file: &FileName, bytes: Result<Vec<u8>, String>| {
            let bytes = bytes.map_err(|because| unusable(&self.path, &because))?;
            block_on(self.store.create(file, Bytes::from(bytes))).map(drop).map_err(|e| failed(&self.path, &e))
        };

        // A manifest that a staged checkpoint replaces may rely on the file, and counts until this run has stored one.
        let is_needed = self.start.as_ref().is_some_and(|start| start.staged_job.is_some() && start.replaces.is_some());
        if !is_needed && job_name(&self.path, &self.store)? != self.job {
            // Only before the first checkpoint: nothing refers to the volume's own ID.
            let temporary = name(&format!("{RUN_PREFIX}{}-{JOB_FILE}", self.run));
            block_on(self.store.remove(&temporary)).map_err(|e| failed(&self.path, &e))?;
            create(&temporary, encode(&self.job, Form::Readable))?;
            fs::rename(self.path.join(temporary.as_str()), self.path.join(JOB_FILE)).map_err(|e| unusable(&self.path, &e))?;
        }

        // This also makes the rename durable.
        let own = name(&format!("{RUN_PREFIX}{:020}", self.run));
        create(&own, encode(&self.run, Form::Readable))?;

        let runs = block_on(self.store.list(RUN_PREFIX)).map_err(|e| failed(&self.path, &e))?;
        for (file, _) in runs.iter().filter(|(file, _)| *file != own) {
            block_on(self.store.remove(file)).map_err(|e| failed(&self.path, &e))?;
        }

        if let Some(record) = &self.record {
            record.write(&self.path, &self.store, self.run)?;
        }

        let replaced = self.start.as_ref().and_then(|start| start.replaces).map(|(run, _)| run);
        let kept: Vec<u64> = self.found.iter().map(|found| found.run).chain(replaced).chain([self.run]).collect();
        JobRecord::remove_others(&self.store, &kept);
        self.found.as_ref().filter(|_| self.is_adopted).map_or(Ok(()), |found| self.store(found))
    }

    /// The start that was prepared for this run.
    pub(super) fn start(&self) -> Option<&Start> {
        self.start.as_ref()
    }

    /// The tables whose unpublished output this start drops.
    pub(super) fn discarded_tables(&self) -> &[String] {
        self.start().map_or(&[], |start| &start.discarded_tables)
    }

    /// The folder with the notes and tables that the run resumes from, if they aren't the volume's own.
    pub(super) fn staged(&self) -> Option<PathBuf> {
        self.start.as_ref().filter(|start| start.staged_job.is_some()).map(|_| Start::folder(&self.path))
    }

    /// See [`JobRecord::has_movable_vnodes`].
    pub(super) fn has_movable_vnodes(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.has_movable_vnodes)
    }

    /// What the cores keep and import, if the run follows a rescale that has rewritten no state.
    pub(super) fn moves(&self) -> Option<&Moves> {
        self.start.as_ref()?.moves.as_ref()
    }

    /// Whether the source of this name resumes from a position, unlike one of a new job or one that an edit has added.
    pub(super) fn has_position_of(&self, source: &str) -> bool {
        let mut nodes = self.start.iter().flat_map(|start| &start.nodes);
        self.found.is_some() && nodes.find(|node| node.name == source).is_none_or(|node| node.from.is_some())
    }

    /// A local core's version and note in the checkpoint that the job resumes from.
    pub(super) fn note(&self, core: CoreId) -> Result<Option<(u64, CoreNote)>> {
        let Some(found) = &self.found else { return Ok(None) };
        let part = found.parts[self.placement.worker].cores[self.placement.index(core)];
        let file = note_name(part.version, core);

        let lost = || {
            let worker = self.placement.worker;
            let path = self.path.display();
            state_lost(&format!("{path} is empty or outdated: it lacks worker {worker}'s part of checkpoint {}", found.version))
        };

        let staged = self.staged().map(|folder| DirectoryStore::open(&folder).map_err(|e| failed(&folder, &e))).transpose()?;
        let bytes = block_on(staged.as_ref().unwrap_or(&self.store).read(&file, FILE_BYTES_MAX)).map_err(|e| match e {
            CheckpointStoreError::NotFound { .. } if self.placement.workers > 1 => lost(),
            CheckpointStoreError::NotFound { .. } => damaged(&self.path, file.as_str(), "the file is missing"),
            e => failed(&self.path, &e),
        })?;

        let note = decode(&bytes).map_err(|because| damaged(&self.path, file.as_str(), &because))?;
        if part.checksum.is_some_and(|checksum| checksum != XxHash3_64::oneshot(&bytes)) {
            return Err(lost());
        }

        Ok(Some((part.version, note)))
    }

    /// A core's folder.
    pub(super) fn folder(&self, core: CoreId) -> PathBuf {
        self.path.join(format!("core-{core}"))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes a core's note, and returns its checksum. It takes effect once a manifest references it.
    pub(super) fn write_note(&self, version: u64, core: CoreId, note: &CoreNote) -> Result<u64> {
        let file = note_name(version, core);
        let bytes = encode(note, Form::Dense).map_err(|because| unusable(&self.path, &because))?;
        self.check_length(&file, bytes.len(), || {
            let length = |node: &&NodeNote| encode(node, Form::Dense).map_or(0, |bytes| bytes.len());
            let longest = note.nodes.iter().max_by_key(length);
            longest.map_or_else(String::new, |node| {
                format!("; most of it is the list of files that `{}` has yet to read", node.name)
            })
        })?;

        // A leftover of a run that wrote no manifest for it.
        block_on(self.store.remove(&file)).map_err(|e| failed(&self.path, &e))?;
        let checksum = XxHash3_64::oneshot(&bytes);
        block_on(self.store.create(&file, Bytes::from(bytes))).map(|_| checksum).map_err(|e| failed(&self.path, &e))
    }

    /// Rejects a note that is too long to read back, before a checkpoint depends on it.
    fn check_length(&self, file: &FileName, bytes: usize, what: impl Fn() -> String) -> Result<()> {
        if bytes as u64 <= self.file_bytes_max {
            return Ok(());
        }

        let message = format!(
            "checkpoints in {}: {file} would have {bytes} bytes, which exceeds the limit of {}{}",
            self.path.display(),
            self.file_bytes_max,
            what()
        );
        Err(Diagnostic::new(Code::CheckpointTooLarge, message).hint("take checkpoints more often ('checkpoint.interval')"))
    }

    /// Writes the manifest of a checkpoint: every later run resumes from it, or from a newer one.
    pub(super) fn store(&self, checkpoint: &Checkpoint) -> Result<()> {
        let bytes = encode(&Manifest::new(checkpoint), Form::Readable).map_err(|because| unusable(&self.path, &because))?;
        let pieces = checkpoint.parts.iter().flat_map(|part| part.output(0)).map(|(.., pieces)| pieces.len()).sum::<usize>();
        let file = manifest_name(checkpoint.version);
        self.check_length(&file, bytes.len(), || format!("; it lists {pieces} files written by sinks"))?;

        let bytes = Bytes::from(bytes);
        block_on(self.store.create(&file, bytes.clone())).map_err(|e| failed(&self.path, &e))?;

        // A released program looks only at the directory of one process, and must not resume from the checkpoint there.
        let superseded = self.start.iter().flat_map(|start| &start.superseded);
        for volume in superseded.filter(|volume| self.path.starts_with(volume) && volume.join("core-0").exists()) {
            let store = DirectoryStore::open(volume).map_err(|e| failed(volume, &e))?;
            block_on(store.create(&file, bytes.clone())).map_err(|e| failed(volume, &e))?;
        }

        Ok(())
    }

    /// Records that sinks have published all output of a checkpoint, so that consumers may remove the files.
    pub(super) fn mark_published(&self, version: u64) -> Result<()> {
        // The volume has no manifest of a staged checkpoint.
        if self.staged().is_some() && self.found.as_ref().is_some_and(|found| found.version == version) {
            return Ok(());
        }
        let bytes = encode(&version, Form::Readable).map_err(|because| unusable(&self.path, &because))?;
        block_on(self.store.create(&shown_name(version), Bytes::from(bytes))).map(drop).map_err(|e| failed(&self.path, &e))
    }

    /// Removes manifests and notes that are older than the kept ones. Failed removals are tried again next time.
    pub(super) fn clean(&self, complete: &Checkpoint) -> Result<()> {
        let newest = complete.version;
        if self.found.as_ref().is_none_or(|found| found.version < newest) && Start::folder(&self.path).exists() {
            self.remove_replaced()?;
        }

        let cores: Vec<u64> = complete.parts.iter().flat_map(|part| &part.cores).map(|core| core.version).collect();
        let Ok(files) = block_on(self.store.list("v")) else { return Ok(()) };

        for (file, _) in files {
            let Some((version, kind)) = parse_name(file.as_str()) else { continue };
            let oldest = match kind {
                Kind::Manifest | Kind::Shown => newest,
                Kind::Note(core) => cores.get(usize::from(core)).copied().unwrap_or(newest),
            };
            if version + (KEPT as u64) <= oldest
                && let Err(error) = block_on(self.store.remove(&file))
            {
                tracing::warn!(%file, %error, "cannot remove a file of an old checkpoint");
            }
        }

        Ok(())
    }

    /// Called when the run has a checkpoint of its own: removes what only its start needed, and the tables of cores that are gone.
    fn remove_replaced(&self) -> Result<()> {
        let superseded = self.start.iter().flat_map(|start| &start.superseded);
        let (above, beside): (Vec<_>, Vec<_>) = superseded.partition(|volume| self.path.starts_with(volume));
        let is_unused = |volume: &Path, name: &OsStr| {
            let core = name.to_str().and_then(|name| name.strip_prefix("core-")?.parse().ok());
            let is_of_tables = name == UNDO_FOLDER || name.as_encoded_bytes().starts_with(TABLE_PREFIX.as_bytes());
            core.is_some_and(|core: usize| volume != self.path || !self.placement.local().contains(&core))
                || is_of_tables && volume != self.path
        };

        let mut unused: Vec<PathBuf> = beside.into_iter().cloned().collect();
        for volume in above.into_iter().chain([&self.path]) {
            let entries = fs::read_dir(volume).into_iter().flatten().flatten();
            unused.extend(entries.filter(|entry| is_unused(volume, &entry.file_name())).map(|entry| entry.path()));
        }

        for folder in unused.iter().filter(|folder| folder.exists()) {
            if let Err(error) = retire(folder) {
                tracing::warn!(folder = %folder.display(), %error, "cannot remove the state of a core or worker that is gone");
            }
        }

        for parent in unused.iter().filter_map(|folder| folder.parent()) {
            purge(parent).map_err(|error| unusable(parent, &error))?;
        }

        if let Err(error) = Start::remove(&self.path) {
            tracing::warn!(%error, "cannot remove the files of the job's start");
        }

        Ok(())
    }
}

impl Manifest {
    /// Refuses the checkpoint of a job with another number of workers.
    fn check_workers(&self, options: &CheckpointOptions, workers: usize) -> Result<()> {
        let had = self.workers();
        if had == workers {
            return Ok(());
        }

        let path = options.directory.display();
        let plural = if had == 1 { "" } else { "s" };
        Err(Diagnostic::new(
            Code::CheckpointMismatch,
            format!("the checkpoint in {path} has {had} worker{plural}, not {workers}"),
        )
        .hint("resume with the same number of workers; `tiderace run`, or `serve` with a start order, can change it"))
    }

    /// Refuses the checkpoint of another job.
    fn check(&self, options: &CheckpointOptions, cores: usize, max_parallelism: u32) -> Result<()> {
        let differs = |what: &str| {
            let message = format!("the checkpoint in {} belongs to a different job: {what}", options.directory.display());
            Err(Diagnostic::new(Code::CheckpointMismatch, message)
                .hint("resume with the job's original SQL and settings. A new checkpoint directory starts the job from the beginning, without its state"))
        };

        if self.definition != definition_hash(options) {
            return differs("its statements, variables or settings differ");
        }

        let had = self.cores.len();
        if had != cores {
            return differs(&format!("it had {had} core{}, not {cores} (`--cores {had}`)", if had == 1 { "" } else { "s" }));
        }
        if self.max_parallelism != max_parallelism {
            return differs(&format!("its maxParallelism was {}, not {max_parallelism}", self.max_parallelism));
        }

        Ok(())
    }
}

/// Locks a job's directory until the result is dropped.
pub(crate) fn lock(path: &Path) -> Result<Lock> {
    super::savepoint::check_not_savepoint(path)?;
    let lock =
        File::options().create(true).truncate(false).write(true).open(path.join(LOCK_FILE)).map_err(|e| unusable(path, &e))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|e| match e {
        rustix::io::Errno::WOULDBLOCK => unusable(path, &"the directory is in use by another process")
            .hint("stop the other process first: only one can run a job at a time"),
        rustix::io::Errno::NOSYS | rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOLCK => {
            unusable(path, &format!("the file system does not support file locks: {e}"))
                .hint("use a file system that supports locks; without them, two processes could run the same job")
        }
        e => unusable(path, &e),
    })?;

    Ok(Lock(lock))
}

pub(crate) fn new_job_id() -> String {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    format!("{:x}{:x}", since_1970.as_micros(), std::process::id())
}

/// Creates a job's directory, or checks that it holds nothing else.
pub(crate) fn claim_directory(path: &Path) -> Result<()> {
    let store = DirectoryStore::open(path).map_err(|e| failed(path, &e))?;
    let _lock = lock(path)?;
    job_name(path, &store).map(drop)
}

pub(super) fn job_name(path: &Path, store: &DirectoryStore) -> Result<String> {
    let file = name(JOB_FILE);
    match block_on(store.read(&file, FILE_BYTES_MAX)) {
        Ok(bytes) => decode(&bytes).map_err(|because| damaged(path, JOB_FILE, &because)),
        Err(CheckpointStoreError::NotFound { .. }) => {
            let names = fs::read_dir(path).map_err(|e| unusable(path, &e))?.flatten().map(|entry| entry.file_name());
            let foreign = names.filter(|name| !is_of_system(name) && !is_of_workers(name)).min();
            if !block_on(store.list("v")).map_err(|e| failed(path, &e))?.is_empty() {
                return Err(damaged(path, JOB_FILE, "the file is missing"));
            }

            if let Some(foreign) = foreign {
                let because = format!("the directory contains unrelated files, such as `{}`", foreign.display());
                let hint = hint_of_newest(path).unwrap_or_else(|| "use a new or empty directory for the job".to_owned());
                return Err(unusable(path, &because).hint(hint));
            }

            let job = new_job_id();
            let bytes = encode(&job, Form::Readable).map_err(|because| unusable(path, &because))?;
            block_on(store.create(&file, Bytes::from(bytes))).map_err(|e| failed(path, &e))?;
            Ok(job)
        }
        Err(e) => Err(failed(path, &e)),
    }
}

/// The newest committed checkpoint. An unreadable one is an error: an older one would repeat output that sinks have published.
pub(super) fn newest(path: &Path, store: &DirectoryStore) -> Result<Option<Manifest>> {
    let files = block_on(store.list("v")).map_err(|e| failed(path, &e))?;
    let mut manifest = None;
    let mut shown = 0;
    for (file, _) in &files {
        match parse_name(file.as_str()) {
            Some((version, Kind::Manifest)) => manifest = manifest.max(Some((version, file))),
            Some((version, Kind::Shown)) => shown = shown.max(version),
            Some((_, Kind::Note(_))) | None => {}
        }
    }

    if manifest.map_or(0, |(version, _)| version) < shown {
        return Err(damaged(
            path,
            manifest_name(shown).as_str(),
            "the file is missing, but sinks have already published its output",
        ));
    }

    let Some((version, file)) = manifest else { return Ok(None) };
    let bytes = block_on(store.read(file, FILE_BYTES_MAX)).map_err(|e| failed(path, &e))?;

    // A newer format may have fields that this build would take for damage.
    let Format { format } = decode(&bytes).map_err(|because| damaged(path, file.as_str(), &because))?;
    if format > FORMAT {
        let message = format!(
            "the checkpoint in {} has format {format}, but this version of Tiderace supports only formats up to {FORMAT}",
            path.display()
        );
        return Err(Diagnostic::new(Code::CheckpointMismatch, message)
            .hint("resume with the version of Tiderace that wrote it, or a later one"));
    }

    let manifest: Manifest = decode(&bytes).map_err(|because| damaged(path, file.as_str(), &because))?;
    if !manifest.is_consistent() {
        return Err(damaged(path, file.as_str(), "its worker, core and vnode counts are inconsistent"));
    }

    if manifest.format == 0 || manifest.version != version {
        return Err(damaged(
            path,
            file.as_str(),
            &format!("it unexpectedly has format {} and version {}", manifest.format, manifest.version),
        ));
    }

    Ok(Some(manifest))
}

/// Whether `run --workers` creates it. Such a job may have ended before its first checkpoint.
fn is_of_workers(name: &OsStr) -> bool {
    let ordinal = name.to_str().and_then(|name| name.strip_prefix("worker-"));
    name == "workers.json" || ordinal.is_some_and(|ordinal| ordinal.parse::<u16>().is_ok())
}

/// Whether the file is hidden, or one that file systems or desktops create automatically.
fn is_of_system(name: &OsStr) -> bool {
    const NAMES: [&str; 5] = ["lost+found", "System Volume Information", "$RECYCLE.BIN", "aquota.user", "aquota.group"];
    name.as_encoded_bytes().starts_with(b".") || NAMES.iter().any(|of_system| name == *of_system)
}

fn name(text: &str) -> FileName {
    FileName::new(text).expect("a plain name")
}

pub(super) fn manifest_name(version: u64) -> FileName {
    name(&format!("v{version:020}.json"))
}

pub(super) fn note_name(version: u64, core: CoreId) -> FileName {
    name(&format!("v{version:020}-core-{core}.json"))
}

pub(super) fn shown_name(version: u64) -> FileName {
    name(&format!("v{version:020}-shown.json"))
}

/// The kind of a checkpoint's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Manifest,
    /// A core's note.
    Note(u16),
    /// Marks the checkpoint's output as published.
    Shown,
}

/// The version and kind in a file name.
fn parse_name(file: &str) -> Option<(u64, Kind)> {
    let stem = file.strip_prefix('v')?.strip_suffix(".json")?;
    let (version, kind) = match stem.split_once('-') {
        None => (stem, Kind::Manifest),
        Some((version, "shown")) => (version, Kind::Shown),
        Some((version, of)) => (version, Kind::Note(of.strip_prefix("core-")?.parse().ok()?)),
    };
    Some((version.parse().ok()?, kind))
}

pub(crate) fn damaged(path: &Path, file: &str, because: &str) -> Diagnostic {
    let path = if file.is_empty() { path.to_owned() } else { path.join(file) };
    Diagnostic::new(Code::CheckpointDamaged, format!("cannot read the checkpoint {}: {because}", path.display())).hint(
        "nothing was changed; restore the directory from a backup. A new checkpoint directory starts the job without its state",
    )
}

pub(crate) fn unusable(path: &Path, because: &dyn std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::CheckpointFailed, format!("checkpoints in {}: {because}", path.display()))
        .hint("check the directory's free space and permissions, and that no other process uses it; then restart the job, which resumes from its last checkpoint")
}

pub(super) fn failed(path: &Path, error: &CheckpointStoreError) -> Diagnostic {
    unusable(path, error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_protocol::{CorePart, Part};

    use super::*;

    fn node(name: &str, files: usize) -> NodeNote {
        let position = (0..files as u64).map(|file| (file, serde_json::json!({ "path": format!("/in/{file}.json") })));
        let position = position.collect::<crate::connect::Position>().into();
        NodeNote { name: name.to_owned(), watermark_us: 0, numbers: Vec::new(), position, catalog: None }
    }

    #[test]
    fn a_lock_is_released_although_a_starting_child_has_its_descriptor() {
        let folder = tempfile::tempdir().unwrap();
        let first = lock(folder.path()).unwrap();
        let _inherited = first.0.try_clone().unwrap();
        assert!(lock(folder.path()).unwrap_err().message.contains("in use"));
        drop(first);
        lock(folder.path()).unwrap();
    }

    #[test]
    fn a_newer_format_is_not_reported_as_damage() {
        let folder = tempfile::tempdir().unwrap();
        let manifest = serde_json::json!({ "format": FORMAT + 1, "version": 1, "unknown": true });
        fs::write(folder.path().join(manifest_name(1).as_str()), encode(&manifest, Form::Readable).unwrap()).unwrap();
        let refused = newest(folder.path(), &DirectoryStore::open(folder.path()).unwrap()).unwrap_err();
        assert!(refused.code == Code::CheckpointMismatch && refused.message.contains("format 5"), "{refused}");
    }

    #[test]
    fn workers_that_ended_before_their_first_checkpoint_leave_a_usable_directory() {
        let job_beside = |entry: &str| {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join("workers.json"), "{}").unwrap();
            fs::create_dir(folder.path().join(entry)).unwrap();
            job_name(folder.path(), &DirectoryStore::open(folder.path()).unwrap())
        };
        job_beside("worker-0").unwrap();
        assert!(job_beside("worker-notes").unwrap_err().message.contains("unrelated files"));
    }

    #[test]
    fn what_could_not_be_read_again_is_refused_before_it_counts() {
        let folder = tempfile::tempdir().unwrap();
        let options = CheckpointOptions {
            directory: folder.path().join("checkpoints"),
            interval_ms: 10,
            definition: "SELECT 1".to_owned(),
            reopens_finished: false,
        };

        let checkpoint = |version, pieces: usize| Checkpoint {
            job: String::new(),
            definition: fingerprint("SELECT 1"),
            run: 1,
            version,
            time_us: 0,
            finished: false,
            owners: vec![0; 256],
            parts: vec![Part {
                cores: vec![CorePart { version, checksum: None }],
                pieces: vec![("out".to_owned(), vec!["part-1.json".to_owned(); pieces])],
                ..Part::default()
            }],
        };

        let note = |files| CoreNote {
            records: 0,
            nodes: vec![node("few", 1), node("orders", files), node("none", 0)],
            routes_by_prefix: true,
        };

        let mut directory = Directory::open(&options, Placement::alone(1), 256).unwrap();
        directory.file_bytes_max = 4096;
        directory.write_note(1, CoreId(0), &note(10)).unwrap();
        directory.store(&checkpoint(1, 1)).unwrap();

        let refused = directory.write_note(2, CoreId(0), &note(1000)).unwrap_err();
        assert!(refused.code == Code::CheckpointTooLarge && refused.message.contains("`orders`"), "{refused}");
        let refused = directory.store(&checkpoint(2, 1000)).unwrap_err();
        assert!(refused.code == Code::CheckpointTooLarge && refused.message.contains("1000 files"), "{refused}");

        drop(directory);
        let directory = Directory::open(&options, Placement::alone(1), 256).unwrap();
        assert_eq!(directory.note(CoreId(0)).unwrap().unwrap(), (1, note(10)), "the one before counts");
    }
}
