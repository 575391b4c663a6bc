//! The traits of sources and their readers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use serde_json::Value;

use crate::batch::Weights;
use crate::connect::composite::Continuation;
use crate::connect::copy::CopiedTable;
use crate::connect::log_progress::LogProgress;
use crate::connect::replay::Replayable;
use crate::connect::{ConnectorStatus, CoreInit, JobRun, Rejected, Ring, ScanHints, Slot, Source, lookup};
use crate::error::{Diagnostic, Result};
use crate::format::filter::RowFilter;
use crate::ids::{CoreId, SplitId};

/// A source, shared by the plan and all cores. Call it through `planned()` and `capabilities()`.
pub type SourceRef = Arc<dyn Source>;
/// A source of any connector; `as_any()` gives its own type.
pub type AnySource<'a> = &'a dyn Source;

/// A planned source: its options are checked, nothing is open yet. An `Arc` of it is a [`SourceRef`].
pub trait PlannedSource: std::fmt::Debug + Send + Sync + 'static {
    /// The columns that readers deliver: the physical columns that the plan needs, then metadata columns.
    fn schema(&self) -> SchemaRef;
    /// Sets the capabilities that differ from the default. Called often and on any thread, so it takes no lock and does no I/O.
    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>);
    /// Opens this core's share of the splits. The shares are disjoint and together the whole input, for any `cores`.
    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>>;
    /// Like [`Self::open`], for a reader that resumes at a previous run's position. Input that was read completely may be gone.
    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        let mut reader = self.open(init)?;
        reader.resume(position)?;
        Ok(reader)
    }
    /// Called once at the start of a run, before readers are opened. The place to list splits for all cores. The job can't be
    /// stopped yet, so waits need a timeout.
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
    /// The names of the partitions that this worker's cores read now, for its status. Never blocks.
    fn assigned_splits(&self) -> Vec<String> {
        Vec::new()
    }
    /// Called by each core at the end of each epoch with its watermark, µs since 1970. Takes no lock.
    fn watermark_reached(&self, _watermark_us: i64) {}
}

/// What a source can do, and the optional traits that it implements. By default it has none, and runs on [`Ring::Io`].
#[derive(Clone, Copy, Default)]
#[non_exhaustive]
pub struct SourceCapabilities<'a> {
    /// Where its readers run.
    pub ring: Ring,
    /// Whether the input ends by itself.
    pub is_bounded: bool,
    /// Whether rows are only ever inserted. `false` for `debezium-json` and the like.
    pub is_append_only: bool,
    /// Whether its readers may run in several processes ([`JobRun::workers`]). Otherwise such a job is refused.
    pub supports_workers: bool,
    /// Whether [`CheckpointListener::is_consistent`] can be false. Such a source must be read by worker 0.
    pub has_transactions: bool,
    /// Whether it can be resynchronized: without a position it delivers all current rows, and isn't consistent until it has.
    pub begins_with_snapshot: bool,
    /// Whether the last column of [`PlannedSource::schema`] is the metadata [`UNCHANGED`](crate::connect::UNCHANGED).
    pub marks_unchanged: bool,
    /// Whether its last column is the metadata [`RELOAD_STEP`](crate::connect::reload::RELOAD_STEP). Core 0 must read it.
    #[doc(hidden)]
    pub reloads: bool,
    /// Whether a [snapshot](LookupSource::snapshot) keeps its rows while the table changes.
    pub has_immutable_snapshots: bool,
    /// Whether a stop may drop the rows that its readers have read ahead, as a run that resumes at the position before them reads
    /// them again. Not so if their sender was promised that a stop processes them.
    #[doc(hidden)]
    pub can_drop_read_ahead: bool,
    /// The maximum fractional-second precision of its times; `None`: no limit.
    pub time_digits: Option<u8>,
    /// It resumes from checkpoints.
    pub resumable: Option<&'a dyn Resumable>,
    /// It follows checkpoints.
    pub checkpoint_listener: Option<&'a dyn CheckpointListener>,
    /// It may have a replication slot.
    pub slot: Option<&'a dyn ReplicationSlot>,
    /// It talks to other workers.
    pub peer_messages: Option<&'a dyn PeerMessages>,
    /// It skips unneeded input.
    pub pushdown: Option<&'a dyn Pushdown>,
    /// It serves lookup joins.
    pub lookups: Option<&'a dyn LookupSource>,
    /// It knows its input in advance.
    pub known_input: Option<&'a dyn KnownInput>,
    /// It works together with other sources.
    pub linked: Option<&'a dyn LinkedSource>,
    /// It can be the live part of a `hybrid` table.
    #[doc(hidden)]
    pub continuation: Option<&'a dyn Continuation>,
    /// It reads a table of a copied database.
    #[doc(hidden)]
    pub copied_table: Option<&'a Arc<CopiedTable>>,
    /// Its changes reach their sink in order, and only the last of each key counts: earlier ones need not add up.
    #[doc(hidden)]
    pub last_change_counts: bool,
    /// It follows a database's log, for whose positions a read can wait. Core 0 must read it.
    #[doc(hidden)]
    pub log_progress: Option<&'a LogProgress>,
    /// It can tell its server from others that have the same address.
    #[doc(hidden)]
    pub server: Option<&'a dyn IdentifiedServer>,
    /// It can deliver again what a job has read.
    #[doc(hidden)]
    pub replayable: Option<&'a dyn Replayable>,
    /// Its watermark never exceeds this time, not even at its end. µs since 1970.
    #[doc(hidden)]
    pub watermark_max_us: Option<i64>,
}

