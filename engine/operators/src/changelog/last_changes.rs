//! Makes a copy of a changelog right although its producer repeats changes, without keeping its rows.
//!
//! A sink adds up the changes of an epoch, so it takes `-a +a` for no change. But if that delete is a repeat, the target lacks
//! the row. A repeat ends with the key's newest change, so the order within the partition tells which row the key has.

use arrow::array::{Array, AsArray, BinaryViewArray};
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use tiderace_base::record_stamp::{RecordStamp, RowImage};

use super::key_changes::{Evidence, KeyChanges, Row, WrittenRow};
use super::recent_inserts::RecentInserts;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Due, RowFormat, Rows, Tables, Timers};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// Input: rows with a stamp in the last column, routed by the key and in the order of their partitions. Output at each mark: for
/// each key and partition, the retraction of the row from before the epoch, and the row that was inserted last and not deleted.
#[derive(Debug)]
pub struct LastChanges {
    tables: Tables,
    /// The [`KeyChanges`] of each key and partition.
    changed: Timers,
    recent: RecentInserts,
    /// Numbers the changes. It keeps up with the clock, so that it also grows from one run to the next.
    number: i64,
    /// See [`Evidence::is_deferred`].
    is_deferred: bool,
    /// The names of the key's columns, for a warning.
    key_names: String,
    /// The other columns, each with what Debezium sends for a value that it doesn't know.
    blanks: Vec<(usize, Option<ScalarValue>)>,
    codec: KeyCodec,
    format: RowFormat,
    keys: Keys,
    rows: Rows,
    key: Vec<u8>,
    stored: Vec<u8>,
    due: Due,
}

impl LastChanges {
    /// `output` has the columns without the stamp, and the primary key `key`.
    pub fn new(output: &SchemaRef, key: &[usize], node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let names: Vec<&str> = key.iter().map(|at| output.field(*at).name().as_str()).collect();
        let others = (0..output.fields().len()).filter(|at| !key.contains(at));

        Ok(Self {
            changed: tables.timers("changed keys", 1),
            recent: RecentInserts::new(&mut tables),
            tables,
            number: 0,
            is_deferred: false,
            key_names: names.join(", "),
            blanks: others.map(|at| (at, ScalarValue::new_default(output.field(at).data_type()).ok())).collect(),
            codec: KeyCodec::new(output, key)?,
            format: RowFormat::new(output)?,
            keys: Keys::default(),
            rows: Rows::default(),
            key: Vec::new(),
            stored: Vec::new(),
            due: Due::default(),
        })
    }
}

impl Operator for LastChanges {
    fn tables(&self) -> Option<&Tables> {
        Some(&self.tables)
    }

    fn moves_by_vnode(&self) -> bool {
        true
    }

    fn on_delta(&mut self, _port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        let stamps = batch.rows.remove_column(batch.rows.num_columns() - 1);
        self.codec.encode(&batch.rows, &mut self.keys)?;
        self.format.encode(&batch.rows, &mut self.rows)?;
        self.number = self.number.max(cx.time_us);

        for (at, values) in self.rows.iter().enumerate() {
            let (stamp, image) = stamp_of(stamps.as_binary_view(), at);
            let row = Row { image, time_ms: stamp.time_ms, values };
            let hash = self.keys.hashes[at];
            self.key.clear();
            self.key.extend(self.keys.key(at));
            self.key.extend(stamp.partition.to_le_bytes());

            let mut changes = match self.changed.get(cx.shard, 0, hash, &self.key) {
                Some(stored) => KeyChanges::decode(stored)?,
                None => KeyChanges::new(&stamp, &row, self.recent.take(cx.shard, hash, &self.key)),
            };
            self.number += 1;
            changes.begin_change(&stamp, &row, self.number);

            let mut had_two_rows = false;
            if batch.weights.get(at) < 0 {
                let is_blank =
                    &|| self.blanks.iter().all(|(column, blank)| is_blank(batch.rows.column(*column), at, blank.as_ref()));
                had_two_rows = changes.delete(row, &Evidence { is_deferred: self.is_deferred, is_blank });
            } else {
                changes.insert(row);
            }
            changes.encode(&mut self.stored);
            self.changed.set(cx.shard, 0, hash, &self.key, &self.stored);

            self.recent.observe(stamp.partition, &image, had_two_rows);
            if had_two_rows && !self.is_deferred {
                self.is_deferred = true;
                warn_of_deferrable_key(&self.key_names);
            }
        }

        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let has_more = self.changed.take_due(cx.shard, 0, SLICE_ROWS / 2, &mut self.due);

        self.rows.clear();
        let mut weights = Vec::with_capacity(2 * self.due.len());
        for (at, stored) in self.due.values.iter().enumerate() {
            let changes = KeyChanges::decode(stored)?;
            for (row, weight) in changes.result().into_iter().flatten() {
                self.rows.push(row.values);
                weights.push(weight);
            }

            let key = self.due.keys.key(at);
            let partition = key.last_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            // A repeat may begin between a new row and the delete of the one that it displaced.
            let is_needed = |row: &WrittenRow| self.is_deferred || self.recent.is_unfinished(partition, row);
            if let Some(row) = changes.displacing_row().filter(is_needed) {
                self.recent.insert(cx.shard, self.due.keys.hashes[at], key, changes.number, &row);
            }
        }

        if !weights.is_empty() {
            out.emit(PORT_MAIN, DeltaBatch::new(self.format.decode(self.rows.iter())?, Weights::from_vec(weights)));
        }
        let has_more = self.recent.forget_oldest(cx.shard) || has_more;
        Ok(if has_more { Progress::More } else { Progress::Done })
    }
}

