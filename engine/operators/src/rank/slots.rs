//! Accumulators of aggregates that belong to a partition: one for each of its sessions or frames.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field, SchemaRef};
use tiderace_storage::{PointTable, RecordRef, Shard, TableId};

use crate::aggregate::migrate::{GroupLocation, Mapping};
use crate::aggregate::{Access, AggregateCall, Aggregates, Evaluated};
use crate::batch::DeltaBatch;
use crate::chain::refused;
use crate::error::{Code, Result};
use crate::ids::CoreId;
use crate::key::Keys;
use crate::state::{Redistribution, TableKind, Tables, hash_of_part};
use crate::types::data_type_name;
use crate::{OpCx, RowAccounts};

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

/// Deals out those of an operator's `tables` that don't belong to its `slots`.
pub(crate) fn deal_all_but_slots<'s>(
    tables: &Tables,
    slots: impl Iterator<Item = &'s Slots>,
    from: &mut Shard,
    to: &mut Redistribution<'_>,
) -> Result<()> {
    let slots: Vec<u64> = slots.map(|slots| slots.table.0).collect();
    let mut others =
        tables.specs()?.iter().filter(|table| table.kind != TableKind::Aggregates && !slots.contains(&table.ids.start));
    others.try_for_each(|table| to.deal(from, table))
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

    /// See [`Aggregates::load`].
    pub(crate) fn load(&mut self, cx: &mut OpCx<'_>, keys: &Keys, access: Access<'_>) -> Result<bool> {
        self.aggregates.load(cx, self.table, &keys.as_batch(), access)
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

    /// Adds the partial results in row `i` of `columns` to `records[i]`.
    pub(crate) fn add_partial(&mut self, shard: &mut Shard, records: &[RecordRef], columns: &[ArrayRef]) -> Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let table = self.table(shard);
        self.aggregates.index_groups(table, records);
        self.aggregates.apply_partial(shard, self.table, columns)
    }

    /// Adds one slot to another. `scratch` is a work buffer.
    pub(crate) fn merge(&mut self, shard: &mut Shard, from: RecordRef, into: RecordRef, scratch: &mut Vec<u8>) {
        scratch.clear();
        self.aggregates.gather(shard, self.table, &[from, into], scratch);
        let (from, sum) = scratch.split_at_mut(self.aggregates.slot_width());
        let hash = self.table(shard).hash(into);
        self.aggregates.merge_groups(shard, from, sum, &[hash]);
        self.table(shard).value_mut(into)[..sum.len()].copy_from_slice(sum);
    }

    /// Call after [`merge`](Self::merge), with the hashes and keys of its slots. Invalidates references to the second.
    pub(crate) fn merge_gaps(&self, shard: &mut Shard, from_hash: u64, from_key: &[u8], into_hash: u64, into_key: &[u8]) {
        let from = GroupLocation { table: self.table, hash: from_hash, key: from_key };
        let into = GroupLocation { table: self.table, hash: into_hash, key: into_key };
        self.aggregates.merge_gaps(shard, from, into);
    }

    /// Deals out the slots. Takes and returns what their aggregates save on each new core.
    pub(crate) fn redistribute(
        &self,
        from: &mut Shard,
        to: &mut Redistribution<'_>,
        saved: &[Vec<u64>],
    ) -> Result<Vec<Vec<u64>>> {
        self.aggregates.redistribute_groups(self.table, from, to, saved)
    }

    /// Rewrites the slots of `old`. Returns what its aggregates save.
    pub(crate) fn convert(&mut self, old: &Self, mapping: &Mapping, from: &mut Shard, to: &mut Shard) -> Result<Vec<u64>> {
        self.aggregates.convert_groups(&old.aggregates, mapping, None, [old.table, self.table], from, to)
    }

    pub(crate) fn evaluate(&mut self, shard: &mut Shard, records: &[RecordRef]) -> Result<Evaluated> {
        self.aggregates.settle(shard, self.table, records)?;
        self.aggregates.results(shard, self.table, records)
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