/// The server of a source that [begins with a snapshot](SourceCapabilities::begins_with_snapshot).
#[doc(hidden)]
pub trait IdentifiedServer {
    /// Asks the server.
    fn server_id(&self) -> Result<String>;
}

impl<'a> SourceCapabilities<'a> {
    /// [`Self::resumable`], for a source that has stored positions.
    pub fn require_resumable(&self) -> Result<&'a dyn Resumable> {
        self.resumable.ok_or_else(|| Diagnostic::internal("the source does not report positions"))
    }
}

/// What [`Resumable::check_edit`] may use if it takes long.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct EditContext<'a> {
    /// Is told each step.
    pub progress: &'a dyn Fn(&str),
    /// Whether the start is no longer wanted.
    pub is_cancelled: &'a dyn Fn() -> bool,
    /// A folder for temporary files without a name.
    pub scratch: &'a Path,
}

impl<'a> EditContext<'a> {
    /// With these fields.
    pub fn new(progress: &'a dyn Fn(&str), is_cancelled: &'a dyn Fn() -> bool, scratch: &'a Path) -> Self {
        Self { progress, is_cancelled, scratch }
    }
}

impl std::fmt::Debug for EditContext<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EditContext").field("scratch", &self.scratch).finish_non_exhaustive()
    }
}

/// A source whose readers report positions, from which another process can resume. Checkpoints need it.
pub trait Resumable {
    /// Turns the positions of all cores of a previous run into one for each of `cores` cores, which run in `workers` processes.
    /// Together the new positions leave exactly the same input unread. Called on a source that has not begun; may do I/O.
    fn redistribute(&self, positions: &[Position], cores: usize, workers: usize) -> Result<Vec<Position>>;
    /// Fails if the input after these positions of a savepoint is gone. `is_new_job`: the job that wrote them may still exist, so
    /// what belongs to it must not be used unasked. Called on a source that has not begun; may do I/O, but changes nothing.
    fn check_positions(&self, _positions: &[Position], _is_new_job: bool) -> Result<()> {
        Ok(())
    }
    /// Fails if it would give wrong rows from the positions of all cores of `before`, which it replaces after an edit or an upgrade.
    /// Called on a source that has not begun; may do I/O, but changes nothing.
    fn check_edit(&self, _before: AnySource<'_>, _positions: &[Position], _context: EditContext<'_>) -> Result<()> {
        Ok(())
    }
    /// Why a job with this table cannot have checkpoints, if that is known before it starts.
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        None
    }
}

