//! Takes a shard back to one of its last two cuts, or removes a part of it, so that its next owner need not load it whole.

use std::time::{Duration, Instant};

use hashbrown::HashSet;

use super::{BLOCK_BYTES, Shard, TableId};
use crate::page_store::{ReadAhead, StoreError};
use crate::point::{PageUndo, PointTable};

/// Longest single wait for the device.
const WAIT: Duration = Duration::from_millis(1);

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
    /// [rollback](crate::LoadedShard::rolled_back). That takes up to a quarter of their size for each cut, on the device if
    /// there is one. `false` frees it at once.
    #[inline]
    pub fn keep_old_records(&mut self, keeps: bool) {
        if std::mem::replace(&mut self.captures.keeps_old_records, keeps) && !keeps {
            for table in self.point.values_mut() {
                table.keep_old_records(false);
            }
        }
    }

    /// Declares that the last cut counts, and frees what a rollback to the one before would need.
    #[inline]
    pub fn confirm_cut(&mut self) {
        if self.captures.earlier.take().is_some() {
            for table in self.point.values_mut() {
                table.confirm_cut();
            }
        }
    }

    pub(super) fn last_cut(&self) -> Option<Cut> {
        Some(Cut {
            version: self.captures.version?,
            ordered_records: self.captures.ordered_records,
            gone: self.captures.gone.clone(),
        })
    }

    /// Forgets the waiting operations, and waits up to `timeout` until the device is idle. Call it before the shard's thread ends,
    /// as the kernel cancels that thread's requests. After an error the shard must be dropped.
    pub fn finish_io(&mut self, timeout: Duration) -> Result<(), StoreError> {
        self.discard_pending();
        let Some(store) = &self.store else { return Ok(()) };
        let began = Instant::now();

        let mut store = store.lock();
        while store.step(true).is_ok() && store.is_busy() {
            if began.elapsed() > timeout {
                return Err(StoreError::Silent { seconds: timeout.as_secs() });
            }
            store.wait(WAIT);
        }

        store.failed().cloned().map_or(Ok(()), Err)
    }

    /// Makes the shard as if it had just been restored from checkpoint `version`, which has `records`. If it can't, it returns
    /// `None` and is empty.
    pub(crate) fn roll_back(&mut self, version: u64, records: u64) -> Option<Dropped> {
        let cut = self.last_cut().into_iter().chain(self.captures.earlier.take()).find(|cut| cut.version == version);
        while self.abandon_capture(BLOCK_BYTES) {}

        let captures = std::mem::take(&mut self.captures);
        let undoes_cut = captures.version != Some(version);
        self.discard_pending();
        self.retired.clear();
        self.scans.clear();
        self.freeing = None;

        let dropped = cut.and_then(|cut| {
            let mut point = HashSet::from_iter(captures.gone.into_iter().chain(cut.gone));
            let mut undos = Vec::new();
            let has_device = self.has_device();
            self.drop_tables(|id, table| {
                let is_kept = match has_device {
                    true => table.begin_page_rollback(undoes_cut).map(|steps| undos.push((id, steps))).is_some(),
                    false => table.roll_back(undoes_cut),
                };
                point.extend((!is_kept).then_some(id));
                !is_kept
            });

            self.ordered.retain(|_, table| !undoes_cut && table.forget_captures());
            for (id, steps) in undos {
                steps.into_iter().try_for_each(|undo| self.undo(id, undo)).ok()?;
            }

            // Only now, as the old records may have included hidden ones.
            self.end_hiding().ok()?;

            // The counts tell whether the dropped tables had any records at the cut.
            let missing = cut.ordered_records - self.ordered_records();
            if self.records() + missing == records {
                point.clear();
            }
            Some(Dropped { point, has_ordered: missing > 0 })
        });

        if dropped.is_none() {
            self.retain_tables(false, |_| false);
        }

        dropped
    }

    /// Blocks on the device, and stays within the budget.
    fn undo(&mut self, id: TableId, mut undo: PageUndo) -> Result<(), StoreError> {
        let mut reads = ReadAhead::new(self.store.clone(), self.options.budget_bytes);
        let mut since = Instant::now();
        while !undo.is_done()
            && let (Some(table), Some(store)) = (self.point.get_mut(&id), &self.store)
        {
            reads.poll();
            if undo.step(table, &mut reads) {
                since = Instant::now();
            } else {
                let mut store = store.lock();
                store.check_device_timeout(since)?;
                if store.is_busy() {
                    store.wait(WAIT);
                }
            }

            self.make_room()?;
        }

        self.failure().map_or(Ok(()), Err)
    }

    /// Drops the point tables that `keep` refuses, and all empty tables. The shard must not track changes.
    pub(crate) fn retain_tables(&mut self, keeps_ordered: bool, mut keep: impl FnMut(TableId) -> bool) {
        self.drop_tables(|id, table| !keep(id) || table.is_empty());
        self.ordered.retain(|_, table| keeps_ordered && !table.is_empty());
    }

    fn drop_tables(&mut self, mut is_dropped: impl FnMut(TableId, &mut PointTable) -> bool) {
        for (_, table) in self.point.extract_if(|id, table| is_dropped(*id, table)) {
            self.first_page_number = self.first_page_number.max(table.next_page_number());
        }
    }

    /// Removes the records of a point table whose hash `is_removed` accepts. Visits all.
    pub(crate) fn remove_by_hash(&mut self, id: TableId, is_removed: &impl Fn(u64) -> bool) -> Result<(), StoreError> {
        let mut cursor = Some(0);
        while let Some((at, table)) = cursor.zip(self.point.get_mut(&id)) {
            cursor = table.remove_by_hash(at, is_removed);
            self.make_room()?;
        }
        Ok(())
    }
}
