//! The rows of a partition by their number: those of the current batch, and the stored ones before them.
//!
//! ```text
//! key ‖ number → gap ‖ time ‖ flags ‖ row        the first three are varints
//! ```

use std::ops::Range;

use tiderace_storage::PointTable;

use super::Variables;
use crate::error::Result;
use crate::rank::{damaged, take_count};
use crate::state::{RowFormat, Rows, hash_of_part, push_varint};

#[derive(Clone, Copy, Default)]
pub(super) struct Header {
    /// How many rows lie between this one and the next start of its [run](super::attempts::Run).
    pub gap: u64,
    pub time_us: i64,
    /// The variables whose flag it has.
    pub flags: Variables,
}

#[derive(Clone, Copy)]
pub(super) struct Row<'r> {
    pub header: Header,
    pub values: &'r [u8],
}

impl<'r> Row<'r> {
    pub(super) fn read(mut record: &'r [u8]) -> Result<Self> {
        let mut number = || take_count(&mut record);
        Ok(Self { header: Header { gap: number()?, time_us: number()? as i64, flags: number()? }, values: record })
    }

    pub(super) fn write(self, record: &mut Vec<u8>) {
        record.clear();
        for number in [self.header.gap, self.header.time_us as u64, self.header.flags] {
            push_varint(record, number);
        }
        record.extend_from_slice(self.values);
    }

    /// One encoded value.
    pub(super) fn value(mut self, format: &RowFormat, column: usize) -> Result<&'r [u8]> {
        (0..=column).try_fold(self.values, |_, at| format.take_value(at, &mut self.values))
    }
}

/// The current batch.
#[derive(Default)]
pub(super) struct Batch {
    pub headers: Vec<Header>,
    pub values: Rows,
    key: Vec<u8>,
    record: Vec<u8>,
}

pub(super) struct PartitionRows<'a> {
    pub hash: u64,
    pub key: &'a [u8],
    /// The numbers of its rows in the table.
    pub stored: Range<u64>,
    /// The rows of the batch that follow them.
    pub arrived: &'a [u32],
    pub batch: &'a mut Batch,
    pub table: &'a mut PointTable,
}

impl PartitionRows<'_> {
    /// The number after that of the last row.
    pub(super) fn end(&self) -> u64 {
        self.stored.end + self.arrived.len() as u64
    }

    fn in_batch(&self, number: u64) -> Option<usize> {
        Some(*self.arrived.get(number.checked_sub(self.stored.end)? as usize)? as usize)
    }

    /// Sets the scratch key to that of a row, and returns its hash.
    fn address(&mut self, number: u64) -> u64 {
        self.key.clone_into(&mut self.batch.key);
        push_varint(&mut self.batch.key, number);
        hash_of_part(self.hash, number)
    }

    #[inline]
    pub(super) fn get(&mut self, number: u64) -> Result<Row<'_>> {
        if let Some(at) = self.in_batch(number) {
            return Ok(Row { header: self.batch.headers[at], values: self.batch.values.row(at) });
        }
        let hash = self.address(number);
        Row::read(self.table.get(hash, &self.batch.key).ok_or_else(damaged)?)
    }

    pub(super) fn set_gap(&mut self, number: u64, gap: u64) -> Result<()> {
        if let Some(at) = self.in_batch(number) {
            self.batch.headers[at].gap = gap;
            return Ok(());
        }

        let hash = self.address(number);
        let mut row = Row::read(self.table.get(hash, &self.batch.key).ok_or_else(damaged)?)?;
        row.header.gap = gap;
        row.write(&mut self.batch.record);
        self.table.put(hash, &self.batch.key, &self.batch.record);
        Ok(())
    }

    /// Leaves the rows from `first` on in the table, and no others.
    pub(super) fn keep_from(&mut self, first: u64) {
        for number in self.stored.start..first.min(self.stored.end) {
            let hash = self.address(number);
            self.table.remove(hash, &self.batch.key);
        }

        for number in first.max(self.stored.end)..self.end() {
            let hash = self.address(number);
            let at = self.arrived[(number - self.stored.end) as usize] as usize;
            Row { header: self.batch.headers[at], values: self.batch.values.row(at) }.write(&mut self.batch.record);
            self.table.put(hash, &self.batch.key, &self.batch.record);
        }
    }
}
