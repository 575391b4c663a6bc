//! Finds a job's checkpoints after options that leave its state valid have changed.
//!
//! A directory keeps the definition that the job began with: in its manifests and, for a revision, in its name. So a released
//! version can still resume from it. `identity.json` adds the hash of the job's identity, which is the definition without such
//! options. A job whose two texts are equal needs no such file.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tiderace_storage::{DirectoryStore, create_directory, sync_directory};

use super::CheckpointOptions;
use super::directory::{JOB_FILE, damaged, failed, job_name, lock, newest, unusable};
use super::manifest::{Form, decode, encode, fingerprint};
use super::revisions::{MARKER_FILE, is_revision, revision};
use crate::error::Result;

pub(super) const RECORD_FILE: &str = "identity.json";
const TEMPORARY_FILE: &str = ".identity.json";
const RECORD_BYTES_MAX: u64 = 4096;

/// The content of [`RECORD_FILE`]. It has only hashes, as a job's text may contain passwords.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct IdentityRecord {
    /// As in the manifests.
    definition: String,
    identity: String,
    /// The name that the identity would give a revision's folder.
    revision: Option<String>,
}

impl IdentityRecord {
    fn read(directory: &Path) -> Result<Option<Self>> {
        let mut bytes = Vec::new();
        match File::open(directory.join(RECORD_FILE)).and_then(|file| file.take(RECORD_BYTES_MAX).read_to_end(&mut bytes)) {
            Ok(_) => decode(&bytes).map(Some).map_err(|because| damaged(directory, RECORD_FILE, &because)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(unusable(directory, &error)),
        }
    }

    fn write(&self, directory: &Path) -> io::Result<()> {
        let temporary = directory.join(TEMPORARY_FILE);
        let mut file = File::create(&temporary)?;
        file.write_all(&encode(self, Form::Readable).map_err(io::Error::other)?)?;
        file.sync_all()?;
        fs::rename(temporary, directory.join(RECORD_FILE))
    }
}

/// The hash that the job's manifests have. Its options may name the identity in place of the definition.
pub(crate) fn definition_hash(options: &CheckpointOptions) -> String {
    let hash = fingerprint(&options.definition);
    match IdentityRecord::read(&options.directory) {
        Ok(Some(record)) if record.identity == hash => record.definition,
        // Without a readable record the identity matches no manifest, so the job is refused.
        Ok(_) | Err(_) => hash,
    }
}

pub(super) fn recorded_revision(directory: &Path) -> Option<String> {
    IdentityRecord::read(directory).ok()??.revision
}

/// The jobs that have a checkpoint in a directory: at most one, unless it holds revisions.
#[derive(Clone, Debug)]
pub struct StoredJobs {
    directory: PathBuf,
    /// For revisions: the cores and vnodes of the job that is to run.
    size: Option<(usize, u32)>,
    /// Newest first.
    jobs: Vec<StoredJob>,
}

/// A job that has a checkpoint.
#[derive(Clone, Debug)]
pub struct StoredJob {
    directory: PathBuf,
    /// The [key](StoredJobs::key) of its definition.
    key: String,
    record: Option<IdentityRecord>,
    time_us: i64,
}

impl StoredJob {
    /// Whether its definition has this [key](StoredJobs::key).
    #[must_use]
    pub fn has_definition(&self, key: &str) -> bool {
        self.key == key
    }

    /// The [key](StoredJobs::key) of its identity, if that is recorded. Released versions recorded none.
    #[must_use]
    pub fn identity(&self) -> Option<&str> {
        self.record.as_ref().map(|record| record.revision.as_deref().unwrap_or(&record.identity))
    }
}

impl StoredJobs {
    /// Looks into the directory of one job. An unreadable checkpoint is left for the job's start to report.
    pub fn in_directory(directory: &Path) -> Result<Self> {
        let mut jobs = Vec::new();
        if let Some(key) = super::directory::definition(directory) {
            let record = IdentityRecord::read(directory)?.filter(|record| record.definition == key);
            let record = record.map(|record| IdentityRecord { revision: None, ..record });
            jobs.push(StoredJob { directory: directory.to_owned(), key, record, time_us: 0 });
        }
        Ok(Self { directory: directory.to_owned(), size: None, jobs })
    }

