//! The current rows of each key of a changing input. The delete of an expired row must not reach the operator, which would
//! subtract it from a sum that it isn't part of.

use arrow::datatypes::SchemaRef;
use tiderace_storage::{Shard, TableId};

use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::key::Keys;
use crate::rank::counted::CountedRows;
use crate::rank::pending_retractions::PendingRetractions;
use crate::rank::take_rows;
use crate::state::{Consistency, RowFormat, Rows, Tables};
use crate::{RowAccounts, SLICE_BYTES, SLICE_ROWS};

pub(super) struct KeptRows {
    pub(super) table: TableId,
    format: RowFormat,
    counted: CountedRows,
    pending_retractions: PendingRetractions,
    encoded: Rows,
}

impl KeptRows {
    pub(super) fn new(input: &SchemaRef, tables: &mut Tables) -> Result<Self> {
        Ok(Self {
            table: tables.ordered("rows of keys", 1),
            format: RowFormat::new(input)?,
            counted: CountedRows::default(),
            pending_retractions: PendingRetractions::default(),
            encoded: Rows::default(),
        })
    }

    /// Stores `batch`, whose keys are `keys`, and returns it without the deletes of missing rows.
    pub(super) fn admit(&mut self, batch: &DeltaBatch, keys: &Keys, shard: &mut Shard) -> Result<DeltaBatch> {
        self.format.encode(&batch.rows, &mut self.encoded)?;
        let table = shard.ordered(self.table);

        let mut passed = Vec::new();
        let mut weights = Vec::new();
        for (at, row) in self.encoded.iter().enumerate() {
            self.counted.seek_to(keys.hashes[at], keys.key(at));
            let before = self.counted.count(table, &[], row)?;
            let after = self.pending_retractions.change(row, before, batch.weights.get(at));
            if after != before {
                self.counted.set(table, &[], row, after);
                passed.push(at as u32);
                weights.push(after as i64 - before as i64);
            }
        }

        let rows = if passed.len() == batch.num_rows() { batch.rows.clone() } else { take_rows(&batch.rows, &passed)? };
        Ok(DeltaBatch::new(rows, Weights::from_vec(weights)))
    }

    /// Counts the deletes that have found no row.
    pub(super) fn end_epoch(&mut self, accounts: &mut RowAccounts) -> Result<()> {
        self.pending_retractions.settle(Consistency::Lenient, accounts)
    }

    /// Removes about a slice of the rows of `keys[*next..]`, and returns their deletes. `next` advances past the keys that have
    /// none left.
    pub(super) fn take(&mut self, keys: &Keys, next: &mut usize, shard: &mut Shard) -> Result<Option<DeltaBatch>> {
        let table = shard.ordered(self.table);
        let mut weights = Vec::new();
        self.encoded.clear();

        while *next < keys.hashes.len() && weights.len() < SLICE_ROWS && self.encoded.byte_len() < SLICE_BYTES {
            self.counted.seek_to(keys.hashes[*next], keys.key(*next));
            let Some(first) = table.prefix(self.counted.prefix()).next() else {
                *next += 1;
                continue;
            };
            let first = self.counted.read(first)?;
            self.encoded.push(first.row);
            weights.push(-(first.count as i64));
            self.counted.set(table, &[], self.encoded.row(weights.len() - 1), 0);
        }

        if weights.is_empty() {
            return Ok(None);
        }

        Ok(Some(DeltaBatch::new(self.format.decode(self.encoded.iter())?, Weights::from_vec(weights))))
    }
}
