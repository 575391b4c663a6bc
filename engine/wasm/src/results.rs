//! Copies a result out of a module's memory. No address, length or value in it is trusted.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayData, ArrayRef, AsArray, BinaryArray, BooleanArray, ListArray, StringArray, StructArray, make_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, FieldRef, Fields, Time64MicrosecondType, TimestampMicrosecondType};
use tiderace_base::time::DAY_US;

use crate::error::{Error, Result};
use crate::layout::{COLUMN_BYTES, OFFSETS, Returns, VALIDITY, VALUES};

/// The years 0 to 9999, in days since 1970.
const DAYS: Range<i64> = -719_528..2_932_897;

pub(crate) const OUT_OF_BOUNDS: Error = Error::Result("an address outside of its memory");
const UNEXPECTED_NULL: Error = Error::Result("NULL for a field that is NOT NULL");

/// Reads the column at `address`.
pub(crate) fn read(memory: &[u8], address: usize, returns: &Returns, rows: usize) -> Result<ArrayRef> {
    let column = Column { memory, address, rows };
    match returns {
        Returns::Value(data_type) => column.read(data_type),
        Returns::Rows(row) => column.list(row, |first| match row.data_type() {
            DataType::Struct(fields) => first.with_following(fields, None),
            other => first.read(other),
        }),
    }
}

#[derive(Clone, Copy)]
struct Column<'m> {
    memory: &'m [u8],
    address: usize,
    rows: usize,
}

impl Column<'_> {
    fn bytes(&self, address: usize, length: usize) -> Result<&[u8]> {
        if address == 0 && length > 0 {
            return Err(Error::Result("a null pointer"));
        }
        self.memory.get(address..).and_then(|rest| rest.get(..length)).ok_or(OUT_OF_BOUNDS)
    }

    fn address_of(&self, part: usize) -> Result<usize> {
        let bytes = self.bytes(self.address, COLUMN_BYTES)?[part..].first_chunk().ok_or(OUT_OF_BOUNDS)?;
        Ok(u32::from_le_bytes(*bytes) as usize)
    }

    /// An aligned copy of a buffer.
    fn buffer(&self, part: usize, length: usize) -> Result<Buffer> {
        self.bytes(self.address_of(part)?, length).map(Buffer::from_slice_ref)
    }

    fn nulls(&self) -> Result<Option<NullBuffer>> {
        if self.address_of(VALIDITY)? == 0 {
            return Ok(None);
        }
        Ok(Some(BooleanBuffer::new(self.buffer(VALIDITY, self.rows.div_ceil(8))?, 0, self.rows).into()))
    }

    /// The offsets, and the last of them.
    fn offsets(&self) -> Result<(OffsetBuffer<i32>, usize)> {
        let offsets = ScalarBuffer::<i32>::from(self.buffer(OFFSETS, (self.rows + 1) * 4)?);
        if offsets[0] != 0 || !offsets.is_sorted() {
            return Err(Error::Result("offsets that do not ascend from 0"));
        }
        let end = offsets[self.rows] as usize;
        Ok((OffsetBuffer::new(offsets), end))
    }

    fn read(&self, data_type: &DataType) -> Result<ArrayRef> {
        match (data_type, data_type.primitive_width()) {
            (_, Some(width)) => self.fixed(data_type, width),
            (DataType::Boolean, _) => {
                let values = self.buffer(VALUES, self.rows)?.iter().map(|byte| *byte != 0).collect();
                Ok(Arc::new(BooleanArray::new(values, self.nulls()?)))
            }
            (DataType::Struct(fields), _) => {
                Self { address: self.address_of(VALUES)?, ..*self }.with_following(fields, self.nulls()?)
            }
            (DataType::List(element), _) => self.list(element, |elements| elements.read(element.data_type())),
            _ => self.strings(data_type),
        }
    }

    fn fixed(&self, data_type: &DataType, width: usize) -> Result<ArrayRef> {
        let values = self.buffer(VALUES, self.rows * width)?;
        let array =
            make_array(ArrayData::builder(data_type.clone()).len(self.rows).add_buffer(values).nulls(self.nulls()?).build()?);
        if is_in_range(&array) { Ok(array) } else { Err(Error::Result("a value that is out of range for its type")) }
    }

    fn strings(&self, data_type: &DataType) -> Result<ArrayRef> {
        let (offsets, end) = self.offsets()?;
        let bytes = BinaryArray::try_new(offsets, self.buffer(VALUES, end)?, self.nulls()?)?;
        if !data_type.is_string() {
            return Ok(cast(&bytes, data_type)?);
        }
        let texts = StringArray::try_from_binary(bytes).map_err(|_| Error::Result("a STRING that is not UTF-8"))?;
        Ok(cast(&texts, data_type)?)
    }

    fn list(&self, element: &FieldRef, read: impl FnOnce(Self) -> Result<ArrayRef>) -> Result<ArrayRef> {
        let (offsets, rows) = self.offsets()?;
        let elements = read(Self { address: self.address_of(VALUES)?, rows, ..*self })?;
        Ok(Arc::new(ListArray::try_new(element.clone(), offsets, elements, self.nulls()?).map_err(|_| UNEXPECTED_NULL)?))
    }

    /// This column and those after it, as the fields of a struct.
    fn with_following(&self, fields: &Fields, nulls: Option<NullBuffer>) -> Result<ArrayRef> {
        let column = |index: usize| Self { address: self.address + index * COLUMN_BYTES, ..*self };
        let columns = fields.iter().enumerate().map(|(index, field)| column(index).read(field.data_type()));
        Ok(Arc::new(StructArray::try_new(fields.clone(), columns.collect::<Result<_>>()?, nulls).map_err(|_| UNEXPECTED_NULL)?))
    }
}

fn is_in_range(array: &dyn Array) -> bool {
    match array.data_type() {
        DataType::Decimal128(digits, _) => array.as_primitive::<Decimal128Type>().validate_decimal_precision(*digits).is_ok(),
        DataType::Date32 => array.as_primitive::<Date32Type>().iter().flatten().all(|day| DAYS.contains(&i64::from(day))),
        DataType::Time64(_) => array.as_primitive::<Time64MicrosecondType>().iter().flatten().all(|us| (0..DAY_US).contains(&us)),
        DataType::Timestamp(..) => {
            array.as_primitive::<TimestampMicrosecondType>().iter().flatten().all(|us| DAYS.contains(&us.div_euclid(DAY_US)))
        }
        _ => true,
    }
}
