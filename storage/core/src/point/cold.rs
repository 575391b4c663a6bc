//! The part of a point table's log that may leave memory: which pages are mutable, sealed, or only on the device.
//!
//! ```text
//! page numbers:   … oldest ──────────── sealed_below ─────────── next_number
//!                  sealed: never changed again        mutable: changed, freed and reused in place
//!                  unwritten ▶ written ▶ durable ▶ evicted (▶ read again, for who can't wait)
//! ```
//! A sealed page never changes: a record that is changed, or needed in memory, is copied to the tail. Only the index knows which
//! sealed records are live. So a page that is written long after a checkpoint's cut still has its content as of the cut.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use hashbrown::HashMap;

use super::expiry::latest_stamp;
use super::log::{LINKED, LIVE, Lengths, Log, Page, RECORD_BYTES_MIN};
use super::merging::{MemoryUse, Merging};
use super::page_capture::PageTrack;
use super::pending::PageRead;
use crate::bugs::{self, Bug};
use crate::page_store::{FrameLocation, PageChecksums, PartRead, ReadTicket, StoreHandle, StoredFrame, frame_bytes};
use crate::raw::Buffer;
use crate::shard::TableId;

/// Where a sealed page was written to.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub(super) location: FrameLocation,
    /// It is durable once this batch is.
    batch: u64,
    checksums: PageChecksums,
}

/// The checksums for reading single records of a page.
fn checksums_of(page: &[u8]) -> PageChecksums {
    PageChecksums::of(page, || {
        let mut longest = 0;
        let mut offset = 0;
        while let Some(lengths) = Lengths::at(page, offset) {
            if lengths.is(LIVE) {
                longest = longest.max(lengths.size());
            }
            offset += lengths.size();
        }
        longest
    })
}

/// A page by its number and its slot; the slot has been reused if the numbers differ.
pub(crate) type PageId = (u64, usize);

/// A page of a fold-over checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageImage {
    /// Its number.
    pub(crate) number: u64,
    /// Its location on the device.
    pub(crate) location: FrameLocation,
}

/// Progress of listing a checkpoint's pages: they are gathered slot by slot, then listed by number.
#[derive(Debug, Default)]
struct PageListing {
    slot: usize,
    is_gathered: bool,
    gathered: BTreeMap<u64, FrameLocation>,
}

/// Additional state of a log with a device.
#[derive(Debug)]
pub(super) struct Cold {
    pub(super) store: StoreHandle,
    pub(super) table: TableId,
    /// Whether removals leave tombstones, so that the pages alone determine which keys are live.
    pub(super) keeps_tombstones: bool,
    /// By slot.
    frames: Vec<Option<Frame>>,
    /// Memory of the frames' checksums.
    checksum_bytes: usize,
    /// Present if changes are tracked for captures.
    pub(super) track: Option<Box<PageTrack>>,
    /// Mutable pages, oldest first; some may be gone.
    order: VecDeque<PageId>,
    /// Sealed, and not yet given to the page store.
    unwritten: VecDeque<PageId>,
    /// Given to the page store, and still in memory.
    evictable: VecDeque<PageId>,
    /// Read back by a caller that couldn't wait.
    loaded: RefCell<Vec<PageId>>,
    /// Sealed records that were copied since the last [`Log::forget_forwards`]: references to them resolve to the copies.
    forwards: HashMap<u64, u64>,
    /// Pages below this number belong to a checkpoint that isn't written yet. They will be written even if none of their records
    /// is still live.
    pub(super) capture_below: u64,
    /// Pages of that checkpoint that the table no longer has, because it was cleared.
    cleared_pages: Vec<(u64, Frame)>,
    /// Set while that checkpoint's pages are being listed.
    listing: Option<PageListing>,
    /// (number, slot): pages below that number that died during a checkpoint are still to be dropped, from that slot on.
    sweeping: Option<(u64, usize)>,
    /// Used bytes in sealed pages, and how many of them are live.
    pub(super) sealed_used: usize,
    pub(super) sealed_live: usize,
    /// Pages that the last cut has sealed, by number, with their used and live bytes. They aren't compacted before the next cut:
    /// if most of the table changes between two cuts, they become dead without it.
    fresh: Range<u64>,
    fresh_used: usize,
    fresh_live: usize,
    /// Where the search for a page to compact continues.
    next_victim: usize,
    pub(super) merging: Merging,
    /// Sealed pages that died while scans were open.
    dead: Vec<PageId>,
    /// Sealed pages that were freed; their slots stay reserved until the next turn, as references may still point to them.
    emptied_pages: Vec<PageId>,
    /// How many pages are only on the device.
    evicted: Cell<usize>,
}

