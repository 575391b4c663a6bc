//! How attempts survive an edit. The pattern and its conditions are the same; measures may differ, as they read stored rows.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use tiderace_storage::Shard;

use super::partition::Partition;
use super::rows::Row;
use super::{MatchRecognize, PatternPlan};
use crate::Operator;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::migrate::deal_by_vnode;
use crate::state::reshape::Reshape;
use crate::state::scan::scan_point;
use crate::state::shown::{named, shown};
use crate::state::{Fit, InputEdit, Redistribution, Rows, StatePart, StoredState, copy_table, make_room};

impl MatchRecognize {
    fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let map = edit.only_map()?;
        let before = &old.matcher.plan;
        let now = &self.matcher.plan;
        require(now.clock.continues(&before.clock, map), "it is ordered by another time")?;
        now.by.require_same(&before.by, map)?;

        // Contexts have the values of these columns as bytes, as keys do.
        let read = |plan: &PatternPlan| Vec::from_iter(plan.operands.iter().flat_map(|operand| operand.function.columns()));
        require(map.require_key(&read(before), &read(now)).is_ok(), "its conditions read other columns or types")?;
        require(before.emits_event_time || !now.emits_event_time, "the watermark has not waited for its MATCH_ROWTIME")?;
        map.reshape_all(true)
    }
}

impl StoredState for MatchRecognize {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        deal_by_vnode(self, from, to)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let fit = self.reshape(old, edit)?.fit();
            let keeps_holds = old.matcher.plan.emits_event_time == self.matcher.plan.emits_event_time;
            Ok(if keeps_holds { fit } else { fit.and(Fit::Convert("it no longer holds the watermark back".into())) })
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        copy_table(from.shard, old.heads, to.shard, self.heads)?;
        copy_table(from.shard, old.timers.table(), to.shard, self.timers.table())?;

        if self.matcher.plan.emits_event_time {
            copy_table(from.shard, old.holds.table(), to.shard, self.holds.table())?;
        }

        let mut encoded = Rows::default();
        let mut record = Vec::new();
        scan_point(from.shard, old.rows, |_, records| {
            let rows = records.values.iter().map(Row::read).collect::<Result<Vec<_>>>()?;
            reshape.rewrite(rows.iter().map(|row| row.values), &mut encoded)?;
            for (at, (hash, key, _)) in records.iter().enumerate() {
                Row { header: rows[at].header, values: encoded.row(at) }.write(&mut record);
                to.shard.point(self.rows, 0).put(hash, key, &record);
            }
            make_room(to.shard)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let by = &self.matcher.plan.by;
        let mut partition = Partition::default();
        let names = by.keys.iter().map(|key| by.input.field(*key).name().as_str()).chain(["partial matches"]);
        scan_point(shard, self.heads, |_, heads| {
            let mut columns = self.partitions.key_codec.decode(heads.iter().map(|(_, key, _)| key))?;
            let counts = heads.values.iter().map(|head| partition.read(Some(head)).map(|()| partition.scan.threads.len() as i64));
            columns.push(Arc::new(Int64Array::from(counts.collect::<Result<Vec<_>>>()?)) as ArrayRef);
            emit("partitions", named(names.clone().zip(columns), heads.len())?)
        })?;

        scan_point(shard, self.rows, |_, records| {
            let rows = records.values.iter().map(|record| Ok(Row::read(record)?.values)).collect::<Result<Vec<_>>>()?;
            emit("rows", shown(&DeltaBatch::append(self.matcher.format.decode(rows)?), &by.keys)?)
        })?;
        Ok(true)
    }
}
