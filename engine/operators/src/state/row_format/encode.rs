//! Encodes columns to rows, in one pass. Short values are stored as whole words, whose excess bytes the next value overwrites.

use arrow::array::{Array, ArrayRef, AsArray, BinaryViewArray, GenericByteArray, downcast_primitive_array};
use arrow::buffer::{Buffer, NullBuffer};
use arrow::compute::cast;
use arrow::datatypes::{ArrowNativeType, ByteArrayType, DataType};

use crate::error::{Diagnostic, Result};
use crate::prefetch::{ROWS_AHEAD, prefetch};
use crate::state::Rows;
use crate::state::varint::{self, zigzag};

/// The longest string stored inline in its view.
const INLINE_BYTES_MAX: usize = 12;
/// Padding for the last value's excess bytes.
const SPARE_BYTES: usize = 16;

/// A column, reduced to what its bytes depend on.
pub(super) struct Column {
    nulls: Option<NullBuffer>,
    values: Values,
    /// For each row, the varint that replaces its text, or 0. Empty if there are none.
    pub(super) references: Vec<u64>,
}

enum Values {
    /// One varint per row.
    Numbers(Vec<u64>),
    /// The given number of varints per row.
    Wide(Vec<u64>, usize),
    /// Where each row's bytes begin, and where the last ends.
    Bytes(Buffer, Vec<usize>),
    Views(BinaryViewArray),
}

pub(super) fn rows(arrays: &[ArrayRef], count: usize, out: &mut Rows) -> Result<()> {
    let columns = arrays.iter().map(Column::new).collect::<Result<Vec<_>>>()?;
    write_rows(&columns, count, out);
    Ok(())
}

pub(super) fn write_rows(columns: &[Column], count: usize, out: &mut Rows) {
    out.ends.clear();
    out.ends.resize(count, 0);
    let room = columns.iter().map(|column| column.bytes_max(count)).sum::<usize>() + SPARE_BYTES;
    out.bytes.resize(room.max(out.bytes.len()), 0);

    let bytes = out.bytes.as_mut_slice();
    let mut at = 0;
    for (row, end) in out.ends.iter_mut().enumerate() {
        for column in columns {
            column.write(row, bytes, &mut at);
        }
        *end = at;
    }
}

impl Column {
    pub(super) fn new(array: &ArrayRef) -> Result<Self> {
        let values = match array.data_type() {
            DataType::Dictionary(_, values) => return Self::new(&cast(array, values).map_err(Diagnostic::internal)?),
            DataType::FixedSizeBinary(_) => {
                return Self::new(&cast(array, &DataType::LargeBinary).map_err(Diagnostic::internal)?);
            }
            DataType::Null => Values::Numbers(Vec::new()),
            DataType::Boolean => Values::Numbers(array.as_boolean().values().iter().map(|flag| zigzag(flag.into())).collect()),
            DataType::Utf8 => strings(array.as_string::<i32>()),
            DataType::LargeUtf8 => strings(array.as_string::<i64>()),
            DataType::Binary => strings(array.as_binary::<i32>()),
            DataType::LargeBinary => strings(array.as_binary::<i64>()),
            DataType::Utf8View => Values::Views(array.as_string_view().clone().to_binary_view()),
            DataType::BinaryView => Values::Views(array.as_binary_view().clone()),
            DataType::Struct(_) => nested(array.as_struct().columns(), (0..=array.len()).collect())?,
            DataType::List(_) => elements(array.as_list::<i32>().values(), array.as_list::<i32>().value_offsets())?,
            DataType::LargeList(_) => elements(array.as_list::<i64>().values(), array.as_list::<i64>().value_offsets())?,
            DataType::Map(..) => {
                let entries: ArrayRef = std::sync::Arc::new(array.as_map().entries().clone());
                elements(&entries, array.as_map().value_offsets())?
            }
            DataType::FixedSizeList(_, size) => {
                let offsets = (0..=array.len()).map(|row| row * *size as usize).collect();
                nested(std::slice::from_ref(array.as_fixed_size_list().values()), offsets)?
            }
            _ => numbers(array)?,
        };
        Ok(Self { nulls: array.logical_nulls().filter(|nulls| nulls.null_count() > 0), values, references: Vec::new() })
    }

    #[inline(always)]
    fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    /// The text of a row of a string column. Empty for NULL, and for a text that fits in its view.
    #[inline]
    pub(super) fn text(&self, row: usize) -> &[u8] {
        match &self.values {
            _ if self.is_null(row) => &[],
            Values::Bytes(bytes, offsets) => &bytes.as_slice()[offsets[row]..offsets[row + 1]],
            Values::Views(views) if views.views()[row] as u32 as usize > INLINE_BYTES_MAX => long_text(views, views.views()[row]),
            _ => &[],
        }
    }