impl Cold {
    pub(super) fn new(store: StoreHandle, table: TableId, keeps_tombstones: bool) -> Self {
        Self {
            store,
            table,
            keeps_tombstones,
            frames: Vec::new(),
            checksum_bytes: 0,
            track: None,
            order: VecDeque::new(),
            unwritten: VecDeque::new(),
            evictable: VecDeque::new(),
            loaded: RefCell::default(),
            forwards: HashMap::new(),
            capture_below: 0,
            cleared_pages: Vec::new(),
            listing: None,
            sweeping: None,
            sealed_used: 0,
            sealed_live: 0,
            fresh: 0..0,
            fresh_used: 0,
            fresh_live: 0,
            next_victim: 0,
            merging: Merging::default(),
            dead: Vec::new(),
            emptied_pages: Vec::new(),
            evicted: Cell::new(0),
        }
    }

    /// Takes over the pages that a fold-over checkpoint waits for from a log that was cleared.
    pub(super) fn take_checkpoint_of(&mut self, cleared: &mut Self, pages: &[Page]) {
        if cleared.capture_below == 0 {
            return;
        }

        self.capture_below = cleared.capture_below;
        self.cleared_pages = std::mem::take(&mut cleared.cleared_pages);
        self.listing = cleared.listing.take();

        for (frame, page) in cleared.frames.iter_mut().zip(pages) {
            if page.in_use
                && page.number < cleared.capture_below
                && let Some(frame) = frame.take()
            {
                self.cleared_pages.push((page.number, frame));
            }
        }
    }

    /// Whether a checkpoint or a capture needs a sealed page, even if none of its records is live.
    fn holds(&self, slot: usize, page: &Page) -> bool {
        page.number < self.capture_below || self.track.as_ref().is_some_and(|track| track.holds(slot, page))
    }

    fn track_bytes(&self) -> usize {
        self.track.as_ref().map_or(0, |track| track.allocated_bytes())
    }

    /// Memory used by this structure itself.
    pub(super) fn allocated_bytes(&self) -> usize {
        let ids = self.order.capacity()
            + self.unwritten.capacity()
            + self.evictable.capacity()
            + self.emptied_pages.capacity()
            + self.dead.capacity()
            + self.loaded.borrow().capacity();

        size_of::<Self>()
            + self.frames.capacity() * size_of::<Option<Frame>>()
            + ids * size_of::<PageId>()
            + self.forwards.allocation_size()
            + self.checksum_bytes
            + self.track_bytes()
    }

    /// The part of that memory that is held as long as the pages exist.
    fn settled_bytes(&self) -> usize {
        let passing = (self.emptied_pages.capacity() + self.dead.capacity()) * size_of::<PageId>();
        let forwards = if self.forwards.is_empty() { 0 } else { self.forwards.allocation_size() };
        self.allocated_bytes() - passing - forwards - self.track_bytes()
    }

    /// An upper bound on the additional memory when this many pages and copies are added.
    pub(super) fn room_for(&self, pages: usize, copies: usize, page_bytes: usize) -> usize {
        let forwards = if self.forwards.len() + copies > self.forwards.capacity() {
            (self.forwards.len() + copies) * 8 / 7 * 2 * 17 + 64
        } else {
            0
        };

        let ids = [&self.order, &self.unwritten, &self.evictable];
        let ids: usize = ids.iter().map(|ids| growth(ids.len(), ids.capacity(), pages)).sum();
        let ids = ids + growth(self.emptied_pages.len(), self.emptied_pages.capacity(), copies);

        ids * size_of::<PageId>()
            + growth(self.frames.len(), self.frames.capacity(), pages) * size_of::<Option<Frame>>()
            + forwards
            + self.track.as_ref().map_or(0, |track| track.room_for(copies, self.frames.len(), page_bytes))
    }
}

/// Maximum growth of a list, in entries, when `more` are added. Lists grow by an eighth of their capacity, because doubling might
/// exceed the budget.
pub(super) fn growth(len: usize, capacity: usize, more: usize) -> usize {
    if len + more <= capacity { 0 } else { (capacity / 8).max(16) + more }
}

/// Appends to a list that grows according to [`growth`].
fn push_without_doubling(ids: &mut VecDeque<PageId>, id: PageId) {
    if ids.len() == ids.capacity() {
        ids.reserve_exact(growth(ids.len(), ids.capacity(), 1) - 1);
    }
    ids.push_back(id);
}

/// The frame entry of a slot; grows the directory as needed.
fn frame_of(frames: &mut Vec<Option<Frame>>, slot: usize) -> &mut Option<Frame> {
    if frames.len() <= slot {
        if frames.capacity() <= slot {
            frames.reserve_exact(slot - frames.len() + growth(frames.len(), frames.capacity(), 1));
        }
        frames.resize(slot + 1, None);
    }
    &mut frames[slot]
}

