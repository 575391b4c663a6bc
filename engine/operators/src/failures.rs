//! Rows for which an expression has failed, held until the end of their epoch.
//!
//! Inside an epoch a join may pair a new row with an old one of the other side, and retract the pair when that side's update
//! arrives. No result ever has such a pair, so its failure doesn't count.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;

use super::{Progress, RowAccounts, SLICE_ROWS};
use crate::connect::Rejected;
use crate::error::Result;
use crate::state::{RowFormat, Rows};

/// Maximum bytes held per node and core. Further rows go to the row policy at once.
const HELD_BYTES_MAX: usize = 16 << 20;

/// Empty between epochs, so no checkpoint has it.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// Row → its net weight, and its error.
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
            return accounts.reject(bad);
        }
        self.bytes += size(&bad);
        self.held.insert(key.to_vec(), (weight, bad));
        Ok(())
    }

    /// At the end of an epoch: about a slice of the rows that weren't retracted goes to the row policy.
    pub(crate) fn settle(&mut self, accounts: &mut RowAccounts) -> Result<Progress> {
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
