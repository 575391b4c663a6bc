//! The contract between an operator and the runtime.

use std::ops::Bound;

use arrow::array::RecordBatch;
use tiderace_storage::{KeyBatch, Residency, Shard, TableId};

use crate::batch::DeltaBatch;
use crate::connect::Rejected;
use crate::error::Result;
use crate::error::record::{ended_by, with_values, without_values};
use crate::expiry::{convert_without_ttl, fit_without_ttl, removed_ttl};
use crate::ids::{CoreId, Epoch, NodeId};
use crate::state::edit::not_convertible;
use crate::state::migrate::{deal_by_vnode, no_snapshot};
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, Tables};
use crate::time::{EpochMark, Watermark};

/// An output of a node. Marks are sent on all of them.
pub type Port = usize;
/// The result.
pub const PORT_MAIN: Port = 0;
/// Late rows (`LATE DATA TO`): the operator's input columns, then `watermark`.
pub const PORT_LATE: Port = 1;
/// Rows that failed, under `on_error = dead_letter(…)`; schema [`crate::rejected_schema`].
pub const PORT_REJECTED: Port = 2;

/// Whether an operator is done with a mark, or with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The mark can be forwarded, or the next batch delivered.
    Done,
    /// There is more to emit: call again with the same mark, or with the rest of the batch, after others had their turn. A single call
    /// takes at most about 2 ms ([`SLICE_ROWS`] rows, [`SLICE_BYTES`] bytes).
    More,
    /// Needed state is being loaded: call again with the same mark or rows.
    Waiting,
}

/// About how many rows an operator emits or visits in one call.
pub const SLICE_ROWS: usize = 8192;
/// About how many bytes an operator emits in one call, however few rows they are.
pub const SLICE_BYTES: usize = 2 << 20;

/// One node of the dataflow on one core.
pub trait Operator: Send {
    /// Tells a hash-routed operator which hashes belong to this core. Called once, before all other methods.
    fn place(&mut self, _is_here: &dyn Fn(u64) -> bool) {}

    /// The operator's state tables. A checkpoint finds declared tables by their roles, and refuses those of another layout.
    fn tables(&self) -> Option<&Tables> {
        None
    }

    /// Creates its state tables. Called once, before rows and marks.
    fn open(&mut self, _shard: &mut Shard) -> Result<()> {
        Ok(())
    }

