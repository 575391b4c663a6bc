//! A hash table of key-value pairs, used for groups, windows and join sides.

mod bulk;
mod capture;
mod cold;
mod expiry;
mod hidden;
mod index;
mod log;
mod merging;
mod page;
mod page_capture;
mod page_rollback;
mod pending;
mod pieces;
mod prefixes;
mod rollback;
mod scan;

use std::cell::{Cell, RefCell};

use smallvec::SmallVec;

use crate::bugs::{self, Bug};
use crate::memory::Account;
use crate::page_store::{ReadAhead, StoreHandle};
use crate::shard::TableId;
pub(crate) use capture::{Captured, read_removals};
pub(crate) use cold::PageImage;
pub use expiry::{ExpiringTable, TimeToLive};
pub(crate) use expiry::{STAMP_BYTES, SWEEP_RECORDS_PER_TURN};
use index::{COUNTED_LEN_MIN, Index, SELF_SUFFICIENT_BITS};
use log::{CommonLayout, HAS_OLDER, KEY_BYTES_MAX, LIVE, Log, TOMBSTONE, VALUE_BYTES_MAX};
pub(crate) use merging::MemoryUse;
pub(crate) use page::{PageRecord, read_page};
pub(crate) use page_rollback::PageUndo;
pub(crate) use pending::{Located, PageRead};
pub use prefixes::HASH_PREFIXES;
use prefixes::Prefixes;

/// How many keys ahead a batch call prefetches buckets, and records.
const BUCKETS_AHEAD: usize = 24;
const RECORDS_AHEAD: usize = 12;
/// Prefetch distances for [`PointTable::prefetch`], whose callers do more work per key: its bucket, its record's header, the
/// whole record.
const STAGES_AHEAD: [usize; 3] = [16, 6, 3];
/// Ring of prefetched addresses; a power of two above `RECORDS_AHEAD`.
const PREFETCH_RING_LEN: usize = 16;
/// Records that a removal may visit to compact. On a page that is one third waste, one record is reclaimed in three visits, so
/// eight suffice.
const COMPACTION_VISITS: usize = 8;

/// A reference to a record of a [`PointTable`]. Valid until the table's next `remove`, `clear` or `put`, and, in a shard with a
/// device or a table with expiring records, until [`Shard::maintain`]. Inserting by `entries` keeps it valid.
///
/// [`Shard::maintain`]: crate::Shard::maintain
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordRef(u64);

/// A result of [`PointTable::entries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The record.
    pub record: RecordRef,
    /// Whether it was created by this call; its value is all zeros then.
    pub is_new: bool,
}

/// A batch of keys: key `i` is `bytes[offsets[i]..offsets[i + 1]]` and has the hash `hashes[i]`. `offsets.len() == hashes.len() + 1`.
#[derive(Clone, Copy, Debug)]
pub struct KeyBatch<'a> {
    /// All keys, concatenated.
    pub bytes: &'a [u8],
    /// Where each begins, and where the last ends.
    pub offsets: &'a [u32],
    /// A 64-bit hash of each. Equal keys must have equal hashes, in every process and release (the hash also places rows on cores).
    pub hashes: &'a [u64],
}

impl<'a> KeyBatch<'a> {
    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Key `i`.
    #[must_use]
    #[inline(always)]
    pub fn key(&self, i: usize) -> &'a [u8] {
        &self.bytes[self.offsets[i] as usize..self.offsets[i + 1] as usize]
    }
}

/// Sizes of a table's parts. The default suits production; tests make everything tiny, so that every boundary is crossed often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableLayout {
    /// Largest page of records: `1 << page_bits` bytes, 9 to 24. To open a written shard, at least as large as when it was written.
    pub page_bits: u8,
    /// Minimum number of buckets: `1 << index_bits`.
    pub index_bits: u8,
    /// Largest segment of the index: `1 << segment_bits` buckets.
    pub segment_bits: u8,
    /// Bits of the hash kept beside an address, 0 to 24.
    pub tag_bits: u8,
    /// Largest block of an ordered table (unless it is a single entry): `1 << block_bits` bytes, 6 to 16.
    pub block_bits: u8,
    /// Maximum number of blocks per chunk of an ordered table, at least 4.
    pub chunk_blocks: u16,
}

impl TableLayout {
    /// For shards larger than their memory: pages of 64 KiB, so that reading a record reads less, and indexes that grow without reading
    /// records.
    #[must_use]
    pub fn for_device() -> Self {
        Self { page_bits: 16, index_bits: SELF_SUFFICIENT_BITS, segment_bits: 12, ..Self::default() }
    }
}

impl Default for TableLayout {
    fn default() -> Self {
        Self { page_bits: 21, index_bits: 2, segment_bits: 15, tag_bits: 24, block_bits: 12, chunk_blocks: 256 }
    }
}

