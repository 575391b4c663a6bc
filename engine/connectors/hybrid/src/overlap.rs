//! For a switch by time: checks that the history has at least as many rows as are skipped in the topic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::{Code, Diagnostic, Result};
use crate::options::{ON_GAP, TIMESTAMP};

/// An interval is at most 1/16 as long as its distance from the switch, so there are fewer than 1024.
const PRECISION_BITS: u32 = 4;

/// Rows by interval of event time. The key is the interval's least distance from the switch, µs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RowCounts(BTreeMap<u64, u64>);

impl RowCounts {
    /// Counts the times before the switch, and returns whether there are any.
    pub fn add(&mut self, switch_us: i64, times_us: impl Iterator<Item = i64>) -> bool {
        let mut has_changed = false;
        for distance_us in times_us.filter(|us| *us < switch_us).map(|us| switch_us.abs_diff(us)) {
            let shift = distance_us.ilog2().saturating_sub(PRECISION_BITS);
            *self.0.entry(distance_us >> shift << shift).or_default() += 1;
            has_changed = true;
        }
        has_changed
    }

    pub fn merge(&mut self, other: &Self) {
        for (interval, rows) in &other.0 {
            *self.0.entry(*interval).or_default() += rows;
        }
    }
}

/// The history's rows before the switch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Coverage {
    /// The least event time, µs. The topic may reach further back.
    pub earliest_us: i64,
    pub rows: RowCounts,
    /// Their times are unknown, so each may stand for any one row.
    pub bad_records: u64,
}

impl Coverage {
    /// The topic may have fewer rows, since they expire.
    pub fn check(&self, skipped: &RowCounts) -> Result<()> {
        let excess =
            skipped.0.iter().map(|(interval, rows)| (rows.saturating_sub(*self.rows.0.get(interval).unwrap_or(&0)), interval));
        let missing: u64 = excess.clone().map(|(rows, _)| rows).sum();
        let Some((_, distance_us)) = excess.max().filter(|_| missing > self.bad_records) else { return Ok(()) };
        let seconds = distance_us.div_ceil(1_000_000);
        let message = format!("the history lacks at least {missing} of the topic's rows, about {seconds} s before '{TIMESTAMP}'");
        Err(incomplete(message))
    }
}

pub fn incomplete(message: String) -> Diagnostic {
    Diagnostic::new(Code::RecordsGone, message).hint(format!(
        "choose a time up to which the history is complete, empty the job's targets, and start with a new checkpoint directory; if \
         the history leaves these rows out on purpose, set '{ON_GAP}' = 'ignore'"
    ))
}
