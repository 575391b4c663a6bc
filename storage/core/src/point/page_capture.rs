//! Captures a table with a device as it was at a cut, in full or as the changes since the previous cut.
//!
//! ```text
//! cut: all pages are sealed, so none of them changes any more
//! a sealed record dies ─▶ if the capture hasn't passed its page: one bit remembers that it was live at the cut
//! slice ─▶ removed keys, then page by page, from memory or from the device: the records that were live at the cut
//! ```
//! A write marks its record and its page as changed. A copy (for a fetch, or by compaction) keeps the mark only if the original was
//! created since the last cut. So an incremental capture takes the marked records of the pages that were created between two cuts.
//! Removed keys go to a journal, which spills to the device.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use hashbrown::HashMap;

use super::PointTable;
use super::capture::{CHANGED_EVEN, Captured, RUN_BYTES, VISIT_COST_BYTES, removal_header};
use super::index::Index;
use super::log::{LIVE, Lengths, Log, Page, RECORD_BYTES_MIN};
use super::page_rollback::PageUndo;
use crate::bugs::{self, Bug};
use crate::memory::Account;
use crate::page_store::{Journal, READ_AHEAD_FRAMES, ReadAhead, StoreHandle};
use crate::shard::TableId;

/// How many slots are searched for pages to read ahead.
const SLOTS_AHEAD: usize = 8 * READ_AHEAD_FRAMES;
/// How many records ahead buckets are prefetched.
const BUCKETS_AHEAD: usize = 12;
/// Room for a usual removed key in the journal, and for its copy on the way to the device.
const REMOVAL_ROOM_BYTES: usize = 64;

/// The changes since a table's last cut, and the running capture.
#[derive(Debug)]
pub(super) struct PageTrack {
    /// Pages from this number on were created since the last cut.
    pub(super) from: u64,
    removed: Journal,
    /// The table was cleared since the last cut.
    is_cleared: bool,
    /// Undoes the changes since the last cut. `None` unless all of them are kept.
    pub(super) undo: Option<Box<PageUndo>>,
    /// Undoes the interval before the last cut.
    pub(super) earlier: Option<Box<PageUndo>>,
    capture: Option<PageCapture>,
}

#[derive(Debug)]
struct PageCapture {
    is_whole: bool,
    /// The numbers of the pages that it may need.
    numbers: Range<u64>,
    /// The next slot; pages in lower ones are done.
    slot: usize,
    removed: Journal,
    is_cleared: bool,
    /// By slot: the records that have died since the cut, one bit for each `RECORD_BYTES_MIN` of the page.
    died: HashMap<usize, Box<[u64]>>,
    died_bytes: usize,
}

/// The word and the bit of the record at an offset.
fn bit_of(offset: usize) -> (usize, u64) {
    let number = offset / RECORD_BYTES_MIN;
    (number / 64, 1 << (number % 64))
}

impl PageCapture {
    fn needs(&self, slot: usize, page: &Page) -> bool {
        let is_ahead = slot >= self.slot && page.in_use && self.numbers.contains(&page.number);
        is_ahead && (self.is_whole || page.has_changes) && (page.live > 0 || self.died.contains_key(&slot))
    }
}

impl PageTrack {
    fn new(store: &StoreHandle, table: TableId, from: u64, page_bytes: usize) -> Self {
        let removed = Journal::new(Some((store.clone(), table)), page_bytes);
        Self { from, removed, is_cleared: false, undo: None, earlier: None, capture: None }
    }

    /// Whether the running capture has yet to pass this page. It is kept, and written if need be, even if it is dead.
    pub(super) fn holds(&self, slot: usize, page: &Page) -> bool {
        self.capture.as_ref().is_some_and(|capture| capture.needs(slot, page))
    }

    /// Called before the live record at `offset` of a sealed page dies.
    pub(super) fn note_death(&mut self, slot: usize, page: &Page, offset: usize) {
        let Some(capture) = self.capture.as_mut().filter(|capture| capture.needs(slot, page)) else { return };
        if bugs::is_on(Bug::CaptureSavesNothing) {
            return;
        }

        let bits = capture.died.entry(slot).or_insert_with(|| {
            let words = if page.oversize { 1 } else { bit_of(page.used).0 + 1 };
            capture.died_bytes += words * size_of::<u64>();
            vec![0; words].into()
        });

        let (word, bit) = bit_of(offset);
        bits[word] |= bit;
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        let of = |capture: &PageCapture| capture.removed.allocated_bytes() + capture.died.allocation_size() + capture.died_bytes;
        let undo = [&self.undo, &self.earlier].map(|undo| undo.as_deref().map_or(0, PageUndo::allocated_bytes));
        size_of::<Self>() + self.removed.allocated_bytes() + undo[0] + undo[1] + self.capture.as_ref().map_or(0, of)
    }

