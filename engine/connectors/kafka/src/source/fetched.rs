//! Records of one partition that wait to be decoded.
//!
//! Their values stay in the feed's buffers for one poll. Those that wait longer are copied, as each would keep a whole fetch alive.

use std::ops::Range;

use bytes::Bytes;

use super::offset::Fingerprint;
use crate::frame;

/// A poll takes no more records when it has this many bytes.
pub const POLL_BYTES: usize = 1 << 20;

/// The parts of a record to keep besides its key and value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted {
    pub headers: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub offset: i64,
    pub time_ms: i64,
    pub is_append_time: bool,
    pub leader_epoch: i32,
}

#[derive(Clone, Copy)]
pub struct FetchedRecord<'a> {
    pub head: &'a Head,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// For [`frame::headers`].
    pub headers: &'a [u8],
}

/// Which buffer has a record's value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Home {
    /// It is null.
    None,
    Copied,
    Shared(u32),
}

struct Entry {
    head: Head,
    home: Home,
    /// The end of its key and headers in `frames`. They take no room if it has neither.
    frame_end: usize,
}

#[derive(Default)]
pub struct Fetched {
    entries: Vec<Entry>,
    /// Where each value is in its buffer.
    values: Vec<Range<usize>>,
    value_bytes: usize,
    frames: Vec<u8>,
    copied: Vec<u8>,
    shared: Vec<Bytes>,
}

/// Empty buffers for the next partitions that get records, so that idle partitions don't keep one each.
#[derive(Default)]
pub struct Spares(Vec<Fetched>);

impl Spares {
    /// A poll of a backlog spans a few partitions, and a new buffer is copied each time it grows.
    const COUNT_MAX: usize = 4;
    /// Buffers grow by doubling, so this keeps those of ordinary polls, and frees one that has held a huge record.
    const BYTES_MAX: usize = 4 * POLL_BYTES;

    /// Gives `records` a buffer unless it has one.
    pub fn lend(&mut self, records: &mut Fetched) {
        if records.capacity() == 0 {
            *records = self.0.pop().unwrap_or_default();
        }
    }

    /// Takes the buffer of `records`, which are empty.
    pub fn reclaim(&mut self, records: &mut Fetched) {
        let buffer = std::mem::take(records);
        if (1..=Self::BYTES_MAX).contains(&buffer.capacity()) && self.0.len() < Self::COUNT_MAX {
            self.0.push(buffer);
        }
    }
}

impl Fetched {
    /// `buffer`: the one that has the record's value, if that may stay there.
    #[inline(always)]
    pub fn push(&mut self, record: &FetchedRecord<'_>, buffer: Option<&Bytes>) {
        if record.key.is_some() || !record.headers.is_empty() {
            frame::push(&mut self.frames, record.key);
            self.frames.extend_from_slice(record.headers);
        }

        let (home, start) = match (record.value, buffer) {
            (None, _) => (Home::None, 0),
            (Some(value), Some(buffer)) => {
                if self.shared.last().is_none_or(|last| !std::ptr::eq(&last[..], &buffer[..])) {
                    self.shared.push(buffer.clone());
                }
                (Home::Shared(self.shared.len() as u32 - 1), value.as_ptr().addr() - buffer.as_ptr().addr())
            }
            (Some(value), None) => {
                self.copied.extend_from_slice(value);
                (Home::Copied, self.copied.len() - value.len())
            }
        };

        let length = record.value.map_or(0, <[u8]>::len);
        self.value_bytes += length;
        self.values.push(start..start + length);
        self.entries.push(Entry { head: *record.head, home, frame_end: self.frames.len() });
    }

    /// Copies the values that are in the feed's buffers, and lets go of these.
    pub fn detach(&mut self) {
        if self.shared.is_empty() {
            return;
        }

        for (entry, value) in self.entries.iter_mut().zip(&mut self.values) {
            if let Home::Shared(buffer) = entry.home {
                let start = self.copied.len();
                self.copied.extend_from_slice(&self.shared[buffer as usize][value.clone()]);
                entry.home = Home::Copied;
                *value = start..self.copied.len();
            }
        }

        self.shared.clear();
    }

    fn buffer(&self, home: Home) -> Option<&[u8]> {
        match home {
            Home::None => None,
            Home::Copied => Some(&self.copied),
            Home::Shared(buffer) => Some(&self.shared[buffer as usize]),
        }
    }

