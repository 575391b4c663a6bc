//! Moves the state of aggregates to other cores, or to the aggregates of an edited query. Shared by groups, windows, sessions and
//! `OVER`.
//!
//! ```text
//! old and new calls ─▶ Mapping: where each state of the new slot comes from
//! old groups ─▶ GroupMover: rewrites slots, renumbers their sets and long values ─▶ the groups of each new core
//! ```

pub(crate) mod counted;
mod gaps;
mod mapping;
mod mover;
mod recode;
pub(crate) mod tagged;
#[cfg(test)]
mod test_job;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use tiderace_storage::{RecordRef, Shard, TableId};

pub(crate) use self::gaps::{Gaps, GroupLocation};
pub(crate) use self::mapping::{Mapping, NewCalls, SetOrigin, old_calls};
pub(crate) use self::mover::GroupMover;
pub(crate) use self::recode::Recode;
use super::{Aggregates, Evaluated};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::CoreId;
use crate::key::Keys;
use crate::state::scan::scan_point;
use crate::state::{Redistribution, StatePart};

/// Sends everything to one part, as a conversion does.
pub(crate) fn to_one_part(part: StatePart<'_>) -> Redistribution<'_> {
    Redistribution::new(vec![part], CoreId(0), &|_| 0)
}

/// The saved numbers of each part.
pub(crate) fn saved_of(to: &Redistribution<'_>) -> Vec<Vec<u64>> {
    to.parts.iter().map(|part| part.saved.clone()).collect()
}

/// Replaces the saved numbers of each part.
pub(crate) fn set_saved(to: &mut Redistribution<'_>, saved: Vec<Vec<u64>>) {
    for (part, saved) in to.parts.iter_mut().zip(saved) {
        *part.saved = saved;
    }
}

/// Refuses a conversion after which other results overflow than before. Such a result has no row, so a reader would lack one that is
/// later retracted, or keep one that never is.
pub(crate) fn require_same_overflows(are_same: bool) -> Result<()> {
    if are_same {
        return Ok(());
    }
    let message =
        "a stored result is too large for its type in only one of the old and the new SQL, so its readers would get wrong rows";
    Err(Diagnostic::new(Code::CheckpointMismatch, message).hint(
        "keep the aggregates and their types, or use a new checkpoint directory to run the edited job over all of its input",
    ))
}

impl Aggregates {
    /// The sorted hashes of the settled groups in `tables` that have a result that overflows.
    pub(crate) fn overflowing(&mut self, shard: &mut Shard, tables: &[TableId], rekey: Option<&Recode>) -> Result<Vec<u64>> {
        let mut hashes = Vec::new();
        let mut found = Vec::new();
        let mut buffer = Keys::default();
        for table in tables {
            scan_point(shard, *table, |shard, groups| {
                found.clear();
                shard.point(*table, self.record_width()).find(&groups.keys.as_batch(), &mut found);
                let records: Vec<RecordRef> = found.iter().flatten().copied().collect();
                let rows: BTreeSet<usize> = self.results(shard, *table, &records)?.failures.iter().map(|one| one.row).collect();
                if !rows.is_empty() {
                    let keys = Recode::keys(rekey, &groups.keys, &mut buffer)?;
                    hashes.extend(rows.into_iter().map(|row| keys.hashes[row]));
                }
                Ok(())
            })?;
        }

        hashes.sort_unstable();
        Ok(hashes)
    }

    /// Deals out the groups of their only table. Takes and returns what these aggregates save on each new core.
    pub(crate) fn redistribute_groups(
        &self,
        groups: TableId,
        from: &mut Shard,
        to: &mut Redistribution<'_>,
        saved: &[Vec<u64>],
    ) -> Result<Vec<Vec<u64>>> {
        let mapping = Mapping::identity(self);
        let mut mover = GroupMover::new(self, self, &mapping, None, saved)?;
        if self.refers_to_other_tables() {
            mover.copy_groups(from, groups, to, |_, _| Ok(groups))?;
        } else {
            to.deal_point(from, groups)?;
        }
        mover.finish(from, to)
    }

    /// Whether a slot may have the number of a set or of a long value, which is valid only on its own core.
    fn refers_to_other_tables(&self) -> bool {
        self.has_sets() || self.states.iter().any(|state| state.kind.has_handle() || state.kind.exact_of().is_some())
    }

    /// Rewrites the groups of the only table of `old`; `tables` are the old one and the new one. Returns the numbers to save.
    pub(crate) fn convert_groups(
        &mut self,
        old: &Self,
        mapping: &Mapping,
        rekey: Option<&Recode>,
        tables: [TableId; 2],
        from: &mut Shard,
        to: &mut Shard,
    ) -> Result<Vec<u64>> {
        let mut saved = Vec::new();
        let mut part = to_one_part(StatePart::new(to, &mut saved));
        let mut mover = GroupMover::new(old, self, mapping, rekey, &saved_of(&part))?;
        mover.copy_groups(from, tables[0], &mut part, |_, _| Ok(tables[1]))?;
        let numbers = mover.finish(from, &mut part)?.concat();
        self.complete(mapping, &tables[1..], to, &numbers)
    }

    /// Computes the states of converted groups that follow from their sets. Returns the numbers to save.
    pub(crate) fn complete(
        &mut self,
        mapping: &Mapping,
        tables: &[TableId],
        shard: &mut Shard,
        saved: &[u64],
    ) -> Result<Vec<u64>> {
        self.restore(saved)?;
        for table in tables.iter().filter(|_| mapping.needs_settling()) {
            scan_point(shard, *table, |shard, records| self.settle_keys(shard, *table, &records.keys).map(drop))?;
        }
        Ok(self.save())
    }

    fn settle_keys(&mut self, shard: &mut Shard, table: TableId, keys: &Keys) -> Result<Vec<RecordRef>> {
        let mut found = Vec::new();
        shard.point(table, self.record_width()).find(&keys.as_batch(), &mut found);
        let records: Vec<RecordRef> = found.into_iter().flatten().collect();
        self.settle(shard, table, &records)?;
        self.release(shard);
        Ok(records)
    }

    /// The current results of existing groups whose slots may not have been settled. Only outside a running job.
    pub(crate) fn current_results(&mut self, shard: &mut Shard, table: TableId, keys: &Keys) -> Result<Evaluated> {
        let records = self.settle_keys(shard, table, keys)?;
        self.results(shard, table, &records)
    }

    /// The results of settled groups.
    pub(crate) fn results(&mut self, shard: &mut Shard, table: TableId, records: &[RecordRef]) -> Result<Evaluated> {
        let mut slots = Vec::with_capacity(records.len() * self.slot_width());
        let mut gaps = Gaps::default();
        self.gather(shard, table, records, &mut slots);
        self.gather_gaps(shard, table, records, 0, &mut gaps);
        self.evaluate_with(shard, &slots, &gaps)
    }
}
