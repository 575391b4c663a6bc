//! Captures an ordered table as it was at a cut.
//!
//! A checkpoint holds the table as a *base*, in chunks of about a megabyte, and a *log* of the puts and removals since. A capture
//! either adds to the log, or rewrites the chunks that differ from the base and so empties the log. It rewrites them when the log
//! would exceed a quarter of their size: scattered changes cost their entries, and dense or repeated ones their chunks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::block::Block;
use super::body::split_entry;
use super::{Chunk, Location, OrderedRange, OrderedTable};
use crate::bugs::{self, Bug};
use crate::memory::Account;
use crate::page_store::{Journal, READ_AHEAD_FRAMES, ReadAhead, StoreHandle, StoredFrame, frame_bytes};
use crate::shard::TableId;

/// The value length of a removed key in the log.
pub(crate) const REMOVED_LENGTH: u32 = u32::MAX;
/// The log takes at most this part of the changed chunks' size.
const LOG_PART: usize = 4;
/// Changed chunks with up to this many blocks are simply rewritten.
const REWRITTEN_BLOCKS_MAX: usize = 16;
/// Each addition to the log counts as at least this many blocks, as it keeps a file alive.
const ADDITION_BLOCKS_MIN: usize = 4;
/// The journal's limit without a device.
const JOURNAL_BYTES_MAX: usize = 32 << 20;
/// A piece of the journal has the size of this many blocks.
const PIECE_BLOCKS: usize = 4;
/// Blocks that one call of [`OrderedCapture::spill`] passes.
const SPILLED_BLOCKS_MAX: usize = 4096;

/// The puts and removals since the last cut.
#[derive(Debug)]
pub(super) struct Changes {
    /// Key length (4), value length (4) or [`REMOVED_LENGTH`], key, value.
    journal: Journal,
    /// The length of the log in the last checkpoint.
    logged_bytes: usize,
    /// The journal's length at which it is next compared with its limit.
    check_at_bytes: usize,
}

impl Changes {
    pub(super) fn allocated_bytes(&self) -> usize {
        size_of::<Self>() + self.journal.allocated_bytes()
    }

    /// An upper bound on the memory for entries of this total length.
    pub(super) fn room_for(&self, bytes: usize) -> usize {
        self.journal.room_for_entries() + 2 * bytes
    }

    /// The lengths were checked to fit.
    fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        let value_length = value.map_or(REMOVED_LENGTH, |value| value.len() as u32);
        self.journal.push(&[&(key.len() as u32).to_le_bytes(), &value_length.to_le_bytes(), key, value.unwrap_or_default()]);
    }
}

impl OrderedTable {
    /// The number of blocks in chunks that differ from the base.
    fn changed_blocks(&self) -> usize {
        self.chunks.iter().filter(|blocks| !blocks.is_captured.load(Ordering::Relaxed)).map(|blocks| blocks.list.len()).sum()
    }

    /// The journal's length at which rewriting the changed chunks is better.
    fn journal_limit_bytes(&self) -> usize {
        let logged_bytes = self.changes.as_ref().map_or(0, |changes| changes.logged_bytes);
        let limit = (self.changed_blocks() * self.block_bytes / LOG_PART).saturating_sub(logged_bytes);
        if self.memory.store().is_some() { limit } else { limit.min(JOURNAL_BYTES_MAX) }
    }

    /// Records a put, or a removal if there is no value. Gives up the journal when it gets too long.
    #[inline(never)]
    pub(super) fn note_change(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(changes) = &self.changes else { return };
        let value_bytes = value.map_or(0, <[u8]>::len);
        let bytes = changes.journal.pushed_bytes() + key.len() + value_bytes;
        let is_due = bytes >= changes.check_at_bytes;
        if value_bytes == REMOVED_LENGTH as usize || is_due && bytes > self.journal_limit_bytes() {
            self.changes = None;
        }

        let Some(changes) = &mut self.changes else { return };
        if is_due {
            // Finding the limit visits all chunks, so it is done ever more rarely.
            changes.check_at_bytes = bytes + bytes / 4;
        }

        if value.is_some() || !bugs::is_on(Bug::ChangesForgetRemovals) {
            changes.push(key, value);
        }
    }

    /// Records the removal of the `count` entries before `end`, unless they are many or would have to be read.
    pub(super) fn note_removal_below(&mut self, end: Location, count: usize) {
        let Some(changes) = self.changes.as_ref().filter(|_| count > 0) else { return };
        let (chunk, block, _) = end;
        let before = self.chunks[..chunk].iter().flat_map(|blocks| &blocks.list).chain(&self.chunks[chunk].list[..block]);
        let bytes = before.clone().map(|block| block.live_bytes()).sum::<usize>() + changes.journal.pushed_bytes();
        let is_too_long = bytes >= changes.check_at_bytes && bytes > self.journal_limit_bytes();

        let is_listed = !is_too_long && before.clone().all(|block| block.is_resident());
        if let Some(mut changes) = self.changes.take().filter(|_| is_listed) {
            for (key, _) in OrderedRange::new(self, (0, 0, 0), end) {
                changes.push(key, None);
            }
            self.changes = Some(changes);
        }
    }

