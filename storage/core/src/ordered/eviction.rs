//! Eviction and reloading of an ordered table's blocks.
//!
//! A CLOCK algorithm with two hands: one evicts durable blocks that weren't used for some rounds, the other writes changed blocks that weren't
//! used. A call moves each by a bounded number of blocks.

use std::ops::Bound;
use std::sync::Arc;

use super::block::Block;
use super::body::{Body, entry_bytes};
use super::{OrderedTable, SPARE_BYTES};
use crate::page_store::{FrameLocation, StoredFrame, frame_bytes};

/// Maximum number of blocks that a hand passes in a call.
const STEPS: usize = 2048;

/// A block that is only on the device.
#[derive(Clone, Debug)]
pub(crate) struct EvictedBlock {
    /// Its first key.
    pub(crate) first: Box<[u8]>,
    pub(crate) number: u64,
    pub(crate) location: FrameLocation,
}

/// What [`OrderedTable::mark_blocks_of`] found.
#[derive(Debug, Default)]
pub(crate) struct MarkedBlocks {
    /// Blocks in memory that will be rewritten.
    pub(crate) blocks: u64,
    /// Blocks that have to be read before they can be rewritten.
    pub(crate) evicted: Vec<EvictedBlock>,
    /// The first key of the next block to look at.
    pub(crate) next: Option<Box<[u8]>>,
}

impl OrderedTable {
    /// Blocks that are only on the device.
    pub(crate) fn evicted_blocks(&self) -> usize {
        self.memory.evicted()
    }

    /// Memory that blocks take even when they are evicted, without their first keys.
    pub(crate) fn places_bytes(&self) -> usize {
        self.account.used_bytes() + self.chunks.iter().map(|blocks| blocks.list.len()).sum::<usize>() * size_of::<Block>()
    }

    /// Blocks that were changed since they were written, or never were.
    pub(crate) fn unwritten_blocks(&self) -> usize {
        self.memory.unwritten()
    }

    /// An upper bound on the memory needed to put this many entries, unless they are longer than a block. `bytes` is their total
    /// key and value size. Assumes that their blocks are resident: see [`Shard::fetch_range`](crate::Shard::fetch_range).
    #[must_use]
    pub fn room_for(&self, entries: usize, bytes: usize) -> usize {
        // A block at most doubles or splits in two; one shared with a checkpoint is also copied.
        let entry_bytes = entry_bytes(&[], &[]) + size_of::<u32>() + SPARE_BYTES;
        let blocks = entries
            .min(1 + (bytes + entries * entry_bytes) / (self.block_bytes / 2) + self.memory.bytes() / self.block_bytes * 2);
        let lists = (self.chunk_blocks + 1) * size_of::<Arc<Block>>() * 2 + self.chunks.capacity() * 8;
        let journal = self.changes.as_ref().map_or(0, |changes| changes.room_for(bytes + entries * entry_bytes));
        2 * (bytes + entries * entry_bytes) + blocks * (3 * self.block_bytes + 2 * size_of::<Block>()) + lists + journal
    }

    /// Evicts durable blocks that weren't used recently, until `wanted` bytes are free; returns how many were freed. `durable`:
    /// the newest durable batch. `ages`: whether to age the blocks that are skipped.
    pub(crate) fn evict(&mut self, wanted: usize, durable: u64, ages: bool) -> usize {
        let (mut chunk, mut at) = self.evict_hand;
        let mut freed = 0;
        let mut steps = 0;
        let mut begun = 0;
        while freed < wanted && steps < STEPS && begun <= self.chunks.len() {
            if chunk >= self.chunks.len() {
                chunk = 0;
                at = 0;
                if self.chunks.is_empty() {
                    break;
                }
            }

            begun += 1;
            steps += 1;

            // A checkpoint that is being written still needs this chunk.
            let Some(blocks) = Arc::get_mut(&mut self.chunks[chunk]).filter(|blocks| blocks.is_warm.load(super::Atomic::Relaxed))
            else {
                chunk += 1;
                at = 0;
                continue;
            };

            let from_start = at == 0;
            let mut stays = false;
            while freed < wanted && steps < STEPS && at < blocks.list.len() {
                let block = &mut blocks.list[at];
                at += 1;
                steps += 1;
                if !block.is_resident() {
                    continue;
                }

                let is_durable = block.frame().is_some_and(|frame| frame.batch <= durable);
                match Arc::get_mut(block) {
                    Some(block) if is_durable && !block.is_in_use() => freed += block.evict(),
                    _ => {
                        if ages {
                            block.age();
                        }
                        stays = true;
                    }
                }
            }

            if at >= blocks.list.len() {
                if from_start {
                    *blocks.is_warm.get_mut() = stays;
                }
                chunk += 1;
                at = 0;
            }
        }

        self.evict_hand = (chunk, at);
        freed
    }

