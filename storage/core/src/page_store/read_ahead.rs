//! Reads frames for a capture or a scan without blocking, a few ahead of their use.

use super::{FrameLocation, ReadTicket, StoreHandle, StoredFrame};
use crate::shard::TableId;

/// Maximum number of frames that are requested ahead.
pub(crate) const READ_AHEAD_FRAMES: usize = 32;
/// Frames that are requested ahead take at most this part of the shard's budget.
const BUDGET_PART: usize = 32;

/// The reads of one capture or scan.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    store: Option<StoreHandle>,
    budget_bytes: usize,
    reads: Vec<(FrameLocation, ReadTicket)>,
    is_waiting: bool,
    is_abandoned: bool,
}

impl ReadAhead {
    pub(crate) fn new(store: Option<StoreHandle>, budget_bytes: usize) -> Self {
        Self { store, budget_bytes, reads: Vec::new(), is_waiting: false, is_abandoned: false }
    }

    /// Collects the device's completions. Call it before each slice.
    pub(crate) fn poll(&mut self) {
        let was_waiting = std::mem::take(&mut self.is_waiting);
        if let Some(store) = self.store.as_ref().filter(|_| was_waiting || !self.reads.is_empty()) {
            // An error stays in the page store.
            let _ = store.lock().step(false);
        }
    }

    /// Whether [`take`](Self::take) has come back empty-handed since the last poll.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// From now on nothing is read, and all frames seem empty.
    pub(crate) fn abandon(&mut self) {
        self.is_abandoned = true;
        self.forget_all();
    }

    /// Requests a frame that is needed soon; returns whether further ones may be requested.
    pub(crate) fn request(&mut self, table: TableId, frame: &StoredFrame) -> bool {
        if self.position(&frame.location).is_some() {
            return true;
        }
        let bytes = self.reads.iter().map(|(location, _)| location.bytes()).sum::<usize>() + frame.location.bytes();
        let fits = self.reads.len() < READ_AHEAD_FRAMES && bytes <= self.budget_bytes / BUDGET_PART;
        fits && !self.is_abandoned && self.start(table, frame, false)
    }

    /// The content of the frame that is needed now; `None` while it is on its way, or if the store has failed.
    pub(crate) fn take(&mut self, table: TableId, frame: &StoredFrame) -> Option<Vec<u8>> {
        if self.is_abandoned {
            return Some(Vec::new());
        }

        let bytes = match self.position(&frame.location) {
            Some(at) => self.arrived(at),
            None => {
                self.start(table, frame, true);
                None
            }
        };
        self.is_waiting |= bytes.is_none();
        bytes
    }

    /// Drops the read of a frame whose content is in memory again.
    pub(crate) fn forget(&mut self, location: &FrameLocation) {
        if let (Some(at), Some(store)) = (self.position(location), &self.store) {
            store.lock().forget_read(self.reads.swap_remove(at).1);
        }
    }

    /// Drops the reads of all other frames.
    pub(crate) fn retain(&mut self, is_needed: impl Fn(&FrameLocation) -> bool) {
        while let Some((location, _)) = self.reads.iter().copied().find(|(location, _)| !is_needed(location)) {
            self.forget(&location);
        }
    }

    fn forget_all(&mut self) {
        if let Some(store) = &self.store {
            for (_, ticket) in self.reads.drain(..) {
                store.lock().forget_read(ticket);
            }
        }
    }

    fn position(&self, location: &FrameLocation) -> Option<usize> {
        self.reads.iter().position(|(requested, _)| requested == location)
    }

    fn arrived(&mut self, at: usize) -> Option<Vec<u8>> {
        let mut store = self.store.as_ref()?.lock();
        let read = store.take_read(self.reads[at].1)?;
        self.reads.swap_remove(at);
        read.map_err(|error| store.fail(error)).ok()
    }

    fn start(&mut self, table: TableId, frame: &StoredFrame, is_needed_now: bool) -> bool {
        let Some(store) = &self.store else { return false };
        let mut store = store.lock();
        let fits = store.shard_bytes() + frame.location.bytes() <= self.budget_bytes;

        // Waiting for memory only helps while writes are about to free some.
        let is_allowed = fits || is_needed_now && store.unwritten_bytes() == 0;
        if frame.batch > store.durable_batch() || !is_allowed {
            if is_needed_now {
                // The batch may be too short to be written by itself. An error stays in the page store.
                let _ = store.step_slice();
            }
            return false;
        }

        let ticket = store.start_read(table, frame.number, frame.location);
        self.reads.extend(ticket.map(|ticket| (frame.location, ticket)));
        ticket.is_some()
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.forget_all();
    }
}
