//! The traits of sinks and their writers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use crate::connect::earlier_rows::OwnedTarget;
use crate::connect::offline::OfflineOutbox;
use crate::connect::{ConnectorStatus, CoreInit, JobRun, Rejected, Ring, RowKind, RunCheckpoints, Sink};
use crate::error::{Diagnostic, Result};
use crate::ids::Epoch;
use crate::time::Watermark;

/// A sink, shared by the plan and all cores. Call it through `planned()` and `capabilities()`.
pub type SinkRef = Arc<dyn Sink>;

/// The key of a field's metadata that names the time zone of its local times; see [`SinkCapabilities::stores_instants`].
pub const LOCAL_TIME_ZONE: &str = "tiderace.local-time-zone";

/// Net changes of an epoch, or a part of them, for a sink.
#[derive(Clone, Debug)]
pub struct Changes {
    /// One row per change. A row of weight n appears n times.
    pub rows: RecordBatch,
    /// What happened to each row; `None` when all are inserted.
    pub kinds: Option<Vec<RowKind>>,
}

/// The kinds of change that a sink gets, decided when the job is planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangelogMode {
    /// Only `+I`.
    Append,
    /// `+I`, `+U` and `-D`, identified by the primary key: no old images.
    Upsert,
    /// All four kinds.
    Retract,
}

/// A planned sink: its options are checked, nothing is open yet. An `Arc` of it is a [`SinkRef`].
pub trait PlannedSink: std::fmt::Debug + Send + Sync + 'static {
    /// Whether it can take such changes (`Append` must always be true).
    fn accepts(&self, mode: ChangelogMode) -> bool;
    /// Sets the capabilities that differ from the default. Called often and on any thread, so it takes no lock and does no I/O.
    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>);
    /// Opens this core's writer.
    fn open(&self, init: CoreInit, schema: SchemaRef, mode: ChangelogMode) -> Result<Box<dyn SinkWriter>>;
    /// What it writes to, such as "topic 'totals'", without secrets or a server's address. Checkpoints store the text, so that
    /// output is never published to another target after an edit; it must be the same in later releases.
    fn target(&self) -> Option<String> {
        None
    }
    /// The first call of a run, made once. The job can't be stopped before writers are opened, so waits until then need a
    /// timeout.
    fn begin(&self, _run: &JobRun) -> Result<()> {
        Ok(())
    }
    /// Called when the run ends, successfully or not.
    fn end(&self) {}
    /// The status of the connection to the external system. Never blocks.
    fn status(&self) -> ConnectorStatus {
        ConnectorStatus::default()
    }
    /// Extra details for EXPLAIN.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// Whether nobody will read its rows any more: the reader of a pipe has gone. A job ends when all its sinks are abandoned.
    fn is_abandoned(&self) -> bool {
        false
    }
    /// Whether the target may take different keys for equal, as PostgreSQL's `citext` does. Changes then all go to core 0, so
    /// that they stay in order. Asked after [`Self::begin`]; all workers must answer alike.
    fn needs_one_writer(&self) -> bool {
        false
    }
}

