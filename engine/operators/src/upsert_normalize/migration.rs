//! The current rows of an upsert table, and how it takes over those of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::UpsertNormalize;
use crate::Operator;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::migrate::deal_by_vnode;
use crate::state::reshape::Reshape;
use crate::state::scan::scan_point;
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, make_room};

impl UpsertNormalize {
    pub(super) fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let map = edit.only_map()?;
        map.require_key(&old.key, &self.key)?;
        // It retracts its own stored rows, and input rows only have to have their keys.
        let reshape = map.reshape_all(true)?;
        let is_complete = self.unchanged.is_none() || old.unchanged.is_some() && !reshape.adds_columns();
        require(is_complete, "updates that omit unchanged values need a column that it has not stored")?;
        Ok(reshape)
    }

    /// Calls `visit` with the last row of each key.
    pub(super) fn scan(&self, shard: &mut Shard, visit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        scan_point(shard, self.last_rows, |_, records| visit(DeltaBatch::append(self.format.decode(records.values.iter())?)))
    }
}

impl StoredState for UpsertNormalize {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        deal_by_vnode(self, from, to)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.reshape(old, edit)?.fit()))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        let displaced = old.has_displaced_rows(from.shard).then_some((old.displaced_rows, self.displaced_rows));
        for (old_table, new_table) in [(old.last_rows, self.last_rows)].into_iter().chain(displaced) {
            scan_point(from.shard, old_table, |_, records| {
                reshape.rewrite(records.values.iter(), &mut self.rows)?;
                let table = to.shard.point(new_table, 0);
                for ((hash, key, _), row) in records.iter().zip(self.rows.iter()) {
                    table.put(hash, key, row);
                }
                make_room(to.shard)
            })?;
        }

        Ok(())
    }

    fn has_snapshot(&self) -> bool {
        true
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.scan(shard, emit)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.scan(shard, &mut |batch| emit("rows", shown(&batch, &self.key)?)).map(|()| true)
    }
}
