//! Stores the lookup result of each left row that may be retracted. The retraction must get the same result, even if the table
//! has changed.
//!
//! A record is `left row ─▶ count (8) ‖ right rows, each prefixed with its length (varint)`, in the vnode of the join's key.

mod migration;

use tiderace_storage::TableId;

use super::LookupPlan;
use super::index::Index;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::key::{self, Keys};
use crate::state::{Consistency, RowFormat, Rows, Tables, hash_under, push_varint, take_varint};
use crate::time_join::{assemble, damaged, taken};
use crate::{OpCx, SLICE_BYTES, SLICE_ROWS};

/// Stored lookup results, by left row.
pub(super) struct Pinned {
    table: TableId,
    left: RowFormat,
    right: RowFormat,
    consistency: Consistency,
}

/// Left rows with their candidates.
pub(super) struct Answered {
    pub batch: DeltaBatch,
    pub index: Index,
    /// The first candidate of each row.
    pub firsts: Vec<Option<u32>>,
}

impl Pinned {
    /// `columns`: the left columns that a retraction repeats.
    pub(super) fn new(plan: &LookupPlan, columns: &[usize], consistency: Consistency, tables: &mut Tables) -> Result<Self> {
        let left = RowFormat::of_columns(&plan.left.schema, columns)?;
        let right = RowFormat::new(&plan.right.input.schema)?;
        Ok(Self { table: tables.point("answers", 1, 0), left, right, consistency })
    }

    /// Takes about a slice from the front of `rest`, whose keys are `keys`. Known rows get their stored result; others are looked
    /// up in `index`. `None`: state is being loaded.
    pub(super) fn answer(
        &self,
        rest: &mut DeltaBatch,
        keys: &Keys,
        index: &Index,
        cx: &mut OpCx<'_>,
    ) -> Result<Option<Answered>> {
        let mut fresh = Vec::new();
        let mut ends = vec![0];
        while ends.len() <= keys.hashes.len() && fresh.len() < SLICE_ROWS {
            fresh.extend(std::iter::successors(index.first(keys, ends.len() - 1), |row| index.next(*row)));
            ends.push(fresh.len());
        }

        let mut encoded = Rows::default();
        let mut records = Keys::default();
        self.left.encode(&rest.rows.slice(0, ends.len() - 1), &mut encoded)?;
        for (row, hash) in encoded.iter().zip(&keys.hashes) {
            records.push(row, hash_under(*hash, key::hash(row)));
        }

        if !cx.fetch(self.table, 0, &records.as_batch()) {
            return Ok(None);
        }

        let count = fresh.len();
        self.right.encode(&assemble(&index.rows.schema(), taken(index.rows.columns(), &fresh.into())?, count)?, &mut encoded)?;

        let table = cx.shard.point(self.table, 0);
        let mut value = Vec::new();
        let mut answers = Rows::default();
        let mut kept = Vec::new();
        let mut runs = Vec::new();
        let mut done = 0;

        while done < records.hashes.len() && answers.byte_len() < SLICE_BYTES {
            let row = done;
            let hash = records.hashes[done];
            let record = records.key(done);
            done += 1;
            value.clear();

            if let Some(known) = table.get(hash, record) {
                value.extend_from_slice(known);
            } else {
                value.extend_from_slice(&[0; 8]);
                for right in (ends[row]..ends[row + 1]).map(|at| encoded.row(at)) {
                    push_varint(&mut value, right.len() as u64);
                    value.extend_from_slice(right);
                }
            }

            let weight = i64::from_le_bytes(*value.first_chunk().ok_or_else(damaged)?).saturating_add(rest.weights.get(row));
            value[..8].copy_from_slice(&weight.to_le_bytes());
            match weight {
                ..0 => {
                    self.consistency.missing_row(cx.rows, 1)?;
                    continue;
                }
                0 => _ = table.remove(hash, record),
                _ => _ = table.put(hash, record, &value),
            }

            let first = answers.len() as u32;
            let mut rights = &value[8..];
            while let Some(length) = take_varint(&mut rights) {
                answers.push(rights.split_off(..length as usize).ok_or_else(damaged)?);
            }
            kept.push(row as u32);
            runs.push(first..answers.len() as u32);
        }

        let front = rest.take_front(done);
        let weights = front.weights.take(&kept);
        let rows = assemble(&front.rows.schema(), taken(front.rows.columns(), &kept.into())?, weights.len())?;
        let index = Index::of_runs(self.right.decode(answers.iter())?, &runs);

        Ok(Some(Answered {
            batch: DeltaBatch::new(rows, weights),
            index,
            firsts: runs.into_iter().map(|mut run| run.next()).collect(),
        }))
    }
}
