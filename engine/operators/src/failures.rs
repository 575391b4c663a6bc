//! Rows for which an expression has failed, held until the end of their epoch.
//!
//! Inside an epoch a join may pair a new row with an old one of the other side, and retract the pair when that side's update
//! arrives. No result ever has such a pair, so its failure doesn't count.
//!
//! A row of a changing result may also be replaced in a later epoch, as when a sum is 0 for a while. Where a failure would end
//! the job, such a row is withheld and counted instead, and ends the job only if it is still there when the input ends.
//!
//! After a rescale, a row may be retracted on another core than the one that has counted it. Only the sum of all cores' counts
//! has a meaning then, and the runtime checks it with the last checkpoint.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;

use super::{EpochMark, Progress, RowAccounts, RowPolicy, SLICE_ROWS, Watermark};
use crate::connect::Rejected;
use crate::error::{Code, Result};
use crate::state::{Redistribution, RowFormat, Rows};

/// Maximum bytes held per node and core. Further rows go to the row policy at once.
const HELD_BYTES_MAX: usize = 16 << 20;

/// How many withheld rows are kept for the error at the end. The others are only counted.
const EXAMPLES_MAX: usize = 64;

/// The error of a withheld row whose values are no longer known.
#[must_use]
pub fn in_final_result(code: Code, node: &str) -> Rejected {
    let message = format!("{} in a row of the final result", code.title().to_lowercase());
    Rejected { code, message, origin: node.to_owned(), position: None, raw: String::new() }
}

/// The rows that are withheld beyond their epoch.
#[derive(Debug, Default)]
pub(crate) struct Withheld {
    /// Their net weight.
    count: i64,
    /// Of the last one.
    code: Option<Code>,
    /// Whether `count` is only a term of the sum over all cores.
    is_shared: bool,
    examples: BTreeMap<Vec<u8>, Rejected>,
}

