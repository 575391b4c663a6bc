//! The windows that an operator can't complete, because an edit added it after they had begun.

use arrow::array::RecordBatch;

use crate::error::Result;
use crate::window::timestamps;

/// See [`Operator::start_after`](crate::Operator::start_after).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LateStart {
    /// A row's window begins this many µs before the value of this column.
    pub(crate) window_start: (usize, i64),
    /// Input up to this event time was read without the operator.
    pub(crate) after_us: Option<i64>,
}

impl LateStart {
    /// For each row, whether its window is incomplete; `None` if no row's is.
    pub(crate) fn missed(&self, rows: &RecordBatch) -> Result<Option<Vec<bool>>> {
        let Some(after_us) = self.after_us else { return Ok(None) };
        let (column, offset_us) = self.window_start;
        let values = timestamps(rows, column)?.values();
        let through = after_us.saturating_add(offset_us);
        Ok(values.iter().any(|value| *value <= through).then(|| values.iter().map(|value| *value <= through).collect()))
    }
}
