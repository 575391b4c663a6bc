//! Rows in the order of their partition: Top-N, deduplication, `LIMIT`, and sorting by time.
//!
//! ```text
//! rank ≤ n, DISTINCT ON, ORDER BY … LIMIT  ─▶ TopN       the best rows of each partition; changes as they come, or when a window closes
//! the first n rows that arrive             ─▶ FirstRows  a count for each partition; append-only
//! ORDER BY event time                      ─▶ TimeSort   holds rows until the watermark has passed; also before FirstRows and OVER
//! any other ORDER BY, over bounded input   ─▶ FinalSort  holds rows until the input has ended
//! ```
//! The other files are parts that these share with [`over`](super::over) and [`session`](super::session).

mod clock;
pub(super) mod counted;
mod final_sort;
mod first_rows;
pub(super) mod gathered;
pub(super) mod partitions;
pub(super) mod pending_retractions;
mod ranking;
pub(super) mod slots;
mod time_sort;
mod top_n;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::SchemaRef;

pub use clock::Clock;
pub use final_sort::FinalSort;
pub use first_rows::FirstRows;
pub use partitions::Partitioning;
pub use ranking::{RANKS_MAX, RankFunction, Ranks, Ties};
pub use time_sort::TimeSort;
pub use top_n::{TopN, TopNPlan};

use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::state::take_varint;

pub(super) fn damaged() -> Diagnostic {
    Diagnostic::new(Code::StateCorrupt, "a partition's state record is missing or truncated")
}

/// Takes `N` bytes from the front of a record.
pub(super) fn take_bytes<const N: usize>(record: &mut &[u8]) -> Result<[u8; N]> {
    let (bytes, rest) = record.split_first_chunk().ok_or_else(damaged)?;
    *record = rest;
    Ok(*bytes)
}

/// Takes a number of eight bytes from the front of a record.
pub(super) fn take_i64(record: &mut &[u8]) -> Result<i64> {
    take_bytes(record).map(i64::from_le_bytes)
}

/// Takes a varint from the front of a record.
#[inline]
pub(super) fn take_count(record: &mut &[u8]) -> Result<u64> {
    take_varint(record).ok_or_else(damaged)
}

/// A batch, which may have no columns.
pub(super) fn batch_of(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).map_err(Diagnostic::internal)
}

/// The rows at `indices`.
pub(super) fn take_rows(rows: &RecordBatch, indices: &[u32]) -> Result<RecordBatch> {
    if indices.iter().copied().eq(0..rows.num_rows() as u32) {
        return Ok(rows.clone());
    }
    let columns = take_arrays(rows.columns(), &UInt32Array::from(indices.to_vec()), None).map_err(Diagnostic::internal)?;
    batch_of(rows.schema_ref(), columns, indices.len())
}

/// The rows at `indices`, with their weights.
pub(super) fn take_delta(batch: &DeltaBatch, indices: &[u32]) -> Result<DeltaBatch> {
    Ok(DeltaBatch::new(take_rows(&batch.rows, indices)?, batch.weights.take(indices)))
}

/// Repeats each row of an append-only batch by its weight.
pub(super) fn once_each(batch: DeltaBatch) -> Result<RecordBatch> {
    let Weights::Signed(weights) = &batch.weights else { return Ok(batch.rows) };
    let mut indices = Vec::with_capacity(weights.len());
    for (row, weight) in weights.iter().enumerate() {
        let copies = usize::try_from(*weight).map_err(|_| Diagnostic::internal("an append-only input retracts a row"))?;
        indices.extend(std::iter::repeat_n(row as u32, copies));
    }
    take_rows(&batch.rows, &indices)
}