/// The rows that a test gives a table have neither.
fn stamp_of(stamps: &BinaryViewArray, at: usize) -> (RecordStamp, RowImage) {
    let bytes = if stamps.is_valid(at) { stamps.value(at) } else { &[] };
    (RecordStamp::decode(bytes).unwrap_or_default(), RowImage::after_stamp(bytes).unwrap_or_default())
}

fn is_blank(column: &dyn Array, at: usize, blank: Option<&ScalarValue>) -> bool {
    column.is_null(at) || blank.is_some_and(|blank| ScalarValue::try_from_array(column, at).is_ok_and(|value| value == *blank))
}

#[cold]
fn warn_of_deferrable_key(key: &str) {
    tracing::warn!(
        key,
        hint = "replace the job by a new one that reads the topic from its start, with SET 'table.exec.source.cdc-events-duplicate' = 'true'",
        "a key of a copied topic had two rows within a transaction. The copy has kept the right one, but could not have if they \
         had been equal, or if the later one had been deleted"
    );
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use arrow::datatypes::Int64Type;
    use tiderace_storage::{Shard, ShardOptions};

    use super::super::recent_inserts::RECENT_INSERTS_MAX;
    use super::*;
    use crate::ids::{CoreId, Epoch};
    use crate::{RowAccounts, Watermark};

    /// The weight, the key, the value and the transaction.
    type Change = (i64, i64, i64, i64);

    fn batch(changes: &[Change], first_lsn: i64) -> DeltaBatch {
        let stamps = changes.iter().zip(first_lsn..).map(|((_, key, value, transaction), lsn)| {
            let mut stamp = RecordStamp::default();
            stamp.value_hash = lsn as u32;
            let image = RowImage::of(format!("{key} {value}").as_bytes());
            [&stamp.encode()[..], &image.with_source([*transaction, lsn, *transaction].map(Some)).encode()].concat()
        });

        let rows = RecordBatch::try_from_iter([
            ("key", Arc::new(Int64Array::from_iter_values(changes.iter().map(|change| change.1))) as ArrayRef),
            ("value", Arc::new(Int64Array::from_iter_values(changes.iter().map(|change| change.2)))),
            ("stamp", Arc::new(BinaryViewArray::from_iter_values(stamps))),
        ]);
        DeltaBatch::new(rows.unwrap(), Weights::from_vec(changes.iter().map(|change| change.0).collect()))
    }

    /// Returns the keys that the last epoch deletes, and how many rows are remembered after it.
    fn run(epochs: &[&[Change]]) -> (Vec<i64>, usize) {
        let schema = Arc::new(batch(epochs[0], 1).rows.schema().project(&[0, 1]).unwrap());
        let mut operator = LastChanges::new(&schema, &[0], NodeId(0)).unwrap();
        let shard = &mut Shard::new(ShardOptions { budget_bytes: 64 << 20 });
        let rows = &mut RowAccounts::default();
        let mark = EpochMark { epoch: Epoch(1), time_us: 0, watermark: Watermark::MIN, last: false };
        let mut cx =
            OpCx { shard, core: CoreId(0), epoch: mark.epoch, watermark: mark.watermark, time_us: 0, may_wait: true, rows };

        let mut out = Output::default();
        let mut lsn = 1;
        for changes in epochs {
            out = Output::default();
            operator.on_delta(0, batch(changes, lsn), &mut cx, &mut out).unwrap();
            while operator.on_mark(&mark, &mut cx, &mut out).unwrap() == Progress::More {}
            lsn += changes.len() as i64;
        }

        let mut deleted = Vec::new();
        for (_, batch) in &out.batches {
            let keys = batch.rows.column(0).as_primitive::<Int64Type>();
            deleted.extend((0..keys.len()).filter(|at| batch.weights.get(*at) < 0).map(|at| keys.value(at)));
        }
        (deleted, operator.recent.len(cx.shard))
    }

    #[test]
    fn only_the_inserts_of_an_unfinished_transaction_are_remembered() {
        assert_eq!(run(&[&[(1, 1, 5, 1), (1, 2, 5, 1), (1, 3, 5, 2)]]), (vec![], 1));
        assert_eq!(run(&[&[(1, 2, 5, 1)], &[(-1, 2, 7, 1)]]), (vec![], 1));
        assert_eq!(run(&[&[(1, 2, 5, 1)], &[(-1, 2, 5, 1)]]), (vec![2], 0));
        assert_eq!(run(&[&[(1, 2, 5, 1)], &[(-1, 2, 7, 2)]]), (vec![2], 0));
    }

    /// Proves that a key can have two rows, and leaves one remembered.
    const DISPLACEMENT: &[Change] = &[(1, 9, 5, 1), (-1, 9, 7, 1)];

    #[test]
    fn a_row_that_comes_and_goes_in_one_transaction_spares_the_sink_only_under_a_deferred_key() {
        let pair: &[Change] = &[(1, 2, 5, 2), (-1, 2, 5, 2)];
        assert_eq!(run(&[pair]), (vec![2], 0));
        assert_eq!(run(&[DISPLACEMENT, &[(1, 2, 5, 1)], pair]), (vec![], 1));
        assert_eq!(run(&[DISPLACEMENT, &[(1, 2, 5, 2), (-1, 2, 5, 3)]]), (vec![2], 1));
        // The producer has repeated an insert that the sink has.
        assert_eq!(run(&[DISPLACEMENT, &[(1, 2, 5, 2)], pair]), (vec![2], 1));
    }

    #[test]
    fn a_delete_with_only_zeros_beside_its_key_means_any_row() {
        assert_eq!(run(&[&[(1, 2, 5, 1), (-1, 2, 0, 2)]]), (vec![2], 0));
        assert_eq!(run(&[&[(1, 2, 5, 1)], &[(-1, 2, 0, 1)]]), (vec![2], 0));
        assert_eq!(run(&[DISPLACEMENT, &[(1, 2, 5, 1)], &[(-1, 2, 0, 1)]]), (vec![], 2));
    }

    #[test]
    fn the_repeated_delete_of_a_displaced_row_spares_the_new_one() {
        assert_eq!(run(&[&[(1, 2, 5, 1), (-1, 2, 7, 1), (1, 3, 7, 2)], &[(-1, 2, 7, 1)]]), (vec![], 2));
    }

    #[test]
    fn a_transaction_exceeds_the_limit_only_if_it_displaces_rows() {
        let count = RECENT_INSERTS_MAX + 10;
        let inserts = Vec::from_iter((0..count as i64).map(|key| (1, key, 5, 1)));
        assert_eq!(run(&[&inserts, &[(-1, 10, 7, 1)]]), (vec![], RECENT_INSERTS_MAX));
        assert_eq!(run(&[&[(1, -1, 5, 1), (-1, -1, 7, 1)], &inserts, &[(-1, 0, 7, 1)]]), (vec![], count + 1));
    }
}
