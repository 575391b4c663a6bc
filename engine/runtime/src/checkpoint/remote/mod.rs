//! Checkpoints in an S3-compatible store. The job runs on a local working directory, which is mirrored to the bucket and may be
//! lost at any time.
//!
//! ```text
//! start:       download ─▶ plan, stage, load ─▶ begin: claim the log ─▶ sinks begin
//! checkpoint:  cores and sinks write ─▶ prepare ─▶ Prepared ─▶ manifest ─▶ commit ─▶ Stored ─▶ publish ─▶ persist
//! ```
//! `docs/design/checkpoints.md` has the reasons.

pub(super) mod bucket;
pub(super) mod cache;
mod download;
mod location;
mod log;
pub(super) mod mirror;
mod probe;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use tiderace_protocol::{Checkpoint, CorePart, WORKERS_MAX};
use tiderace_storage::DirectoryStore;

pub use self::bucket::is_remote;
pub use self::location::{LocalCopy, WorkingDirectory, location_of};
pub use self::probe::StorageProbe;
pub use super::files::Say;
use crate::progress::checkpoints::Outage;

use self::bucket::Bucket;
use self::location::{Session, lost};
use self::log::Log;
use self::mirror::{Mirror, is_piece, volume};
use super::directory::{JOB_FILE, TABLE_PREFIX, failed, manifest_name, newest};
use super::mirror::files_of_part;
use crate::checkpoint::undo::needs_undo_log;
use crate::connect::FileMirror;
use crate::error::{Code, Diagnostic, Result};
use crate::graph::{Graph, NodeSpec, Role, SinkSpec};

/// One worker's connection to the bucket, for one run. After an error the run must end.
#[derive(Debug)]
pub(crate) struct Remote {
    root: PathBuf,
    /// The volume's path in `root`; empty for a job in one process.
    volume: PathBuf,
    worker: usize,
    session: Session,
    own: Mirror,
    /// The volumes of workers that the job no longer has. Worker 0 takes them over.
    departed: Vec<(usize, Mirror)>,
    has_committed: AtomicBool,
}

fn warn(text: &str) {
    tracing::warn!("{text}");
}

/// Fails if a job with checkpoints at `location` would be refused at its start because of a sink. Connects to nothing.
pub fn check_sinks(graph: &Graph, location: &Path) -> Result<()> {
    let needs_log = |spec: &SinkSpec| spec.sink.capabilities().is_at_least_once && needs_undo_log(spec);
    let is_refused = |node: &&NodeSpec| matches!(&node.role, Role::Sink(spec) if needs_log(spec));
    let refused = graph.nodes.iter().find(is_refused).filter(|_| is_remote(location));
    refused.map_or(Ok(()), |node| Err(no_undo_log(&node.name, location)))
}

/// The refusal of a sink that needs an undo log, which would have to be uploaded before each write.
fn no_undo_log(sink: &str, location: &Path) -> Diagnostic {
    let message = format!(
        "sink `{sink}` updates rows at least once, which needs a checkpoint directory on a disk, not {}",
        location.display()
    );
    Diagnostic::new(Code::CheckpointUnsupported, message)
        .hint("set the table's 'sink.delivery-guarantee' = 'exactly-once', or keep the checkpoints in a folder")
}

impl Remote {
    /// `None` unless the volume is in a [`WorkingDirectory`] of a bucket.
    pub(crate) fn of(path: &Path, outage: &Outage) -> Result<Option<Self>> {
        let Some(root) = path.ancestors().take(3).find(|root| cache::is_working_directory(root)) else { return Ok(None) };
        let session = Session::read(root)?;
        let bucket = Bucket::open(&session.url, Code::CheckpointFailed, &warn)?.reporting_to(outage.clone());
        let worker = (0..WORKERS_MAX).find(|worker| path == root.join(volume(*worker)));
        let (volume, worker) = worker.map_or((PathBuf::new(), 0), |worker| (volume(worker).into(), worker));
        let mirror = |worker| Mirror::new(root, worker, Log::of(&bucket, worker));

        let departed = session.downloaded.keys().filter(|other| worker == 0 && **other >= session.workers.max(1));
        let departed = departed.map(|other| (*other, mirror(*other))).collect();
        let own = mirror(worker);
        let has_committed = AtomicBool::new(false);
        Ok(Some(Self { root: root.to_owned(), volume, worker, session, own, departed, has_committed }))
    }