/// A hash table of key-value pairs. Batch calls are the fast ones: they prefetch for later keys.
///
/// A value created by [`entries`](Self::entries) has the table's width, one created by [`put`](Self::put) any length below 4 GiB;
/// values begin at addresses that are multiples of 8. Keys are shorter than 64 MiB. Space of removed records is reused, and pages
/// that removals leave mostly empty are emptied and freed, a few records per removal.
#[derive(Debug)]
pub struct PointTable {
    value_width: usize,
    /// The layout of records with values of the table's width.
    usual: CommonLayout,
    index: Index,
    log: Log,
    account: Account,
    /// Unfinished scans: records may not move meanwhile.
    open_scans: Cell<usize>,
    /// With a page store: number of each open scan, and the page number at which it ends.
    scan_ends: RefCell<Vec<(u64, u64)>>,
    scan_number: Cell<u64>,
    /// Present if the table's records expire.
    expiry: Option<expiry::Expiry>,
    /// Buffer for copying a sealed record to the tail; kept while it is short.
    record_copy: Vec<u8>,
    /// The content before a `clear`, which a capture needs, until the shard takes it.
    former: Option<Box<Self>>,
    /// The table had [hidden] records at the last cut.
    capture_meets_hidden: bool,
}

/// Longest buffer that is kept.
const RECORD_COPY_KEPT_BYTES: usize = 4096;

impl PointTable {
    pub(crate) fn new(value_width: usize, layout: &TableLayout, account: Account) -> Self {
        assert!(value_width <= VALUE_BYTES_MAX, "a value is shorter than 4 GiB");
        let mut table = Self {
            value_width,
            usual: CommonLayout::of(value_width),
            index: Index::new(layout),
            log: Log::new(layout),
            account,
            open_scans: Cell::new(0),
            scan_ends: RefCell::default(),
            scan_number: Cell::new(0),
            expiry: None,
            record_copy: Vec::new(),
            former: None,
            capture_meets_hidden: false,
        };
        table.settle();
        table
    }

    /// Lets pages be evicted to a page store. The table must be new. Its pages are numbered from `first_number` on.
    pub(crate) fn attach(&mut self, store: StoreHandle, id: TableId, keeps_tombstones: bool, first_number: u64) {
        self.log.attach(store, id, keeps_tombstones, first_number);
        self.settle();
    }

    /// The number of its next page.
    pub(crate) fn next_page_number(&self) -> u64 {
        self.log.next_number
    }

    #[inline(always)]
    fn settle(&mut self) {
        let cold = match &self.log.cold {
            Some(cold) => cold.allocated_bytes(),
            None if self.log.touch != 0 => self.log.track_bytes(),
            None => 0,
        };
        self.account.settle(size_of::<Self>() + self.log.allocated_bytes() + self.index.allocated_bytes() + cold);
    }

    #[inline(always)]
    fn locate(&self, hash: u64, key: &[u8]) -> Option<u64> {
        let mut probe = self.index.probe(hash);
        while let Some(address) = probe.next() {
            if self.log.is_key(address, hash, key) {
                return Some(address);
            }
        }
        None
    }

    /// Adds a record for a new key, and puts it into the index.
    fn add(&mut self, hash: u64, key: &[u8], value_len: usize, flags: u64) -> u64 {
        assert!(key.len() <= KEY_BYTES_MAX, "a key is shorter than 64 MiB");
        let address = self.log.append(hash, key, value_len, LIVE | flags);
        self.index_new(hash, address);
        address
    }

    /// Puts a new record into the index.
    fn index_new(&mut self, hash: u64, address: u64) {
        let log = &self.log;
        self.index.insert(hash, address, |at| log.hash_or_read(at), |at| log.prefetch(at));
        if self.index.len() == COUNTED_LEN_MIN && self.log.cold.is_none() {
            self.count_prefixes();
        }
    }

    /// Has the index count its prefixes from now on.
    #[cold]
    fn count_prefixes(&mut self) -> &mut Prefixes {
        let prefixes = self.index.prefixes.take().unwrap_or_else(|| self.counted_prefixes());
        self.index.prefixes.insert(prefixes)
    }

    /// Reads the hash of every record.
    fn counted_prefixes(&self) -> Box<Prefixes> {
        Prefixes::of(self.index.addresses().map(|at| self.log.hash_or_read(at)))
    }

    /// Removes a record. `older`: whether sealed pages may hold older records of the key.
    fn forget(&mut self, hash: u64, at: u64, older: bool) {
        self.index.remove(hash, at);
        if older && (self.keeps_tombstones() || self.log.tracks_pages()) {
            let key = SmallVec::<u8, 64>::from(self.log.key(at));
            self.leave_tombstone(hash, &key);
        }
        self.log.free(at);
    }

