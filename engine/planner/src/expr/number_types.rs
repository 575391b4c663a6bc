//! Result types of numeric operations. The guide's page on numbers lists them in a table; a test reads that table.

use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;

use crate::functions::DECIMAL_DIGITS_MAX as DIGITS_MAX;

/// The minimum scale of a quotient.
const QUOTIENT_SCALE_MIN: i16 = 6;
/// The minimum scale that a quotient keeps when its type is reduced to 38 digits.
const QUOTIENT_SCALE_CUT_MIN: i16 = 12;
/// The minimum scale that a sum or product keeps when its type is reduced to 38 digits.
const SCALE_CUT_MIN: i16 = 22;

/// Precision and scale.
type Digits = (i16, i16);

/// A DECIMAL that holds every value of an integer or decimal type.
fn digits(kind: &DataType) -> Option<Digits> {
    Some(match kind {
        DataType::Int8 | DataType::UInt8 => (3, 0),
        DataType::Int16 | DataType::UInt16 => (5, 0),
        DataType::Int32 | DataType::UInt32 => (10, 0),
        DataType::Int64 | DataType::UInt64 => (20, 0),
        DataType::Decimal128(precision, scale) => (i16::from(*precision), i16::from(*scale)),
        _ => return None,
    })
}

/// A DECIMAL with these integer and fractional digits. Integer digits are dropped to fit 38 in total.
fn decimal(before: i16, behind: i16) -> DataType {
    let most = i16::from(DIGITS_MAX);
    let precision = (before + behind).clamp(1, most);
    let scale = behind.clamp(0, most);
    DataType::Decimal128(precision.max(scale) as u8, scale as i8)
}

fn decimal_of((precision, scale): Digits) -> DataType {
    decimal(precision - scale, scale)
}

/// How an operator over two numbers is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    /// By the operator itself, once both sides have their type.
    Operator,
    /// By [`DecimalMath::Quotient`](crate::functions::DecimalMath::Quotient).
    Quotient,
    /// By [`DecimalMath::Product`](crate::functions::DecimalMath::Product).
    Product,
}

/// The types of an arithmetic expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Arithmetic {
    pub left: DataType,
    pub right: DataType,
    pub result: DataType,
    pub by: By,
}

/// Types `left op right` with a DECIMAL or float operand. `None` for two integers or a non-arithmetic operator.
///
/// A REAL combined with an integer or DECIMAL column is computed as DOUBLE, since REAL can't hold their digits.
pub(crate) fn arithmetic(op: Operator, left: Side<'_>, right: Side<'_>) -> Option<Arithmetic> {
    if !matches!(op, Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Divide | Operator::Modulo) {
        return None;
    }

    let is_real = is_as_real(left) && is_as_real(right);
    let (left, right) = (left.0, right.0);
    if let Some(float) = float_of([left, right]) {
        let float = if is_real { float } else { DataType::Float64 };
        return Some(Arithmetic { left: float.clone(), right: float.clone(), result: float, by: By::Operator });
    }

    if !matches!((left, right), (DataType::Decimal128(..), _) | (_, DataType::Decimal128(..))) {
        return None;
    }

    let one = digits(left)?;
    let other = digits(right)?;
    let before = one.0 - one.1;
    let other_before = other.0 - other.1;
    let behind = one.1.max(other.1);
    let (mut left, mut right) = (decimal_of(one), decimal_of(other));

    let (result, by) = match op {
        Operator::Divide => (quotient(one, other), By::Quotient),
        Operator::Multiply => product(one, other),
        Operator::Modulo => (decimal(before.min(other_before), behind), By::Operator),
        _ => {
            let before_sum = before.max(other_before) + 1;
            let behind = cut_to_room(before_sum, behind, SCALE_CUT_MIN);
            left = decimal(before, one.1.min(behind));
            right = decimal(other_before, other.1.min(behind));
            (decimal(before_sum, behind), By::Operator)
        }
    };
    Some(Arithmetic { left, right, result, by })
}

