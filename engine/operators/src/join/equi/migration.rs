//! How a join takes over the state of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::EquiJoin;
use crate::Operator;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::failures::Withheld;
use crate::join::plan::{Alone, JoinKind, JoinPlan};
use crate::join::side::HeadsLayout;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::latest_time;
use crate::state::reshape::{Reshape, filtered, is_exact_key};
use crate::state::row_table::Placement;
use crate::state::{ColumnMap, Fit, InputEdit, Redistribution, StatePart, StoredState, copy_table};

impl EquiJoin {
    /// How the rows of each side are rewritten.
    fn reshapes<'e>(&self, old: &Self, edit: &'e InputEdit) -> Verdict<[(&'e ColumnMap, Reshape); 2]> {
        let (new, old) = (&self.plan, &old.plan);
        let form = |plan: &JoinPlan| {
            let window = plan.window.as_ref().map(|window| (window.end, window.is_processing));
            (plan.kind, plan.sides.each_ref().map(|side| side.alone), plan.null_safe.clone(), plan.residual.is_some(), window)
        };
        require(form(new) == form(old), "it is another kind of join")?;

        let is_inner = new.kind == JoinKind::Pairs && new.sides.iter().all(|side| side.alone == Alone::Never);
        let [left, right] = edit.maps(is_inner)?;
        Ok([(left, reshape(old, new, 0, left)?), (right, reshape(old, new, 1, right)?)])
    }
}

impl StoredState for EquiJoin {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        let times = if self.windows.is_some() { from.saved.len() } else { self.saved_sides().min(from.saved.len()) };
        to.merge_saved(&from.saved[..times], latest_time);
        Withheld::redistribute(from.saved, times, to);
        for part in &mut to.parts {
            self.mark_packed(part.shard);
        }

        for side in &mut self.sides {
            side.deal(from.shard, to)?;
        }

        to.deal_others(from.shard, &self.tables, &self.sides.each_ref().map(|side| side.rows.id()))
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let [(_, left), (_, right)] = self.reshapes(old, edit)?;
            let expiry = |plan: &JoinPlan| plan.sides.each_ref().map(|side| side.ttl_us.map(|us| (us, plan.retracts_expired)));
            let ttl = match expiry(&self.plan) == expiry(&old.plan) {
                true => Fit::Same,
                false => Fit::Forward("its time to live has changed, and applies to its stored rows from now on".to_owned()),
            };
            Ok(filtered(&edit.inputs).and(left.fit()).and(right.fit()).and(ttl))
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        for (at, (map, reshape)) in accepted(self.reshapes(old, edit))?.iter().enumerate() {
            let side = &mut self.sides[at];
            let were_stamped = old.sides[at].stamps_rows();

            // A side whose rows only have to exist counts as one match, however many copies it has.
            let counts_once = !old.plan.counts_matches(at) && self.plan.is_existence_only(1 - at);
            side.texts.open(to.shard)?;
            side.take_over_clock(&old.sides[at]);

            old.sides[at].scan(at, old.heads, from.shard, |_, mut rows| {
                if counts_once {
                    for counts in &mut rows.counts {
                        counts.matches = counts.matches.min(1);
                    }
                }
                let layout = HeadsLayout { side: at, table: self.heads, packs: self.packed.is_some() };
                side.put_converted(layout, map, reshape, &rows, were_stamped, to.shard)
            })?;
        }

        if let (Some(new), Some(old)) = (&mut self.windows, &old.windows) {
            copy_table(from.shard, old.table(), to.shard, new.table())?;
            new.late_start.after_us = old.late_start.after_us;
        }

        self.probe.failures.withheld = old.probe.failures.withheld.take();
        self.mark_packed(to.shard);
        *to.saved = self.save();
        Ok(())
    }

    fn has_snapshot(&self) -> bool {
        self.has_result()
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.emit_current(shard, emit)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.show_sides(shard, emit).map(|()| true)
    }
}

fn reshape(old: &JoinPlan, new: &JoinPlan, at: usize, map: &ColumnMap) -> Verdict<Reshape> {
    let before = &old.sides[at];
    let after = &new.sides[at];
    let keys = new.null_safe.len();
    require(before.append_only == after.append_only, "one of its inputs has started or stopped retracting rows")?;

    let first = |count: usize| Vec::from_iter(0..count);
    map.require_key(&first(keys), &first(keys))?;

    let is_lost = |column: usize| {
        map.source(column).is_some_and(|source| source < keys && !is_exact_key(map.old.field(source).data_type()))
    };
    require(!(keys..keys + after.values).any(is_lost), "it needs a column that it has not stored")?;

    let reshape = map.reshape(&first(keys + before.values), &first(keys + after.values), after.append_only)?;
    map.require_filter_within(keys + after.values)?;
    let stops_expiring = before.ttl_us.is_some() && after.ttl_us.is_none();
    require(after.append_only || !stops_expiring, "without its time to live it would get deletes of rows that have expired")?;

    if new.is_existence_only(at) && new.counts_matches(1 - at) {
        // The other side counts this side's distinct rows.
        let is_countable = old.counts_matches(1 - at) || before.values == 0;
        require(is_countable && !reshape.drops_columns() && !reshape.adds_columns(), "the columns of its subquery have changed")?;
    }

    if old.counts_matches(at) && old.sides[1 - at].ttl_us.is_some() && !old.retracts_expired {
        // Only its own count says whether a row has matched one that has expired, and equal rows may differ in that.
        let is_hashed = |plan: &JoinPlan| plan.layout(at).placement == Placement::Hashed;
        let merges = is_hashed(new) && (reshape.drops_columns() || !is_hashed(old) || before.append_only && stops_expiring);
        require(new.counts_matches(at) && !merges, "it would forget which rows have matched rows that have expired")?;
    }

    Ok(reshape)
}