    #[inline]
    pub fn get(&self, at: usize) -> FetchedRecord<'_> {
        let Entry { head, home, frame_end } = &self.entries[at];
        let mut frame = &self.frames[at.checked_sub(1).map_or(0, |before| self.entries[before].frame_end)..*frame_end];
        let value = self.buffer(*home).map(|buffer| &buffer[self.values[at].clone()]);
        FetchedRecord { head, key: frame::take(&mut frame).flatten(), value, headers: frame }
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = FetchedRecord<'_>> {
        (0..self.entries.len()).map(|at| self.get(at))
    }

    /// The values of the first few of `records` that lie in one buffer; none if the first is null.
    pub fn adjacent_values(&self, records: Range<usize>) -> (&[u8], &[Range<usize>]) {
        let home = self.entries[records.start].home;
        let Some(buffer) = self.buffer(home) else { return (&[], &[]) };
        let count = self.entries[records.clone()].iter().take_while(|entry| entry.home == home).count();
        (buffer, &self.values[records][..count])
    }

    pub fn count_below(&self, offset: i64) -> usize {
        self.entries.partition_point(|entry| entry.head.offset < offset)
    }

    pub fn first_offset(&self) -> Option<i64> {
        self.entries.first().map(|entry| entry.head.offset)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.value_bytes + self.frames.len() + self.entries.len() * size_of::<(Entry, Range<usize>)>()
    }

    fn capacity(&self) -> usize {
        self.copied.capacity() + self.frames.capacity() + self.entries.capacity() * size_of::<(Entry, Range<usize>)>()
    }

    /// Removes the first `count` records, and returns the fingerprint and leader epoch of the last of them.
    pub fn skip(&mut self, count: usize) -> Option<(Fingerprint, i32)> {
        let FetchedRecord { head, value, .. } = self.get(count.checked_sub(1)?);
        let last = (Fingerprint::new(head.offset, head.time_ms, value), head.leader_epoch);
        let frame_bytes = self.entries[count - 1].frame_end;
        self.entries.drain(..count);
        self.values.drain(..count);
        self.frames.drain(..frame_bytes);
        self.detach();

        let starts = self.entries.iter().zip(&self.values).filter(|(entry, _)| entry.home == Home::Copied);
        let copied_bytes = starts.map(|(_, value)| value.start).min().unwrap_or(self.copied.len());
        self.copied.drain(..copied_bytes);
        self.value_bytes = self.values.iter().map(Range::len).sum();

        for (entry, value) in self.entries.iter_mut().zip(&mut self.values) {
            entry.frame_end -= frame_bytes;
            *value = value.start.saturating_sub(copied_bytes)..value.end.saturating_sub(copied_bytes);
        }

        Some(last)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_buffer_is_reused_unless_it_is_huge() {
        for (capacity, reused) in [(POLL_BYTES, POLL_BYTES), (Spares::BYTES_MAX + 1, 0)] {
            let mut spares = Spares::default();
            let mut records = Fetched { copied: Vec::with_capacity(capacity), ..Fetched::default() };
            spares.reclaim(&mut records);
            spares.lend(&mut records);
            assert_eq!(records.capacity(), reused);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn values_stay_in_their_buffers_until_they_must_wait(steps in prop::collection::vec((0..8usize, 0..6usize, 0..4usize), 0..40)) {
            let buffers = [0..9, 9..18, 18..27].map(Bytes::from_iter);
            let mut records = Fetched::default();
            let mut expected = Vec::new();
            for (offset, (action, number, length)) in (0..).zip(steps) {
                if action >= 6 {
                    let count = if action == 6 { 0 } else { number.min(expected.len()) };
                    prop_assert_eq!(records.skip(count).map(|(last, _)| last.offset), expected.drain(..count).next_back().map(|(offset, _)| offset));
                    records.detach();
                    prop_assert!(buffers.iter().all(Bytes::is_unique));
                } else {
                    let buffer = &buffers[action % 3];
                    let is_shared = action < 4;
                    let key = b"k".get(length..);
                    let value = (number > 0).then(|| &buffer[number..number + length]);
                    let head = &Head { offset, time_ms: 0, is_append_time: false, leader_epoch: 0 };
                    let headers = &b"h"[number % 2..];
                    records.push(&FetchedRecord { head, key, value, headers }, is_shared.then_some(buffer));
                    prop_assert!(!is_shared || records.get(expected.len()).value.map(<[u8]>::as_ptr) == value.map(<[u8]>::as_ptr));
                    expected.push((offset, (key, value, headers)));
                }

                prop_assert_eq!(&Vec::from_iter(records.iter().map(|one| (one.head.offset, (one.key, one.value, one.headers)))), &expected);
            }
        }
    }
}
