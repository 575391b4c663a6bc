//! Removes vnodes at once, and frees their records later, a page in each of the owner's turns.

use std::time::{Duration, Instant};

use super::{Shard, TableId};
use crate::page_store::{ReadAhead, StoreError};
use crate::point::HASH_PREFIXES;

/// Longest single wait for the device.
const WAIT: Duration = Duration::from_millis(1);

/// How far the hidden records are freed.
#[derive(Debug)]
pub(super) struct Freeing {
    table: Option<TableId>,
    slot: usize,
    reads: ReadAhead,
}

impl Shard {
    /// Like [`remove_chosen`](Self::remove_chosen), but only hides the records of the point tables that `may_hide` accepts, and
    /// returns their number. No count, scan or capture has them, and [`free_hidden`](Self::free_hidden) frees them. Until the
    /// shard is [rolled back](crate::LoadedShard::rolled_back), no key of these vnodes may be used in those tables.
    ///
    /// Call it before [`go_on_from`](Self::go_on_from). Captures don't list the removals, so the next checkpoint must not build on
    /// the blocks of these vnodes.
    #[doc(hidden)]
    pub fn hide_chosen(
        &mut self,
        is_removed: &[bool],
        may_hide: &dyn Fn(TableId) -> bool,
        has_ordered: &mut dyn FnMut(TableId, &[u8]) -> bool,
    ) -> Result<u64, StoreError> {
        assert!(self.durable.is_none() && !self.captures.tracks(), "a shard that was just restored from a capture");
        if !is_removed.contains(&true) || !HASH_PREFIXES.is_multiple_of(is_removed.len()) {
            return self.remove_chosen(is_removed, has_ordered).map(|()| 0);
        }

        let is_hidden = std::array::from_fn(|prefix| is_removed[prefix * is_removed.len() / HASH_PREFIXES]);
        for id in self.point_ids() {
            self.point(id, 0).hide(&is_hidden);
            if !may_hide(id) {
                self.free_hidden_now(id)?;
            }
            self.make_room()?;
        }

        self.remove_ordered(has_ordered);
        self.freeing = Some(self.begin_freeing());
        self.failure().map_or(Ok(self.point.values().map(|table| table.hidden_len() as u64).sum()), Err)
    }

    /// Frees the hidden records of one page. It never blocks, and references to records stay valid. Returns whether another call
    /// would make progress now.
    #[doc(hidden)]
    #[inline]
    pub fn free_hidden(&mut self) -> bool {
        self.freeing.is_some() && self.free_next_page()
    }

    /// Whether the last [`free_hidden`](Self::free_hidden) stopped to wait for the device, like
    /// [`is_capture_waiting`](Self::is_capture_waiting).
    #[doc(hidden)]
    #[must_use]
    pub fn is_freeing_waiting(&self) -> bool {
        self.freeing.as_ref().is_some_and(|freeing| freeing.reads.is_waiting())
    }

    /// Frees all hidden records, and lets the owner use all keys again. Blocks on the device.
    pub(super) fn end_hiding(&mut self) -> Result<(), StoreError> {
        self.point_ids().into_iter().try_for_each(|id| self.free_hidden_now(id))
    }

    fn point_ids(&self) -> Vec<TableId> {
        self.point_tables().into_iter().map(|(id, _)| id).collect()
    }

    fn begin_freeing(&self) -> Freeing {
        Freeing { table: None, slot: 0, reads: ReadAhead::new(self.store.clone(), self.options.budget_bytes) }
    }

    fn free_next_page(&mut self) -> bool {
        let next = self.point.iter_mut().filter(|(_, table)| table.hidden_len() > 0).min_by_key(|(id, _)| **id);
        let (Some((id, table)), Some(freeing)) = (next, &mut self.freeing) else {
            self.freeing = None;
            return false;
        };

        if freeing.table.replace(*id) != Some(*id) {
            freeing.slot = 0;
        }
        freeing.reads.poll();
        table.free_hidden(&mut freeing.slot, &mut freeing.reads)
    }

    /// Like [`end_hiding`](Self::end_hiding), for one table.
    fn free_hidden_now(&mut self, id: TableId) -> Result<(), StoreError> {
        let Freeing { mut slot, mut reads, .. } = self.begin_freeing();
        let mut since = Instant::now();
        while self.point(id, 0).hidden_len() > 0 {
            reads.poll();
            if self.point(id, 0).free_hidden(&mut slot, &mut reads) {
                since = Instant::now();
            } else if let Some(store) = &self.store {
                let mut store = store.lock();
                store.check_device_timeout(since)?;
                if store.is_busy() {
                    store.wait(WAIT);
                }
            }

            self.make_room()?;
            self.failure().map_or(Ok(()), Err)?;
        }

        self.point(id, 0).end_hiding();
        Ok(())
    }
}