/// What a sink can do, and the optional traits that it implements. By default it has none, and runs on [`Ring::Io`].
#[derive(Clone, Copy, Default)]
#[non_exhaustive]
pub struct SinkCapabilities<'a> {
    /// Where its writers run.
    pub ring: Ring,
    /// Whether its writers may run in several processes ([`JobRun::workers`]). Otherwise such a job is refused.
    pub supports_workers: bool,
    /// Whether it writes to the process's stdout, which is then not used for anything else.
    pub writes_stdout: bool,
    /// The local folder that it writes to, if any.
    pub folder: Option<&'a Path>,
    /// Whether its writers may [reject rows](SinkWriter::take_rejected). Only on [`Ring::Io`].
    pub rejects_rows: bool,
    /// Whether the target keeps the last row of each key, and outlives the job. Unless such a sink commits with checkpoints, the
    /// job corrects after a crash every key that it wrote since the last checkpoint. Only on [`Ring::Io`].
    pub stores_by_key: bool,
    /// Whether [`PlannedSink::open`] accepts a schema with only some of the table's columns, in their order and with all of the key. The
    /// others keep their values.
    pub updates_columns: bool,
    /// Whether the target may store a TIMESTAMP column as an instant. In the schema of [`PlannedSink::open`], a column that was computed
    /// from an instant then has the metadata [`LOCAL_TIME_ZONE`].
    pub stores_instants: bool,
    /// Whether one process must write all rows. With several workers they then go to core 0; other writers get none.
    pub needs_one_publisher: bool,
    /// Whether one commit publishes the rows of all workers. Worker 0 then gets all their parts, oldest checkpoint first, and the
    /// others get none; so a part must not depend on its worker's volume. Without checkpoints the job must be bounded, and with
    /// several workers all rows go to core 0.
    pub commits_globally: bool,
    /// The default of `checkpoint.interval` for a job with this sink, if its commits are costly.
    pub checkpoint_interval: Option<Duration>,
    /// Whether it may [hold back](TwoPhaseCommit::holds_back) output. With several workers, it then gets all rows on core 0 if a source
    /// [has transactions](crate::connect::SourceCapabilities::has_transactions), so that one commit publishes them, unless it
    /// [commits globally](Self::commits_globally).
    pub may_hold_back: bool,
    /// Whether it is known before the start that it won't commit with checkpoints.
    pub is_at_least_once: bool,
    /// The option, if any, by which the place of a key's changes in the target depends on their core. Such a sink refuses a rescale.
    pub places_by_core: Option<&'a str>,
    /// The files in [`RunCheckpoints::folder`] that a new worker needs a copy of.
    pub shared_files: &'a [&'a str],
    /// Whether it can be resynchronized: it has a key, [holds back](TwoPhaseCommit::holds_back) its output, and knows the piece
    /// [`Self::REPLACE_ROWS`].
    pub replaces_rows: bool,
    /// It commits with checkpoints.
    pub two_phase_commit: Option<&'a dyn TwoPhaseCommit>,
    /// It knows the output of earlier runs.
    pub commit_recovery: Option<&'a dyn CommitRecovery>,
    /// It can tell whether other jobs write to its target.
    #[doc(hidden)]
    pub owned_target: Option<&'a dyn OwnedTarget>,
    /// Whether a restarted job may run without it while its target is down. [`PlannedSink::begin`] and [`PlannedSink::end`] are
    /// then called repeatedly, and [`TwoPhaseCommit::remove_uncommitted`] must spare what other workers have yet to publish.
    #[doc(hidden)]
    pub may_start_offline: bool,
    /// Meanwhile it takes rows. Otherwise they wait.
    #[doc(hidden)]
    pub offline_outbox: Option<&'a dyn OfflineOutbox>,
    /// Whether its commits may [store dead letters](crate::connect::refusals::Refusals::store).
    #[doc(hidden)]
    pub stores_refused_rows: bool,
    /// Whether the job [goes on without it](JobRun::refuse_table) if its target refuses the table.
    #[doc(hidden)]
    pub may_be_paused: bool,
    /// Whether it keeps the sinks that it commits with from holding a snapshot back.
    #[doc(hidden)]
    pub forces_partial_commits: bool,
    /// Whether programs can commit with [`Sink::commit`], which names no checkpoint.
    pub(crate) commits_without_version: bool,
}

impl SinkCapabilities<'_> {
    /// A piece that the job adds to those of worker 0. Their commit then also deletes every key that they don't leave a row for.
    pub const REPLACE_ROWS: &'static str = "replace-rows";

    /// Whether the pieces have [`Self::REPLACE_ROWS`].
    #[must_use]
    pub fn is_replacement(pieces: &[String]) -> bool {
        pieces.iter().any(|piece| piece == Self::REPLACE_ROWS)
    }
}

