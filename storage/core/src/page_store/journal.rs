//! A queue of changes that the next capture needs. With a device, only its last piece is in memory.

use std::collections::VecDeque;

use super::{READ_AHEAD_FRAMES, ReadAhead, StoreHandle, StoredFrame, frame_bytes};
use crate::shard::TableId;

/// Longest piece, unless one entry is longer.
const PIECE_BYTES_MAX: usize = 16 << 10;
/// The page number in the frames of journals.
const PAGE_NUMBER: u64 = u64::MAX;

#[derive(Debug)]
enum Piece {
    Resident(Vec<u8>),
    Stored(StoredFrame),
}

/// Self-delimiting entries, in the order of their arrival. No entry spans two pieces.
#[derive(Debug)]
pub(crate) struct Journal {
    store: Option<(StoreHandle, TableId)>,
    piece_bytes: usize,
    full: VecDeque<Piece>,
    open: Vec<u8>,
    /// Memory of the full pieces.
    resident_bytes: usize,
    pushed_bytes: usize,
}

impl Journal {
    pub(crate) fn new(store: Option<(StoreHandle, TableId)>, piece_bytes: usize) -> Self {
        let piece_bytes = piece_bytes.min(PIECE_BYTES_MAX);
        Self { store, piece_bytes, full: VecDeque::new(), open: Vec::new(), resident_bytes: 0, pushed_bytes: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.full.is_empty() && self.open.is_empty()
    }

    /// Bytes of all entries that were ever pushed.
    pub(crate) fn pushed_bytes(&self) -> usize {
        self.pushed_bytes
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.full.capacity() * size_of::<Piece>() + self.resident_bytes + self.open.capacity()
    }

    /// An upper bound on the memory that entries take in addition to twice their own length.
    pub(crate) fn room_for_entries(&self) -> usize {
        frame_bytes(self.piece_bytes) + self.piece_bytes + self.full.capacity().max(4) * size_of::<Piece>()
    }

    /// Appends an entry made of these parts.
    pub(crate) fn push(&mut self, parts: &[&[u8]]) {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if !self.open.is_empty() && self.open.len() + bytes > self.piece_bytes {
            self.close_piece();
        }

        let needed = self.open.len() + bytes;
        if needed > self.open.capacity() {
            // Most journals stay short, so the first piece grows gradually.
            let room = if self.full.is_empty() { (2 * needed).min(self.piece_bytes) } else { self.piece_bytes };
            self.open.reserve_exact(room.max(needed) - self.open.len());
        }

        for part in parts {
            self.open.extend_from_slice(part);
        }
        self.pushed_bytes += bytes;
    }

    #[cold]
    fn close_piece(&mut self) {
        let piece = std::mem::take(&mut self.open);
        self.full.push_back(match &self.store {
            Some((store, table)) => {
                let (location, batch) = store.lock().append(*table, PAGE_NUMBER, &piece);
                Piece::Stored(StoredFrame { location, number: PAGE_NUMBER, batch })
            }
            None => {
                self.resident_bytes += piece.capacity();
                Piece::Resident(piece)
            }
        });
    }

    /// Removes the oldest piece; `None` while it is on its way from the device.
    pub(crate) fn pop(&mut self, reads: &mut ReadAhead) -> Option<Vec<u8>> {
        if let (Some(Piece::Stored(frame)), Some((store, table))) = (self.full.front(), &self.store) {
            let bytes = reads.take(*table, frame);
            let mut ahead = self.full.iter().skip(1).take(READ_AHEAD_FRAMES);
            ahead.all(|piece| matches!(piece, Piece::Stored(frame) if reads.request(*table, frame)));
            let bytes = bytes?;
            store.lock().release(&frame.location);
            self.full.pop_front();
            return Some(bytes);
        }

        if let Some(Piece::Resident(bytes)) = self.full.pop_front() {
            self.resident_bytes -= bytes.capacity();
            return Some(bytes);
        }

        Some(std::mem::take(&mut self.open))
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        let Some((store, _)) = &self.store else { return };
        for piece in &self.full {
            if let Piece::Stored(frame) = piece {
                store.lock().release(&frame.location);
            }
        }
    }
}