    fn keeps_tombstones(&self) -> bool {
        self.log.cold.as_ref().is_some_and(|c| c.keeps_tombstones) && !bugs::is_on(Bug::ForgetsTombstones)
    }

    /// Records the removal of a key that may have records on sealed pages: for the next capture, or as a tombstone.
    fn leave_tombstone(&mut self, hash: u64, key: &[u8]) {
        self.log.note_removed_key(hash, key);
        if self.keeps_tombstones() {
            let origin = self.log.sealed_below;
            let tombstone = self.log.append(hash, key, 8, TOMBSTONE);
            self.log.value_mut(tombstone).copy_from_slice(&origin.to_le_bytes());
        }
    }

    /// Whether sealed pages may hold a record of the key of the record `at`, including that one.
    fn has_older(&self, at: u64) -> bool {
        self.log.is_sealed(at) || self.log.lengths(at).is(HAS_OLDER)
    }

    /// Copies a sealed record, which is `bytes`, to the tail, where it may be changed.
    fn move_to_tail(&mut self, hash: u64, at: u64, bytes: &[u8]) -> u64 {
        let copy = self.log.copy_to_tail(at, bytes, HAS_OLDER);
        self.replace_by_copy(hash, at, copy, bytes.len());
        copy
    }

    /// Replaces a sealed record with its copy.
    #[inline(always)]
    fn replace_by_copy(&mut self, hash: u64, at: u64, copy: u64, record_bytes: usize) {
        let found = self.index.replace(hash, at, copy);
        debug_assert!(found, "a live record is in the index");
        self.log.free_sealed(at, record_bytes);
    }

    /// The current address of a record, which is copied to the tail if it is sealed.
    #[cold]
    fn unseal(&mut self, at: u64) -> u64 {
        let at = self.log.resolve(at);
        if !self.log.is_sealed(at) {
            return at;
        }

        let hash = self.log.hash(at);
        if let Some((copy, record_bytes)) = self.log.copy_resident_to_tail(at, HAS_OLDER) {
            self.replace_by_copy(hash, at, copy, record_bytes);
            self.settle();
            return copy;
        }

        let mut bytes = std::mem::take(&mut self.record_copy);
        bytes.clear();
        bytes.extend_from_slice(self.log.record(at));

        let copy = self.move_to_tail(hash, at, &bytes);
        if bytes.capacity() <= RECORD_COPY_KEPT_BYTES {
            self.record_copy = bytes;
        }
        self.settle();
        copy
    }

    /// Prefetches the bucket of a key some way ahead, then its most likely record, which is tried first when it is the key's turn.
    #[inline(always)]
    fn prefetch_ahead(&self, keys: &KeyBatch<'_>, i: usize, likely: &mut [u64; PREFETCH_RING_LEN]) {
        if let Some(hash) = keys.hashes.get(i + BUCKETS_AHEAD) {
            self.index.prefetch(*hash);
        }

        if let Some(hash) = keys.hashes.get(i + RECORDS_AHEAD) {
            let address = self.index.candidate(*hash);
            likely[(i + RECORDS_AHEAD) % PREFETCH_RING_LEN] = address;
            self.log.prefetch(address);
        }

        // The key is stored after the value.
        if self.value_width != 8 {
            self.log.prefetch_whole(likely[(i + RECORDS_AHEAD / 2) % PREFETCH_RING_LEN]);
        }
    }

    /// For a loop of single calls: brings the records of the next keys into the cache. Call it for each key, with the hashes from that
    /// key on.
    #[inline]
    pub fn prefetch(&self, coming: &[u64]) {
        let [bucket, header, whole] = STAGES_AHEAD;
        if let Some(hash) = coming.get(bucket) {
            self.index.prefetch(*hash);
        }

        if let Some(hash) = coming.get(header) {
            self.log.prefetch(self.index.candidate(*hash));
        }

        if let Some(hash) = coming.get(whole) {
            self.log.prefetch_whole(self.index.candidate(*hash));
        }
    }

    /// Prefetches for the first keys of a batch.
    fn prefetch_first(&self, keys: &KeyBatch<'_>) -> [u64; PREFETCH_RING_LEN] {
        let mut likely = [0; PREFETCH_RING_LEN];
        if keys.len() > 1 {
            for hash in keys.hashes.iter().take(BUCKETS_AHEAD) {
                self.index.prefetch(*hash);
            }
            for (hash, likely) in keys.hashes.iter().zip(&mut likely).take(RECORDS_AHEAD) {
                *likely = self.index.candidate(*hash);
                self.log.prefetch(*likely);
            }
        }

        likely
    }

    /// Finds a key. `likely` is the address of a record that hasn't been freed since, or 0.
    #[inline(always)]
    fn locate_likely(&self, likely: u64, hash: u64, key: &[u8]) -> Option<u64> {
        match <[u8; 8]>::try_from(key) {
            Ok(eight) if self.log.usual_value(likely, u64::from_ne_bytes(eight), &self.usual).is_some() => Some(likely),
            _ if likely != 0 && self.log.is_key(likely, hash, key) => Some(likely),
            _ => self.locate(hash, key),
        }
    }

