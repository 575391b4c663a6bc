//! The stored rows of a [`ChangingAsOfJoin`], and how it takes over those of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::ChangingAsOfJoin;
use super::records::{Emitted, Name, TIME_BYTES};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::ids::{CoreId, Epoch};
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::migrate::deal_by_vnode;
use crate::state::reshape::Reshape;
use crate::state::scan::{Records, scan_ordered};
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, Rows, StatePart, StoredState, copy_table, make_room};
use crate::time_join::as_of::joined::Joined;
use crate::time_join::{Clock, LEFT, RIGHT};
use crate::{OpCx, Operator, Output, RowAccounts, RowPolicy, Watermark};

fn left_rows(records: &Records) -> Result<Vec<(Name<'_>, Emitted<'_>)>> {
    records.iter().map(|(_, name, value)| Ok((Name::parse(name)?, Emitted::parse(value)?))).collect()
}

/// These versions with their rows rewritten. Empty ones stay empty.
fn rewritten<'r>(versions: impl Iterator<Item = &'r [u8]> + Clone, reshape: &Reshape) -> Result<Vec<Vec<u8>>> {
    let mut rows = Rows::default();
    reshape.rewrite(versions.clone().filter_map(|version| version.get(TIME_BYTES..)), &mut rows)?;
    let mut rows = rows.iter();
    let mut rewrite = |version: &[u8]| Some([version.get(..TIME_BYTES)?, rows.next()?].concat());
    Ok(versions.map(|version| rewrite(version).unwrap_or_default()).collect())
}

impl ChangingAsOfJoin {
    /// For the compared left columns, all left columns, and the right ones.
    fn reshapes(&self, old: &Self, edit: &InputEdit) -> Verdict<[Reshape; 3]> {
        let [whole, right] = self.plan.reshapes(&old.plan, [old.filter, self.filter], edit)?;
        let identity = edit.inputs[LEFT].reshape(&old.compared, &self.compared, false)?;
        let may_merge = self.plan.clock == Clock::Event && !self.stores_whole_rows();
        require(may_merge || !identity.drops_columns(), "left rows that were joined at different times could become equal")?;
        Ok([identity, whole, right])
    }
}

impl StoredState for ChangingAsOfJoin {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        deal_by_vnode(self, from, to)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.reshapes(old, edit)?.iter().map(Reshape::fit).fold(Fit::Same, Fit::and)))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let [identity, whole, right] = accepted(self.reshapes(old, edit))?;
        let mut rows = Rows::default();
        let mut wholes = Rows::default();
        scan_ordered(from.shard, old.left, |_, records| {
            let stored = left_rows(records)?;
            let table = to.shard.ordered(self.left);
            identity.rewrite(stored.iter().map(|(name, _)| name.row), &mut rows)?;
            whole.rewrite(stored.iter().map(|(name, emitted)| emitted.row(name)), &mut wholes)?;

            let versions = rewritten(stored.iter().map(|(_, emitted)| emitted.version), &right)?;
            for (at, (name, emitted)) in stored.iter().enumerate() {
                let record = [name.position, rows.row(at)].concat();
                let equal = table.get(&record).map(Emitted::parse).transpose()?.unwrap_or_default().count;
                let whole = if self.stores_whole_rows() { wholes.row(at) } else { &[] };
                Emitted { count: emitted.count + equal, whole, version: &versions[at] }.write(&mut self.value);
                table.put(&record, &self.value);
            }

            make_room(to.shard)
        })?;

        scan_ordered(from.shard, old.history.versions, |_, records| {
            let versions = rewritten(records.values.iter(), &right)?;
            let table = to.shard.ordered(self.history.versions);
            for ((_, name, _), version) in records.iter().zip(&versions) {
                table.put(name, version);
            }
            make_room(to.shard)
        })?;

        copy_table(from.shard, old.history.heads, to.shard, self.history.heads)
    }

    fn has_snapshot(&self) -> bool {
        true
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        scan_ordered(shard, self.left, |shard, records| {
            let mut joined = Joined::default();
            let mut out = Output::default();
            for (name, emitted) in &left_rows(records)? {
                emitted.push(name, emitted.count, &mut joined);
            }

            // A pair whose condition fails was reported when it was joined.
            let rows = &mut RowAccounts { policy: RowPolicy::Skip, ..RowAccounts::default() };
            let mut cx =
                OpCx { shard, core: CoreId(0), epoch: Epoch(0), watermark: Watermark::MIN, time_us: 0, may_wait: false, rows };
            joined.emit(&self.plan, &self.sides, &mut cx, &mut out)?;
            out.drain_into(emit)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        scan_ordered(shard, self.left, |_, records| {
            let stored = left_rows(records)?;
            let rows = self.sides[LEFT].format.decode(stored.iter().map(|(name, emitted)| emitted.row(name)))?;
            let counts = Weights::from_vec(stored.iter().map(|(_, emitted)| emitted.count).collect());
            emit("left", shown(&DeltaBatch::new(rows, counts), &[])?)
        })?;

        scan_ordered(shard, self.history.versions, |_, records| {
            self.sides[RIGHT].show(
                "versions",
                records.values.iter().filter_map(|version| version.get(TIME_BYTES..)).collect(),
                emit,
            )
        })?;

        Ok(true)
    }
}
