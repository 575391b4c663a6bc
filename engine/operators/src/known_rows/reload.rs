//! Turns a source's reload of all its rows into the difference from the rows that were passed on before.
//!
//! The loaded rows are gathered in a table of their own, and nothing is emitted until the last has come. The difference then
//! goes into one epoch, so that no reader sees a key twice or not at all.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use arrow::compute::cast;
use tiderace_storage::{Shard, TableId};

use super::{KnownRows, WEIGHT_BYTES, weight};
use crate::batch::{DeltaBatch, Weights};
use crate::connect::reload::ReloadStep;
use crate::error::{Code, Diagnostic, Result};
use crate::key::Keys;
use crate::rank::batch_of;
use crate::row_weights::migration::sum;
use crate::{OpCx, Operator, Output, Progress, SLICE_BYTES, SLICE_ROWS};

/// How many records a pass visits in one call.
const SCAN_ROWS: usize = 1024;

#[derive(Debug)]
pub(super) struct Reload {
    /// The rows of the reload so far, and at its end their difference. A restored run begins the reload again, so a rescale or
    /// an edit leaves them behind.
    loaded: TableId,
    is_append_only: bool,
    /// The pass over a table that is under way, and its cursor.
    pass: Option<(Pass, u64)>,
    /// Rows of the difference that are yet to be emitted, with their weights.
    unsent: Vec<(Vec<u8>, i64)>,
}

/// The passes at the end of a reload, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    /// Subtracts the known rows from the loaded ones.
    Subtract,
    Deletes,
    Inserts,
    Finish,
}

impl KnownRows {
    /// Takes a further, last column of [`ReloadStep`]s. The input must come in order from one core, and the columns that aren't
    /// compared must be processing times. With `is_append_only`, a reload that lacks a known row is an error.
    #[doc(hidden)]
    #[must_use]
    pub fn reloading(mut self, is_append_only: bool) -> Self {
        let loaded = self.tables.point("loaded", 1, WEIGHT_BYTES);
        Self { reload: Some(Reload { loaded, is_append_only, pass: None, unsent: Vec::new() }), ..self }
    }
}

impl Reload {
    /// See [`Operator::on_part`].
    pub(super) fn take(
        &mut self,
        known: &mut KnownRows,
        rest: &mut DeltaBatch,
        cx: &mut OpCx<'_>,
        out: &mut Output,
    ) -> Result<Progress> {
        if !self.unsent.is_empty() {
            let batch = self.next_unsent(known, cx.time_us)?;
            known.on_delta(0, batch, cx, out)?;
        } else if let Some((pass, cursor)) = self.pass {
            self.pass = self.advance(known.rows, pass, cursor, cx.shard)?;
        } else if rest.num_rows() > 0 {
            let (step, count) = ReloadStep::leading(&rest.rows).ok_or_else(|| Diagnostic::internal("a row lacks its step"))?;
            let mut batch = rest.take_front(count);
            batch.rows.remove_column(batch.rows.num_columns() - 1);
            match step {
                ReloadStep::Change => known.on_delta(0, batch, cx, out)?,
                ReloadStep::Begin => cx.shard.drop_table(self.loaded),
                ReloadStep::Row => {
                    known.encode(&batch.rows)?;
                    self.add(cx.shard, &known.keys, |row| batch.weights.get(row))?;
                }
                ReloadStep::End => self.pass = Some((Pass::Subtract, 0)),
            }
        }

        Ok(if self.pass.is_some() || rest.num_rows() > 0 { Progress::More } else { Progress::Done })
    }

    fn add(&self, shard: &mut Shard, rows: &Keys, weight_of: impl Fn(usize) -> i64) -> Result<()> {
        let table = shard.point(self.loaded, WEIGHT_BYTES);
        for (row, hash) in rows.hashes.iter().enumerate() {
            match sum(table.get(*hash, rows.key(row)), weight_of(row))? {
                0 => _ = table.remove(*hash, rows.key(row)),
                total => _ = table.put(*hash, rows.key(row), &total.to_le_bytes()),
            }
        }
        Ok(())
    }

    /// Does a slice of a pass, and returns where to go on.
    fn advance(&mut self, known: TableId, pass: Pass, cursor: u64, shard: &mut Shard) -> Result<Option<(Pass, u64)>> {
        let (table, following) = match pass {
            Pass::Subtract => (known, Pass::Deletes),
            Pass::Deletes => (self.loaded, Pass::Inserts),
            Pass::Inserts => (self.loaded, Pass::Finish),
            Pass::Finish => {
                shard.drop_table(self.loaded);
                return Ok(None);
            }
        };

        let table = shard.point(table, WEIGHT_BYTES);
        let mut found = Vec::new();
        let next = table.scan(cursor, SCAN_ROWS, &mut found);
        let mut rows = Keys::default();
        let mut weights = Vec::new();
        for record in found {
            let weight = weight(table.value(record));
            if pass == Pass::Subtract {
                rows.push(table.key(record), table.hash(record));
                weights.push(weight);
            } else if (weight < 0) == (pass == Pass::Deletes) {
                self.unsent.push((table.key(record).to_vec(), weight));
            }
        }

        if pass == Pass::Deletes && self.is_append_only && !self.unsent.is_empty() {
            return Err(lost_rows());
        }
        self.add(shard, &rows, |row| -weights[row])?;
        Ok(Some(next.map_or((following, 0), |cursor| (pass, cursor))))
    }