impl Drop for Cold {
    fn drop(&mut self) {
        let mut store = self.store.lock();
        for frame in self.frames.iter().flatten().chain(self.cleared_pages.iter().map(|(_, frame)| frame)) {
            store.release(&frame.location);
        }
    }
}

/// Whether a page is mostly empty.
fn is_small(page: &Page, page_bytes: usize) -> bool {
    page.used < page_bytes / 4
}

/// Dropping a page counts as this many steps.
const DROP_STEPS: usize = 32;

/// Placeholder for an unreadable record; matches no key.
static UNREADABLE: [u8; 64] = [0; 64];

impl Log {
    /// Pages are numbered from `first_number` on, so that reads in flight aren't taken for those of an earlier table.
    pub(super) fn attach(&mut self, store: StoreHandle, table: TableId, keeps_tombstones: bool, first_number: u64) {
        debug_assert!(self.pages.is_empty());
        self.next_number = first_number;
        self.sealed_below = first_number;
        self.cold = Some(Box::new(Cold::new(store, table, keeps_tombstones)));
    }

    fn is_page(&self, (number, slot): PageId) -> bool {
        self.pages.get(slot).is_some_and(|p| p.in_use && p.number == number)
    }

    pub(super) fn page_added(&mut self, number: u64, slot: usize) {
        let Some(cold) = &mut self.cold else { return };
        *frame_of(&mut cold.frames, slot) = None;
        push_without_doubling(&mut cold.order, (number, slot));
        if cold.order.len() > 2 * self.pages.len() + 16 {
            let pages = &self.pages;
            cold.order.retain(|(number, slot)| pages.get(*slot).is_some_and(|page| page.in_use && page.number == *number));
        }
    }

    // === sealing

    /// Seals the oldest mutable page; returns its memory size, or `None` when there is none.
    pub(super) fn seal_oldest(&mut self) -> Option<usize> {
        let id = loop {
            let id = self.cold.as_mut()?.order.pop_front()?;
            if self.is_page(id) {
                break id;
            }
        };

        let (number, slot) = id;
        if self.victim.is_some_and(|v| v.page == slot) {
            self.victim = None;
        }

        if self.tail == Some(slot) {
            self.tail = None;
        }
        self.unlist(slot);

        let page = &self.pages[slot];
        let memory = page.memory();
        let live = page.live;
        let rest = page.rest as usize;
        if live == 0 {
            self.drop_page(slot);
            self.sealed_below = number + 1;
            return Some(memory);
        }

        self.sealed_below = number + 1;
        self.page_bytes -= memory;
        self.live_bytes -= live;
        self.rest_bytes -= rest;

        let used = self.pages[slot].used;
        if let Some(cold) = &mut self.cold {
            push_without_doubling(&mut cold.unwritten, id);
            cold.sealed_used += used;
            cold.sealed_live += live;
        }

        Some(memory)
    }

    /// Removes a page's free space from the free lists.
    fn unlist(&mut self, slot: usize) {
        let page = &self.pages[slot];
        if page.live == page.used {
            return;
        }

        let mut offset = 0;
        while offset + RECORD_BYTES_MIN <= self.pages[slot].used {
            let address = self.address(slot, offset);
            let lengths = self.lengths(address);
            if lengths.is(LINKED) {
                self.unlink(address);
            }
            self.prefetch_walk(slot, offset, lengths.size());
            offset += lengths.size();
        }
    }

    /// Seals all pages at once, in constant time.
    pub(super) fn seal_all(&mut self) {
        let fresh = self.sealed_below..self.next_number;
        self.sealed_below = self.next_number;
        self.drop_free_lists();
        self.tail = None;
        self.victim = None;

        let live = std::mem::take(&mut self.live_bytes);
        let used = std::mem::take(&mut self.page_bytes);
        self.rest_bytes = 0;

        if let Some(cold) = &mut self.cold {
            // This counts the unfilled rest of tail pages too; compaction looks at each page itself.
            cold.sealed_used += used;
            cold.sealed_live += live;
            cold.fresh = fresh;
            cold.fresh_used = used;
            cold.fresh_live = live;

            if cold.unwritten.is_empty() {
                std::mem::swap(&mut cold.unwritten, &mut cold.order);
            } else {
                cold.unwritten.append(&mut cold.order);
            }
        }
    }

    /// Like [`seal_all`](Self::seal_all), but keeps the counts exact, which takes a step for each mutable page.
    pub(super) fn seal_for_capture(&mut self) {
        let Some(cold) = &self.cold else { return };
        let mut unfilled = 0;
        let mut empty = Vec::new();
        for (_, slot) in cold.order.iter().filter(|id| self.is_page(**id)) {
            match &self.pages[*slot] {
                page if page.used == 0 => empty.push(*slot),
                page => unfilled += page.memory() - page.used,
            }
        }

        for slot in empty {
            self.drop_page(slot);
        }
        self.seal_all();

        let Some(cold) = &mut self.cold else { return };
        cold.sealed_used -= unfilled;
        cold.fresh_used -= unfilled;

        // While memory suffices nothing is written, so dead pages would stay listed.
        if cold.unwritten.len() > 2 * self.pages.len() + 16 {
            let pages = &self.pages;
            cold.unwritten.retain(|(number, slot)| pages.get(*slot).is_some_and(|page| page.in_use && page.number == *number));
        }
    }

