//! Single numbers in the row format, for state that is updated one row at a time.

use arrow::datatypes::DataType;

use crate::state::varint::{self, push_varint, take_varint, unzigzag, zigzag};

/// An encoded NULL of any type.
pub(crate) const NULL_VALUE: &[u8] = &[varint::NULL];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Number {
    /// An integer, a time, or the digits of a DECIMAL.
    Whole(i128),
    Float(f64),
}

impl Number {
    pub(crate) fn supports(kind: &DataType) -> bool {
        use DataType as T;
        kind.is_signed_integer() || matches!(kind, T::Float32 | T::Float64 | T::Decimal128(..) | T::Timestamp(..) | T::Date32)
    }

    /// Decodes a value of a supported type; `None` for NULL.
    pub(crate) fn read(kind: &DataType, mut value: &[u8]) -> Option<Self> {
        let head = take_varint(&mut value)?;
        Some(match kind {
            DataType::Float32 => Self::Float(f32::from_bits((head as u32).swap_bytes()).into()),
            DataType::Float64 => Self::Float(f64::from_bits(head.swap_bytes())),
            DataType::Decimal128(..) => {
                Self::Whole(i128::from(unzigzag(head)) ^ (i128::from(unzigzag(take_varint(&mut value)?)) << 64))
            }
            _ => Self::Whole(unzigzag(head).into()),
        })
    }

    /// Appends it as a DOUBLE, a DECIMAL or a BIGINT; `None` if it is out of range.
    pub(crate) fn write(self, kind: &DataType, out: &mut Vec<u8>) -> Option<()> {
        match (self, kind) {
            (Self::Float(value), _) => push_varint(out, value.to_bits().swap_bytes()),
            (Self::Whole(digits), DataType::Decimal128(precision, _)) => {
                (digits.unsigned_abs() < 10_u128.pow((*precision).into())).then_some(())?;
                push_varint(out, zigzag(digits as i64));
                push_varint(out, zigzag(((digits ^ i128::from(digits as i64)) >> 64) as i64));
            }
            (Self::Whole(value), _) => push_varint(out, zigzag(value.try_into().ok()?)),
        }

        Some(())
    }
}
