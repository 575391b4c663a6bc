//! Deletes that arrived before their rows, as changes within an epoch are unordered.

use foldhash::HashMap;

use crate::RowAccounts;
use crate::error::Result;
use crate::state::Consistency;

/// The rows whose count is negative so far in this epoch.
#[derive(Debug, Default)]
pub(crate) struct PendingRetractions(HashMap<Vec<u8>, i64>);

impl PendingRetractions {
    /// A row's new count after applying `weight` to `count`.
    pub(crate) fn change(&mut self, row: &[u8], count: u64, weight: i64) -> u64 {
        let pending = if self.0.is_empty() { 0 } else { self.0.remove(row).unwrap_or(0) };
        let sum = weight.saturating_add_unsigned(count).saturating_add(pending);
        if sum < 0 {
            self.0.insert(row.to_vec(), sum);
        }
        sum.max(0) as u64
    }

    /// Called at the end of an epoch: deletes that are still unmatched refer to missing rows.
    pub(crate) fn settle(&mut self, consistency: Consistency, accounts: &mut RowAccounts) -> Result<()> {
        match std::mem::take(&mut self.0).values().map(|pending| pending.unsigned_abs()).sum() {
            0 => Ok(()),
            missing => consistency.missing_row(accounts, missing),
        }
    }
}
