//! The sorted rows of partitions, each with its count.
//!
//! ```text
//! vnode ‖ key ‖ order ‖ row  →  count ‖ length of the order (varints)
//! ```

use tiderace_storage::OrderedTable;

use super::{damaged, take_count};
use crate::error::Result;
use crate::state::{ordered_key, push_varint};

/// A row of a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CountedRow<'t> {
    pub(crate) order: &'t [u8],
    pub(crate) row: &'t [u8],
    pub(crate) count: u64,
}

/// Reads and writes the entries of one partition at a time.
#[derive(Debug, Default)]
pub(crate) struct CountedRows {
    key: Vec<u8>,
    prefix_bytes: usize,
    value: Vec<u8>,
}

impl CountedRows {
    pub(crate) fn seek_to(&mut self, hash: u64, key: &[u8]) {
        ordered_key(&mut self.key, hash, key);
        self.prefix_bytes = self.key.len();
    }

    /// The key prefix of the partition's entries.
    pub(crate) fn prefix(&self) -> &[u8] {
        &self.key[..self.prefix_bytes]
    }

    /// The key of a row's entry.
    pub(crate) fn key(&mut self, order: &[u8], row: &[u8]) -> &[u8] {
        self.key.truncate(self.prefix_bytes);
        self.key.extend_from_slice(order);
        self.key.extend_from_slice(row);
        &self.key
    }

    pub(crate) fn count(&mut self, table: &OrderedTable, order: &[u8], row: &[u8]) -> Result<u64> {
        table.get(self.key(order, row)).map_or(Ok(0), |mut value| take_count(&mut value))
    }

    /// Sets a row's count; 0 removes it.
    pub(crate) fn set(&mut self, table: &mut OrderedTable, order: &[u8], row: &[u8], count: u64) {
        self.key(order, row);
        if count == 0 {
            table.remove(&self.key);
            return;
        }

        self.value.clear();
        push_varint(&mut self.value, count);
        push_varint(&mut self.value, order.len() as u64);
        table.put(&self.key, &self.value);
    }

    /// The row of an entry of the partition.
    pub(crate) fn read<'t>(&self, (key, mut value): (&'t [u8], &[u8])) -> Result<CountedRow<'t>> {
        let count = take_count(&mut value)?;
        let order_bytes = take_count(&mut value)? as usize;
        let (order, row) = key[self.prefix_bytes..].split_at_checked(order_bytes).ok_or_else(damaged)?;
        Ok(CountedRow { order, row, count })
    }
}
