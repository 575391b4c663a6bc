//! Tracks when all rows with a given value of a time column have arrived.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{Field, Schema, SchemaRef};

use super::{batch_of, take_delta};
use crate::batch::DeltaBatch;
use crate::chain::present_us;
use crate::error::Result;
use crate::state::ColumnMap;
use crate::window::{refuse_null_time, timestamps};
use crate::{EpochMark, OpCx, Output, PORT_LATE, Watermark};

/// A time column that an operator waits for. A value is *complete* when no further row with it is expected.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Clock {
    /// The column, a timestamp in µs.
    pub column: usize,
    /// A value is complete when time is this far beyond it: 1 for event time, 0 for a window's end, the window's length for its start.
    pub delay_us: i64,
    /// Time is epoch time, not the watermark.
    pub is_processing: bool,
    /// Late rows go to [`PORT_LATE`].
    pub emits_late: bool,
}

impl Clock {
    fn complete(&self, watermark: Watermark, time_us: i64) -> i64 {
        match watermark {
            Watermark::MAX => i64::MAX,
            _ if self.is_processing => present_us(time_us).saturating_sub(self.delay_us),
            _ => watermark.0.saturating_sub(self.delay_us),
        }
    }

    /// Whether, after an edit, it tells the time of `old`.
    pub(crate) fn continues(&self, old: &Self, map: &ColumnMap) -> bool {
        map.pairs(&[old.column], &[self.column]) && (self.delay_us, self.is_processing) == (old.delay_us, old.is_processing)
    }

    /// The greatest value that was complete when the epoch began.
    pub(crate) fn complete_before(&self, cx: &OpCx<'_>) -> i64 {
        self.complete(cx.watermark, cx.time_us)
    }

    /// The greatest value that is complete at a mark; `i64::MAX` at the end of the input.
    pub(crate) fn complete_at(&self, mark: &EpochMark) -> i64 {
        self.complete(mark.watermark, mark.time_us)
    }

    pub(crate) fn times<'r>(&self, rows: &'r RecordBatch) -> Result<&'r [i64]> {
        Ok(timestamps(rows, self.column)?.values())
    }

    /// The columns of late rows: the input's, then `watermark`.
    #[must_use]
    pub fn late_schema(&self, input: &Schema) -> SchemaRef {
        let watermark = Arc::new(Field::new("watermark", input.field(self.column).data_type().clone(), false));
        Arc::new(Schema::new(input.fields().iter().cloned().chain([watermark]).collect::<Vec<_>>()))
    }

    /// The rows that have a time; the others are rejected.
    pub(crate) fn with_time(&self, batch: DeltaBatch, cx: &mut OpCx<'_>) -> Result<DeltaBatch> {
        let times = timestamps(&batch.rows, self.column)?;
        if times.null_count() == 0 {
            return Ok(batch);
        }

        let (known, unknown): (Vec<u32>, Vec<u32>) = (0..times.len() as u32).partition(|row| times.is_valid(*row as usize));
        for row in unknown {
            refuse_null_time(&batch.rows, row as usize, cx.rows)?;
        }

        take_delta(&batch, &known)
    }

    /// The rows that have a time which isn't complete; the others are rejected or late.
    pub(crate) fn in_time(&self, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<DeltaBatch> {
        let batch = self.with_time(batch, cx)?;
        let times = self.times(&batch.rows)?;
        let complete = self.complete_before(cx);
        if times.iter().all(|time| *time > complete) {
            return Ok(batch);
        }

        let (open, late): (Vec<u32>, Vec<u32>) = (0..times.len() as u32).partition(|row| times[*row as usize] > complete);
        self.late(&batch, &late, cx, out)?;
        take_delta(&batch, &open)
    }

    /// Counts rows as late, and emits them if requested.
    pub(crate) fn late(&self, batch: &DeltaBatch, rows: &[u32], cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.rows.late += rows.iter().map(|row| batch.weights.get(*row as usize).unsigned_abs()).sum::<u64>();
        if self.emits_late {
            let late = take_delta(batch, rows)?;
            let now_us = if self.is_processing { cx.time_us } else { cx.watermark.0 };
            let kind = late.rows.column(self.column).data_type().clone();
            let watermark: ArrayRef = Arc::new(TimestampMicrosecondArray::from_value(now_us, rows.len()).with_data_type(kind));
            let columns = late.rows.columns().iter().cloned().chain([watermark]).collect();
            let rows = batch_of(&self.late_schema(late.rows.schema_ref()), columns, rows.len())?;
            out.emit(PORT_LATE, DeltaBatch::new(rows, late.weights));
        }

        Ok(())
    }
}
