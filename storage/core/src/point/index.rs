//! The hash index of a point table: linear hashing over buckets of one cache line.
//!
//! A bucket has seven entries, `tag:24 | address:40`, all 0 when empty, and the number of an overflow bucket plus one, 0 when none:
//!
//! ```text
//!  0  7 × u16   upper bits of the tags, side by side, to be compared at once; then 2 bytes unused
//! 16  7 × u48   address:40 | lower bits of the tag:8, little endian
//! 58  u48       overflow bucket
//! ```
//! The low bits of the hash choose the bucket, bits 8 to 31 are the tag. (The topmost bits place keys on cores, so they differ little
//! within one core.) From 256 buckets on, entries alone have all bits that a split needs, so records aren't read for it. With 10 M keys, 11
//! bits of the tag aren't implied by the bucket. An insert splits two buckets while the index grows, a removal merges two while it shrinks,
//! and memory comes in segments of at most 2 MiB, so no operation pauses for the size of the table.

use super::TableLayout;
use super::prefixes::Prefixes;
use crate::bugs::{self, Bug};
use crate::raw::{Buffer, matching_tags};

/// Bits of an address in an entry.
pub(super) const ADDRESS_BITS: u32 = 40;
const ADDRESS_MASK: u64 = (1 << ADDRESS_BITS) - 1;
const TAG_BITS: u32 = 24;
/// Position of the tag's lowest bit in the hash.
const TAG_SHIFT: u32 = 8;
/// With at least `1 << SELF_SUFFICIENT_BITS` buckets, splits never need the hash of a record.
pub(super) const SELF_SUFFICIENT_BITS: u8 = TAG_SHIFT as u8;
const SLOTS: usize = 7;
const BUCKET_BYTES: usize = 64;
/// Two bytes before the first entry, so that one load gets an entry as its upper bits.
const ENTRIES: usize = 14;
const ENTRY_BYTES: usize = 6;
/// Low bits of a load that belong to the neighbouring entry, and the number of lower tag bits.
const NOT_ENTRY_BITS: u32 = 16;
const TAG_LOW_BITS: u32 = 8;
/// The index grows when buckets hold this many entries on average.
const GROW_LOAD_FACTOR: usize = 5;
/// Buckets split for each insert while the index grows, and merged for each removal while it shrinks.
const STEPS: usize = 2;
/// Buckets that are split at a time to grow in advance.
const SPLITS_AHEAD_MAX: usize = 4096;
/// An index in memory counts its prefixes from this length on. A smaller one is quickly counted on demand.
pub(super) const COUNTED_LEN_MIN: usize = 4096;

type Bucket = [u8; BUCKET_BYTES];
const EMPTY: Bucket = [0; BUCKET_BYTES];

/// The entry at this offset after `ENTRIES`, with the bytes before it in the lower bits.
#[inline(always)]
fn load(bucket: &Bucket, at: usize) -> u64 {
    let at = ENTRIES + at;
    u64::from_le_bytes(bucket[at..at + 8].try_into().expect("eight bytes"))
}

/// An entry: the tag in the high bits, the address in the low bits.
#[inline(always)]
fn word(bucket: &Bucket, slot: usize) -> u64 {
    let entry = load(bucket, slot * ENTRY_BYTES) >> NOT_ENTRY_BITS;
    let upper = u16::from_le_bytes([bucket[2 * slot], bucket[2 * slot + 1]]);
    u64::from(upper) << (ADDRESS_BITS + TAG_LOW_BITS) | (entry & 0xFF) << ADDRESS_BITS | entry >> TAG_LOW_BITS
}

fn set_entry(bucket: &mut Bucket, slot: usize, entry: u64) {
    let at = ENTRIES + 2 + slot * ENTRY_BYTES;
    bucket[at..at + ENTRY_BYTES].copy_from_slice(&entry.to_le_bytes()[..ENTRY_BYTES]);
}

fn set_word(bucket: &mut Bucket, slot: usize, word: u64) {
    bucket[2 * slot..2 * slot + 2].copy_from_slice(&((word >> (ADDRESS_BITS + TAG_LOW_BITS)) as u16).to_le_bytes());
    set_entry(bucket, slot, (word & ADDRESS_MASK) << TAG_LOW_BITS | word >> ADDRESS_BITS & 0xFF);
}

