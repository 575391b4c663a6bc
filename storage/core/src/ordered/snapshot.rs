//! A snapshot of an ordered table, for a fold-over checkpoint.

use super::Chunk;
use crate::page_store::{FrameLocation, StoreHandle, StoredFrame};

/// Maximum number of blocks that are skipped in one call.
const SKIPPED_MAX: usize = 4096;

/// The blocks of a table at one moment, in order. The table stays writable, and copies a block before it changes it.
///
/// Processed blocks are released; written ones keep their location and space on the device.
#[derive(Debug)]
pub(crate) struct OrderedSnapshot {
    chunks: Vec<Chunk>,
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
        Self { chunks, chunk: 0, block: 0, locations: Vec::new(), store }
    }

    /// Skips written blocks and returns the next one that isn't.
    pub(crate) fn next_unwritten(&mut self) -> NextBlock {
        for _ in 0..SKIPPED_MAX {
            let Some(blocks) = self.chunks.get(self.chunk) else { return NextBlock::End };
            let Some(block) = blocks.list.get(self.block) else {
                self.chunks[self.chunk] = Chunk::default();
                self.chunk += 1;
                self.block = 0;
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
            block.written(StoredFrame { location, number, batch });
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
            for (_, location) in &self.locations {
                store.release(location);
            }
        }
    }
}