/// Reduces the scale `behind` to fit 38 digits with `before` integer digits, but never reduces it below `least`.
fn cut_to_room(before: i16, behind: i16, least: i16) -> i16 {
    let room = i16::from(DIGITS_MAX) - before;
    if behind <= room { behind } else { room.max(behind.min(least)) }
}

fn quotient(one: Digits, other: Digits) -> DataType {
    let before = one.0 - one.1 + other.1;
    let whole = QUOTIENT_SCALE_MIN.max(one.1 + other.0 + 1);
    decimal(before, cut_to_room(before, whole, QUOTIENT_SCALE_CUT_MIN))
}

/// The type to which a DECIMAL is narrowed if its average would have no room for the scale of a quotient.
pub(crate) fn averaged(kind: &DataType) -> Option<DataType> {
    let DataType::Decimal128(precision, scale) = *kind else { return None };
    let before_max = i16::from(DIGITS_MAX) - QUOTIENT_SCALE_CUT_MIN;
    let room = i16::from(DIGITS_MAX) - i16::from(precision);
    // Narrowing refuses the largest values, which a few more digits aren't worth.
    (i16::from(precision) - i16::from(scale) > before_max && room < QUOTIENT_SCALE_MIN).then(|| decimal(before_max, scale.into()))
}

fn product(one: Digits, other: Digits) -> (DataType, By) {
    let before = one.0 - one.1 + other.0 - other.1 + 1;
    let whole = one.1 + other.1;
    let behind = cut_to_room(before, whole, SCALE_CUT_MIN);
    (decimal(before, behind), if behind == whole { By::Operator } else { By::Product })
}

/// The common float type, if any of these types is a float: DOUBLE if present, otherwise REAL.
pub(crate) fn float_of<'t>(kinds: impl IntoIterator<Item = &'t DataType>) -> Option<DataType> {
    let mut float = None;
    let mut is_numeric = true;
    for kind in kinds {
        is_numeric &= kind.is_numeric() || kind.is_null();
        match kind {
            DataType::Float64 => float = Some(DataType::Float64),
            DataType::Float32 | DataType::Float16 => float = float.or(Some(DataType::Float32)),
            _ => {}
        }
    }

    float.filter(|_| is_numeric)
}

/// A side of a comparison: its type, and its value if it is a constant.
pub(crate) type Side<'s> = (&'s DataType, Option<&'s ScalarValue>);

