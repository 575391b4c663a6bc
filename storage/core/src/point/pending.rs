//! Non-blocking operations on a point table with evicted pages.

use std::ops::Range;

use smallvec::SmallVec;

use super::cold::{PageId, PageImage};
use super::log::{HAS_OLDER, LIVE, Lengths, Log, RECORD_BYTES_MIN, TOMBSTONE};
use super::merging::Compacted;
use super::{KeyBatch, MemoryUse, PointTable};
use crate::bugs::{self, Bug};
use crate::page_store::{PartRead, ReadTicket, StoreError, segment_name};

/// How many records ahead recovery prefetches buckets.
const ADOPTED_AHEAD: usize = 16;

/// Where a key's record was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Located {
    /// In memory.
    At(u64),
    /// On the page that was read.
    Read(u64),
    /// The key has no record.
    Absent,
    /// Evicted; the record at this address may belong to the key.
    OnDevice(u64),
}

/// A page that was read from the device, or a part of one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRead<'a> {
    /// The page number.
    pub(crate) number: u64,
    /// The offset in the page at which `bytes` begin.
    pub(crate) start: usize,
    /// What was read.
    pub(crate) bytes: &'a [u8],
}

impl PointTable {
    /// Whether any page is evicted.
    pub(crate) fn has_evicted_pages(&self) -> bool {
        self.log.evicted_pages() > 0
    }

    /// Looks for a key in memory and on a page that was read. `refused`: addresses, with page numbers, that are known to belong
    /// to other keys.
    pub(crate) fn locate_now(&self, hash: u64, key: &[u8], read: Option<PageRead<'_>>, refused: &[(u64, u64)]) -> Located {
        let mut result = Located::Absent;
        let mut probe = self.index.probe(hash);
        while let Some(at) = probe.next() {
            if self.log.is_resident(at) {
                if self.log.is_key(at, hash, key) {
                    return Located::At(at);
                }
                continue;
            }

            let number = self.log.page_number(at);
            if let Some(record) = read.and_then(|read| self.log.record_in(at, read)) {
                if parts(record).is_some_and(|(h, k, _)| h == hash && k == key) {
                    result = Located::Read(at);
                }
            } else if result == Located::Absent && !refused.contains(&(at, number)) {
                result = Located::OnDevice(at);
            }
        }

        result
    }