/// Whether the slot is empty: no address is 0.
#[inline(always)]
fn is_empty(bucket: &Bucket, slot: usize) -> bool {
    load(bucket, slot * ENTRY_BYTES) >> NOT_ENTRY_BITS == 0
}

/// The entries that aren't empty.
fn words(bucket: &Bucket) -> impl Iterator<Item = u64> {
    // A mask instead of a branch for each slot, which would be unpredictable.
    let mut used = (0..SLOTS).fold(0_u32, |used, slot| used | u32::from(!is_empty(bucket, slot)) << slot);
    std::iter::from_fn(move || {
        let slot = used.trailing_zeros() as usize;
        used &= used.checked_sub(1)?;
        Some(word(bucket, slot))
    })
}

/// The overflow bucket's number plus one, or 0.
#[inline(always)]
fn link(bucket: &Bucket) -> u64 {
    load(bucket, SLOTS * ENTRY_BYTES) >> NOT_ENTRY_BITS
}

fn set_link(bucket: &mut Bucket, link: u64) {
    set_entry(bucket, SLOTS, link);
}

/// Puts an entry into an empty slot; returns whether there was one.
fn put_into(bucket: &mut Bucket, entry: u64) -> bool {
    // Empty slots have tag 0, which few occupied slots do.
    let mut maybe = Index::matches(bucket, 0);
    while maybe != 0 {
        let slot = maybe.trailing_zeros() as usize / 2;
        if is_empty(bucket, slot) {
            set_word(bucket, slot, entry);
            return true;
        }
        maybe &= maybe - 1;
    }

    false
}

/// Buckets by number, in segments: the first is small, and each next one is as large as all previous ones together, up to
/// `2^segment_bits`.
#[derive(Debug)]
struct Buckets {
    segments: Vec<Buffer>,
    first_bits: u32,
    segment_bits: u32,
    /// Buckets of a large segment, minus one.
    segment_mask: usize,
    /// How many segments are smaller than the large ones, minus one: the first large one begins at bucket `1 << segment_bits`.
    small_segments: usize,
    len: usize,
    allocated_bytes: usize,
}

impl Buckets {
    fn new(first_bits: u32, segment_bits: u32) -> Self {
        let segment_bits = segment_bits.max(first_bits);
        Self {
            segments: Vec::new(),
            first_bits,
            segment_bits,
            segment_mask: (1 << segment_bits) - 1,
            small_segments: (segment_bits - first_bits) as usize,
            len: 0,
            allocated_bytes: 0,
        }
    }

    #[inline(always)]
    fn location(&self, id: usize) -> (usize, usize) {
        let large = id >> self.segment_bits;
        if large > 0 {
            (self.small_segments + large, id & self.segment_mask)
        } else {
            let high = id >> self.first_bits;
            if high == 0 {
                (0, id)
            } else {
                let segment = usize::BITS - high.leading_zeros();
                (segment as usize, id - (1 << (self.first_bits + segment - 1)))
            }
        }
    }

    fn segment_len(&self, segment: usize) -> usize {
        match segment as u32 {
            0 => 1 << self.first_bits,
            s => 1 << (self.first_bits + s - 1).min(self.segment_bits),
        }
    }

    #[inline(always)]
    fn get(&self, id: usize) -> &Bucket {
        let (segment, at) = self.location(id);
        &self.segments[segment].bytes().as_chunks::<BUCKET_BYTES>().0[at]
    }

    /// `None` when there is no such bucket.
    #[inline(always)]
    fn find(&self, id: usize) -> Option<&Bucket> {
        let (segment, at) = self.location(id);
        self.segments.get(segment)?.bytes().as_chunks::<BUCKET_BYTES>().0.get(at)
    }

    #[inline(always)]
    fn get_mut(&mut self, id: usize) -> &mut Bucket {
        let (segment, at) = self.location(id);
        &mut self.segments[segment].bytes_mut().as_chunks_mut::<BUCKET_BYTES>().0[at]
    }

    #[inline(always)]
    fn prefetch(&self, id: usize) {
        let (segment, at) = self.location(id);
        self.segments[segment].prefetch(at * BUCKET_BYTES);
    }