    // === writing

    /// The memory that writing the oldest sealed page takes; `None` if there is none.
    pub(super) fn next_unwritten(&mut self) -> Option<usize> {
        loop {
            let id = *self.cold.as_ref()?.unwritten.front()?;
            if self.is_page(id) {
                let page = &self.pages[id.1];
                if page.live > 0 || self.cold.as_ref().is_some_and(|c| c.holds(id.1, page)) {
                    return Some(frame_bytes(page.used) + PageChecksums::room_for(page.used));
                }
                self.drop_if_dead(id.1);
            }
            self.cold.as_mut()?.unwritten.pop_front();
        }
    }

    /// Slot and used bytes of the oldest sealed page that is neither passed to the store nor part of a checkpoint.
    pub(super) fn next_unwritten_slot(&mut self) -> Option<(usize, usize)> {
        self.next_unwritten()?;
        let cold = self.cold.as_ref()?;
        let (number, slot) = *cold.unwritten.front()?;
        (number >= cold.capture_below).then(|| (slot, self.pages[slot].used))
    }

    /// Gives the oldest sealed page to the store.
    pub(super) fn write_next(&mut self) {
        if self.next_unwritten().is_none() {
            return;
        }
        let Some(cold) = &mut self.cold else { return };
        let Some((number, slot)) = cold.unwritten.pop_front() else { return };

        let page = &self.pages[slot];
        let Some(buffer) = page.buffer.get() else { return };

        let bytes = &buffer.bytes()[..page.used];
        let (location, batch) = cold.store.lock().append(cold.table, number, bytes);
        let checksums = checksums_of(bytes);
        cold.checksum_bytes += checksums.allocated_bytes();
        cold.frames[slot] = Some(Frame { location, batch, checksums });
        push_without_doubling(&mut cold.evictable, (number, slot));
    }

    /// Evicts durable pages until `wanted` bytes are free; returns the bytes freed.
    pub(super) fn evict(&mut self, wanted: usize) -> usize {
        let Some(cold) = &mut self.cold else { return 0 };
        self.allocated_bytes += self.loaded_bytes.take();
        for id in cold.loaded.get_mut().drain(..) {
            cold.evictable.push_front(id);
        }

        let durable = cold.store.lock().durable_batch();
        let mut freed = 0;
        while freed < wanted {
            let Some(id) = self.cold.as_ref().and_then(|c| c.evictable.front().copied()) else { break };
            let frame = self.stored_frame(id.1);
            if self.is_page(id)
                && let Some(frame) = frame
            {
                if frame.batch > durable && !bugs::is_on(Bug::EvictsUndurable) {
                    break;
                }

                if let Some(gone) = self.pages[id.1].buffer.take() {
                    freed += gone.len();
                    self.allocated_bytes -= gone.len();
                    if let Some(cold) = &self.cold {
                        cold.evicted.set(cold.evicted.get() + 1);
                    }
                }

                self.drop_if_dead(id.1);
            }

            if let Some(cold) = &mut self.cold {
                cold.evictable.pop_front();
            }
        }

        freed
    }

    /// Whether a page can be evicted as soon as its write is durable.
    pub(super) fn awaits_eviction(&self) -> bool {
        self.cold.as_ref().is_some_and(|c| !c.evictable.is_empty() || !c.loaded.borrow().is_empty())
    }

    /// Marks a record of a sealed page as dead.
    pub(super) fn free_sealed(&mut self, address: u64, size: usize) {
        let (slot, offset) = self.split(address);
        let page = &mut self.pages[slot];
        if let Some(track) = self.cold.as_mut().and_then(|cold| cold.track.as_mut()) {
            track.note_death(slot, page, offset);
        }
        page.live -= size;

        if let Some(cold) = &mut self.cold {
            cold.sealed_live = cold.sealed_live.saturating_sub(size);
            if cold.fresh.contains(&page.number) {
                cold.fresh_live = cold.fresh_live.saturating_sub(size);
            }
        }

        if page.live == 0 {
            self.drop_if_dead(slot);
        }
    }