    /// An estimate of the additional memory when this many sealed records die, of a table with `pages` pages of `page_bytes`.
    pub(super) fn room_for(&self, records: usize, pages: usize, page_bytes: usize) -> usize {
        let died = self.capture.as_ref().map_or(0, |capture| {
            let more = records.min(pages);
            let grows = capture.died.len() + more > capture.died.capacity();
            let map = if grows { 3 * (capture.died.len() + more) * (size_of::<(usize, Box<[u64]>)>() + 1) } else { 0 };
            map + more * (bit_of(page_bytes).0 + 1) * size_of::<u64>()
        });
        died + self.removed.room_for_entries() + records * REMOVAL_ROOM_BYTES
    }
}

impl Log {
    pub(super) fn page_track(&self) -> Option<&PageTrack> {
        self.cold.as_ref()?.track.as_deref()
    }

    pub(super) fn page_track_mut(&mut self) -> Option<&mut PageTrack> {
        self.cold.as_mut()?.track.as_deref_mut()
    }

    /// Whether changes are tracked.
    pub(super) fn tracks_pages(&self) -> bool {
        self.page_track().is_some()
    }

    /// Whether a capture is running.
    pub(super) fn is_capturing_pages(&self) -> bool {
        self.page_track().is_some_and(|track| track.capture.is_some())
    }

    /// Seals all pages and begins an interval; returns the changes of the previous one.
    pub(super) fn begin_interval(&mut self) -> Option<Box<PageTrack>> {
        self.seal_for_capture();
        self.touch = CHANGED_EVEN;
        let cold = self.cold.as_mut()?;
        let track = PageTrack::new(&cold.store, cold.table, self.next_number, self.page_bytes_max);
        cold.track.replace(Box::new(track))
    }

    /// Begins the interval of a log that replaces a cleared one.
    pub(super) fn begin_interval_after_clear(&mut self) {
        self.begin_interval();
        if let Some(track) = self.page_track_mut() {
            track.is_cleared = true;
        }
    }

    /// Begins an interval and captures the previous one: the whole table, or its changes. Returns whether it is the whole table.
    pub(super) fn begin_capture_of_pages(&mut self, wants_whole: bool) -> bool {
        let changes = self.begin_interval().filter(|_| !wants_whole);
        let is_whole = changes.is_none();
        let below = self.next_number;
        let (from, removed, is_cleared, earlier) = match changes {
            Some(changes) => (changes.from, changes.removed, changes.is_cleared, changes.undo),
            None => (0, Journal::new(None, 0), false, None),
        };
        if let Some(track) = self.page_track_mut() {
            track.earlier = earlier;
            let died = HashMap::new();
            track.capture =
                Some(PageCapture { is_whole, numbers: from..below, slot: 0, removed, is_cleared, died, died_bytes: 0 });
        }

        is_whole
    }

    /// Marks a record of a mutable page as changed.
    pub(super) fn mark_changed(&mut self, address: u64) {
        self.set_flags(address, self.lengths(address).word() | self.touch);
        let (slot, _) = self.split(address);
        self.pages[slot].has_changes = true;
    }

    /// The first word for the copy of a record of the page `number`. A change from before the last cut doesn't count again.
    #[inline(always)]
    pub(super) fn word_of_copy(&self, word: u64, number: u64) -> u64 {
        let is_old = word & self.touch != 0 && self.page_track().is_some_and(|track| number < track.from);
        if is_old { word & !self.touch } else { word }
    }

    /// Called when a key is removed that may have existed at the last cut.
    pub(super) fn note_removed_key(&mut self, hash: u64, key: &[u8]) {
        if let Some(track) = self.page_track_mut()
            && !bugs::is_on(Bug::ChangesForgetRemovals)
        {
            track.removed.push(&[&removal_header(hash, key), key]);
        }
    }

