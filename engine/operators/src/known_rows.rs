//! Finds deletes of rows that were never inserted. Placed before operators that can't detect them, such as a sum, which doesn't
//! store its rows. Behind a source that can deliver all its rows again, it also finds what has changed since.

mod filter;
mod migration;
mod reload;

use arrow::array::{AsArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{SchemaRef, TimestampMicrosecondType};
use tiderace_storage::{Entry, Shard, TableId};

use self::filter::Filter;
use self::reload::Reload;
use super::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Consistency, Due, Tables, Timers, hash_under, stateful};

const WEIGHT_BYTES: usize = 8;

/// State: each distinct row with its weight. The rows of an epoch have no order, so a delete waits for its row until the mark;
/// then [`Consistency`] applies.
#[derive(Debug)]
pub struct KnownRows {
    schema: SchemaRef,
    /// The columns that are compared, and those of them by which the input is routed.
    identity: Vec<usize>,
    routed_by: Vec<usize>,
    tables: Tables,
    rows: TableId,
    codec: KeyCodec,
    /// The columns by which the input is routed, if not all that are compared.
    route: Option<(KeyCodec, Keys)>,
    consistency: Consistency,
    /// Rows whose weight was not above zero at some time of this epoch, and how many of them the mark has checked.
    emptied: Keys,
    settled: usize,
    keys: Keys,
    entries: Vec<Entry>,
    horizon: Option<Horizon>,
    filter: Option<Filter>,
    reload: Option<Reload>,
}

/// Limits the check to recent rows.
#[derive(Debug)]
struct Horizon {
    column: usize,
    length_us: i64,
    /// Rows up to this time are forgotten, and pass unchecked.
    passed_us: i64,
    timers: Timers,
    due: Due,
    /// A timer's value. With a filter, it has the hash and the bytes of the row's key.
    value: Vec<u8>,
}

impl Horizon {
    /// Sets the timer of one of `rows`.
    fn watch(&mut self, shard: &mut Shard, time_us: i64, rows: &Keys, keys: Option<&Keys>, row: usize) {
        self.value.clear();
        if let Some(keys) = keys {
            self.value.extend(keys.hashes[row].to_le_bytes().iter().chain(keys.key(row)));
        }
        self.timers.set(shard, time_us, rows.hashes[row], rows.key(row), &self.value);
    }
}

impl KnownRows {
    /// The operator of one core, over rows of `schema` that are routed by all columns. Counts and drops unknown deletes.
    pub fn new(schema: &SchemaRef, node: NodeId) -> Result<Self> {
        let all: Vec<usize> = (0..schema.fields().len()).collect();
        Self::by(schema, &all, &all, Consistency::Lenient, node)
    }

    /// Compares rows by the columns `identity`. The input is routed by `route`, a part of them.
    pub fn by(schema: &SchemaRef, route: &[usize], identity: &[usize], consistency: Consistency, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let rows = tables.point("rows", 1, WEIGHT_BYTES);
        let codec = KeyCodec::new(schema, identity)?;
        let routed_by = route.to_vec();
        let route = if route == identity { None } else { Some((KeyCodec::new(schema, route)?, Keys::default())) };

        Ok(Self {
            schema: schema.clone(),
            identity: identity.to_vec(),
            routed_by,
            tables,
            rows,
            codec,
            route,
            consistency,
            emptied: Keys::default(),
            settled: 0,
            keys: Keys::default(),
            entries: Vec::new(),
            horizon: None,
            filter: None,
            reload: None,
        })
    }

    /// Forgets a row when the watermark is `length_us` past its time. That `column` must be among those compared.
    #[must_use]
    pub fn within(mut self, column: usize, length_us: i64) -> Self {
        let timers = self.tables.timers("times", 1);
        Self {
            horizon: Some(Horizon { column, length_us, passed_us: i64::MIN, timers, due: Due::default(), value: Vec::new() }),
            ..self
        }
    }

    /// Keeps and passes on only the rows for which a further, last column of the input is true. The input must be routed by its
    /// primary key, with each key's changes in order.
    #[must_use]
    pub fn filtering(mut self) -> Self {
        let keys = self.tables.point("keys", 1, WEIGHT_BYTES);
        Self { filter: Some(Filter { keys, passes: Vec::new() }), ..self }
    }