    /// Returns state to checkpoint that isn't in the operator's tables and can't be derived from them. Called between epochs.
    fn save(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Restores what [`save`](Self::save) returned. Called once, before [`open`](Self::open), which finds the tables restored.
    fn restore(&mut self, _saved: &[u64]) -> Result<()> {
        Ok(())
    }

    /// Whether it holds rows or results until event time has advanced, so that an input without rows keeps it waiting. Used in
    /// diagnostics.
    fn waits_for_time(&self) -> bool {
        false
    }

    /// The watermark to forward with a completed mark: lower than `input` if the operator may still emit older rows. Must never
    /// decrease.
    fn output_watermark(&self, input: Watermark) -> Watermark {
        input
    }

    /// Whether rows will be emitted without further input, so that its readers must respect its watermark even if all its inputs
    /// are idle.
    fn owes_rows(&self) -> bool {
        false
    }

    /// Memory outside its tables that grows with the rows of the current epoch, and is released at the mark.
    fn epoch_bytes(&self) -> usize {
        0
    }

    /// Returns `self` if the operator supports key expiry.
    fn forgetting(&mut self) -> Option<&mut dyn crate::expiry::Forget> {
        None
    }

    /// A point table with one record for each key, under the key's own bytes and hash. It lets an edit give stored keys a time to
    /// live.
    fn key_table(&self) -> Option<TableId> {
        None
    }

    /// Whether [`Progress::Waiting`] means waiting for a background thread that unparks the core, so that the core may sleep.
    fn is_woken(&self) -> bool {
        false
    }

    /// The index whose tables it reads, and whether it must see that index's changes of the current epoch. The core lets only one
    /// of the two work on an epoch at a time.
    #[doc(hidden)]
    fn looked_up_index(&self) -> Option<(NodeId, bool)> {
        None
    }

    /// Whether it is an index that changes only at marks, so that it can take rows while it is being read.
    #[doc(hidden)]
    fn defers_changes(&self) -> bool {
        false
    }

    /// A digest of input that it reads by itself and that all workers of a job must see alike. Polled after
    /// [`open`](Self::open) until it is ready, and only if there are several workers.
    fn input_digest(&self) -> Result<std::task::Poll<Option<u64>>> {
        Ok(std::task::Poll::Ready(None))
    }

    /// What may reduce its input on the sending core, before an exchange. Only called if the job has several cores.
    fn combiner(&self) -> Result<Option<Box<dyn Combiner>>> {
        Ok(None)
    }

    /// Returns `self` if it keeps a materialized view.
    #[doc(hidden)]
    fn as_view(&mut self) -> Option<&mut crate::materialize::Materialize> {
        None
    }

    /// This core's term in the count of rows that are withheld because an expression fails for them, and their error.
    #[doc(hidden)]
    fn withheld_rows(&self) -> Option<(i64, crate::error::Code)> {
        None
    }

    /// How many keys it asks a server for at a time, if it does. Fewer would take as long.
    #[doc(hidden)]
    fn keys_per_round(&self) -> Option<usize> {
        None
    }

    /// Lookup counters, if this is a lookup join.
    fn lookups(&self) -> Option<crate::lookup::LookupCounts> {
        None
    }

    /// The name of an external table that the operator cannot reach, and what it waits for.
    fn outage(&self) -> Option<(String, String)> {
        None
    }

    /// Requests the state that [`on_delta`](Self::on_delta) of this batch needs; returns `false` while it is loading, so call
    /// again. Called before `on_delta` if the shard has a device. An operator that requests nothing works, too, but blocks when
    /// it uses evicted state.
    fn prepare(&mut self, _port: Port, _batch: &DeltaBatch, _cx: &mut OpCx<'_>) -> Result<bool> {
        Ok(true)
    }

    /// Processes rows of the current epoch from input `port` (the index of the input, from 0).
    fn on_delta(&mut self, port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()>;

    /// Like [`on_delta`](Self::on_delta), for an operator with a high fan-out. Takes rows from the front of `rest`, emits about a
    /// slice ([`SLICE_ROWS`], [`SLICE_BYTES`]) and leaves the others in `rest`. After [`Progress::More`] and
    /// [`Progress::Waiting`] it is called again with the same port and `rest`, even if that is empty: the operator keeps its
    /// position inside a row. Until it has taken all rows and returned [`Progress::Done`], it gets neither other rows nor a mark,
    /// so a checkpoint never falls in between.
    ///
    /// The runtime only calls this method. The default passes the whole batch to `on_delta`.
    fn on_part(&mut self, port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        self.on_delta(port, rest.take(), cx, out)?;
        Ok(Progress::Done)
    }

    /// Called when the current epoch has ended on all inputs; `mark.watermark` is their minimum. State changes become visible
    /// downstream here.
    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress>;

    /// Returns `self` if it has state to move or to take over. The methods below go through it.
    fn state(&self) -> Option<&dyn StoredState> {
        None
    }

    /// Like [`state`](Self::state).
    fn state_mut(&mut self) -> Option<&mut dyn StoredState> {
        None
    }

    /// Whether a rescale may leave the vnodes that keep their core in place, and [`redistribute`](Self::redistribute) only the
    /// others, into state that [`save`](Self::save) describes. Otherwise the state of the whole job is rewritten.
    fn moves_by_vnode(&self) -> bool {
        self.state().is_some()
    }

    /// Copies the state of one old core to the new cores. Called on an instance that is neither restored nor opened, once for each
    /// old core, in their order; `from` is in this instance's table numbering.
    ///
    /// The default deals out each declared table by vnode, and refuses saved numbers and records without a vnode (TR-4005).
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        match self.state_mut() {
            Some(state) => state.redistribute(from, to),
            None => deal_by_vnode(self, from, to),
        }
    }

    /// Whether it can take over the state of `old`, its predecessor before an edit. Depends only on the two plans.
    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        if let Some(old) = removed_ttl(self, old) {
            return fit_without_ttl(self, old, edit);
        }
        self.state().map_or_else(Fit::no_conversion, |state| state.fit(old, edit))
    }

