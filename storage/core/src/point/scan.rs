//! Scans of a point table, in slices between which the table may change.

use super::index::ADDRESS_BITS;
use super::{PointTable, RecordRef};
use crate::page_store::ReadAhead;

/// How many slots are searched for pages to read ahead.
const SLOTS_AHEAD: usize = 64;
/// The upper bits of a scan's cursor are its number, the lower ones an address.
const SCAN_NUMBERS: u64 = (1 << (64 - ADDRESS_BITS)) - 1;

impl PointTable {
    /// Appends up to `max` live records to `out`, resuming after `cursor` (0 at first); returns the next cursor, or `None` at the
    /// end. Records created meanwhile may or may not be seen, all others are seen once, whatever is removed meanwhile; `put` with
    /// a different length recreates the record. A scan that isn't continued to its end must be closed with
    /// [`end_scan`](Self::end_scan), or pages stay uncompacted.
    pub fn scan(&self, cursor: u64, max: usize, out: &mut Vec<RecordRef>) -> Option<u64> {
        self.scan_with(cursor, max, |_| true, |_, now| out.push(RecordRef(now)))
    }

    /// See [`Shard::scan_keys`](crate::Shard::scan_keys). Reads `pages_max` pages at a time, and loads no more than that.
    pub(crate) fn scan_keys(
        &mut self,
        cursor: u64,
        max: usize,
        reads: &mut ReadAhead,
        pages_max: usize,
        mut visit: impl FnMut(u64, &[u8]),
    ) -> Option<u64> {
        let log = &self.log;
        let mut loaded = 0;
        let load = |slot: usize| {
            let (Some(cold), Some(frame)) = (&log.cold, log.stored_frame(slot)) else { return true };
            let evicted = (slot..log.pages.len()).take(SLOTS_AHEAD).filter(|slot| log.pages[*slot].buffer.get().is_none());
            let coming = evicted.filter_map(|slot| log.stored_frame(slot)).take(pages_max);
            reads.retain(|location| coming.clone().any(|frame| frame.location == *location));
            coming.clone().all(|frame| reads.request(cold.table, &frame));
            reads.poll();
            loaded += 1;
            loaded <= pages_max && reads.take(cold.table, &frame).map(|bytes| log.install(cold, slot, &bytes)).is_some()
        };

        // A copy of the record may be evicted, but has the same key.
        let next = self.scan_with(cursor, max, load, |at, _| visit(log.hash(at), log.key(at)));
        self.settle();
        next
    }

    fn scan_with(&self, cursor: u64, max: usize, load: impl FnMut(usize) -> bool, found: impl FnMut(u64, u64)) -> Option<u64> {
        let stored = self.log.cold.is_some();
        let address = cursor & ((1 << ADDRESS_BITS) - 1);
        let number = cursor >> ADDRESS_BITS;
        let end = match (stored, cursor) {
            (false, _) => u64::MAX,
            (true, 0) => self.log.next_number,
            (true, _) => self.scan_ends.borrow().iter().find(|(n, _)| *n == number).map_or(0, |(_, end)| *end),
        };

        let has_hidden = self.hidden_len() > 0;
        let now_at = |hash, at, is_sealed: bool| {
            if has_hidden && self.index.hides(hash) {
                return None;
            }
            if !is_sealed || self.index.contains(hash, at) {
                return Some(at);
            }
            // The record may have been copied since the scan began; then the copy is past the scan's end, and is returned here.
            // An older copy is returned at its own address.
            let now = self.log.forwarded(at);
            (now != at && self.log.page_number(now) >= end && self.index.contains(hash, now)).then_some(now)
        };

        let next = self.log.scan(address, end, max, now_at, load, found);
        match (cursor, next) {
            (0, Some(next)) => {
                self.open_scans.set(self.open_scans.get() + 1);
                if !stored {
                    return Some(next);
                }
                let number = self.scan_number.get() % SCAN_NUMBERS + 1;
                self.scan_number.set(number);
                self.scan_ends.borrow_mut().push((number, end));
                self.log.floor.set(end);
                Some(next | number << ADDRESS_BITS)
            }
            (1.., None) => {
                self.scan_ends.borrow_mut().retain(|(n, _)| *n != number);
                self.end_scan();
                None
            }
            (_, next) => next.map(|next| next | number << ADDRESS_BITS),
        }
    }

    /// How many records of the average size fit in `bytes`; at least one.
    pub(crate) fn records_within(&self, bytes: usize) -> usize {
        (bytes / (self.log.total_live_bytes() / self.index.len().max(1)).max(1)).max(1)
    }

    pub(crate) fn is_scanned(&self) -> bool {
        self.open_scans.get() > 0
    }

    /// Abandons a scan that returned a cursor and won't be continued.
    pub fn end_scan(&self) {
        self.open_scans.set(self.open_scans.get().saturating_sub(1));
        if self.open_scans.get() == 0 {
            self.scan_ends.borrow_mut().clear();
            self.log.floor.set(0);
        }
    }
}