    /// Forgets the next rows that the watermark has left behind; returns whether there are more.
    fn forget(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>) -> bool {
        let Some(horizon) = self.horizon.as_mut().filter(|_| !mark.last) else { return false };
        horizon.passed_us = horizon.passed_us.max(mark.watermark.held_back(horizon.length_us).0);
        let has_more = horizon.timers.take_due(cx.shard, horizon.passed_us, SLICE_ROWS, &mut horizon.due);

        let Due { keys: rows, values, .. } = &horizon.due;
        for (at, value) in values.iter().enumerate() {
            let hash = rows.hashes[at];
            let row = rows.key(at);
            if let Some((filter, (key_hash, key))) = self.filter.as_ref().zip(value.split_first_chunk()) {
                let count = cx.shard.point(self.rows, WEIGHT_BYTES).get(hash, row).map_or(0, weight);
                filter.add(cx.shard, u64::from_le_bytes(*key_hash), key, -count);
            }
            cx.shard.point(self.rows, WEIGHT_BYTES).remove(hash, row);
        }

        has_more
    }

    fn encode(&mut self, rows: &RecordBatch) -> Result<()> {
        self.codec.encode(rows, &mut self.keys)?;
        if let Some((codec, routes)) = &mut self.route {
            codec.encode(rows, routes)?;
            for (own, route) in self.keys.hashes.iter_mut().zip(&routes.hashes) {
                *own = hash_under(*route, *own);
            }
        }
        Ok(())
    }
}

impl Operator for KnownRows {
    stateful!();

    fn save(&self) -> Vec<u64> {
        self.horizon.iter().map(|horizon| horizon.passed_us as u64).collect()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        if let Some(horizon) = &mut self.horizon
            && let Some(passed_us) = saved.first()
        {
            horizon.passed_us = *passed_us as i64;
        }
        Ok(())
    }

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        let filtered = self.filter.as_mut().map(|filter| filter.apply(batch)).transpose()?;
        self.encode(&filtered.as_ref().unwrap_or(batch).rows)?;
        let keyed = self.filter.as_ref().zip(self.route.as_ref());
        let has_keys = keyed.is_none_or(|(filter, (_, keys))| cx.fetch(filter.keys, WEIGHT_BYTES, &keys.as_batch()));
        Ok(cx.fetch(self.rows, WEIGHT_BYTES, &self.keys.as_batch()) && has_keys)
    }

    fn on_part(&mut self, port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let Some(mut reload) = self.reload.take() else {
            return self.on_delta(port, rest.take(), cx, out).map(|()| Progress::Done);
        };
        let progress = reload.take(self, rest, cx, out);
        self.reload = Some(reload);
        progress
    }

    fn on_delta(&mut self, _port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        if let Some(filter) = &mut self.filter {
            batch = filter.apply(&batch)?;
        }
        self.encode(&batch.rows)?;

        // Without a route, the key is the whole row.
        let keyed = self.filter.as_ref().zip(self.route.as_ref().map(|(_, keys)| keys));
        let mut steps = Vec::new();

        let mut recent = None;
        if let Some(horizon) = &mut self.horizon {
            let times = batch.rows.column(horizon.column).as_primitive::<TimestampMicrosecondType>().values();
            // A row that is already too old gets a record too, which the next mark removes.
            for (row, time_us) in times.iter().enumerate() {
                horizon.watch(cx.shard, *time_us, &self.keys, keyed.map(|(_, keys)| keys), row);
            }
            recent = Some((times, horizon.passed_us));
        }

        let table = cx.shard.point(self.rows, WEIGHT_BYTES);
        self.entries.clear();
        table.entries(&self.keys.as_batch(), &mut self.entries);

        let mut passed = Vec::with_capacity(batch.num_rows());
        let mut weights = Vec::with_capacity(batch.num_rows());
        for (row, entry) in self.entries.iter().enumerate() {
            let value = table.value_mut(entry.record);
            let before = weight(value);

            // A row that fails the filter may still be stored, for a reader that an edit has removed.
            if before <= 0 && self.filter.as_ref().is_some_and(|filter| !filter.passes[row]) {
                self.emptied.push(self.keys.key(row), self.keys.hashes[row]);
                steps.push((row, None));
                continue;
            }

            if recent.is_some_and(|(times, passed_us)| times[row] <= passed_us) {
                passed.push(row as u32);
                weights.push(batch.weights.get(row));
                continue;
            }

            let after = before
                .checked_add(batch.weights.get(row))
                .ok_or_else(|| Diagnostic::new(Code::Overflow, "the number of copies of a row is out of range for BIGINT"))?;
            value.copy_from_slice(&after.to_le_bytes());
            if after <= 0 && before >= 0 {
                self.emptied.push(self.keys.key(row), self.keys.hashes[row]);
            }

            if after.max(0) != before.max(0) {
                passed.push(row as u32);
                weights.push(after.max(0) - before.max(0));
                steps.extend(keyed.map(|_| (row, weights.last().copied())));
            }
        }

        if let Some((filter, keys)) = keyed {
            filter.check(keys, &steps, self.consistency, cx)?;
        }

        let mut rows = batch.rows;
        if passed.len() < rows.num_rows() {
            let options = RecordBatchOptions::new().with_row_count(Some(passed.len()));
            rows = take_arrays(rows.columns(), &UInt32Array::from(passed), None)
                .and_then(|columns| RecordBatch::try_new_with_options(rows.schema(), columns, &options))
                .map_err(|e| Diagnostic::new(Code::Internal, format!("cannot select rows: {e}")))?;
        }

        out.emit(PORT_MAIN, DeltaBatch::new(rows, Weights::from_vec(weights)));
        Ok(())
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        let table = cx.shard.point(self.rows, WEIGHT_BYTES);
        for (at, hash) in self.emptied.hashes.iter().enumerate().skip(self.settled).take(SLICE_ROWS) {
            if let Some(left @ ..=0) = table.get(*hash, self.emptied.key(at)).map(weight) {
                table.remove(*hash, self.emptied.key(at));
                if left < 0 {
                    self.consistency.missing_row(cx.rows, left.unsigned_abs())?;
                }
            }
        }

        self.settled += SLICE_ROWS;
        if self.settled < self.emptied.hashes.len() {
            return Ok(Progress::More);
        }

        self.emptied = Keys::default();
        self.settled = 0;
        Ok(if self.forget(mark, cx) { Progress::More } else { Progress::Done })
    }
}

