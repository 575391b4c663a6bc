//! Accumulators of aggregates that belong to a partition: one for each of its sessions or frames.

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, SchemaRef};
use tiderace_storage::{PointTable, RecordRef, Shard, TableId};

use crate::RowAccounts;
use crate::aggregate::{AggregateCall, Aggregates, Evaluated};
use crate::batch::DeltaBatch;
use crate::chain::refused;
use crate::error::{Code, Result};
use crate::ids::CoreId;
use crate::key::Keys;
use crate::state::{Tables, hash_of_part};
use crate::types::data_type_name;

/// Adds the key of part `number` of a partition, which is stored in the partition's vnode.
pub(crate) fn push_part(keys: &mut Keys, hash: u64, key: &[u8], number: i64) {
    // `push` ends the key, so these bytes become its prefix.
    keys.bytes.extend_from_slice(key);
    keys.push(&number.to_le_bytes(), hash_of_part(hash, number as u64));
}

/// Rejects a row whose result doesn't fit its type.
pub(crate) fn overflow(result: &Field, rows: &RecordBatch, row: usize, accounts: &mut RowAccounts) -> Result<()> {
    let message = format!("`{}` is out of range for {}", result.name(), data_type_name(result.data_type()));
    accounts.reject(refused(rows, row, &accounts.node, Code::Overflow, message))
}

/// [`Aggregates`] with their table.
#[derive(Debug)]
pub(crate) struct Slots {
    pub(crate) aggregates: Aggregates,
    table: TableId,
}

impl Slots {
    pub(crate) fn new(
        calls: &[AggregateCall],
        input: &SchemaRef,
        append_only: bool,
        tables: &mut Tables,
        role: &str,
        core: CoreId,
    ) -> Result<Self> {
        let aggregates = Aggregates::new(calls, input, append_only, &mut tables.aggregates(&format!("values of {role}"), core))?;
        Ok(Self { table: tables.point(&format!("slots of {role}"), 1, aggregates.record_width()), aggregates })
    }

    /// Called once after a restart: frees data left by removed slots.
    pub(crate) fn open(&mut self, shard: &mut Shard) {
        self.aggregates.forget_others(shard, std::iter::once(self.table));
    }

    pub(crate) fn table<'s>(&self, shard: &'s mut Shard) -> &'s mut PointTable {
        shard.point(self.table, self.aggregates.record_width())
    }

    /// Finds or creates slots. The references stay valid until the operator's call ends or a slot is removed.
    pub(crate) fn records(&self, shard: &mut Shard, keys: &Keys) -> Vec<RecordRef> {
        let mut entries = Vec::new();
        self.table(shard).entries(&keys.as_batch(), &mut entries);
        entries.into_iter().map(|entry| entry.record).collect()
    }

    /// Adds row `i` to `records[i]`.
    pub(crate) fn add(&mut self, shard: &mut Shard, records: &[RecordRef], batch: &DeltaBatch) -> Result<()> {
        if records.is_empty() { Ok(()) } else { self.aggregates.update(shard, self.table, records, batch) }
    }

    /// Adds one slot to another. `scratch` is a work buffer.
    pub(crate) fn merge(&mut self, shard: &mut Shard, from: RecordRef, into: RecordRef, scratch: &mut Vec<u8>) {
        scratch.clear();
        self.aggregates.gather(shard, self.table, &[from, into], scratch);
        let (from, sum) = scratch.split_at_mut(self.aggregates.slot_width());
        let hash = self.table(shard).hash(into);
        self.aggregates.merge_groups(shard, from, sum, &[hash]);
        self.table(shard).value_mut(into).copy_from_slice(sum);
    }

    pub(crate) fn evaluate(&mut self, shard: &mut Shard, records: &[RecordRef]) -> Result<Evaluated> {
        self.aggregates.settle(shard, self.table, records)?;
        let mut slots = Vec::with_capacity(records.len() * self.aggregates.slot_width());
        self.aggregates.gather(shard, self.table, records, &mut slots);
        self.aggregates.evaluate(shard, &slots)
    }

    pub(crate) fn remove(&mut self, shard: &mut Shard, keys: &Keys) {
        if self.aggregates.needs_forget() {
            let records = self.records(shard, keys);
            self.aggregates.forget(shard, self.table, &records);
        }
        let table = self.table(shard);
        for (at, hash) in keys.hashes.iter().enumerate() {
            table.prefetch(&keys.hashes[at..]);
            table.remove(*hash, keys.key(at));
        }
    }
}