    /// Finds each key, or inserts it with a zeroed value; one entry per key, in order. Equal keys get the same record.
    pub fn entries(&mut self, keys: &KeyBatch<'_>, out: &mut Vec<Entry>) {
        debug_assert!(keys.hashes.iter().all(|hash| !self.index.hides(*hash)), "a hidden key is used");
        out.reserve(keys.len());
        let mut likely = self.prefetch_first(keys);
        for i in 0..keys.len() {
            // Nothing is freed or moved here, so prefetched addresses stay valid.
            let first_try = likely[i % PREFETCH_RING_LEN];
            self.prefetch_ahead(keys, i, &mut likely);
            let hash = keys.hashes[i];
            let key = keys.key(i);
            let entry = match self.locate_likely(first_try, hash, key) {
                Some(at) => Entry { record: RecordRef(at), is_new: false },
                None => Entry { record: RecordRef(self.add(hash, key, self.value_width, 0)), is_new: true },
            };
            out.push(entry);
        }

        self.settle();
    }

    /// Finds each key.
    pub fn find(&self, keys: &KeyBatch<'_>, out: &mut Vec<Option<RecordRef>>) {
        debug_assert!(keys.hashes.iter().all(|hash| !self.index.hides(*hash)), "a hidden key is used");
        out.reserve(keys.len());
        let mut likely = self.prefetch_first(keys);
        for i in 0..keys.len() {
            let first_try = likely[i % PREFETCH_RING_LEN];
            self.prefetch_ahead(keys, i, &mut likely);
            out.push(self.locate_likely(first_try, keys.hashes[i], keys.key(i)).map(RecordRef));
        }
    }

    /// The key of a record.
    #[must_use]
    #[inline(always)]
    pub fn key(&self, record: RecordRef) -> &[u8] {
        self.log.key(self.log.resolve(record.0))
    }

    /// The hash of a record's key.
    #[must_use]
    #[inline(always)]
    pub fn hash(&self, record: RecordRef) -> u64 {
        self.log.hash(self.log.resolve(record.0))
    }

    /// The value of a record.
    #[must_use]
    #[inline(always)]
    pub fn value(&self, record: RecordRef) -> &[u8] {
        self.log.value(self.log.resolve(record.0))
    }

    /// The value of a record, to change in place.
    #[inline(always)]
    pub fn value_mut(&mut self, record: RecordRef) -> &mut [u8] {
        let at = self.writable(record);
        self.log.value_mut(at)
    }

    /// The address at which a record may be modified.
    #[inline(always)]
    fn writable(&mut self, record: RecordRef) -> u64 {
        if self.log.is_sealed(record.0) { self.unseal(record.0) } else { record.0 }
    }

    /// Sets the value of `key`, of any length; the record may move.
    #[inline]
    pub fn put(&mut self, hash: u64, key: &[u8], value: &[u8]) -> RecordRef {
        debug_assert!(!self.index.hides(hash), "a hidden key is used");
        if value.len() == self.value_width
            && let Ok(eight) = <[u8; 8]>::try_from(key)
            && let Some(first) = self.index.first(hash)
            && let Some(location) = self.log.usual_value_in_place(first, u64::from_ne_bytes(eight), &self.usual)
        {
            match (<&mut [u8; 8]>::try_from(&mut *location), <[u8; 8]>::try_from(value)) {
                // One store instead of a call.
                (Ok(location), Ok(eight)) => *location = eight,
                _ => location.copy_from_slice(value),
            }
            return RecordRef(first);
        }

        self.put_any(hash, key, value)
    }

    /// The slow path of `put`, for any record layout.
    #[inline(never)]
    fn put_any(&mut self, hash: u64, key: &[u8], value: &[u8]) -> RecordRef {
        assert!(key.len() <= KEY_BYTES_MAX, "a key is shorter than 64 MiB");
        assert!(value.len() <= VALUE_BYTES_MAX, "a value is shorter than 4 GiB");

        let address = match self.locate(hash, key) {
            Some(at) if self.can_update_in_place(at, value.len()) => {
                self.log.value_mut(at).copy_from_slice(value);
                at
            }
            found => {
                let flags = LIVE | self.supersede(hash, found);
                let address = self.log.append_with(hash, key, value.len(), flags, |location| location.copy_from_slice(value));
                self.index_new(hash, address);
                address
            }
        };

        self.settle();
        RecordRef(address)
    }

