//! Finds expressions that can fail for some rows, and so must not be computed for rows that the query doesn't give them.

use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};

use super::{any_expression, subquery_of};
use crate::functions::{Fails, properties_of};
use crate::tree::Walk;
use crate::user_functions::call::UserCall;

/// The name of a batch query's compiled expression, if that is undefined for some values.
pub(crate) const COMPILED_PARTIAL: &str = "compiled_partial";
/// The name of the check that a scalar subquery has at most one row.
pub(crate) const SINGLE_VALUE: &str = "single_value";
/// The name of a client's rounding of a time, which fails at the end of the day.
pub(crate) const ROUND_TIME: &str = "__round_time";

/// Whether `expr` is undefined for some ordinary values: it has a narrowing cast, a division by a column or the like.
pub(crate) fn is_partial(expr: &Expr, schema: &DFSchema) -> bool {
    expr.exists(|part| Ok(is_partial_step(part, schema) && varies(part))).unwrap_or(true)
}

/// The parts of `expr` that make it [partial](is_partial).
pub(crate) fn partial_steps<'e>(expr: &'e Expr, schema: &DFSchema) -> Vec<&'e Expr> {
    let mut steps = Vec::new();
    let _always_walks = expr.apply(|part| {
        steps.extend(Some(part).filter(|part| is_partial_step(part, schema) && varies(part)));
        Ok(TreeNodeRecursion::Continue)
    });
    steps
}

/// Whether one of a node's own expressions is partial.
pub(crate) fn is_partial_node(node: &LogicalPlan) -> bool {
    let schema = merge_schema(&node.inputs());
    any_expression(node, |expr| is_partial(expr, &schema) || has_partial_subquery(expr, &schema))
}

/// Whether a subquery in `expr`, or the value that is compared with its rows, is partial.
pub(crate) fn has_partial_subquery(expr: &Expr, schema: &DFSchema) -> bool {
    let found = expr.exists(|part| match part {
        Expr::InSubquery(InSubquery { expr, .. }) | Expr::SetComparison(SetComparison { expr, .. })
            if is_partial(expr, schema) =>
        {
            Ok(true)
        }
        _ => subquery_of(part).map_or(Ok(false), |plan| plan.exists(|node| Ok(is_partial_node(node)))),
    });
    found.unwrap_or(true)
}

/// Whether `expr` reads a column, also one of an outer query.
fn varies(expr: &Expr) -> bool {
    expr.any_column_refs() || expr.contains_outer()
}

/// Like [`is_partial`], but also counts overflow and every function that isn't known to be safe.
pub(crate) fn can_fail(expr: &Expr, schema: &DFSchema) -> bool {
    let step = |part: &Expr| match part {
        Expr::BinaryExpr(BinaryExpr { op: Operator::Plus | Operator::Minus | Operator::Multiply, .. }) | Expr::Negative(_) => {
            true
        }
        Expr::ScalarFunction(call) => properties_of(call.name()).fails != Fails::Never,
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
        }) => varies(right),
        Expr::Cast(cast) => !cast.expr.get_type(schema).is_ok_and(|from| always_converts(&from, cast.field.data_type())),
        Expr::ScalarFunction(call) => match properties_of(call.name()).fails {
            Fails::ForSomeValues | Fails::OutsideDomain => true,
            Fails::BySecondArgument => call.args.get(1).is_some_and(varies),
            // The planner's own functions and the user's are not in the registry.
            Fails::Rarely => {
                matches!(call.name(), COMPILED_PARTIAL | SINGLE_VALUE | ROUND_TIME) || UserCall::is_partial(&call.func)
            }
            Fails::Never => false,
        },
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