    /// Passes dirty blocks that weren't used recently to the page store, while `fits` accepts a copy of this many bytes.
    /// `next_number` numbers them.
    pub(crate) fn write_unused(&mut self, next_number: &mut u64, mut fits: impl FnMut(usize) -> bool) {
        let Some((store, table)) = self.memory.store().cloned() else { return };
        let (mut chunk, mut at) = self.write_hand;
        let mut steps = 0;
        let mut begun = 0;
        while steps < STEPS && begun <= self.chunks.len() && self.memory.unwritten() > 0 {
            if chunk >= self.chunks.len() {
                chunk = 0;
                at = 0;
                if self.chunks.is_empty() {
                    break;
                }
            }

            begun += 1;
            steps += 1;
            let blocks = &self.chunks[chunk];
            if !blocks.is_warm.load(super::Atomic::Relaxed) {
                chunk += 1;
                at = 0;
                continue;
            }

            while steps < STEPS && at < blocks.list.len() {
                let block = &blocks.list[at];
                if block.frame().is_none()
                    && !block.is_in_use()
                    && let Some(body) = block.resident_body()
                {
                    if !fits(frame_bytes(block.live_bytes())) {
                        self.write_hand = (chunk, at);
                        return;
                    }
                    let number = *next_number;
                    *next_number += 1;
                    let (location, batch) = store.lock().append(table, number, &body.encode());
                    block.written(StoredFrame { location, number, batch });
                }

                at += 1;
                steps += 1;
            }

            if at >= blocks.list.len() {
                chunk += 1;
                at = 0;
            }
        }

        self.write_hand = (chunk, at);
    }

    /// The first `max` evicted blocks of a range. Its blocks in memory count as used. Stops when `bytes`, from which it
    /// subtracts the size of each block, is used up.
    pub(crate) fn evicted_in(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, max: usize, bytes: &mut usize) -> Vec<EvictedBlock> {
        let mut evicted = Vec::new();
        if self.chunks.is_empty() || self.evicted_blocks() == 0 {
            return evicted;
        }

        let (mut chunk, mut at) = match from {
            Bound::Included(key) | Bound::Excluded(key) => self.block_of(key),
            Bound::Unbounded => (0, 0),
        };

        let is_first = (chunk, at);
        while evicted.len() < max
            && *bytes > 0
            && let Some(blocks) = self.chunks.get(chunk)
        {
            let Some(block) = blocks.list.get(at) else {
                chunk += 1;
                at = 0;
                continue;
            };

            let is_behind = match to {
                Bound::Included(key) => block.first_key() > key,
                Bound::Excluded(key) => block.first_key() >= key,
                Bound::Unbounded => false,
            };
            if is_behind && (chunk, at) != is_first {
                break;
            }

            *bytes = bytes.saturating_sub(block.live_bytes().max(self.block_bytes));
            if block.is_resident() {
                block.touch();
            } else {
                evicted.extend(evicted_block(block));
            }
            at += 1;
        }

        evicted
    }

    /// The first key of the block before the one that would contain `key`, if there is one. Reads nothing.
    #[must_use]
    pub fn block_before(&self, key: &[u8]) -> Option<&[u8]> {
        self.chunks.first()?;
        let (chunk, at) = self.block_of(key);
        let before = self.chunks[chunk].list[..at].last().or_else(|| self.chunks[..chunk].last()?.list.last())?;
        Some(before.first_key())
    }