    /// Rewrites the state of `old` for this operator, after [`fit`](Self::fit) returned `Convert`, `Forward` or `Partial`. `old` is
    /// placed, restored and opened on `from`. This instance is placed alike, but neither restored nor opened, and `to` has none of
    /// its tables yet. Records may change their vnodes, as they are [redistributed](Self::redistribute) afterwards.
    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        if removed_ttl(&*self, &*old).is_some() {
            return convert_without_ttl(self, old, edit, from, to);
        }
        self.state_mut().ok_or_else(not_convertible)?.convert(old, edit, from, to)
    }

    /// Whether it only adds up the changes of each epoch, so that a snapshot's rows can bypass it.
    #[doc(hidden)]
    fn only_consolidates(&self) -> bool {
        false
    }

    /// Whether its current result follows from its state, so that [`snapshot`](Self::snapshot) works.
    fn has_snapshot(&self) -> bool {
        self.state().is_some_and(StoredState::has_snapshot)
    }

    /// Emits, in slices, the rows of its main output that it has emitted and not retracted. Called on an instance that is placed,
    /// restored and opened, outside a running job. Changes no state.
    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.state_mut().ok_or_else(no_snapshot)?.snapshot(shard, emit)
    }

    /// Like [`snapshot`](Self::snapshot), but emits what it stores, for people to read: named columns, those of the key first. Each
    /// batch comes with the name of its part of the state, such as "groups" or "left". Returns `false` if it can't show its state.
    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.state_mut().map_or(Ok(false), |state| state.stored_rows(shard, emit))
    }

    /// Tells it how much time passed while the job was down, which must not count towards times to live. Called between
    /// [`restore`](Self::restore) and [`open`](Self::open). The effect is kept in [`save`](Self::save).
    fn skip_downtime(&mut self, _downtime_us: i64) {}

    /// Tells an operator that an edit has added, and that starts empty, that input up to this event time was read without it. A
    /// window operator then drops the windows that began at or before it, and counts their rows as late. Called before
    /// [`open`](Self::open). The effect is kept in [`save`](Self::save).
    fn start_after(&mut self, _event_time_us: i64) {}
}

/// Reduces the rows for an operator before they are exchanged, as a combiner does in MapReduce. Keeps nothing between calls.
pub trait Combiner: Send {
    /// Fewer rows that mean the same to the operator, or `None` to send `batch` as it is. They have the routing key in the same
    /// columns, and a schema that the operator can tell from its input's by the metadata.
    fn combine(&mut self, batch: &DeltaBatch) -> Result<Option<DeltaBatch>>;
}

/// The context of a call.
pub struct OpCx<'a> {
    /// This core's state.
    pub shard: &'a mut Shard,
    /// This core.
    pub core: CoreId,
    /// The current epoch.
    pub epoch: Epoch,
    /// The last mark's watermark, which decides whether rows of this epoch are late.
    pub watermark: Watermark,
    /// The time of the last mark, µs since 1970 (the job's start before the first).
    pub time_us: i64,
    /// Whether the operator may wait for its state. False after a long wait, in which case it blocks instead.
    pub may_wait: bool,
    /// Accounts for rows that failed.
    pub rows: &'a mut RowAccounts,
}

impl OpCx<'_> {
    /// Loads the records of these keys, if the shard has a device; returns `false` while they are loading, so call again. If they
    /// don't fit, the caller proceeds anyway, and exceeds the budget until its turn is over.
    pub fn fetch(&mut self, table: TableId, value_width: usize, keys: &KeyBatch<'_>) -> bool {
        if !self.may_wait || !self.shard.has_device() {
            return true;
        }
        !matches!(self.shard.fetch(table, value_width, keys), Ok(Residency::Pending(_)))
    }

    /// Like [`fetch`](Self::fetch), for the entries of an ordered table between two keys. A range larger than the available
    /// memory is never loaded as a whole: request the part that the next slice needs.
    pub fn fetch_range(&mut self, table: TableId, from: Bound<&[u8]>, to: Bound<&[u8]>) -> bool {
        if !self.may_wait || !self.shard.has_device() {
            return true;
        }
        !matches!(self.shard.fetch_range(table, from, to), Ok(Residency::Pending(_)))
    }
}

/// The policy for a row that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum RowPolicy {
    /// The job fails with an error that identifies the row.
    #[default]
    Fail,
    /// The row is counted and dropped.
    Skip,
    /// The row is counted and sent to [`PORT_REJECTED`].
    DeadLetter,
}

/// Counters per node and core: every row that doesn't reach the output is in one of these counts. For metrics and the final
/// report.
#[derive(Debug, Default)]
pub struct RowAccounts {
    /// The node's policy.
    pub policy: RowPolicy,
    /// The node's name, for messages.
    pub node: String,
    /// Late rows, dropped or sent to `LATE DATA TO`.
    pub late: u64,
    /// Rows refused, by code.
    pub rejected: Vec<(crate::error::Code, u64)>,
    /// The last row refused for each of these codes.
    pub last_rejected: Vec<LastRejected>,
    /// Rows waiting to go to [`PORT_REJECTED`]; the runtime takes them after each call. Under [`RowPolicy::Fail`]: the one that ended the job.
    pub dead_letters: Vec<Rejected>,
}

/// The last row that a node rejected for a given cause: the problem and its location, without the row itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastRejected {
    /// The cause.
    pub code: crate::error::Code,
    /// One sentence, at most [`Self::MESSAGE_BYTES_MAX`] bytes.
    pub message: String,
    /// The file, topic or operator it came from, with the same length limit.
    pub origin: String,
    /// The line (from 1), offset or ordinal in `origin`.
    pub position: Option<u64>,
}

