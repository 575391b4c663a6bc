//! Part files in a local folder. They are written in place under hidden names, and a commit renames them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use super::destination::{Destination, check_published, parts_of, version_of};
use crate::builtin::filesystem::part::{self, PartFile, poisoned};
use crate::connect::{JobRun, RunCheckpoints};
use crate::error::{Code, Diagnostic, Result};

/// How many missing files a warning names.
const NAMED_FILES_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Folder {
    table: String,
    root: PathBuf,
    /// The depth of partition folders.
    levels: usize,
    /// Whether the job has several workers.
    has_peers: AtomicBool,
    /// The checkpoint that the run resumes from.
    resumed_version: AtomicU64,
    /// The first warning of [`Destination::take_missing_output`] since it was last called.
    missing: Mutex<Option<Diagnostic>>,
}

impl Folder {
    pub fn new(table: &str, root: &str, levels: usize) -> Self {
        Self { table: table.to_owned(), root: root.into(), levels, ..Self::default() }
    }

    /// The newest checkpoint of a job that has a visible file; 0 if none has.
    fn visible_version(&self, job: &str) -> Result<u64> {
        let prefix = parts_of(job);
        let mut newest = 0;
        part::visit_files(&self.root, self.levels, &mut |name, _| {
            let published = name.strip_prefix(&prefix).and_then(version_of);
            newest = newest.max(published.unwrap_or(0));
            Ok(())
        })?;
        Ok(newest)
    }

    /// The job continues, as a reader may have taken the files along with their folder.
    fn warn_of_missing(&self, files: &[PathBuf]) {
        let mut names: Vec<String> = files.iter().take(NAMED_FILES_MAX).map(|file| file.display().to_string()).collect();
        if files.len() > NAMED_FILES_MAX {
            names.push(format!("and {} more", files.len() - NAMED_FILES_MAX));
        }

        let message = format!(
            "sink `{}`: files of a completed checkpoint are not in folder '{}', so their rows are missing unless a reader has \
             taken them: {}",
            self.table,
            self.root.display(),
            names.join(", ")
        );

        let hint = "if the job has moved to another node or disk, find each file on the old one as '.NAME.inprogress' and \
                    rename it to NAME; write to a volume that moves with the job";
        tracing::warn!(code = %Code::OutputNotKept, hint, "{message}");

        let warning = Diagnostic::new(Code::OutputNotKept, message).hint(hint);
        self.missing.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(warning);
    }
}

impl Destination for Folder {
    fn root(&self) -> &Path {
        &self.root
    }

    fn folder(&self) -> Option<&Path> {
        Some(&self.root)
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.has_peers.store(run.workers() > 1, Ordering::Relaxed);
        let Some(RunCheckpoints { job, version, .. }) = &run.checkpoints else { return Ok(()) };
        self.resumed_version.store(*version, Ordering::Relaxed);
        check_published(&self.root, &parts_of(job), self.visible_version(job)?, *version)
    }

    fn local_name(&self, folder: &Path, name: &str) -> Result<(PathBuf, String)> {
        Ok((folder.to_owned(), name.to_owned()))
    }

    fn publish(&self, part: PartFile, _path: &Path) -> Result<()> {
        part.finish(&self.root)
    }

    fn prepare(&self, part: PartFile, _path: &Path) -> Result<String> {
        let path = part.close(&self.root)?;
        let below = path.strip_prefix(&self.root).ok().and_then(Path::to_str).map(str::to_owned);
        below.ok_or_else(|| poisoned(&path, &"its name cannot be stored in a checkpoint"))
    }

    fn create_empty(&self, path: &Path) -> Result<()> {
        let created = File::create(path).and_then(|file| file.sync_all());
        created.and_then(|()| part::sync_folders(path, &self.root)).map_err(|error| poisoned(path, &error))
    }

    fn commit(&self, job: Option<&str>, pieces: &[String]) -> Result<()> {
        let newest = pieces.iter().filter_map(|piece| version_of(piece)).max();
        let mut is_repeated_here = false;
        if let Some((job, version)) = job.zip(newest) {
            // Another worker's note doesn't show that this one has written to the same disk.
            is_repeated_here = !self.has_peers.load(Ordering::Relaxed) && part::noted_version(&self.root, job) >= version;
            if let Err(error) = part::note_version(&self.root, job, version) {
                tracing::debug!(sink = self.table, %error, "cannot record the checkpoint in the folder's attributes");
            }
        }

        let missing = part::publish(pieces, &self.root)?;
        if !missing.is_empty() && !is_repeated_here {
            self.warn_of_missing(&missing);
        }

        Ok(())
    }

    fn take_missing_output(&self) -> Option<Diagnostic> {
        self.missing.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        pieces.iter().map(|piece| part::hidden_bytes(piece, &self.root)).sum()
    }

    fn published_version(&self, job: &str) -> Result<u64> {
        Ok(self.visible_version(job)?.max(part::noted_version(&self.root, job)))
    }

    fn remove_uncommitted(&self, job: &str, own_run: u64, _held: &[String]) -> Result<()> {
        let prefix = parts_of(job);
        let has_peers = self.has_peers.load(Ordering::Relaxed);

        // A process that was paused here may wake up when a later run is already writing to the same folder.
        let is_earlier = |rest: &str| match rest.split('-').next().and_then(|run| run.parse::<u64>().ok()) {
            Some(run) if run != own_run => run < own_run,
            // Another worker may be writing already.
            _ => !has_peers,
        };

        // Parts of the checkpoint that are still hidden are held back, perhaps by another sink or worker in this folder.
        let resumed = self.resumed_version.load(Ordering::Relaxed);
        let is_held = |name: &str| version_of(name).is_some_and(|version| version <= resumed);
        let stale = |name: &str| name.strip_prefix(&prefix).is_some_and(is_earlier) && !is_held(name);
        part::remove_hidden(&self.root, &stale, self.levels)
    }

    fn remove_uncommitted_of(&self, job: &str) -> Result<()> {
        let prefix = parts_of(job);
        part::remove_hidden(&self.root, &|name| name.starts_with(&prefix), self.levels)
    }
}
