//! Reads and rewrites whole tables of [`CountedRows`].

use arrow::datatypes::SchemaRef;
use tiderace_storage::{Shard, TableId};

use super::recode::{Recode, ascending, codec};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::key::Keys;
use crate::rank::counted::{CountedRow, CountedRows};
use crate::state::reshape::Reshape;
use crate::state::scan::scan_ordered;
use crate::state::{RowFormat, Rows, VNODE_BYTES, make_room};

/// A table of rows whose partitions have the columns `keys` of `input`.
#[derive(Clone, Copy)]
pub(crate) struct CountedTable<'t> {
    pub(crate) table: TableId,
    pub(crate) input: &'t SchemaRef,
    pub(crate) keys: &'t [usize],
}

impl CountedTable<'_> {
    /// Visits all rows in order, a slice at a time, with the key of each.
    pub(crate) fn scan(
        self,
        shard: &mut Shard,
        mut visit: impl FnMut(&mut Shard, &Keys, &[CountedRow<'_>]) -> Result<()>,
    ) -> Result<()> {
        let codec = codec(self.input, &ascending(self.keys))?;
        let mut keys = Keys::default();
        let mut counted = CountedRows::default();

        scan_ordered(shard, self.table, |shard, records| {
            keys.clear();
            if self.keys.is_empty() {
                for _ in 0..records.len() {
                    keys.push(&[], 0);
                }
            } else {
                // Only decoding a key finds its end.
                let columns = codec.decode(records.iter().map(|(_, key, _)| key.get(VNODE_BYTES..).unwrap_or_default()))?;
                codec.encode(&columns, records.len(), None, &mut keys)?;
            }

            let rows = records.iter().enumerate().map(|(at, (_, key, value))| {
                counted.seek_to(keys.hashes[at], keys.key(at));
                counted.read((key, value))
            });
            let rows = rows.collect::<Result<Vec<_>>>()?;
            visit(shard, &keys, &rows)
        })
    }

    /// Visits all rows, decoded by `format`, with their counts as weights.
    pub(crate) fn decode(
        self,
        shard: &mut Shard,
        format: &RowFormat,
        mut visit: impl FnMut(DeltaBatch) -> Result<()>,
    ) -> Result<()> {
        self.scan(shard, |_, _, rows| {
            let weights = Weights::from_vec(rows.iter().map(|kept| kept.count as i64).collect());
            visit(DeltaBatch::new(format.decode(rows.iter().map(|kept| kept.row))?, weights))
        })
    }

    /// Copies the rows to `table` of `to`, with other columns. Rows that become equal add their counts.
    pub(crate) fn convert(
        self,
        reshape: &Reshape,
        rekey: Option<&Recode>,
        from: &mut Shard,
        to: &mut Shard,
        table: TableId,
    ) -> Result<()> {
        let mut buffer = Keys::default();
        let mut encoded = Rows::default();
        let mut counted = CountedRows::default();

        self.scan(from, |_, keys, rows| {
            let keys = Recode::keys(rekey, keys, &mut buffer)?;
            let table = to.ordered(table);
            reshape.rewrite(rows.iter().map(|kept| kept.row), &mut encoded)?;
            for (at, (kept, row)) in rows.iter().zip(encoded.iter()).enumerate() {
                counted.seek_to(keys.hashes[at], keys.key(at));
                let count = counted.count(table, kept.order, row)?.saturating_add(kept.count);
                counted.set(table, kept.order, row, count);
            }
            make_room(to)
        })
    }
}