    /// Adds an empty bucket; returns its number.
    fn push(&mut self) -> usize {
        let id = self.len;
        let (segment, _) = self.location(id);
        if segment == self.segments.len() {
            let directory = self.segments.capacity();
            let buffer = Buffer::zeroed(self.segment_len(segment) * BUCKET_BYTES);
            self.allocated_bytes += buffer.len();
            self.segments.push(buffer);
            self.allocated_bytes += (self.segments.capacity() - directory) * size_of::<Buffer>();
        } else {
            *self.get_mut(id) = EMPTY;
        }

        self.len += 1;
        id
    }

    /// An upper bound on the memory of this many more buckets.
    fn room_for(&self, more: usize) -> usize {
        let (last, _) = self.location(self.len + more);
        let new: usize = (self.segments.len()..=last).map(|s| self.segment_len(s) * BUCKET_BYTES).sum();
        let more = (last + 1).saturating_sub(self.segments.len());
        let directory =
            if self.segments.len() + more <= self.segments.capacity() { 0 } else { self.segments.capacity().max(more).max(4) };
        new + directory * size_of::<Buffer>()
    }

    /// Removes the last bucket, and its segment if that becomes empty.
    fn pop(&mut self) {
        self.len -= 1;
        let (segment, at) = self.location(self.len);
        if at == 0
            && segment + 1 == self.segments.len()
            && let Some(buffer) = self.segments.pop()
        {
            self.allocated_bytes -= buffer.len();
        }
    }
}

/// Maps hashes to record addresses.
#[derive(Debug)]
pub(super) struct Index {
    buckets: Buckets,
    overflow: Buckets,
    /// Head of the list of unused overflow buckets, plus one; linked by their last words.
    overflow_free: u64,
    /// Buckets below `split` and those from `1 << level` on are hashed by `level + 1` bits, the others by `level`.
    level: u32,
    /// `1 << level`.
    half: usize,
    split: usize,
    /// `2 * half - 1`.
    mask: usize,
    /// `half + split`: all buckets together, unless there are none yet.
    count: usize,
    first_bits: u32,
    tag_mask: u64,
    /// The upper bits of `tag_mask`.
    upper_mask: u16,
    len: usize,
    /// An index that begins large has them from its first entry on, as its records may be on a device later.
    pub(super) prefixes: Option<Box<Prefixes>>,
}