    /// Stops listing changes, as if the table had never been captured. Returns whether it is known to be as at the last cut.
    pub(crate) fn forget_captures(&mut self) -> bool {
        let changes = self.changes.take();
        for blocks in &self.chunks {
            blocks.is_captured.store(false, Ordering::Relaxed);
        }
        self.settle();
        changes.is_some_and(|changes| changes.journal.is_empty())
    }

    /// Begins a capture of the table, or of its changes since the last one. The cost is per chunk.
    pub(crate) fn begin_capture(&mut self, table: TableId, wants_whole: bool) -> OrderedCapture {
        let is_logged = |changes: &Changes| {
            let is_short = || changes.journal.pushed_bytes() <= self.journal_limit_bytes();
            changes.journal.is_empty() || self.changed_blocks() > REWRITTEN_BLOCKS_MAX && is_short()
        };
        let is_logged = !wants_whole && self.changes.as_deref().is_some_and(is_logged);
        let mut capture = OrderedCapture {
            table,
            keeps_all: is_logged,
            journal: Journal::new(None, 0),
            pieces: VecDeque::new(),
            spilled: 0,
            listed_bytes: 0,
            store: self.memory.store().map(|(store, _)| store.clone()),
            account: Account::new(self.account.shard_bytes()),
        };

        let mut logged_bytes = 0;
        if let Some(changes) = self.changes.take().filter(|_| is_logged) {
            let added_bytes = changes.journal.pushed_bytes();
            let least_bytes = if added_bytes > 0 { ADDITION_BLOCKS_MIN * self.block_bytes } else { 0 };
            logged_bytes = changes.logged_bytes + added_bytes.max(least_bytes);
            capture.journal = changes.journal;
        } else {
            let piece = |blocks: &Chunk| match blocks.is_captured.swap(true, Ordering::Relaxed) && !wants_whole {
                true => Piece::Unchanged(Arc::clone(blocks)),
                false => Piece::Changed(Arc::clone(blocks)),
            };
            capture.pieces = self.chunks.iter().map(piece).collect();
        }

        let journal = Journal::new(self.memory.store().cloned(), PIECE_BLOCKS * self.block_bytes);
        self.changes = Some(Box::new(Changes { journal, logged_bytes, check_at_bytes: self.block_bytes }));
        self.settle();
        capture.settle();
        capture
    }
}

/// A block as of the cut.
#[derive(Debug)]
enum Source {
    /// The table copies it before it changes it, and can't evict it.
    Shared(Arc<Block>),
    /// Its space on the device is kept for the capture.
    Stored(StoredFrame),
}

impl Source {
    /// Where it has to be read from; `None` if it is in memory.
    fn evicted_frame(&self) -> Option<&StoredFrame> {
        match self {
            Self::Shared(block) => block.frame().filter(|_| !block.is_resident()),
            Self::Stored(frame) => Some(frame),
        }
    }
}

/// A chunk as of the cut. The first two kinds share it with the table, and turn into the last two when they are opened.
#[derive(Debug)]
enum Piece {
    Unchanged(Chunk),
    Changed(Chunk),
    /// The first keys of the first and the last block.
    Kept(Vec<u8>, Vec<u8>),
    Blocks(VecDeque<Source>),
}

impl Piece {
    /// Lets go of the chunk; returns the memory that it takes instead.
    fn open(&mut self) -> usize {
        let key = |block: Option<&Arc<Block>>| block.map_or_else(Vec::new, |block| block.first_key().to_vec());
        *self = match self {
            Self::Unchanged(blocks) => Self::Kept(key(blocks.list.first()), key(blocks.list.last())),
            Self::Changed(blocks) => Self::Blocks(blocks.list.iter().cloned().map(Source::Shared).collect()),
            Self::Kept(..) | Self::Blocks(_) => return 0,
        };
        self.allocated_bytes()
    }

    fn allocated_bytes(&self) -> usize {
        match self {
            Self::Unchanged(_) | Self::Changed(_) => 0,
            Self::Kept(first, last) => first.capacity() + last.capacity(),
            Self::Blocks(blocks) => blocks.capacity() * size_of::<Source>(),
        }
    }
}

/// What [`OrderedCapture::step`] has done.
#[derive(Debug)]
pub(crate) enum CaptureStep {
    /// The previous checkpoint's base and log stay valid.
    KeptAll,
    /// The blocks of the previous checkpoint's base that begin between these keys stay valid.
    Kept(Vec<u8>, Vec<u8>),
    /// Entries to add to the log.
    Changes(Vec<u8>),
    /// The entries of a block were passed on.
    Block { ends_chunk: bool },
    /// The device has to deliver first.
    Waiting,
    /// The capture is complete.
    End,
}

