//! The run context passed to sources and sinks, and the status that they report.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use twox_hash::XxHash3_64;

use crate::connect::earlier_rows::EarlierRows;
use crate::connect::{Position, TableRefusal, WriteHistory};
use crate::error::{Code, Diagnostic, RefusedRecord, Result};

/// Whether a job is ending.
pub trait RunFlags: fmt::Debug + Send + Sync {
    /// See [`JobRun::is_aborted`].
    fn is_aborted(&self) -> bool;
    /// See [`JobRun::is_stopped`].
    fn is_stopped(&self) -> bool;

    /// Names the row that a sink is about to fail on.
    #[doc(hidden)]
    fn note_cause(&self, _row: RefusedRecord) {}

    /// Ends the run with this error, unless it has failed already.
    #[doc(hidden)]
    fn end_with(&self, _failure: Diagnostic) {}
}

/// Copies a worker's checkpoint directory to an object store, or to other workers.
pub trait FileMirror: fmt::Debug + Send + Sync {
    /// See [`JobRun::persist_files`].
    fn persist(&self) -> Result<()>;

    /// Copies a range that was just written to a log, and the file's length. Only other workers keep logs, and they learn of a change
    /// to one in no other way.
    #[doc(hidden)]
    fn persist_write(&self, _file: &Path, _range: Range<u64>) -> Result<()> {
        Ok(())
    }
}

/// One run of a job, as one source or sink sees it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct JobRun {
    /// The user's name of the job.
    pub name: String,
    /// How many cores it has, over all workers.
    pub cores: usize,
    /// Its memory budget in this process.
    pub memory_bytes: usize,
    /// The budget of one source or sink for in-flight records, in this process.
    pub buffer_bytes: usize,
    /// `None` if the job keeps no checkpoints.
    pub checkpoints: Option<RunCheckpoints>,
    /// Whether another definition of the job has a checkpoint on its volumes.
    pub has_other_revisions: bool,
    /// The names of the tables that the job writes to.
    pub sink_tables: Vec<String>,
    /// The [target](crate::connect::PlannedSink::target) of each of `sink_tables`.
    pub sink_targets: Vec<Option<String>>,
    /// Whether the job runs in latency mode, in which connectors don't wait to fill batches by default.
    pub prefers_latency: bool,
    is_new_target: bool,
    is_resync: bool,
    /// Shared by all tables of the run.
    earlier_rows: Arc<EarlierRows>,
    query_hash: Option<u64>,
    write_history: Option<Arc<WriteHistory>>,
    has_updates: bool,
    skips_bad_records: bool,
    takes_refused_rows: bool,
    /// The sink's name, if it [may be paused](crate::connect::SinkCapabilities::may_be_paused).
    pausable_sink: Option<String>,
    mirror: Option<Arc<dyn FileMirror>>,
    flags: Option<Arc<dyn RunFlags>>,
    worker: usize,
    /// How many other workers there are.
    peers: usize,
    agreed_now_us: Option<i64>,
    generation: Option<Generation>,
}

/// Identifies a run to a keyed target, so that the target can reject the writes of earlier runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Generation {
    /// The same in all runs that replace each other.
    pub job: String,
    /// Runs of one series are numbered in order. 0: there is no order, and the last run to start wins.
    pub series: u64,
    /// The run's number in its series.
    pub run: u64,
    /// Unique to the run, and the same on all its workers.
    pub token: u64,
}

impl JobRun {
    /// A run without checkpoints.
    #[must_use]
    pub fn new(name: &str, cores: usize, memory_bytes: usize, flags: Arc<dyn RunFlags>) -> Self {
        Self { name: name.to_owned(), cores, memory_bytes, flags: Some(flags), ..Self::default() }.shared_by(1)
    }

