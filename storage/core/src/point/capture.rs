//! Captures a table in memory as it was at a cut, incrementally while the table stays writable: either in full, or the changes
//! since the previous cut.
//!
//! ```text
//! cut: the interval's bit flips, two lists are swapped: nothing is walked
//! first change of a record after the cut ─▶ if the cut still wants it: its bytes are saved as they are ─▶ bit set, address noted
//! slice ─▶ removals, saved records, then records where they lie (by a cursor over the old pages, or from the list of changed ones)
//! ```
//! Records are passed on in runs, in their page layout; another thread decodes them.
//!
//! Two bits of a record's header indicate in which interval it was last changed: one for the current interval, one for the one
//! that ended at the cut. Their roles swap at each cut. While no capture runs, no record has the older bit. A full capture walks
//! over the pages from before the cut and skips records with the newer bit, whose old bytes were saved when they changed. An
//! incremental capture takes the listed records that still have the older bit. Removed keys are listed, as no record holds them.
//!
//! Tables with a page store use `page_capture` instead.

use super::log::{LIVE, Lengths, Log, RECORD_BYTES_MIN};
use super::pieces::{Queue, Stack};
use super::rollback::Undo;
use crate::bugs::{self, Bug};

/// The bits of the two intervals.
pub(super) const CHANGED_EVEN: u64 = 16;
const CHANGED_ODD: u64 = 32;
/// Both bits.
pub(super) const CHANGED: u64 = CHANGED_EVEN | CHANGED_ODD;
/// The change list holds this many entries, plus one per `BYTES_PER_LISTED_CHANGE` bytes of records. Beyond that, a full capture is
/// better.
const LISTED_MIN: usize = 4096;
const BYTES_PER_LISTED_CHANGE: usize = 64;
/// Old records are kept up to this size, plus this share of the table. Beyond that, reading the table again costs little more.
pub(super) const OLD_BYTES_MIN: usize = 256 << 10;
pub(super) const OLD_PART: usize = 4;
/// Visiting a record counts as this many bytes of a slice.
pub(super) const VISIT_COST_BYTES: usize = 16;
/// Approximate length of a run of records.
pub(super) const RUN_BYTES: usize = 16 << 10;

/// A record's location: address (40 bits) and the number of its page (56 bits), as slots are reused.
#[derive(Clone, Copy, Debug)]
struct ChangedRecord([u32; 3]);

impl ChangedRecord {
    fn new(address: u64, number: u64) -> Self {
        Self([address as u32, ((address >> 32) as u32 & 0xFF) | (number as u32) << 8, (number >> 24) as u32])
    }

    fn parts(self) -> (u64, u64) {
        let [low, middle, high] = self.0;
        (u64::from(low) | u64::from(middle & 0xFF) << 32, u64::from(middle >> 8) | u64::from(high) << 24)
    }
}

/// Bytes before a removed key.
const REMOVAL_BYTES: usize = 12;

/// The bytes before a removed key.
pub(super) fn removal_header(hash: u64, key: &[u8]) -> [u8; REMOVAL_BYTES] {
    let mut header = [0; REMOVAL_BYTES];
    header[..8].copy_from_slice(&hash.to_ne_bytes());
    header[8..].copy_from_slice(&u32::try_from(key.len()).expect("a key is shorter than 64 MiB").to_ne_bytes());
    header
}

/// Keys that were removed: hash (8), key bytes (4), key.
#[derive(Debug, Default)]
pub(super) struct Removals(pub Queue);

impl Removals {
    pub(super) fn push(&mut self, hash: u64, key: &[u8]) {
        self.0.push(&[&removal_header(hash, key), key]);
    }

    /// The next removals, about `bytes` in total; empty if there are none.
    fn run(&self, bytes: usize) -> &[u8] {
        let front = self.0.front();
        let mut end = 0;
        while end < bytes
            && let Some((_, key)) = removal_at(&front[end..])
        {
            end += REMOVAL_BYTES + key.len();
        }
        &front[..end]
    }
}

/// Hash and key of the first removed key.
fn removal_at(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<REMOVAL_BYTES>()?;
    let hash = u64::from_ne_bytes(header[..8].try_into().ok()?);
    let len = u32::from_ne_bytes(header[8..].try_into().ok()?) as usize;
    Some((hash, rest.get(..len)?))
}

/// Calls `f` with hash and key of each removed key of a capture.
pub(crate) fn read_removals(mut bytes: &[u8], mut f: impl FnMut(u64, &[u8])) {
    while let Some((hash, key)) = removal_at(bytes) {
        f(hash, key);
        bytes = &bytes[REMOVAL_BYTES + key.len()..];
    }
    assert!(bytes.is_empty(), "a capture yields complete keys");
}

