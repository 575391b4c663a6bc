//! Drops the upserts that don't concern a key's current row: those that are older than one from another partition, as after a topic
//! has gained partitions, and the delete of a row that the next row of its key has already replaced.

use std::cmp::Ordering;

use arrow::array::{Array, AsArray, BinaryViewArray, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::SchemaRef;
use tiderace_base::record_stamp::{RecordStamp, RowImage};
use tiderace_storage::{RecordRef, TableId};

use super::Displacement;
use super::newest_record::{NewestRecord, Upsert};
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Consistency, Due, Tables, Timers};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// Covers the greatest difference between two workers' clocks, and the delay of a producer that still uses the old partition.
const MARGIN_S: i64 = 15 * 60;

/// The parameters of an [`UpsertOrder`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpsertOrderPlan {
    /// For messages.
    pub table: String,
    /// The table's columns, the stamps, and perhaps the marks of unchanged values.
    pub input: SchemaRef,
    /// The primary key.
    pub key: Vec<usize>,
    /// The column of stamps, which the output lacks.
    pub stamps: usize,
    /// Whether to fail if the right rows can't be known.
    pub consistency: Consistency,
    /// A reader needs each version of a key, not only the newest.
    pub needs_history: bool,
}

impl UpsertOrderPlan {
    /// See the fields.
    #[must_use]
    pub fn new(table: String, input: SchemaRef, key: Vec<usize>, stamps: usize, consistency: Consistency) -> Self {
        Self { table, input, key, stamps, consistency, needs_history: false }
    }

    /// Whether `new` replaces `last`, which is of another partition. `is_deleted` tells whether a row's delete is next to come.
    fn replaces(
        &self,
        new: &Upsert,
        last: &NewestRecord,
        is_deleted: impl Fn(Option<u32>, &RecordStamp) -> bool,
    ) -> Result<bool> {
        if i64::from(last.stamp.read_s) + MARGIN_S <= i64::from(new.stamp.complete_s) {
            return Ok(true);
        }

        let order = new.stamp.time_ms.cmp(&last.stamp.time_ms);
        // A key that moves within a millisecond is ordered by its rows.
        if order.is_eq() && last.is_traced {
            if last.is_deleted_by(new) || new.adds_row() && (last.is_deleted || is_deleted(last.hash, &last.stamp)) {
                return Ok(true);
            }
            if new.adds_row() && !self.needs_history && is_deleted(new.hash(), &new.stamp) {
                return Ok(false);
            }
        }

        let is_same = new.stamp.value_hash == last.stamp.value_hash || new.is_delete && last.is_deleted && !self.needs_history;
        let doubt = match order {
            _ if self.consistency == Consistency::Lenient || is_same => return Ok(order.is_ge()),
            Ordering::Equal => "two of its records have the same timestamp",
            Ordering::Less if last.inherits_values => "an update that omits unchanged values came before an older record",
            Ordering::Less if self.needs_history => "a temporal join got a newer version before an older one",
            Ordering::Less | Ordering::Greater => return Ok(order.is_ge()),
        };

        let message =
            format!("table `{}` has a key in more than one partition, and {doubt} ({} ms)", self.table, new.stamp.time_ms);

        Err(Diagnostic::new(Code::RecordsGone, message).hint(
            "have the producer write all current rows to a new topic, partitioned by the primary key, and read that; or, to go on \
             although such keys may have wrong values, SET 'consistency' = 'lenient'",
        ))
    }
}

/// The rows of a batch, with its hidden columns.
struct Upserts<'a> {
    keys: &'a Keys,
    weights: &'a Weights,
    stamps: &'a BinaryViewArray,
    marks: Option<&'a BinaryViewArray>,
}

impl Upserts<'_> {
    fn get(&self, at: usize) -> Result<Upsert> {
        let bytes = self.stamps.value(at);
        Ok(Upsert {
            stamp: RecordStamp::decode(bytes).ok_or_else(|| Diagnostic::internal("an upsert has no stamp"))?,
            image: RowImage::after_stamp(bytes),
            is_delete: self.weights.get(at) < 0,
            omits_values: self.marks.is_some_and(|marks| marks.is_valid(at) && marks.value(at).iter().any(|byte| *byte != 0)),
        })
    }

    /// Whether a row after `at` deletes the row of that key which has this hash and came from the partition of `stamp`.
    fn deletes_later(&self, at: usize, hash: Option<u32>, stamp: &RecordStamp) -> bool {
        let has_key =
            |later: &usize| self.keys.hashes[*later] == self.keys.hashes[at] && self.keys.key(*later) == self.keys.key(at);
        let mut of_key = (at + 1..self.stamps.len()).filter(has_key).filter_map(|later| self.get(later).ok());
        of_key.any(|later| later.is_delete && later.hash() == hash && later.stamp.partition == stamp.partition)
    }
}

