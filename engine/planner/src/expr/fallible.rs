//! Finds expressions that can fail for some rows, and so must not be computed for rows that the query doesn't give them.

use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator};

use crate::functions::{DECIMAL_QUOTIENT, NUMBER_CAST, NUMBER_TRY_CAST};

/// Functions that are undefined for some ordinary arguments.
const PARTIAL: &[&str] = &[
    NUMBER_CAST,
    "single_value",
    "sqrt",
    "ln",
    "log",
    "log2",
    "log10",
    "power",
    "asin",
    "acos",
    "factorial",
    "chr",
    "decode",
    "make_date",
    "read_instant",
    "to_date",
    "to_number",
    "to_timestamp",
];

/// Functions that never fail.
const TOTAL: &[&str] = &[
    NUMBER_TRY_CAST,
    "get_field",
    "coalesce",
    "nullif",
    "greatest",
    "least",
    "lower",
    "upper",
    "btrim",
    "character_length",
    "date_part",
];

/// Whether `expr` is undefined for some ordinary values: it has a narrowing cast, a division by a column or the like.
pub(crate) fn is_partial(expr: &Expr, schema: &DFSchema) -> bool {
    expr.exists(|part| Ok(is_partial_step(part, schema) && part.any_column_refs())).unwrap_or(true)
}

/// Like [`is_partial`], but also counts overflow and every function that isn't known to be safe.
pub(crate) fn can_fail(expr: &Expr, schema: &DFSchema) -> bool {
    let step = |part: &Expr| match part {
        Expr::BinaryExpr(BinaryExpr { op: Operator::Plus | Operator::Minus | Operator::Multiply, .. }) | Expr::Negative(_) => {
            true
        }
        Expr::ScalarFunction(call) => !TOTAL.contains(&call.name()),
        other => is_partial_step(other, schema),
    };
    expr.exists(|part| Ok(step(part) && part.any_column_refs())).unwrap_or(true)
}

fn is_partial_step(expr: &Expr, schema: &DFSchema) -> bool {
    use Operator::{Divide, Modulo, RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    match expr {
        Expr::BinaryExpr(BinaryExpr {
            op: Divide | Modulo | RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch,
            right,
            ..
        }) => right.any_column_refs(),
        Expr::Cast(cast) => !cast.expr.get_type(schema).is_ok_and(|from| always_converts(&from, cast.field.data_type())),
        Expr::ScalarFunction(call) if call.name() == DECIMAL_QUOTIENT => call.args.last().is_some_and(Expr::any_column_refs),
        Expr::ScalarFunction(call) => PARTIAL.contains(&call.name()),
        _ => false,
    }
}

fn always_converts(from: &DataType, to: &DataType) -> bool {
    is_widening(from, to)
        || from.is_null()
        || is_text(to)
        || from.is_numeric() && to.is_floating()
        || from.is_temporal() && to.is_temporal()
}

fn is_text(kind: &DataType) -> bool {
    matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// Whether a cast keeps every value as it is.
pub(crate) fn is_widening(from: &DataType, to: &DataType) -> bool {
    // The digits before and after the point.
    let digits = |kind: &DataType| match *kind {
        DataType::Int8 | DataType::UInt8 => Some((3, 0)),
        DataType::Int16 | DataType::UInt16 => Some((5, 0)),
        DataType::Int32 | DataType::UInt32 => Some((10, 0)),
        DataType::Int64 => Some((19, 0)),
        DataType::UInt64 => Some((20, 0)),
        DataType::Decimal128(precision, scale) => Some((i16::from(precision) - i16::from(scale), scale)),
        _ => None,
    };
    match (from, to) {
        _ if from == to || is_text(from) && is_text(to) => true,
        (DataType::Timestamp(from, _), DataType::Timestamp(to, _)) => from <= to,
        _ if from.is_integer() && to.is_signed_integer() => from.primitive_width() < to.primitive_width(),
        (_, DataType::Decimal128(..)) => digits(from).zip(digits(to)).is_some_and(|(a, b)| a.0 <= b.0 && a.1 <= b.1),
        _ => false,
    }
}