    /// Passes about `bytes` more of the capture to `f`, and subtracts them from `bytes`. Returns whether there is more.
    pub(super) fn capture_pages(
        &mut self,
        index: &Index,
        bytes: &mut usize,
        reads: &mut ReadAhead,
        mut f: impl FnMut(Captured<'_>),
    ) -> bool {
        loop {
            let Some(capture) = self.page_track_mut().and_then(|track| track.capture.as_mut()) else { return false };
            if std::mem::take(&mut capture.is_cleared) {
                f(Captured::Cleared);
            }

            if *bytes == 0 {
                return true;
            }

            if !capture.removed.is_empty() {
                let Some(keys) = capture.removed.pop(reads) else { return true };
                f(Captured::Removed(&keys));
                *bytes = bytes.saturating_sub(keys.len().max(VISIT_COST_BYTES));
                continue;
            }

            let slot = capture.slot;
            if slot >= self.pages.len() {
                if let Some(track) = self.page_track_mut() {
                    track.capture = None;
                }
                return false;
            }

            let Some(cost) = self.capture_page(slot, index, reads, &mut f) else { return true };
            *bytes = bytes.saturating_sub(cost.max(VISIT_COST_BYTES));
            if let Some(capture) = self.page_track_mut().and_then(|track| track.capture.as_mut()) {
                capture.slot += 1;
                capture.died_bytes -= capture.died.remove(&slot).map_or(0, |bits| size_of_val(&*bits));
            }

            if self.pages[slot].number < self.sealed_below {
                self.drop_if_dead(slot);
            }
        }
    }

    /// Captures the page in a slot, if it is needed. Returns the bytes examined; `None` while it is on its way from the device.
    fn capture_page(&self, slot: usize, index: &Index, reads: &mut ReadAhead, f: &mut impl FnMut(Captured<'_>)) -> Option<usize> {
        let table = self.cold.as_ref()?.table;
        let capture = self.page_track()?.capture.as_ref()?;
        let page = &self.pages[slot];
        if !capture.needs(slot, page) {
            return Some(0);
        }

        let frame = self.stored_frame(slot);
        if page.buffer.get().is_some() {
            if let Some(frame) = &frame {
                reads.forget(&frame.location);
            }
            self.capture_records(capture, slot, self.page_bytes_of(slot), index, f);
            return Some(page.used);
        }

        let Some(frame) = frame else { unreachable!("a page that isn't in memory is on the device") };
        let read = reads.take(table, &frame);
        let ahead = self.pages.iter().enumerate().skip(slot + 1).take(SLOTS_AHEAD);
        let evicted = ahead.filter(|(slot, page)| page.buffer.get().is_none() && capture.needs(*slot, page));
        evicted.filter_map(|(slot, _)| self.stored_frame(slot)).all(|frame| reads.request(table, &frame));

        let read = read?;
        self.capture_records(capture, slot, &read, index, f);
        Some(read.len())
    }

    /// Passes the records of a page that the capture needs to `f`, in runs.
    fn capture_records(&self, capture: &PageCapture, slot: usize, page: &[u8], index: &Index, f: &mut impl FnMut(Captured<'_>)) {
        let wanted = if capture.is_whole { LIVE } else { LIVE | self.touch };
        let mut records = Vec::new();
        let mut offset = 0;
        let mut sealed_bytes = 0;
        while offset + RECORD_BYTES_MIN <= page.len() {
            let lengths = Lengths::of(Self::word(page, offset));
            if lengths.word() & wanted == wanted {
                records.push((offset, lengths.size()));
            }
            sealed_bytes += if lengths.is(LIVE) { lengths.size() } else { 0 };
            offset += lengths.size();
        }

        // The index is only asked if some record has died since the page was sealed.
        let are_all_live = sealed_bytes == self.pages[slot].live;
        let died = capture.died.get(&slot);
        let hash_at = |offset: usize| Self::word(page, offset + 8);

        let mut run = 0..0;
        for (i, (offset, size)) in records.iter().copied().enumerate() {
            if !are_all_live {
                if let Some((ahead, _)) = records.get(i + BUCKETS_AHEAD) {
                    index.prefetch(hash_at(*ahead));
                }
                let (word, bit) = bit_of(offset);
                let has_died = died.is_some_and(|bits| bits[word] & bit != 0);
                if !has_died && !index.contains(hash_at(offset), self.address(slot, offset)) {
                    continue;
                }
            }

            if offset != run.end || run.len() >= RUN_BYTES {
                if !run.is_empty() {
                    f(Captured::Records(&page[run.clone()]));
                }
                run.start = offset;
            }

            run.end = offset + size;
        }

        if !run.is_empty() {
            f(Captured::Records(&page[run]));
        }
    }
}

impl PointTable {
    /// Empties a table whose pages and index a capture still needs. They go to a table of their own, which the shard takes over.
    pub(super) fn set_aside(&mut self) {
        let emptied = Self {
            value_width: self.value_width,
            usual: self.usual,
            index: self.index.emptied(),
            log: self.log.emptied(),
            account: Account::new(self.account.shard_bytes()),
            open_scans: Cell::new(0),
            scan_ends: RefCell::default(),
            scan_number: self.scan_number.clone(),
            expiry: self.expiry,
            record_copy: Vec::new(),
            former: None,
            capture_meets_hidden: false,
        };
        self.former = Some(Box::new(std::mem::replace(self, emptied)));
        self.settle();
    }

    /// The table as it was before it was cleared, if a capture needs that.
    pub(crate) fn take_former(&mut self) -> Option<Self> {
        self.former.take().map(|former| *former)
    }
}
