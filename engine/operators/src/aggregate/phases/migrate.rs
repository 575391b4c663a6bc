//! How the distinct values of a first phase survive an edit. The second phase judges its counts by the same [`Mapping`].

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::DistinctCount;
use crate::Operator;
use crate::aggregate::migrate::{Mapping, NewCalls, Recode, SetOrigin};
use crate::error::Result;
use crate::key::Keys;
use crate::state::edit::{Verdict, accepted, downcast_mut};
use crate::state::scan::scan_point;
use crate::state::shown::named;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, make_room};

impl DistinctCount {
    /// The columns of an entry's key: the group's, then the value's.
    fn columns(&self) -> Vec<usize> {
        self.plan.keys.iter().copied().chain([self.aggregates.distinct_columns()[self.set]]).collect()
    }

    pub(super) fn conversion(&self, old: &Self, edit: &InputEdit) -> Verdict<(SetOrigin, Option<Recode>, Fit)> {
        let map = edit.inputs.first().ok_or("its input is unknown")?;
        let mut mapping =
            Mapping::new(&old.aggregates, &old.plan.calls, &self.aggregates, &self.plan.calls, map, NewCalls::CountFromNow)?;
        let origin = mapping.distincts[self.set].take().filter(|origin| origin.set == old.set);
        let origin = origin.ok_or("it holds the distinct values of another column, or of another type")?;
        let rekey = Recode::of_keys(map, &old.plan.input, &old.columns(), &self.plan.input, &self.columns())?;
        let fit = if origin.lanes.contains(&None) {
            Fit::Partial("a new FILTER leaves out the values before this change".to_owned())
        } else if mapping.fit == Fit::Same && rekey.is_none() {
            Fit::Same
        } else {
            Fit::Convert("its aggregates or their types have changed".to_owned())
        };
        Ok((origin, rekey, fit))
    }
}

impl StoredState for DistinctCount {
    /// Entries are found by their own hash, and nothing has a number.
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        to.merge_saved(from.saved, |_, known, number| known.max(number));
        to.deal_all(from.shard, &self.tables)
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.conversion(old, edit)?.2))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let (origin, rekey, _) = accepted(self.conversion(old, edit))?;
        let (table, width) = self.aggregates.table_of_values(self.set);
        let mut buffer = Keys::default();
        let mut lanes = Vec::new();
        *to.saved = self.aggregates.save();

        scan_point(from.shard, old.aggregates.table_of_values(old.set).0, |_, entries| {
            let keys = Recode::keys(rekey.as_ref(), &entries.keys, &mut buffer)?;
            for (at, value) in entries.values.iter().enumerate() {
                origin.rewrite_lanes(self.plan.append_only, value, &mut lanes);
                if lanes.iter().any(|byte| *byte != 0) {
                    to.shard.point(table, width).put(keys.hashes[at], keys.key(at), &lanes);
                }
            }
            make_room(to.shard)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let names = self.plan.keys.iter().map(|key| self.plan.input.field(*key).name().as_str()).chain(["value"]);
        scan_point(shard, self.aggregates.table_of_values(self.set).0, |_, entries| {
            let columns = self.value_codec.decode(entries.iter().map(|(_, key, _)| key))?;
            emit("values", named(names.clone().zip(columns), entries.len())?)
        })?;
        Ok(true)
    }
}
