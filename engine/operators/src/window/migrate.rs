//! Moves open windows to other cores or to an edited query, and shows them. Each core numbers its tables by itself, so groups
//! go to the table that their new core has for the same span.

use arrow::array::RecordBatch;
use tiderace_storage::{Shard, TableId};

use super::aggregate::{Layout, WindowAggregate, WindowEmission, WindowSource};
use super::assign::window_columns;
use super::panes::{PaneKind, Panes};
use crate::Operator;
use crate::aggregate::migrate::tagged::{STARTS_AFTER, WHOLE_WINDOWS};
use crate::aggregate::migrate::{
    GroupMover, Mapping, NewCalls, Recode, require_same_overflows, saved_of, set_saved, to_one_part,
};
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::cannot_move;
use crate::state::scan::scan_point;
use crate::state::shown::named;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState};

impl WindowAggregate {
    /// Copies all groups of `old`. Returns what the aggregates save on each part, and the tables of the first.
    fn copy_panes(
        &self,
        old: &Panes,
        mut mover: GroupMover<'_>,
        from: &mut Shard,
        to: &mut Redistribution<'_>,
    ) -> Result<(Vec<Vec<u64>>, Vec<TableId>)> {
        let (source, closed_us) = old.read(from);
        let mut targets: Vec<(Panes, i64)> = to.parts.iter_mut().map(|part| self.panes.read(part.shard)).collect();
        let disagreement = || cannot_move("its cores have closed different windows");
        for (kind, span, pane) in source.all() {
            mover.copy_groups(from, pane.table, to, |core, shard| {
                let (panes, closed_there_us) = &mut targets[core];
                if *closed_there_us != closed_us {
                    if panes.all().next().is_some() {
                        return Err(disagreement());
                    }
                    panes.closed(shard, closed_us);
                    *closed_there_us = closed_us;
                }

                if let Some(known) = panes.get(kind, span) {
                    return if known.fired == pane.fired { Ok(known.table) } else { Err(disagreement()) };
                }

                let table = panes.pane(shard, kind, span, pane.keep_until_us).table;
                if pane.fired {
                    panes.fired(shard, span);
                }
                Ok(table)
            })?;
        }

        let tables = targets.iter().take(1).flat_map(|(panes, _)| panes.all().map(|(_, _, pane)| pane.table)).collect();
        Ok((mover.finish(from, to)?, tables))
    }

    /// How the windows of `old` become its own.
    pub(super) fn conversion(&self, old: &Self, edit: &InputEdit) -> Verdict<(Mapping, Option<Recode>, Fit)> {
        let map = edit.inputs.first().ok_or("its input is unknown")?;
        let before = &old.plan;
        let now = &self.plan;
        let spec = |windows| if let WindowSource::Assign { spec, .. } = windows { Some(spec) } else { None };
        let has_same_time = old.is_processing_time() == self.is_processing_time() && old.window_type == self.window_type;
        require(has_same_time && spec(before.windows) == spec(now.windows), "it has other windows")?;
        require(
            (before.emission, before.lateness_us) == (now.emission, now.lateness_us),
            "its EMIT or ALLOW LATENESS has changed",
        )?;
        require(
            old.layout == self.layout || old.layout == Layout::Windows,
            "its windows share slices, which cannot hold DISTINCT values, lists or sketches",
        )?;

        let rekey = Recode::of_keys(map, &before.input, &before.keys, &now.input, &now.keys)?;
        let mapping = Mapping::new(&old.aggregates, &before.calls, &self.aggregates, &now.calls, map, NewCalls::AreNull)?;
        let keys =
            if rekey.is_some() { Fit::Convert("its key has a wider type, or another order".to_owned()) } else { Fit::Same };
        let layout =
            if old.layout == self.layout { Fit::Same } else { Fit::Convert("it keeps a table for each window".to_owned()) };
        let fit = keys.and(mapping.fit.clone()).and(layout);
        Ok((mapping, rekey, fit))
    }
}

impl StoredState for WindowAggregate {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        let move_groups = |from: StatePart<'_>, to: &mut Redistribution<'_>| {
            let mapping = Mapping::identity(&self.aggregates);
            let mover = GroupMover::new(&self.aggregates, &self.aggregates, &mapping, None, &saved_of(to))?;
            let (saved, _) = self.copy_panes(&self.panes, mover, from.shard, to)?;
            set_saved(to, saved);
            Ok(())
        };
        STARTS_AFTER.redistribute(from, to, |from, to| WHOLE_WINDOWS.redistribute(from, to, move_groups))
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.conversion(old, edit)?.2))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let (mapping, rekey, _) = accepted(self.conversion(old, edit))?;
        let mut part = to_one_part(StatePart::new(to.shard, to.saved));
        let mover = GroupMover::new(&old.aggregates, &self.aggregates, &mapping, rekey.as_ref(), &[Vec::new()])?;
        let (saved, tables) = self.copy_panes(&old.panes, mover, from.shard, &mut part)?;
        let saved = self.aggregates.complete(&mapping, &tables, to.shard, &saved.concat())?;
        let saved = WHOLE_WINDOWS.join(saved, (old.layout != self.layout).then_some(1));
        *to.saved = STARTS_AFTER.join(saved, old.starts_after_us);

        let shows_open = self.plan.emission == WindowEmission::Changes;
        let emitted = |panes: &Panes| {
            Vec::from_iter(panes.all().filter(|(.., pane)| shows_open || pane.fired).map(|(.., pane)| pane.table))
        };
        let before = emitted(&old.panes);
        let now = emitted(&self.panes.read(to.shard).0);
        let before = old.aggregates.overflowing(from.shard, &before, rekey.as_ref())?;
        require_same_overflows(before == self.aggregates.overflowing(to.shard, &now, None)?)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let names = self.schema.fields().iter().map(|field| field.name().as_str());
        for (kind, span, pane) in self.panes.all() {
            let part = match (self.layout, kind) {
                (Layout::Windows, _) => "windows",
                (Layout::Slices(_), PaneKind::Pane) => "slices",
                (Layout::Slices(_), PaneKind::Prefix) => "closed slices",
            };

            scan_point(shard, pane.table, |shard, groups| {
                let mut columns = self.codec.decode(groups.iter().map(|(_, key, _)| key))?;
                columns.extend(window_columns(&self.window_type, &vec![span; groups.len()]));
                columns.extend(self.aggregates.current_results(shard, pane.table, &groups.keys)?.columns);
                emit(part, named(names.clone().zip(columns), groups.len())?)
            })?;
        }

        Ok(true)
    }
}
