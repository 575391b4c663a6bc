//! Decodes rows to columns: each column is taken off the front of all rows.

use std::sync::Arc;

use arrow::array::{
    ArrayData, ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder, Decimal128Array, FixedSizeListArray, GenericByteArray,
    Int64Array, LargeListArray, ListArray, MapArray, NullArray, OffsetSizeTrait, StructArray, make_array,
};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::{
    ArrowNativeType, BinaryType, ByteArrayType, DataType, FieldRef, Fields, LargeBinaryType, LargeUtf8Type, Utf8Type,
};

use super::dictionary::{FIRST_REFERENCE, referenced};
use crate::error::{Code, Diagnostic, Result};
use crate::state::Rows;
use crate::state::varint::{self, take_varint, unzigzag};

#[cold]
pub(super) fn damaged() -> Diagnostic {
    Diagnostic::new(Code::StateCorrupt, "cannot decode a row in state")
}

/// The NULLs of a column; costs nothing until there is one.
struct Nulls {
    rows: usize,
    valid: Option<BooleanBufferBuilder>,
}

impl Nulls {
    /// Takes the varint that a value begins with; `None` for NULL, which is recorded.
    #[inline(always)]
    fn head(&mut self, row: usize, bytes: &mut &[u8]) -> Result<Option<u64>> {
        let head = varint::read(bytes).ok_or_else(damaged)?;
        if head.is_none() {
            self.note(row);
        }
        Ok(head)
    }

    #[inline(never)]
    fn note(&mut self, row: usize) {
        let all_valid = || {
            let mut valid = BooleanBufferBuilder::new(self.rows);
            valid.append_n(self.rows, true);
            valid
        };
        self.valid.get_or_insert_with(all_valid).set_bit(row, false);
    }

    fn finish(&mut self) -> Option<NullBuffer> {
        self.valid.take().map(|mut valid| NullBuffer::new(valid.finish()))
    }
}

pub(super) fn columns(fields: &Fields, rows: &mut [&[u8]], texts: &Rows) -> Result<Vec<ArrayRef>> {
    fields.iter().map(|field| column(field.data_type(), rows, texts)).collect()
}

fn column(data_type: &DataType, rows: &mut [&[u8]], texts: &Rows) -> Result<ArrayRef> {
    let nulls = &mut Nulls { rows: rows.len(), valid: None };

    // Arrow's messages may quote values.
    let converted = |plain: ArrayRef| cast(&plain, data_type).map_err(|_| damaged());
    match data_type {
        DataType::Null => Ok(Arc::new(NullArray::new(heads(rows, nulls, |_| false)?.len()))),
        DataType::Boolean => Ok(Arc::new(BooleanArray::new(heads(rows, nulls, |head| head != 0)?.into(), nulls.finish()))),
        DataType::Utf8 => strings::<Utf8Type>(rows, nulls, texts),
        DataType::LargeUtf8 => strings::<LargeUtf8Type>(rows, nulls, texts),
        DataType::Binary => strings::<BinaryType>(rows, nulls, texts),
        DataType::LargeBinary => strings::<LargeBinaryType>(rows, nulls, texts),
        // UTF-8 is checked for the whole buffer at once, which the views then share.
        DataType::Utf8View => converted(strings::<LargeUtf8Type>(rows, nulls, texts)?),
        DataType::BinaryView | DataType::FixedSizeBinary(_) => converted(strings::<LargeBinaryType>(rows, nulls, texts)?),
        DataType::Dictionary(_, values) => converted(column(values, rows, texts)?),
        DataType::Struct(fields) => {
            let of_null = vec![varint::NULL; fields.len()];
            let columns = columns(fields, &mut bodies(rows, nulls, &of_null, texts)?, texts)?;
            let array = StructArray::try_new_with_length(fields.clone(), columns, nulls.finish(), rows.len());
            Ok(Arc::new(array.map_err(|_| damaged())?))
        }
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) | DataType::Map(item, _) => {
            lists(data_type, item, rows, nulls, texts)
        }
        // The commonest types skip the checks and the copy of `numbers`.
        DataType::Int64 => Ok(Arc::new(Int64Array::new(heads(rows, nulls, unzigzag)?.into(), nulls.finish()))),
        DataType::Decimal128(..) => Ok(Arc::new(decimals(rows, nulls)?.with_data_type(data_type.clone()))),
        _ => numbers(data_type, rows, nulls),
    }
}

fn decimals(rows: &mut [&[u8]], nulls: &mut Nulls) -> Result<Decimal128Array> {
    let mut values = vec![0_i128; rows.len()];
    for (row, (bytes, value)) in rows.iter_mut().zip(&mut values).enumerate() {
        let Some(head) = nulls.head(row, bytes)? else { continue };
        *value = i128::from(unzigzag(head)) ^ (i128::from(unzigzag(take_varint(bytes).ok_or_else(damaged)?)) << 64);
    }
    Ok(Decimal128Array::new(values.into(), nulls.finish()))
}

/// Decodes values that consist of just a varint.
fn heads<T: Copy + Default>(rows: &mut [&[u8]], nulls: &mut Nulls, value: impl Fn(u64) -> T) -> Result<Vec<T>> {
    let mut values = vec![T::default(); rows.len()];
    for (row, (bytes, to)) in rows.iter_mut().zip(&mut values).enumerate() {
        *to = value(nulls.head(row, bytes)?.unwrap_or(0));
    }
    Ok(values)
}