/// The type in which numbers are compared. `None` for integer and non-numeric comparisons.
///
/// A REAL is compared with a decimal constant as REAL, so that 0.1 matches, and with a column as DOUBLE, to keep both sides'
/// digits.
pub(crate) fn compared(sides: &[Side<'_>]) -> Option<DataType> {
    if let Some(float) = float_of(sides.iter().map(|(kind, _)| *kind)) {
        let is_real = float == DataType::Float32 && sides.iter().all(|side| is_as_real(*side));
        return Some(if is_real { float } else { DataType::Float64 });
    }

    if !sides.iter().any(|(kind, _)| matches!(kind, DataType::Decimal128(..))) {
        return None;
    }

    let mut before = 0;
    let mut behind = 0;
    for (kind, constant) in sides {
        if kind.is_null() {
            continue;
        }
        let (precision, scale) = constant.and_then(written_digits).or_else(|| digits(kind))?;
        before = before.max(precision - scale);
        behind = behind.max(scale);
    }

    Some(decimal(before, behind))
}

fn is_as_real((kind, constant): Side<'_>) -> bool {
    match kind {
        DataType::Float32 | DataType::Float16 | DataType::Null | DataType::Int8 | DataType::Int16 => true,
        DataType::Decimal128(..) => constant.is_some(),
        _ => constant.and_then(written_digits).is_some_and(|(digits, _)| digits <= 6),
    }
}

/// The digits of an integer literal.
fn written_digits(constant: &ScalarValue) -> Option<Digits> {
    let value = match constant {
        ScalarValue::Int64(Some(value)) => value.unsigned_abs(),
        ScalarValue::Int32(Some(value)) => u64::from(value.unsigned_abs()),
        _ => return None,
    };
    Some((value.checked_ilog10().map_or(1, |log| log as i16 + 1), 0))
}

/// The type of `ceil`, `floor` or `trunc` of a DECIMAL, with scale `behind`. With `may_grow`, one more digit may be needed.
pub(crate) fn cut(precision: u8, scale: i8, behind: i8, may_grow: bool) -> DataType {
    decimal(i16::from(precision) - i16::from(scale) + i16::from(may_grow), i16::from(behind.min(scale)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use DataType::{Decimal128 as D, Float32, Float64, Int32, Int64};

    fn result(left: DataType, op: Operator, right: DataType) -> DataType {
        arithmetic(op, (&left, None), (&right, None)).map_or(DataType::Null, |types| types.result)
    }

    #[test]
    fn quotients_keep_their_digits_before_the_point_and_at_least_twelve_behind() {
        assert_eq!(result(D(10, 2), Operator::Divide, D(10, 2)), D(23, 13));
        assert_eq!(result(D(3, 1), Operator::Divide, D(1, 0)), D(8, 6));
        assert_eq!(result(D(23, 1), Operator::Divide, Int64), D(38, 16));
        assert_eq!(result(Int32, Operator::Divide, D(5, 2)), D(18, 6));
        assert_eq!(result(D(38, 10), Operator::Divide, D(38, 10)), D(38, 12));
        assert_eq!(result(D(38, 0), Operator::Divide, D(38, 38)), D(38, 12));
        assert_eq!(result(D(38, 38), Operator::Divide, D(38, 0)), D(38, 38));
    }

    #[test]
    fn sums_and_products_are_as_long_as_they_can_become() {
        assert_eq!(result(D(10, 2), Operator::Plus, D(5, 4)), D(13, 4));
        assert_eq!(result(D(3, 3), Operator::Multiply, Int64), D(24, 3));
        assert_eq!(
            arithmetic(Operator::Multiply, (&D(38, 10), None), (&D(38, 10), None)).map(|t| (t.result, t.by)),
            Some((D(38, 20), By::Operator))
        );
        assert_eq!(
            arithmetic(Operator::Multiply, (&D(38, 16), None), (&D(38, 16), None)).map(|t| (t.result, t.by)),
            Some((D(38, 22), By::Product))
        );
        assert_eq!(result(D(38, 28), Operator::Plus, D(38, 2)), D(38, 22));
        assert_eq!(result(Int64, Operator::Plus, Int64), DataType::Null);
    }

    #[test]
    fn a_float_decides() {
        assert_eq!(result(D(10, 2), Operator::Multiply, Float64), Float64);
        assert_eq!(result(Float32, Operator::Plus, D(2, 1)), Float64);
        assert_eq!(result(Float32, Operator::Multiply, Int64), Float64);
        assert_eq!(result(Float32, Operator::Multiply, Float32), Float32);
        assert_eq!(result(Float32, Operator::Plus, Float64), Float64);

        let tenth = ScalarValue::Decimal128(Some(1), 1, 1);
        let by_constant = arithmetic(Operator::Plus, (&Float32, None), (&D(1, 1), Some(&tenth)));
        assert_eq!(by_constant.map(|types| types.result), Some(Float32));
        assert_eq!(compared(&[(&Float32, None), (&D(1, 1), Some(&tenth))]), Some(Float32));
        assert_eq!(compared(&[(&Float32, None), (&D(1, 1), None)]), Some(Float64));
        assert_eq!(compared(&[(&Float32, None), (&Int64, Some(&ScalarValue::Int64(Some(16_777_217))))]), Some(Float64));
        assert_eq!(compared(&[(&D(4, 2), None), (&Int64, Some(&ScalarValue::Int64(Some(5))))]), Some(D(4, 2)));
        assert_eq!(compared(&[(&Int32, None), (&Int64, None)]), None);
        assert_eq!(compared(&[(&Float64, None), (&DataType::Utf8View, None)]), None);
    }
}
