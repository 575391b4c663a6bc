//! A time to live that an edit adds, changes or removes. The wrapped operators convert their own state.

use std::any::Any;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tiderace_storage::{Shard, TableId};

use super::Expiring;
use crate::Operator;
use crate::aggregate::migrate::Recode;
use crate::aggregate::migrate::counted::CountedTable;
use crate::aggregate::migrate::tagged::DOWNTIME;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast, downcast_mut, not_convertible, require};
use crate::state::redistribution::tables_within;
use crate::state::reshape::Reshape;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, TableSpec, copy_table};

/// `old`, if it has a time to live, and `new` keeps state without one.
pub(crate) fn removed_ttl<'o>(new: &(impl Operator + ?Sized), old: &'o dyn Operator) -> Option<&'o Expiring> {
    if (new.state()? as &dyn Any).is::<Expiring>() { None } else { downcast(old) }
}

/// [`Operator::fit`] for an operator whose time to live was removed.
pub(crate) fn fit_without_ttl(new: &(impl Operator + ?Sized), old: &Expiring, edit: &InputEdit) -> Fit {
    let own = match old.rows {
        Some(_) => Fit::Incompatible("without its time to live it would get the deletes of rows that have expired".to_owned()),
        None => Fit::Forward("its keys no longer expire; those that have expired stay forgotten".to_owned()),
    };
    own.and(new.fit(old.operator.as_ref(), edit))
}

/// [`Operator::convert`] for an operator whose time to live was removed.
pub(crate) fn convert_without_ttl(
    new: &mut (impl Operator + ?Sized),
    old: &mut dyn Operator,
    edit: &InputEdit,
    from: StatePart<'_>,
    to: StatePart<'_>,
) -> Result<()> {
    let mut saved = DOWNTIME.split(from.saved).0.to_vec();
    convert_inner(new, downcast_mut::<Expiring>(old)?.operator.as_mut(), edit, StatePart::new(from.shard, &mut saved), to)
}

fn specs(operator: &(impl Operator + ?Sized)) -> Result<&[TableSpec]> {
    operator.tables().ok_or_else(not_convertible)?.specs()
}

/// Converts or copies the state of an operator that is not a wrapper.
fn convert_inner(
    new: &mut (impl Operator + ?Sized),
    old: &mut dyn Operator,
    edit: &InputEdit,
    from: StatePart<'_>,
    to: StatePart<'_>,
) -> Result<()> {
    if new.fit(old, edit) != Fit::Same {
        return new.convert(old, edit, from, to);
    }

    to.saved.clone_from(from.saved);
    for before in specs(&*old)? {
        let now = specs(&*new)?.iter().find(|now| now.role == before.role).ok_or_else(not_convertible)?;
        for table in tables_within(from.shard, before) {
            copy_table(from.shard, table, to.shard, TableId(table.0 - before.ids.start + now.ids.start))?;
        }
    }

    Ok(())
}

impl Expiring {
    /// How the times and rows of the keys of `old` become its own.
    fn conversion(&self, old: &Self, edit: &InputEdit) -> Verdict<(Option<Recode>, Option<Reshape>, Fit)> {
        let map = edit.inputs.first().ok_or("its input is unknown")?;
        let before = &old.plan;
        let now = &self.plan;
        require(before.keeps_rows == now.keeps_rows, "its input has changed between append-only and updating")?;

        // After a first phase, the input has the keys in the same columns as the rows before it.
        let rekey = Recode::of_keys(map, &before.input, &before.keys, &now.input, &now.keys)?;
        let mut fit =
            if rekey.is_some() { Fit::Convert("its key has a wider type, or another order".to_owned()) } else { Fit::Same };
        let mut reshape = None;
        if now.keeps_rows {
            let widths = |schemas: [&SchemaRef; 2]| schemas.map(|schema| schema.fields().len());
            require(widths([&map.old, &map.new]) == widths([&before.input, &now.input]), "its input has other columns")?;
            fit = fit.and(reshape.insert(map.reshape_all(false)?).fit());
        }

        if (before.ttl_us, before.renews, before.retracts) != (now.ttl_us, now.renews, now.retracts) {
            fit = Fit::Forward("its time to live has changed, for stored keys too".to_owned()).and(fit);
        }

        Ok((rekey, reshape, fit))
    }
}

impl StoredState for Expiring {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        DOWNTIME.redistribute(from, to, |from, to| {
            // Its own tables follow the operator's.
            for table in &self.tables.specs()?[specs(self.operator.as_ref())?.len()..] {
                to.deal(from.shard, table)?;
            }
            self.operator.redistribute(from, to)
        })
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        if let Some(old) = downcast::<Self>(old) {
            let own = self.conversion(old, edit).map_or_else(Fit::Incompatible, |(_, _, fit)| fit);
            return self.operator.fit(old.operator.as_ref(), edit).and(own);
        }

        let own = if self.rows.is_some() {
            Fit::Incompatible("a time to live over updating input needs each key's rows, which were not kept".to_owned())
        } else if self.operator.key_table().is_none() {
            Fit::Incompatible("its stored keys cannot be given a time to live".to_owned())
        } else {
            Fit::Forward("its keys now expire; for stored keys the time counts from this change".to_owned())
        };
        own.and(self.operator.fit(old, edit))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        if downcast::<Self>(old).is_none() {
            convert_inner(self.operator.as_mut(), old, edit, from, StatePart::new(to.shard, to.saved))?;
            return self.idle.adopt(self.operator.key_table().ok_or_else(not_convertible)?, to.shard);
        }

        let old = downcast_mut::<Self>(old)?;
        let (rekey, reshape, _) = accepted(self.conversion(old, edit))?;
        self.idle.convert(&old.idle, rekey.as_ref(), from.shard, to.shard)?;

        if let (Some(reshape), Some(before), Some(now)) = (reshape, &old.rows, &self.rows) {
            let stored = CountedTable { table: before.table, input: &old.plan.input, keys: &old.plan.keys };
            stored.convert(&reshape, rekey.as_ref(), from.shard, to.shard, now.table)?;
        }

        let (saved, downtime_us) = DOWNTIME.split(from.saved);
        let mut before = saved.to_vec();
        let mut now = Vec::new();
        let from = StatePart::new(from.shard, &mut before);
        let part = StatePart::new(to.shard, &mut now);
        convert_inner(self.operator.as_mut(), old.operator.as_mut(), edit, from, part)?;
        *to.saved = DOWNTIME.join(now, downtime_us);
        Ok(())
    }

    fn has_snapshot(&self) -> bool {
        self.operator.has_snapshot()
    }

    /// Leaves out the results of expired keys. Even where those stay, they are never retracted.
    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.operator.snapshot(shard, emit)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.operator.stored_rows(shard, emit)
    }
}
