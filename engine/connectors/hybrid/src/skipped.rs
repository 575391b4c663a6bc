//! Adds up the rows that the cores of all workers skip in the topic, for the check of the [overlap](crate::overlap).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::overlap::RowCounts;

/// What one core has skipped, also in earlier runs.
#[derive(Clone, Serialize, Deserialize)]
pub struct CoreCounts {
    pub core: u16,
    pub rows: RowCounts,
    /// Whether it has reached the end of a bounded topic.
    pub is_final: bool,
}

#[derive(Default)]
pub struct Skipped {
    cores: BTreeMap<u16, CoreCounts>,
    unsent: BTreeSet<u16>,
    has_changed: bool,
}

impl Skipped {
    pub fn set_local(&mut self, counts: CoreCounts) {
        self.unsent.insert(counts.core);
        self.set(counts);
    }

    pub fn set(&mut self, counts: CoreCounts) {
        self.cores.insert(counts.core, counts);
        self.has_changed = true;
    }

    pub fn take_unsent(&mut self) -> Vec<CoreCounts> {
        std::mem::take(&mut self.unsent).iter().filter_map(|core| self.cores.get(core).cloned()).collect()
    }

    /// The sum over all cores, if it has changed since the last call.
    pub fn take_total(&mut self) -> Option<RowCounts> {
        std::mem::take(&mut self.has_changed).then(|| {
            let mut total = RowCounts::default();
            for counts in self.cores.values() {
                total.merge(&counts.rows);
            }
            total
        })
    }

    /// Whether this worker has the final counts of all `cores`, and has sent its own.
    pub fn is_final(&self, cores: usize) -> bool {
        self.unsent.is_empty() && self.cores.values().filter(|counts| counts.is_final).count() == cores
    }
}