/// Keeps the stamp of each key's newest record. Its input is routed by the key.
#[derive(Debug)]
pub struct UpsertOrder {
    plan: UpsertOrderPlan,
    tables: Tables,
    newest: TableId,
    /// By [`RecordStamp::read_s`]. A deleted key is remembered until no older record can be unread.
    deleted: Timers,
    complete_s: u32,
    codec: KeyCodec,
    keys: Keys,
    found: Vec<Option<RecordRef>>,
    passed: Vec<u32>,
    /// By their place in `passed`.
    displacements: Vec<(usize, Displacement)>,
    stored: Vec<u8>,
    due: Due,
}

impl UpsertOrder {
    /// Fails for a key of an unsupported type.
    pub fn new(plan: &UpsertOrderPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            plan: plan.clone(),
            newest: tables.point("newest records", 1, 0),
            deleted: tables.timers("deleted keys", 1),
            tables,
            complete_s: 0,
            codec: KeyCodec::new(&plan.input, &plan.key)?,
            keys: Keys::default(),
            found: Vec::new(),
            passed: Vec::new(),
            displacements: Vec::new(),
            stored: Vec::new(),
            due: Due::default(),
        })
    }
}

impl Operator for UpsertOrder {
    fn tables(&self) -> Option<&Tables> {
        Some(&self.tables)
    }

