//! Makes columns smaller for the network or the disk, where a byte costs more CPU than packing it does.
//!
//! Integers, times and decimals travel as narrow offsets from their minimum, and text with offsets instead of 16-byte views.
//! A packed field's metadata holds that minimum and the original type.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayData, ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray, RecordBatch, RecordBatchOptions, make_array,
};
use arrow::buffer::{Buffer, NullBuffer, ScalarBuffer};
use arrow::compute::cast;
use arrow::datatypes::{ArrowNativeType, ArrowNativeTypeOp, DataType, Field, Schema, UInt8Type, UInt16Type, UInt32Type};
use arrow::error::ArrowError;

const PACKED: &str = "tiderace.packed";
/// With fewer rows, the metadata would outweigh the savings.
const ROWS_MIN: usize = 32;
/// More text than this may not fit 32-bit offsets.
const TEXT_BYTES_MAX: usize = 1 << 30;

/// The native type of a column that can be narrowed.
trait Wide: ArrowNativeTypeOp + Ord + Into<i128> + TryFrom<i128> + From<u32> {
    /// The lowest 32 bits.
    fn low(self) -> u32;
}

impl Wide for i64 {
    fn low(self) -> u32 {
        self as u32
    }
}

impl Wide for i128 {
    fn low(self) -> u32 {
        self as u32
    }
}

pub(super) fn pack(rows: RecordBatch) -> Result<RecordBatch, ArrowError> {
    if rows.num_rows() < ROWS_MIN {
        return Ok(rows);
    }

    replace_columns(&rows, |field, column| {
        let packed = match column.data_type() {
            DataType::Int64 | DataType::Timestamp(..) => narrow::<i64>(column),
            DataType::Decimal128(..) => narrow::<i128>(column),
            DataType::Utf8View => with_offsets(column)?.map(|text| (0, text)),
            _ => None,
        };

        Ok(packed.map(|(base, packed)| {
            let mut field = field.clone().with_data_type(packed.data_type().clone());
            field.metadata_mut().insert(PACKED.to_owned(), format!("{base} {}", column.data_type()));
            (field, packed)
        }))
    })
}

pub(super) fn unpack(rows: RecordBatch) -> Result<RecordBatch, ArrowError> {
    if !rows.schema_ref().fields().iter().any(|field| field.metadata().contains_key(PACKED)) {
        return Ok(rows);
    }

    replace_columns(&rows, |field, column| {
        let mut field = field.clone();
        let Some(packing) = field.metadata_mut().remove(PACKED) else { return Ok(None) };
        let (base, original) = packing.split_once(' ').ok_or_else(invalid)?;
        let base = base.parse().map_err(|_| invalid())?;
        let original = original.parse::<DataType>()?;
        let column = match (&original, column.data_type()) {
            (DataType::Int64 | DataType::Timestamp(..), _) => widen::<i64>(column, base, &original)?,
            (DataType::Decimal128(..), _) => widen::<i128>(column, base, &original)?,
            (DataType::Utf8View, DataType::Utf8) => cast(column, &original)?,
            _ => return Err(invalid()),
        };
        Ok(Some((field.with_data_type(original), column)))
    })
}

fn replace_columns(
    rows: &RecordBatch,
    replace: impl Fn(&Field, &ArrayRef) -> Result<Option<(Field, ArrayRef)>, ArrowError>,
) -> Result<RecordBatch, ArrowError> {
    let mut fields = rows.schema_ref().fields().to_vec();
    let mut columns = rows.columns().to_vec();
    for (field, column) in fields.iter_mut().zip(&mut columns) {
        if let Some(replaced) = replace(field, column)? {
            *field = Arc::new(replaced.0);
            *column = replaced.1;
        }
    }

    let schema = Schema::new_with_metadata(fields, rows.schema_ref().metadata().clone());
    RecordBatch::try_new_with_options(schema.into(), columns, &RecordBatchOptions::new().with_row_count(Some(rows.num_rows())))
}

/// The minimum and the offsets from it; `None` if they need more than 32 bits.
fn narrow<W: Wide>(column: &ArrayRef) -> Option<(i128, ArrayRef)> {
    let data = column.to_data();
    let values = &data.buffer::<W>(0)[..data.len()];
    let first = *values.first()?;
    let (min, max) = values.iter().fold((first, first), |(min, max), value| (min.min(*value), max.max(*value)));
    let nulls = column.nulls().cloned();
    let offsets = values.iter().map(|value| value.sub_wrapping(min).low());
    let narrowed = match max.into().checked_sub(min.into())? {
        ..=0xff => array::<UInt8Type>(offsets.map(|offset| offset as u8).collect(), nulls),
        0x100..=0xffff => array::<UInt16Type>(offsets.map(|offset| offset as u16).collect(), nulls),
        0x1_0000..=0xffff_ffff => array::<UInt32Type>(offsets.collect(), nulls),
        _ => return None,
    };
    Some((min.into(), narrowed))
}

