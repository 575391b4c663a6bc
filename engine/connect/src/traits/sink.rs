//! The traits of sinks and their writers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use crate::connect::{ConnectorStatus, CoreInit, JobRun, Rejected, Ring, RowKind, RunCheckpoints};
use crate::error::{Diagnostic, Result};
use crate::ids::Epoch;
use crate::time::Watermark;

/// A sink, shared by the plan and all cores.
pub type SinkRef = Arc<dyn Sink>;

/// The key of a field's metadata that names the time zone of its local times; see [`Sink::stores_instants`].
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

/// A planned sink: its options are checked, nothing is open yet.
pub trait Sink: std::fmt::Debug + Send + Sync {
    /// Whether it writes to the process's stdout, which is then not used for anything else.
    fn writes_stdout(&self) -> bool {
        false
    }
    /// The local folder that it writes to, if any.
    fn folder(&self) -> Option<&Path> {
        None
    }
    /// What it writes to, such as "topic 'totals'", without secrets or a server's address. Checkpoints store the text, so that
    /// output is never published to another target after an edit; it must be the same in later releases.
    fn target(&self) -> Option<String> {
        self.folder().map(|folder| format!("folder '{}'", folder.display()))
    }
    /// Whether nobody will read its rows any more: the reader of a pipe has gone. A job ends when all its sinks are abandoned.
    fn is_abandoned(&self) -> bool {
        false
    }
    /// Whether it can take such changes (`Append` must always be true).
    fn accepts(&self, mode: ChangelogMode) -> bool;
    /// Extra details for EXPLAIN.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// Whether its writers may [reject rows](SinkWriter::take_rejected). Only on [`Ring::Io`].
    fn rejects_rows(&self) -> bool {
        false
    }
    /// Where its writers run.
    fn ring(&self) -> Ring;
    /// Whether its writers may run in several processes ([`JobRun::workers`]). Otherwise such a job is refused.
    fn supports_workers(&self) -> bool {
        false
    }
    /// Whether the target keeps the last row of each key, and outlives the job. Unless such a sink commits with checkpoints, the
    /// job corrects after a crash every key that it wrote since the last checkpoint. Only on [`Ring::Io`].
    fn stores_by_key(&self) -> bool {
        false
    }
    /// Whether [`Self::open`] accepts a schema with only some of the table's columns, in their order and with all of the key. The
    /// others keep their values.
    fn updates_columns(&self) -> bool {
        false
    }
    /// Whether the target may take different keys for equal, as PostgreSQL's `citext` does. Changes then all go to core 0, so
    /// that they stay in order. Asked after [`Self::begin`]; all workers must answer alike.
    fn needs_one_writer(&self) -> bool {
        false
    }
    /// Whether one process must write all rows. With several workers they then go to core 0; other writers get none.
    fn needs_one_publisher(&self) -> bool {
        false
    }
    /// Whether one commit publishes the rows of all workers. Worker 0 then gets all their parts, oldest checkpoint first, and the
    /// others get none; so a part must not depend on its worker's volume. Without checkpoints the job must be bounded, and with
    /// several workers all rows go to core 0.
    fn commits_globally(&self) -> bool {
        false
    }
    /// The default of `checkpoint.interval` for a job with this sink, if its commits are costly.
    fn checkpoint_interval(&self) -> Option<Duration> {
        None
    }
    /// Whether it may [hold back](Self::holds_back) output. With several workers, it then gets all rows on core 0 if a source
    /// [has transactions](crate::connect::Source::has_transactions), so that one commit publishes them, unless it
    /// [commits globally](Self::commits_globally).
    fn may_hold_back(&self) -> bool {
        false
    }
    /// Whether the target may store a TIMESTAMP column as an instant. In the schema of [`Self::open`], a column that was computed
    /// from an instant then has the metadata [`LOCAL_TIME_ZONE`].
    fn stores_instants(&self) -> bool {
        false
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
    /// Why a job with this table cannot have checkpoints, if that is known before it starts.
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        None
    }
    /// Whether it is known before the start that [`Self::begin_checkpoints`] returns `false`.
    fn is_at_least_once(&self) -> bool {
        false
    }
    /// Called after [`Self::begin`], if the job keeps checkpoints: `job` is its unique name, `run` counts its runs. Returns whether writers from
    /// now on publish rows only when they are [committed](Self::commit), so that each row appears exactly once despite crashes.
    /// `false`: rows after the last checkpoint are written again after a crash.
    fn begin_checkpoints(&self, _job: &str, _run: u64) -> Result<bool> {
        Ok(false)
    }
    /// Publishes parts that writers have [prepared](SinkWriter::prepare). Must be idempotent: after a crash the same ones are
    /// committed again.
    fn commit(&self, _pieces: &[String]) -> Result<()> {
        Ok(())
    }
    /// [`Self::commit`] with the checkpoint's number; the runtime only calls this. It gets the parts of all statements that
    /// write to the table, on a thread off the data path. Checkpoints continue while it blocks, and the next call then has the parts
    /// of all of them. After a crash the last two calls may be repeated, in order and with the same arguments.
    fn commit_version(&self, _version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() { Ok(()) } else { self.commit(pieces) }
    }
    /// A warning, returned once, that a commit has not found some of its parts and cannot tell whether they were published.
    /// Never blocks.
    fn take_missing_output(&self) -> Option<Diagnostic> {
        None
    }
    /// The disk space that these prepared parts take. It counts towards the limit of the job's unpublished output.
    fn piece_bytes(&self, _pieces: &[String]) -> u64 {
        0
    }
    /// The newest checkpoint of the job [`JobRun::checkpoints`] whose rows the target has; `None` if it has no record of the job.
    /// Changes nothing. Called instead of a run, before the job continues from a savepoint.
    fn published_version(&self, _run: &JobRun) -> Result<Option<u64>> {
        Ok(None)
    }
    /// The option, if any, by which the place of a key's changes in the target depends on their core. Such a sink refuses a rescale.
    fn places_by_core(&self) -> Option<&str> {
        None
    }
    /// The files in [`RunCheckpoints::folder`] that a new worker needs a copy of.
    fn shared_files(&self) -> &[&str] {
        &[]
    }
    /// Called before [`Self::commit_version`] if a source of this worker isn't [consistent](crate::connect::Source::is_consistent) at the
    /// checkpoint. `true` skips that call: the parts are passed again with the next checkpoint, also after a restart, so
    /// [`Self::remove_uncommitted`] must keep them. An earlier commit may be in progress; don't wait for it.
    fn holds_back(&self, _pieces: &[String]) -> Result<bool> {
        Ok(false)
    }
    /// Called at startup with parts that a sink of the same name has prepared in another revision of the job, and perhaps not
    /// published. They may be another connector's.
    fn commit_earlier(&self, _earlier: &RunCheckpoints, _pieces: &[String]) -> Result<()> {
        Ok(())
    }
    /// Called after a crash, before writers are opened and after all sinks have committed the checkpoint's parts: removes everything else
    /// that earlier runs of the job have prepared. Other sinks of the job may write to the same place.
    fn remove_uncommitted(&self) -> Result<()> {
        Ok(())
    }
    /// Like `remove_uncommitted`, for another job, by its name: an earlier revision of this one that can no longer be rolled back
    /// to.
    fn remove_uncommitted_of(&self, _job: &str) -> Result<()> {
        Ok(())
    }
    /// Opens this core's writer.
    fn open(&self, init: CoreInit, schema: SchemaRef, mode: ChangelogMode) -> Result<Box<dyn SinkWriter>>;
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
    fn end_epoch(&mut self, epoch: Epoch) -> Result<()>;
    /// A checkpoint between two epochs: makes everything that was written durable, and returns the parts that [`Sink::commit`]
    /// will publish.
    fn prepare(&mut self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
    /// The job ends normally: make everything durable and visible. The last call. Not called if [`Sink::begin_checkpoints`]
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
