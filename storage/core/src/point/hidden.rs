//! Records that count as removed, but still take their space: those of vnodes that have left in a rescale.
//!
//! Hiding them takes no pass over the table. Counts, scans and captures leave them out. Lookups don't, as that would slow all of
//! them down, so the owner must not use their keys.

use super::log::{LIVE, Lengths, Log, RECORD_BYTES_MIN};
use super::prefixes::{HASH_PREFIXES, Prefixes};
use super::{BUCKETS_AHEAD, PointTable};
use crate::page_store::{READ_AHEAD_FRAMES, ReadAhead};

/// How many slots are searched for pages to read ahead.
const SLOTS_AHEAD: usize = 2 * READ_AHEAD_FRAMES;

/// A hidden record of a page. On a sealed page it may be dead.
struct Found {
    hash: u64,
    offset: usize,
    bytes: usize,
}

impl PointTable {
    /// Hides the records with these prefixes. None may be hidden yet.
    pub(crate) fn hide(&mut self, is_hidden: &[bool; HASH_PREFIXES]) {
        assert_eq!(self.hidden_len(), 0, "hidden records would come back");
        self.count_prefixes().hide(is_hidden);
        self.settle();
    }

    /// Lets the owner use all keys again. The hidden records must have been freed.
    pub(crate) fn end_hiding(&mut self) {
        assert_eq!(self.hidden_len(), 0, "hidden records would come back");
        if let Some(prefixes) = &mut self.index.prefixes {
            prefixes.hide(&[false; HASH_PREFIXES]);
        }
    }

    /// How many hidden records are not freed yet.
    #[inline(always)]
    pub(crate) fn hidden_len(&self) -> usize {
        self.index.hidden_len()
    }

    /// Frees the hidden records of the first page from `slot` on, and advances `slot`; returns false while that page is being read.
    /// No other record moves. Compaction may move hidden ones behind `slot`, so that goes round.
    pub(crate) fn free_hidden(&mut self, slot: &mut usize, reads: &mut ReadAhead) -> bool {
        let pages = &self.log.pages;
        let Some(at) = (*slot..pages.len()).find(|at| pages[*at].in_use && pages[*at].live > 0) else {
            *slot = 0;
            return true;
        };

        *slot = at;
        let Some(found) = self.find_hidden(at, reads) else { return false };
        let is_sealed = self.log.pages[at].number < self.log.sealed_below;
        for (nth, record) in found.iter().enumerate() {
            if let Some(ahead) = found.get(nth + BUCKETS_AHEAD) {
                self.index.prefetch(ahead.hash);
            }

            let address = self.log.address(at, record.offset);
            match (self.index.remove(record.hash, address), is_sealed) {
                (true, true) => self.log.free_sealed(address, record.bytes),
                (true, false) => self.log.free_untracked(address),
                (false, _) => debug_assert!(is_sealed, "a live record is in the index"),
            }
        }

        *slot += 1;
        self.settle();
        true
    }

    /// `None` while the page is on its way from the device. An evicted page stays evicted.
    fn find_hidden(&self, slot: usize, reads: &mut ReadAhead) -> Option<Vec<Found>> {
        let log = &self.log;
        let is_evicted = |slot: &usize| log.pages[*slot].buffer.get().is_none();
        let (Some(cold), Some(frame)) = (&log.cold, log.stored_frame(slot).filter(|_| is_evicted(&slot))) else {
            return Some(self.hidden_in(log.page_bytes_of(slot)));
        };

        let evicted = (slot..log.pages.len()).take(SLOTS_AHEAD).filter(is_evicted);
        let coming = Vec::from_iter(evicted.filter_map(|slot| log.stored_frame(slot)));
        reads.retain(|location| coming.iter().any(|frame| frame.location == *location));

        let page = reads.take(cold.table, &frame);
        coming.iter().skip(1).all(|frame| reads.request(cold.table, frame));
        page.map(|page| self.hidden_in(&page))
    }

    fn hidden_in(&self, page: &[u8]) -> Vec<Found> {
        let mut found = Vec::new();
        let mut offset = 0;
        while offset + RECORD_BYTES_MIN <= page.len() {
            let lengths = Lengths::of(Log::word(page, offset));
            let hash = Log::word(page, offset + 8);
            if lengths.is(LIVE) && self.index.hides(hash) {
                found.push(Found { hash, offset, bytes: lengths.size() });
            }
            offset += lengths.size();
        }

        found
    }
}

/// Passes the runs of captured `records` that are not hidden to `f`.
pub(super) fn visible_runs(records: &[u8], prefixes: &Prefixes, mut f: impl FnMut(&[u8])) {
    let mut start = 0;
    let mut offset = 0;
    while let Some(lengths) = Lengths::at(records, offset) {
        let end = offset + lengths.size();
        if prefixes.hides(Log::word(records, offset + 8)) {
            if start < offset {
                f(&records[start..offset]);
            }
            start = end;
        }
        offset = end;
    }

    if start < offset {
        f(&records[start..offset]);
    }
}
