//! Translates numeric casts. Each function returns `None` for a cast that is left to the kernels.

use arrow::datatypes::DataType;
use tiderace_jit::{Binary, Expr, Unary};

/// Integers up to this magnitude are exact as doubles.
const EXACT_IN_DOUBLE: i64 = 1 << 53;

/// Arrow's CAST.
pub(super) fn as_arrow(value: Expr, from: &DataType, to: &DataType) -> Option<Expr> {
    use DataType::{Boolean, Decimal128, Float32, Float64};

    Some(match (from, to) {
        _ if from == to => value,
        (Float32, Float64) => value,
        (Boolean, _) if to.is_integer() => value.unary(Unary::ToInteger),
        (_, Float64) if from.is_integer() => value.unary(Unary::ToFloat),
        // Only a double that is exact may be rounded a second time.
        (_, Float32) if from.is_integer() => exact_double(value).unary(Unary::ToFloat32),
        _ if from.is_integer() && to.is_integer() => fitted(value, to),
        (_, Decimal128(precision, _)) => {
            let value = rescaled(value, scale(from)?, scale(to)?)?;
            match power_of_ten((*precision).into()) {
                Some(end) => value.unary(Unary::Within(1 - end, end - 1)),
                None => value,
            }
        }
        _ => return None,
    })
}

/// Our own casts, which round as PostgreSQL does.
pub(super) fn rounding(value: Expr, from: &DataType, to: &DataType) -> Option<Expr> {
    use DataType::{Decimal128, Float32, Float64};

    Some(match (from, to) {
        (Float64, Float32) => value.unary(Unary::ToFloat32).unary(Unary::Finite),
        (Float32 | Float64, _) if to.is_integer() => fitted(value.unary(Unary::ToInteger), to),
        (Decimal128(..), _) if to.is_integer() => fitted(rescaled(value, scale(from)?, 0)?, to),
        (Decimal128(_, 0), Float64) => value.unary(Unary::ToFloat),
        // Both numbers are exact, so the quotient is rounded once.
        (Decimal128(..), Float64) => exact_double(value).binary(Binary::Divide, Expr::Float(power_of_ten(scale(from)?)? as f64)),
        _ => return None,
    })
}

/// A result that was computed in 64 bits, checked or rounded for a narrower type. A double has enough digits for that second
/// rounding to change nothing in a sum, product or quotient of REALs.
pub(super) fn fitted(value: Expr, to: &DataType) -> Expr {
    match to {
        DataType::Int8 => value.unary(Unary::Within(i8::MIN.into(), i8::MAX.into())),
        DataType::Int16 => value.unary(Unary::Within(i16::MIN.into(), i16::MAX.into())),
        DataType::Int32 => value.unary(Unary::Within(i32::MIN.into(), i32::MAX.into())),
        DataType::Float32 => value.unary(Unary::ToFloat32),
        _ => value,
    }
}

/// The digits after the point of an integer or a DECIMAL.
pub(super) fn scale(data_type: &DataType) -> Option<u32> {
    match data_type {
        DataType::Decimal128(_, scale) => u32::try_from(*scale).ok(),
        _ => data_type.is_integer().then_some(0),
    }
}

/// An unscaled value with at least as many digits after the point.
pub(super) fn scaled_up(value: Expr, from: u32, to: u32) -> Option<Expr> {
    Some(match power_of_ten(to.checked_sub(from)?)? {
        1 => value,
        factor => value.binary(Binary::Multiply, Expr::Integer(factor)),
    })
}

fn rescaled(value: Expr, from: u32, to: u32) -> Option<Expr> {
    if from <= to { scaled_up(value, from, to) } else { Some(value.unary(Unary::RoundedQuotient(power_of_ten(from - to)?))) }
}

fn exact_double(integer: Expr) -> Expr {
    integer.unary(Unary::Within(-EXACT_IN_DOUBLE, EXACT_IN_DOUBLE)).unary(Unary::ToFloat)
}

fn power_of_ten(digits: u32) -> Option<i64> {
    10_i64.checked_pow(digits)
}
