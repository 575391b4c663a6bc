//! Records of one partition that wait to be decoded. They are copied out of the feed, where one record would keep a whole fetch in memory.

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
pub struct Record<'a> {
    pub head: &'a Head,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// For [`frame::headers`].
    pub headers: &'a [u8],
}

#[derive(Default)]
pub struct Fetched {
    /// Each with the size of its key, value and headers.
    heads: Vec<(Head, usize)>,
    bytes: Vec<u8>,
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
        if records.bytes.capacity() == 0 {
            *records = self.0.pop().unwrap_or_default();
        }
    }

    /// Takes the buffer of `records`, which are empty.
    pub fn reclaim(&mut self, records: &mut Fetched) {
        let buffer = std::mem::take(records);
        if (1..=Self::BYTES_MAX).contains(&buffer.bytes.capacity()) && self.0.len() < Self::COUNT_MAX {
            self.0.push(buffer);
        }
    }
}

impl Fetched {
    #[inline]
    pub fn push(&mut self, record: &Record<'_>) {
        let start = self.bytes.len();
        frame::push(&mut self.bytes, record.key);
        frame::push(&mut self.bytes, record.value);
        self.bytes.extend_from_slice(record.headers);
        self.heads.push((*record.head, self.bytes.len() - start));
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = Record<'_>> {
        let mut rest = self.bytes.as_slice();
        self.heads.iter().map(move |(head, bytes)| {
            let mut own = rest.split_off(..*bytes).unwrap_or_default();
            Record { head, key: frame::take(&mut own).flatten(), value: frame::take(&mut own).flatten(), headers: own }
        })
    }

    pub fn first_offset(&self) -> Option<i64> {
        self.heads.first().map(|(head, _)| head.offset)
    }

    pub fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len() + size_of_val(self.heads.as_slice())
    }

    /// Removes the first `count` records, and returns the fingerprint and leader epoch of the last of them.
    pub fn skip(&mut self, count: usize) -> Option<(Fingerprint, i32)> {
        let (last, last_bytes) = self.heads[count.checked_sub(1)?];
        let bytes: usize = self.heads.drain(..count).map(|(_, bytes)| bytes).sum();
        let mut own = &self.bytes[bytes - last_bytes..bytes];
        let (_key, value) = (frame::take(&mut own), frame::take(&mut own).flatten());
        let fingerprint = Fingerprint::new(last.offset, last.time_ms, value);
        self.bytes.drain(..bytes);
        Some((fingerprint, last.leader_epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_unless_it_is_huge() {
        for (capacity, reused) in [(POLL_BYTES, POLL_BYTES), (Spares::BYTES_MAX + 1, 0)] {
            let (mut spares, mut records) =
                (Spares::default(), Fetched { heads: Vec::new(), bytes: Vec::with_capacity(capacity) });
            spares.reclaim(&mut records);
            spares.lend(&mut records);
            assert_eq!(records.bytes.capacity(), reused);
        }
    }
}