/// A sink that publishes rows with checkpoints, exactly once.
pub trait TwoPhaseCommit {
    /// Why a job with this table cannot have checkpoints, if that is known before it starts.
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        None
    }
    /// Called after [`PlannedSink::begin`], if the job keeps checkpoints: `job` is its unique name, `run` counts its runs. Returns
    /// whether writers from now on publish rows only when they are [committed](Self::commit), so that each row appears exactly once
    /// despite crashes. `false`: rows after the last checkpoint are written again after a crash.
    fn begin_checkpoints(&self, _job: &str, _run: u64) -> Result<bool> {
        Ok(true)
    }
    /// Publishes the parts, perhaps none, that the table's writers have [prepared](SinkWriter::prepare) up to checkpoint `version`.
    /// Must be idempotent. Runs on a thread off the data path. Checkpoints continue while it blocks, and the next call then has the parts
    /// of all of them. After a crash the last two calls may be repeated, in order and with the same arguments.
    fn commit(&self, version: u64, pieces: &[String]) -> Result<()>;
    /// Called at a start, before [`Self::commit`] is repeated for parts of an earlier run. `true`: that call comes while rows flow
    /// instead, so that a target that is down doesn't hold up the start, and [`Self::remove_uncommitted`] must keep the parts.
    ///
    /// Answer `true` only if no commit of `version` has returned, and then also for later parts. Those may be merged into the next
    /// checkpoint, as their commit has never begun.
    #[doc(hidden)]
    fn defers_commit(&self, _version: u64, _pieces: &[String]) -> Result<bool> {
        Ok(false)
    }
    /// Names the parts of a stored checkpoint that wait behind a [`Self::commit`] in progress. They are still committed later, so
    /// a sink whose rows have no order may only send them early. Never blocks.
    #[doc(hidden)]
    fn note_waiting(&self, _pieces: &[String]) {}
    /// Called after a crash, before writers are opened and after all sinks have committed the checkpoint's parts: removes everything else
    /// that earlier runs of the job have prepared. Other sinks of the job may write to the same place.
    fn remove_uncommitted(&self) -> Result<()>;
    /// The disk space that these prepared parts take. It counts towards the limit of the job's unpublished output.
    fn piece_bytes(&self, _pieces: &[String]) -> u64 {
        0
    }
    /// Called before [`Self::commit`] if a source of this worker isn't
    /// [consistent](crate::connect::CheckpointListener::is_consistent) at the checkpoint. `true` skips that call: the parts are
    /// passed again with the next checkpoint, also after a restart, so [`Self::remove_uncommitted`] must keep them. An earlier
    /// commit may be in progress; don't wait for it.
    fn holds_back(&self, _pieces: &[String]) -> Result<bool> {
        Ok(false)
    }
    /// Whether its target refers to another table, so that it can't commit while that is held back. Never blocks.
    #[doc(hidden)]
    fn has_foreign_keys(&self) -> bool {
        false
    }
}

/// A sink with [`TwoPhaseCommit`] whose output outlasts savepoints and revisions of the job.
pub trait CommitRecovery {
    /// The newest checkpoint of the job [`JobRun::checkpoints`] whose rows the target has; `None` if it has no record of the job.
    /// Changes nothing. Called instead of a run, before the job continues from a savepoint.
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>>;
    /// Called at startup with parts that a sink of the same name has prepared in another revision of the job, and perhaps not
    /// published. They may be another connector's.
    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()>;
    /// Like [`TwoPhaseCommit::remove_uncommitted`], for the named revision of the job, which can no longer be rolled back to.
    fn remove_uncommitted_of(&self, _job: &str) -> Result<()> {
        Ok(())
    }
    /// A warning, returned once, that a commit has not found some of its parts and cannot tell whether they were published.
    /// Never blocks.
    fn take_missing_output(&self) -> Option<Diagnostic> {
        None
    }
}

/// One core's writer of a sink. Calls come in epoch order; none follows an error.
pub trait SinkWriter: Send {
    /// Writes changes of `epoch`.
    fn write(&mut self, epoch: Epoch, changes: &Changes) -> Result<()>;
    /// A way for the core to write without waking the writer's thread. Called once, first, on [`Ring::Io`].
    fn direct(&mut self) -> Option<Box<dyn DirectWriter>> {
        None
    }

    /// The rows that the last [`Self::write`] skipped because the target rejected them; `on_error` applies to them.
    fn take_rejected(&mut self) -> Vec<Rejected> {
        Vec::new()
    }
    /// The watermark at the end of the running epoch; called before that epoch's `end_epoch`. Only matters to sinks that wait for event
    /// time (to complete a partition).
    fn watermark(&mut self, _watermark: Watermark) -> Result<()> {
        Ok(())
    }
    /// All changes of `epoch` were written. Data need not be durable yet.
    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        Ok(())
    }
    /// A checkpoint between two epochs: makes everything that was written durable, and returns the parts that [`TwoPhaseCommit::commit`]
    /// will publish.
    fn prepare(&mut self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
    /// The job ends normally: make everything durable and visible. The last call. Not called if [`TwoPhaseCommit::begin_checkpoints`]
    /// returned `true`: then the last checkpoint publishes the rest.
    fn finish(&mut self) -> Result<()>;
}

/// Takes a [`SinkWriter`]'s calls on the core, while no rows wait for the writer's thread. It never blocks. It may overtake the
/// writer's other calls, so it doesn't suit sinks that commit with checkpoints.
pub trait DirectWriter: Send {
    /// Writes changes if that needs no waiting. `false`: they go to [`SinkWriter::write`].
    fn try_write(&mut self, changes: &Changes) -> bool;
    /// Replaces [`SinkWriter::watermark`] and [`SinkWriter::end_epoch`] for this epoch.
    fn end_epoch(&mut self, epoch: Epoch);
}
