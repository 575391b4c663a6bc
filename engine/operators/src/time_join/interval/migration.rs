//! The stored rows of an interval join, and how it takes over those of its predecessor.

use arrow::array::RecordBatch;
use datafusion::common::JoinType;
use tiderace_storage::Shard;

use super::{IntervalJoin, IntervalPlan, timer_key};
use crate::Operator;
use crate::error::Result;
use crate::key;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::migrate::deal_by_vnode;
use crate::state::reshape::{Reshape, filtered, passing};
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState};
use crate::time_join::{LEFT, RIGHT};

impl IntervalJoin {
    fn reshapes(&self, old: &Self, edit: &InputEdit) -> Verdict<[Reshape; 2]> {
        let (new, old) = (&self.plan, &old.plan);
        let form =
            |plan: &IntervalPlan| (plan.kind, plan.distance_us.clone(), plan.clock, plan.slack_us, plan.condition.is_some());
        require(form(new) == form(old), "it is another kind of join, or has other bounds")?;

        let maps = edit.maps::<2>(new.kind == JoinType::Inner)?;
        let reshape = |side: usize| {
            maps[side].require_filter_within(new.inputs[side].width)?;
            new.inputs[side].reshape(&old.inputs[side], &maps[side])
        };
        Ok([reshape(LEFT)?, reshape(RIGHT)?])
    }
}

impl StoredState for IntervalJoin {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        deal_by_vnode(self, from, to)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let [left, right] = self.reshapes(old, edit)?;
            Ok(filtered(&edit.inputs).and(left.fit()).and(right.fit()))
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let mut name = Vec::new();
        for (side, reshape) in accepted(self.reshapes(old, edit))?.iter().enumerate() {
            let is_watched = self.plan.is_watched(side);
            let is_emitted = self.plan.emits_alone(side, false);
            self.stored[side].take_over(
                &old.stored[side],
                from.shard,
                to.shard,
                |rows, out| {
                    let rows = reshape.rewrite(rows, out)?;
                    edit.inputs[side].filter.as_ref().map(|filter| passing(filter, rows)).transpose()
                },
                // A timer names its row by its place in the chunk.
                |from, to, moved| {
                    let hash = key::hash(moved.key);
                    let time_us = moved.to.time_us;
                    if is_watched
                        && old.unmatched[side].get(from, time_us, hash, timer_key(&mut name, moved.key, moved.from)).is_some()
                    {
                        let value = if is_emitted { moved.row } else { &[] };
                        self.unmatched[side].set(to, time_us, hash, timer_key(&mut name, moved.key, moved.to), value);
                    }
                },
            )?;
        }

        Ok(())
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        for (side, part) in [(LEFT, "left"), (RIGHT, "right")] {
            self.stored[side].scan(shard, |rows| self.sides[side].show(part, rows, emit))?;
        }
        Ok(true)
    }
}