    /// A writable record of the key with room for a value of exactly this length: the one that was found, or a new one.
    #[inline(always)]
    fn address_for(&mut self, hash: u64, key: &[u8], value_len: usize, found: Option<u64>) -> u64 {
        assert!(value_len <= VALUE_BYTES_MAX, "a value is shorter than 4 GiB");
        match found {
            Some(at) if self.can_update_in_place(at, value_len) => at,
            _ => {
                let flags = self.supersede(hash, found);
                self.add(hash, key, value_len, flags)
            }
        }
    }

    #[inline(always)]
    fn can_update_in_place(&self, at: u64, value_len: usize) -> bool {
        self.log.lengths(at).value() == value_len && !self.log.is_sealed(at)
    }

    /// Frees the found record, if any, and returns the flags for its replacement.
    #[inline]
    fn supersede(&mut self, hash: u64, found: Option<u64>) -> u64 {
        let Some(at) = found else { return 0 };
        let flags = if self.has_older(at) { HAS_OLDER } else { 0 };
        self.index.remove(hash, at);
        self.log.free(at);
        self.compact();
        flags
    }

    /// The value of `key`.
    #[must_use]
    #[inline]
    pub fn get(&self, hash: u64, key: &[u8]) -> Option<&[u8]> {
        debug_assert!(!self.index.hides(hash), "a hidden key is used");
        if let Ok(eight) = <[u8; 8]>::try_from(key)
            && let Some(first) = self.index.first(hash)
            && let Some(value) = self.log.usual_value(first, u64::from_ne_bytes(eight), &self.usual)
        {
            return Some(value);
        }
        self.get_any(hash, key)
    }

    /// The slow path of `get`, for any record layout.
    #[inline(never)]
    fn get_any(&self, hash: u64, key: &[u8]) -> Option<&[u8]> {
        let mut probe = self.index.probe(hash);
        while let Some(address) = probe.next() {
            let value = self.log.value_of(address, hash, key);
            if value.is_some() {
                return value;
            }
        }
        None
    }

    /// Finds a key, or inserts it with a zeroed value, and calls `f` to change its value in place; `f` also gets whether the key
    /// is new. Like [`entries`](Self::entries) for one key.
    #[inline]
    pub fn change<T>(&mut self, hash: u64, key: &[u8], f: impl FnOnce(&mut [u8], bool) -> T) -> T {
        debug_assert!(!self.index.hides(hash), "a hidden key is used");
        let usual = match (<[u8; 8]>::try_from(key), self.index.first(hash)) {
            (Ok(eight), Some(first)) => self.log.usual_value_in_place(first, u64::from_ne_bytes(eight), &self.usual),
            _ => None,
        };
        let (value, is_new) = match usual {
            Some(value) => (value, false),
            None => self.change_any(hash, key),
        };
        f(value, is_new)
    }

    /// The value of `key` to change in place, and whether it is new.
    #[inline(never)]
    fn change_any(&mut self, hash: u64, key: &[u8]) -> (&mut [u8], bool) {
        match self.locate(hash, key) {
            Some(at) => (self.value_mut(RecordRef(at)), false),
            None => {
                let at = self.add(hash, key, self.value_width, 0);
                self.settle();
                (self.log.value_mut(at), true)
            }
        }
    }

