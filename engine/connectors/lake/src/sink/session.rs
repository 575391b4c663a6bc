//! What a sink's writers share during one run in one process.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{fs, io};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{JobRun, is_loss_of_rows};
use uuid::Uuid;

use super::declared::{Declared, MANAGED};
use super::names::{Origin, Owner, marker_key};
use super::publisher::Publisher;
use super::record::TableRecord;
use super::retype::Retyping;
use super::start::open_table;
use crate::commit::{CommitOptions, Committer};
use crate::table::{Snapshot, SnapshotRef};
use crate::write::WriteOptions;

/// Folders in the sink's own on the volume. Hidden ones are not mirrored to an object store.
const SCRATCH_FOLDER: &str = ".scratch";
const INDEX_FOLDER: &str = ".index";
/// The committer gets one of so many shares of the buffer, and the writers the others.
const BUFFER_SHARES: usize = 3;

#[derive(Debug)]
pub(super) struct Session {
    pub declared: Arc<Declared>,
    /// Only on worker 0.
    pub publisher: Option<Publisher>,
    /// The checkpoint that the run resumes from.
    pub resumed: u64,
    /// The run's number; 0 without checkpoints.
    pub run: AtomicU64,
    job: JobRun,
    marker_key: String,
    retyping: Retyping,
    /// With one share of the buffer.
    write: WriteOptions,
    snapshot: OnceLock<Result<SnapshotRef>>,
    /// All are opened before any gets rows.
    writers: AtomicUsize,
    /// The piece of each writer that has finished, in a job without checkpoints.
    finished: Mutex<Vec<Option<String>>>,
}

impl Session {
    pub fn begin(declared: Arc<Declared>, run: &JobRun) -> Result<Self> {
        let checkpoints = run.checkpoints.as_ref();

        // Even a single commit needs a marker, in case its answer is lost.
        let job = checkpoints.map_or_else(|| Uuid::new_v4().simple().to_string(), |checkpoints| checkpoints.job.clone());
        let mut session = Self {
            publisher: None,
            resumed: checkpoints.map_or(0, |checkpoints| checkpoints.version),
            run: AtomicU64::new(0),
            job: run.without_sinks(),
            marker_key: marker_key(&job, &declared.name),
            retyping: declared.retyping(run),
            write: WriteOptions {
                file_bytes: declared.options.target_file_bytes,
                buffer_bytes: run.buffer_bytes / BUFFER_SHARES,
                compression: declared.options.compression,
                scratch: scratch_folder(run)?,
            },
            snapshot: OnceLock::new(),
            writers: AtomicUsize::new(0),
            finished: Mutex::default(),
            declared,
        };

        if run.worker() == 0 {
            let (snapshot, record) = open_table(&session.declared, run, &session.marker_key)?;
            session.publisher = Some(session.new_publisher(run, &*snapshot, record)?);
            session.snapshot = OnceLock::from(Ok(snapshot));
        }

        Ok(session)
    }

    fn new_publisher(&self, run: &JobRun, snapshot: &dyn Snapshot, record: Option<TableRecord>) -> Result<Publisher> {
        let is_managed = snapshot.property(MANAGED) == Some("true");
        let compacts = self.declared.options.compaction.unwrap_or(is_managed);
        let has_retention = self.declared.options.has_retention;
        if self.declared.options.compaction.is_none() && !is_managed && (self.declared.has_key() || has_retention) {
            let effect =
                if has_retention { "removes no history" } else { "its upserts can make other engines' compactions fail" };
            tracing::warn!(
                "{} was created by another engine, so the sink does not compact it, and {effect}; set 'auto-compaction' to 'true' or 'false'",
                self.declared.table.name()
            );
        }

        let options = CommitOptions {
            write: self.write.clone(),
            compacts,
            expires: compacts && (is_managed || has_retention),
            cache_folder: run.checkpoints.as_ref().map(|checkpoints| checkpoints.folder.join(INDEX_FOLDER)),
            run: run.without_sinks(),
        };

        let committer = Committer::new(self.retyping.table(&self.declared.table), snapshot, options)?;
        Ok(Publisher::new(self.declared.clone(), committer, self.marker_key.clone(), record, run))
    }

    /// The snapshot whose layout the run writes. Other workers load it with their first rows, when worker 0 has made it fit.
    pub fn snapshot(&self) -> Result<SnapshotRef> {
        let load = || {
            let snapshot = self.retyping.apply(self.declared.load()?)?;
            self.declared.check(&*snapshot).map(|()| snapshot)
        };
        self.snapshot.get_or_init(load).clone()
    }

    /// A unique name for one writer's output of a checkpoint.
    pub fn new_piece(&self, snapshot: &dyn Snapshot, version: u64) -> String {
        Origin { owner: Owner::new(&self.marker_key, snapshot), run: self.run.load(Ordering::Relaxed), version }.new_piece()
    }

    pub fn add_writer(&self) {
        self.writers.fetch_add(1, Ordering::Relaxed);
    }

    /// The options of one writer.
    pub fn write_options(&self) -> WriteOptions {
        let buffer_bytes = self.write.buffer_bytes * (BUFFER_SHARES - 1) / self.writers.load(Ordering::Relaxed).max(1);
        WriteOptions { buffer_bytes, ..self.write.clone() }
    }

    /// Ends a writer of a job without checkpoints. The last one commits for all.
    pub fn finish_writer(&self, piece: Option<String>) -> Result<()> {
        let mut finished = self.finished.lock().unwrap_or_else(PoisonError::into_inner);
        finished.push(piece);
        if finished.len() < self.writers.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.commit(1, &Vec::from_iter(finished.drain(..).flatten()))
    }

    pub fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        match &self.publisher {
            Some(publisher) => {
                publisher.commit(self.run.load(Ordering::Relaxed), version, pieces).inspect_err(|error| self.note_failure(error))
            }
            None if pieces.is_empty() => Ok(()),
            None => Err(Diagnostic::internal("only worker 0 can commit to a lake table")),
        }
    }

    /// The cause of a writer's failure: in a local folder, a table that was dropped takes the open files with it.
    pub fn explain(&self, failure: Diagnostic) -> Diagnostic {
        let error = self.declared.load().err().filter(is_loss_of_rows).unwrap_or(failure);
        self.note_failure(&error);
        error
    }

    fn note_failure(&self, error: &Diagnostic) {
        if is_loss_of_rows(error) || error.code == Code::TableMismatch {
            self.job.refuse_table(&error.message);
        }
    }
}

/// The volume's folder is emptied, as a killed run leaves files there.
fn scratch_folder(run: &JobRun) -> Result<PathBuf> {
    let Some(checkpoints) = &run.checkpoints else { return Ok(std::env::temp_dir()) };
    let folder = checkpoints.folder.join(SCRATCH_FOLDER);
    let emptied = match fs::remove_dir_all(&folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::create_dir_all(&folder),
    };
    emptied.map_err(|error| {
        Diagnostic::new(Code::CheckpointFailed, format!("cannot prepare '{}': {error}", folder.display()))
            .hint("check the disk and the permissions of the checkpoint directory")
    })?;
    Ok(folder)
}