/// The records at the front of `bytes`, up to `limit`.
fn run_of_records(bytes: &[u8], limit: usize) -> &[u8] {
    let mut end = 0;
    while end < limit
        && let Some(lengths) = Lengths::at(bytes, end)
    {
        end += lengths.size();
    }
    &bytes[..end]
}

/// The changes since a table's last cut, and the running capture.
#[derive(Debug)]
pub(super) struct Track {
    /// Records changed in the current interval.
    changed: Stack<ChangedRecord>,
    removed: Removals,
    /// Lists that aren't needed any more; they are freed piece by piece.
    stale: Stale,
    /// The table was cleared since the last cut.
    is_cleared: bool,
    /// There were too many changes to list.
    is_overflowed: bool,
    /// The records of the last cut that were changed or removed since, as they were. `None` unless all of them are kept.
    old: Option<Queue>,
    /// Undoes the interval before the last cut, once its capture has ended.
    pub(super) earlier: Option<Undo>,
    capture: Option<Box<Capture>>,
}

#[derive(Debug, Default)]
struct Stale {
    changed: Stack<ChangedRecord>,
    removed: Removals,
}

impl Stale {
    /// Frees one piece.
    #[inline(always)]
    fn free_piece(&mut self) {
        let _ = self.changed.free_piece() || self.removed.0.free_piece();
    }
}

impl Track {
    fn new(capture: Option<Box<Capture>>, stale: Stale) -> Self {
        Self {
            changed: Stack::default(),
            removed: Removals::default(),
            stale,
            is_cleared: false,
            is_overflowed: false,
            old: None,
            earlier: None,
            capture,
        }
    }

    /// Starts to keep old records, at a cut, or gives them up.
    pub(super) fn keep_old_records(&mut self, keeps: bool) {
        self.old = keeps.then(Queue::default);
        self.earlier.take_if(|_| !keeps);
    }

    /// The old records, if these and the list of changes are complete.
    fn take_old_records(&mut self) -> Option<Queue> {
        let is_unchanged = self.changed.is_empty() && self.removed.0.len_bytes() == 0;
        self.old.take().or_else(|| is_unchanged.then(Queue::default)).filter(|_| !self.is_cleared && !self.is_overflowed)
    }

    /// Called before a record is changed or freed, or gets the interval's bit. `record` begins with it.
    #[inline(always)]
    fn keep_old_record(&mut self, record: &[u8], touch: u64, live_bytes: usize) {
        let Some(old) = &mut self.old else { return };
        let lengths = Lengths::of(Log::word(record, 0));
        if old.len_bytes() > OLD_BYTES_MIN + live_bytes / OLD_PART {
            self.old = None;
        } else if !lengths.is(touch) {
            old.push_one(&record[..lengths.size()]);
        }
    }

    /// Records a change in the current interval. `live_bytes` is the table's live size.
    #[inline(always)]
    fn list_change(&mut self, address: u64, number: u64, live_bytes: usize) {
        self.stale.free_piece();
        if self.is_overflowed {
            return;
        }

        self.changed.push(ChangedRecord::new(address, number));
        if self.changed.len() > LISTED_MIN + live_bytes / BYTES_PER_LISTED_CHANGE || number >> 56 != 0 {
            self.is_overflowed = true;
            self.forget_lists();
        }
    }

    /// Called before a record is changed, moved or freed for the first time since the cut: saves its bytes if the capture still needs them.
    /// `record` begins with the record. Returns its new flags.
    #[inline(always)]
    fn save_if_needed(&mut self, record: &mut [u8], touch: u64, location: (usize, usize), number: u64) -> u64 {
        let word = Log::word(record, 0);
        if let Some(capture) = &mut self.capture
            && capture.wants(word, touch, location, number)
        {
            let record = &mut record[..Lengths::of(word).size()];
            // The saved copy belongs to the cut; its interval bits have no meaning.
            Log::set_word(record, 0, word & !CHANGED);
            capture.saved.push_one(record);
            let now = word & !(CHANGED ^ touch);
            Log::set_word(record, 0, now);
            return now;
        }

        word
    }

    /// Discards the lists of the current interval.
    fn forget_lists(&mut self) {
        self.old = None;
        // Older stale lists are usually freed by now.
        self.stale = Stale { changed: std::mem::take(&mut self.changed), removed: std::mem::take(&mut self.removed) };
    }
}

