//! The batches of a core that wait for a lookup, numbered in arrival order. Batches still pending at a mark are copied into
//! state:
//!
//! ```text
//! number (u64 BE) → watermark (i64 LE) ‖ attempts (varint) ‖ for each row: weight ‖ length (varints) ‖ row
//! ```

mod migration;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use arrow::datatypes::SchemaRef;
use tiderace_storage::{Shard, TableId};

use crate::Watermark;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::rank::{damaged, take_bytes, take_count, take_i64};
use crate::state::{RowFormat, Rows, Tables, push_varint};

/// Rows that are looked up together.
pub(super) struct Waiting {
    pub batch: DeltaBatch,
    /// The watermark of their epoch: a higher one could make them late.
    pub watermark: Watermark,
    /// How many lookups of them have missed.
    pub attempts: u64,
}

pub(super) struct Backlog {
    table: TableId,
    format: RowFormat,
    batches: BTreeMap<u64, Waiting>,
    rows: usize,
    next: u64,
    /// The numbers whose records are out of date.
    changed: BTreeSet<u64>,
}

impl Backlog {
    pub(super) fn new(input: &SchemaRef, tables: &mut Tables) -> Result<Self> {
        let table = tables.local("waiting rows", 1);
        let format = RowFormat::new(input)?;
        Ok(Self { table, format, batches: BTreeMap::new(), rows: 0, next: 0, changed: BTreeSet::new() })
    }

    pub(super) fn batches(&self) -> &BTreeMap<u64, Waiting> {
        &self.batches
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    pub(super) fn push(&mut self, batch: DeltaBatch, watermark: Watermark) -> u64 {
        let number = self.next;
        self.put(number, Waiting { batch, watermark, attempts: 0 });
        number
    }

    pub(super) fn put(&mut self, number: u64, waiting: Waiting) {
        self.rows += waiting.batch.num_rows();
        self.next = self.next.max(number + 1);
        self.changed.insert(number);
        self.batches.insert(number, waiting);
    }

    pub(super) fn take(&mut self, number: u64) -> Option<Waiting> {
        let waiting = self.batches.remove(&number)?;
        self.rows -= waiting.batch.num_rows();
        self.changed.insert(number);
        Some(waiting)
    }

    pub(super) fn store(&mut self, shard: &mut Shard) -> Result<()> {
        let table = shard.ordered(self.table);
        let mut rows = Rows::default();
        let mut record = Vec::new();
        for number in std::mem::take(&mut self.changed) {
            let Some(Waiting { batch, watermark, attempts }) = self.batches.get(&number) else {
                table.remove(&number.to_be_bytes());
                continue;
            };

            self.format.encode(&batch.rows, &mut rows)?;
            record.clear();
            record.extend_from_slice(&watermark.0.to_le_bytes());
            push_varint(&mut record, *attempts);

            for (at, row) in rows.iter().enumerate() {
                push_varint(&mut record, batch.weights.get(at) as u64);
                push_varint(&mut record, row.len() as u64);
                record.extend_from_slice(row);
            }
            table.put(&number.to_be_bytes(), &record);
        }

        Ok(())
    }

    pub(super) fn load(&mut self, shard: &mut Shard) -> Result<()> {
        for (mut key, mut record) in shard.ordered(self.table).range(Bound::Unbounded, Bound::Unbounded) {
            let watermark = Watermark(take_i64(&mut record)?);
            let attempts = take_count(&mut record)?;
            let mut rows = Vec::new();
            let mut weights = Vec::new();
            while !record.is_empty() {
                weights.push(take_count(&mut record)? as i64);
                let length = take_count(&mut record)? as usize;
                rows.push(record.split_off(..length).ok_or_else(damaged)?);
            }

            let batch = DeltaBatch::new(self.format.decode(rows)?, Weights::from_vec(weights));
            self.put(u64::from_be_bytes(take_bytes(&mut key)?), Waiting { batch, watermark, attempts });
        }

        self.changed.clear();
        Ok(())
    }
}