    /// Loads a block that was read, unless it was changed or loaded meanwhile. `is_to_be_written`: marks it dirty, so that it is
    /// written elsewhere. `None` when the bytes aren't a valid block.
    pub(crate) fn install(&mut self, first: &[u8], number: u64, bytes: Vec<u8>, is_to_be_written: bool) -> Option<()> {
        if self.chunks.is_empty() {
            return Some(());
        }

        let (chunk, at) = self.block_of(first);
        let blocks = &mut self.chunks[chunk];
        if blocks.list[at].frame().is_none_or(|frame| frame.number != number) {
            return Some(());
        }

        if !blocks.list[at].is_resident() {
            let body = Body::decode(bytes)?;
            blocks.warm();
            blocks.list[at].install(body);
        }

        if is_to_be_written
            && let Some(blocks) = Arc::get_mut(blocks)
            && let Some(block) = Arc::get_mut(&mut blocks.list[at])
        {
            block.forget_frame();
        }

        Some(())
    }

    /// Examines `max` blocks, beginning with the one that contains `from`, and marks those in `segments` (ascending) to be
    /// written elsewhere.
    pub(crate) fn mark_blocks_of(&mut self, from: &[u8], segments: &[u32], max: usize) -> MarkedBlocks {
        let mut found = MarkedBlocks::default();
        if self.chunks.is_empty() {
            return found;
        }

        let (mut chunk, mut at) = self.block_of(from);
        for _ in 0..max {
            let Some(blocks) = self.chunks.get_mut(chunk) else { return found };
            if at >= blocks.list.len() {
                chunk += 1;
                at = 0;
                continue;
            }

            let block = &blocks.list[at];
            if block.frame().is_some_and(|frame| segments.binary_search(&frame.location.segment).is_ok()) {
                if !block.is_resident() {
                    found.evicted.extend(evicted_block(block));
                } else if let Some(block) = Arc::get_mut(blocks).and_then(|blocks| Arc::get_mut(&mut blocks.list[at])) {
                    block.forget_frame();
                    found.blocks += 1;
                }
            }

            at += 1;
        }

        let next = self.chunks.get(chunk).and_then(|blocks| blocks.list.get(at));
        let next = next.or_else(|| self.chunks.get(chunk + 1).and_then(|blocks| blocks.list.first()));
        found.next = next.map(|block| block.first_key().into());
        found
    }

    /// Appends a block that recovery has found at `location`, which was written as `number`; returns its last key. `None` when the
    /// bytes aren't a valid block, or begin at or below `above`, the last key of the block before. `stays`: keeps the block in
    /// memory.
    pub(crate) fn adopt(
        &mut self,
        bytes: Vec<u8>,
        number: u64,
        location: FrameLocation,
        above: Option<&[u8]>,
        stays: bool,
    ) -> Option<Vec<u8>> {
        let body = Body::decode(bytes)?;
        if above.is_some_and(|above| body.key(0) <= above) {
            return None;
        }

        let last = body.key(body.len() - 1).to_vec();
        self.len += body.len();
        if let Some((store, _)) = self.memory.store() {
            store.lock().adopt(&location);
        }

        let mut block = Block::adopted(&self.memory, body, StoredFrame { location, number, batch: 0 });
        if !stays {
            block.evict();
        }

        if self.chunks.is_empty() {
            self.add_chunk(0, Vec::with_capacity(1));
        }

        let chunk = self.chunks.len() - 1;
        self.add_block(chunk, self.chunks[chunk].list.len(), block);
        self.settle();
        Some(last)
    }

    /// Calls `f` with all entries in order. Evicted blocks are read one at a time, and not kept.
    pub(crate) fn for_each(&self, mut f: impl FnMut(&[u8], &[u8])) {
        for block in self.chunks.iter().flat_map(|blocks| &blocks.list) {
            let mut visit = |body: &Body| {
                for (key, value) in (0..body.len()).map(|slot| body.entry(slot)) {
                    f(key, value);
                }
            };

            match (block.resident_body(), block.frame()) {
                (Some(body), _) => visit(body),
                (None, Some(frame)) => {
                    if let Some(body) = self.memory.read_now(frame.number, frame.location) {
                        visit(&body);
                    }
                }
                (None, None) => {}
            }
        }
    }
}

fn evicted_block(block: &Block) -> Option<EvictedBlock> {
    block.frame().map(|frame| EvictedBlock { first: block.first_key().into(), number: frame.number, location: frame.location })
}
