//! The records of a point table: pages of bytes, filled from one end, with lists of freed space.
//!
//! ```text
//! record, 8-byte aligned, never across a page:
//!   0  u64  value length:32 | key length:26 | flags:6 (two of them for `capture`)
//!   8  u64  hash of the key
//!  16       value, padded to 8 · key, padded to 8; at least 24 bytes in all
//! free space: the same lengths word, then u32 next | u32 previous of its list when LINKED
//! ```
//! An address is `page number << page_bits | offset`, in units of 8 bytes; it identifies a record until the record is freed or
//! moved. Pages grow with the table (a small table costs little), up to `1 << page_bits` bytes; a record larger than a quarter of
//! that has a page of its own.
//!
//! With a page store, pages below `sealed_below` are sealed: their records are never changed and their space isn't reused (a change copies
//! the record to the tail). Sealed pages are written to the device, and may be evicted once durable; see `cold`.

mod compaction;
mod free_lists;

use std::cell::{Cell, OnceCell};

use self::free_lists::LISTS;
use super::TableLayout;
use super::capture::Track;
use super::cold::{Cold, growth};
use super::index::ADDRESS_BITS;
use crate::key_order::equal;
use crate::raw::Buffer;

/// Bytes before the value.
pub(super) const HEADER_BYTES: usize = 16;
pub(super) const RECORD_BYTES_MIN: usize = 24;
pub(super) const PAGE_BYTES_MIN: usize = 1024;

/// The record is in use.
pub(super) const LIVE: u64 = 1;
/// A tombstone: the key was removed. Not indexed. Its value is `sealed_below` at that moment: records of the key on older pages
/// are dead.
pub(super) const TOMBSTONE: u64 = 2;
/// Sealed pages may hold older records of the key.
pub(super) const HAS_OLDER: u64 = 4;
/// Free space in a free list.
pub(super) const LINKED: u64 = 8;
const KEY_SHIFT: u32 = 6;
/// Longest key.
pub(super) const KEY_BYTES_MAX: usize = (1 << 26) - 1;
/// Longest value.
pub(super) const VALUE_BYTES_MAX: usize = u32::MAX as usize;
const VALUE_SHIFT: u32 = 32;

const LINE_BYTES: usize = 64;
/// How much of a record is prefetched, and how far ahead of a walk over a page.
const PREFETCHED_BYTES: usize = 1024;

/// Prefetches the cache lines of `len` bytes, or of their beginning.
#[inline(always)]
fn prefetch_span(buffer: &Buffer, from: usize, len: usize) {
    let mut line = from & !(LINE_BYTES - 1);
    let end = from + len.min(PREFETCHED_BYTES);
    while line < end {
        buffer.prefetch(line);
        line += LINE_BYTES;
    }
}

#[inline(always)]
pub(super) fn pad(bytes: usize) -> usize {
    // Keys and values are shorter than 4 GiB, so this can't overflow.
    (bytes + 7) & !7
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lengths(u64);

impl Lengths {
    /// The lengths in a record's first word.
    #[inline(always)]
    pub(super) fn of(word: u64) -> Self {
        Self(word)
    }

    /// The word: lengths and flags.
    #[inline(always)]
    pub(super) fn word(self) -> u64 {
        self.0
    }

    #[inline(always)]
    pub(super) fn new(key: usize, value: usize, flags: u64) -> Self {
        Self((value as u64) << VALUE_SHIFT | (key as u64) << KEY_SHIFT | flags)
    }

    #[inline(always)]
    pub(super) fn key(self) -> usize {
        (self.0 >> KEY_SHIFT) as usize & KEY_BYTES_MAX
    }

    #[inline(always)]
    pub(super) fn value(self) -> usize {
        (self.0 >> VALUE_SHIFT) as usize
    }

    #[inline(always)]
    pub(super) fn is(self, flag: u64) -> bool {
        self.0 & flag != 0
    }

    /// The lengths at an offset of a page's bytes; `None` past the last record.
    #[inline]
    pub(super) fn at(page: &[u8], offset: usize) -> Option<Self> {
        let word = page.get(offset..offset + 8)?;
        Some(Self(u64::from_ne_bytes(word.try_into().ok()?)))
    }

    #[inline(always)]
    pub(super) fn size(self) -> usize {
        (HEADER_BYTES + pad(self.value()) + pad(self.key())).max(RECORD_BYTES_MIN)
    }

    /// Free space of `size` bytes, a multiple of 8 and at least 24.
    fn free(size: usize) -> Self {
        // The length of a value has 32 bits. Longer free space doesn't occur, as pages of large records have no free lists.
        Self::new(0, size - HEADER_BYTES, 0)
    }
}

/// The layout of the usual record: a key of 8 bytes and a value of the table's width.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommonLayout {
    /// Its first word without flags.
    lengths: u64,
    /// 32 bits each, so sums with an offset can't overflow.
    value_bytes: u32,
    padded_bytes: u32,
}

