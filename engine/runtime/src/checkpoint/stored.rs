//! A read-only view of the newest checkpoint in a job's directory or a savepoint, whichever workers wrote it.

use std::fs;
use std::path::{Path, PathBuf};

use tiderace_protocol::{Checkpoint, CorePart, WORKERS_MAX};
use tiderace_storage::{DirectoryStore, read_checkpoint};
use twox_hash::XxHash3_64;

use super::StoredJobs;
use super::core::tables_failed;
use super::directory::{
    JOB_FILE, damaged, failed, is_published, last_run, manifest_name, newest, note_name, shown_name, table_folder, unusable,
};
use super::identity::RECORD_FILE;
use super::manifest::{CoreNote, decode};
use super::record::JobRecord;
use super::start::CheckpointKey;
use super::target::{Shape, worker_volume};
use crate::connect::TableRefusal;
use crate::error::Result;
use crate::ids::CoreId;

/// The newest checkpoint in a directory. Reading it neither locks nor changes anything.
#[derive(Clone, Debug)]
pub struct StoredCheckpoint {
    directory: PathBuf,
    checkpoint: Checkpoint,
    format: u32,
    volumes: Vec<PathBuf>,
    /// The folder whose manifest was read.
    holder: PathBuf,
    /// By worker.
    published: Vec<bool>,
    record: Option<String>,
    has_movable_vnodes: bool,
}

/// A folder that has held checkpoints of a job.
pub(crate) struct Volume {
    pub path: PathBuf,
    /// Its newest manifest.
    pub newest: Option<CheckpointKey>,
    pub last_run: u64,
}

impl Volume {
    /// The volumes in a job's directory: the directory itself first, then those of workers.
    pub(crate) fn all(directory: &Path) -> Result<Vec<Self>> {
        let paths = [directory.to_owned()].into_iter().chain((0..WORKERS_MAX).map(|worker| worker_volume(directory, worker)));
        let open = |path: PathBuf| {
            let store = store(&path)?;
            let newest = newest(&path, &store)?.map(|manifest| (manifest.run, manifest.version));
            Ok(Self { newest, last_run: last_run(&path, &store)?, path })
        };
        paths.filter(|path| path.is_dir()).map(open).collect()
    }
}

impl StoredCheckpoint {
    /// `None` if the directory is missing or has no checkpoint.
    pub fn open(directory: &Path) -> Result<Option<Self>> {
        // The last of equal ones: the directory's own may be a copy of the workers' manifest.
        let Some(holder) = Volume::all(directory)?.into_iter().max_by_key(|volume| volume.newest) else { return Ok(None) };
        let path = &holder.path;
        let Some(manifest) = newest(path, &store(path)?)? else { return Ok(None) };

        let job = fs::read(path.join(JOB_FILE)).map_err(|error| missing(path, JOB_FILE, &error))?;
        let job: String = decode(&job).map_err(|because| damaged(path, JOB_FILE, &because))?;
        let checkpoint = manifest.checkpoint(&job);
        let workers = checkpoint.parts.len();
        let volumes: Vec<PathBuf> = match path == directory && workers == 1 {
            true => vec![directory.to_owned()],
            false => (0..workers).map(|worker| worker_volume(directory, worker)).collect(),
        };

        let is_shown = |volume: &PathBuf| Ok(volume.is_dir() && is_published(volume, &store(volume)?, &manifest)?);
        let published = volumes.iter().map(is_shown).collect::<Result<_>>()?;
        let record = JobRecord::read(path, checkpoint.run)?.filter(|record| record.definition == checkpoint.definition);
        let has_movable_vnodes = record.as_ref().is_some_and(|record| record.has_movable_vnodes);
        let directory = directory.to_owned();
        let record = record.map(|record| record.job.to_string());

        Ok(Some(Self {
            directory,
            checkpoint,
            format: manifest.format,
            volumes,
            holder: path.clone(),
            published,
            record,
            has_movable_vnodes,
        }))
    }

    /// Opens one worker's volume by itself. Only the notes and tables of that worker can be read.
    pub(crate) fn of_worker(volume: &Path, worker: usize) -> Result<Option<Self>> {
        let stored = Self::open(volume)?.filter(|stored| worker < stored.volumes.len());
        Ok(stored.map(|stored| Self { volumes: vec![volume.to_owned(); stored.volumes.len()], ..stored }))
    }