/// A source that gets the positions of all cores, in [`PlannedSource::begin`] and after each checkpoint.
pub trait CheckpointListener {
    /// Called when a checkpoint with these positions is complete: earlier input is never requested again.
    fn checkpointed(&self, _positions: &[Position]) -> Result<()> {
        Ok(())
    }
    /// Whether the input up to these positions is a state that the external system has had: not so within a snapshot or a
    /// transaction. See [`TwoPhaseCommit::holds_back`](crate::connect::TwoPhaseCommit::holds_back).
    fn is_consistent(&self, _positions: &[Position]) -> bool {
        true
    }
}

/// A source for which a server retains its log. It must also be a [`CheckpointListener`].
pub trait ReplicationSlot {
    /// Whether its position is held by a replication slot, which can't go back to an earlier checkpoint.
    fn has_slot(&self) -> bool;
    /// The slot that this run has taken, if that outlives the run. Never blocks.
    fn slot(&self) -> Option<Slot>;
    /// Drops its slot, after which no checkpoint of the job is usable; returns a sentence describing what was done. `None`: it
    /// never has one. Called without a run or after one, perhaps twice; waits need a timeout.
    fn drop_slot(&self) -> Result<Option<String>>;
}

/// A source that exchanges messages with its instances on other workers.
pub trait PeerMessages {
    /// Takes the messages for this source on other workers, each with the receiver's ordinal. Called several times a second while
    /// rows flow. Within a run, messages arrive once and in order. Never blocks.
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)>;
    /// Receives a message from this source on worker `from`. An error aborts the run. Never blocks.
    fn receive_peer_message(&self, from: usize, message: &[u8]) -> Result<()>;
}

/// A source that can skip input that the job doesn't need.
pub trait Pushdown {
    /// The same source without the rows whose `column` (an index into [`PlannedSource::schema`]) has none of `values`, if it can
    /// skip them more cheaply than a filter would. Skipped rows don't move the watermark; readers count them
    /// ([`SourceReader::rows_left_out`]). When this returns `Some`, the filter may be dropped.
    fn restrict(&self, _column: usize, _values: &[ScalarValue]) -> Option<SourceRef> {
        None
    }
    /// The same source, which uses `hints` to skip and order its input; `None` if it has no use for any hints. Does no I/O.
    #[doc(hidden)]
    fn with_hints(&self, _hints: &ScanHints) -> Result<Option<SourceRef>> {
        Ok(None)
    }
    /// The same source, whose decoders apply `filter`; `None` if they can't. Does no I/O.
    #[doc(hidden)]
    fn with_row_filter(&self, _filter: &RowFilter) -> Option<SourceRef> {
        None
    }
}

/// A source that serves lookup joins.
pub trait LookupSource {
    /// The table for lookup joins on the columns `key` (indexes into [`PlannedSource::schema`], at least one), if lookups are supported.
    /// Does no I/O.
    fn lookup(&self, _key: &[usize]) -> Result<Option<lookup::LookupRef>> {
        Ok(None)
    }
    /// A snapshot of a bounded source, if it can tell cheaply whether it has changed; for lookup joins that hold all its rows.
    /// May do I/O.
    fn snapshot(&self) -> Result<Option<lookup::Snapshot>> {
        Ok(None)
    }
}

