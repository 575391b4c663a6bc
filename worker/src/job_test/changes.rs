//! Tracks a table's current rows while a case applies changes, to find the row that an update or deletion retracts.

use std::collections::HashMap;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use tiderace_engine::batch::{DeltaBatch, Weights};
use tiderace_engine::connect::RowKind;
use tiderace_engine::error::{Code, Diagnostic, Result};

use super::cells::texts;
use super::test_file::{Row, invalid};

/// The current rows, by key; without a key, by all of their columns.
#[derive(Default)]
pub(super) struct Present {
    rows: HashMap<Vec<String>, Vec<RecordBatch>>,
    /// The old row of an update whose new row comes next.
    old: Option<RecordBatch>,
}

impl Present {
    /// Applies `row`, the next of `rows`, and returns the resulting changes (none for the first half of an update). `key` lists
    /// the key columns.
    pub fn take(&mut self, rows: &RecordBatch, row: &Row, key: &[usize], is_last: bool) -> Result<Option<DeltaBatch>> {
        let all = texts(rows)?.pop().unwrap_or_default();
        let id: Vec<String> = if key.is_empty() { all } else { key.iter().map(|at| all[*at].clone()).collect() };
        let kind = row.kind.unwrap_or(RowKind::Insert);
        if self.old.is_some() && kind != RowKind::UpdateAfter {
            return Err(invalid("`-U` must be followed by `+U` with the new row", &row.span));
        }

        match kind {
            RowKind::Insert => {
                self.rows.entry(id).or_default().push(rows.clone());
                Ok(Some(DeltaBatch::append(rows.clone())))
            }
            RowKind::UpdateAfter => {
                let same_key = || (!key.is_empty()).then_some(id.clone());
                let old = self.old.take().or_else(|| same_key().and_then(|id| self.rows.get_mut(&id)?.pop()));
                self.rows.entry(id).or_default().push(rows.clone());
                let Some(old) = old else { return Ok(Some(DeltaBatch::append(rows.clone()))) };
                let both = concat_batches(&rows.schema(), [&old, rows])
                    .map_err(|error| Diagnostic::new(Code::Internal, error.to_string()))?;
                Ok(Some(DeltaBatch::new(both, Weights::from_vec(vec![-1, 1]))))
            }
            RowKind::UpdateBefore | RowKind::Delete => {
                let Some(old) = self.rows.get_mut(&id).and_then(Vec::pop) else {
                    let what = if key.is_empty() { "no such row exists" } else { "no row has this key" };
                    return Err(invalid(format!("cannot retract the row: {what}"), &row.span)
                        .hint("insert the row first; with a PRIMARY KEY, the key columns are enough to retract it"));
                };

                if kind == RowKind::Delete {
                    return Ok(Some(DeltaBatch::new(old, Weights::from_vec(vec![-1]))));
                }
                if is_last {
                    return Err(invalid("`-U` must be followed by `+U` with the new row", &row.span));
                }

                self.old = Some(old);
                Ok(None)
            }
        }
    }
}