    /// The addresses and bytes of the records in `read` that may have this hash.
    pub(crate) fn candidates_in<'p>(&self, hash: u64, read: PageRead<'p>) -> SmallVec<(u64, &'p [u8]), 2> {
        let mut probe = self.index.probe(hash);
        let mut found = SmallVec::new();
        while let Some(at) = probe.next() {
            found.extend(self.log.record_in(at, read).map(|record| (at, record)));
        }
        found
    }

    /// The first evicted record that may have this hash.
    pub(crate) fn first_evicted(&self, hash: u64) -> Option<u64> {
        let mut probe = self.index.probe(hash);
        while let Some(at) = probe.next() {
            if !self.log.is_resident(at) {
                return Some(at);
            }
        }
        None
    }

    /// The address and hash of each evicted record that may have one of these hashes, by address.
    pub(crate) fn evicted_records(&self, hashes: &[u64]) -> Vec<(u64, u64)> {
        let mut evicted = Vec::new();
        for (i, hash) in hashes.iter().enumerate() {
            if let Some(ahead) = hashes.get(i + super::BUCKETS_AHEAD) {
                self.index.prefetch(*ahead);
            }
            let mut probe = self.index.probe(*hash);
            while let Some(at) = probe.next() {
                if !self.log.is_resident(at) {
                    evicted.push((at, *hash));
                }
            }
        }

        evicted.sort_unstable_by_key(|(at, _)| *at);
        evicted.dedup_by_key(|(at, _)| *at);
        evicted
    }

    /// Copies a live, evicted record to the tail; returns whether `read` has it.
    pub(crate) fn fetch_record(&mut self, at: u64, read: PageRead<'_>) -> bool {
        let Some(record) = self.log.record_in(at, read) else { return false };
        self.move_to_tail(Log::word(record, 8), at, record);
        self.settle();
        true
    }

    /// Copies all records in `read` that may have this hash to the tail.
    pub(crate) fn fetch_from(&mut self, hash: u64, read: PageRead<'_>) {
        for (at, record) in self.candidates_in(hash, read) {
            if !self.log.is_resident(at)
                && let Some((its_hash, ..)) = parts(record)
            {
                self.move_to_tail(its_hash, at, record);
            }
        }
        self.settle();
    }

    /// The value of a located record.
    pub(crate) fn value_located<'a>(&'a self, located: Located, read: Option<PageRead<'a>>) -> Option<&'a [u8]> {
        self.stored_value(located, read).and_then(|value| self.shown(value))
    }

    /// The value of a located record, including the expiry time.
    fn stored_value<'a>(&'a self, located: Located, read: Option<PageRead<'a>>) -> Option<&'a [u8]> {
        match (located, read) {
            (Located::At(at), _) => Some(self.log.value(at)),
            (Located::Read(at), Some(read)) => self.log.record_in(at, read).and_then(parts).map(|(_, _, value)| value),
            _ => None,
        }
    }

    /// Whether a located record hasn't expired.
    pub(crate) fn exists(&self, located: Located, read: Option<PageRead<'_>>) -> bool {
        self.value_located(located, read).is_some()
    }

    /// Counts a located record that has expired and is removed.
    fn note_expired(&mut self, located: Located, read: Option<PageRead<'_>>) {
        let has_expired = self.stored_value(located, read).is_some_and(|value| self.has_expired(value));
        self.count_expired(u64::from(has_expired));
    }

    /// Sets the value of a key that was located.
    pub(crate) fn put_located(&mut self, hash: u64, key: &[u8], value: &[u8], located: Located, read: Option<PageRead<'_>>) {
        self.note_expired(located, read);
        let old_stamp = self.stored_value(located, read).and_then(|old| self.live_stamp(old));
        let stored = value.len() + self.stamp_bytes();
        let address = match located {
            Located::At(at) => self.address_for(hash, key, stored, Some(at)),
            Located::Read(at) => {
                self.take_read_record(hash, at, read);
                self.add(hash, key, stored, HAS_OLDER)
            }
            Located::Absent | Located::OnDevice(_) => self.add(hash, key, stored, 0),
        };
        self.set_value(address, value, old_stamp);
        self.settle();
    }

    /// Takes an evicted record out of the index.
    fn take_read_record(&mut self, hash: u64, at: u64, read: Option<PageRead<'_>>) {
        self.index.remove(hash, at);
        let record = read.and_then(|r| self.log.record_in(at, r));
        if let Some(record) = record {
            self.log.keep_old_record(at, Some(record));
        }
        self.log.free_sealed(at, record.map_or(0, <[u8]>::len));
    }

    /// Removes a located key; returns whether it existed.
    pub(crate) fn remove_located(&mut self, hash: u64, key: &[u8], located: Located, read: Option<PageRead<'_>>) -> bool {
        self.note_expired(located, read);
        match located {
            Located::At(at) => {
                self.forget(hash, at, self.has_older(at));
                self.compact();
            }
            Located::Read(at) => {
                self.take_read_record(hash, at, read);
                self.leave_tombstone(hash, key);
            }
            Located::Absent | Located::OnDevice(_) => return false,
        }

        self.settle();
        true
    }

    /// Begins to read the page of a record.
    pub(crate) fn start_read(&self, address: u64) -> Option<(ReadTicket, u64)> {
        self.log.start_read(address).map(|(ticket, (number, _))| (ticket, number))
    }

    /// The page of a record, and the bytes that reading it takes.
    pub(crate) fn page_of(&self, address: u64) -> (u64, usize) {
        (self.log.page_number(address), self.log.frame_bytes(address))
    }

    /// The part of the evicted page `number` that contains a record; `None` if the page is read whole, in memory, or gone.
    pub(crate) fn part_of(&self, address: u64, number: u64) -> Option<Range<usize>> {
        self.log.part_of(address, number)
    }

    /// The read of a range that covers results of [`part_of`](Self::part_of) on one page.
    pub(crate) fn part_read(&self, address: u64, range: Range<usize>) -> Option<PartRead> {
        self.log.part_read(address, range)
    }

    // === memory

    /// An upper bound on the memory needed to create or copy this many records; `bytes` is their total key and value size.
    #[must_use]
    pub fn room_for(&self, records: usize, bytes: usize) -> usize {
        self.memory_for_copies(records, bytes + records * 40) + self.index.room_for(records)
    }

    /// An upper bound on the memory for copies of this many records with this total length.
    pub(crate) fn memory_for_copies(&self, records: usize, bytes: usize) -> usize {
        let pages = self.log.pages_for(records, bytes);
        self.log.room_for(records, bytes)
            + self.log.room_for_undo(bytes)
            + self.log.cold.as_ref().map_or(0, |c| c.room_for(pages, records, self.log.page_bytes_max))
    }

    /// An upper bound on the memory for the tombstone of a key.
    pub(crate) fn memory_for_removal(&self, key_bytes: usize) -> usize {
        self.memory_for_copies(1, key_bytes + 48)
    }

    /// Whether half of the current page is free.
    pub(crate) fn fits_at_tail(&self) -> bool {
        self.log.tail.is_some_and(|tail| self.log.pages[tail].used < self.log.pages[tail].memory() / 2)
    }

    /// An upper bound on the memory for a copy of one record, even if the current page is sealed first.
    pub(crate) fn memory_for_deferred_copy(&self, bytes: usize) -> usize {
        let pages = self.log.pages_for(1, bytes + 40);
        let cold = self.log.cold.as_ref().map_or(0, |c| c.room_for(pages, 1, self.log.page_bytes_max));
        self.log.memory_needed_given_tail(0, 1, bytes + 40) + cold
    }

    /// Like `memory_for_deferred_copy`, for a new record.
    pub(crate) fn memory_for_deferred_insert(&self, bytes: usize) -> usize {
        self.memory_for_deferred_copy(bytes) + self.index.room_for(1)
    }

    /// An upper bound on the memory for the records that [`fetch_from`](Self::fetch_from) copies.
    pub(crate) fn memory_for_fetch(&self, hash: u64, read: PageRead<'_>) -> usize {
        let candidates = self.candidates_in(hash, read);
        self.memory_for_copies(candidates.len(), candidates.iter().map(|(_, record)| record.len()).sum())
    }

    /// An upper bound on the memory for copying the rest of a page being compacted.
    pub(crate) fn memory_for_compaction(&self, id: PageId, records_max: usize) -> usize {
        let live = self.log.address_in(id, 0).map_or(0, |_| self.log.pages[id.1].live);
        self.memory_for_copies((live / RECORD_BYTES_MIN).min(records_max), live)
    }

    /// An upper bound on the memory that [`entries`](Self::entries) of these keys takes, including updates to the returned
    /// records.
    #[must_use]
    pub fn room_for_entries(&self, keys: &KeyBatch<'_>) -> usize {
        // The batch may be a part of its buffer.
        let key_bytes = keys.offsets.first().zip(keys.offsets.last()).map_or(0, |(start, end)| (end - start) as usize);
        self.room_for(keys.len(), key_bytes + keys.len() * self.value_width)
    }

    /// Memory that can't be evicted: the index and the page directory, unless compaction will shrink them. 0 where records expire, as both
    /// shrink by themselves then.
    pub(crate) fn fixed_bytes(&self) -> (usize, usize) {
        if self.expiry.is_some() {
            return (0, 0);
        }
        (self.index.allocated_bytes(), size_of::<Self>() + self.log.settled_places_bytes())
    }

    // === compaction

    /// A page that is worth compacting.
    pub(crate) fn find_victim(&mut self, memory: MemoryUse) -> Option<(u64, usize)> {
        self.log.find_victim(self.expires_by(), memory)
    }

    /// Begins to read a page for compaction, unless it is in memory.
    pub(crate) fn read_victim(&self, id: PageId) -> Option<ReadTicket> {
        let at = self.log.address_in(id, 0)?;
        if self.log.is_resident(at) { None } else { self.log.start_read(at).map(|(ticket, _)| ticket) }
    }

    /// The bytes of the page to compact, if it is in memory.
    pub(crate) fn victim_bytes(&self, id: PageId) -> Option<Vec<u8>> {
        let at = self.log.address_in(id, 0)?;
        self.log.is_resident(at).then(|| self.log.page_bytes_of(id.1).to_vec())
    }

    /// Copies some live records of a page to the tail, beginning at an offset; returns the offset to resume at, or `None` at the
    /// end. Adds their number to `copied`.
    pub(crate) fn compact_page(
        &mut self,
        id: PageId,
        page: &[u8],
        from: usize,
        records_max: usize,
        copied: &mut u64,
    ) -> Option<usize> {
        if self.log.floor.get() > 0 {
            // Records must not move while a scan is open.
            return Some(from);
        }

        let is_small = self.log.is_small(id);
        let next_number = self.log.next_number;
        let records = self.log.records_written;
        let next = self.copy_live(id, page, from, records_max, copied);
        let is_gone = self.log.address_in(id, 0).is_none_or(|_| self.log.pages[id.1].live == 0);
        if let Some(cold) = &mut self.log.cold {
            cold.merging.note(Compacted {
                is_small,
                records: self.log.records_written - records,
                pages: self.log.next_number - next_number,
                ended: next.is_none().then_some(is_gone),
            });
        }

        self.settle();
        next
    }

    fn copy_live(&mut self, id: PageId, page: &[u8], from: usize, records_max: usize, copied: &mut u64) -> Option<usize> {
        let mut offset = from;
        for _ in 0..records_max {
            let Some(lengths) = Lengths::at(page, offset) else { break };
            if let Some(hash) = page.get(offset + 8..offset + 16) {
                self.index.prefetch(Log::word(hash, 0));
            }
            offset += lengths.size();
        }

        offset = from;
        for _ in 0..records_max {
            let lengths = Lengths::at(page, offset)?;
            let record = page.get(offset..offset.checked_add(lengths.size())?)?;

            // The page is freed with its last record.
            let at = self.log.address_in(id, offset)?;
            let (hash, key, value) = parts(record)?;
            if lengths.is(LIVE) && self.index.contains(hash, at) {
                if self.has_expired(value) {
                    self.index.remove(hash, at);
                    self.log.keep_old_record(at, Some(record));
                    if lengths.is(HAS_OLDER) {
                        self.leave_tombstone(hash, key);
                    } else {
                        self.log.note_removed_key(hash, key);
                    }
                    self.log.free_sealed(at, record.len());
                    self.count_expired(1);
                } else if bugs::is_on(Bug::CompactionLosesCold) {
                    self.index.remove(hash, at);
                    self.log.free_sealed(at, record.len());
                } else {
                    self.move_to_tail(hash, at, record);
                    *copied += 1;
                }
            } else if lengths.is(TOMBSTONE) {
                let origin = u64::from_le_bytes(value.try_into().ok()?);
                if self.log.has_page_below(origin, id.0) {
                    let copy = self.log.append(hash, key, 8, TOMBSTONE);
                    self.log.value_mut(copy).copy_from_slice(value);
                    *copied += 1;
                }
                self.log.free_sealed(at, record.len());
            }

            offset += record.len();
        }

        Some(offset)
    }

    /// Limits the size of new pages; `bytes` is a power of two.
    pub(crate) fn limit_pages(&mut self, bytes: usize) {
        self.log.limit_pages(bytes);
    }

    pub(crate) fn mutable_bytes(&self) -> usize {
        self.log.page_bytes
    }

    /// Memory of the mutable pages, or 0 for a single page with much free space.
    pub(crate) fn filled_mutable_bytes(&self) -> usize {
        self.log.filled_page_bytes()
    }

    pub(crate) fn seal_oldest(&mut self) -> Option<usize> {
        let sealed = self.log.seal_oldest();
        self.settle();
        sealed
    }

    pub(crate) fn next_unwritten(&mut self) -> Option<usize> {
        let bytes = self.log.next_unwritten();
        self.settle();
        bytes
    }

    pub(crate) fn write_next(&mut self) {
        if !self.drop_expired_unwritten() {
            self.log.write_next();
        }
        self.settle();
    }

    pub(crate) fn evict(&mut self, wanted: usize) -> usize {
        let freed = self.log.evict(wanted);
        self.settle();
        freed
    }

    pub(crate) fn awaits_eviction(&self) -> bool {
        self.log.awaits_eviction()
    }

    pub(crate) fn begin_turn(&mut self) {
        self.log.forget_forwards();
        self.settle();
    }

    // === checkpoints of pages

    /// Seals all pages: those below `cut_number` hold the table as of this cut.
    pub(crate) fn cut_pages(&mut self) {
        self.log.seal_all();
        self.log.begin_capture();
        self.log.forget_forwards();
        self.settle();
    }

    /// Bytes of the next page of the cut that must be written; `None` when all are.
    pub(crate) fn next_captured(&mut self) -> Option<usize> {
        self.log.next_captured()
    }

    /// The page number that ends the cut.
    pub(crate) fn cut_number(&self) -> u64 {
        self.log.cold.as_ref().map_or(0, |c| c.capture_below)
    }

    /// Restores a page that a manifest references, in ascending order. On failure the page store records the error.
    pub(crate) fn adopt(&mut self, image: PageImage, keep_in_memory: bool) -> bool {
        let Some((store, id)) = self.log.cold.as_ref().map(|c| (c.store.clone(), c.table)) else { return false };
        let read = store.lock().read_now(id, image.number, image.location);
        let page = match read {
            Ok(page) => page,
            Err(error) => {
                store.lock().fail(error);
                return false;
            }
        };

        let slot = self.log.adopt_page(image, &page, keep_in_memory);
        let mut records = Vec::with_capacity(page.len() / RECORD_BYTES_MIN / 2);
        let mut offset = 0;
        while offset + RECORD_BYTES_MIN <= page.len() {
            let record = Lengths::at(&page, offset).and_then(|l| Some((l, page.get(offset..offset.checked_add(l.size())?)?)));
            let Some((lengths, record)) = record else { break };
            if lengths.is(LIVE | TOMBSTONE) {
                records.push((offset, lengths, record));
            }
            offset += record.len();
        }

        let last = records.last().map_or(0, |(offset, ..)| *offset);
        if !self.log.has_address_for(last) {
            store.lock().fail(StoreError::PagesTooLong {
                file: segment_name(image.location.segment),
                offset: image.location.offset(),
                page_bits: (last + 1).next_power_of_two().ilog2(),
            });
            return false;
        }

        let mut whole = offset + RECORD_BYTES_MIN > page.len();
        for (i, (offset, lengths, record)) in records.iter().enumerate() {
            if let Some((_, _, ahead)) = records.get(i + ADOPTED_AHEAD) {
                self.index.prefetch(Log::word(ahead, 8));
            }
            whole = whole && self.adopt_record(slot, *offset, *lengths, record);
        }

        if !whole {
            store.lock().fail_page(&image.location, "invalid records");
            return false;
        }

        self.log.adopted(slot);
        self.settle();
        store.lock().failed().is_none()
    }

    fn adopt_record(&mut self, slot: usize, offset: usize, lengths: Lengths, record: &[u8]) -> bool {
        let Some((hash, key, value)) = parts(record) else { return false };
        let before = self.locate(hash, key);
        let address = self.log.address(slot, offset);
        self.log.adopt_live(slot, record.len());
        if lengths.is(LIVE) {
            match before {
                Some(before) => {
                    self.index.replace(hash, before, address);
                    self.log.free(before);
                }
                None => self.index_new(hash, address),
            }
            return true;
        }

        let Ok(origin) = value.try_into().map(u64::from_le_bytes) else { return false };
        if let Some(before) = before
            && self.log.page_number(before) < origin
        {
            self.index.remove(hash, before);
            self.log.free(before);
        }

        true
    }

    /// Ends the restoration: new pages are numbered from here on.
    pub(crate) fn end_adoption(&mut self, next_number: u64) {
        self.log.next_number = next_number;
        self.log.sealed_below = next_number;
        self.begin_turn();
    }

    /// An upper bound on the cut's pages.
    pub(crate) fn captured_pages_max(&self) -> usize {
        self.log.captured_pages_max()
    }

    /// Calls `f` with the cut's pages by ascending number, in at most `steps` steps. Returns whether there are more. All must
    /// have been written.
    pub(crate) fn list_captured(&mut self, steps: &mut usize, f: impl FnMut(&PageImage)) -> bool {
        self.log.list_captured(steps, f)
    }

    /// Ends the cut: its pages were listed, and their segments are pinned.
    pub(crate) fn end_cut(&mut self) {
        self.log.end_capture();
        self.settle();
    }

    /// Drops pages that died during the cut, in at most `steps` steps; returns whether there may be more.
    pub(crate) fn drop_dead(&mut self, steps: &mut usize) -> bool {
        let more = self.log.drop_dead(steps);
        self.settle();
        more
    }
}

