//! The first rows that arrive in each partition.

mod migration;

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::SchemaRef;
use tiderace_storage::{Entry, TableId};

use super::partitions::Partitions;
use super::{Partitioning, Ranks, batch_of, once_each, take_i64, take_rows};
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::expiry::Forget;
use crate::ids::NodeId;
use crate::key::Keys;
use crate::state::{Tables, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};

const COUNT_BYTES: usize = 8;

/// The operator of `LIMIT` and of deduplication that keeps the first row. It numbers append-only rows as they arrive and forwards
/// the requested ones immediately. State: a count for each partition.
pub struct FirstRows {
    by: Partitioning,
    ranks: Ranks,
    schema: SchemaRef,
    tables: Tables,
    counts: TableId,
    partitions: Partitions,
    entries: Vec<Entry>,
}

impl FirstRows {
    /// The operator of one core. Rows must arrive in the order of `by`.
    pub fn new(by: &Partitioning, ranks: Ranks, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            by: by.clone(),
            ranks,
            schema: ranks.output_schema(&by.input),
            counts: tables.point("counts", 1, COUNT_BYTES),
            tables,
            partitions: Partitions::new(&Partitioning { order: Vec::new(), ..by.clone() })?,
            entries: Vec::new(),
        })
    }
}

impl Operator for FirstRows {
    stateful!();

    fn forgetting(&mut self) -> Option<&mut dyn Forget> {
        Some(self)
    }

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        self.partitions.encode(&batch.rows)?;
        Ok(cx.fetch(self.counts, COUNT_BYTES, &self.partitions.row_keys.as_batch()))
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let rows = once_each(batch)?;
        self.partitions.encode(&rows)?;

        let table = cx.shard.point(self.counts, COUNT_BYTES);
        self.entries.clear();
        table.entries(&self.partitions.row_keys.as_batch(), &mut self.entries);

        let mut passed = Vec::new();
        let mut ranks = Vec::new();
        for (row, entry) in self.entries.iter().enumerate() {
            let rank = take_i64(&mut table.value(entry.record))? + 1;
            // A full partition isn't written, so a duplicate costs the next checkpoint nothing.
            if rank as u64 <= self.ranks.to {
                table.value_mut(entry.record).copy_from_slice(&rank.to_le_bytes());
                if rank as u64 >= self.ranks.from {
                    passed.push(row as u32);
                    ranks.push(rank);
                }
            }
        }

        let mut columns = if passed.len() == rows.num_rows() { rows } else { take_rows(&rows, &passed)? }.columns().to_vec();
        columns.extend(self.ranks.are_shown.then(|| Arc::new(Int64Array::from(ranks)) as ArrayRef));
        out.emit(PORT_MAIN, DeltaBatch::append(batch_of(&self.schema, columns, passed.len())?));
        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }

    fn key_table(&self) -> Option<TableId> {
        Some(self.counts)
    }
}

impl Forget for FirstRows {
    fn forget(&mut self, keys: &Keys, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        let table = cx.shard.point(self.counts, COUNT_BYTES);
        for (at, hash) in keys.hashes.iter().enumerate() {
            table.remove(*hash, keys.key(at));
        }
        Ok(())
    }
}