    /// Removes `key`; returns whether it existed.
    pub fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        let Some(at) = self.locate(hash, key) else { return false };
        self.forget(hash, at, self.has_older(at));
        self.compact();
        self.settle();
        true
    }

    /// Removes keys whose records were just read. Only their buckets are prefetched.
    pub fn remove_all(&mut self, keys: &KeyBatch<'_>) {
        for hash in keys.hashes.iter().take(BUCKETS_AHEAD) {
            self.index.prefetch(*hash);
        }

        for (i, hash) in keys.hashes.iter().enumerate() {
            if let Some(ahead) = keys.hashes.get(i + BUCKETS_AHEAD) {
                self.index.prefetch(*ahead);
            }
            self.remove(*hash, keys.key(i));
        }
    }

    /// Removes all keys and frees their memory.
    pub fn clear(&mut self) {
        if self.log.is_capturing_pages() {
            return self.set_aside();
        }
        self.index.clear();
        self.log.clear();
        self.open_scans.set(0);
        self.scan_ends.borrow_mut().clear();
        self.settle();
    }

    /// Frees one page, or finally the index, of a table that is being dropped; `false` when nothing is left. No other method may
    /// be called afterwards.
    pub(crate) fn free_step(&mut self) -> bool {
        let more = self.log.free_page() || self.index.free_segment();
        self.settle();
        more
    }

    fn compact(&mut self) {
        // Compacts mutable pages; sealed ones are compacted by the shard.
        if self.open_scans.get() == 0 && self.log.is_wasteful() {
            let index = &mut self.index;
            self.log.compact_step(COMPACTION_VISITS, |hash, from, to| {
                let found = index.replace(hash, from, to);
                debug_assert!(found, "a live record is in the index");
            });
        }
    }

    // === captures

    /// Begins a capture of the table, or of its changes since the last cut. Returns whether it is the whole table.
    pub(crate) fn begin_capture(&mut self, wants_whole: bool) -> bool {
        self.capture_meets_hidden = self.hidden_len() > 0;
        let is_whole = match self.log.cold {
            Some(_) => self.log.begin_capture_of_pages(wants_whole),
            None => self.log.begin_capture_of_records(wants_whole),
        };
        self.settle();
        is_whole
    }

    /// Whether the next capture can be incremental.
    pub(crate) fn knows_changes(&self) -> bool {
        self.log.knows_changes() || self.log.tracks_pages()
    }

    /// Starts tracking changes.
    pub(crate) fn track_changes(&mut self) {
        match self.log.cold {
            Some(_) => drop(self.log.begin_interval()),
            None => self.log.track_changes(),
        }
        self.settle();
    }

    /// Passes about `bytes` more of the capture to `f`; returns whether there is more.
    pub(crate) fn capture_slice(&mut self, bytes: &mut usize, reads: &mut ReadAhead, mut f: impl FnMut(Captured<'_>)) -> bool {
        let hidden = self.index.prefixes.as_deref().filter(|_| self.capture_meets_hidden);
        let pass = |captured: Captured<'_>| match (captured, hidden) {
            (Captured::Records(records), Some(hidden)) => hidden::visible_runs(records, hidden, |run| f(Captured::Records(run))),
            _ => f(captured),
        };

        let more = match self.log.cold {
            Some(_) => self.log.capture_pages(&self.index, bytes, reads, pass),
            None => self.log.capture_slice(bytes, pass),
        };
        self.settle();
        more
    }

    /// Prefetches the bucket of a hash.
    #[inline(always)]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        self.index.prefetch(hash);
    }

    /// Sizes the index of a table in memory for this many keys.
    pub(crate) fn expect_keys(&mut self, len: usize) {
        let log = &self.log;
        self.index.grow_for(len, |at| log.hash_or_read(at));
        self.settle();
    }

    /// Puts a record of a checkpoint, or removes the key if there is no value.
    #[inline]
    pub(crate) fn restore(&mut self, hash: u64, key: &[u8], value: Option<&[u8]>) {
        let Some(value) = value else {
            self.remove(hash, key);
            // Looking for the key may have loaded a page.
            return self.settle();
        };
        let RecordRef(at) = self.put_any(hash, key, value);
        // It isn't known yet whether the table's records expire. If they do, compaction must not take the page for expired.
        self.log.note_stamp(at, expiry::stamp_of(value));
    }

    /// Bytes of each value created by [`entries`](Self::entries).
    #[must_use]
    pub fn value_width(&self) -> usize {
        self.value_width
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.index.len() - self.hidden_len()
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory the table holds, with its index.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.account.used_bytes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use proptest::prelude::*;

    use super::*;

    const TINY: TableLayout =
        TableLayout { page_bits: 9, index_bits: 1, segment_bits: 3, tag_bits: 2, block_bits: 7, chunk_blocks: 4 };

    fn table(width: usize, layout: &TableLayout) -> PointTable {
        PointTable::new(width, layout, Account::new(Arc::new(AtomicUsize::new(0))))
    }

    /// Any function of the key will do; this one makes collisions of whole hashes common.
    fn hash_of(key: &[u8], hash_bits: u32) -> u64 {
        let mixed = key.iter().fold(0xCBF2_9CE4_8422_2325_u64, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01B3));
        let mixed = mixed ^ (mixed >> 29);
        if hash_bits == 64 { mixed } else { (mixed & ((1 << hash_bits) - 1)).wrapping_mul(0x0001_0001_0001_0001) }
    }

    #[derive(Clone, Debug)]
    enum Op {
        Entries(Vec<Vec<u8>>, u8),
        Find(Vec<Vec<u8>>),
        Put(Vec<u8>, Vec<u8>),
        Change(Vec<u8>, u8),
        Remove(Vec<Vec<u8>>),
        RemoveWhere(u8, u8),
        Scan(usize),
        Clear,
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            6 => (0_u64..400).prop_map(|k| k.to_be_bytes().to_vec()),
            3 => prop::collection::vec(any::<u8>(), 0..4),
            1 => (0_usize..5, any::<u8>()).prop_map(|(n, b)| vec![b; n * 37]),
        ]
    }

    fn op() -> impl Strategy<Value = Op> {
        let keys = || prop::collection::vec(key(), 0..60);
        prop_oneof![
            20 => (keys(), any::<u8>()).prop_map(|(k, b)| Op::Entries(k, b)),
            5 => keys().prop_map(Op::Find),
            10 => (key(), prop::collection::vec(any::<u8>(), 0..70)).prop_map(|(k, v)| Op::Put(k, v)),
            5 => (key(), any::<u8>()).prop_map(|(k, b)| Op::Change(k, b)),
            2 => (key(), 0_usize..2000).prop_map(|(k, n)| Op::Put(k, vec![7; n])),
            10 => keys().prop_map(Op::Remove),
            4 => (1_u8..4, 0_u8..4).prop_map(|(m, r)| Op::RemoveWhere(m, r)),
            4 => (1_usize..50).prop_map(Op::Scan),
            1 => Just(Op::Clear),
        ]
    }

    struct Batch {
        bytes: Vec<u8>,
        offsets: Vec<u32>,
        hashes: Vec<u64>,
    }

    fn batch(keys: &[Vec<u8>], hash_bits: u32) -> Batch {
        let mut offsets = vec![0];
        offsets.extend(keys.iter().scan(0, |at, k| {
            *at += k.len() as u32;
            Some(*at)
        }));
        Batch { bytes: keys.concat(), offsets, hashes: keys.iter().map(|k| hash_of(k, hash_bits)).collect() }
    }

    impl Batch {
        fn as_batch(&self) -> KeyBatch<'_> {
            KeyBatch { bytes: &self.bytes, offsets: &self.offsets, hashes: &self.hashes }
        }
    }

    fn run(width: usize, hash_bits: u32, layout: &TableLayout, ops: Vec<Op>) {
        let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        let mut table = table(width, layout);
        for op in ops {
            match op {
                Op::Entries(keys, byte) => {
                    let batch = batch(&keys, hash_bits);
                    let mut out = Vec::new();
                    table.entries(&batch.as_batch(), &mut out);
                    assert_eq!(out.len(), keys.len());

                    for (key, entry) in keys.iter().zip(&out) {
                        assert_eq!(entry.is_new, !model.contains_key(key), "{key:?}");
                        let expected = model.entry(key.clone()).or_insert_with(|| vec![0; width]);
                        if entry.is_new {
                            assert!(table.value(entry.record).len() == width);
                        }
                        assert_eq!(table.key(entry.record), key);
                        assert_eq!(table.hash(entry.record), hash_of(key, hash_bits));
                        assert_eq!(table.value(entry.record), expected);
                        assert_eq!(table.value(entry.record).as_ptr() as usize % 8, 0);

                        if let Some(last) = expected.last_mut() {
                            *last = byte;
                            *table.value_mut(entry.record).last_mut().unwrap() = byte;
                        }
                    }
                }
                Op::Find(keys) => {
                    let batch = batch(&keys, hash_bits);
                    let mut out = Vec::new();
                    table.find(&batch.as_batch(), &mut out);
                    let found: Vec<_> = out.iter().map(|r| r.map(|r| table.value(r).to_vec())).collect();
                    let expected: Vec<_> = keys.iter().map(|k| model.get(k).cloned()).collect();
                    assert_eq!(found, expected);
                }
                Op::Put(key, value) => {
                    let record = table.put(hash_of(&key, hash_bits), &key, &value);
                    assert_eq!((table.key(record), table.value(record)), (key.as_slice(), value.as_slice()));
                    model.insert(key, value);
                }
                Op::Change(key, byte) => {
                    let is_known = model.contains_key(&key);
                    let expected = model.entry(key.clone()).or_insert_with(|| vec![0; width]);
                    table.change(hash_of(&key, hash_bits), &key, |value, is_new| {
                        assert_eq!((&*value, is_new), (expected.as_slice(), !is_known));
                        if let (Some(first), Some(wanted)) = (value.first_mut(), expected.first_mut()) {
                            *first = byte;
                            *wanted = byte;
                        }
                    });
                    assert_eq!(table.get(hash_of(&key, hash_bits), &key), Some(expected.as_slice()));
                }
                Op::Remove(keys) => {
                    for key in keys {
                        assert_eq!(table.remove(hash_of(&key, hash_bits), &key), model.remove(&key).is_some(), "{key:?}");
                    }
                }
                Op::RemoveWhere(modulus, rest) => {
                    let gone: Vec<_> = model.keys().filter(|k| k.last().unwrap_or(&0) % modulus == rest).cloned().collect();
                    for key in gone {
                        assert!(table.remove(hash_of(&key, hash_bits), &key));
                        model.remove(&key);
                    }
                }
                Op::Scan(max) => {
                    // Removes every second record as it goes, as operators that close groups do.
                    let mut cursor = Some(0);
                    let mut seen = Vec::new();
                    let mut expected: Vec<_> = model.keys().cloned().collect();

                    while let Some(at) = cursor {
                        let mut out = Vec::new();
                        cursor = table.scan(at, max, &mut out);
                        assert!(out.len() <= max);

                        let keys: Vec<_> = out.iter().map(|r| table.key(*r).to_vec()).collect();
                        for (i, key) in keys.into_iter().enumerate() {
                            assert_eq!(Some(table.value(out[i])), model.get(&key).map(Vec::as_slice));
                            seen.push(key);
                        }

                        for key in seen.iter().skip(seen.len().saturating_sub(max)).step_by(2) {
                            assert_eq!(table.remove(hash_of(key, hash_bits), key), model.remove(key).is_some());
                        }
                    }

                    seen.sort();
                    expected.sort();
                    assert_eq!(seen, expected, "a scan sees each record once");
                }
                Op::Clear => {
                    table.clear();
                    model.clear();
                }
            }

            table.log.check();
            assert_eq!(table.len(), model.len());

            if table.log.cold.is_none() {
                let parts = table.log.allocated_bytes() + table.index.allocated_bytes();
                assert_eq!(table.used_bytes(), size_of::<PointTable>() + parts);
            }
        }

        for (key, value) in &model {
            assert_eq!(table.get(hash_of(key, hash_bits), key), Some(value.as_slice()));
        }
        assert_eq!(table.open_scans.get(), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

        #[test]
        fn behaves_as_a_map_with_tiny_pages_few_tag_bits_and_colliding_hashes(
            width in prop_oneof![Just(0_usize), Just(8), Just(13), Just(40)],
            hash_bits in prop_oneof![Just(64_u32), Just(6), Just(1)],
            page_bits in 9_u8..12,
            ops in prop::collection::vec(op(), 1..60),
        ) {
            run(width, hash_bits, &TableLayout { page_bits, ..TINY }, ops);
        }

        #[test]
        fn behaves_as_a_map_in_its_usual_layout(ops in prop::collection::vec(op(), 1..60)) {
            run(16, 64, &TableLayout::default(), ops);
        }
    }

    #[test]
    fn memory_stays_bounded_while_records_of_all_lengths_come_and_go() {
        let mut table = table(8, &TableLayout { page_bits: 14, ..TableLayout::default() });
        let mut seed = 1_u64;
        let mut random = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) as usize
        };

        let mut live: BTreeMap<u64, usize> = BTreeMap::new();
        let mut live_bytes = 0;
        for round in 0..400_000_u64 {
            // The usual length drifts, so that freed space seldom fits the next record.
            let len = 16 + random() % (16 + (round / 1000) as usize);
            let key = (random() % 3000) as u64;
            if random().is_multiple_of(2) {
                table.put(hash_of(&key.to_be_bytes(), 64), &key.to_be_bytes(), &vec![1; len]);
                live_bytes += len + 24;
                live_bytes -= live.insert(key, len).map_or(0, |old| old + 24);
            } else {
                assert_eq!(table.remove(hash_of(&key.to_be_bytes(), 64), &key.to_be_bytes()), live.contains_key(&key));
                live_bytes -= live.remove(&key).map_or(0, |old| old + 24);
            }

            if round > 10_000 {
                assert!(
                    table.used_bytes() < 2 * live_bytes + 150_000,
                    "{} B for {live_bytes} B in round {round}",
                    table.used_bytes()
                );
            }
        }

        table.log.check();
        for key in 0..3000_u64 {
            table.remove(hash_of(&key.to_be_bytes(), 64), &key.to_be_bytes());
        }
        assert!(table.is_empty() && table.used_bytes() < 100_000, "{} B when empty", table.used_bytes());
    }

    #[test]
    fn a_small_table_costs_little_and_a_dropped_one_nothing() {
        let shard_bytes = Arc::new(AtomicUsize::new(0));
        let tables: Vec<_> = (0..100)
            .map(|i: u64| {
                let mut table = PointTable::new(8, &TableLayout::default(), Account::new(Arc::clone(&shard_bytes)));
                table.put(i, b"key", b"12345678");
                table
            })
            .collect();

        let used = shard_bytes.load(std::sync::atomic::Ordering::Relaxed);
        assert!(used < 100 * 2560, "{used}");
        assert_eq!(used, tables.iter().map(PointTable::used_bytes).sum::<usize>());

        drop(tables);
        assert_eq!(shard_bytes.load(std::sync::atomic::Ordering::Relaxed), 0);
    }

    #[test]
    fn an_abandoned_scan_holds_compaction_back_until_it_is_ended() {
        let mut table = table(8, &TINY);
        let keys: Vec<_> = (0..2000_u64).map(|k| k.to_be_bytes().to_vec()).collect();
        let batch = batch(&keys, 64);
        table.entries(&batch.as_batch(), &mut Vec::new());
        assert!(table.scan(0, 1, &mut Vec::new()).is_some());

        let full = table.log.allocated_bytes();
        for key in &keys[..1900] {
            table.remove(hash_of(key, 64), key);
        }
        assert!(table.log.allocated_bytes() >= full);

        table.end_scan();
        for key in &keys[1900..] {
            table.remove(hash_of(key, 64), key);
        }
        assert!(table.log.allocated_bytes() < full);
    }
}
