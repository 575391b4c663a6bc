//! The stored rows of a temporal filter, and how it takes over those of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::{TemporalFilter, TemporalFilterPlan};
use crate::Operator;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::rank::take_i64;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::latest_time;
use crate::state::reshape::Reshape;
use crate::state::scan::scan_ordered;
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, Timers, make_room};

impl TemporalFilter {
    pub(super) fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let new = &self.plan;
        let old = &old.plan;
        let map = edit.only_map()?;
        let in_old_columns = TemporalFilterPlan { input: old.input.clone(), column: old.column, ..new.clone() };
        require(in_old_columns == *old, "it has another condition")?;
        map.require_key(&[old.column], &[new.column])?;
        map.reshape_all(map.is_append_only)
    }

    /// Calls `visit` with the rows that the current time hasn't passed.
    pub(super) fn scan(&self, shard: &mut Shard, visit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        scan_ordered(shard, self.waiting.table(), |_, records| {
            let rows = records.iter().map(|(_, record, _)| Ok(Timers::parse(record)?.2)).collect::<Result<Vec<_>>>()?;
            let weights = records.values.iter().map(|mut value| take_i64(&mut value)).collect::<Result<_>>()?;
            visit(DeltaBatch::new(self.format.decode(rows)?, Weights::from_vec(weights)))
        })
    }
}

impl StoredState for TemporalFilter {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        to.merge_saved(from.saved, latest_time);
        to.deal_all(from.shard, &self.tables)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.reshape(old, edit)?.fit()))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        to.saved.clone_from(from.saved);
        old.scan(from.shard, &mut |batch| {
            self.hold(&DeltaBatch::new(reshape.apply(batch.rows.columns(), batch.num_rows())?, batch.weights), to.shard)?;
            make_room(to.shard)
        })
    }

    fn has_snapshot(&self) -> bool {
        self.plan.expires
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.scan(shard, emit)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.scan(shard, &mut |batch| emit("rows", shown(&batch, &[self.plan.column])?)).map(|()| true)
    }
}