    /// The same run as `worker` of `workers` sees it. `now_us` is [`Self::agreed_now_us`].
    #[must_use]
    pub fn on_worker(self, worker: usize, workers: usize, now_us: i64) -> Self {
        Self { worker, peers: workers.saturating_sub(1), agreed_now_us: (workers > 1).then_some(now_us), ..self }
    }

    /// Names the run. `uid` outlasts the job's revisions and volumes; `checkpoint_job` is [`RunCheckpoints::job`]. Call it after
    /// [`Self::on_worker`].
    #[must_use]
    pub fn with_generation(self, uid: Option<&str>, checkpoint_job: Option<&str>, run: u64) -> Self {
        // Only workers agree on run numbers: a single process may have been restored from a backup.
        let series = checkpoint_job.filter(|_| self.peers > 0).map_or(0, |job| XxHash3_64::oneshot(job.as_bytes()) | 1);
        let token = match self.agreed_now_us {
            Some(now_us) => XxHash3_64::oneshot_with_seed(run, &now_us.to_le_bytes()),
            None => RandomState::new().hash_one(run),
        };
        Self { generation: uid.or(checkpoint_job).map(|job| Generation { job: job.to_owned(), series, run, token }), ..self }
    }

    /// Sets what [`Self::persist_files`] calls.
    #[must_use]
    pub fn with_mirror(self, mirror: Arc<dyn FileMirror>) -> Self {
        Self { mirror: Some(mirror), ..self }
    }

    /// Makes the synced files in [`RunCheckpoints::folder`] outlast this machine, if the checkpoints do.
    pub fn persist_files(&self) -> Result<()> {
        self.mirror.as_ref().map_or(Ok(()), |mirror| mirror.persist())
    }

    /// For a connector that keeps a log.
    #[doc(hidden)]
    #[must_use]
    pub fn mirror(&self) -> Option<Arc<dyn FileMirror>> {
        self.mirror.clone()
    }

    /// Sets [`Self::write_history`] and [`Self::has_updates`].
    #[must_use]
    pub fn with_write_history(self, history: Arc<WriteHistory>, has_updates: bool) -> Self {
        Self { write_history: Some(history), has_updates, ..self }
    }

    /// Whether the job keeps checkpoints, and updates or deletes the sink's rows by key. Rows that are only inserted are all
    /// written again by a replay.
    #[must_use]
    pub fn has_updates(&self) -> bool {
        self.has_updates
    }

    /// For a sink that [stores by key](crate::connect::SinkCapabilities::stores_by_key); `None` if the job keeps no checkpoints.
    #[must_use]
    pub fn write_history(&self) -> Option<&Arc<WriteHistory>> {
        self.write_history.as_ref()
    }

    /// Sets [`Self::skips_bad_records`].
    #[must_use]
    pub fn with_skipped_records(self, skips_bad_records: bool) -> Self {
        Self { skips_bad_records, ..self }
    }

    /// Whether the source's `on_error` lets the job continue after a bad record.
    #[must_use]
    pub fn skips_bad_records(&self) -> bool {
        self.skips_bad_records
    }

    /// Says that the job passes the dead letters of the sink's commits on to their table.
    #[doc(hidden)]
    #[must_use]
    pub fn with_refused_rows(self, takes_refused_rows: bool) -> Self {
        Self { takes_refused_rows, ..self }
    }

    pub(crate) fn takes_refused_rows(&self) -> bool {
        self.takes_refused_rows
    }

    /// See [`RunFlags::note_cause`].
    pub(crate) fn note_cause(&self, row: RefusedRecord) {
        if let Some(flags) = &self.flags {
            flags.note_cause(row);
        }
    }

    /// Enables [`Self::refuse_table`] for a sink of this name.
    #[doc(hidden)]
    #[must_use]
    pub fn with_pausable_sink(self, name: Option<&str>) -> Self {
        Self { pausable_sink: name.map(str::to_owned), ..self }
    }