fn weight(value: &[u8]) -> i64 {
    i64::from_le_bytes(value.try_into().expect("the table's values are eight bytes wide"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{ArrayRef, TimestampMicrosecondArray};
    use tiderace_storage::ShardOptions;

    use super::*;
    use crate::ids::{CoreId, Epoch};
    use crate::{RowAccounts, Watermark};

    #[test]
    fn rows_behind_the_horizon_are_forgotten_and_pass_unchecked() {
        let rows = |times: &[i64]| {
            RecordBatch::try_from_iter([("ts", Arc::new(TimestampMicrosecondArray::from(times.to_vec())) as ArrayRef)]).unwrap()
        };
        let new = || KnownRows::by(&rows(&[]).schema(), &[0], &[0], Consistency::Strict, NodeId(0)).unwrap().within(0, 10);
        let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 20 });
        let mut saved = Vec::new();

        // Returns the number of rows that pass, and that are kept.
        let mut epoch = |times: &[i64], weight: i64, watermark_us: i64| {
            let mut known = new();
            let mut out = Output::default();
            let accounts = &mut RowAccounts::default();
            let core = CoreId(0);
            let epoch = Epoch(1);
            let watermark = Watermark(watermark_us);
            let mut cx = OpCx { shard: &mut shard, core, epoch, watermark, time_us: 0, may_wait: true, rows: accounts };

            known.restore(&saved)?;
            known.on_delta(0, DeltaBatch::new(rows(times), Weights::from_vec(vec![weight; times.len()])), &mut cx, &mut out)?;
            known.on_mark(&EpochMark { epoch, time_us: 0, watermark, last: false }, &mut cx, &mut out)?;
            saved = known.save();
            Ok::<_, Diagnostic>((out.batches[0].1.num_rows(), shard.point(known.rows, WEIGHT_BYTES).len()))
        };

        assert_eq!(epoch(&[5, 6, 7], 1, 15), Ok((3, 2)));
        assert_eq!(epoch(&[4, 5, 6], -1, 0), Ok((3, 1)));
        assert_eq!(epoch(&[6], -1, 15).unwrap_err().code, Code::NegativeWeight);
    }
}
