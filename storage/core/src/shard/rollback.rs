//! Takes a shard in memory back to one of its last two cuts.

use hashbrown::HashSet;

use super::{BLOCK_BYTES, Shard, ShardOptions, TableId};
use crate::point::PointTable;

/// What a rollback could not undo, and has dropped instead.
#[derive(Debug, Default)]
pub(crate) struct Dropped {
    pub point: HashSet<TableId>,
    /// All ordered tables.
    pub has_ordered: bool,
}

/// A cut to which a shard may return.
#[derive(Debug)]
pub(super) struct Cut {
    version: u64,
    ordered_records: u64,
    /// The point tables that were dropped between it and the next.
    gone: Vec<TableId>,
}

impl Shard {
    /// Whether point tables keep the records that they change, from the next cut on, for a
    /// [rollback](crate::LoadedShard::rolled_back). That takes up to a quarter of their size for each cut, which `false` frees at once.
    #[inline]
    pub fn keep_old_records(&mut self, keeps: bool) {
        if std::mem::replace(&mut self.captures.keeps_old_records, keeps) && !keeps {
            self.point.values_mut().for_each(|table| table.keep_old_records(false));
        }
    }

    /// Declares that the last cut counts, and frees what a rollback to the one before would need.
    #[inline]
    pub fn confirm_cut(&mut self) {
        if self.captures.earlier.take().is_some() {
            self.point.values_mut().for_each(PointTable::confirm_cut);
        }
    }

    pub(super) fn last_cut(&self) -> Option<Cut> {
        Some(Cut {
            version: self.captures.version?,
            ordered_records: self.captures.ordered_records,
            gone: self.captures.gone.clone(),
        })
    }

    /// Makes the shard as if it had just been restored from checkpoint `version`, which has `records`; `None` if it can't.
    pub(crate) fn roll_back(&mut self, version: u64, records: u64) -> Option<Dropped> {
        let mut cuts = self.last_cut().into_iter().chain(self.captures.earlier.take());
        let cut = cuts.find(|cut| cut.version == version && !self.has_device())?;
        while self.abandon_capture(BLOCK_BYTES) {}
        let captures = std::mem::take(&mut self.captures);
        let undoes_cut = captures.version != Some(version);
        self.retired.clear();
        self.scans.clear();
        let mut point = HashSet::from_iter(captures.gone.into_iter().chain(cut.gone));
        point.extend(self.point.extract_if(|_, table| !table.roll_back(undoes_cut)).map(|(id, _)| id));
        self.ordered.retain(|_, table| !undoes_cut && table.forget_captures());
        // The counts tell whether the dropped tables had any records at the cut.
        let missing = cut.ordered_records - self.ordered_records();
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
