//! Records of numbers in temporary files, and an external merge sort of them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use tiderace_engine::error::Result;

use super::session::temporary_failed;

const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 256 << 10;

/// Records of `N` numbers in a file without a name, which is created for the first one.
#[derive(Default)]
pub(crate) struct Spool<const N: usize> {
    file: Option<BufWriter<File>>,
    len: u64,
}

impl<const N: usize> Spool<N> {
    pub fn push(&mut self, record: [u64; N]) -> Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(BufWriter::with_capacity(READ_BYTES_MAX, tempfile::tempfile().map_err(temporary_failed)?)),
        };
        self.len += 1;
        file.write_all(record.map(u64::to_ne_bytes).as_flattened()).map_err(temporary_failed)
    }

    pub fn read_all(&mut self) -> Result<Records<'_, N>> {
        self.flush()?;
        Ok(self.read(0..self.len, READ_BYTES_MAX))
    }

    fn flush(&mut self) -> Result<()> {
        self.file.as_mut().map_or(Ok(()), BufWriter::flush).map_err(temporary_failed)
    }

    fn read(&self, unread: Range<u64>, buffer_bytes: usize) -> Records<'_, N> {
        let records_max = (buffer_bytes / size_of::<[u64; N]>()) as u64;
        Records { file: self.file.as_ref().map(BufWriter::get_ref), unread, records_max, buffer: Vec::new(), at: 0 }
    }
}

/// Reads a range of a [`Spool`].
pub(crate) struct Records<'a, const N: usize> {
    file: Option<&'a File>,
    unread: Range<u64>,
    records_max: u64,
    buffer: Vec<u8>,
    at: usize,
}

impl<const N: usize> Records<'_, N> {
    pub fn take(&mut self) -> Result<Option<[u64; N]>> {
        let size = size_of::<[u64; N]>();
        if self.at == self.buffer.len() {
            let Some(file) = self.file.filter(|_| !self.unread.is_empty()) else { return Ok(None) };
            let count = (self.unread.end - self.unread.start).min(self.records_max);
            self.buffer.resize(count as usize * size, 0);
            file.read_exact_at(&mut self.buffer, self.unread.start * size as u64).map_err(temporary_failed)?;
            self.unread.start += count;
            self.at = 0;
        }

        let (numbers, _) = self.buffer[self.at..self.at + size].as_chunks();
        self.at += size;
        Ok(Some(std::array::from_fn(|at| u64::from_ne_bytes(numbers[at]))))
    }
}

pub(crate) type SortRecord = [u64; 4];

/// Sorts any number of records within a memory limit.
pub(crate) struct Sorter {
    records: Vec<SortRecord>,
    records_max: usize,
    spool: Spool<4>,
    runs: Vec<Range<u64>>,
}

impl Sorter {
    pub fn new(memory_bytes: usize) -> Self {
        let records_max = (memory_bytes / size_of::<SortRecord>()).max(1);
        Self { records: Vec::new(), records_max, spool: Spool::default(), runs: Vec::new() }
    }

    pub fn extend(&mut self, records: impl Iterator<Item = SortRecord>) -> Result<()> {
        for record in records {
            let len = self.records.len();
            if len == self.records_max {
                self.spill()?;
            } else if len == self.records.capacity() {
                self.records.reserve_exact(len.max(1024).min(self.records_max - len));
            }
            self.records.push(record);
        }

        Ok(())
    }

    fn spill(&mut self) -> Result<()> {
        sort(&mut self.records);
        self.runs.push(self.spool.len..self.spool.len + self.records.len() as u64);
        self.records.drain(..).try_for_each(|record| self.spool.push(record))
    }

    /// Passes all records to `each` in ascending order, and empties the sorter.
    pub fn drain(&mut self, mut each: impl FnMut(SortRecord) -> Result<()>) -> Result<()> {
        if self.runs.is_empty() {
            sort(&mut self.records);
            return std::mem::take(&mut self.records).into_iter().try_for_each(each);
        }

        self.spill()?;
        self.records = Vec::new();

        let mut spool = std::mem::take(&mut self.spool);
        let runs = std::mem::take(&mut self.runs);
        spool.flush()?;

        let buffer_bytes = (self.records_max * size_of::<SortRecord>() / runs.len()).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        let mut runs = Vec::from_iter(runs.into_iter().map(|run| spool.read(run, buffer_bytes)));
        let mut heads = BinaryHeap::new();
        for (at, run) in runs.iter_mut().enumerate() {
            heads.extend(run.take()?.map(|record| Reverse((record, at))));
        }

        while let Some(Reverse((record, at))) = heads.pop() {
            each(record)?;
            heads.extend(runs[at].take()?.map(|record| Reverse((record, at))));
        }

        Ok(())
    }
}

/// Few records share their first two numbers, which are compared without a branch.
fn sort(records: &mut [SortRecord]) {
    let prefix = |record: &SortRecord| u128::from(record[0]) << 64 | u128::from(record[1]);
    records.sort_unstable_by_key(prefix);
    for group in records.chunk_by_mut(|one, next| prefix(one) == prefix(next)) {
        group.sort_unstable_by_key(|record| u128::from(record[2]) << 64 | u128::from(record[3]));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn records_are_sorted_within_any_memory() {
        let mut records = Vec::from_iter((0..3000_u64).map(|n| [n % 3, n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 1000, n % 7, 1]));
        let sorted = [32, 1000, 20_000, 1 << 20].map(|memory_bytes| {
            let mut sorter = Sorter::new(memory_bytes);
            let mut sorted = Vec::new();
            sorter.extend(records.iter().copied()).unwrap();
            assert!(sorter.records.capacity() * 32 <= memory_bytes);
            let keep = |record| {
                sorted.push(record);
                Ok(())
            };
            sorter.drain(keep).unwrap();
            sorted
        });

        records.sort_unstable();
        assert!(sorted.iter().all(|sorted| *sorted == records));
    }
}