    /// See [`no_undo_log`].
    pub(crate) fn no_undo_log(&self, sink: &str) -> Diagnostic {
        no_undo_log(sink, &self.session.url)
    }

    fn check_not_lost(&self) -> Result<()> {
        let job = self.volume.join(JOB_FILE);
        if !self.root.join(&job).exists() {
            return Err(lost(&self.root, &job.to_string_lossy()));
        }
        Session::read(&self.root).map(drop)
    }

    /// The notes and tables of this worker's cores in the volume's newest checkpoint, relative to the root.
    fn files_of_newest(&self) -> Result<Vec<PathBuf>> {
        let path = self.root.join(&self.volume);
        let manifest = newest(&path, &DirectoryStore::open(&path).map_err(|error| failed(&path, &error))?)?;
        let checkpoint = manifest.ok_or_else(|| lost(&self.root, "its manifest"))?.checkpoint("");
        let cores = checkpoint.parts.get(self.worker).map_or(&[][..], |part| &part.cores);
        Ok(files_of_part(&path, self.worker, cores)?.iter().map(|file| self.volume.join(file)).collect())
    }
}

impl super::mirror::Mirror for Remote {
    /// Fails if another process has written since the download.
    fn begin(&self, run: u64) -> Result<()> {
        let mirrors = || self.departed.iter().map(|(worker, mirror)| (*worker, mirror)).chain([(self.worker, &self.own)]);
        // The own volume comes first: if another process is alive, that is where it shows.
        for (worker, mirror) in mirrors().rev() {
            mirror.claim(&self.session.id, run, self.session.downloaded.get(&worker).copied().unwrap_or(0))?;
        }

        for (_, mirror) in mirrors() {
            mirror.upload_data()?;
            // Only a commit can tell a file that is no longer needed from one that was lost, but what a start has removed from
            // a sink's folder must not come back.
            mirror.record(|path| path.contains(TABLE_PREFIX) && !is_piece(path), |_| self.check_not_lost())?;
        }

        Ok(())
    }

    fn prepare(&self, _cores: &[CorePart]) -> Result<()> {
        self.own.upload_data()?;
        // Once this is reported, another worker may commit the checkpoint.
        if self.session.workers > 1 { self.own.record(|_| false, |_| self.check_not_lost()) } else { Ok(()) }
    }

    /// Fails if another process has taken over.
    fn commit(&self, checkpoint: &Checkpoint) -> Result<()> {
        let manifest = self.volume.join(manifest_name(checkpoint.version).as_str());
        let text = fs::read_to_string(self.root.join(&manifest)).map_err(|_| lost(&self.root, &manifest.to_string_lossy()))?;
        let is_named = |path: &str| is_piece(path) && path.rsplit('/').next().is_some_and(|name| text.contains(name));
        let needed = self.files_of_newest()?;
        self.own.record(
            |path| !is_named(path),
            |files| match needed
                .iter()
                .chain([&manifest])
                .map(|path| path.to_string_lossy())
                .find(|path| !files.contains_key(&**path))
            {
                Some(missing) => Err(lost(&self.root, &missing)),
                None => self.check_not_lost(),
            },
        )?;

        self.has_committed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl FileMirror for Remote {
    /// Stores what was noted since the commit, such as the progress of sinks, and removes objects that are no longer needed.
    fn persist(&self) -> Result<()> {
        self.own.record(|_| false, |_| self.check_not_lost())?;
        self.own.remove_unused();

        if self.has_committed.load(Ordering::Relaxed) {
            for (_, mirror) in self.departed.iter().filter(|(_, mirror)| mirror.is_removed()) {
                mirror.record(|_| true, |_| self.check_not_lost())?;
                mirror.remove_unused();
            }
        }

        Ok(())
    }
}