fn array<T: ArrowPrimitiveType>(values: Vec<T::Native>, nulls: Option<NullBuffer>) -> ArrayRef {
    Arc::new(PrimitiveArray::<T>::new(values.into(), nulls))
}

fn widen<W: Wide>(offsets: &ArrayRef, base: i128, original: &DataType) -> Result<ArrayRef, ArrowError> {
    fn add<W: Wide, N: ArrowNativeType + Into<u32>>(base: W, offsets: &ScalarBuffer<N>) -> Buffer {
        Buffer::from_vec(offsets.iter().map(|offset| base.add_wrapping(W::from((*offset).into()))).collect::<Vec<W>>())
    }

    let base = W::try_from(base).map_err(|_| invalid())?;
    let values = match offsets.data_type() {
        DataType::UInt8 => add(base, offsets.as_primitive::<UInt8Type>().values()),
        DataType::UInt16 => add(base, offsets.as_primitive::<UInt16Type>().values()),
        DataType::UInt32 => add(base, offsets.as_primitive::<UInt32Type>().values()),
        _ => return Err(invalid()),
    };

    let data = ArrayData::builder(original.clone()).len(offsets.len()).nulls(offsets.nulls().cloned()).add_buffer(values);
    Ok(make_array(data.build()?))
}

/// `None` if rows share their text, which only views can express.
fn with_offsets(column: &ArrayRef) -> Result<Option<ArrayRef>, ArrowError> {
    let views = column.as_string_view();
    let held = views.data_buffers().iter().map(Buffer::len).sum::<usize>();
    let used = views.total_buffer_bytes_used();
    (held >= used && used + size_of::<u128>() * views.len() <= TEXT_BYTES_MAX).then(|| cast(column, &DataType::Utf8)).transpose()
}

fn invalid() -> ArrowError {
    ArrowError::IpcError("invalid packed column".to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{Decimal128Array, Int64Array, StringViewArray, TimestampMicrosecondArray, UInt32Array};
    use arrow::compute::take;

    use super::*;

    /// The packed type of a column, which must survive the round trip whole and sliced.
    fn packed_type(column: impl Array + 'static) -> DataType {
        let rows = RecordBatch::try_from_iter([("c", Arc::new(column) as ArrayRef)]).unwrap();
        let sliced = rows.slice(3, rows.num_rows() - 3);
        assert_eq!(unpack(pack(sliced.clone()).unwrap()).unwrap(), sliced);
        let packed = pack(rows.clone()).unwrap();
        assert_eq!(unpack(packed.clone()).unwrap(), rows);
        packed.column(0).data_type().clone()
    }

    #[test]
    fn numbers_take_the_narrowest_type_that_holds_their_range() {
        use DataType::{Int64, UInt8, UInt16, UInt32};

        let widths = [(0, UInt8), (255, UInt8), (256, UInt16), (65_535, UInt16), (65_536, UInt32), ((1 << 32) - 1, UInt32)];
        for (range, expected) in widths.into_iter().chain([(1 << 32, Int64)]) {
            for min in [i64::MIN, -7, i64::MAX - range] {
                assert_eq!(packed_type(Int64Array::from_iter_values((0..40).map(|row| min + row % 2 * range))), expected);
            }
        }
        assert_eq!(packed_type(Int64Array::from([i64::MIN, i64::MAX].repeat(20))), Int64);

        let extremes = Decimal128Array::from([i128::MIN, i128::MAX].repeat(20));
        assert_eq!(packed_type(extremes.clone()), *extremes.data_type());
        let large = Decimal128Array::from_iter_values((0..40).map(|row| -(10_i128.pow(37)) + row));
        assert_eq!(packed_type(large.with_precision_and_scale(38, 4).unwrap()), UInt8);

        for zone in [None, Some("UTC"), Some("+05:30"), Some("America/Argentina/Buenos_Aires")] {
            let times = TimestampMicrosecondArray::from_iter((0..40).map(|row| (row % 3 > 0).then_some(row * 100)));
            assert_eq!(packed_type(times.with_timezone_opt(zone)), UInt16);
        }
    }

    #[test]
    fn text_is_packed_unless_rows_share_it() {
        let texts = StringViewArray::from_iter((0..40).map(|row| (row % 5 > 0).then(|| "é".repeat(row))));
        let shared = take(&texts, &UInt32Array::from(vec![39; 100]), None).unwrap();
        assert_eq!(packed_type(texts), DataType::Utf8);
        assert_eq!(packed_type(shared.as_string_view().clone()), DataType::Utf8View);
    }
}
