//! Makes a copy of a changelog right although its producer repeats changes, without keeping all its rows.
//!
//! A sink adds up the changes of an epoch, so it takes `-a +a` for no change. But if that delete is a repeat, the target lacks
//! the row. A repeat ends with the key's newest change, so the order within the partition tells which row the key has.

use arrow::array::{Array, AsArray, BinaryViewArray};
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use tiderace_base::record_stamp::{RecordStamp, RowImage};
use tiderace_storage::Shard;

use super::findings::Findings;
use super::key_changes::{Evidence, KeyChanges, Proof, Row};
use super::recent_rows::RecentRows;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Consistency, Due, RowFormat, Rows, Tables, Timers};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

const KEEP_ALL_ROWS: &str = "replace the job by a new one that reads the topic from its start into the same table, with \
                             SET 'table.exec.source.cdc-events-duplicate' = 'true'";

/// See [`LastChanges`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastChangesPlan {
    /// The primary key.
    pub key: Vec<usize>,
    /// Whether to fail if the right rows can't be known.
    pub consistency: Consistency,
}

/// Input: rows with a stamp in the last column, routed by the key and in the order of their partitions. Output at each mark: for
/// each key and partition, the retraction of the row from before the epoch, and the row that was inserted last and not deleted.
#[derive(Debug)]
pub struct LastChanges {
    tables: Tables,
    /// The [`KeyChanges`] of each key and partition that this epoch has changed.
    changed: Timers,
    recent: RecentRows,
    findings: Findings,
    consistency: Consistency,
    /// Numbers the changes. It keeps up with the clock, so that it also grows from one run to the next.
    number: i64,
    /// Tells the user which copy a message means.
    column_names: String,
    /// A hash of the columns' types. It is part of each stored key, as an edit may change them.
    layout: u32,
    /// The other columns, each with what Debezium sends for a value that it doesn't know.
    blanks: Vec<(usize, Option<ScalarValue>)>,
    codec: KeyCodec,
    format: RowFormat,
    keys: Keys,
    rows: Rows,
    key: Vec<u8>,
    remembered: Vec<u8>,
    stored: Vec<u8>,
    due: Due,
}

impl LastChanges {
    /// `output` has the columns without the stamp.
    pub fn new(output: &SchemaRef, plan: &LastChangesPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let names = Vec::from_iter(output.fields().iter().map(|field| field.name().trim_start_matches('_')));
        let types = Vec::from_iter(output.fields().iter().map(|field| format!("{} {}", field.data_type(), field.is_nullable())));
        let others = (0..output.fields().len()).filter(|at| !plan.key.contains(at));

        Ok(Self {
            changed: tables.timers("changed keys", 2),
            recent: RecentRows::new(&mut tables),
            findings: Findings::new(&mut tables),
            tables,
            consistency: plan.consistency,
            number: 0,
            column_names: names.join(", "),
            layout: RowImage::of(types.join(",").as_bytes()).hash,
            blanks: others.map(|at| (at, ScalarValue::new_default(output.field(at).data_type()).ok())).collect(),
            codec: KeyCodec::new(output, &plan.key)?,
            format: RowFormat::new(output)?,
            keys: Keys::default(),
            rows: Rows::default(),
            key: Vec::new(),
            remembered: Vec::new(),
            stored: Vec::new(),
            due: Due::default(),
        })
    }

    fn check_findings(&self, shard: &mut Shard) -> Result<()> {
        if !self.findings.may_lack_rows(shard) || self.consistency == Consistency::Lenient {
            return Ok(());
        }

        let message = format!(
            "a key of a copied topic has had two rows, as a deferrable key can, and the copy no longer knows all earlier rows. \
             It may have deleted keys that still have a row (columns: {})",
            self.column_names
        );
        let hint = format!("{KEEP_ALL_ROWS}; or, to go on although rows may be missing, SET 'consistency' = 'lenient'");
        Err(Diagnostic::new(Code::RecordsGone, message).hint(hint))
    }

