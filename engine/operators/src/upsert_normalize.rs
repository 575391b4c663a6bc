//! Converts upserts to a changelog: keeps each key's last row, and retracts it when the next one or a delete arrives.

mod migration;

use arrow::array::{Array, AsArray};
use arrow::datatypes::SchemaRef;
use tiderace_storage::{PointTable, RecordRef, Shard, TableId};

use super::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};
use crate::batch::{DeltaBatch, REFRESH_WEIGHT, Weights};
use crate::changelog::{Displacement, Unchanged};
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Consistency, RowFormat, Rows, Tables, stateful};

/// Converts upserts to a changelog. Its input is routed by the key: a positive weight is the key's new row, a negative one
/// deletes the key.
#[derive(Debug)]
pub struct UpsertNormalize {
    tables: Tables,
    last_rows: TableId,
    /// The previous row of each key within a [`Displacement`].
    displaced_rows: TableId,
    key: Vec<usize>,
    codec: KeyCodec,
    format: RowFormat,
    unknown_deletes: Option<Consistency>,
    unchanged: Option<Unchanged>,
    filled: Vec<u8>,
    keys: Keys,
    rows: Rows,
    changes: Rows,
    found: Vec<Option<RecordRef>>,
}

impl UpsertNormalize {
    /// For rows of `schema` with the primary key `key`.
    pub fn new(node: NodeId, schema: &SchemaRef, key: &[usize]) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            last_rows: tables.point("last rows", 1, 0),
            displaced_rows: tables.optional_point("displaced rows", 1),
            tables,
            key: key.to_vec(),
            codec: KeyCodec::new(schema, key)?,
            format: RowFormat::new(schema)?,
            unknown_deletes: None,
            unchanged: None,
            filled: Vec::new(),
            keys: Keys::default(),
            rows: Rows::default(),
            changes: Rows::default(),
            found: Vec::new(),
        })
    }

    /// Reports deletes and marked updates of unknown keys, which otherwise retract nothing.
    #[must_use]
    pub fn reporting_unknown_deletes(self, unknown_deletes: Option<Consistency>) -> Self {
        Self { unknown_deletes, ..self }
    }

    /// Takes the values that an upsert marks as unchanged from its key's last row.
    #[must_use]
    pub fn filling(self, unchanged: Option<Unchanged>) -> Self {
        Self { unchanged, ..self }
    }

    fn has_displaced_rows(&self, shard: &Shard) -> bool {
        shard.table_records(self.displaced_rows) > 0
    }
}

fn take(table: &mut PointTable, hash: u64, key: &[u8]) -> Option<Vec<u8>> {
    let row = table.get(hash, key)?.to_vec();
    table.remove(hash, key);
    Some(row)
}

fn unknown_key(error: Diagnostic) -> Diagnostic {
    let message = format!("{}, and its key does not identify the sink row to change", error.message);
    Diagnostic::new(error.code, message).hint(
        "start from a snapshot, with a new checkpoint directory; SET 'consistency' = 'lenient' continues, and leaves \
         the old rows in the target",
    )
}

impl Operator for UpsertNormalize {
    stateful!();

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        let keys = self.keys.as_batch();
        Ok(cx.fetch(self.last_rows, 0, &keys) && (!self.has_displaced_rows(cx.shard) || cx.fetch(self.displaced_rows, 0, &keys)))
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        self.codec.encode(&batch.rows, &mut self.keys)?;
        self.format.encode(&batch.rows, &mut self.rows)?;

        // Prefetch the records in one batch. A key may occur twice, so each is looked up again when processed.
        self.found.clear();
        cx.shard.point(self.last_rows, 0).find(&self.keys.as_batch(), &mut self.found);
        self.changes.clear();

        let marks = self.unchanged.as_ref().map(|unchanged| (unchanged, batch.rows.column(unchanged.column).as_binary_view()));
        let mut weights = Vec::with_capacity(2 * batch.num_rows());
        let mut may_have_displaced = self.has_displaced_rows(cx.shard);
        for (at, row) in self.rows.iter().enumerate() {
            let hash = self.keys.hashes[at];
            let key = self.keys.key(at);
            let displacement = Displacement::of_weight(batch.weights.get(at));
            let displaced = if may_have_displaced { take(cx.shard.point(self.displaced_rows, 0), hash, key) } else { None };
            let mut new = match displacement {
                Some(Displacement::Ends) => continue,
                Some(Displacement::IsUndone) => displaced.as_deref(),
                Some(Displacement::Begins) => {
                    if let Some(previous) = cx.shard.point(self.last_rows, 0).get(hash, key).map(<[u8]>::to_vec) {
                        cx.shard.point(self.displaced_rows, 0).put(hash, key, &previous);
                        may_have_displaced = true;
                    }
                    Some(row)
                }
                None => (batch.weights.get(at) > 0).then_some(row),
            };

            let table = cx.shard.point(self.last_rows, 0);
            let old = table.get(hash, key);
            if old.is_none() && batch.weights.get(at) == REFRESH_WEIGHT {
                continue;
            }

            let is_own = new.is_some() && displacement != Some(Displacement::IsUndone);
            let update = marks.filter(|(_, bitmaps)| is_own && bitmaps.is_valid(at));
            if let (None, Some(consistency)) = (old, self.unknown_deletes)
                && (new.is_none() || update.is_some())
            {
                consistency.missing_row(cx.rows, 1).map_err(unknown_key)?;
            }

            if let Some((unchanged, bitmaps)) = update {
                let known = old.ok_or("the job has not read that row before");
                unchanged.fill(&self.format, bitmaps.value(at), known, row, &mut self.filled)?;
                new = Some(&self.filled);
            }

            if old == new {
                continue;
            }

            if let Some(old) = old {
                self.changes.push(old);
                weights.push(-1);
            }

            if let Some(new) = new {
                self.changes.push(new);
                weights.push(1);
                table.put(hash, key, new);
            } else {
                table.remove(hash, key);
            }
        }

