//! Arrow columns as compiled code sees them: in whole blocks of rows, with one aligned word per block in each bitmap.

use arrow::array::{Array, ArrayData, ArrayRef, AsArray, make_array};
use arrow::buffer::{BooleanBuffer, Buffer, MutableBuffer, NullBuffer};
use arrow::datatypes::DataType;

use crate::expr::Kind;

/// The rows whose bits fill one word of a bitmap.
pub(crate) const BLOCK_ROWS: usize = 64;

/// How a column stores its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Bitmap,
    /// Signed, of 1, 2, 4, 8 or 16 bytes.
    Integer(usize),
    Float32,
    Float64,
}

impl Layout {
    pub(crate) fn of(data_type: &DataType) -> Option<Self> {
        Some(match data_type {
            DataType::Boolean => Self::Bitmap,
            DataType::Int8 => Self::Integer(1),
            DataType::Int16 => Self::Integer(2),
            DataType::Int32 | DataType::Date32 => Self::Integer(4),
            DataType::Int64 | DataType::Timestamp(..) => Self::Integer(8),
            DataType::Decimal128(..) => Self::Integer(16),
            DataType::Float32 => Self::Float32,
            DataType::Float64 => Self::Float64,
            _ => return None,
        })
    }

    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::Bitmap => Kind::Boolean,
            Self::Integer(_) => Kind::Integer,
            Self::Float32 | Self::Float64 => Kind::Float,
        }
    }

    /// The size of one value; 0 for a bitmap.
    pub(crate) fn value_bytes(self) -> usize {
        match self {
            Self::Bitmap => 0,
            Self::Integer(bytes) => bytes,
            Self::Float32 => 4,
            Self::Float64 => 8,
        }
    }

    pub(crate) fn block_bytes(self) -> usize {
        if self == Self::Bitmap { BLOCK_ROWS / 8 } else { BLOCK_ROWS * self.value_bytes() }
    }
}

/// The values or the validity of an input column.
pub(crate) struct InputBuffer {
    /// At least the full blocks.
    pub full: Buffer,
    /// The remaining rows, if any, padded to a block with copies of the last. A copy cannot fail unless the row does.
    pub last: Buffer,
}

impl InputBuffer {
    /// `array` must have the layout `layout`.
    pub(crate) fn values(array: &ArrayRef, layout: Layout) -> Self {
        if layout == Layout::Bitmap {
            return Self::bitmap(array.as_boolean().values());
        }

        let data = array.to_data();
        let width = layout.value_bytes();
        let full = data.buffers()[0].slice_with_length(data.offset() * width, data.len() * width);

        let rest = &full[data.len() / BLOCK_ROWS * layout.block_bytes()..];
        let mut last = Vec::new();
        if let Some(value) = rest.rchunks(width).next() {
            last = value.repeat(BLOCK_ROWS);
            last[..rest.len()].copy_from_slice(rest);
        }

        Self { last: Buffer::from_vec(last), full }
    }

    pub(crate) fn validity(array: &ArrayRef) -> Self {
        match array.nulls() {
            Some(nulls) => Self::bitmap(nulls.inner()),
            None => Self::bitmap(&BooleanBuffer::new_set(array.len())),
        }
    }

    fn bitmap(bits: &BooleanBuffer) -> Self {
        let chunks = bits.bit_chunks();
        let rest = chunks.remainder_len();
        let padding = if rest > 0 && bits.value(bits.len() - 1) { u64::MAX << rest } else { 0 };
        Self {
            full: Buffer::from_vec(chunks.iter().collect::<Vec<u64>>()),
            last: Buffer::from_vec(vec![chunks.remainder_bits() | padding]),
        }
    }
}

/// The first `rows` bits of a bitmap that compiled code has written.
pub(crate) fn nulls(validity: MutableBuffer, rows: usize) -> NullBuffer {
    NullBuffer::new(BooleanBuffer::new(validity.into(), 0, rows))
}

/// The rows in which any of `arrays` is NULL.
pub(crate) fn any_null<'a>(arrays: impl Iterator<Item = &'a ArrayRef>) -> Option<NullBuffer> {
    arrays.fold(None, |nulls, array| NullBuffer::union(nulls.as_ref(), array.nulls()))
}

/// An array of the first `rows` values.
pub(crate) fn array(data_type: &DataType, rows: usize, values: MutableBuffer, nulls: Option<NullBuffer>) -> Option<ArrayRef> {
    let data = ArrayData::builder(data_type.clone()).len(rows).add_buffer(values.into()).nulls(nulls);
    data.build().ok().map(make_array)
}
