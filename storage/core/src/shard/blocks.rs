//! Ordered tables with a device: loading blocks for ranges, evicting and writing them under the budget, and moving them out of mostly dead
//! segments.

use std::collections::VecDeque;
use std::ops::Bound;

use hashbrown::{HashMap, HashSet};

use super::memory::NoRoom;
use super::pending::Residency;
use super::{Shard, TableId};
use crate::ordered::{EvictedBlock, NO_ENTRIES, OrderedTable};
use crate::page_store::{FrameLocation, ReadTicket, StoreHandle};

/// Blocks of a range that are requested at once.
const FETCH_BATCH_BLOCKS: usize = 64;
/// Blocks that are relocated at once, and checked in one turn.
const RELOCATION_BATCH_BLOCKS: usize = 16;
const VISITS_PER_TURN: usize = 256;
/// Tables that are asked to free memory in one call, largest first.
const EVICTION_TABLES_MAX: usize = 8;

#[derive(Debug)]
struct BlockRead {
    table: TableId,
    block: EvictedBlock,
    is_relocated: bool,
}

/// Moving blocks out of mostly dead segments, so that these can be removed.
#[derive(Debug)]
struct Relocation {
    /// Ascending.
    segments: Vec<u32>,
    /// Tables to be checked; the first continues at this key.
    tables: VecDeque<TableId>,
    from: Box<[u8]>,
}

/// Reads, writes and relocations of blocks.
#[derive(Debug, Default)]
pub(super) struct BlockTraffic {
    /// The number of the next block that is written.
    pub(super) next_number: u64,
    reads: HashMap<ReadTicket, BlockRead>,
    by_block: HashSet<(TableId, u64)>,
    relocation: Option<Relocation>,
    /// Bytes that had been written when the last relocation began.
    relocated_at_bytes: u64,
}