#[derive(Debug)]
struct Capture {
    is_whole: bool,
    /// Pages from this number on were created after the cut.
    below: u64,
    /// Position of the walk over the pages: slot and offset.
    cursor: (usize, usize),
    changed: Stack<ChangedRecord>,
    removed: Removals,
    is_cleared: bool,
    /// Old versions of records that were changed after the cut.
    saved: Queue,
    /// The pages, when the table was cleared after the cut.
    cleared: Option<Box<Log>>,
}

/// A piece of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Captured<'a> {
    /// The table was cleared: earlier content is void.
    Cleared,
    /// Removed keys, for [`read_removals`]. They come before the records.
    Removed(&'a [u8]),
    /// Whole records as on a page, for [`read_page`](super::read_page). Their capture flags have no meaning.
    Records(&'a [u8]),
}

impl Capture {
    /// Whether the capture needs the record with this header and location in its current state.
    fn wants(&self, word: u64, touch: u64, location: (usize, usize), number: u64) -> bool {
        if bugs::is_on(Bug::CaptureSavesNothing) {
            return false;
        }
        let of_cut = number < self.below && self.cleared.is_none();
        of_cut && if self.is_whole { location >= self.cursor && word & touch == 0 } else { word & (CHANGED ^ touch) != 0 }
    }
}

impl Log {
    /// Begins an interval and captures the previous one: the whole table, or its changes. Returns whether it is the whole table: changes
    /// are known only since the last cut, and only while there are few. No other capture may run.
    pub(super) fn begin_capture_of_records(&mut self, wants_whole: bool) -> bool {
        debug_assert!(self.cold.is_none(), "a table with a store is captured by its pages");
        let before = self.track.take();
        debug_assert!(before.as_ref().is_none_or(|t| t.capture.is_none()), "one capture at a time");

        let mut capture = Capture {
            is_whole: wants_whole || before.as_ref().is_none_or(|t| t.is_overflowed),
            below: self.next_number,
            cursor: (0, 0),
            changed: Stack::default(),
            removed: Removals::default(),
            is_cleared: false,
            saved: Queue::default(),
            cleared: None,
        };

        let mut stale = Stale::default();
        let mut earlier = None;
        if let Some(mut before) = before {
            stale = std::mem::take(&mut before.stale);
            if !capture.is_whole {
                earlier = before.take_old_records().map(Undo::new);
                capture.changed = before.changed;
                capture.removed = before.removed;
                capture.is_cleared = before.is_cleared;
            } else if !before.is_overflowed {
                stale = Stale { changed: before.changed, removed: before.removed };
            }
        }

        let is_whole = capture.is_whole;
        self.touch = if self.touch == CHANGED_EVEN { CHANGED_ODD } else { CHANGED_EVEN };
        self.track = Some(Box::new(Track { earlier, ..Track::new(Some(Box::new(capture)), stale) }));
        is_whole
    }

    /// Whether the next capture can be incremental.
    pub(super) fn knows_changes(&self) -> bool {
        self.track.as_ref().is_some_and(|t| !t.is_overflowed)
    }

    /// Starts tracking changes, as after a cut. No record has interval bits, as nothing was tracked before.
    pub(super) fn track_changes(&mut self) {
        debug_assert!(self.track.is_none() && self.touch == 0);
        self.touch = CHANGED_EVEN;
        self.track = Some(Box::new(Track::new(None, Stale::default())));
    }

    /// Memory of lists and of saved records.
    pub(super) fn track_bytes(&self) -> usize {
        let lists = |changed: &Stack<ChangedRecord>, removed: &Removals| changed.allocated_bytes() + removed.0.allocated_bytes();
        let of = |t: &Track| {
            let capture = t.capture.as_ref().map_or(0, |c| {
                let cleared = c.cleared.as_ref().map_or(0, |l| l.allocated_bytes());
                size_of::<Capture>() + lists(&c.changed, &c.removed) + c.saved.allocated_bytes() + cleared
            });
            let old = t.old.as_ref().map_or(0, Queue::allocated_bytes) + t.earlier.as_ref().map_or(0, Undo::allocated_bytes);
            size_of::<Track>() + old + lists(&t.changed, &t.removed) + lists(&t.stale.changed, &t.stale.removed) + capture
        };
        self.track.as_deref().map_or(0, of)
    }

    // === called by the log

    /// Saves a record for the capture, if it is needed, before it is moved or freed; returns its new flags.
    fn save_if_needed(&mut self, track: &mut Track, address: u64) -> u64 {
        let (slot, offset) = self.split(address);
        let touch = self.touch;
        let page = &mut self.pages[slot];
        let Some(buffer) = page.buffer.get_mut() else { unreachable!("pages of a table without a store are in memory") };
        track.keep_old_record(&buffer.bytes_mut()[offset..], touch, self.live_bytes);
        track.save_if_needed(&mut buffer.bytes_mut()[offset..], touch, (slot, offset), page.number)
    }

    fn list_change(&self, track: &mut Track, address: u64) {
        let number = self.pages[self.split(address).0].number;
        track.list_change(address, number, self.live_bytes);
    }

    /// The record will be changed in place, for the first time in this interval.
    #[cold]
    pub(super) fn note_change(&mut self, address: u64) {
        if self.cold.is_some() {
            self.keep_old_record(address, None);
            return self.mark_changed(address);
        }

        let (slot, offset) = self.split(address);
        let touch = self.touch;
        let live_bytes = self.live_bytes;
        let Some(track) = self.track.as_deref_mut() else { return };

        let page = &mut self.pages[slot];
        let Some(buffer) = page.buffer.get_mut() else { unreachable!("pages of a table without a store are in memory") };
        let record = &mut buffer.bytes_mut()[offset..];
        track.keep_old_record(record, touch, live_bytes);

        let word = track.save_if_needed(record, touch, (slot, offset), page.number);
        Self::set_word(record, 0, word | touch);
        track.list_change(address, page.number, live_bytes);
    }

    /// The record was created; its header has the interval's bit.
    pub(super) fn note_new(&mut self, address: u64) {
        if self.cold.is_some() {
            self.keep_new_key(address);
            return self.mark_changed(address);
        }
        let Some(mut track) = self.track.take() else { return };
        self.list_change(&mut track, address);
        self.track = Some(track);
    }

    /// The record will be freed.
    pub(super) fn note_removal(&mut self, address: u64) {
        if self.cold.is_some() {
            return self.keep_old_record(address, None);
        }
        let Some(mut track) = self.track.take() else { return };
        self.save_if_needed(&mut track, address);

        if !track.is_overflowed && !bugs::is_on(Bug::ChangesForgetRemovals) {
            track.removed.push(self.hash(address), self.key(address));
            // When removed keys take as many bytes as the records, a full capture is better.
            if track.removed.0.len_bytes() > LISTED_MIN * BYTES_PER_LISTED_CHANGE + self.live_bytes {
                track.is_overflowed = true;
                track.forget_lists();
            }
        }

        self.track = Some(track);
    }

    /// The record will be moved, with its header.
    pub(super) fn note_move(&mut self, from: u64) {
        let Some(mut track) = self.track.take() else { return };
        let location = self.split(from);
        let word = self.lengths(from).word();
        let number = self.pages[location.0].number;
        if track.capture.as_ref().is_some_and(|c| c.wants(word, self.touch, location, number)) {
            self.save_if_needed(&mut track, from);
            // The walk may not have reached the new place yet.
            self.set_flags(from, self.lengths(from).word() | self.touch);
        }
        self.track = Some(track);
    }

    /// The record was moved here.
    pub(super) fn note_moved(&mut self, to: u64) {
        match self.cold {
            _ if !self.lengths(to).is(self.touch) => {}
            Some(_) => self.mark_changed(to),
            None => self.note_new(to),
        }
    }

    /// The table was cleared: `before` is its old log, this one is new.
    pub(super) fn note_clear(&mut self, mut before: Self) {
        let Some(mut track) = before.track.take() else { return };
        self.touch = before.touch;
        self.next_number = before.next_number;
        if !track.is_overflowed {
            track.forget_lists();
        }
        track.is_cleared = true;
        track.is_overflowed = false;

        if let Some(capture) = &mut track.capture
            && capture.cleared.is_none()
        {
            capture.cleared = Some(Box::new(before));
        }
        self.track = Some(track);
    }

    // === slices

    /// Passes about `bytes` more of the capture to `f`, and subtracts them from `bytes`. Returns whether there is more.
    pub(super) fn capture_slice(&mut self, bytes: &mut usize, mut f: impl FnMut(Captured<'_>)) -> bool {
        let Some(mut track) = self.track.take() else { return false };
        track.stale.free_piece();

        let more = match (&mut track.capture, &mut track.earlier) {
            (Some(capture), None) => self.slice(capture, bytes, &mut f),
            (Some(capture), Some(undo)) => self.slice(capture, bytes, &mut |captured| {
                undo.note(captured);
                f(captured);
            }),
            (None, _) => false,
        };

        if !more {
            track.capture = None;
        }
        self.track = Some(track);
        more
    }

    fn slice(&mut self, capture: &mut Capture, bytes: &mut usize, f: &mut impl FnMut(Captured<'_>)) -> bool {
        if capture.is_whole || capture.is_cleared {
            if !capture.is_whole {
                f(Captured::Cleared);
            }
            capture.is_cleared = false;
        }

        loop {
            let run = capture.removed.run((*bytes).min(RUN_BYTES));
            if run.is_empty() {
                break;
            }

            f(Captured::Removed(run));
            let run_bytes = run.len();
            capture.removed.0.take(run_bytes);
            *bytes = bytes.saturating_sub(run_bytes);
            if *bytes == 0 {
                return true;
            }
        }

        loop {
            let run = run_of_records(capture.saved.front(), (*bytes).min(RUN_BYTES));
            if run.is_empty() {
                break;
            }

            f(Captured::Records(run));
            let run_bytes = run.len();
            capture.saved.take(run_bytes);
            *bytes = bytes.saturating_sub(run_bytes);
            if *bytes == 0 {
                return true;
            }
        }

        let mut cleared = capture.cleared.take();
        let pages: &mut Self = cleared.as_deref_mut().unwrap_or(self);
        let more = if capture.is_whole { pages.walk(capture, bytes, f) } else { pages.take_listed(capture, bytes, f) };
        if more {
            capture.cleared = cleared;
        }

        more
    }

    /// Continues the walk over pages from before the cut.
    fn walk(&mut self, capture: &mut Capture, bytes: &mut usize, f: &mut impl FnMut(Captured<'_>)) -> bool {
        let touch = self.touch;
        let (mut slot, mut offset) = capture.cursor;
        while let Some(page) = self.pages.get_mut(slot) {
            let used = page.used;
            let of_cut = page.in_use && page.number < capture.below;
            if of_cut && let Some(buffer) = page.buffer.get_mut() {
                let records = buffer.bytes_mut();
                while offset + RECORD_BYTES_MIN <= used {
                    if *bytes == 0 {
                        capture.cursor = (slot, offset);
                        return true;
                    }

                    // A run of records that the capture needs; empty if it doesn't need the first.
                    let start = offset;
                    let limit = (*bytes).min(RUN_BYTES);
                    while offset - start < limit && offset + RECORD_BYTES_MIN <= used {
                        let word = Self::word(records, offset);
                        if word & (LIVE | touch) != LIVE {
                            break;
                        }
                        if word & CHANGED != 0 {
                            Self::set_word(&mut records[offset..], 0, word & !CHANGED);
                        }
                        offset += Lengths::of(word).size();
                    }

                    if offset > start {
                        f(Captured::Records(&records[start..offset]));
                        *bytes = bytes.saturating_sub(offset - start);
                    } else {
                        offset += Lengths::of(Self::word(records, offset)).size();
                        *bytes = bytes.saturating_sub(VISIT_COST_BYTES);
                    }
                }
            }

            slot += 1;
            offset = 0;
            capture.cursor = (slot, 0);
        }

        false
    }

    /// Continues with the records that were changed before the cut and not since.
    fn take_listed(&mut self, capture: &mut Capture, bytes: &mut usize, f: &mut impl FnMut(Captured<'_>)) -> bool {
        let older = CHANGED ^ self.touch;
        while let Some(noted) = capture.changed.pop() {
            // Prefetches a later record.
            if let Some(ahead) = capture.changed.ahead(11) {
                self.prefetch(ahead.parts().0);
            }

            let (address, number) = noted.parts();
            let (slot, offset) = self.split(address);
            let mut size = VISIT_COST_BYTES;
            if let Some(page) = self.pages.get_mut(slot)
                && page.in_use
                && page.number == number
                && let Some(buffer) = page.buffer.get_mut()
            {
                let record = &mut buffer.bytes_mut()[offset..];
                let word = Self::word(record, 0);
                if word & (LIVE | older) == LIVE | older {
                    size = Lengths::of(word).size();
                    Self::set_word(record, 0, word & !older);
                    f(Captured::Records(&record[..size]));
                }
            }

            *bytes = bytes.saturating_sub(size);
            if *bytes == 0 && !capture.changed.is_empty() {
                return true;
            }
        }

        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_of_records_come_back() {
        for (address, number) in [(0, 0), (1, 1), ((1 << 40) - 1, (1 << 56) - 1), (0x12_3456_789A, 0x00AB_CDEF_0123_4567)] {
            assert_eq!(ChangedRecord::new(address, number).parts(), (address, number));
        }
    }
}