    /// Looks into a directory of [revisions](CheckpointOptions::for_revision).
    pub fn in_revisions(directory: &Path, cores: usize, max_parallelism: u32) -> Result<Self> {
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect),
        };

        let mut jobs = Vec::new();
        for entry in entries.map_err(|error| unusable(directory, &error))? {
            let folder = entry.path();
            let key = entry.file_name().to_string_lossy().into_owned();
            if !is_revision(&key) || folder.is_symlink() || !folder.join(JOB_FILE).is_file() {
                continue;
            }

            let store = DirectoryStore::open(&folder).map_err(|error| failed(&folder, &error));
            let time_us = match store.and_then(|store| newest(&folder, &store)) {
                Ok(None) => continue,
                Ok(Some(manifest)) => manifest.time_us,
                // If it is this job's, the start must report it instead of using an older one.
                Err(_) => i64::MAX,
            };
            jobs.push(StoredJob { record: IdentityRecord::read(&folder)?, directory: folder, key, time_us });
        }

        jobs.sort_by_key(|job| std::cmp::Reverse(job.time_us));
        Ok(Self { directory: directory.to_owned(), size: Some((cores, max_parallelism)), jobs })
    }

    /// Records that the directory holds revisions. A job in any of its folders then publishes what the others have left, and
    /// removes old ones, even if it has been edited or rescaled since the folder got its name.
    pub fn mark_revisions(&self) -> Result<()> {
        let marker = self.directory.join(MARKER_FILE);
        if marker.exists() {
            return Ok(());
        }
        let created = create_directory(&self.directory).and_then(|()| File::create(marker));
        created.and_then(|_| sync_directory(&self.directory)).map_err(|error| unusable(&self.directory, &error))
    }

    /// The jobs, the one with the newest checkpoint first.
    #[must_use]
    pub fn jobs(&self) -> &[StoredJob] {
        &self.jobs
    }

    /// The hash under which a definition or an identity is stored.
    #[must_use]
    pub fn key(&self, text: &str) -> String {
        self.size.map_or_else(|| fingerprint(text), |(cores, max_parallelism)| revision(text, cores, max_parallelism))
    }

    /// Where a job with this definition and identity has its checkpoints, or will have them.
    #[must_use]
    pub fn location(&self, definition: &str, identity: &str) -> CheckpointLocation {
        let directory = if self.size.is_some() { self.directory.join(self.key(definition)) } else { self.directory.clone() };
        let revision = self.size.map(|_| self.key(identity));
        let record = IdentityRecord { definition: fingerprint(definition), identity: fingerprint(identity), revision };
        CheckpointLocation { directory, definition: definition.to_owned(), record: Some(record) }
    }
}

/// Where a job's checkpoints are.
#[derive(Clone, Debug)]
pub struct CheckpointLocation {
    directory: PathBuf,
    definition: String,
    /// What the directory must record; `None` if it does.
    record: Option<IdentityRecord>,
}

impl CheckpointLocation {
    /// The location of a stored job that has recorded this identity.
    #[must_use]
    pub fn of_recorded(job: &StoredJob, identity: &str) -> Self {
        Self { directory: job.directory.clone(), definition: identity.to_owned(), record: None }
    }

    /// Whether there is a readable checkpoint, of whichever job.
    #[must_use]
    pub fn has_checkpoint(&self) -> bool {
        super::directory::definition(&self.directory).is_some()
    }

    /// Records the job's identity, and returns `options` with its directory and definition. Call it before the job starts.
    /// The directory of another job is left alone; the start refuses it.
    pub fn claim(self, options: CheckpointOptions) -> Result<CheckpointOptions> {
        let Self { directory, definition, record } = self;
        if let Some(record) = record {
            let needed = Some(&record).filter(|record| record.definition != record.identity);
            if IdentityRecord::read(&directory)?.as_ref() != needed {
                let store = DirectoryStore::open(&directory).map_err(|error| failed(&directory, &error))?;
                let _lock = lock(&directory)?;
                job_name(&directory, &store)?;
                if newest(&directory, &store)?.is_none_or(|manifest| manifest.definition == record.definition) {
                    let done = needed.map_or_else(|| fs::remove_file(directory.join(RECORD_FILE)), |new| new.write(&directory));
                    done.and_then(|()| sync_directory(&directory)).map_err(|error| unusable(&directory, &error))?;
                }
            }
        }

        Ok(CheckpointOptions { directory, definition, ..options })
    }
}
