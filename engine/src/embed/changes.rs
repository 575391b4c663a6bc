//! The items that a [`Subscription`](super::Subscription) yields.

use std::fmt;

use arrow::array::RecordBatch;
use serde::de::DeserializeOwned;

use super::columns::to_serde;
use crate::connect::RowKind;
use crate::connect::print::formatters;
use crate::error::Result;
use crate::functions::with_interval_texts;

/// Changes of a result: rows with their change kinds. Displays as one line per change: `+I[ann, 12]`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// One row per change, in order.
    pub rows: RecordBatch,
    /// The change kind of each row; `None` if all are inserts.
    pub kinds: Option<Vec<RowKind>>,
}

impl ChangeBatch {
    pub(super) fn new(rows: RecordBatch, kinds: Option<Vec<RowKind>>) -> Self {
        Self { rows, kinds }
    }

    /// The change kind of a row.
    #[must_use]
    pub fn kind(&self, row: usize) -> RowKind {
        self.kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row])
    }

    /// The row's weight: 1 if it is added ([`RowKind::Insert`], [`RowKind::UpdateAfter`]), −1 if it is retracted. The sum over
    /// all changes is the current result.
    #[must_use]
    pub fn weight(&self, row: usize) -> i64 {
        match self.kind(row) {
            RowKind::Insert | RowKind::UpdateAfter => 1,
            RowKind::UpdateBefore | RowKind::Delete => -1,
        }
    }

    /// Deserializes the row of each change into a struct or map, matching columns to fields by name.
    ///
    /// # Errors
    /// When a row doesn't fit `T`.
    pub fn to_serde<T: DeserializeOwned>(&self) -> Result<Vec<(RowKind, T)>> {
        let rows = to_serde(&self.rows)?;
        Ok(rows.into_iter().enumerate().map(|(at, row)| (self.kind(at), row)).collect())
    }
}

impl fmt::Display for ChangeBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = with_interval_texts(&self.rows).map_err(|_| fmt::Error)?;
        let columns = formatters(&rows).map_err(|_| fmt::Error)?;
        for row in 0..rows.num_rows() {
            let values: Vec<String> = columns.iter().map(|column| column.value(row).to_string()).collect();
            let line = values.join(", ").replace('\n', "\\n").replace('\r', "\\r");
            let end = if row + 1 < rows.num_rows() { "\n" } else { "" };
            write!(f, "{}[{line}]{end}", self.kind(row).short())?;
        }

        Ok(())
    }
}