impl Index {
    pub(super) fn new(layout: &TableLayout) -> Self {
        let first_bits = u32::from(layout.index_bits);
        let segment_bits = u32::from(layout.segment_bits);
        let tag_mask = (1 << u32::from(layout.tag_bits).min(TAG_BITS)) - 1;

        Self {
            buckets: Buckets::new(first_bits, segment_bits),
            overflow: Buckets::new(0, segment_bits),
            overflow_free: 0,
            level: first_bits,
            half: 1 << first_bits,
            split: 0,
            mask: (2 << first_bits) - 1,
            count: 1 << first_bits,
            first_bits,
            tag_mask,
            upper_mask: (tag_mask >> TAG_LOW_BITS) as u16,
            len: 0,
            prefixes: None,
        }
    }

    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Memory held.
    #[inline(always)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.buckets.allocated_bytes
            + self.overflow.allocated_bytes
            + usize::from(self.prefixes.is_some()) * size_of::<Prefixes>()
    }

    /// How many of the entries are hidden.
    #[inline(always)]
    pub(super) fn hidden_len(&self) -> usize {
        self.prefixes.as_ref().map_or(0, |prefixes| prefixes.hidden_len())
    }

    /// Whether the entries with this hash are hidden.
    #[inline(always)]
    pub(super) fn hides(&self, hash: u64) -> bool {
        self.prefixes.as_ref().is_some_and(|prefixes| prefixes.hides(hash))
    }

    /// The addresses of all entries, in no order.
    pub(super) fn addresses(&self) -> impl Iterator<Item = u64> {
        let chain = move |id| {
            std::iter::successors(Some(self.buckets.get(id)), move |bucket| {
                link(bucket).checked_sub(1).map(|next| self.overflow.get(next as usize))
            })
        };
        (0..self.buckets.len).flat_map(chain).flat_map(words).map(|word| word & ADDRESS_MASK)
    }

    /// Makes the first buckets.
    #[cold]
    fn begin(&mut self) {
        while self.buckets.len < 1 << self.first_bits {
            self.buckets.push();
        }
        if self.first_bits >= TAG_SHIFT {
            self.prefixes.get_or_insert_with(|| Prefixes::of(std::iter::empty()));
        }
    }

    #[inline(always)]
    fn bucket_of(&self, hash: u64) -> usize {
        // Arithmetic instead of a branch, which would be unpredictable while the table grows.
        let id = hash as usize & self.mask;
        id & self.mask >> u32::from(id >= self.count)
    }

    /// Called after `half` or `split` changes.
    fn sizes_changed(&mut self) {
        self.mask = 2 * self.half - 1;
        self.count = self.half + self.split;
    }

    #[inline(always)]
    fn tagged(&self, hash: u64) -> u64 {
        ((hash >> TAG_SHIFT) & self.tag_mask) << ADDRESS_BITS
    }

    /// A mask, two bits apart, of the slots whose upper tag bits match; may include empty slots if `upper` is 0.
    #[inline(always)]
    fn matches(bucket: &Bucket, upper: u16) -> u32 {
        let tags = bucket.first_chunk().expect("a bucket is longer");
        matching_tags(tags, upper) & ((1 << (2 * SLOTS)) - 1)
    }

    /// The upper bits of a hash's tag.
    #[inline(always)]
    fn upper(&self, hash: u64) -> u16 {
        (hash >> (TAG_SHIFT + TAG_LOW_BITS)) as u16 & self.upper_mask
    }

    /// The entry of the first slot in `matches`, which isn't 0; with the bytes before it in the lower bits.
    #[inline(always)]
    fn first_of(bucket: &Bucket, matches: u32) -> u64 {
        // Two bits per slot. The mask tells the compiler that the entry is in bounds.
        load(bucket, (matches.trailing_zeros() as usize & 14) * (ENTRY_BYTES / 2))
    }

    /// Prefetches the bucket of a hash.
    #[inline(always)]
    pub(super) fn prefetch(&self, hash: u64) {
        if self.buckets.len > 0 {
            self.buckets.prefetch(self.bucket_of(hash));
        }
    }

    /// The first address in the hash's bucket with a matching tag, if any; may be 0 for an empty slot.
    #[inline(always)]
    pub(super) fn first(&self, hash: u64) -> Option<u64> {
        let bucket = self.buckets.find(self.bucket_of(hash))?;
        let mask = Self::matches(bucket, self.upper(hash));
        if mask == 0 {
            return None;
        }
        Some(Self::first_of(bucket, mask) >> (NOT_ENTRY_BITS + TAG_LOW_BITS))
    }

    /// For batched lookups: the first matching address in the hash's bucket, or 0. On a miss, prefetches the overflow bucket.
    #[inline(always)]
    pub(super) fn candidate(&self, hash: u64) -> u64 {
        if self.buckets.len == 0 {
            return 0;
        }

        let bucket = self.buckets.get(self.bucket_of(hash));
        let mask = Self::matches(bucket, self.upper(hash));
        if mask != 0 {
            return Self::first_of(bucket, mask) >> (NOT_ENTRY_BITS + TAG_LOW_BITS);
        }

        if let Some(overflow) = link(bucket).checked_sub(1) {
            // The key may be in the overflow bucket: prefetch it, too.
            self.overflow.prefetch(overflow as usize);
        }

        0
    }

    /// Starts a lookup of a hash; see [`Probe::next`].
    #[inline(always)]
    pub(super) fn probe(&self, hash: u64) -> Probe<'_> {
        static NOTHING: Bucket = EMPTY;
        let tagged = self.tagged(hash);
        let bucket = if self.buckets.len == 0 { &NOTHING } else { self.buckets.get(self.bucket_of(hash)) };
        Probe { index: self, bucket, mask: Self::matches(bucket, self.upper(hash)), tagged }
    }

    /// Adds a new address. `hash_of` returns the hash of any address in the index, `prefetch` prefetches its record.
    pub(super) fn insert(&mut self, hash: u64, address: u64, hash_of: impl Fn(u64) -> u64, prefetch: impl Fn(u64)) {
        debug_assert!(address != 0 && address <= ADDRESS_MASK, "address {address}");
        if self.buckets.len == 0 {
            self.begin();
        }

        let word = self.tagged(hash) | address;
        self.put_word(self.bucket_of(hash), word);
        self.len += 1;
        if let Some(prefixes) = &mut self.prefixes {
            prefixes.add(hash);
        }

        if self.grows_at(self.len) {
            for _ in 0..STEPS {
                self.split_one(&hash_of);
            }
            if self.level < TAG_SHIFT {
                for word in words(self.buckets.get(self.split)) {
                    prefetch(word & ADDRESS_MASK);
                }
            } else {
                self.buckets.prefetch(self.split);
            }
        }
    }

    /// Grows to the size that `len` entries need, which costs less while it has few.
    pub(super) fn grow_for(&mut self, len: usize, hash_of: impl Fn(u64) -> u64) {
        while self.buckets.len > 0 && len > GROW_LOAD_FACTOR << self.level {
            self.split_one(&hash_of);
        }
    }

    /// Goes on with the doublings that insertions up to `len` entries would complete, and returns whether there are more.
    pub(super) fn grow_towards(&mut self, len: usize, hash_of: impl Fn(u64) -> u64) -> bool {
        for _ in 0..SPLITS_AHEAD_MAX {
            if self.buckets.len == 0 || len < (GROW_LOAD_FACTOR << self.level) + self.half / STEPS {
                return false;
            }
            self.split_one(&hash_of);
        }
        true
    }

    /// Whether the index splits buckets on an insertion that makes it this long.
    #[inline(always)]
    fn grows_at(&self, len: usize) -> bool {
        len > GROW_LOAD_FACTOR << self.level || (self.split > 0 && len > 2 * self.buckets.len)
    }

    /// Puts a word into the first empty slot of a bucket's chain.
    fn put_word(&mut self, id: usize, word: u64) {
        let bucket = self.buckets.get_mut(id);
        if put_into(bucket, word) {
            return;
        }

        let mut next = link(bucket);
        while next != 0 {
            let bucket = self.overflow.get_mut(next as usize - 1);
            if put_into(bucket, word) {
                return;
            }
            next = link(bucket);
        }

        let fresh = match self.overflow_free {
            0 => self.overflow.push(),
            free => {
                self.overflow_free = link(self.overflow.get(free as usize - 1));
                free as usize - 1
            }
        };

        let bucket = self.buckets.get_mut(id);
        let head = link(bucket);
        set_link(bucket, fresh as u64 + 1);

        let bucket = self.overflow.get_mut(fresh);
        *bucket = EMPTY;
        set_word(bucket, 0, word);
        set_link(bucket, head);
    }

    /// Frees the overflow buckets from `next` on, and puts each of their words into the bucket that `target` gives.
    fn move_overflow(&mut self, mut next: u64, target: impl Fn(u64) -> usize) {
        while next != 0 {
            let freed = self.overflow.get_mut(next as usize - 1);
            let bucket = *freed;
            set_link(freed, std::mem::replace(&mut self.overflow_free, next));
            for word in words(&bucket) {
                self.put_word(target(word), word);
            }
            next = link(&bucket);
        }
    }

    fn split_one(&mut self, hash_of: &impl Fn(u64) -> u64) {
        let ids = [self.split, self.buckets.push()];
        let bit = 1_u64 << self.level;
        debug_assert_eq!(ids[1], ids[0] + (1 << self.level));

        let in_tag = self.level.checked_sub(TAG_SHIFT).filter(|b| self.tag_mask >> b & 1 == 1);
        let half_of = |word: u64| {
            let goes_up = match in_tag {
                Some(tag_bit) => word >> (ADDRESS_BITS + tag_bit) & 1 == 1,
                None => word != 0 && hash_of(word & ADDRESS_MASK) & bit != 0,
            };
            usize::from(goes_up != bugs::is_on(Bug::SplitsWrong))
        };

        // Entries keep their slots, so that no branch depends on a hash.
        let bucket = *self.buckets.get(ids[0]);
        let mut halves = [EMPTY; 2];
        for slot in 0..SLOTS {
            let word = word(&bucket, slot);
            set_word(&mut halves[half_of(word)], slot, word);
        }

        for (id, half) in ids.into_iter().zip(halves) {
            *self.buckets.get_mut(id) = half;
        }
        self.move_overflow(link(&bucket), |word| ids[half_of(word)]);
        self.split += 1;

        if self.split == 1 << self.level {
            self.level += 1;
            self.half *= 2;
            self.split = 0;
        }
        self.sizes_changed();
    }

    fn merge_one(&mut self) {
        if self.split == 0 {
            self.level -= 1;
            self.half /= 2;
            self.split = 1 << self.level;
        }
        self.split -= 1;
        self.sizes_changed();

        let into = self.split;
        let bucket = *self.buckets.get(self.split + (1 << self.level));
        self.buckets.pop();
        for word in words(&bucket) {
            self.put_word(into, word);
        }
        self.move_overflow(link(&bucket), |_| into);
    }

    /// Calls `f` on the entry of `address` under `hash`.
    fn with_word(&mut self, hash: u64, address: u64, f: impl FnOnce(&mut u64)) -> bool {
        if self.buckets.len == 0 {
            return false;
        }

        let mut wanted = self.tagged(hash) | address;
        let upper = self.upper(hash);

        let mut bucket = self.buckets.get_mut(self.bucket_of(hash));
        loop {
            let mut maybe = Self::matches(bucket, upper);
            while maybe != 0 {
                let slot = maybe.trailing_zeros() as usize / 2;
                if word(bucket, slot) == wanted {
                    f(&mut wanted);
                    set_word(bucket, slot, wanted);
                    return true;
                }
                maybe &= maybe - 1;
            }

            match link(bucket) {
                0 => return false,
                next => bucket = self.overflow.get_mut(next as usize - 1),
            }
        }
    }

    /// Whether the index contains an address.
    pub(super) fn contains(&self, hash: u64, address: u64) -> bool {
        let mut probe = self.probe(hash);
        while let Some(at) = probe.next() {
            if at == address {
                return true;
            }
        }
        false
    }

    /// An upper bound on the memory that this many insertions take.
    pub(super) fn room_for(&self, insertions: usize) -> usize {
        let overflow_free = if self.overflow_free == 0 { insertions } else { insertions.saturating_sub(1) };
        let first = if self.buckets.len < 1 << self.first_bits { 1 << self.first_bits } else { 0 };
        let splits = if first > 0 || self.grows_at(self.len + insertions) { STEPS * insertions } else { 0 };
        let begins_large = first > 0 && self.first_bits >= TAG_SHIFT;
        let begins_counting = begins_large || (self.len + 1..=self.len + insertions).contains(&COUNTED_LEN_MIN);
        let prefixes = if begins_counting && self.prefixes.is_none() { size_of::<Prefixes>() } else { 0 };
        self.buckets.room_for(splits + first) + self.overflow.room_for(insertions + splits + overflow_free) + prefixes
    }

    /// Removes an address; returns whether it existed.
    pub(super) fn remove(&mut self, hash: u64, address: u64) -> bool {
        let found = self.with_word(hash, address, |word| *word = 0);
        if found {
            self.len -= 1;
            if let Some(prefixes) = &mut self.prefixes {
                prefixes.remove(hash);
            }

            for _ in 0..STEPS {
                if self.buckets.len > 1 << self.first_bits && self.len < self.buckets.len {
                    self.merge_one();
                }
            }
            if self.len == 0 {
                // Nothing refers to an overflow bucket any more.
                self.clear_overflow();
            }
        }

        found
    }

    fn clear_overflow(&mut self) {
        if self.overflow.len > 0 {
            for id in 0..self.buckets.len {
                set_link(self.buckets.get_mut(id), 0);
            }
            self.overflow = Buckets::new(0, self.overflow.segment_bits);
            self.overflow_free = 0;
        }
    }

    /// Frees one segment of an index that is being dropped; `false` when there is none left. No other method may be called
    /// afterwards.
    pub(super) fn free_segment(&mut self) -> bool {
        for buckets in [&mut self.buckets, &mut self.overflow] {
            if let Some(segment) = buckets.segments.pop() {
                buckets.allocated_bytes -= segment.len().min(buckets.allocated_bytes);
                return true;
            }
        }
        false
    }

    /// Removes all addresses.
    pub(super) fn clear(&mut self) {
        *self = self.emptied();
    }

    /// An empty index with the same layout.
    pub(super) fn emptied(&self) -> Self {
        let first_bits = self.first_bits;
        let segment_bits = self.buckets.segment_bits;
        Self {
            buckets: Buckets::new(first_bits, segment_bits),
            overflow: Buckets::new(0, segment_bits),
            overflow_free: 0,
            level: first_bits,
            half: 1 << first_bits,
            split: 0,
            mask: (2 << first_bits) - 1,
            count: 1 << first_bits,
            first_bits,
            tag_mask: self.tag_mask,
            upper_mask: self.upper_mask,
            len: 0,
            prefixes: self.prefixes.as_ref().and_then(|prefixes| prefixes.emptied()),
        }
    }

    /// Replaces the address of a record that has moved.
    pub(super) fn replace(&mut self, hash: u64, from: u64, to: u64) -> bool {
        self.with_word(hash, from, |word| *word = (*word & !ADDRESS_MASK) | to)
    }
}