    /// Forgets a slice of the rows beyond the limit, unless the table needs them. Returns whether there are more.
    fn forget_oldest(&mut self, shard: &mut Shard) -> Result<bool> {
        if self.findings.deferred_key.holds(shard) || !self.recent.exceeds_limit(shard) {
            return Ok(false);
        }

        if let Some((hash, committed_ms)) = self.recent.forget_oldest(shard)? {
            self.findings.unknown_rows.set(shard, hash, committed_ms);
        }
        Ok(self.recent.exceeds_limit(shard))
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
        let mut is_deferred = self.findings.deferred_key.holds(cx.shard);
        let mut forgotten_ms = self.findings.unknown_rows.get(cx.shard);

        for (at, values) in self.rows.iter().enumerate() {
            let (stamp, image) = stamp_of(stamps.as_binary_view(), at);
            let row = Row { image, time_ms: stamp.time_ms, values };
            let hash = self.keys.hashes[at];
            self.key.clear();
            self.key.extend(self.keys.key(at));
            self.key.extend(stamp.partition.to_le_bytes());
            self.key.extend(self.layout.to_le_bytes());

            let mut changes = KeyChanges::default();
            if let Some(stored) = self.changed.get(cx.shard, 0, hash, &self.key) {
                self.remembered.clear();
                self.remembered.extend(stored);
                changes = KeyChanges::decode(&self.remembered)?;
            } else {
                if self.recent.take(cx.shard, hash, &self.key, &mut self.remembered)? {
                    changes = KeyChanges::decode(&self.remembered)?;
                }
                changes.begin_epoch(&stamp);
            }

            self.number += 1;
            let is_delete = batch.weights.get(at) < 0;
            let is_new = changes.begin_change(&stamp, image, is_delete, self.number);
            let mut proof = Proof::default();
            if is_new && is_delete {
                let is_blank =
                    &|| self.blanks.iter().all(|(column, blank)| is_blank(batch.rows.column(*column), at, blank.as_ref()));
                proof = changes.delete(row, &Evidence { is_deferred, forgotten_ms, is_blank });
            } else if is_new {
                changes.insert(row);
            }
            changes.encode(&mut self.stored);
            self.changed.set(cx.shard, 0, hash, &self.key, &self.stored);

            if proof.had_unknown_row && forgotten_ms.is_none() {
                self.findings.unknown_rows.set(cx.shard, hash, 0);
                forgotten_ms = Some(0);
            }
            if proof.kept_earlier_row {
                self.findings.earlier_row.set(cx.shard, hash, changes.committed_ms());
            }
            if proof.had_two_rows && !is_deferred {
                self.findings.deferred_key.set(cx.shard, hash, changes.committed_ms());
                is_deferred = true;
                warn_of_deferred_key(&self.column_names);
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

            let hash = self.due.keys.hashes[at];
            if changes.is_doubtful {
                if !self.findings.doubtful_delete.holds(cx.shard) {
                    warn_of_doubtful_delete(&self.column_names);
                }
                self.findings.doubtful_delete.set(cx.shard, hash, changes.committed_ms());
                self.check_findings(cx.shard)?;
            }
            if changes.is_worth_keeping() {
                changes.settled().encode(&mut self.stored);
                self.recent.insert(cx.shard, hash, self.due.keys.key(at), changes.number, &self.stored);
            }
        }
        self.check_findings(cx.shard)?;

        if !weights.is_empty() {
            out.emit(PORT_MAIN, DeltaBatch::new(self.format.decode(self.rows.iter())?, Weights::from_vec(weights)));
        }
        let has_more = self.forget_oldest(cx.shard)? || has_more;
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
fn warn_of_deferred_key(columns: &str) {
    tracing::warn!(
        columns,
        "a key of a copied topic had two rows within a transaction, so the job now keeps each key's last row"
    );
}

#[cold]
fn warn_of_doubtful_delete(columns: &str) {
    tracing::warn!(
        columns,
        hint = format!("only if the source's primary key is deferrable: {KEEP_ALL_ROWS}"),
        "a copy has deleted a key whose earlier rows it no longer knows, and that the same transaction may have given a row. \
         That is right unless the key is deferrable"
    );
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use arrow::datatypes::Int64Type;
    use tiderace_storage::ShardOptions;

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

    /// More narrow rows than a core with the budget of `run` remembers.
    const MANY: i64 = 20_000;

    /// The keys and values that a sink has after the epochs, and how many keys are remembered. Each epoch has a new operator.
    fn run(consistency: Consistency, epochs: &[&[Change]]) -> Result<(BTreeMap<i64, i64>, usize), Code> {
        let schema = Arc::new(batch(epochs[0], 1).rows.schema().project(&[0, 1]).unwrap());
        let plan = LastChangesPlan { key: vec![0], consistency };
        let shard = &mut Shard::new(ShardOptions { budget_bytes: 32 << 20 });
        let rows = &mut RowAccounts::default();
        let mark = EpochMark { epoch: Epoch(1), time_us: 0, watermark: Watermark::MIN, last: false };
        let mut cx =
            OpCx { shard, core: CoreId(0), epoch: mark.epoch, watermark: mark.watermark, time_us: 0, may_wait: true, rows };

        let mut sink = BTreeMap::new();
        let mut remembered = 0;
        for changes in epochs {
            let mut operator = LastChanges::new(&schema, &plan, NodeId(0)).unwrap();
            let mut out = Output::default();
            operator.on_delta(0, batch(changes, cx.time_us + 1), &mut cx, &mut out).unwrap();
            while operator.on_mark(&mark, &mut cx, &mut out).map_err(|error| error.code)? == Progress::More {}
            cx.time_us += changes.len() as i64;
            remembered = operator.recent.len(cx.shard);

            for (_, batch) in &out.batches {
                let [keys, values] = [0, 1].map(|at| batch.rows.column(at).as_primitive::<Int64Type>());
                for at in 0..keys.len() {
                    match batch.weights.get(at) {
                        1 => sink.insert(keys.value(at), values.value(at)),
                        _ => sink.remove(&keys.value(at)),
                    };
                }
            }
        }
        Ok((sink, remembered))
    }

    /// The value of key 0.
    fn value(epochs: &[&[Change]]) -> Result<Option<i64>, Code> {
        Ok(run(Consistency::Strict, epochs)?.0.get(&0).copied())
    }

    /// Keys from 0, which all have the value 5.
    fn large_table() -> Vec<Change> {
        (0..MANY).map(|key| (1, key, 5, 1)).collect()
    }

    /// Proves, in the transaction `transaction`, that a key can have two rows.
    fn displacement(transaction: i64) -> [Change; 2] {
        [(1, MANY - 1, 6, transaction), (-1, MANY - 1, 5, transaction)]
    }

    #[test]
    fn a_key_keeps_the_row_that_its_transaction_does_not_delete() {
        for (old, new) in [(5, 7), (5, 5), (0, 7), (5, 0)] {
            for (deleted, left) in [(old, new), (new, old)] {
                let changes = [(1, 0, old, 1), (1, 0, new, 2), (-1, 0, deleted, 2)];
                let [first, second, third] = [0, 1, 2].map(|at| &changes[at..=at]);
                assert_eq!(value(&[&changes]), Ok(Some(left)), "{changes:?}");
                assert_eq!(value(&[first, &changes[1..]]), Ok(Some(left)), "{changes:?}");
                assert_eq!(value(&[first, second, third]), Ok(Some(left)), "{changes:?}");
            }
        }
    }

    #[test]
    fn a_later_transaction_deletes_the_key_whatever_its_old_row() {
        assert_eq!(value(&[&[(1, 0, 5, 1), (-1, 0, 7, 2)]]), Ok(None));
        assert_eq!(value(&[&[(1, 0, 5, 1)], &[(-1, 0, 7, 2)]]), Ok(None));
        // The topic lacks the delete of the first row, as after a TRUNCATE.
        assert_eq!(value(&[&[(1, 0, 5, 1)], &[(1, 0, 7, 2)], &[(-1, 0, 7, 3)]]), Ok(None));
    }

    #[test]
    fn a_delete_with_only_zeros_beside_its_key_means_the_row_of_its_transaction() {
        assert_eq!(value(&[&[(1, 0, 5, 1)], &[(-1, 0, 0, 1)]]), Ok(None));
    }

    #[test]
    fn a_table_that_is_read_from_its_start_has_no_unknown_rows() {
        let repeated_delete = [(1, 1, 5, 1), (-1, 1, 5, 1), (-1, 1, 5, 1)];
        let proof = [(1, 2, 5, 1), (1, 2, 6, 2), (-1, 2, 5, 2)];
        let [insert, delete] = [[(1, 0, 5, 3)], [(-1, 0, 5, 3)]];
        assert_eq!(value(&[&repeated_delete, &proof, &insert, &delete]), Ok(None));
        assert_eq!(value(&[&repeated_delete[2..], &proof, &insert, &delete]), Err(Code::RecordsGone));
    }

    #[test]
    fn rows_beyond_the_limit_are_forgotten_unless_the_key_is_deferred() {
        let (rows, remembered) = run(Consistency::Strict, &[&large_table()]).unwrap();
        assert_eq!(rows.len(), MANY as usize);
        assert!((5_000..15_000).contains(&remembered), "{remembered}");

        let proof = [(1, -1, 5, 0), (1, -1, 6, 1), (-1, -1, 5, 1)];
        assert_eq!(run(Consistency::Strict, &[&proof, &large_table()]).unwrap().1, MANY as usize + 1);
    }

    #[test]
    fn a_forgotten_key_is_taken_as_declared_and_a_later_proof_stops_the_copy() {
        let table = large_table();
        let pair = [(1, 0, 5, 2), (-1, 0, 5, 2)];
        assert_eq!(value(&[&table, &pair]), Ok(None));
        assert_eq!(value(&[&table, &pair, &displacement(3)]), Err(Code::RecordsGone));
        assert!(run(Consistency::Lenient, &[&table, &pair, &displacement(3)]).is_ok());
    }

    #[test]
    fn a_row_that_returns_stops_the_copy_only_in_the_transaction_of_a_doubtful_delete() {
        let table = large_table();
        let after_truncate = [(1, MANY - 1, 6, 3), (-1, MANY - 1, 6, 3)];
        assert_eq!(value(&[&table, &[(1, 0, 5, 2), (-1, 0, 5, 2)], &after_truncate]), Ok(None));

        let shift = Vec::from_iter((0..MANY).flat_map(|key| [(-1, key, 5, 2), (1, key + 1, 5, 2)]));
        let epochs = Vec::from_iter([&table[..]].into_iter().chain(shift.chunks(1_001)));
        assert_eq!(value(&epochs), Err(Code::RecordsGone));
    }

    #[test]
    fn after_the_proof_a_forgotten_key_keeps_its_row_or_stops_the_copy() {
        let table = large_table();
        let proof = displacement(2);
        assert_eq!(value(&[&table, &proof, &[(1, 0, 7, 3)], &[(-1, 0, 5, 3)]]), Ok(Some(7)));
        assert_eq!(value(&[&table, &proof, &[(1, 0, 7, 3), (-1, 0, 7, 3)]]), Ok(Some(5)));
        assert_eq!(value(&[&table, &proof, &[(1, 0, 7, 3)], &[(-1, 0, 7, 3)]]), Err(Code::RecordsGone));
    }

    #[test]
    fn a_transaction_that_displaces_more_rows_than_the_limit_stops_the_copy() {
        let table = large_table();
        assert_eq!(value(&[&table, &[(-1, MANY - 1, 7, 1), (-1, 0, 7, 1)]]), Err(Code::RecordsGone));
        assert_eq!(value(&[&table, &displacement(2), &[(-1, 0, 5, 2)]]), Ok(None));
    }
}