impl CommonLayout {
    /// For values of this length.
    pub(super) fn of(value_len: usize) -> Self {
        match (u32::try_from(value_len), u32::try_from(pad(value_len))) {
            (Ok(value_bytes), Ok(padded_bytes)) => {
                Self { lengths: Lengths::new(8, value_len, 0).0 >> KEY_SHIFT, value_bytes, padded_bytes }
            }
            // Matches no record: lengths without flags have fewer bits.
            _ => Self { lengths: u64::MAX, value_bytes: 0, padded_bytes: 0 },
        }
    }

    /// Bytes of the header and the value, and of the whole record.
    #[inline(always)]
    fn ends(&self) -> (usize, usize) {
        let value_end = HEADER_BYTES + self.padded_bytes as usize;
        (value_end, value_end + 8)
    }
}

/// Aligned so that finding a page is a shift, and its fields share a cache line.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Page {
    /// Empty when the slot is unused or the page is evicted.
    pub(super) buffer: OnceCell<Buffer>,
    /// Bytes filled, live or not; 0 when the slot is unused.
    pub(super) used: usize,
    /// Bytes of live records, and of tombstones.
    pub(super) live: usize,
    /// Pages are numbered in creation order.
    pub(super) number: u64,
    /// Bytes at the end that were too short for the next record. Free, but compaction can't reclaim them.
    pub(super) rest: u32,
    /// Whether it holds one large record.
    pub(super) oversize: bool,
    /// Whether the slot has a page.
    pub(super) in_use: bool,
    /// Whether a record on it was marked as changed; only with a page store.
    pub(super) has_changes: bool,
    /// The latest expiry time of its records, if they expire.
    pub(super) latest_stamp_us: i64,
}

const _: () = assert!(size_of::<Page>() == 64);

impl Page {
    fn unused() -> Self {
        Self {
            buffer: OnceCell::new(),
            used: 0,
            live: 0,
            number: u64::MAX,
            rest: 0,
            oversize: false,
            in_use: false,
            has_changes: false,
            latest_stamp_us: i64::MIN,
        }
    }

    /// Bytes that compaction can reclaim.
    fn waste(&self) -> usize {
        (self.used - self.rest as usize).saturating_sub(self.live)
    }

    /// Bytes of memory it holds.
    pub(super) fn memory(&self) -> usize {
        self.buffer.get().map_or(0, Buffer::len)
    }
}

/// Compaction in progress: live records are moved off this page.
#[derive(Clone, Copy, Debug)]
pub(super) struct Victim {
    pub(super) page: usize,
    offset: usize,
    /// Whether its free space was taken off the free lists.
    unlinked: bool,
}

#[derive(Debug)]
pub(super) struct Log {
    pub(super) pages: Vec<Page>,
    empty_slots: Vec<usize>,
    pub(super) tail: Option<usize>,
    /// Pages with a lower number are sealed. 0 without a page store.
    pub(super) sealed_below: u64,
    pub(super) next_number: u64,
    /// Records ever written, including copies.
    pub(super) records_written: u64,
    /// While above 0, new records go only to pages from this number on, so that open scans don't see them.
    pub(super) floor: Cell<u64>,
    /// Present if the table has a page store.
    pub(super) cold: Option<Box<Cold>>,
    /// The interval bit of new and changed records; 0 while changes aren't tracked.
    pub(super) touch: u64,
    /// The tracked changes.
    pub(super) track: Option<Box<Track>>,
    /// Memory of pages that were loaded again and isn't in `allocated_bytes` yet.
    pub(super) loaded_bytes: Cell<usize>,
    unit_bits: u32,
    unit_mask: usize,
    /// `8 * unit_mask`.
    offset_mask: u32,
    pub(super) page_bytes_max: usize,
    /// Sum of the mutable pages' `rest`.
    pub(super) rest_bytes: usize,
    pub(super) lists: Option<Box<[u64; LISTS]>>,
    /// Which exact free lists aren't empty.
    pub(super) exact: u64,
    pub(super) victim: Option<Victim>,
    /// Live bytes of mutable pages.
    pub(super) live_bytes: usize,
    /// Total size of mutable pages.
    pub(super) page_bytes: usize,
    pub(super) allocated_bytes: usize,
}