impl Withheld {
    fn add(&mut self, row: Vec<u8>, weight: i64, bad: Rejected, accounts: &mut RowAccounts) {
        self.count = self.count.saturating_add(weight);
        if weight < 0 {
            self.examples.remove(&row);
            return;
        }

        self.code = Some(bad.code);
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.insert(row, bad.clone());
        }
        accounts.count(bad);
    }

    fn end_epoch(&mut self, is_last: bool, accounts: &mut RowAccounts) -> Result<()> {
        if !self.is_shared {
            // A row may be retracted that was skipped under an earlier policy.
            self.count = self.count.max(0);
        }

        let Some((_, code)) = self.rows().filter(|(count, _)| is_last && *count > 0) else { return Ok(()) };
        match self.examples.pop_first() {
            Some((_, bad)) => accounts.reject(bad),
            None if self.is_shared => Ok(()),
            None => accounts.reject(in_final_result(code, &accounts.node)),
        }
    }

    /// See [`crate::Operator::withheld_rows`].
    pub(crate) fn rows(&self) -> Option<(i64, Code)> {
        self.code.filter(|_| self.count != 0).map(|code| (self.count, code))
    }

    pub(crate) fn save(&self) -> Vec<u64> {
        let code = self.code.filter(|_| self.count != 0 || self.is_shared);
        code.map_or_else(Vec::new, |code| vec![self.count.cast_unsigned(), code as u64, self.is_shared.into()])
    }

    pub(crate) fn restored(saved: &[u64]) -> Self {
        let [count, code, is_shared] = *saved else { return Self::default() };
        let code = Code::from_number(code as u16);
        Self { count: count.cast_signed(), code, is_shared: is_shared != 0, examples: BTreeMap::new() }
    }

    /// Adds an old core's count to that of its heir. Its numbers follow `offset` others.
    pub(crate) fn redistribute(saved: &[u64], offset: usize, to: &mut Redistribution<'_>) {
        // A shared count of 0 is passed on too: the rows of another core's count may be retracted here.
        let Self { count, code: Some(code), .. } = Self::restored(saved.get(offset..).unwrap_or_default()) else { return };
        for (core, part) in to.parts.iter_mut().enumerate() {
            let known = Self::restored(&part.saved.split_off(offset)).count;
            let count = known.saturating_add(if Some(core) == to.heir { count } else { 0 });
            part.saved.extend(Self { count, code: Some(code), is_shared: true, examples: BTreeMap::new() }.save());
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// Set if the rows are those of a changing result.
    pub withheld: Option<Withheld>,
    /// Row → its net weight, and its error. Empty between epochs.
    held: BTreeMap<Vec<u8>, (i64, Rejected)>,
    bytes: usize,
}

impl Failures {
    /// Holds the only row of `row`, unless it cancels one that is held.
    pub(crate) fn hold(&mut self, row: &RecordBatch, weight: i64, bad: Rejected, accounts: &mut RowAccounts) -> Result<()> {
        let mut encoded = Rows::default();
        RowFormat::new(row.schema_ref())?.encode(row, &mut encoded)?;
        let Some(key) = encoded.iter().next() else { return accounts.reject(bad) };

        let size = |bad: &Rejected| key.len() + size_of::<Rejected>() + bad.message.len() + bad.origin.len() + bad.raw.len();
        let before = self.held.remove(key).map_or(0, |(before, held)| {
            self.bytes -= size(&held);
            before
        });
        let weight = before.saturating_add(weight);
        if weight == 0 {
            return Ok(());
        }

        if before == 0 && self.bytes + size(&bad) > HELD_BYTES_MAX {
            let Some(withheld) = self.withholding(accounts) else { return accounts.reject(bad) };
            withheld.add(key.to_vec(), weight, bad, accounts);
            return Ok(());
        }

        self.bytes += size(&bad);
        self.held.insert(key.to_vec(), (weight, bad));
        Ok(())
    }

    pub(crate) fn withholding(&mut self, accounts: &RowAccounts) -> Option<&mut Withheld> {
        self.withheld.as_mut().filter(|_| accounts.policy == RowPolicy::Fail)
    }

    /// At the end of an epoch: about a slice of the rows that weren't retracted goes to the row policy.
    pub(crate) fn settle(&mut self, mark: &EpochMark, accounts: &mut RowAccounts) -> Result<Progress> {
        if let Some(withheld) = self.withheld.as_mut().filter(|_| accounts.policy == RowPolicy::Fail) {
            self.bytes = 0;
            for (row, (weight, bad)) in std::mem::take(&mut self.held) {
                withheld.add(row, weight, bad, accounts);
            }
            return withheld.end_epoch(mark.last && mark.watermark == Watermark::MAX, accounts).map(|()| Progress::Done);
        }

        // The policy has changed, and retractions are no longer counted.
        if let Some(withheld) = &mut self.withheld {
            *withheld = Withheld::default();
        }

        for _ in 0..SLICE_ROWS {
            let Some(mut first) = self.held.first_entry() else {
                self.bytes = 0;
                return Ok(Progress::Done);
            };
            let (weight, bad) = first.get_mut();
            accounts.reject(bad.clone())?;
            *weight -= weight.signum();
            if *weight == 0 {
                first.remove();
            }
        }

        Ok(Progress::More)
    }
}

#[cfg(test)]
mod tests {
    use tiderace_storage::{Shard, ShardOptions};

    use super::*;
    use crate::ids::CoreId;
    use crate::state::StatePart;

    /// The numbers of two new cores.
    fn redistributed(saved: &[u64]) -> [Vec<u64>; 2] {
        let mut shards = [(); 2].map(|()| Shard::new(ShardOptions { budget_bytes: 0 }));
        let mut numbers = [Vec::new(), Vec::new()];
        let parts = shards.iter_mut().zip(&mut numbers).map(|(shard, numbers)| StatePart::new(shard, numbers));
        Withheld::redistribute(saved, 0, &mut Redistribution::new(parts.collect(), CoreId(0), &|_| 0));
        numbers
    }

    #[test]
    fn a_core_without_the_count_may_retract_a_withheld_row_after_any_number_of_moves() {
        let one = Withheld { count: 1, code: Some(Code::Internal), ..Withheld::default() };
        let [with_count, without] = redistributed(&one.save());
        assert_eq!(Withheld::restored(&with_count).count, 1);
        for again in redistributed(&without).map(|saved| Withheld::restored(&saved)) {
            assert!(again.is_shared && again.count == 0);
        }
    }
}
