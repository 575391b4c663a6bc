//! Encodes a batch for a module.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;

use crate::error::Result;
use crate::layout::{COLUMN_BYTES, OFFSETS, VALIDITY, VALUES};

/// Buffers begin at multiples of the widest value, a DECIMAL.
const ALIGNMENT: usize = 16;

/// Columns and their buffers in one block, whose address in the module is not known yet.
#[derive(Default)]
pub(crate) struct Arguments {
    bytes: Vec<u8>,
    /// The position of each address, and the position that it points to.
    addresses: Vec<(usize, usize)>,
}

impl Arguments {
    pub(crate) fn new(columns: &[ArrayRef]) -> Result<Self> {
        let mut block = Self::default();
        block.add_columns(columns)?;
        Ok(block)
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns `None` if the block does not fit into `memory` at `address`.
    pub(crate) fn copy_to(&self, memory: &mut [u8], address: usize) -> Option<()> {
        let block = memory.get_mut(address..)?.get_mut(..self.bytes.len())?;
        block.copy_from_slice(&self.bytes);
        for (at, target) in &self.addresses {
            block[*at..][..4].copy_from_slice(&u32::try_from(address + target).ok()?.to_le_bytes());
        }
        Some(())
    }

    /// Begins a buffer, to which the address at position `at` will point.
    fn buffer(&mut self, at: usize) -> &mut Vec<u8> {
        self.bytes.resize(self.bytes.len().next_multiple_of(ALIGNMENT), 0);
        self.addresses.push((at, self.bytes.len()));
        &mut self.bytes
    }

    fn add_columns(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let start = self.bytes.len();
        self.bytes.resize(start + columns.len() * COLUMN_BYTES, 0);
        columns.iter().enumerate().try_for_each(|(index, column)| self.add_column(start + index * COLUMN_BYTES, column))
    }

    fn add_column(&mut self, at: usize, column: &dyn Array) -> Result<()> {
        if let Some(nulls) = column.nulls().filter(|nulls| nulls.null_count() > 0) {
            self.buffer(at + VALIDITY).extend_from_slice(&nulls.inner().sliced()[..column.len().div_ceil(8)]);
        }

        match (column.data_type(), column.data_type().primitive_width()) {
            (_, Some(width)) => self.add_fixed(at, column, width),
            (DataType::Boolean, _) => {
                self.buffer(at + VALUES).extend(column.as_boolean().iter().map(|value| u8::from(value == Some(true))));
            }
            (DataType::Struct(_), _) => {
                self.buffer(at + VALUES);
                self.add_columns(column.as_struct().columns())?;
            }
            (DataType::List(_), _) => {
                let lists = column.as_list::<i32>();
                let first = lists.offsets()[0] as usize;
                let last = lists.offsets()[lists.len()] as usize;
                self.add_offsets(at, lists.offsets().lengths());
                self.buffer(at + VALUES);
                self.add_columns(&[lists.values().slice(first, last - first)])?;
            }
            _ => {
                let strings = cast(column, &DataType::BinaryView)?;
                let values = || strings.as_binary_view().iter().map(Option::unwrap_or_default);
                self.add_offsets(at, values().map(<[u8]>::len));
                let buffer = self.buffer(at + VALUES);
                for value in values() {
                    buffer.extend_from_slice(value);
                }
            }
        }

        Ok(())
    }

    fn add_fixed(&mut self, at: usize, column: &dyn Array, width: usize) {
        let data = column.to_data();
        let buffer = self.buffer(at + VALUES);
        let start = buffer.len();
        buffer.extend_from_slice(&data.buffers()[0][data.offset() * width..][..data.len() * width]);

        // Arrow leaves the value of a NULL undefined, but equal rows must give equal results.
        if let Some(nulls) = column.nulls() {
            for row in (!nulls.inner()).set_indices() {
                buffer[start + row * width..][..width].fill(0);
            }
        }
    }

    fn add_offsets(&mut self, at: usize, lengths: impl Iterator<Item = usize>) {
        let buffer = self.buffer(at + OFFSETS);
        let mut end = 0;
        for length in std::iter::once(0).chain(lengths) {
            end += length;
            // A block with larger offsets exceeds every memory limit, and is never copied.
            buffer.extend_from_slice(&(end as u32).to_le_bytes());
        }
    }
}