/// The bytes of length-prefixed values.
fn bodies<'b, 'r: 'b>(rows: &mut [&'r [u8]], nulls: &mut Nulls, of_null: &'b [u8], texts: &'b Rows) -> Result<Vec<&'b [u8]>> {
    let mut bodies = Vec::with_capacity(rows.len());
    for (row, bytes) in rows.iter_mut().enumerate() {
        bodies.push(match nulls.head(row, bytes)? {
            Some(head @ FIRST_REFERENCE..) => {
                let mut text = referenced(texts, head).ok_or_else(damaged)?;
                take_varint(&mut text).ok_or_else(damaged)?;
                text
            }
            Some(length) => bytes.split_off(..length as usize).ok_or_else(damaged)?,
            None => of_null,
        });
    }

    Ok(bodies)
}

fn offsets<O: OffsetSizeTrait>(lengths: impl Iterator<Item = usize> + Clone) -> Result<OffsetBuffer<O>> {
    if O::from_usize(lengths.clone().sum()).is_none() {
        return Err(Diagnostic::new(Code::ValueTooLong, "the values of a column in one batch are larger than 2 GiB"));
    }
    Ok(OffsetBuffer::from_lengths(lengths))
}

fn strings<T: ByteArrayType>(rows: &mut [&[u8]], nulls: &mut Nulls, texts: &Rows) -> Result<ArrayRef> {
    let bodies = bodies(rows, nulls, &[], texts)?;
    let offsets = offsets(bodies.iter().map(|body| body.len()))?;
    let array = GenericByteArray::<T>::try_new(offsets, Buffer::from_vec(bodies.concat()), nulls.finish());
    Ok(Arc::new(array.map_err(|_| damaged())?))
}

fn numbers(data_type: &DataType, rows: &mut [&[u8]], nulls: &mut Nulls) -> Result<ArrayRef> {
    fn narrow<T: ArrowNativeType>(rows: &mut [&[u8]], nulls: &mut Nulls, value: impl Fn(u64) -> T) -> Result<Buffer> {
        heads(rows, nulls, value).map(Buffer::from_vec)
    }

    let values = match (data_type, data_type.primitive_width().ok_or_else(damaged)?) {
        (DataType::Float32, _) => narrow(rows, nulls, |head| (head as u32).swap_bytes())?,
        (DataType::Float64, _) => narrow(rows, nulls, u64::swap_bytes)?,
        (_, 1) => narrow(rows, nulls, |head| unzigzag(head) as i8)?,
        (_, 2) => narrow(rows, nulls, |head| unzigzag(head) as i16)?,
        (_, 4) => narrow(rows, nulls, |head| unzigzag(head) as i32)?,
        (_, 8) => narrow(rows, nulls, unzigzag)?,
        (_, width) => {
            let mut words = vec![0_i64; rows.len() * width / 8];
            for (row, (bytes, value)) in rows.iter_mut().zip(words.chunks_exact_mut(width / 8)).enumerate() {
                let Some(head) = nulls.head(row, bytes)? else { continue };
                value[0] = unzigzag(head);
                for at in 1..value.len() {
                    value[at] = unzigzag(take_varint(bytes).ok_or_else(damaged)?) ^ (value[at - 1] >> 63);
                }
            }
            Buffer::from_vec(words)
        }
    };

    let data = ArrayData::builder(data_type.clone()).len(rows.len()).add_buffer(values).nulls(nulls.finish());
    data.align_buffers(true).build().map(make_array).map_err(|_| damaged())
}

/// Skips one value.
pub(super) fn skip(data_type: &DataType, bytes: &mut &[u8]) -> Option<()> {
    if let DataType::Dictionary(_, values) = data_type {
        return skip(values, bytes);
    }
    let Some(head) = varint::read(bytes)? else { return Some(()) };

    match data_type.primitive_width() {
        Some(width) => (1..width / 8).try_for_each(|_| take_varint(bytes).map(drop)),
        None if *data_type == DataType::Boolean || head >= FIRST_REFERENCE => Some(()),
        None => bytes.split_off(..head as usize).map(drop),
    }
}

fn lists(data_type: &DataType, item: &FieldRef, rows: &mut [&[u8]], nulls: &mut Nulls, texts: &Rows) -> Result<ArrayRef> {
    // A NULL fixed-size list still has its elements.
    let of_null = vec![varint::NULL; if let DataType::FixedSizeList(_, size) = data_type { *size as usize } else { 0 }];
    let mut elements = Vec::new();
    let mut lengths = Vec::with_capacity(rows.len());
    for mut body in bodies(rows, nulls, &of_null, texts)? {
        let before = elements.len();
        while !body.is_empty() {
            elements.push(body);
            skip(item.data_type(), &mut body).ok_or_else(damaged)?;
        }
        lengths.push(elements.len() - before);
    }

    let values = column(item.data_type(), &mut elements, texts)?;
    let item = item.clone();
    let lengths = lengths.iter().copied();
    let nulls = nulls.finish();
    let array = match data_type {
        DataType::FixedSizeList(_, size) => {
            FixedSizeListArray::try_new_with_length(item, *size, values, nulls, rows.len()).map(ArrayData::from)
        }
        DataType::Map(_, is_sorted) => {
            let entries = values.as_struct_opt().ok_or_else(damaged)?.clone();
            MapArray::try_new(item, offsets(lengths)?, entries, nulls, *is_sorted).map(ArrayData::from)
        }
        DataType::LargeList(_) => LargeListArray::try_new(item, offsets(lengths)?, values, nulls).map(ArrayData::from),
        _ => ListArray::try_new(item, offsets(lengths)?, values, nulls).map(ArrayData::from),
    };
    array.map(make_array).map_err(|_| damaged())
}
