//! Moves and rewrites weighted rows. The same row may be stored on several cores, with weights that add up.

use tiderace_storage::{Shard, TableId};

use super::{RowWeights, WEIGHT_BYTES};
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::state::redistribution::damaged;
use crate::state::reshape::Reshape;
use crate::state::scan::{Records, make_room_if_full, scan_point};
use crate::state::{Redistribution, make_room};

impl RowWeights {
    /// Calls `visit` with all rows, outside a running job.
    pub(crate) fn scan_all(&self, shard: &mut Shard, visit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        scan_point(shard, self.table, |_, records| {
            visit(DeltaBatch::new(self.codec.decode(records.iter().map(|(_, row, _)| row))?, weights_of(records)?))
        })
    }

    /// Adds the rows of `old`.
    pub(crate) fn take_over(&mut self, old: &Self, reshape: &Reshape, from: &mut Shard, to: &mut Shard) -> Result<()> {
        old.scan_all(from, &mut |batch| {
            self.add(to, &DeltaBatch::new(reshape.apply(batch.rows.columns(), batch.num_rows())?, batch.weights))?;
            make_room(to)
        })
    }

    /// Moves each row to the owner of its hash, where it meets its copies and retractions from other cores.
    pub(crate) fn redistribute(&self, from: &mut Shard, to: &mut Redistribution<'_>) -> Result<()> {
        deal_weights(self.table, from, to)
    }
}

/// Deals out a point table whose values are weights, adding those of equal keys.
pub(crate) fn deal_weights(table: TableId, from: &mut Shard, to: &mut Redistribution<'_>) -> Result<()> {
    scan_point(from, table, |_, records| {
        for (hash, key, value) in records.iter() {
            let core = to.owner(hash);
            add_weight(to.parts[core].shard, table, hash, key, weight_of(value)?)?;
        }
        to.make_room()
    })
}

/// Adds to the weight of a key in a point table, and removes the key if the sum is 0.
pub(crate) fn add_weight(shard: &mut Shard, table: TableId, hash: u64, key: &[u8], weight: i64) -> Result<()> {
    let table = shard.point(table, WEIGHT_BYTES);
    match sum(table.get(hash, key), weight)? {
        0 => _ = table.remove(hash, key),
        sum => _ = table.put(hash, key, &sum.to_le_bytes()),
    }
    make_room_if_full(shard)
}

/// The sum of a stored weight, if there is one, and another.
pub(crate) fn sum(stored: Option<&[u8]>, weight: i64) -> Result<i64> {
    let sum = stored.map_or(Ok(0), weight_of)?.checked_add(weight);
    sum.ok_or_else(|| Diagnostic::new(Code::Overflow, "the number of copies of a row is out of range for BIGINT"))
}

pub(crate) fn weight_of(value: &[u8]) -> Result<i64> {
    value.try_into().map(i64::from_le_bytes).map_err(|_| damaged("a weight doesn't have eight bytes"))
}

/// The values of records as weights.
pub(crate) fn weights_of(records: &Records) -> Result<Weights> {
    Ok(Weights::from_vec(records.values.iter().map(weight_of).collect::<Result<_>>()?))
}
