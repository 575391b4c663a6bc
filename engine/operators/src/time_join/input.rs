//! One side of a join: its columns, key and time, and which of its rows can take part.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use arrow::buffer::{NullBuffer, ScalarBuffer};
use arrow::compute::take;
use arrow::datatypes::{SchemaRef, TimestampMicrosecondType};

use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::key::{KeyCodec, Keys};
use crate::state::edit::{Verdict, require};
use crate::state::reshape::Reshape;
use crate::state::shown::shown;
use crate::state::{ColumnMap, RowFormat};
use crate::{OpCx, SLICE_ROWS};

/// The time domain of a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    /// Event time, advanced by the watermark.
    Event,
    /// Epoch time.
    Processing,
}

/// The columns of one side.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinInput {
    /// The side's own columns, then keys that were computed from them.
    pub schema: SchemaRef,
    /// The number of the side's own columns.
    pub width: usize,
    /// The key.
    pub keys: Vec<usize>,
    /// Whether NULL in the key equals NULL.
    pub nulls_match: bool,
    /// The time, a TIMESTAMP; without one all rows have the time 0.
    pub time: Option<usize>,
}

impl JoinInput {
    /// The side's own columns of `rows`.
    pub(crate) fn own<'r>(&self, rows: &'r RecordBatch) -> &'r [ArrayRef] {
        &rows.columns()[..self.width]
    }

    /// How the stored rows of `old` become rows of this side after an edit. No retraction is ever compared with them.
    pub(super) fn reshape(&self, old: &Self, map: &ColumnMap) -> Verdict<Reshape> {
        map.require_key(&old.keys, &self.keys)?;
        require(self.nulls_match == old.nulls_match, "it compares NULL keys in another way")?;
        require(map.pairs(old.time.as_slice(), self.time.as_slice()), "it joins by another time")?;
        map.reshape(&Vec::from_iter(0..old.width), &Vec::from_iter(0..self.width), true)
    }

    /// Which rows have a key and a time; `None`: all.
    pub(crate) fn can_match(&self, rows: &RecordBatch) -> Option<NullBuffer> {
        let columns = self.keys.iter().filter(|_| !self.nulls_match).chain(&self.time);
        let valid = columns.fold(None, |all, at| NullBuffer::union(all.as_ref(), rows.column(*at).logical_nulls().as_ref()));
        valid.filter(|valid| valid.null_count() > 0)
    }

    /// The time of each row; unspecified for NULL.
    pub(super) fn times(&self, columns: &[ArrayRef], count: usize) -> Result<ScalarBuffer<i64>> {
        let Some(at) = self.time else { return Ok(vec![0; count].into()) };
        let times = columns[at].as_primitive_opt::<TimestampMicrosecondType>();
        Ok(times.ok_or_else(|| Diagnostic::internal("a join's time column is not a TIMESTAMP in microseconds"))?.values().clone())
    }
}

/// A side with its codecs.
pub(super) struct Side {
    pub input: JoinInput,
    pub format: RowFormat,
    pub codec: KeyCodec,
}

/// A batch, split by how its rows are handled.
pub(super) struct Arrival {
    /// Rows that take part, with their keys and times.
    pub batch: DeltaBatch,
    pub keys: Keys,
    pub times: ScalarBuffer<i64>,
    /// Rows without a key or a time.
    pub unmatchable: Option<RecordBatch>,
    pub late: Option<RecordBatch>,
}

impl Side {
    pub(super) fn new(input: &JoinInput) -> Result<Self> {
        let format = RowFormat::of_columns(&input.schema, &(0..input.width).collect::<Vec<_>>())?;
        Ok(Self { input: input.clone(), format, codec: KeyCodec::new(&input.schema, &input.keys)? })
    }

