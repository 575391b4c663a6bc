//! A block of an ordered table: sorted key-value pairs, in memory or only on the device.
//!
//! ```text
//! unwritten ─▶ written: has a frame ─▶ durable, so its body may go: the first key stays ─▶ read again by who needs it
//!     ▲─────────── changed ◀──────────────────────────────────────────────────────────────────────┘
//! ```

use std::cmp::Ordering;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering as Atomic};
use std::sync::{Arc, OnceLock};

use super::block_memory::BlockMemory;
use super::body::{Body, entry_bytes};
use crate::bugs::{self, Bug};
use crate::page_store::StoredFrame;

#[derive(Debug)]
pub(super) struct Block {
    /// The first eight bytes of the first key, big endian and zero-padded.
    fence: u64,
    /// The first key, once the block has been evicted; until then it is only in the body.
    first: Option<Box<[u8]>>,
    /// Entries in it.
    len: usize,
    /// Bytes of entries that are in use.
    live_bytes: usize,
    /// `None` while the block is evicted.
    body: OnceLock<Box<Body>>,
    frame: OnceLock<StoredFrame>,
    /// How many more passes of the eviction the block survives; [`USED`] after each use.
    passes_left: AtomicU8,
    /// Bytes charged to the memory account.
    charged: AtomicUsize,
    memory: Arc<BlockMemory>,
}

/// A used block survives two eviction passes, so that a fetched block can be used.
const USED: u8 = 3;

/// The overhead of an `Arc`.
const ARC_BYTES: usize = 16;

/// The first eight bytes of a key as a number that sorts like them.
#[inline(always)]
pub(super) fn key_prefix(key: &[u8]) -> u64 {
    match key.first_chunk::<8>() {
        Some(eight) => u64::from_be_bytes(*eight),
        None => key.iter().enumerate().fold(0, |prefix, (i, byte)| prefix | u64::from(*byte) << (56 - 8 * i)),
    }
}

impl Clone for Block {
    /// The copy will be changed, so it has no place on the device.
    fn clone(&self) -> Self {
        Self::of_body(&self.memory, self.body().clone())
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.memory.recharge(*self.charged.get_mut(), 0);
        if self.body.get().is_none() {
            self.memory.count_loaded();
        }
        match self.frame.take() {
            Some(frame) => self.release(&frame),
            None => self.memory.count_unwritten(false),
        }
    }
}

impl Block {
    /// An unwritten block. It must have an entry, or get one immediately.
    pub(super) fn of_body(memory: &Arc<BlockMemory>, body: Body) -> Self {
        memory.count_unwritten(true);
        let mut block = Self {
            fence: 0,
            first: None,
            len: 0,
            live_bytes: body.encoded_bytes(),
            body: OnceLock::from(Box::new(body)),
            frame: OnceLock::new(),
            passes_left: AtomicU8::new(USED),
            charged: AtomicUsize::new(0),
            memory: Arc::clone(memory),
        };
        block.settle();
        block
    }