/// Hash, key and value of a record.
#[inline(always)]
pub(super) fn parts(record: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let lengths = Lengths::at(record, 0)?;
    let hash = u64::from_ne_bytes(record.get(8..16)?.try_into().ok()?);
    let start = 16 + lengths.value().next_multiple_of(8);
    let key = record.get(start..start.checked_add(lengths.key())?)?;
    Some((hash, key, record.get(16..16 + lengths.value())?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::point::expiry::latest_stamp;
    use crate::point::log::Log;
    use crate::point::{PageRecord, read_page};
    use crate::{Shard, ShardOptions, TableId, TableLayout};

    proptest! {
        #[test]
        fn any_page_is_walked_without_a_panic(
            mut bytes in prop::collection::vec(any::<u8>(), 0..400),
            // Plausible record lengths let the decoder get past the first checks.
            lengths in prop::collection::vec((0_usize..400, 0_u64..80, 0_u64..40, 0_u64..64), 0..6),
        ) {
            for (at, value, key, flags) in lengths {
                if let Some(word) = bytes.get_mut(at / 8 * 8..at / 8 * 8 + 8) {
                    word.copy_from_slice(&(value << 32 | key << 6 | flags).to_ne_bytes());
                }
            }

            let _ = latest_stamp(&bytes);
            let mut seen = 0;
            let _ = read_page(&bytes, |_| seen += 1);
            prop_assert!(seen <= bytes.len() / RECORD_BYTES_MIN);

            for offset in (0..bytes.len()).step_by(8) {
                let _ = parts(&bytes[offset..]);
            }
        }

        #[test]
        fn records_of_a_page_are_walked_in_order(keys in prop::collection::btree_set(prop::collection::vec(any::<u8>(), 0..40), 1..10)) {
            let mut shard = Shard::with_layout(ShardOptions { budget_bytes: usize::MAX }, TableLayout::default());
            let table = shard.point(TableId(1), 8);
            for (i, key) in keys.iter().enumerate() {
                table.put(i as u64, key, &[1; 5]);
            }

            let page = Log::page_bytes_of(&table.log, 1);
            let mut seen = Vec::new();
            let read = read_page(page, |record| {
                if let PageRecord::Live { key, .. } = record {
                    seen.push(key.to_vec());
                }
            });
            prop_assert!(read.is_some());
            prop_assert_eq!(seen, keys.into_iter().collect::<Vec<_>>());
        }
    }
}