    pub(super) fn drop_if_dead(&mut self, slot: usize) {
        let page = &self.pages[slot];
        let Some(cold) = &mut self.cold else { return };
        if !page.in_use || page.used == 0 || page.live > 0 || cold.holds(slot, page) {
            return;
        }

        if self.floor.get() > 0 {
            // An open scan finds copies by the records' original addresses.
            cold.dead.push((page.number, slot));
            return;
        }

        cold.sealed_used = cold.sealed_used.saturating_sub(page.used);
        if cold.fresh.contains(&page.number) {
            cold.fresh_used = cold.fresh_used.saturating_sub(page.used);
        }

        if let Some(frame) = cold.frames[slot].take() {
            cold.checksum_bytes -= frame.checksums.allocated_bytes();
            cold.store.lock().release(&frame.location);
        }

        if self.pages[slot].buffer.get().is_none() {
            cold.evicted.set(cold.evicted.get() - 1);
        }

        // It may have been read again since the last eviction.
        self.allocated_bytes += self.loaded_bytes.take();
        let page = &mut self.pages[slot];
        self.allocated_bytes -= page.buffer.take().map_or(0, |b| b.len());
        page.used = 0;

        // References of this turn may still point to its records, so the slot isn't used for another page yet.
        cold.emptied_pages.push((page.number, slot));
    }

    /// Shrinks the directory to this many slots.
    pub(super) fn shrink_cold(&mut self, slots: usize) {
        let Some(cold) = &mut self.cold else { return };
        cold.frames.truncate(slots);
        cold.frames.shrink_to(slots + 16);
        for ids in [&mut cold.order, &mut cold.unwritten, &mut cold.evictable] {
            ids.shrink_to(ids.len() + 16);
        }
    }

    fn drop_emptied_pages(&mut self) {
        let emptied_pages = self.cold.as_mut().map_or_else(Vec::new, |c| std::mem::take(&mut c.emptied_pages));
        for id in emptied_pages {
            if self.is_page(id) {
                self.drop_page(id.1);
            }
        }
    }

    // === copies

    /// The current address of a referenced record.
    #[inline(always)]
    pub(super) fn resolve(&self, address: u64) -> u64 {
        if self.is_sealed(address) { self.forwarded(address) } else { address }
    }

    #[cold]
    pub(super) fn forwarded(&self, address: u64) -> u64 {
        let Some(cold) = &self.cold else { return address };
        let mut at = address;
        // A copy is always newer than its original, so this terminates.
        while let Some(to) = cold.forwards.get(&at) {
            at = *to;
        }
        at
    }

    /// Like [`copy_to_tail`](Self::copy_to_tail), for a record whose page is in memory; `None` when it isn't.
    #[inline(always)]
    pub(super) fn copy_resident_to_tail(&mut self, from: u64, flags: u64) -> Option<(u64, usize)> {
        let (from_slot, from_offset) = self.split(from);
        let lengths = Lengths::at(self.pages[from_slot].buffer.get()?.bytes(), from_offset)?;
        let size = lengths.size();
        let word = self.word_of_copy(lengths.word(), self.pages[from_slot].number) | flags;
        let to = self.allocate(size);
        let (slot, offset) = self.split(to);
        let Ok([sealed, page]) = self.pages.get_disjoint_mut([from_slot, slot]) else {
            unreachable!("a sealed page isn't the tail")
        };

        page.latest_stamp_us = page.latest_stamp_us.max(sealed.latest_stamp_us);
        page.has_changes |= word & self.touch != 0;
        page.live += size;

        let bytes = &sealed.buffer.get()?.bytes()[from_offset..from_offset + size];
        let copy = &mut page.buffer.get_mut().expect("a mutable page is in memory").bytes_mut()[offset..offset + size];
        copy.copy_from_slice(bytes);
        Self::set_word(copy, 0, word);
        self.live_bytes += size;

        if let Some(cold) = &mut self.cold {
            cold.forwards.insert(from, to);
        }

        Some((to, size))
    }

    /// Copies a sealed record, which is `bytes`, to the tail. The caller puts the copy into the index and frees the record.
    pub(super) fn copy_to_tail(&mut self, from: u64, bytes: &[u8], flags: u64) -> u64 {
        let size = bytes.len();
        let to = self.allocate(size);
        let (slot, offset) = self.split(to);
        let (from_slot, _) = self.split(from);
        let latest = self.pages[from_slot].latest_stamp_us;

        let word = self.word_of_copy(Self::word(bytes, 0), self.pages[from_slot].number) | flags;
        let page = &mut self.pages[slot];
        page.latest_stamp_us = page.latest_stamp_us.max(latest);
        page.has_changes |= word & self.touch != 0;

        let buffer = page.buffer.get_mut().expect("a mutable page is in memory");
        let copy = &mut buffer.bytes_mut()[offset..offset + size];
        copy.copy_from_slice(bytes);
        Self::set_word(copy, 0, word);
        page.live += size;
        self.live_bytes += size;

        if let Some(cold) = &mut self.cold {
            cold.forwards.insert(from, to);
        }

        to
    }