    /// Call it before failing because the target can't hold the sink's table. If that may be paused, the run ends with TR-3275 instead.
    #[doc(hidden)]
    pub fn refuse_table(&self, reason: &str) {
        let (Some(sink), Some(checkpoints), Some(flags)) = (&self.pausable_sink, &self.checkpoints, &self.flags) else { return };
        match TableRefusal::store(checkpoints, reason).and_then(|is_new| self.persist_files().map(|()| is_new)) {
            Ok(false) => {}
            Ok(true) => {
                let error = Diagnostic::new(Code::TableRefused, format!("the target of `{sink}` has refused it: {reason}"));
                flags.end_with(error.hint("the job goes on without that table, and a warning says how to bring it back"));
            }
            Err(error) => flags.end_with(error),
        }
    }

    /// Like [`Self::refuse_table`], for the table's columns. A first start stops instead, so that the user sees what is wrong.
    #[doc(hidden)]
    pub fn refuse_columns(&self, reason: &str) {
        if self.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.version > 0) {
            self.refuse_table(reason);
        }
    }

    /// The position of a sink table among those with the same target, and their number.
    #[must_use]
    pub fn rank_at_target(&self, table: &str) -> (usize, usize) {
        let all = || self.sink_tables.iter().zip(&self.sink_targets);
        let Some((_, own)) = all().find(|(name, _)| *name == table) else { return (0, 1) };
        let alike = || all().filter(|(_, target)| *target == own);
        (alike().take_while(|(name, _)| *name != table).count(), alike().count())
    }

    /// A copy for a table to keep. With the lists of sinks, a job's memory would grow with the square of its tables.
    #[doc(hidden)]
    #[must_use]
    pub fn without_sinks(&self) -> Self {
        Self { sink_tables: Vec::new(), sink_targets: Vec::new(), ..self.clone() }
    }

    /// Sets [`Self::is_new_target`]. Call it after [`Self::with_generation`].
    #[must_use]
    pub fn with_new_target(self) -> Self {
        let generation = self.generation.map(|generation| Generation { series: 0, ..generation });
        Self { is_new_target: true, generation, ..self }
    }

    /// Whether the job resumes from a checkpoint, but this volume has no record of the sink's target: the sink was added or
    /// changed, the worker is new, or the state is from a savepoint. The sink then takes over what the target has recorded up to
    /// that checkpoint, whichever run wrote it.
    #[must_use]
    pub fn is_new_target(&self) -> bool {
        self.is_new_target
    }

    /// Sets [`Self::is_resync`].
    #[must_use]
    pub fn with_resync(self, is_resync: bool) -> Self {
        Self { is_resync, ..self }
    }

    /// Whether the sink's next commit [replaces](crate::connect::SinkCapabilities::REPLACE_ROWS) its target's rows. It then doesn't
    /// matter what the target has lost.
    #[must_use]
    pub fn is_resync(&self) -> bool {
        self.is_resync
    }

    /// Whether it is a [resynchronization](Self::is_resync) of a job that has run before.
    #[doc(hidden)]
    #[must_use]
    pub fn is_reload(&self) -> bool {
        self.is_resync && self.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.version > 0)
    }

    /// Sets the hash of a sink's query and of the servers that it reads. Only for a sink whose rows all come from new snapshots, and
    /// which can replace those of its target.
    #[doc(hidden)]
    #[must_use]
    pub fn with_query_hash(self, query_hash: Option<u64>) -> Self {
        Self { query_hash, ..self }
    }

    pub(crate) fn query_hash(&self) -> Option<u64> {
        self.query_hash
    }

    /// What the run's sinks have found in their targets.
    #[doc(hidden)]
    #[must_use]
    pub fn earlier_rows(&self) -> &EarlierRows {
        &self.earlier_rows
    }

    /// `None` if nothing links the run to earlier ones: the job has neither checkpoints nor a UID.
    #[must_use]
    pub fn generation(&self) -> Option<&Generation> {
        self.generation.as_ref()
    }

    /// Reports that the target refuses what fencing needs. A single worker goes on, as it did before there were fences, and so does
    /// an exactly-once sink, whose commits protect it.
    pub fn report_unfenced(&self, refusal: Diagnostic, is_exactly_once: bool) -> Result<()> {
        if self.workers() > 1 && !is_exactly_once {
            return Err(refusal);
        }
        tracing::warn!(code = %refusal.code, hint = refusal.hint.as_deref(), "{}", refusal.message);
        Ok(())
    }

    /// The ordinal of this process among the job's workers.
    #[must_use]
    pub fn worker(&self) -> usize {
        self.worker
    }

    /// How many processes run the job. Each has the same number of cores, and its own instance of every source and sink.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.peers + 1
    }

    /// The cores of this process. Readers and writers are opened only for these.
    #[must_use]
    pub fn local_cores(&self) -> Range<usize> {
        let each = self.cores / self.workers();
        self.worker * each..(self.worker + 1) * each
    }

    /// The time that all workers take as the start of the run, µs since 1970; `None` with one worker.
    #[must_use]
    pub fn agreed_now_us(&self) -> Option<i64> {
        self.agreed_now_us
    }

    /// Divides the buffer budget among `tables` sources and sinks. Their total is a third of the state budget, which in a pod is
    /// half of the remaining memory.
    #[must_use]
    pub fn shared_by(self, tables: usize) -> Self {
        Self { buffer_bytes: self.memory_bytes / 3 / tables.max(1), ..self }
    }

    /// Returns a copy with checkpoints.
    #[must_use]
    pub fn with_checkpoints(&self, checkpoints: RunCheckpoints) -> Self {
        Self { checkpoints: Some(checkpoints), ..self.clone() }
    }

    /// Whether the job is aborting. Blocked calls then return with TR-3006 or TR-3007, which doesn't count as a failure.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.flags.as_ref().is_some_and(|flags| flags.is_aborted())
    }

    /// Whether sources stop reading; sinks still write what was read.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.flags.as_ref().is_some_and(|flags| flags.is_stopped())
    }
}