        out.emit(PORT_MAIN, DeltaBatch::new(self.format.decode(self.changes.iter())?, Weights::from_vec(weights)));
        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{ArrayRef, BinaryViewArray, Int64Array, RecordBatch, StringViewArray};
    use tiderace_storage::{Shard, ShardOptions};

    use super::*;
    use crate::error::Code;
    use crate::ids::{CoreId, Epoch};
    use crate::{RowAccounts, RowPolicy, Watermark};

    /// `id`, `body`, `title`, and the bitmap.
    type Upsert = (i64, Option<&'static str>, Option<&'static str>, Option<u8>);
    const BODY: Option<u8> = Some(0b10);

    fn batch(rows: &[Upsert]) -> RecordBatch {
        let text =
            |part: fn(&Upsert) -> Option<&'static str>| Arc::new(StringViewArray::from_iter(rows.iter().map(part))) as ArrayRef;

        RecordBatch::try_from_iter_with_nullable([
            ("id", Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0))) as ArrayRef, false),
            ("body", text(|row| row.1), true),
            ("title", text(|row| row.2), true),
            ("marks", Arc::new(BinaryViewArray::from_iter(rows.iter().map(|row| row.3.map(|bits| [bits])))), true),
        ])
        .unwrap()
    }

    /// `title_bits`: what the title is computed from.
    fn operator(title_bits: &[usize]) -> UpsertNormalize {
        let unchanged = Unchanged::new("posts".into(), 3, vec![vec![], vec![1], title_bits.to_vec(), vec![]]);
        UpsertNormalize::new(NodeId(0), &batch(&[]).schema(), &[0]).unwrap().filling(Some(unchanged))
    }

    fn last_row(operator: &mut UpsertNormalize, policy: RowPolicy, upserts: &[Upsert]) -> Result<RecordBatch, Code> {
        let shard = &mut Shard::new(ShardOptions { budget_bytes: 1 << 20 });
        let rows = &mut RowAccounts { policy, ..RowAccounts::default() };
        let mut cx =
            OpCx { shard, core: CoreId(0), epoch: Epoch(1), watermark: Watermark::MIN, time_us: 0, may_wait: true, rows };
        let mut out = Output::default();
        operator.on_delta(0, DeltaBatch::append(batch(upserts)), &mut cx, &mut out).map_err(|error| error.code)?;
        let rows = &out.batches[0].1.rows;
        Ok(rows.slice(rows.num_rows() - 1, 1))
    }

    #[test]
    fn an_unchanged_value_comes_from_the_last_row_of_its_key() {
        let upserts =
            [(1, Some("a"), Some("x"), None), (1, Some("b"), Some("x"), None), (1, None, Some("y"), BODY), (1, None, None, BODY)];
        assert_eq!(last_row(&mut operator(&[2]), RowPolicy::Fail, &upserts), Ok(batch(&[(1, Some("b"), None, None)])));
    }

    #[test]
    fn the_update_of_an_unknown_key_is_reported_if_its_old_row_matters() {
        let insert = (1, Some("a"), None, None);
        let update = (1, Some("a"), None, Some(0));
        assert_eq!(last_row(&mut operator(&[2]), RowPolicy::Skip, &[update]), Ok(batch(&[insert])));
        let mut strict = operator(&[2]).reporting_unknown_deletes(Some(Consistency::Strict));
        assert_eq!(last_row(&mut strict, RowPolicy::Fail, &[update]), Err(Code::NegativeWeight));
        assert_eq!(last_row(&mut strict, RowPolicy::Fail, &[insert, update]), Ok(batch(&[insert])));
    }

    #[test]
    fn an_unchanged_value_is_never_guessed() {
        let upserts = [(1, Some("a"), Some("x"), None), (1, None, Some("y"), BODY)];
        assert_eq!(last_row(&mut operator(&[2]), RowPolicy::Fail, &upserts[1..]), Err(Code::PartialRow), "no row");
        assert_eq!(last_row(&mut operator(&[1, 2]), RowPolicy::Fail, &upserts), Err(Code::PartialRow), "computed in part");
    }
}
