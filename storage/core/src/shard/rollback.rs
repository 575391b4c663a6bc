//! Takes a shard in memory back to its last cut.

use hashbrown::HashSet;

use super::{Shard, ShardOptions, TableId};
use crate::point::PointTable;

/// What a rollback could not undo, and has dropped instead.
#[derive(Debug, Default)]
pub(crate) struct Dropped {
    pub point: HashSet<TableId>,
    /// All ordered tables.
    pub has_ordered: bool,
}

impl Shard {
    /// Whether point tables keep the records that they change, from the next cut on, for a
    /// [rollback](crate::LoadedShard::rolled_back). That takes up to a quarter of their size, which `false` frees at once.
    #[inline]
    pub fn keep_old_records(&mut self, keeps: bool) {
        if std::mem::replace(&mut self.captures.keeps_old_records, keeps) && !keeps {
            self.point.values_mut().for_each(|table| table.keep_old_records(false));
        }
    }

    /// Makes the shard as if it had just been restored from checkpoint `version`, which has `records`. `None` unless that is
    /// its last cut.
    pub(crate) fn roll_back(&mut self, version: u64, records: u64) -> Option<Dropped> {
        if self.has_device() || self.is_capturing() || self.captures.version != Some(version) {
            return None;
        }
        let captures = std::mem::take(&mut self.captures);
        self.retired.clear();
        self.scans.clear();
        let mut point = HashSet::from_iter(captures.gone);
        point.extend(self.point.extract_if(|_, table| !table.roll_back()).map(|(id, _)| id));
        self.ordered.retain(|_, table| table.forget_captures());
        // The counts tell whether the dropped tables had any records at the cut.
        let missing = captures.ordered_records - self.ordered_records();
        if self.records() + missing == records {
            point.clear();
        }
        Some(Dropped { point, has_ordered: missing > 0 })
    }

    /// Drops the point tables for which `keep` returns false, and all empty tables. The shard must not track changes.
    pub(crate) fn retain_tables(&mut self, keeps_ordered: bool, mut keep: impl FnMut(TableId, &mut PointTable) -> bool) {
        self.point.retain(|id, table| keep(*id, table) && !table.is_empty());
        self.ordered.retain(|_, table| keeps_ordered && !table.is_empty());
    }

    /// Only for a shard without a device.
    pub(crate) fn set_options(&mut self, options: ShardOptions) {
        self.options = options;
    }
}