    /// The directory that was opened.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The checkpoint's number.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.checkpoint.version
    }

    /// The format of its manifest.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.format
    }

    /// The job's unique ID.
    #[must_use]
    pub fn job(&self) -> &str {
        &self.checkpoint.job
    }

    /// The job's time at the checkpoint, µs since 1970.
    #[must_use]
    pub fn time_us(&self) -> i64 {
        self.checkpoint.time_us
    }

    /// Whether the job had read all its input.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.checkpoint.finished
    }

    /// The workers, cores and vnodes of the job that wrote it.
    #[must_use]
    pub fn shape(&self) -> Shape {
        let Checkpoint { parts, owners, .. } = &self.checkpoint;
        Shape::new(parts.len(), parts.iter().map(|part| part.cores.len()).sum(), owners.len() as u32)
    }

    /// The checkpoint as its workers agreed on it.
    #[must_use]
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Each worker's checkpoint folder; the directory itself for a job in one process.
    #[must_use]
    pub fn volumes(&self) -> &[PathBuf] {
        &self.volumes
    }

    /// The newest refusal of a sink's table on any volume.
    #[doc(hidden)]
    pub fn refusal_of(&self, sink: &str) -> Result<Option<TableRefusal>> {
        let found = self.volumes.iter().map(|volume| TableRefusal::read(&table_folder(volume, sink)));
        Ok(found.collect::<Result<Vec<_>>>()?.into_iter().flatten().max_by_key(|refusal| refusal.resumed))
    }

    /// Whether a worker's sinks have published all output of the checkpoint.
    #[must_use]
    pub fn is_published(&self, worker: usize) -> bool {
        self.published.get(worker).is_some_and(|is_published| *is_published)
    }

    /// The planner's description of the job, as JSON. Formats 1 and 2 have none, nor have jobs that were started without a
    /// [`Migration`](crate::runtime::restore::Migration).
    #[must_use]
    pub fn record(&self) -> Option<&str> {
        self.record.as_deref()
    }

    /// The hashes by which a checkpoint without a [record](Self::record) is recognized.
    pub fn stored_jobs(&self) -> Result<StoredJobs> {
        StoredJobs::in_directory(&self.holder)
    }

    /// All files of the checkpoint, relative to the directory, with the manifests last. The folders of sinks are not listed.
    pub fn files(&self) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for core in 0..self.shape().cores {
            let (folder, version) = self.tables_of(core);
            let (_, tables) = read_checkpoint(&folder, version).map_err(|error| tables_failed(&folder, &error))?;
            files.extend(tables.files().iter().map(|(file, _)| self.relative(&folder.join(file.as_str()))));
        }
        files.extend(self.files_without_tables());
        Ok(files)
    }

    /// Those of its [files](Self::files) that a start is planned from.
    pub(crate) fn files_without_tables(&self) -> Vec<PathBuf> {
        let note = |core| self.volume_of(core).join(note_name(self.part_of(core).version, CoreId(core as u16)).as_str());
        let mut files = Vec::from_iter((0..self.shape().cores).map(note));
        let mut manifests = Vec::new();
        for volume in &self.volumes {
            let record = JobRecord::file(self.checkpoint.run);
            let shown = shown_name(self.version());
            let optional = [record.as_str(), RECORD_FILE, shown.as_str()].map(|name| volume.join(name));
            files.push(volume.join(JOB_FILE));
            files.extend(optional.into_iter().filter(|file| file.exists()));
            // A crash may have left the manifest on only some volumes.
            manifests.extend(Some(volume.join(manifest_name(self.version()).as_str())).filter(|file| file.exists()));
        }

        files.iter().chain(&manifests).map(|file| self.relative(file)).collect()
    }

    /// A path in the directory, relative to that.
    pub(crate) fn relative(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.directory).unwrap_or(path).to_owned()
    }

    /// See [`JobRecord::has_movable_vnodes`].
    pub(crate) fn has_movable_vnodes(&self) -> bool {
        self.has_movable_vnodes
    }

    pub(crate) fn key(&self) -> CheckpointKey {
        (self.checkpoint.run, self.checkpoint.version)
    }

    /// The folder of a core's tables, and their version.
    pub(crate) fn tables_of(&self, core: usize) -> (PathBuf, u64) {
        (self.volume_of(core).join(format!("core-{core}")), self.part_of(core).version)
    }

    /// A core's state outside its tables.
    pub(crate) fn note(&self, core: usize) -> Result<CoreNote> {
        let volume = self.volume_of(core);
        let part = self.part_of(core);
        let file = note_name(part.version, CoreId(core as u16));
        let bytes = fs::read(volume.join(file.as_str())).map_err(|error| missing(volume, file.as_str(), &error))?;
        let note = decode(&bytes).map_err(|because| damaged(volume, file.as_str(), &because))?;
        if part.checksum.is_some_and(|checksum| checksum != XxHash3_64::oneshot(&bytes)) {
            return Err(damaged(volume, file.as_str(), "it belongs to another run than the manifest"));
        }

        Ok(note)
    }

    fn volume_of(&self, core: usize) -> &Path {
        &self.volumes[self.shape().worker_of(core)]
    }

    fn part_of(&self, core: usize) -> CorePart {
        let part = &self.checkpoint.parts[self.shape().worker_of(core)];
        part.cores[core % part.cores.len()]
    }
}

fn store(path: &Path) -> Result<DirectoryStore> {
    DirectoryStore::open(path).map_err(|error| failed(path, &error))
}

fn missing(volume: &Path, file: &str, error: &std::io::Error) -> crate::error::Diagnostic {
    match error.kind() {
        std::io::ErrorKind::NotFound => damaged(volume, file, "the file is missing"),
        _ => unusable(&volume.join(file), error),
    }
}