impl Shard {
    /// Loads the blocks between two keys of an ordered table. As with [`fetch`](Self::fetch), call it until they are
    /// [`Resident`](Residency::Resident), with [`complete_pending`](Self::complete_pending) in between, then use the table before
    /// the next call of the shard. A range larger than memory never becomes resident: fetch it in parts.
    ///
    /// [Reserve](Self::reserve) memory for writes first: doing it later might evict the fetched blocks.
    ///
    /// Using a range that wasn't fetched works, too, but blocks until it is read, and may exceed the reservation.
    pub fn fetch_range(&mut self, table: TableId, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Result<Residency, NoRoom> {
        self.take_block_reads();
        self.fetch_range_start(table, from, to, &mut { usize::MAX })
    }

    /// Like [`fetch_range`](Self::fetch_range), for about the first `bytes` of the range, resident or not. Subtracts their size from
    /// `bytes`, so that many ranges can share a limit.
    pub fn fetch_range_start(
        &mut self,
        table: TableId,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        bytes: &mut usize,
    ) -> Result<Residency, NoRoom> {
        let Some(store) = self.store.clone() else { return Ok(Residency::Resident) };
        let Some(ordered) = self.ordered.get(&table) else { return Ok(Residency::Resident) };

        let evicted = ordered.evicted_in(from, to, FETCH_BATCH_BLOCKS, bytes);
        if evicted.is_empty() {
            return Ok(Residency::Resident);
        }

        // Each block takes memory twice, as read bytes and as entries. Memory is freed for all at once: the resident blocks of
        // the range were just marked as used, so they stay.
        let is_coming = |blocks: &BlockTraffic, block: &EvictedBlock| blocks.by_block.contains(&(table, block.number));
        let missing: usize = evicted.iter().filter(|b| !is_coming(&self.blocks, b)).map(|b| 2 * b.location.bytes()).sum();

        let over = (self.used_bytes() + missing).saturating_sub(self.fetched_limit());
        if over > 0 {
            // Don't age blocks: those fetched earlier have yet to be used.
            self.evict_more(over);
        }

        let mut pending = 0;
        let mut bytes_needed = 0;
        for block in evicted {
            bytes_needed = bytes_needed.max(2 * block.location.bytes());
            // A device whose queue is full would block. The caller asks again.
            let is_full = store.lock().free_part_reads() == 0;
            if is_full || is_coming(&self.blocks, &block) || self.read_block(&store, table, block, false) {
                pending += 1;
            } else {
                break;
            }
        }

        if pending > 0 || self.is_device_busy() {
            return Ok(Residency::Pending(pending));
        }

        Err(self.shortfall_of(self.fetched_limit(), bytes_needed).map_or(NoRoom::Busy { bytes_needed }, NoRoom::BudgetTooSmall))
    }

    /// Memory limit for fetched blocks; leaves room for what was reserved.
    fn fetched_limit(&self) -> usize {
        self.options.budget_bytes / 16 * 14
    }

    /// Requests a block; returns whether that was possible.
    fn read_block(&mut self, store: &StoreHandle, table: TableId, block: EvictedBlock, is_relocated: bool) -> bool {
        if self.used_bytes() + 2 * block.location.bytes() > self.fetched_limit() {
            return false;
        }
        let Some(ticket) = store.lock().start_read(table, block.number, block.location) else { return false };
        self.blocks.by_block.insert((table, block.number));
        self.blocks.reads.insert(ticket, BlockRead { table, block, is_relocated });
        true
    }

    /// Loads the blocks that have arrived; returns whether there were any.
    pub(super) fn take_block_reads(&mut self) -> bool {
        let Some(store) = self.store.clone().filter(|_| !self.blocks.reads.is_empty()) else { return false };
        let tickets = self.blocks.reads.keys();
        let arrived: Vec<_> = tickets.filter_map(|t| store.lock().take_read(*t).map(|bytes| (*t, bytes))).collect();
        let has_arrived = !arrived.is_empty();

        for (ticket, bytes) in arrived {
            let Some(read) = self.blocks.reads.remove(&ticket) else { continue };
            self.blocks.by_block.remove(&(read.table, read.block.number));
            let bytes = match bytes {
                Ok(bytes) => bytes,
                Err(error) => {
                    store.lock().fail(error);
                    continue;
                }
            };

            let Some(table) = self.ordered.get_mut(&read.table) else { continue };
            let installed = table.install(&read.block.first, read.block.number, bytes, read.is_relocated);
            if installed.is_none() {
                store.lock().fail_page(&read.block.location, NO_ENTRIES);
            } else if read.is_relocated {
                let mut store = store.lock();
                store.counts_mut().pages_compacted += 1;
                store.counts_mut().pages_compacted_from_device += 1;
            }
        }

        has_arrived
    }

    /// The largest ordered tables, largest first.
    fn largest_ordered(&self) -> Vec<TableId> {
        let mut tables: Vec<_> = self.ordered.iter().map(|(id, table)| (table.used_bytes(), *id)).collect();
        tables.sort_unstable_by_key(|(bytes, id)| (std::cmp::Reverse(*bytes), *id));
        tables.into_iter().take(EVICTION_TABLES_MAX).map(|(_, id)| id).collect()
    }

    /// Evicts durable blocks that weren't used recently; returns the bytes freed. `ages`: see [`OrderedTable::evict`].
    pub(super) fn evict_blocks(&mut self, wanted: usize, ages: bool) -> usize {
        if self.ordered.is_empty() {
            return 0;
        }
        let Some(durable) = self.store.as_ref().map(|store| store.lock().durable_batch()) else { return 0 };

        let mut freed = 0;
        for id in self.largest_ordered() {
            if freed < wanted
                && let Some(table) = self.ordered.get_mut(&id)
            {
                freed += table.evict(wanted - freed, durable, ages);
            }
        }

        freed
    }

    /// Memory of ordered tables.
    pub(super) fn ordered_bytes(&self) -> usize {
        self.ordered.values().map(OrderedTable::used_bytes).sum()
    }

    /// Writes blocks until the page store has `wanted` bytes to write, or is full. Checkpoint blocks go first.
    pub(super) fn write_blocks(&mut self, store: &StoreHandle, wanted: usize) {
        let budget = self.options.budget_bytes;
        let used = std::sync::Arc::clone(&self.used_bytes);
        let may_write = |bytes| {
            let unwritten = store.lock().unwritten_bytes();
            unwritten < wanted && fits(budget, used.load(std::sync::atomic::Ordering::Relaxed), unwritten, bytes)
        };
        if !self.captures.ordered_tables().all(|capture| capture.spill(&mut self.blocks.next_number, may_write)) {
            return;
        }
        if self.ordered.is_empty() || !self.write_captured_blocks(store, wanted) {
            return;
        }

        for id in self.largest_ordered() {
            let Some(table) = self.ordered.get_mut(&id).filter(|table| table.unwritten_blocks() > 0) else { continue };
            table.write_unused(&mut self.blocks.next_number, may_write);
        }
    }

    /// Moves blocks out of mostly dead segments, a few per turn.
    pub(super) fn relocate_blocks(&mut self, store: &StoreHandle) {
        if self.ordered.is_empty() {
            return;
        }
        let Some(mut relocation) = self.blocks.relocation.take().or_else(|| self.begin_relocation(store)) else { return };

        if let Some(id) = relocation.tables.front().copied() {
            let found =
                self.ordered.get_mut(&id).map(|t| t.mark_blocks_of(&relocation.from, &relocation.segments, VISITS_PER_TURN));
            let found = found.unwrap_or_default();
            store.lock().counts_mut().pages_compacted += found.blocks;

            let mut next = found.next;
            for block in found.evicted {
                if self.blocks.by_block.contains(&(id, block.number)) {
                    // It is being fetched for use.
                    continue;
                }
                let first = block.first.clone();
                if self.blocks.reads.len() >= RELOCATION_BATCH_BLOCKS || !self.read_block(store, id, block, true) {
                    next = Some(first);
                    break;
                }
            }

            match next {
                Some(from) => relocation.from = from,
                None => {
                    relocation.tables.pop_front();
                    relocation.from = Box::default();
                }
            }
        }

        if !relocation.tables.is_empty() {
            self.blocks.relocation = Some(relocation);
        }
    }

    fn begin_relocation(&mut self, store: &StoreHandle) -> Option<Relocation> {
        let lock = store.lock();
        let written = lock.counts().bytes_written;

        // Segments that are wasted by point tables can't be freed here, so they aren't searched each turn.
        if lock.failed().is_some() || written - self.blocks.relocated_at_bytes < lock.options().segment_bytes / 2 {
            return None;
        }

        let segments = lock.wasteful_segments();
        drop(lock);
        self.blocks.relocated_at_bytes = written;

        let tables = self.ordered.iter().filter(|(_, table)| !table.is_empty()).map(|(id, _)| *id).collect();
        (!segments.is_empty()).then_some(Relocation { segments, tables, from: Box::default() })
    }
}

/// Whether a copy for the device may be made. An eighth of the budget is for copies; a single one is always allowed if it fits at
/// all. A shard pushed over budget by unreserved calls may also copy, since only writing can shrink it.
pub(super) fn fits(budget_bytes: usize, used_bytes: usize, unwritten_bytes: usize, bytes: usize) -> bool {
    let has_room = used_bytes + bytes <= budget_bytes || used_bytes > budget_bytes;
    has_room && (unwritten_bytes == 0 || unwritten_bytes + bytes <= budget_bytes / 8)
}

/// A block that a manifest references.
pub(super) struct NamedBlock {
    pub(super) table: TableId,
    pub(super) number: u64,
    pub(super) location: FrameLocation,
}

impl Shard {
    /// Restores a block that a manifest references, in key order. `last`: the last key of the previous block, replaced by this
    /// one's. On failure the page store records the error.
    pub(super) fn adopt_block(
        &mut self,
        store: &StoreHandle,
        block: &NamedBlock,
        last: &mut Option<Vec<u8>>,
        stays: bool,
    ) -> bool {
        let read = store.lock().read_now(block.table, block.number, block.location);
        let bytes = match read {
            Ok(bytes) => bytes,
            Err(error) => {
                store.lock().fail(error);
                return false;
            }
        };

        let adopted = self.ordered(block.table).adopt(bytes, block.number, block.location, last.as_deref(), stays);
        if adopted.is_none() {
            store.lock().fail_page(&block.location, NO_ENTRIES);
            return false;
        }

        *last = adopted;
        true
    }
}
