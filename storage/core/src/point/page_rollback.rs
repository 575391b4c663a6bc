//! Takes a table with a device back to one of its last two cuts. What that needs is in journals, which spill to the device.

use super::PointTable;
use super::capture::{OLD_BYTES_MIN, OLD_PART, read_removals, removal_header};
use super::log::Log;
use super::rollback::for_each_record;
use crate::page_store::{Journal, ReadAhead};

/// What undoes the changes between two cuts.
#[derive(Debug)]
pub(crate) struct PageUndo {
    /// The keys of the records that were created.
    added: Journal,
    /// The records that were changed or removed, as they were.
    old: Journal,
}

impl PageUndo {
    pub(super) fn allocated_bytes(&self) -> usize {
        size_of::<Self>() + self.added.allocated_bytes() + self.old.allocated_bytes()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.added.is_empty() && self.old.is_empty()
    }

    /// Undoes a few kilobytes of changes. Returns false while they are on their way from the device.
    pub(crate) fn step(&mut self, table: &mut PointTable, reads: &mut ReadAhead) -> bool {
        if self.added.is_empty() {
            let Some(records) = self.old.pop(reads) else { return false };
            for_each_record(&records, |hash, key, value| table.restore(hash, key, Some(value)));
        } else {
            let Some(keys) = self.added.pop(reads) else { return false };
            read_removals(&keys, |hash, key| table.restore(hash, key, None));
        }
        true
    }
}

impl Log {
    /// Starts to keep old records, at a cut, or gives them up.
    pub(super) fn keep_undo(&mut self, keeps: bool) {
        let Some(cold) = &mut self.cold else { return };
        let Some(track) = &mut cold.track else { return };
        let journal = || Journal::new(Some((cold.store.clone(), cold.table)), self.page_bytes_max);
        track.undo = keeps.then(|| Box::new(PageUndo { added: journal(), old: journal() }));
        track.earlier.take_if(|_| !keeps);
    }

    /// An estimate of the memory for keeping old records of this total length.
    pub(super) fn room_for_undo(&self, bytes: usize) -> usize {
        let undo = self.page_track().and_then(|track| track.undo.as_ref());
        undo.map_or(0, |undo| bytes + undo.added.room_for_entries() + undo.old.room_for_entries())
    }

    /// Called before a record is changed or freed. `read` is the record, if it is evicted.
    pub(super) fn keep_old_record(&mut self, address: u64, read: Option<&[u8]>) {
        let Some(from) = self.page_track().map(|track| track.from) else { return };
        self.add_to_undo(|log, undo| {
            let record = read.unwrap_or_else(|| log.record(address));
            if Self::word(record, 0) & log.touch == 0 || log.page_number(address) < from {
                undo.old.push(&[record]);
            }
        });
    }

    /// Called when a record was created.
    pub(super) fn keep_new_key(&mut self, address: u64) {
        self.add_to_undo(|log, undo| {
            let key = log.key(address);
            undo.added.push(&[&removal_header(log.hash(address), key), key]);
        });
    }

    #[inline(always)]
    fn add_to_undo(&mut self, add: impl FnOnce(&Self, &mut PageUndo)) {
        let Some(mut undo) = self.page_track_mut().and_then(|track| track.undo.take()) else { return };
        add(self, &mut undo);
        if undo.old.pushed_bytes() <= OLD_BYTES_MIN + self.total_live_bytes() / OLD_PART
            && let Some(track) = self.page_track_mut()
        {
            track.undo = Some(undo);
        }
    }
}

impl PointTable {
    /// Tracks no more changes, and returns what undoes those since the last cut, whose capture must have ended, or since the one
    /// before. `None` if they weren't kept; the table must then be dropped.
    pub(crate) fn begin_page_rollback(&mut self, undoes_cut: bool) -> Option<Vec<PageUndo>> {
        let track = self.log.cold.as_mut()?.track.take()?;
        self.forget_users();
        let earlier = if undoes_cut { Some(track.earlier?) } else { None };
        Some([track.undo?].into_iter().chain(earlier).map(|undo| *undo).collect())
    }
}
