//! The stored rows of a final sort, and how it takes over those of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::FinalSort;
use crate::Operator;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::rank::{damaged, take_i64};
use crate::state::edit::{Verdict, accepted, downcast_mut};
use crate::state::migrate::deal_by_vnode;
use crate::state::reshape::Reshape;
use crate::state::scan::{Records, scan_ordered};
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, Timers, make_room};

impl FinalSort {
    pub(super) fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let map = edit.only_map()?;
        self.by.require_same(&old.by, map)?;
        map.reshape_all(map.is_append_only)
    }
}

impl StoredState for FinalSort {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        deal_by_vnode(self, from, to)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.reshape(old, edit)?.fit()))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        scan_ordered(from.shard, old.rows.table(), |_, records| {
            let (rows, weights) = rows_of(records)?;
            self.add(&DeltaBatch::new(reshape.decode(rows)?, weights), to.shard)?;
            make_room(to.shard)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        scan_ordered(shard, self.rows.table(), |_, records| {
            let (rows, weights) = rows_of(records)?;
            emit("rows", shown(&DeltaBatch::new(self.format.decode(rows)?, weights), &[])?)
        })?;
        Ok(true)
    }
}

fn rows_of(records: &Records) -> Result<(Vec<&[u8]>, Weights)> {
    let mut rows = Vec::new();
    let mut weights = Vec::new();
    for (_, record, mut value) in records.iter() {
        weights.push(take_i64(&mut value)?);
        rows.push(Timers::parse(record)?.2.get(take_i64(&mut value)? as usize..).ok_or_else(damaged)?);
    }
    Ok((rows, Weights::from_vec(weights)))
}