/// The addresses whose tags match a hash.
pub(super) struct Probe<'a> {
    index: &'a Index,
    bucket: &'a Bucket,
    mask: u32,
    tagged: u64,
}

impl Probe<'_> {
    /// The next address, in no order.
    #[inline(always)]
    pub(super) fn next(&mut self) -> Option<u64> {
        loop {
            while self.mask != 0 {
                let entry = Index::first_of(self.bucket, self.mask) >> NOT_ENTRY_BITS;
                self.mask &= self.mask - 1;
                let address = entry >> TAG_LOW_BITS;
                if address != 0 && entry & 0xFF == self.tagged >> ADDRESS_BITS & 0xFF {
                    return Some(address);
                }
            }

            match link(self.bucket) {
                0 => return None,
                next => self.bucket = self.index.overflow.get(next as usize - 1),
            }
            self.mask = Index::matches(self.bucket, (self.tagged >> (ADDRESS_BITS + TAG_LOW_BITS)) as u16);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_and_link_of_a_bucket_lie_side_by_side_without_touching_each_other() {
        let mut bucket = EMPTY;
        // Tag and address with their outermost bits set, different in each slot.
        let of =
            |slot: usize| (0x80_0001 + 0x1_0101 * slot as u64) << ADDRESS_BITS | (0x80_0000_0001 + 0x01_0101_0101 * slot as u64);
        for (filled, slot) in [3, 0, 6, 1, 5, 2, 4].into_iter().enumerate() {
            assert!(is_empty(&bucket, slot) && words(&bucket).count() == filled);
            set_word(&mut bucket, slot, of(slot));
            assert_eq!(word(&bucket, slot), of(slot), "slot {slot}");
            assert_eq!(Index::first_of(&bucket, 1 << (2 * slot)) >> (NOT_ENTRY_BITS + TAG_LOW_BITS), of(slot) & ADDRESS_MASK);
        }

        set_link(&mut bucket, (1 << 48) - 1);
        assert!(words(&bucket).eq((0..SLOTS).map(of)) && !put_into(&mut bucket, 1));

        for slot in 0..SLOTS {
            let upper = (of(slot) >> (ADDRESS_BITS + TAG_LOW_BITS)) as u16;
            assert_eq!(Index::matches(&bucket, upper), 1 << (2 * slot), "slot {slot}");
        }

        set_word(&mut bucket, 6, 0);
        assert!(link(&bucket) == (1 << 48) - 1 && put_into(&mut bucket, of(1)));
        assert!(word(&bucket, 6) == of(1) && word(&bucket, 5) == of(5));

        set_link(&mut bucket, 0);
        assert_eq!((link(&bucket), word(&bucket, 6)), (0, of(1)));
    }

    #[test]
    fn bucket_numbers_map_to_segments_without_gap_or_overlap() {
        for (first, segment) in [(0, 0), (0, 3), (1, 3), (2, 2), (2, 15)] {
            let mut buckets = Buckets::new(first, segment);
            let mut expected_segment = 0;
            let mut expected_at = 0;
            for id in 0..300 {
                assert_eq!(buckets.push(), id);
                assert_eq!(buckets.location(id), (expected_segment, expected_at), "bucket {id} of {first}, {segment}");
                expected_at += 1;
                if expected_at == buckets.segment_len(expected_segment) {
                    expected_segment += 1;
                    expected_at = 0;
                }
            }

            let full = buckets.allocated_bytes;
            for _ in 0..300 {
                buckets.pop();
            }
            assert!(buckets.segments.is_empty() && buckets.allocated_bytes < full);
        }
    }
}
