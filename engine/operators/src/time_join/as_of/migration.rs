//! The stored rows of an ASOF or temporal join, and how it takes over those of its predecessor.

use std::mem::discriminant;

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::{AsOfJoin, AsOfPlan, EARLY_ROW, ROW, TAIL_BYTES, VERSION};
use crate::Operator;
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::greatest_count;
use crate::state::reshape::Reshape;
use crate::state::scan::{Records, scan_ordered, scan_point};
use crate::state::{Fit, InputEdit, Redistribution, Rows, StatePart, StoredState, copy_table, make_room};
use crate::time_join::{LEFT, RIGHT, damaged};

/// A version begins with its time.
const TIME_BYTES: usize = 8;

/// The side whose row is in the value of a record, if any.
type SideOf = fn(&[u8], &[u8]) -> Option<usize>;

fn in_queue(key: &[u8], value: &[u8]) -> Option<usize> {
    match key.last_chunk::<TAIL_BYTES>()?[0] {
        EARLY_ROW | ROW => Some(LEFT),
        VERSION if !value.is_empty() => Some(RIGHT),
        _ => None,
    }
}

/// The rows of one side in these records.
fn rows_of(records: &Records, side_of: SideOf, side: usize) -> Result<Vec<&[u8]>> {
    let own = records.iter().filter(|(_, key, value)| side_of(key, value) == Some(side));
    own.map(|(_, _, value)| value.get(side * TIME_BYTES..).ok_or_else(damaged)).collect()
}

/// The values of these records, with their rows rewritten.
fn rewritten(records: &Records, side_of: SideOf, reshapes: &[Reshape; 2]) -> Result<Rows> {
    let mut rows = [Rows::default(), Rows::default()];
    let mut next = [0; 2];
    for side in [LEFT, RIGHT] {
        reshapes[side].rewrite(rows_of(records, side_of, side)?, &mut rows[side])?;
    }

    let mut values = Rows::default();
    let mut new = Vec::new();
    for (_, key, value) in records.iter() {
        let Some(side) = side_of(key, value) else {
            values.push(value);
            continue;
        };
        new.clear();
        new.extend_from_slice(&value[..side * TIME_BYTES]);
        new.extend_from_slice(rows[side].row(next[side]));
        next[side] += 1;
        values.push(&new);
    }

    Ok(values)
}

impl AsOfPlan {
    /// How the stored rows of each side change. `filters`: the old and the new column that filters versions.
    pub(in crate::time_join) fn reshapes(
        &self,
        old: &Self,
        filters: [Option<usize>; 2],
        edit: &InputEdit,
    ) -> Verdict<[Reshape; 2]> {
        let form = |plan: &Self| {
            (plan.direction, discriminant(&plan.versions), plan.offsets_us.clone(), plan.is_outer, plan.clock, plan.slack_us)
        };
        require(form(self) == form(old), "it is another kind of join")?;

        let maps = edit.maps::<2>(false)?;
        require(maps[RIGHT].pairs(filters[0].as_slice(), filters[1].as_slice()), "its versions have another filter")?;

        // A retraction ends the version of its key, and isn't compared with the stored row.
        let reshape = |side: usize| self.inputs[side].reshape(&old.inputs[side], &maps[side]);
        Ok([reshape(LEFT)?, reshape(RIGHT)?])
    }
}

impl StoredState for AsOfJoin {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        to.merge_saved(from.saved, greatest_count);
        to.deal_all(from.shard, &self.tables)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let [left, right] = self.plan.reshapes(&old.plan, [old.filter, self.filter], edit)?;
            Ok(left.fit().and(right.fit()))
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshapes = accepted(self.plan.reshapes(&old.plan, [old.filter, self.filter], edit))?;
        to.saved.clone_from(from.saved);

        let queues = (old.queue.timers.table(), self.queue.timers.table());
        for ((old_table, table), side_of) in [(queues, in_queue as SideOf), ((old.parked, self.parked), |_, _| Some(LEFT))] {
            scan_ordered(from.shard, old_table, |_, records| {
                let values = rewritten(records, side_of, &reshapes)?;
                let table = to.shard.ordered(table);
                for ((_, key, _), value) in records.iter().zip(values.iter()) {
                    table.put(key, value);
                }
                make_room(to.shard)
            })?;
        }

        scan_point(from.shard, old.current, |_, records| {
            let values = rewritten(records, |_, _| Some(RIGHT), &reshapes)?;
            let table = to.shard.point(self.current, 0);
            for ((hash, key, _), value) in records.iter().zip(values.iter()) {
                table.put(hash, key, value);
            }
            make_room(to.shard)
        })?;

        copy_table(from.shard, old.arrived, to.shard, self.arrived)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let mut show = |part: &str, records: &Records, side_of: SideOf, side: usize| {
            self.sides[side].show(part, rows_of(records, side_of, side)?, emit)
        };
        scan_point(shard, self.current, |_, records| show("current versions", records, |_, _| Some(RIGHT), RIGHT))?;
        scan_ordered(shard, self.parked, |_, records| show("waiting left rows", records, |_, _| Some(LEFT), LEFT))?;
        scan_ordered(shard, self.queue.timers.table(), |_, records| {
            show("waiting left rows", records, in_queue, LEFT)?;
            show("waiting versions", records, in_queue, RIGHT)
        })?;
        Ok(true)
    }
}