/// The checkpoints of a job, as one source or sink sees them.
#[derive(Clone, Debug, Default)]
pub struct RunCheckpoints {
    /// The job's unique name; it lasts as long as the directory of its checkpoints.
    pub job: String,
    /// The checkpoint that the job resumes from; 0: none.
    pub version: u64,
    /// A folder of the table's own beside the checkpoints. It may not exist yet.
    pub folder: PathBuf,
    /// The positions of all cores in that checkpoint, for a source that [follows checkpoints](crate::connect::CheckpointListener).
    /// Those of other workers' cores are empty.
    pub positions: Vec<Position>,
}

impl RunCheckpoints {
    /// Whether the folder of any table that the job has or once had contains a file of this name.
    #[doc(hidden)]
    #[must_use]
    pub fn any_table_has(&self, file: &str) -> bool {
        let folders = self.folder.parent().and_then(|volume| volume.read_dir().ok());
        folders.into_iter().flatten().flatten().any(|folder| folder.path().join(file).exists())
    }
}

/// The status of a source's or sink's connection to its external system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectorStatus {
    /// Records that a source has yet to read, or a sink to send. A job adds the rows that wait between a reader and its core.
    pub behind: Option<u64>,
    /// What it waits for, such as an unreachable server.
    pub waits_for: Option<String>,
    /// Records that produced no rows since the start, by cause.
    pub counts: Vec<(&'static str, u64)>,
}

/// A source's position in a server's log. The server keeps the log from there on, even while the job doesn't run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Slot {
    /// The slot and its server, for messages.
    pub name: String,
    /// How much log the server retained for it at the last check.
    pub retained_bytes: u64,
}

impl Slot {
    /// Creates a slot description.
    #[must_use]
    pub fn new(name: String, retained_bytes: u64) -> Self {
        Self { name, retained_bytes }
    }
}