impl LastRejected {
    /// The maximum stored length of a message or an origin.
    pub const MESSAGE_BYTES_MAX: usize = 1024;

    fn new(bad: Rejected) -> Self {
        let short = |mut text: String| {
            text.truncate(text.floor_char_boundary(Self::MESSAGE_BYTES_MAX));
            text
        };

        Self {
            code: bad.code,
            message: short(without_values(bad.code, &bad.message)),
            origin: short(bad.origin),
            position: bad.position,
        }
    }
}

impl RowAccounts {
    /// Accounts for a bad row under the node's policy; `Err` under `Fail`.
    pub fn reject(&mut self, bad: Rejected) -> Result<()> {
        match self.policy {
            RowPolicy::Fail => {
                let error = ended_by(&bad);
                // Keep the row separately for the job's owner: errors reach places that row data must not.
                self.dead_letters.push(bad);
                return Err(error);
            }
            RowPolicy::Skip => {}
            RowPolicy::DeadLetter => {
                self.dead_letters.push(Rejected { message: with_values(&bad.message), ..bad.clone() });
            }
        }

        self.count(bad);
        Ok(())
    }

    /// Counts a bad row, whatever the policy.
    pub(crate) fn count(&mut self, bad: Rejected) {
        match self.rejected.iter_mut().find(|(code, _)| *code == bad.code) {
            Some((_, n)) => *n += 1,
            None => self.rejected.push((bad.code, 1)),
        }
        match self.last_rejected.iter_mut().find(|last| last.code == bad.code) {
            Some(last) => *last = LastRejected::new(bad),
            None => self.last_rejected.push(LastRejected::new(bad)),
        }
    }
}

/// The columns of [`PORT_REJECTED`]: `origin`, `position`, `code`, `message`, `raw`.
#[must_use]
pub fn rejected_schema() -> arrow::datatypes::SchemaRef {
    use arrow::datatypes::{DataType, Field, Schema};
    std::sync::Arc::new(Schema::new(vec![
        Field::new("origin", DataType::Utf8, false),
        Field::new("position", DataType::Int64, true),
        Field::new("code", DataType::Utf8, false),
        Field::new("message", DataType::Utf8, false),
        Field::new("raw", DataType::Utf8, false),
    ]))
}

/// Collects what an operator emits in one call; the runtime delivers it afterwards.
#[derive(Debug, Default)]
pub struct Output {
    /// In the order of emission.
    pub batches: Vec<(Port, DeltaBatch)>,
}

impl Output {
    /// Emits rows on a port; an empty batch is dropped.
    pub fn emit(&mut self, port: Port, batch: DeltaBatch) {
        if batch.num_rows() > 0 {
            self.batches.push((port, batch));
        }
    }

    /// Passes its batches to `emit`, whatever their ports.
    pub(crate) fn drain_into(&mut self, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.batches.drain(..).try_for_each(|(_, batch)| emit(batch))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::time::Duration;

    use tiderace_storage::{ShardOptions, SimDevice, StoreOptions, TableLayout};

    use super::*;

    #[test]
    fn a_range_is_brought_from_the_device_while_others_go_on() {
        const TABLE: TableId = TableId(1);

        let budget = ShardOptions { budget_bytes: 1 << 20 };
        let device = Box::new(SimDevice::new(1));
        let mut shard = Shard::with_device(budget, TableLayout::for_device(), device, StoreOptions::default()).unwrap();
        for key in 0..30_000_u32 {
            shard.ordered(TABLE).put(&key.to_be_bytes(), &[7; 100]);
            if key.is_multiple_of(50) {
                shard.maintain().unwrap();
                shard.complete_pending(Duration::ZERO);
            }
        }

        let watermark = Watermark::MIN;
        let rows = &mut RowAccounts::default();
        let mut cx = OpCx { shard: &mut shard, core: CoreId(0), epoch: Epoch(1), watermark, time_us: 0, may_wait: true, rows };
        let (from, to) = (10_u32.to_be_bytes(), 110_u32.to_be_bytes());

        let range = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        let mut waits = 0;
        while !cx.fetch_range(TABLE, range.0, range.1) {
            cx.shard.complete_pending(Duration::from_millis(1));
            waits += 1;
            assert!(waits < 10_000, "it never comes");
        }
        assert!(waits > 0, "it was on the device");

        let waited_for = cx.shard.store_counts().pages_waited_for;
        assert_eq!(cx.shard.ordered(TABLE).range(range.0, range.1).count(), 100);
        assert_eq!(cx.shard.store_counts().pages_waited_for, waited_for, "nobody stood at the device");

        cx.may_wait = false;
        assert!(cx.fetch_range(TABLE, Bound::Unbounded, Bound::Unbounded), "who has waited long goes on without");
    }
}
