//! Accounting of the blocks of an ordered table, and access to evicted ones.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::body::Body;
use crate::page_store::{FrameLocation, StoreHandle};
use crate::shard::TableId;

/// Shared by all blocks of a table and by checkpoints' copies of them: a block counts until its last copy is dropped.
pub(super) struct BlockMemory {
    /// Bytes of this table's blocks.
    own: AtomicUsize,
    /// The counter of the whole shard.
    shard: Arc<AtomicUsize>,
    /// Evicted blocks.
    evicted: AtomicUsize,
    /// Blocks that were changed since they were written, or never were written.
    unwritten: AtomicUsize,
    store: Option<(StoreHandle, TableId)>,
}

impl fmt::Debug for BlockMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlockMemory({} B, {} blocks evicted)", self.bytes(), self.evicted())
    }
}

// All relaxed: single-writer counters that need no ordering.
impl BlockMemory {
    pub(super) fn new(shard: Arc<AtomicUsize>, store: Option<(StoreHandle, TableId)>) -> Arc<Self> {
        Arc::new(Self { own: AtomicUsize::new(0), shard, evicted: AtomicUsize::new(0), unwritten: AtomicUsize::new(0), store })
    }

    pub(super) fn bytes(&self) -> usize {
        self.own.load(Ordering::Relaxed)
    }

    pub(super) fn evicted(&self) -> usize {
        self.evicted.load(Ordering::Relaxed)
    }

    pub(super) fn unwritten(&self) -> usize {
        self.unwritten.load(Ordering::Relaxed)
    }

    pub(super) fn store(&self) -> Option<&(StoreHandle, TableId)> {
        self.store.as_ref()
    }

    /// Updates the bytes of one block.
    pub(super) fn recharge(&self, before: usize, after: usize) {
        // Wrapping addition of the difference, in either direction.
        self.own.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        self.shard.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    pub(super) fn count_evicted(&self) {
        self.evicted.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_loaded(&self) {
        self.evicted.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn count_unwritten(&self, is_unwritten: bool) {
        self.unwritten.fetch_add(if is_unwritten { 1 } else { usize::MAX }, Ordering::Relaxed);
    }

    /// Reads a block and waits for it. On failure the page store records the error.
    pub(super) fn read_now(&self, number: u64, location: FrameLocation) -> Option<Body> {
        let (store, table) = self.store.as_ref()?;
        let mut store = store.lock();
        match store.read_now(*table, number, location) {
            Ok(bytes) => {
                let body = Body::decode(bytes);
                if body.is_none() {
                    store.fail_page(&location, NO_ENTRIES);
                }
                body
            }
            Err(error) => {
                store.fail(error);
                None
            }
        }
    }
}

/// The message for a block with a valid checksum and invalid content.
pub(crate) const NO_ENTRIES: &str = "invalid entries";
