//! Doubly linked lists of freed space, one per size class.

use super::{LINKED, LIVE, Lengths, Log, RECORD_BYTES_MIN, prefetch_span};

/// Free lists: one for each size up to this many units, then one for each power of two.
const EXACT_UNITS: usize = 64;
pub(super) const LISTS: usize = EXACT_UNITS + 32;
/// Links have 32 bits, so only space at lower addresses is listed (32 GiB of one table); compaction frees the rest.
pub(super) const LINK_LIMIT: u64 = u32::MAX as u64;
/// Offsets of the two links within their word.
const NEXT_OFFSET: usize = if cfg!(target_endian = "little") { 8 } else { 12 };
const PREVIOUS_OFFSET: usize = 20 - NEXT_OFFSET;

#[inline]
pub(super) fn size_class(size: usize) -> usize {
    let units = size / 8;
    if units < EXACT_UNITS { units } else { EXACT_UNITS + (units / EXACT_UNITS).ilog2() as usize }
}

impl Log {
    /// Frees `size` bytes at `address`, and adds them to a free list if they are large enough.
    #[inline]
    pub(super) fn release(&mut self, address: u64, size: usize) {
        let word = Lengths::free(size).0;
        let (page, _) = self.split(address);
        if address >= LINK_LIMIT || self.victim.is_some_and(|v| v.page == page) {
            Self::set_word(self.from_mut(address), 0, word);
            return;
        }

        let list = size_class(size);
        if self.lists.is_none() {
            self.lists = Some(Box::new([0; LISTS]));
            self.allocated_bytes += LISTS * 8;
        }

        let head = self.lists.as_ref().map_or(0, |l| l[list]);
        let bytes = self.from_mut(address);
        Self::set_word(bytes, 0, word | LINKED);
        Self::set_word(bytes, 8, head);

        if head != 0 {
            self.set_link(head, PREVIOUS_OFFSET, address);
        }
        self.set_head(list, address);
    }

    /// Reads nothing: neighbours in a list are seldom in the cache, and a store doesn't stall.
    #[inline(always)]
    fn set_link(&mut self, address: u64, at: usize, link: u64) {
        self.from_mut(address)[at..at + 4].copy_from_slice(&(link as u32).to_ne_bytes());
    }

    /// Empties all free lists.
    pub(in crate::point) fn drop_free_lists(&mut self) {
        if self.lists.take().is_some() {
            self.allocated_bytes -= LISTS * 8;
        }
        self.exact = 0;
    }

    #[inline]
    fn set_head(&mut self, list: usize, address: u64) {
        if let Some(lists) = &mut self.lists {
            lists[list] = address;
        }
        if list < EXACT_UNITS {
            self.exact = self.exact & !(1 << list) | u64::from(address != 0) << list;
        }
    }

    /// Takes free space off its list.
    #[inline]
    pub(in crate::point) fn unlink(&mut self, address: u64) {
        let bytes = self.from_mut(address);
        let lengths = Lengths(Self::word(bytes, 0));
        debug_assert!(lengths.is(LINKED) && !lengths.is(LIVE));

        let links = Self::word(bytes, 8);
        let next = links & LINK_LIMIT;
        let previous = links >> 32;
        Self::set_word(bytes, 0, lengths.0 & !LINKED);

        if next != 0 {
            self.set_link(next, PREVIOUS_OFFSET, previous);
        }

        if previous == 0 {
            self.set_head(size_class(lengths.size()), next);
        } else {
            self.set_link(previous, NEXT_OFFSET, next);
        }
    }

    #[inline]
    pub(super) fn reuse_exact(&mut self, size: usize) -> Option<u64> {
        let head = self.lists.as_ref()?[size_class(size)];
        if head == 0 || self.lengths(head).size() != size {
            return None;
        }

        self.unlink(head);
        // The next record of this size goes there.
        let (page, offset) = self.split(self.lists.as_ref().map_or(0, |lists| lists[size_class(size)]));
        if let Some(buffer) = self.page(page).buffer.get() {
            prefetch_span(buffer, offset, size);
        }

        Some(head)
    }

    /// Takes `size` bytes from larger free space and frees the rest.
    pub(super) fn reuse_larger(&mut self, size: usize) -> Option<u64> {
        let lists = self.lists.as_ref()?;
        let least = size + RECORD_BYTES_MIN;
        let list = size_class(least);

        // All space on lists after `list_of(least)` is large enough; on that list itself only the first few are tried.
        let head = if list < EXACT_UNITS && self.exact >> list != 0 {
            lists[list + (self.exact >> list).trailing_zeros() as usize]
        } else {
            lists[list.max(EXACT_UNITS)..].iter().copied().find(|head| *head != 0 && self.lengths(*head).size() >= least)?
        };

        let whole = self.lengths(head).size();
        self.unlink(head);
        self.release(head + (size / 8) as u64, whole - size);
        Some(head)
    }
}