    /// Invalidates all outstanding references.
    pub(super) fn forget_forwards(&mut self) {
        if self.floor.get() > 0 {
            return;
        }

        for id in self.cold.as_mut().map_or_else(Vec::new, |c| std::mem::take(&mut c.dead)) {
            if self.is_page(id) {
                self.drop_if_dead(id.1);
            }
        }
        self.drop_emptied_pages();
        self.shrink_directory();

        if let Some(cold) = &mut self.cold
            && !cold.forwards.is_empty()
        {
            if cold.forwards.len() > 1024 {
                cold.forwards = HashMap::new();
            } else {
                cold.forwards.clear();
            }
        }
    }

    // === reading

    #[cold]
    pub(super) fn read_on_demand(&self, slot: usize, offset: usize) -> &[u8] {
        let page = &self.pages[slot];
        let Some((cold, frame)) = self.cold.as_ref().and_then(|c| Some((c, c.frames.get(slot)?.as_ref()?))) else {
            return &UNREADABLE;
        };

        let mut store = cold.store.lock();
        match store.read_now(cold.table, page.number, frame.location) {
            Ok(bytes) if bytes.len() == page.used => &self.install(cold, slot, &bytes)[offset..],
            Ok(_) => &UNREADABLE,
            Err(error) => {
                store.fail(error);
                &UNREADABLE
            }
        }
    }

    /// Brings an evicted page back into memory. It is the first to be evicted again.
    pub(super) fn install(&self, cold: &Cold, slot: usize, bytes: &[u8]) -> &[u8] {
        let page = &self.pages[slot];
        let mut buffer = Buffer::zeroed(bytes.len());
        buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        self.loaded_bytes.set(self.loaded_bytes.get() + buffer.len());
        cold.evicted.set(cold.evicted.get() - 1);
        cold.loaded.borrow_mut().push((page.number, slot));
        page.buffer.get_or_init(|| buffer).bytes()
    }

    /// Where the page in a slot was written to.
    pub(super) fn stored_frame(&self, slot: usize) -> Option<StoredFrame> {
        let frame = self.cold.as_ref()?.frames.get(slot)?.as_ref()?;
        Some(StoredFrame { location: frame.location, number: self.pages.get(slot)?.number, batch: frame.batch })
    }

    /// The part of the evicted page `number` that contains a record; `None` if the page is read whole, in memory, or gone.
    pub(super) fn part_of(&self, address: u64, number: u64) -> Option<Range<usize>> {
        let (slot, offset) = self.split(address);
        let page = self.pages.get(slot).filter(|page| page.number == number && page.buffer.get().is_none())?;
        self.cold.as_ref()?.frames.get(slot)?.as_ref()?.checksums.part_of(offset, page.used)
    }

    /// The read of a part of a record's page.
    pub(super) fn part_read(&self, address: u64, range: Range<usize>) -> Option<PartRead> {
        let frame = self.cold.as_ref()?.frames.get(self.split(address).0)?.as_ref()?;
        Some(frame.checksums.read_of(frame.location, range))
    }

    /// How many pages are only on the device.
    pub(super) fn evicted_pages(&self) -> usize {
        self.cold.as_ref().map_or(0, |c| c.evicted.get())
    }

    // === compaction

    /// Finds a mostly dead sealed page, if the sealed pages overall are mostly dead; examines a few pages per call. Pages fully
    /// expired at `now_us` always qualify.
    pub(super) fn find_victim(&mut self, now_us: Option<i64>, memory: MemoryUse) -> Option<PageId> {
        let page_bytes = self.target_page_bytes();
        let is_wasteful = self.sealed_needs_compaction();
        let records = self.records_written;
        let is_scattered =
            self.is_scattered() && self.cold.as_mut().is_some_and(|cold| !cold.merging.backs_off(records, page_bytes, memory));
        let cold = self.cold.as_mut()?;
        if self.floor.get() > 0 || !(is_wasteful || is_scattered || now_us.is_some()) {
            return None;
        }

        for _ in 0..64.min(self.pages.len()) {
            cold.next_victim = (cold.next_victim + 1) % self.pages.len();
            let page = &self.pages[cold.next_victim];
            let sealed = page.in_use && page.used > 0 && page.number < self.sealed_below;

            // Skip pages that a checkpoint still needs.
            let has_expired = now_us.is_some_and(|now_us| page.live > 0 && page.latest_stamp_us <= now_us);
            let is_fresh = cold.fresh.contains(&page.number);
            let gains = (is_wasteful && !is_fresh && page.live < page.used / 2) || (is_scattered && is_small(page, page_bytes));

            // A page without live records is just waiting to be dropped after its checkpoint.
            if sealed && page.live > 0 && page.number >= cold.capture_below && (has_expired || gains) {
                return Some((page.number, cold.next_victim));
            }
        }

        None
    }

