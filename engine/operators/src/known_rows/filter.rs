//! Keeps only the rows that pass a filter, and still finds a delete whose wrong values would make the filter drop it.

use arrow::array::{AsArray, BooleanArray};
use arrow::compute::filter_record_batch;
use tiderace_storage::{Shard, TableId};

use super::{WEIGHT_BYTES, weight};
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::key::Keys;
use crate::state::Consistency;
use crate::{OpCx, RowAccounts};

/// A primary key has one row at a time. So while its row is kept, no delete of that key can have other values.
#[derive(Debug)]
pub(super) struct Filter {
    /// For each key, the number of its rows that are kept.
    pub keys: TableId,
    /// Whether each row of the current batch passes.
    pub passes: Vec<bool>,
}

impl Filter {
    /// `batch` without its last column, which has the filter's result, and without the inserts that fail.
    pub(super) fn apply(&mut self, batch: &DeltaBatch) -> Result<DeltaBatch> {
        let mut rows = batch.rows.clone();
        let results = rows.remove_column(rows.num_columns() - 1);
        let mut weights = Vec::new();
        self.passes.clear();

        let stays = results.as_boolean().iter().enumerate().map(|(row, result)| {
            let passes = result == Some(true);
            let weight = batch.weights.get(row);
            if passes || weight < 0 {
                self.passes.push(passes);
                weights.push(weight);
            }
            passes || weight < 0
        });

        let rows = filter_record_batch(&rows, &BooleanArray::from(Vec::from_iter(stays))).map_err(Diagnostic::internal)?;
        Ok(DeltaBatch::new(rows, Weights::from_vec(weights)))
    }

    /// Follows a batch in its order. Each step is a row with its change of the kept rows; `None` for a dropped delete.
    pub(super) fn check(
        &self,
        keys: &Keys,
        steps: &[(usize, Option<i64>)],
        consistency: Consistency,
        cx: &mut OpCx<'_>,
    ) -> Result<()> {
        for (row, change) in steps {
            let hash = keys.hashes[*row];
            let key = keys.key(*row);
            match change {
                Some(change) => self.add(cx.shard, hash, key, *change),
                None if cx.shard.point(self.keys, WEIGHT_BYTES).get(hash, key).is_some() => other_values(consistency, cx.rows)?,
                None => {}
            }
        }

        Ok(())
    }

    pub(super) fn add(&self, shard: &mut Shard, hash: u64, key: &[u8], change: i64) {
        let table = shard.point(self.keys, WEIGHT_BYTES);
        match table.get(hash, key).map_or(0, weight).saturating_add(change) {
            ..=0 => _ = table.remove(hash, key),
            count => _ = table.put(hash, key, &count.to_le_bytes()),
        }
    }
}

#[cold]
fn other_values(consistency: Consistency, rows: &mut RowAccounts) -> Result<()> {
    if consistency != Consistency::Strict {
        return consistency.missing_row(rows, 1);
    }
    let message = format!("operator `{}`: a retraction has other values than the row of its primary key", rows.node);
    Err(Diagnostic::new(Code::NegativeWeight, message).hint(
        "check the input for changes that are missing, repeat or arrive out of order. \
         If the input is complete, but a key may have two rows for a moment, SET 'consistency' = 'lenient'",
    ))
}