/// A source that knows its input before it is read.
pub trait KnownInput {
    /// The number of rows over all cores, if it is known in advance; for progress bars only.
    fn rows_hint(&self) -> Option<u64> {
        None
    }
    /// The number of bytes over all cores, if it is known in advance and the number of rows isn't; for progress bars only. May do I/O (list
    /// files), so call it once, outside of the cores. Compare with [`SourceReader::bytes_read`].
    fn bytes_hint(&self) -> Option<u64> {
        None
    }
    /// A digest of what all workers must see alike, such as a listing of files. Called after this worker's readers are opened;
    /// no row flows unless all workers report the same.
    fn input_digest(&self) -> Option<u64> {
        None
    }
    /// The core that reads each split, if the input is bounded and every run delivers it in the same order and
    /// [steps](SourceReader::ended_step). Which of its rows are late then doesn't depend on the clock. Called after
    /// [`PlannedSource::begin`]; may do I/O.
    fn fixed_splits(&self, _cores: usize) -> Option<Vec<CoreId>> {
        None
    }
}

/// A source that works together with other sources of the job.
pub trait LinkedSource {
    /// Called once on each source of a planned job, in order, with all its sources and the names of its sink tables. Returns
    /// warnings. Does no I/O.
    fn link(&self, sources: &[AnySource<'_>], sinks: &[&str]) -> Vec<Diagnostic>;
    /// Sources with the same number advance in lockstep: on each core, their n-th polls that aren't [`SourcePoll::Idle`] belong
    /// to one epoch. An idle poll must deliver nothing. Only on [`Ring::Io`], and without watermark alignment.
    fn lockstep_group(&self) -> Option<usize> {
        None
    }
    /// The nested source that others find in its place.
    fn delegate(&self) -> Option<&SourceRef> {
        None
    }
}

/// One core's share of a source.
pub trait SourceReader: Send {
    /// Appends available events to `out`, about `rows_max` rows (a reader may exceed it by one of its own batches).
    ///
    /// A reader announces every split that it knows with [`SourceEvent::SplitOpened`] before it delivers the first row of any, so that
    /// unread splits hold the watermark back. The events of one poll belong to one epoch: a mark may come between two polls, never inside
    /// one. So a reader may deliver the rows of a stretch of time in another order. On [`Ring::Io`] it may block for at most 100 ms before
    /// it returns [`SourcePoll::Idle`].
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll>;
    /// Called before the first poll on [`Ring::Core`]. `true`: after an idle poll, the reader calls `waker` as soon as it has more.
    /// Otherwise it is polled again after a pause of up to 10 ms.
    fn set_waker(&mut self, _waker: &Waker) -> bool {
        false
    }

    /// Called before each poll once the job is stopping. `true`: the reader still has input that it has promised to deliver,
    /// and is polled again. It must accept no new input, or the job never stops. Only on [`Ring::Io`].
    fn drain(&mut self) -> bool {
        false
    }
    /// Whether the last poll ended at a point that is the same in every run, resumed or not. The watermark of
    /// [fixed splits](KnownInput::fixed_splits) moves only at these points, and at the end. Only on [`Ring::Io`].
    fn ended_step(&self) -> bool {
        false
    }
    /// Holds these splits, in ascending order, because they are too far ahead of others in event time; replaces the previous list. A reader
    /// that can't choose among its splits ignores it: it isn't polled while all of them are held.
    fn hold(&mut self, _splits: &[SplitId]) {}
    /// Asks a bounded reader, before its first poll, to read the splits of the lowest rank first. It may ignore that.
    fn read_in_order(&mut self, _rank: &dyn Fn(SplitId) -> i64) {}
    /// Called before the first poll if the table has no watermark, so that the reader can skip work that only protects one.
    fn ignore_event_time(&mut self) {}
    /// Called before the first poll if the table has a watermark, with its idle timeout. `true`: the reader applies the timeout
    /// itself, by finishing silent splits and opening them again, and its events are taken even while all its splits are
    /// [held](Self::hold). With an empty batch it then says that a split's next rows are later than all rows so far.
    fn manage_idleness(&mut self, _timeout: Option<Duration>) -> bool {
        false
    }
    /// Called before each poll on [`Ring::Io`]: the events of the first `polls` polls belong to `epoch` or an earlier one, and
    /// those of polls to come belong to `epoch` or a later one. Epochs have the same numbers for all sources, cores and workers,
    /// so readers can order their events. The count may lack polls without events.
    fn acknowledge(&mut self, _polls: u64, _epoch: u64) {}
    /// Reports the reader's position between two polls: appends the entries of its [`Position`] that have changed since the last call, NULL
    /// for removed ones. Called before the first poll and after each one, if the job keeps checkpoints. A reader that
    /// [resumes](Self::resume) there delivers exactly what this one has not yet delivered.
    fn position(&mut self, _changed: &mut Vec<(u64, Value)>) {}
    /// Resumes at this core's position from a previous run or from [`Resumable::redistribute`]. Called first. Fails when unread
    /// input is gone.
    fn resume(&mut self, _position: &Position) -> Result<()> {
        Err(Diagnostic::internal("cannot resume a reader that does not report positions"))
    }
    /// A number that identifies a split in every run and on every core, under which checkpoints keep its watermark. Called after
    /// the poll that opens it. With `None`, a resumed split holds the watermark until its next row.
    fn split_key(&self, _split: SplitId) -> Option<u64> {
        None
    }
    /// Appends event-time progress that the splits' rows don't show, since the last call. Called after each poll, and applies as
    /// of the end of that poll.
    fn event_time(&mut self, _progress: &mut Vec<(SplitId, EventTime)>) {}
    /// For a reader that drives the job's clock, as in job tests: each poll is an epoch, and this is the end time of the latest
    /// one, µs since 1970; `None` once it waits for the job to be stopped. All readers of the job must agree. First called before
    /// any poll: `None` there, as by default, leaves epochs to the job's schedule. Only on [`Ring::Core`].
    fn epoch_end_us(&self) -> Option<i64> {
        None
    }
    /// The user's name of a split, such as a file's path or a topic's partition; for messages. `None`: it has no name, or is finished.
    fn split_name(&self, _split: SplitId) -> Option<String> {
        None
    }
    /// How many rows it has skipped because of [`Pushdown::restrict`]. Rows read = rows skipped + rows delivered.
    fn rows_left_out(&self) -> u64 {
        0
    }
    /// How many bytes it has read, in the unit of [`KnownInput::bytes_hint`]; 0 where bytes have no meaning.
    fn bytes_read(&self) -> u64 {
        0
    }
}

/// The reader of a core without a share of the input.
pub struct NoRows;

impl SourceReader for NoRows {
    fn poll(&mut self, _rows_max: usize, _out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        Ok(SourcePoll::Finished)
    }
}

/// A reader's position: what it has not yet delivered, keyed by numbers of its own choice (usually split ids).
pub type Position = BTreeMap<u64, Value>;

/// Stands for the splits that a reader without open ones will find later, in [`EventTime::Reached`].
pub const FUTURE_SPLITS: SplitId = SplitId(u32::MAX - 2);

/// Event-time progress of a split that its rows don't show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventTime {
    /// No more rows will arrive before this time, in µs since 1970.
    Reached(i64),
    /// The split doesn't hold the watermark back until its next row.
    Idle,
}

/// The result of a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourcePoll {
    /// There is more now.
    More,
    /// Nothing now, maybe later.
    Idle,
    /// End of input: every split is finished.
    Finished,
}

/// An event that a reader delivers.
#[derive(Debug)]
pub enum SourceEvent {
    /// A split was opened: from now on the watermark waits for it.
    SplitOpened(SplitId),
    /// Rows of one split, in its order.
    Rows(SourceBatch),
    /// A split ended: the watermark no longer waits for it.
    SplitFinished(SplitId),
}

/// Rows of one split.
#[derive(Debug)]
pub struct SourceBatch {
    /// The split.
    pub split: SplitId,
    /// Rows in the source's schema.
    pub rows: RecordBatch,
    /// A weight for each row; `Ones` from a source that is append-only.
    pub weights: Weights,
    /// Records that could not be decoded; the table's `on_error` applies to them.
    pub rejected: Vec<Rejected>,
}