impl Log {
    pub(super) fn new(layout: &TableLayout) -> Self {
        Self::with_bits(u32::from(layout.page_bits))
    }

    fn with_bits(page_bits: u32) -> Self {
        Self {
            pages: Vec::new(),
            empty_slots: Vec::new(),
            tail: None,
            sealed_below: 0,
            next_number: 0,
            records_written: 0,
            floor: Cell::new(0),
            cold: None,
            touch: 0,
            track: None,
            loaded_bytes: Cell::new(0),
            unit_bits: page_bits - 3,
            unit_mask: (1 << (page_bits - 3)) - 1,
            offset_mask: (1 << page_bits) - 8,
            page_bytes_max: 1 << page_bits,
            rest_bytes: 0,
            lists: None,
            exact: 0,
            victim: None,
            live_bytes: 0,
            page_bytes: 0,
            allocated_bytes: 0,
        }
    }

    /// Memory held.
    #[inline(always)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.allocated_bytes + self.loaded_bytes.get()
    }

    #[inline(always)]
    pub(super) fn split(&self, address: u64) -> (usize, usize) {
        ((address >> self.unit_bits) as usize, (address as usize & self.unit_mask) * 8)
    }

    /// An address' offset on its page.
    #[inline(always)]
    fn offset(&self, address: u64) -> u32 {
        // A page has less than 4 GiB.
        (address as u32) << 3 & self.offset_mask
    }

    pub(super) fn address(&self, page: usize, offset: usize) -> u64 {
        (page as u64) << self.unit_bits | (offset / 8) as u64
    }

    #[inline(always)]
    fn page(&self, page: usize) -> &Page {
        &self.pages[page]
    }

    fn page_mut(&mut self, page: usize) -> &mut Page {
        &mut self.pages[page]
    }

    /// Whether the record mustn't be changed in place.
    #[inline(always)]
    pub(super) fn is_sealed(&self, address: u64) -> bool {
        let (page, _) = self.split(address);
        self.pages[page].number < self.sealed_below
    }

    /// Whether the record is in memory.
    #[inline(always)]
    pub(super) fn is_resident(&self, address: u64) -> bool {
        let (page, _) = self.split(address);
        self.pages[page].buffer.get().is_some()
    }

    /// From the record's first byte to the end of its page. Blocks to read an evicted page.
    #[inline(always)]
    fn from(&self, address: u64) -> &[u8] {
        let (page, offset) = self.split(address);
        match self.page(page).buffer.get() {
            Some(buffer) => &buffer.bytes()[offset..],
            None => self.read_on_demand(page, offset),
        }
    }

    #[inline(always)]
    #[expect(clippy::wrong_self_convention, reason = "the bytes from an address on, not a conversion")]
    fn from_mut(&mut self, address: u64) -> &mut [u8] {
        let (page, offset) = self.split(address);
        let buffer = self.page_mut(page).buffer.get_mut().expect("a mutable page is in memory");
        &mut buffer.bytes_mut()[offset..]
    }

    #[inline(always)]
    pub(super) fn word(bytes: &[u8], at: usize) -> u64 {
        u64::from_ne_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
    }

    pub(super) fn set_word(bytes: &mut [u8], at: usize, word: u64) {
        bytes[at..at + 8].copy_from_slice(&word.to_ne_bytes());
    }

    #[inline(always)]
    pub(super) fn lengths(&self, address: u64) -> Lengths {
        Lengths(Self::word(self.from(address), 0))
    }

    #[inline(always)]
    pub(super) fn hash(&self, address: u64) -> u64 {
        Self::word(self.from(address), 8)
    }

    /// Whether the record has this key.
    #[inline(always)]
    pub(super) fn is_key(&self, address: u64, hash: u64, key: &[u8]) -> bool {
        self.value_of(address, hash, key).is_some()
    }

    /// The value of the record, if it has this key.
    #[inline(always)]
    pub(super) fn value_of(&self, address: u64, hash: u64, key: &[u8]) -> Option<&[u8]> {
        let (header, rest) = self.from(address).split_first_chunk::<HEADER_BYTES>()?;
        let lengths = Lengths(Self::word(header, 0));
        if Self::word(header, 8) != hash || lengths.key() != key.len() {
            return None;
        }
        let (value, behind) = rest.split_at_checked(pad(lengths.value()))?;
        if equal(behind.get(..key.len())?, key) { value.get(..lengths.value()) } else { None }
    }

    /// The record's value, if it has this key and the usual layout; `None` doesn't rule out a match. Few instructions depend on
    /// the record and few separate two operations, so the processor can overlap many lookups. The hash isn't compared: equal keys
    /// have equal hashes.
    #[inline(always)]
    pub(super) fn usual_value(&self, address: u64, key: u64, usual: &CommonLayout) -> Option<&[u8]> {
        let offset = self.offset(address) as usize;
        let page = self.pages.get((address >> self.unit_bits) as usize)?;
        let (value_end, end) = usual.ends();
        let record = page.buffer.get()?.bytes().get(offset..offset + end)?;
        if Self::word(record, 0) >> KEY_SHIFT != usual.lengths || Self::word(record, value_end) != key {
            return None;
        }
        record[HEADER_BYTES..value_end].get(..usual.value_bytes as usize)
    }

    /// Like `usual_value`, but mutable, if no copy or change tracking is needed: the record isn't sealed, and no capture needs
    /// it.
    #[inline(always)]
    pub(super) fn usual_value_in_place(&mut self, address: u64, key: u64, usual: &CommonLayout) -> Option<&mut [u8]> {
        let offset = self.offset(address) as usize;
        let touch = self.touch;
        let sealed_below = self.sealed_below;
        let page = self.pages.get_mut((address >> self.unit_bits) as usize)?;
        if page.number < sealed_below {
            return None;
        }

        let (value_end, end) = usual.ends();
        let record = page.buffer.get_mut()?.bytes_mut().get_mut(offset..offset + end)?;
        let lengths = Self::word(record, 0);
        if lengths >> KEY_SHIFT != usual.lengths || Self::word(record, value_end) != key {
            return None;
        }
        if touch != 0 && !Lengths(lengths).is(touch) {
            return None;
        }

        record[HEADER_BYTES..value_end].get_mut(..usual.value_bytes as usize)
    }

    #[inline(always)]
    pub(super) fn key(&self, address: u64) -> &[u8] {
        let bytes = self.from(address);
        let lengths = Lengths(Self::word(bytes, 0));
        let start = HEADER_BYTES + pad(lengths.value());
        &bytes[start..start + lengths.key()]
    }

    /// The whole record.
    pub(super) fn record(&self, address: u64) -> &[u8] {
        let bytes = self.from(address);
        &bytes[..Lengths(Self::word(bytes, 0)).size()]
    }

    /// The filled part of a page in memory.
    pub(super) fn page_bytes_of(&self, slot: usize) -> &[u8] {
        let page = self.page(slot);
        page.buffer.get().map_or(&[], |b| &b.bytes()[..page.used])
    }

    #[inline(always)]
    pub(super) fn value(&self, address: u64) -> &[u8] {
        let bytes = self.from(address);
        &bytes[HEADER_BYTES..HEADER_BYTES + Lengths(Self::word(bytes, 0)).value()]
    }

    /// Sets a record's first word; its lengths must not change.
    pub(super) fn set_flags(&mut self, address: u64, word: u64) {
        Self::set_word(self.from_mut(address), 0, word);
    }

    #[inline(always)]
    pub(super) fn value_mut(&mut self, address: u64) -> &mut [u8] {
        if self.touch != 0 && !self.lengths(address).is(self.touch) {
            self.note_change(address);
        }
        let bytes = self.from_mut(address);
        let end = HEADER_BYTES + Lengths(Self::word(bytes, 0)).value();
        &mut bytes[HEADER_BYTES..end]
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, address: u64) {
        let (page, offset) = self.split(address);
        if let Some(buffer) = self.pages.get(page).and_then(|p| p.buffer.get()) {
            buffer.prefetch(offset);
        }
    }

    /// Prefetches the value and the key of a record whose header is in the cache.
    #[inline(always)]
    pub(super) fn prefetch_whole(&self, address: u64) {
        let (page, offset) = self.split(address);
        if let Some(buffer) = self.pages.get(page).and_then(|p| p.buffer.get())
            && let Some(lengths) = Lengths::at(buffer.bytes(), offset)
        {
            prefetch_span(buffer, offset, lengths.size());
            buffer.prefetch(offset + lengths.size() - 1);
        }
    }

    /// Prefetches ahead of a walk that passes `size` bytes at `offset`. Each step waits for a header, which the processor can't
    /// predict.
    #[inline(always)]
    pub(super) fn prefetch_walk(&self, page: usize, offset: usize, size: usize) {
        if let Some(buffer) = self.page(page).buffer.get() {
            prefetch_span(buffer, offset + size.max(PREFETCHED_BYTES), size);
        }
    }

    /// Whether a record at this offset of a page has an address; not all do on pages larger than the layout's.
    pub(super) fn has_address_for(&self, offset: usize) -> bool {
        offset / 8 <= self.unit_mask
    }

    /// A new record with a value of zeros.
    pub(super) fn append(&mut self, hash: u64, key: &[u8], value_len: usize, flags: u64) -> u64 {
        self.append_with(hash, key, value_len, flags, |value| value.fill(0))
    }

    /// A new record, whose value `write` must set in full.
    #[inline(always)]
    pub(super) fn append_with(
        &mut self,
        hash: u64,
        key: &[u8],
        value_len: usize,
        flags: u64,
        write: impl FnOnce(&mut [u8]),
    ) -> u64 {
        let lengths = Lengths::new(key.len(), value_len, flags | self.touch);
        let size = lengths.size();
        let address = self.allocate(size);
        let bytes = &mut self.from_mut(address)[..size];
        let start = HEADER_BYTES + pad(value_len);

        // Zero the padding of value and key first: for an empty value, this word is the hash.
        Self::set_word(bytes, start - 8, 0);
        Self::set_word(bytes, size - 8, 0);
        Self::set_word(bytes, 0, lengths.0);
        Self::set_word(bytes, 8, hash);
        write(&mut bytes[HEADER_BYTES..HEADER_BYTES + value_len]);

        match <[u8; 8]>::try_from(key) {
            Ok(eight) => bytes[start..start + 8].copy_from_slice(&eight),
            Err(_) => bytes[start..start + key.len()].copy_from_slice(key),
        }
        self.live_bytes += size;

        let (page, _) = self.split(address);
        self.page_mut(page).live += size;
        if self.touch != 0 {
            self.note_new(address);
        }

        address
    }

    /// Records the expiry time of a record of this page.
    #[inline(always)]
    pub(super) fn note_stamp(&mut self, address: u64, stamp_us: i64) {
        let (page, _) = self.split(address);
        let page = self.page_mut(page);
        page.latest_stamp_us = page.latest_stamp_us.max(stamp_us);
    }

    /// Frees a record that the caller has taken out of the index.
    pub(super) fn free(&mut self, address: u64) {
        if self.touch != 0 {
            self.note_removal(address);
        }
        self.free_untracked(address);
    }

    /// Like [`free`](Self::free), for a record that no capture or rollback needs.
    #[inline]
    pub(super) fn free_untracked(&mut self, address: u64) {
        let size = self.lengths(address).size();
        let (page_no, _) = self.split(address);
        if self.is_sealed(address) {
            self.free_sealed(address, size);
            return;
        }

        self.live_bytes -= size;
        let page = self.page_mut(page_no);
        page.live -= size;
        if page.oversize {
            self.drop_page(page_no);
            return;
        }

        self.release(address, size);
    }

    /// Frees all records.
    pub(super) fn clear(&mut self) {
        // Pages of an unfinished checkpoint are given to the page store first.
        while self.cold.as_ref().is_some_and(|c| c.capture_below > 0) && self.next_unwritten().is_some() {
            self.write_next();
        }

        let fresh = self.emptied();
        let mut cleared = std::mem::replace(self, fresh);
        if cleared.track.is_some() {
            self.note_clear(cleared);
        } else if let (Some(cold), Some(old)) = (&mut self.cold, &mut cleared.cold) {
            cold.take_checkpoint_of(old, &cleared.pages);
        }
    }

    /// An empty log to replace this one.
    pub(super) fn emptied(&self) -> Self {
        let mut fresh = Self { page_bytes_max: self.page_bytes_max, ..Self::with_bits(self.unit_bits + 3) };
        if let Some(cold) = &self.cold {
            fresh.attach(cold.store.clone(), cold.table, cold.keeps_tombstones, self.next_number);
        }
        if self.tracks_pages() {
            fresh.begin_interval_after_clear();
        }
        fresh
    }

    /// Frees one page of a log that is being dropped; `false` when there is none left. No other method may be called afterwards.
    pub(super) fn free_page(&mut self) -> bool {
        while let Some(page) = self.pages.pop() {
            let memory = page.memory();
            if memory > 0 {
                self.allocated_bytes -= memory.min(self.allocated_bytes);
                return true;
            }
        }
        false
    }

    // === space

    /// Bytes of live records, in memory or not: the size of new pages scales with this.
    pub(super) fn total_live_bytes(&self) -> usize {
        self.live_bytes + self.cold.as_ref().map_or(0, |cold| cold.sealed_live)
    }

    /// The size of the next page for small records.
    pub(super) fn target_page_bytes(&self) -> usize {
        (self.total_live_bytes() / 2).max(PAGE_BYTES_MIN).next_power_of_two().min(self.page_bytes_max)
    }

    /// Limits the size of new pages, a power of two; one record may take more.
    pub(super) fn limit_pages(&mut self, bytes: usize) {
        self.page_bytes_max = bytes.min(8 * (self.unit_mask + 1));
    }

    /// Memory of the mutable pages; 0 if that is only a tail that is less than half full.
    pub(super) fn filled_page_bytes(&self) -> usize {
        let tail = self.tail.map_or((0, 0), |tail| (self.page(tail).memory(), self.page(tail).used));
        if self.page_bytes == tail.0 && 2 * tail.1 < tail.0 { 0 } else { self.page_bytes }
    }

    /// How many pages there are.
    pub(super) fn page_count(&self) -> usize {
        self.pages.len() - self.empty_slots.len()
    }

    /// Memory of the log without its pages.
    pub(super) fn directory_bytes(&self) -> usize {
        let slots = self.pages.capacity() * size_of::<Page>() + self.empty_slots.capacity() * size_of::<usize>();
        slots + if self.lists.is_some() { LISTS * 8 } else { 0 }
    }

    /// Shrinks the page directory when many slots at its end are unused; slots in between are reused first.
    pub(super) fn shrink_directory(&mut self) {
        let slots = self.pages.len();
        let empty = self.empty_slots.len();
        if empty < 64 || empty < slots / 2 || self.pages.last().is_some_and(|page| page.in_use) {
            return;
        }

        let end = self.pages.iter().rposition(|page| page.in_use).map_or(1, |last| last + 1);
        if end > slots - slots / 8 {
            return;
        }

        let before = self.directory_bytes();
        self.pages.truncate(end);
        self.pages.shrink_to(end + 16);
        self.empty_slots.retain(|slot| *slot < end);

        // Reuses the lowest slot, so that the highest become free.
        self.empty_slots.sort_unstable_by(|a, b| b.cmp(a));
        self.empty_slots.shrink_to(self.empty_slots.len() + 16);
        self.allocated_bytes = self.allocated_bytes + self.directory_bytes() - before;
        self.shrink_cold(end);
    }

    /// Allocates space for a record.
    pub(super) fn allocate(&mut self, size: usize) -> u64 {
        self.records_written += 1;
        self.space(size)
    }

    #[inline(always)]
    fn space(&mut self, size: usize) -> u64 {
        if size > self.page_bytes_max / 4 {
            let page_no = self.add_page(size);
            let page = self.page_mut(page_no);
            page.used = size;
            page.oversize = true;
            return self.address(page_no, 0);
        }

        let floor = self.floor.get();
        if floor > 0 {
            return self.allocate_above(floor, size);
        }

        if self.lists.is_some()
            && let Some(address) = self.reuse_exact(size)
        {
            return address;
        }

        if let Some(tail) = self.tail {
            let page = self.page_mut(tail);
            if page.memory() - page.used >= size {
                let offset = page.used;
                page.used += size;
                self.prefetch_walk(tail, offset, size);
                return self.address(tail, offset);
            }
        }

        if self.lists.is_some()
            && let Some(address) = self.reuse_larger(size)
        {
            return address;
        }

        self.start_page(size);
        self.allocate_at_tail(size)
    }

    /// Allocates on a page that was just started for this record.
    fn allocate_at_tail(&mut self, size: usize) -> u64 {
        let tail = self.tail.expect("a page was just begun");
        let page = self.page_mut(tail);
        let offset = page.used;
        page.used += size;
        self.address(tail, offset)
    }

    /// Allocates at the tail, if its number is high enough, else on a new page.
    fn allocate_above(&mut self, floor: u64, size: usize) -> u64 {
        if let Some(tail) = self.tail
            && self.page(tail).number >= floor
            && self.page(tail).memory() - self.page(tail).used >= size
        {
            let page = self.page_mut(tail);
            let offset = page.used;
            page.used += size;
            return self.address(tail, offset);
        }

        self.start_page(size);
        self.allocate_above(floor, size)
    }

    /// An upper bound on the memory for records totalling `bytes`.
    pub(super) fn room_for(&self, records: usize, bytes: usize) -> usize {
        let tail_room = self.tail.map_or(0, |t| self.page(t).memory() - self.page(t).used);
        if self.floor.get() == 0 && records == 1 && bytes <= tail_room {
            return 0;
        }
        self.memory_needed_given_tail(tail_room, records, bytes)
    }

    /// Like `room_for`, given `tail_room` free bytes on the current page.
    pub(super) fn memory_needed_given_tail(&self, tail_room: usize, records: usize, bytes: usize) -> usize {
        let page = (self.total_live_bytes() + bytes).max(PAGE_BYTES_MIN).next_power_of_two().min(self.page_bytes_max);
        // A page is closed when the next record, at most a quarter of it, doesn't fit; larger records have pages of their own.
        let oversize = (bytes / (self.page_bytes_max / 4)).min(records);
        let memory = if bytes <= tail_room && self.floor.get() == 0 && oversize == 0 {
            0
        } else {
            bytes / 3 * 4 + 2 * page + 64 * oversize
        };

        let slots =
            growth(self.pages.len(), self.pages.capacity(), self.pages_for(records, bytes)).saturating_mul(size_of::<Page>());
        let lists = if self.lists.is_none() { LISTS * 8 } else { 0 };
        memory + slots + lists
    }

    /// An upper bound on the new pages needed for records totalling `bytes`.
    pub(super) fn pages_for(&self, records: usize, bytes: usize) -> usize {
        let least = (self.total_live_bytes() / 2).max(PAGE_BYTES_MIN).next_power_of_two().min(self.page_bytes_max);
        let oversize = (bytes / (self.page_bytes_max / 4)).min(records);
        (bytes / 3 * 4 / least + 2).min(records + 1) + oversize
    }

    /// Closes the tail page and begins one with room for `size`.
    pub(super) fn start_page(&mut self, size: usize) {
        if let Some(tail) = self.tail.take() {
            let page = self.page_mut(tail);
            let offset = page.used;
            let rest = page.memory() - page.used;
            if rest >= RECORD_BYTES_MIN {
                page.used = page.memory();
                page.rest = u32::try_from(rest).expect("a page that isn't one record's own is at most 16 MiB long");
                self.rest_bytes += rest;
                let address = self.address(tail, offset);
                self.release(address, rest);
            }
        }

        let wanted = (self.total_live_bytes() / 2).max(PAGE_BYTES_MIN).max(size).next_power_of_two();
        self.tail = Some(self.add_page(wanted.min(self.page_bytes_max)));
    }

    fn add_page(&mut self, bytes: usize) -> usize {
        // Free space goes to the device with its page, and must not carry other tables' data.
        let buffer = if self.cold.is_some() { Buffer::zeroed(bytes) } else { Buffer::for_overwriting(bytes) };
        self.page_bytes += buffer.len();
        self.allocated_bytes += buffer.len();

        let slot = self.add_slot();
        let number = self.next_number;
        self.next_number += 1;
        self.pages[slot] = Page { buffer: OnceCell::from(buffer), number, in_use: true, ..Page::unused() };

        if self.cold.is_some() {
            self.page_added(number, slot);
        }

        slot
    }

    /// A free slot.
    pub(super) fn add_slot(&mut self) -> usize {
        let directory = self.pages.capacity();
        // Page 0 is never used, so no record has the address 0.
        if self.pages.is_empty() {
            self.pages.reserve_exact(4);
            self.pages.push(Page::unused());
        }

        let slot = self.empty_slots.pop().unwrap_or_else(|| {
            if self.pages.len() == self.pages.capacity() {
                self.pages.reserve_exact(growth(self.pages.len(), self.pages.capacity(), 1) - 1);
            }
            self.pages.push(Page::unused());
            self.pages.len() - 1
        });
        assert!(slot < 1 << (ADDRESS_BITS - self.unit_bits), "a table holds less than 8 TiB");

        self.allocated_bytes += (self.pages.capacity() - directory) * size_of::<Page>();
        slot
    }

    pub(super) fn drop_page(&mut self, page: usize) {
        let gone = std::mem::replace(&mut self.pages[page], Page::unused());
        if gone.in_use {
            let memory = gone.memory();
            if gone.number >= self.sealed_below {
                self.page_bytes -= memory;
                self.rest_bytes -= gone.rest as usize;
            }
            self.allocated_bytes -= memory;
            let directory = self.empty_slots.capacity();
            self.empty_slots.push(page);
            self.allocated_bytes += (self.empty_slots.capacity() - directory) * size_of::<usize>();
        }
    }

    // === enumeration

    /// Appends up to `max` addresses of live records after `cursor` (0 at first); returns the next cursor, or `None` at the end.
    /// Skips pages from `end_number` on. `now_at` returns where a record is now, by its hash, its address and whether it is
    /// sealed, unless it is to be skipped. `found` gets the address on the page, and the present one. The scan pauses at an evicted
    /// page for which `load` is false.
    pub(super) fn scan(
        &self,
        cursor: u64,
        end_number: u64,
        max: usize,
        now_at: impl Fn(u64, u64, bool) -> Option<u64>,
        mut load: impl FnMut(usize) -> bool,
        mut found: impl FnMut(u64, u64),
    ) -> Option<u64> {
        let (mut page_no, mut offset) = if cursor == 0 { (0, 0) } else { self.split(cursor) };
        let mut left = max;
        while page_no < self.pages.len() {
            let page = &self.pages[page_no];
            if page.in_use && page.used > 0 && page.number < end_number {
                if page.buffer.get().is_none() && (left == 0 || !load(page_no)) {
                    return Some(self.address(page_no, offset));
                }

                let sealed = page.number < self.sealed_below;
                let bytes = self.from(self.address(page_no, 0));
                while offset + RECORD_BYTES_MIN <= page.used.min(bytes.len()) {
                    if left == 0 {
                        return Some(self.address(page_no, offset));
                    }

                    let lengths = Lengths(Self::word(bytes, offset));
                    let address = self.address(page_no, offset);
                    if lengths.is(LIVE)
                        && let Some(now) = now_at(Self::word(bytes, offset + 8), address, sealed)
                    {
                        found(address, now);
                        left -= 1;
                    }

                    self.prefetch_walk(page_no, offset, lengths.size());
                    offset += lengths.size();
                }
            }

            page_no += 1;
            offset = 0;
        }

        None
    }

    /// Checks all invariants.
    #[cfg(test)]
    pub(super) fn check(&self) {
        use self::free_lists::{LINK_LIMIT, size_class};

        let mut live_total = 0;
        let mut linked = 0;
        for (page_no, page) in self.pages.iter().enumerate() {
            if !page.in_use || page.number < self.sealed_below {
                continue;
            }

            let bytes = page.buffer.get().expect("a mutable page is in memory").bytes();
            let mut at = 0;
            let mut live = 0;
            while at + RECORD_BYTES_MIN <= page.used {
                let lengths = Lengths(Self::word(bytes, at));
                assert!(!(lengths.is(LIVE) && lengths.is(LINKED)));
                live += if lengths.is(LIVE | TOMBSTONE) { lengths.size() } else { 0 };
                linked += usize::from(lengths.is(LINKED));
                at += lengths.size();
            }

            assert!(
                at <= page.used && at + RECORD_BYTES_MIN > page.used,
                "records of page {page_no} end at {at}, used {}",
                page.used
            );

            assert_eq!(live, page.live, "live bytes of page {page_no}");
            live_total += live;
        }

        assert_eq!(live_total, self.live_bytes);
        let mut listed = 0;
        for (list, head) in self.lists.iter().flat_map(|l| l.iter().enumerate()) {
            let mut at = *head;
            let mut previous = 0;
            while at != 0 {
                let lengths = self.lengths(at);
                assert!(lengths.is(LINKED) && size_class(lengths.size()) == list);
                let links = self.hash(at);
                assert_eq!(links >> 32, previous);
                previous = at;
                at = links & LINK_LIMIT;
                listed += 1;
            }
        }

        assert_eq!(linked, listed);
        let mutable = |p: &&Page| p.in_use && p.number >= self.sealed_below;
        let memory: usize = self.pages.iter().map(Page::memory).sum();
        assert_eq!(self.allocated_bytes(), memory + self.directory_bytes());
        assert_eq!(self.page_bytes, self.pages.iter().filter(mutable).map(Page::memory).sum::<usize>());
    }
}
