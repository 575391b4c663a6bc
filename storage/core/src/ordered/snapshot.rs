//! A snapshot of an ordered table.

use super::Chunk;
use super::block::BlockFrame;
use crate::page_store::{FrameLocation, StoreHandle};

/// Maximum number of blocks that are skipped in one call.
const SKIPPED_MAX: usize = 4096;

/// The blocks of a table at one moment, in order. The table stays writable, and copies a block before it changes it.
///
/// Processed blocks are released; written ones keep their location and space on the device.
#[derive(Debug)]
pub(crate) struct OrderedSnapshot {
    chunks: Vec<Chunk>,
    /// Chunks unchanged since the previous capture; `false` for those beyond the end.
    kept: Vec<bool>,
    chunk: usize,
    block: usize,
    /// The device locations of the processed blocks, in order.
    locations: Vec<(u64, FrameLocation)>,
    store: Option<StoreHandle>,
}

/// What [`OrderedSnapshot::next_unwritten`] found.
#[derive(Debug)]
pub(crate) enum NextBlock {
    /// An encoded block that isn't written.
    Unwritten(Vec<u8>),
    /// Only written blocks so far; call again.
    Passed,
    /// The end.
    End,
}

impl OrderedSnapshot {
    pub(super) fn new(chunks: Vec<Chunk>, store: Option<StoreHandle>) -> Self {
        Self { chunks, kept: Vec::new(), chunk: 0, block: 0, locations: Vec::new(), store }
    }

    /// Unchanged chunks for [`next_kept`](Self::next_kept).
    pub(super) fn keep(&mut self, kept: Vec<bool>) {
        self.kept = kept;
    }

    /// Skips the next chunk if it is unchanged since the previous capture; returns its first and last key.
    pub(crate) fn next_kept(&mut self) -> Option<(Vec<u8>, Vec<u8>)> {
        if self.block > 0 || !self.kept.get(self.chunk).is_some_and(|is_kept| *is_kept) {
            return None;
        }
        let blocks = std::mem::take(&mut self.chunks[self.chunk]);
        self.chunk += 1;
        let (first, last) = (blocks.list.first()?.body(), blocks.list.last()?.body());
        Some((first.key(0).to_vec(), last.key(last.len() - 1).to_vec()))
    }

    /// Whether the next block begins a chunk.
    pub(crate) fn is_at_chunk(&self) -> bool {
        self.block == 0
    }

    /// Whether all blocks were processed.
    pub(crate) fn is_over(&self) -> bool {
        self.chunk >= self.chunks.len()
    }

    /// Calls `f` with the entries of the next block, in order; returns whether there was one. Frees it unless the table shares
    /// it.
    pub(crate) fn take_block(&mut self, mut f: impl FnMut(&[u8], &[u8])) -> bool {
        let Some(blocks) = self.chunks.get(self.chunk) else { return false };
        if let Some(block) = blocks.list.get(self.block) {
            let body = block.body();
            (0..body.len()).map(|slot| body.entry(slot)).for_each(|(key, value)| f(key, value));
            self.block += 1;
        }
        if self.block >= blocks.list.len() {
            self.chunks[self.chunk] = Chunk::default();
            (self.chunk, self.block) = (self.chunk + 1, 0);
        }
        self.chunk < self.chunks.len()
    }

    /// Skips written blocks and returns the next one that isn't.
    pub(crate) fn next_unwritten(&mut self) -> NextBlock {
        for _ in 0..SKIPPED_MAX {
            let Some(blocks) = self.chunks.get(self.chunk) else { return NextBlock::End };
            let Some(block) = blocks.list.get(self.block) else {
                self.chunks[self.chunk] = Chunk::default();
                (self.chunk, self.block) = (self.chunk + 1, 0);
                continue;
            };
            match (block.frame(), block.resident_body()) {
                (Some(frame), _) => {
                    // The table may change the block at any time, and free its space.
                    if let Some(store) = &self.store {
                        store.lock().adopt(&frame.location);
                    }
                    self.locations.push((frame.number, frame.location));
                    self.block += 1;
                }
                (None, Some(body)) => return NextBlock::Unwritten(body.encode()),
                // A block that isn't written is in memory.
                (None, None) => self.block += 1,
            }
        }
        NextBlock::Passed
    }

    /// Sets where the block of `next_unwritten` was written to.
    pub(crate) fn written(&mut self, location: FrameLocation, number: u64, batch: u64) {
        if let Some(block) = self.chunks.get(self.chunk).and_then(|blocks| blocks.list.get(self.block)) {
            block.written(BlockFrame { location, number, batch });
        }
    }

    /// The device locations of all blocks, in order. All must be written.
    pub(crate) fn locations(&self) -> &[(u64, FrameLocation)] {
        &self.locations
    }
}

impl Drop for OrderedSnapshot {
    fn drop(&mut self) {
        if let Some(store) = &self.store {
            let mut store = store.lock();
            self.locations.iter().for_each(|(_, location)| store.release(location));
        }
    }
}