    /// A block that recovery has found. It now owns its space on the device.
    pub(super) fn adopted(memory: &Arc<BlockMemory>, body: Body, frame: StoredFrame) -> Self {
        let block = Self::of_body(memory, body);
        block.written(frame);
        block.passes_left.store(0, Atomic::Relaxed);
        block
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn live_bytes(&self) -> usize {
        self.live_bytes
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        let body = self.body.get().map_or(0, |body| body.allocated_bytes());
        ARC_BYTES + size_of::<Self>() + body + self.first.as_ref().map_or(0, |first| first.len())
    }

    /// Updates length, first key and accounting after a change of the body.
    fn settle(&mut self) {
        if let Some(body) = self.body.get() {
            self.len = body.len();
            if self.len > 0 {
                self.fence = key_prefix(body.key(0));
            }
        }
        self.recharge();
    }

    /// Relaxed: there is one writer; loading goes through a shared reference.
    fn recharge(&self) {
        let before = self.charged.load(Atomic::Relaxed);
        let now = self.allocated_bytes();
        if now != before {
            self.memory.recharge(before, now);
            self.charged.store(now, Atomic::Relaxed);
        }
    }

    // === eviction and loading

    pub(super) fn is_resident(&self) -> bool {
        self.body.get().is_some()
    }

    /// The entries. Blocks to read them if evicted; if the read fails, the body is empty and the page store records the error.
    #[inline(always)]
    pub(super) fn body(&self) -> &Body {
        match self.body.get() {
            Some(body) => {
                if self.passes_left.load(Atomic::Relaxed) != USED {
                    self.touch();
                }
                body
            }
            None => self.load(),
        }
    }

    /// The entries, if they are in memory. Doesn't count as a use.
    pub(super) fn resident_body(&self) -> Option<&Body> {
        self.body.get().map(|body| &**body)
    }

    #[cold]
    fn load(&self) -> &Body {
        let read = self.frame.get().and_then(|frame| self.memory.read_now(frame.number, frame.location));
        self.install(read.unwrap_or_default())
    }

    /// Installs entries that were read from the device.
    pub(super) fn install(&self, body: Body) -> &Body {
        self.touch();
        let body = self.body.get_or_init(|| {
            self.memory.count_loaded();
            Box::new(body)
        });
        self.recharge();
        body
    }

    /// Evicts a durable block; returns the bytes freed.
    pub(super) fn evict(&mut self) -> usize {
        let Some(body) = self.body.take() else { return 0 };
        if self.first.is_none() && body.len() > 0 {
            self.first = Some(body.key(0).into());
        }

        let freed = body.allocated_bytes();
        drop(body);
        self.memory.count_evicted();
        self.recharge();
        freed
    }

    /// Marks the block as used.
    pub(super) fn touch(&self) {
        self.passes_left.store(USED, Atomic::Relaxed);
    }

    /// Whether it was used recently.
    pub(super) fn is_in_use(&self) -> bool {
        self.passes_left.load(Atomic::Relaxed) > 0
    }

    /// Counts a pass of the eviction.
    pub(super) fn age(&self) {
        let left = self.passes_left.load(Atomic::Relaxed);
        self.passes_left.store(left.saturating_sub(1), Atomic::Relaxed);
    }

    pub(super) fn frame(&self) -> Option<&StoredFrame> {
        self.frame.get()
    }

    /// Records the block's location on the device, unless it already has one.
    pub(super) fn written(&self, frame: StoredFrame) {
        if self.frame.set(frame).is_ok() {
            self.memory.count_unwritten(false);
        } else {
            self.release(&frame);
        }
    }

    fn release(&self, frame: &StoredFrame) {
        if let Some((store, _)) = self.memory.store() {
            store.lock().release(&frame.location);
        }
    }

    /// The written copy is out of date, or is to be written elsewhere.
    #[inline(always)]
    pub(super) fn forget_frame(&mut self) {
        if self.frame.get().is_some()
            && let Some(frame) = self.frame.take()
        {
            self.release(&frame);
            self.memory.count_unwritten(true);
        }
    }

    // === contents

    /// Compares the block's first key with `key`. The block isn't empty.
    #[inline(always)]
    pub(super) fn first_cmp(&self, key: &[u8], prefix: u64) -> Ordering {
        self.fence.cmp(&prefix).then_with(|| crate::key_order::compare(self.first_key(), key))
    }

    /// The first key. Empty for a block that couldn't be read and was never evicted.
    pub(super) fn first_key(&self) -> &[u8] {
        match (&self.first, self.body.get()) {
            (Some(first), _) => first,
            (None, Some(body)) if body.len() > 0 => body.key(0),
            (None, _) => &[],
        }
    }

    /// Changes the entries.
    pub(super) fn change<R>(&mut self, f: impl FnOnce(&mut Body, &mut usize) -> R) -> R {
        self.body();
        if !bugs::is_on(Bug::StaleBlocks) {
            self.forget_frame();
        }
        self.first = None;

        // `body` has loaded it.
        let body = self.body.get_mut().expect("a block whose entries were asked for has some, or an empty list of them");
        let result = f(body, &mut self.live_bytes);
        self.settle();
        result
    }

    pub(super) fn insert(&mut self, slot: usize, key: &[u8], value: &[u8]) {
        self.change(|body, live| {
            body.insert(slot, key, value);
            *live += entry_bytes(key, value);
        });
    }

    pub(super) fn remove(&mut self, slot: usize) {
        self.change(|body, live| {
            *live -= body.entry_len(slot);
            body.remove(slot);
        });
    }

    /// Removes the first `count` entries.
    pub(super) fn remove_first(&mut self, count: usize) {
        self.change(|body, live| {
            *live -= (0..count).map(|slot| body.entry_len(slot)).sum::<usize>();
            body.remove_first(count);
        });
    }

    /// Packs the entries, with room for `spare_bytes` more.
    pub(super) fn pack(&mut self, spare_bytes: usize) {
        self.change(|body, _| *body = body.part(0, body.len(), spare_bytes));
    }

    /// Keeps the entries below `slot`; returns the rest as a new block.
    pub(super) fn split_off(&mut self, slot: usize) -> Self {
        let upper = self.body().part(slot, self.body().len(), 0);
        let upper = Self::of_body(&self.memory, upper);
        self.change(|body, live| {
            *body = body.part(0, slot, 0);
            *live = body.encoded_bytes();
        });
        upper
    }

    /// Adds all entries of another block, whose keys are above all of this one's.
    pub(super) fn append(&mut self, other: &Self) {
        let other = other.body();
        self.change(|body, live| {
            let added = other.encoded_bytes();
            *body = body.part(0, body.len(), added);
            body.append(other, 0, other.len());
            *live += added;
        });
    }

    /// The slot that splits the bytes roughly in half; never 0 with two entries or more.
    pub(super) fn middle(&self) -> usize {
        let body = self.body();
        let mut bytes = 0;
        for slot in 0..body.len() {
            bytes += body.entry_len(slot);
            if bytes * 2 >= self.live_bytes {
                return (slot + 1).clamp(1, (body.len() - 1).max(1));
            }
        }

        body.len()
    }
}
