//! How groups are read outside a running job, and how they survive an edit.

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_arrays;
use tiderace_storage::{RecordRef, Shard};

use super::GroupAggregate;
use crate::Operator;
use crate::aggregate::arithmetic::numeric::array;
use crate::aggregate::migrate::{Mapping, NewCalls, Recode, require_same_overflows, saved_of, set_saved};
use crate::batch::DeltaBatch;
use crate::error::{Code, Diagnostic, Result};
use crate::rank::batch_of;
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::scan::scan_point;
use crate::state::shown::named;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState};

impl GroupAggregate {
    /// Visits slices of groups: their columns, and the indexes of those whose row was emitted.
    pub(super) fn scan(
        &mut self,
        shard: &mut Shard,
        mut visit: impl FnMut(Vec<ArrayRef>, usize, Vec<u32>) -> Result<()>,
    ) -> Result<()> {
        let mut found = Vec::new();
        scan_point(shard, self.groups, |shard, groups| {
            found.clear();
            shard.point(self.groups, self.aggregates.record_width()).find(&groups.keys.as_batch(), &mut found);
            let records: Vec<RecordRef> = found.iter().flatten().copied().collect();
            let results = self.aggregates.results(shard, self.groups, &records)?;
            let has_empty_row =
                |hash, key| !self.withholds_empty_totals && (self.global || self.are_totals_out && self.is_total(key, hash));
            let mut has_row: Vec<bool> = groups
                .iter()
                .map(|(hash, key, slot)| i64::from_le_bytes(array(slot, 0)) > 0 || has_empty_row(hash, key))
                .collect();
            for failure in &results.failures {
                has_row[failure.row] = false;
            }

            let mut columns = self.codec.decode(groups.iter().map(|(_, key, _)| key))?;
            columns.extend(results.columns);
            visit(columns, groups.len(), (0..groups.len() as u32).filter(|row| has_row[*row as usize]).collect())
        })
    }

    /// How the groups of `old` become its own.
    pub(super) fn conversion(&self, old: &Self, edit: &InputEdit) -> Verdict<(Mapping, Option<Recode>, Fit)> {
        let map = edit.inputs.first().ok_or("its input is unknown")?;
        let rekey = Recode::of_keys(map, &old.plan.input, &old.plan.keys, &self.plan.input, &self.plan.keys)?;
        require(self.total_sets == old.total_sets, "it has other grouping sets")?;

        let mapping =
            Mapping::new(&old.aggregates, &old.plan.calls, &self.aggregates, &self.plan.calls, map, NewCalls::CountFromNow)?;
        require(
            self.merges == old.merges || mapping.distincts.iter().all(Option::is_none),
            "its DISTINCT values are stored differently in one phase and in two",
        )?;

        let mut fit = mapping.fit.clone();
        if rekey.is_some() {
            fit = Fit::Convert("its key has a wider type, or another order".to_owned()).and(fit);
        }

        if self.withholds_empty_totals != old.withholds_empty_totals {
            fit = fit.and(Fit::Forward("it shows a total differently while that has no rows".to_owned()));
        }

        Ok((mapping, rekey, fit))
    }
}

impl StoredState for GroupAggregate {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        let saved = saved_of(to);
        let saved = self.aggregates.redistribute_groups(self.groups, from.shard, to, &saved)?;
        set_saved(to, saved);
        Ok(())
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.conversion(old, edit)?.2))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let (mapping, rekey, _) = accepted(self.conversion(old, edit))?;
        if self.withholds_empty_totals != old.withholds_empty_totals {
            scan_point(from.shard, old.groups, |_, groups| match groups.values.iter().any(|slot| slot.starts_with(&[0; 8])) {
                true => Err(Diagnostic::new(
                    Code::CheckpointMismatch,
                    "a total has no input rows, and the old and the new SQL disagree on whether it has a result then",
                )
                .hint("run the previous SQL until the total has rows, then make this change")),
                false => Ok(()),
            })?;
        }

        let tables = [old.groups, self.groups];
        *to.saved = self.aggregates.convert_groups(&old.aggregates, &mapping, rekey.as_ref(), tables, from.shard, to.shard)?;
        let before = old.aggregates.overflowing(from.shard, &tables[..1], rekey.as_ref())?;
        require_same_overflows(before == self.aggregates.overflowing(to.shard, &tables[1..], None)?)
    }

    fn has_snapshot(&self) -> bool {
        true
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        let schema = self.schema.clone();
        self.scan(shard, |columns, _, emitted| {
            let count = emitted.len();
            if count == 0 {
                return Ok(());
            }
            let columns = take_arrays(&columns, &UInt32Array::from(emitted), None).map_err(Diagnostic::internal)?;
            emit(DeltaBatch::append(batch_of(&schema, columns, count)?))
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let schema = self.schema.clone();
        let names = schema.fields().iter().map(|field| field.name().as_str());
        self.scan(shard, |columns, count, _| emit("groups", named(names.clone().zip(columns), count)?)).map(|()| true)
    }
}