    /// Whether the sealed pages that the last cut didn't seal are mostly dead.
    fn sealed_needs_compaction(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| {
            let used = cold.sealed_used.saturating_sub(cold.fresh_used);
            let live = cold.sealed_live.saturating_sub(cold.fresh_live);
            used > 2 * live + 4 * self.page_bytes_max
        })
    }

    /// Whether many pages were sealed mostly empty, by eviction or by a checkpoint: each costs memory for its directory entry.
    fn is_scattered(&self) -> bool {
        let page_bytes = self.target_page_bytes();
        let pages = self.page_count();
        let used = self.cold.as_ref().map_or(0, |cold| cold.sealed_used) + self.page_bytes;
        pages > 16 && pages * (page_bytes / 4) > used + 8 * page_bytes
    }

    /// Whether a page is worth merging with others.
    pub(super) fn is_small(&self, (_, slot): PageId) -> bool {
        self.pages.get(slot).is_some_and(|page| is_small(page, self.target_page_bytes()))
    }

    /// Memory of the directory entries of all pages, resident or not, unless compaction may reduce it.
    pub(super) fn settled_places_bytes(&self) -> usize {
        let merges = self.is_scattered() && self.cold.as_ref().is_some_and(|cold| !cold.merging.is_backing_off());
        if merges || self.sealed_needs_compaction() || self.floor.get() > 0 {
            return 0;
        }
        self.directory_bytes() + self.cold.as_ref().map_or(0, |cold| cold.settled_bytes())
    }

    /// The address of an offset in a page, unless the slot no longer holds that page.
    pub(super) fn address_in(&self, id: PageId, offset: usize) -> Option<u64> {
        self.is_page(id).then(|| self.address(id.1, offset))
    }

    /// Whether any page other than `beside` is older than `number`.
    pub(super) fn has_page_below(&self, number: u64, beside: u64) -> bool {
        self.pages.iter().any(|p| p.in_use && p.used > 0 && p.number < number && p.number != beside)
    }

    // === checkpoints

    /// Makes all present pages part of a checkpoint.
    pub(super) fn begin_capture(&mut self) {
        if let Some(cold) = &mut self.cold {
            cold.capture_below = self.sealed_below;
        }
    }

    /// Bytes of the checkpoint's next page that isn't given to the page store; `None` when all are.
    pub(super) fn next_captured(&mut self) -> Option<usize> {
        let bytes = self.next_unwritten()?;
        let cold = self.cold.as_ref()?;
        // Pages are sealed and queued in number order.
        cold.unwritten.front().is_some_and(|(number, _)| *number < cold.capture_below).then_some(bytes)
    }

    /// How many pages the checkpoint has at most.
    pub(super) fn captured_pages_max(&self) -> usize {
        self.pages.len() + self.cold.as_ref().map_or(0, |c| c.cleared_pages.len())
    }

    /// Calls `f` with the checkpoint's pages, all of which are written, by ascending number. Counts `steps` down and stops at 0;
    /// returns whether there is more.
    pub(super) fn list_captured(&mut self, steps: &mut usize, mut f: impl FnMut(&PageImage)) -> bool {
        let Some(cold) = &mut self.cold else { return false };
        let listing = cold.listing.get_or_insert_default();
        while !listing.is_gathered {
            if *steps == 0 {
                return true;
            }

            *steps -= 1;
            let slot = listing.slot;
            let Some(page) = self.pages.get(slot) else {
                // Pages of a table that was cleared meanwhile; some may be in the list already.
                listing.gathered.extend(cold.cleared_pages.iter().map(|(number, frame)| (*number, frame.location)));
                listing.is_gathered = true;
                break;
            };

            if let Some(frame) = cold.frames.get(slot).and_then(Option::as_ref)
                && page.in_use
                && page.number < cold.capture_below
            {
                listing.gathered.insert(page.number, frame.location);
            }

            listing.slot += 1;
        }

        while *steps > 0 {
            let Some((number, location)) = listing.gathered.pop_first() else { return false };
            f(&PageImage { number, location });
            *steps -= 1;
        }

        !listing.gathered.is_empty()
    }

    /// Ends the checkpoint: its pages are listed, and their segments pinned. Pages that died during it are dropped by
    /// [`drop_dead`](Self::drop_dead), later ones at once.
    pub(super) fn end_capture(&mut self) {
        let Some(cold) = &mut self.cold else { return };
        let below = std::mem::take(&mut cold.capture_below);
        cold.listing = None;
        cold.sweeping = Some((below, 0));
        for (_, frame) in cold.cleared_pages.drain(..) {
            cold.store.lock().release(&frame.location);
        }
    }

    /// Drops pages that died while a checkpoint held them; counts `steps` down, and stops at 0. Returns whether there may be
    /// more.
    pub(super) fn drop_dead(&mut self, steps: &mut usize) -> bool {
        while let Some((below, slot)) = self.cold.as_ref().and_then(|c| c.sweeping) {
            if *steps == 0 {
                return true;
            }

            *steps -= 1;
            let Some(page) = self.pages.get(slot) else {
                if let Some(cold) = &mut self.cold {
                    cold.sweeping = None;
                }
                break;
            };

            let is_written = self.cold.as_ref().is_some_and(|c| c.frames.get(slot).is_some_and(Option::is_some));
            if page.in_use && page.number < below && page.live == 0 && is_written {
                self.drop_if_dead(slot);
                // Freeing a page costs as much as examining many.
                *steps = steps.saturating_sub(DROP_STEPS);
            }

            if let Some(cold) = &mut self.cold {
                cold.sweeping = Some((below, slot + 1));
            }
        }

        false
    }

    /// The hash of a record, read from the device if need be. Only tables with tiny indexes need it.
    pub(super) fn hash_or_read(&self, address: u64) -> u64 {
        if self.is_resident(address) {
            return self.hash(address);
        }

        let (slot, offset) = self.split(address);
        let Some((cold, frame)) = self.cold.as_ref().and_then(|c| Some((c, c.frames.get(slot)?.as_ref()?))) else { return 0 };

        let mut store = cold.store.lock();
        match store.read_now(cold.table, self.pages[slot].number, frame.location) {
            Ok(page) if page.len() >= offset + 16 => Self::word(&page, offset + 8),
            Ok(_) => 0,
            Err(error) => {
                store.fail(error);
                0
            }
        }
    }

    /// Begins to read the page of a record; `None` when the device is busy.
    pub(super) fn start_read(&self, address: u64) -> Option<(ReadTicket, PageId)> {
        let (slot, _) = self.split(address);
        let cold = self.cold.as_ref()?;
        let frame = cold.frames.get(slot)?.as_ref()?;
        let number = self.pages[slot].number;
        let ticket = cold.store.lock().start_read(cold.table, number, frame.location)?;
        Some((ticket, (number, slot)))
    }

    /// How many bytes reading the page of a record takes.
    pub(super) fn frame_bytes(&self, address: u64) -> usize {
        let (slot, _) = self.split(address);
        frame_bytes(self.pages[slot].used)
    }

    /// The record's bytes in what was read; `None` when it isn't there.
    pub(super) fn record_in<'p>(&self, address: u64, read: PageRead<'p>) -> Option<&'p [u8]> {
        let (slot, offset) = self.split(address);
        if !self.is_page((read.number, slot)) {
            return None;
        }
        let offset = offset.checked_sub(read.start)?;
        let size = Lengths::at(read.bytes, offset)?.size();
        read.bytes.get(offset..offset.checked_add(size)?)
    }

    pub(super) fn page_number(&self, address: u64) -> u64 {
        let (slot, _) = self.split(address);
        self.pages.get(slot).map_or(u64::MAX, |p| p.number)
    }

    /// Adds a page that recovery has found on the device, without its records.
    pub(super) fn adopt_page(&mut self, image: PageImage, bytes: &[u8], keep_in_memory: bool) -> usize {
        let slot = self.add_slot();
        let page = &mut self.pages[slot];
        page.number = image.number;
        page.used = bytes.len();
        page.in_use = true;
        page.buffer = OnceCell::new();
        page.latest_stamp_us = latest_stamp(bytes);

        let mut memory = 0;
        if keep_in_memory {
            let mut buffer = Buffer::zeroed(bytes.len());
            buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
            memory = buffer.len();
            page.buffer = OnceCell::from(buffer);
        }

        self.allocated_bytes += memory;
        self.next_number = self.next_number.max(image.number + 1);
        self.sealed_below = self.next_number;

        if let Some(cold) = &mut self.cold {
            let checksums = checksums_of(bytes);
            cold.checksum_bytes += checksums.allocated_bytes();
            *frame_of(&mut cold.frames, slot) = Some(Frame { location: image.location, batch: 0, checksums });
            cold.sealed_used += bytes.len();
            if keep_in_memory {
                cold.evictable.push_back((image.number, slot));
            } else {
                cold.evicted.set(cold.evicted.get() + 1);
            }
            cold.store.lock().adopt(&image.location);
        }

        slot
    }

    /// Counts a record of an adopted page.
    pub(super) fn adopt_live(&mut self, slot: usize, size: usize) {
        self.pages[slot].live += size;
        if let Some(cold) = &mut self.cold {
            cold.sealed_live += size;
        }
    }

    /// Called once all records of an adopted page are counted.
    pub(super) fn adopted(&mut self, slot: usize) {
        self.drop_if_dead(slot);
    }
}