    /// Splits a batch; rows before `earliest_us` are late.
    pub(super) fn admit(&mut self, mut batch: DeltaBatch, earliest_us: i64) -> Result<Arrival> {
        let mut times = self.input.times(batch.rows.columns(), batch.num_rows())?;
        let can_match = self.input.can_match(&batch.rows);
        let mut unmatchable = None;
        let mut late = None;

        if can_match.is_some() || times.iter().any(|time| *time < earliest_us) {
            let has_time = |row| self.input.time.is_some_and(|at| batch.rows.column(at).is_valid(row));
            let mut good = Vec::new();
            let mut with_null = Vec::new();
            let mut too_old = Vec::new();
            for (row, time) in times.iter().enumerate() {
                if *time < earliest_us && has_time(row) {
                    too_old.push(row as u32);
                } else if can_match.as_ref().is_some_and(|valid| valid.is_null(row)) {
                    with_null.push(row as u32);
                } else {
                    good.push(row as u32);
                }
            }

            let part = |rows: Vec<u32>| (!rows.is_empty()).then(|| rows_at(&batch.rows, rows)).transpose();
            unmatchable = part(with_null)?;
            late = part(too_old)?;
            times = good.iter().map(|row| times[*row as usize]).collect();
            let weights = batch.weights.take(&good);
            batch = DeltaBatch::new(rows_at(&batch.rows, good)?, weights);
        }

        let mut keys = Keys::default();
        self.codec.encode(&batch.rows, &mut keys)?;
        Ok(Arrival { batch, keys, times, unmatchable, late })
    }

    /// Emits stored rows for [`Operator::stored_rows`](crate::Operator::stored_rows).
    pub(super) fn show(&self, part: &str, rows: Vec<&[u8]>, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let keys: Vec<usize> = self.input.keys.iter().copied().filter(|key| *key < self.input.width).collect();
        emit(part, shown(&DeltaBatch::append(self.format.decode(rows)?), &keys)?)
    }

    /// NULLs in this side's columns, for `count` rows without a partner.
    pub(super) fn nulls(&self, count: usize) -> Vec<ArrayRef> {
        self.format.schema().fields().iter().map(|field| new_null_array(field.data_type(), count)).collect()
    }
}

/// How many keys are looked up together. With a device each may bring a page of its own into memory.
pub(crate) fn step_rows(cx: &OpCx<'_>) -> usize {
    const BUDGET_BYTES_A_ROW: usize = 256 << 10;
    let most = SLICE_ROWS / 2;
    if cx.shard.has_device() { (cx.shard.budget_bytes() / BUDGET_BYTES_A_ROW).clamp(64, most) } else { most }
}

/// Takes up to `max` rows of an append-only input from the front of `rest`; a row of weight n is counted and repeated n times.
pub(super) fn take_single_rows(rest: &mut DeltaBatch, max: usize) -> Result<DeltaBatch> {
    let Weights::Signed(weights) = &rest.weights else { return Ok(rest.take_front(max.min(rest.num_rows()))) };
    let mut weights = weights.to_vec();
    let mut rows = Vec::new();
    let mut whole = 0;
    while whole < weights.len() && rows.len() < max {
        let weight = usize::try_from(weights[whole]).map_err(|_| Diagnostic::internal("an append-only input retracts a row"))?;
        let count = weight.min(max - rows.len());
        rows.extend(std::iter::repeat_n(whole as u32, count));
        weights[whole] -= count as i64;
        whole += usize::from(count == weight);
    }

    let front = rows_at(&rest.rows, rows)?;
    *rest = DeltaBatch::new(rest.rows.slice(whole, weights.len() - whole), Weights::from_vec(weights.split_off(whole)));
    Ok(DeltaBatch::append(front))
}

fn rows_at(rows: &RecordBatch, at: Vec<u32>) -> Result<RecordBatch> {
    let count = at.len();
    assemble(&rows.schema(), taken(rows.columns(), &at.into())?, count)
}

/// The values of `columns` at `rows`; NULL where the index is NULL.
pub(crate) fn taken(columns: &[ArrayRef], rows: &UInt32Array) -> Result<Vec<ArrayRef>> {
    let one = |column: &ArrayRef| match column.is_empty() {
        true => Ok(new_null_array(column.data_type(), rows.len())),
        false => take(column, rows, None).map_err(Diagnostic::internal),
    };
    columns.iter().map(one).collect()
}

/// A batch of `count` rows, which may have no columns.
pub(crate) fn assemble(schema: &SchemaRef, columns: Vec<ArrayRef>, count: usize) -> Result<RecordBatch> {
    RecordBatch::try_new_with_options(schema.clone(), columns, &RecordBatchOptions::new().with_row_count(Some(count)))
        .map_err(Diagnostic::internal)
}

pub(crate) fn damaged() -> Diagnostic {
    Diagnostic::new(Code::StateCorrupt, "a join's state record is truncated")
}