    /// Takes a slice of `unsent`.
    fn next_unsent(&mut self, known: &KnownRows, time_us: i64) -> Result<DeltaBatch> {
        let mut rows = Vec::new();
        let mut weights = Vec::new();
        let mut bytes = 0;
        while weights.len() < SLICE_ROWS
            && bytes < SLICE_BYTES
            && let Some((row, weight)) = self.unsent.pop()
        {
            // Where rows are only appended, each has the weight 1.
            let taken = if self.is_append_only { 1 } else { weight };
            if taken != weight {
                self.unsent.push((row.clone(), weight - taken));
            }
            bytes += row.len();
            rows.push(row);
            weights.push(taken);
        }

        let compared = known.codec.decode(rows.iter().map(Vec::as_slice))?;
        let times: ArrayRef = Arc::new(Int64Array::from_value(time_us, rows.len()));
        let columns = known.schema.fields().iter().enumerate().map(|(at, field)| {
            let position = known.identity.iter().position(|column| *column == at);
            cast(position.map_or(&times, |position| &compared[position]), field.data_type()).map_err(Diagnostic::internal)
        });
        let rows = batch_of(&known.schema, columns.collect::<Result<_>>()?, weights.len())?;
        Ok(DeltaBatch::new(rows, Weights::from_vec(weights)))
    }
}

fn lost_rows() -> Diagnostic {
    let message = "the table is declared to only append, but it was loaded again and lacks rows that this job has read";
    Diagnostic::new(Code::HistoryGone, message)
        .hint("start this job again once its source has those rows, or start it without its checkpoints and write to new targets")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use arrow::array::{AsArray, Int8Array, RecordBatch};
    use arrow::datatypes::Int64Type;
    use tiderace_storage::ShardOptions;

    use super::*;
    use crate::ids::{CoreId, Epoch, NodeId};
    use crate::state::Consistency;
    use crate::{RowAccounts, Watermark};
    use ReloadStep::{Begin, Change, End, Row};

    /// Sends values with their steps and weights in one batch, and returns the values and weights that are emitted.
    fn run(is_append_only: bool, input: &[(ReloadStep, i64, i64)]) -> Result<Vec<(i64, i64)>> {
        let values: ArrayRef = Arc::new(Int64Array::from_iter_values(input.iter().map(|row| row.1)));
        let steps: ArrayRef = Arc::new(Int8Array::from_iter_values(input.iter().map(|row| row.0 as i8)));
        let rows = RecordBatch::try_from_iter([("value", values), ("step", steps)]).unwrap();
        let schema = Arc::new(rows.schema().project(&[0]).unwrap());
        let mut known = KnownRows::by(&schema, &[], &[0], Consistency::Strict, NodeId(0))?.reloading(is_append_only);

        let shard = &mut Shard::new(ShardOptions { budget_bytes: 64 << 20 });
        let accounts = &mut RowAccounts::default();
        let watermark = Watermark::MIN;
        let mut cx = OpCx { shard, core: CoreId(0), epoch: Epoch(1), watermark, time_us: 0, may_wait: true, rows: accounts };
        let mut rest = DeltaBatch::new(rows, Weights::from_vec(input.iter().map(|row| row.2).collect()));
        let mut out = Output::default();
        while known.on_part(0, &mut rest, &mut cx, &mut out)? != Progress::Done {}

        let mut emitted = Vec::new();
        for (_, batch) in &out.batches {
            let values = batch.rows.column(0).as_primitive::<Int64Type>();
            emitted.extend((0..batch.num_rows()).map(|row| (values.value(row), batch.weights.get(row))));
        }
        Ok(emitted)
    }

    #[test]
    fn a_reload_emits_only_its_difference_with_the_deletes_first() {
        let known = 0..20_000;
        let loaded = 9_000..30_000;
        let copies = |value: i64| if value % 1000 == 0 { 3 } else { 1 };
        let mut input = Vec::from_iter(known.clone().map(|value| (Change, value, 1)));
        input.extend([(Begin, 0, 1), (Row, -7, 1), (Begin, 0, 1)]);
        input.extend(loaded.clone().map(|value| (Row, value, copies(value))));
        input.extend([(End, 0, 1), (Change, 29_999, -1)]);

        let emitted = run(false, &input).unwrap();
        let (last, difference) = emitted[20_000..].split_last().unwrap();
        assert_eq!(*last, (29_999, -1));
        assert!(difference.is_sorted_by_key(|(_, weight)| *weight > 0));

        let change = |value| i64::from(loaded.contains(&value)) * copies(value) - i64::from(known.contains(&value));
        let expected = BTreeMap::from_iter((0..30_000).map(|value| (value, change(value))).filter(|(_, weight)| *weight != 0));
        assert_eq!(difference.len(), expected.len());
        assert_eq!(BTreeMap::from_iter(difference.iter().copied()), expected);
    }

    #[test]
    fn a_second_reload_starts_from_the_result_of_the_first() {
        let input = [(Change, 1, 1), (Begin, 0, 1), (Row, 2, 1), (End, 0, 1), (Begin, 0, 1), (End, 0, 1)];
        assert_eq!(run(false, &input).unwrap(), [(1, 1), (1, -1), (2, 1), (2, -1)]);
    }

    #[test]
    fn an_append_only_reload_adds_single_rows_and_fails_if_one_is_gone() {
        assert_eq!(run(true, &[(Change, 1, 1), (Begin, 0, 1), (Row, 1, 3), (End, 0, 1)]).unwrap(), [(1, 1); 3]);
        let error = run(true, &[(Change, 1, 1), (Begin, 0, 1), (Row, 2, 1), (End, 0, 1)]).unwrap_err();
        assert_eq!(error.code, Code::HistoryGone);
    }
}