    fn moves_by_vnode(&self) -> bool {
        true
    }

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        Ok(cx.fetch(self.newest, 0, &self.keys.as_batch()))
    }

    fn on_delta(&mut self, _port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        let stamps = batch.rows.remove_column(self.plan.stamps);

        // The rows that a test gives a table come in order, from no partition.
        if stamps.null_count() == stamps.len() {
            out.emit(PORT_MAIN, batch);
            return Ok(());
        }

        let marks = batch.rows.columns().get(self.plan.stamps).map(AsArray::as_binary_view);
        let upserts = Upserts { keys: &self.keys, weights: &batch.weights, stamps: stamps.as_binary_view(), marks };

        // Prefetches the records. A key may occur twice, so each is looked up again.
        self.found.clear();
        cx.shard.point(self.newest, 0).find(&self.keys.as_batch(), &mut self.found);
        self.passed.clear();
        self.displacements.clear();

        for at in 0..batch.num_rows() {
            let hash = self.keys.hashes[at];
            let key = self.keys.key(at);
            let new = upserts.get(at)?;
            self.complete_s = self.complete_s.max(new.stamp.complete_s);

            let table = cx.shard.point(self.newest, 0);
            let mut last = table.get(hash, key).and_then(NewestRecord::decode);
            if let Some(last) = &mut last {
                if last.is_repeated(&new) {
                    continue;
                }
                last.advance(&new);
                if let Some(displacement) = last.resolve(&new) {
                    self.displacements.push((self.passed.len(), displacement));
                    self.passed.push(at as u32);
                    last.encode(&mut self.stored);
                    table.put(hash, key, &self.stored);
                    continue;
                }

                let is_deleted = |row: Option<u32>, stamp: &RecordStamp| upserts.deletes_later(at, row, stamp);
                let has_moved = last.stamp.partition != new.stamp.partition;
                if last.absorbs(&new) || has_moved && !self.plan.replaces(&new, last, is_deleted)? {
                    last.skip(&new);
                    last.encode(&mut self.stored);
                    table.put(hash, key, &self.stored);
                    continue;
                }
            }

            let next = NewestRecord::after(last.as_ref(), &new);
            if next.keeps_previous() {
                self.displacements.push((self.passed.len(), Displacement::Begins));
            }
            self.passed.push(at as u32);
            next.encode(&mut self.stored);
            table.put(hash, key, &self.stored);
            if let Some(last) = last.filter(|last| last.is_deleted) {
                self.deleted.cancel(cx.shard, last.stamp.read_s.into(), hash, key);
            }

            if new.is_delete {
                self.deleted.set(cx.shard, new.stamp.read_s.into(), hash, key, &[]);
            }
        }

        if self.passed.len() < batch.num_rows() {
            let rows = take_record_batch(&batch.rows, &UInt32Array::from(self.passed.clone())).map_err(Diagnostic::internal)?;
            batch = DeltaBatch::new(rows, batch.weights.take(&self.passed));
        }

        if !self.displacements.is_empty() {
            let mut weights = Vec::from_iter((0..batch.num_rows()).map(|at| batch.weights.get(at)));
            for (at, displacement) in &self.displacements {
                weights[*at] = displacement.weight();
            }
            batch.weights = Weights::from_vec(weights);
        }

        out.emit(PORT_MAIN, batch);
        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        let has_more = self.deleted.take_due(cx.shard, i64::from(self.complete_s) - MARGIN_S, SLICE_ROWS, &mut self.due);
        cx.shard.point(self.newest, 0).remove_all(&self.due.keys.as_batch());
        Ok(if has_more { Progress::More } else { Progress::Done })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{ArrayRef, BinaryViewArray, Int64Array, RecordBatch};
    use tiderace_storage::{Shard, ShardOptions};

    use super::*;
    use crate::ids::{CoreId, Epoch};
    use crate::{RowAccounts, Watermark};

    const READ_S: u32 = 10_000;
    const SETTLED_S: u32 = READ_S + MARGIN_S as u32;

    /// The key, the partition, the timestamp, `+`, `-` or `~` for an update that omits a value, and `complete_s`.
    type UpsertRecord = (i64, u64, i64, char, u32);

    fn batch((key, partition, time_ms, kind, complete_s): UpsertRecord) -> DeltaBatch {
        let mut stamp = RecordStamp::default();
        stamp.partition = partition;
        stamp.time_ms = time_ms;
        stamp.value_hash = partition as u32;
        stamp.read_s = READ_S;
        stamp.complete_s = complete_s;

        let rows = RecordBatch::try_from_iter([
            ("key", Arc::new(Int64Array::from(vec![key])) as ArrayRef),
            ("stamp", Arc::new(BinaryViewArray::from_iter_values([stamp.encode()]))),
            ("marks", Arc::new(BinaryViewArray::from_iter_values([[u8::from(kind == '~')]]))),
        ]);
        DeltaBatch::new(rows.unwrap(), Weights::from_vec(vec![if kind == '-' { -1 } else { 1 }]))
    }

    /// Gives each record an epoch. Returns whether the last one has passed, and the number of stored keys.
    fn run(records: &[UpsertRecord]) -> Result<(bool, usize), Code> {
        let plan = UpsertOrderPlan::new("t".into(), batch(records[0]).rows.schema(), vec![0], 1, Consistency::Strict);
        let mut operator = UpsertOrder::new(&plan, NodeId(0)).unwrap();
        let shard = &mut Shard::new(ShardOptions { budget_bytes: 8 << 20 });
        let rows = &mut RowAccounts::default();
        let epoch = Epoch(1);
        let watermark = Watermark::MIN;

        let mut cx = OpCx { shard, core: CoreId(0), epoch, watermark, time_us: 0, may_wait: true, rows };
        let mut out = Output::default();
        for record in records {
            out = Output::default();
            operator.on_delta(0, batch(*record), &mut cx, &mut out).map_err(|error| error.code)?;
            operator.on_mark(&EpochMark { epoch, time_us: 0, watermark, last: false }, &mut cx, &mut out).unwrap();
        }

        Ok((out.batches.iter().any(|(_, batch)| batch.num_rows() > 0), cx.shard.point(operator.newest, 0).len()))
    }

    #[test]
    fn timestamps_decide_only_where_the_order_of_writing_is_unknown() {
        assert_eq!(run(&[(1, 1, 9, '+', 0), (1, 0, 5, '+', SETTLED_S - 1)]), Ok((false, 1)));
        assert_eq!(run(&[(1, 1, 9, '+', 0), (1, 0, 5, '+', SETTLED_S)]), Ok((true, 1)));
        assert_eq!(run(&[(1, 1, 9, '+', 0), (1, 1, 5, '+', 0)]), Ok((true, 1)));
    }

    #[test]
    fn a_deleted_key_is_remembered_until_all_partitions_are_read_past_it() {
        assert_eq!(run(&[(1, 1, 9, '-', 0), (2, 1, 9, '+', SETTLED_S - 1), (1, 0, 5, '+', 0)]), Ok((false, 2)));
        assert_eq!(run(&[(1, 1, 9, '-', 0), (2, 1, 9, '+', SETTLED_S)]), Ok((true, 1)));
        assert_eq!(run(&[(1, 1, 9, '-', 0), (1, 1, 9, '+', 0), (2, 1, 9, '+', SETTLED_S)]), Ok((true, 2)));
    }

    #[test]
    fn a_tie_stops_the_job_unless_both_records_delete() {
        assert_eq!(run(&[(1, 0, 5, '-', 0), (1, 1, 5, '+', 0)]), Err(Code::RecordsGone));
        assert_eq!(run(&[(1, 0, 5, '-', 0), (1, 1, 5, '-', 0)]), Ok((true, 1)));
    }

    #[test]
    fn an_omitted_value_is_not_taken_from_an_outdated_row() {
        let first = (1, 0, 1, '+', 0);
        let late = (1, 0, 5, '+', 0);
        assert_eq!(run(&[first, (1, 1, 8, '~', 0), (1, 1, 9, '~', 0), late]), Err(Code::RecordsGone));
        assert_eq!(run(&[first, (1, 1, 8, '+', 0), (1, 1, 9, '~', 0), late]), Ok((false, 1)));
    }
}