    /// An upper bound on the encoded size of its `count` values.
    fn bytes_max(&self, count: usize) -> usize {
        count * varint::BYTES_MAX
            + match &self.values {
                Values::Numbers(_) => 0,
                Values::Wide(_, words) => count * (words - 1) * varint::BYTES_MAX,
                Values::Bytes(_, offsets) => offsets[count] - offsets[0],
                Values::Views(views) => views
                    .views()
                    .iter()
                    .enumerate()
                    .filter(|(row, _)| !self.is_null(*row))
                    .map(|(_, view)| *view as u32 as usize)
                    .sum(),
            }
    }

    #[inline(always)]
    fn write(&self, row: usize, out: &mut [u8], at: &mut usize) {
        if self.is_null(row) {
            out[*at] = varint::NULL;
            *at += 1;
            return;
        }

        let bytes = match &self.values {
            Values::Numbers(numbers) => return varint::write(out, at, numbers[row]),
            Values::Wide(numbers, words) => {
                for number in &numbers[row * words..][..*words] {
                    varint::write(out, at, *number);
                }
                return;
            }
            _ if self.references.get(row).is_some_and(|reference| *reference != 0) => {
                return varint::write(out, at, self.references[row]);
            }
            Values::Bytes(bytes, offsets) => &bytes.as_slice()[offsets[row]..offsets[row + 1]],
            Values::Views(views) => {
                // After a join or a sort, the strings of adjacent rows are scattered in memory.
                if let Some(coming) = views.views().get(row + ROWS_AHEAD).filter(|view| **view as u32 as usize > INLINE_BYTES_MAX)
                {
                    prefetch(long_text(views, *coming));
                }

                let view = views.views()[row];
                let length = view as u32 as usize;
                if length <= INLINE_BYTES_MAX {
                    varint::write(out, at, length as u64);
                    out[*at..][..16].copy_from_slice(&(view >> 32).to_le_bytes());
                    *at += length;
                    return;
                }

                long_text(views, view)
            }
        };

        varint::write(out, at, bytes.len() as u64);
        out[*at..][..bytes.len()].copy_from_slice(bytes);
        *at += bytes.len();
    }
}

/// The bytes of a non-inline view. A view is four 32-bit numbers: length, prefix, buffer, offset.
#[inline(always)]
fn long_text(views: &BinaryViewArray, view: u128) -> &[u8] {
    let buffer = views.data_buffers().get((view >> 64) as u32 as usize);
    let from = (view >> 96) as usize;
    // Only the view of a NULL may point nowhere.
    buffer.and_then(|buffer| buffer.as_slice().get(from..from + view as u32 as usize)).unwrap_or_default()
}

fn strings<T: ByteArrayType>(array: &GenericByteArray<T>) -> Values {
    Values::Bytes(array.values().clone(), array.value_offsets().iter().map(|at| at.as_usize()).collect())
}

fn elements<O: ArrowNativeType>(elements: &ArrayRef, offsets: &[O]) -> Result<Values> {
    nested(std::slice::from_ref(elements), offsets.iter().map(|at| at.as_usize()).collect())
}

/// Value `i` is made of the rows `offsets[i]..offsets[i + 1]` of `inner`.
fn nested(inner: &[ArrayRef], mut offsets: Vec<usize>) -> Result<Values> {
    let first = offsets[0];
    let count = offsets[offsets.len() - 1] - offsets[0];
    let mut encoded = Rows::default();
    rows(&inner.iter().map(|array| array.slice(first, count)).collect::<Vec<_>>(), count, &mut encoded)?;
    for at in &mut offsets {
        *at = encoded.span(0, *at - first).len();
    }
    Ok(Values::Bytes(Buffer::from_vec(encoded.bytes), offsets))
}

fn numbers(array: &ArrayRef) -> Result<Values> {
    fn each<const N: usize>(bytes: &[u8], number: impl Fn([u8; N]) -> u64) -> Values {
        Values::Numbers(bytes.as_chunks::<N>().0.iter().map(|value| number(*value)).collect())
    }

    let width = array.data_type().primitive_width().ok_or_else(|| Diagnostic::internal(array.data_type()))?;
    let array = array.as_ref();
    let bytes =
        downcast_primitive_array!(array => array.values().inner().as_slice(), other => return Err(Diagnostic::internal(other)));

    Ok(match (array.data_type(), width) {
        (DataType::Float32, _) => each(bytes, |value| u32::from_be_bytes(value).into()),
        (DataType::Float64, _) => each(bytes, u64::from_be_bytes),
        (_, 1) => each(bytes, |value| zigzag(i8::from_le_bytes(value).into())),
        (_, 2) => each(bytes, |value| zigzag(i16::from_le_bytes(value).into())),
        (_, 4) => each(bytes, |value| zigzag(i32::from_le_bytes(value).into())),
        (_, 8) => each(bytes, |value| zigzag(i64::from_le_bytes(value))),
        _ => {
            let mut numbers = Vec::with_capacity(bytes.len() / 8);
            for value in bytes.chunks_exact(width) {
                let mut sign = 0;
                for word in value.as_chunks::<8>().0 {
                    let word = i64::from_le_bytes(*word);
                    numbers.push(zigzag(word ^ sign));
                    sign = word >> 63;
                }
            }
            Values::Wide(numbers, width / 8)
        }
    })
}
