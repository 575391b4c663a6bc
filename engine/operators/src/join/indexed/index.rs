//! The operator that keeps an input's rows by a key.

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use tiderace_storage::Shard;

use super::plan::{IndexLayout, IndexRole};
use super::queue::ChangeQueue;
use super::table::IndexTable;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::join::delta::{Change, Delta};
use crate::join::equi::{front_rows, partition, stored_rows_max};
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::reshape::{Reshape, filtered, passing};
use crate::state::scan::make_room_if_full;
use crate::state::shown::shown;
use crate::state::{Consistency, Fit, InputEdit, Redistribution, StatePart, StoredState, Tables, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};

/// Stores its input for [`IndexLookup`](super::IndexLookup)s, and passes on the changes that it has applied. The input is routed
/// by the key.
#[derive(Debug)]
pub struct Index {
    table: IndexTable,
    tables: Tables,
    role: IndexRole,
    consistency: Consistency,
    deferred: ChangeQueue,
    /// Deletes that found no row. Rows within an epoch are unordered, so they are tried again after all others.
    early_deletes: ChangeQueue,
    /// The rest of the changes that were taken from a queue, and whether they are early deletes.
    taken: Option<(DeltaBatch, bool)>,
    /// The changes in `delta`, while their records are loaded.
    encoded: Option<DeltaBatch>,
    delta: Delta,
}

impl Index {
    /// The operator of one core. Refuses columns that can't be compared or stored.
    pub fn new(layout: &IndexLayout, role: IndexRole, consistency: Consistency) -> Result<Self> {
        let (table, mut tables) = IndexTable::new(layout)?;
        let deferred = ChangeQueue::new(&mut tables, "deferred changes", &layout.schema)?;
        let early_deletes = ChangeQueue::new(&mut tables, "early deletes", &layout.schema)?;

        Ok(Self {
            table,
            tables,
            role,
            consistency,
            deferred,
            early_deletes,
            taken: None,
            encoded: None,
            delta: Delta::default(),
        })
    }

    /// Applies a slice from the front of `rest`.
    fn apply(&mut self, rest: &mut DeltaBatch, is_retry: bool, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.encoded.is_none() {
            let changes = rest.take_front(front_rows(rest, stored_rows_max(self.table.layout.append_only, cx)));
            self.table.encode(&changes.rows, &changes.weights, &mut self.delta)?;
            self.encoded = Some(changes);
        }
        let Some(changes) = self.encoded.take_if(|_| self.table.fetch(&self.delta, cx)) else { return Ok(Progress::Waiting) };
        for group in 0..self.delta.groups.len() {
            self.table.apply(cx.shard, &mut self.delta, group);
        }

        let missing: i64 = self.delta.changes.iter().map(|change| change.effect - change.weight).sum();
        if is_retry {
            self.consistency.missing_row(cx.rows, missing.unsigned_abs())?;
        } else if missing > 0 {
            let deletes = self.weighted(&changes.rows, |change| change.weight - change.effect)?;
            self.early_deletes.push(cx.shard, &deletes)?;
        }
        if self.role != IndexRole::Secondary {
            let is_whole = missing == 0 && self.delta.changes.len() == changes.num_rows();
            out.emit(PORT_MAIN, if is_whole { changes } else { self.weighted(&changes.rows, |change| change.effect)? });
        }
        Ok(progress(rest))
    }

    /// The rows of the delta's changes with other weights, except where that is 0.
    fn weighted(&self, rows: &RecordBatch, weight: fn(&Change) -> i64) -> Result<DeltaBatch> {
        let changes = self.delta.changes.iter().map(|change| (change.row, weight(change)));
        let (places, weights): (Vec<u32>, Vec<i64>) = changes.filter(|(_, weight)| *weight != 0).unzip();
        let rows = take_record_batch(rows, &UInt32Array::from(places)).map_err(Diagnostic::internal)?;
        Ok(DeltaBatch::new(rows, Weights::from_vec(weights)))
    }

    fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let [map] = edit.maps(true)?;
        let append_only = self.table.layout.append_only;
        require(old.table.layout.append_only == append_only, "its input has started or stopped retracting rows")?;
        map.reshape_all(append_only)
    }
}

fn progress(rest: &DeltaBatch) -> Progress {
    if rest.num_rows() > 0 { Progress::More } else { Progress::Done }
}

impl Operator for Index {
    stateful!();

    fn defers_changes(&self) -> bool {
        self.role == IndexRole::Deferring
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if !self.defers_changes() {
            return self.apply(rest, false, cx, out);
        }
        self.deferred.push(cx.shard, &rest.take_front(front_rows(rest, usize::MAX)))?;
        Ok(progress(rest))
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.taken.is_none() {
            let is_retry = self.deferred.is_empty();
            let queue = if is_retry { &mut self.early_deletes } else { &mut self.deferred };
            if queue.is_empty() {
                return Ok(Progress::Done);
            }
            self.taken = queue.pop(cx)?.map(|changes| (changes, is_retry));
        }

        let Some((mut rest, is_retry)) = self.taken.take() else { return Ok(Progress::Waiting) };
        let progress = self.apply(&mut rest, is_retry, cx, out)?;
        if progress == Progress::Done {
            return Ok(Progress::More);
        }

        self.taken = Some((rest, is_retry));
        Ok(progress)
    }
}

impl StoredState for Index {
    /// Adds rows instead of copying records: after a conversion to another key, each old core may have rows of any key.
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        IndexTable::new(&self.table.layout)?.0.scan(from.shard, &mut |_, rows| {
            self.table.encode(&rows.rows, &rows.weights, &mut self.delta)?;
            for group in 0..self.delta.groups.len() {
                let core = to.owner(self.delta.keys.hashes[group]);
                self.table.apply(to.parts[core].shard, &mut self.delta, group);
                make_room_if_full(to.parts[core].shard)?;
            }
            to.make_room()
        })
    }

    /// Ignores the key, as the planner pairs the indexes of an input by theirs.
    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(filtered(&edit.inputs).and(self.reshape(old, edit)?.fit())))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        old.table.scan(from.shard, &mut |_, stored| {
            let mut rows = DeltaBatch::new(reshape.apply(stored.rows.columns(), stored.num_rows())?, stored.weights);
            if let Some(filter) = &edit.inputs[0].filter {
                let passes = passing(filter, rows.rows.clone())?;
                [rows, _] = partition(&rows, |row| passes[row])?;
            }
            self.table.encode(&rows.rows, &rows.weights, &mut self.delta)?;
            (0..self.delta.groups.len()).try_for_each(|group| {
                self.table.apply(to.shard, &mut self.delta, group);
                make_room_if_full(to.shard)
            })
        })
    }

    fn has_snapshot(&self) -> bool {
        true
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.table.scan(shard, &mut |_, rows| emit(rows))
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let IndexLayout { schema, key, .. } = self.table.layout.clone();
        let part = format!("rows by {}", Vec::from_iter(key.iter().map(|at| schema.field(*at).name().as_str())).join(", "));
        self.table.scan(shard, &mut |_, rows| emit(&part, shown(&rows, &key)?)).map(|()| true)
    }
}