/// A running capture of a table.
#[derive(Debug)]
pub(crate) struct OrderedCapture {
    table: TableId,
    keeps_all: bool,
    journal: Journal,
    pieces: VecDeque<Piece>,
    /// This many pieces share nothing with the table any more.
    spilled: usize,
    /// Memory of the opened pieces.
    listed_bytes: usize,
    store: Option<StoreHandle>,
    account: Account,
}

impl OrderedCapture {
    pub(crate) fn table(&self) -> TableId {
        self.table
    }

    fn settle(&mut self) {
        self.account.settle(self.journal.allocated_bytes() + self.pieces.capacity() * size_of::<Piece>() + self.listed_bytes);
    }

    /// Does the next step; calls `f` with the entries of a block, in order.
    pub(crate) fn step(&mut self, reads: &mut ReadAhead, f: impl FnMut(&[u8], &[u8])) -> CaptureStep {
        let step = self.next(reads, f);
        self.settle();
        step
    }

    fn next(&mut self, reads: &mut ReadAhead, mut f: impl FnMut(&[u8], &[u8])) -> CaptureStep {
        if std::mem::take(&mut self.keeps_all) {
            return CaptureStep::KeptAll;
        }
        if !self.journal.is_empty() {
            return self.journal.pop(reads).map_or(CaptureStep::Waiting, CaptureStep::Changes);
        }
        let Some(piece) = self.pieces.front_mut() else { return CaptureStep::End };
        self.listed_bytes += piece.open();

        let Piece::Blocks(blocks) = piece else {
            let Some(Piece::Kept(first, last)) = self.pop_piece() else { unreachable!("the piece was opened") };
            return CaptureStep::Kept(first, last);
        };

        if let Some(frame) = blocks.front().and_then(Source::evicted_frame) {
            let read = reads.take(self.table, frame);
            if read.is_none() || blocks.len().is_multiple_of(READ_AHEAD_FRAMES / 4) {
                let ahead = blocks.iter().skip(1).take(READ_AHEAD_FRAMES);
                ahead.filter_map(Source::evicted_frame).all(|frame| reads.request(self.table, frame));
            }

            let Some(bytes) = read else { return CaptureStep::Waiting };
            let mut rest = bytes.as_slice();
            while let Some((key, value, behind)) = split_entry(rest) {
                f(key, value);
                rest = behind;
            }
        } else if let Some(Source::Shared(block)) = blocks.front()
            && let Some(body) = block.resident_body()
        {
            if let Some(frame) = block.frame() {
                reads.forget(&frame.location);
            }
            for (key, value) in (0..body.len()).map(|slot| body.entry(slot)) {
                f(key, value);
            }
        }

        if let (Some(Source::Stored(frame)), Some(store)) = (blocks.pop_front(), &self.store) {
            store.lock().release(&frame.location);
        }

        let ends_chunk = blocks.is_empty();
        if ends_chunk {
            self.pop_piece();
        }

        CaptureStep::Block { ends_chunk }
    }

    fn pop_piece(&mut self) -> Option<Piece> {
        let piece = self.pieces.pop_front()?;
        self.listed_bytes -= piece.allocated_bytes();
        self.spilled = self.spilled.saturating_sub(1);
        Some(piece)
    }

    /// Exchanges shared blocks for their places on the device, so that they can leave memory. Writes those that have none, while
    /// `fits` accepts a copy of this many bytes; `next_number` numbers them. Returns whether no shared block is left.
    pub(crate) fn spill(&mut self, next_number: &mut u64, fits: impl FnMut(usize) -> bool) -> bool {
        let is_done = self.spill_some(next_number, fits);
        self.settle();
        is_done
    }

    fn spill_some(&mut self, next_number: &mut u64, mut fits: impl FnMut(usize) -> bool) -> bool {
        let Some(store) = &self.store else { return true };
        let mut passed = 0;
        while let Some(piece) = self.pieces.get_mut(self.spilled) {
            if passed >= SPILLED_BLOCKS_MAX {
                return false;
            }

            self.listed_bytes += piece.open();
            passed += 1;

            if let Piece::Blocks(blocks) = piece {
                passed += blocks.len();
                for source in blocks {
                    let Source::Shared(block) = source else { continue };
                    if let (None, Some(body)) = (block.frame(), block.resident_body()) {
                        if !fits(frame_bytes(block.live_bytes())) {
                            return false;
                        }
                        let number = *next_number;
                        *next_number += 1;
                        let (location, batch) = store.lock().append(self.table, number, &body.encode());
                        block.written(StoredFrame { location, number, batch });
                    }

                    if let Some(frame) = block.frame().copied() {
                        store.lock().adopt(&frame.location);
                        *source = Source::Stored(frame);
                    }
                }
            }

            self.spilled += 1;
        }

        true
    }
}

impl Drop for OrderedCapture {
    fn drop(&mut self) {
        let Some(store) = &self.store else { return };
        for piece in &self.pieces {
            let Piece::Blocks(blocks) = piece else { continue };
            for source in blocks {
                if let Source::Stored(frame) = source {
                    store.lock().release(&frame.location);
                }
            }
        }
    }
}
