//! Derives the fractional-second precision of time expressions.

use arrow::datatypes::DataType;
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ExprSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::Alias;
use datafusion::logical_expr::{Expr, ExprSchemable, Operator};

use super::is_text;
use crate::expr::literal;
use crate::functions::{AT_TIME_ZONE, DATE_ADD, DATE_SUBTRACT};
use crate::parse::types::{PRECISION_METADATA, TIME_DIGITS_MAX, time_digits};
use crate::workarounds::repeated_arguments::FIRST_NOT_NULL;

/// Functions whose value is one of their arguments.
const CHOOSE: &[&str] = &["coalesce", "nvl", "ifnull", "nvl2", "greatest", "least", "nullif", FIRST_NOT_NULL];
/// Functions whose value is epoch time, which has millisecond precision.
const PRESENT: &[&str] = &["now", "proctime", "localtimestamp", "current_timestamp", "current_row_timestamp"];

/// The time precision of an expression, or `None` if unknown.
pub(crate) fn digits(expr: &Expr, schema: &dyn ExprSchema) -> Option<u8> {
    let field = expr.to_field(schema).ok()?.1;
    if !matches!(field.data_type(), DataType::Timestamp(..) | DataType::Time64(_)) {
        return None;
    }
    if let Some(digits) = time_digits(&field) {
        return Some(digits);
    }

    let most = |exprs: &mut dyn Iterator<Item = &Expr>| -> Option<u8> {
        let mut found = None;
        for expr in exprs {
            if !literal(expr).is_some_and(ScalarValue::is_null) {
                found = found.max(Some(digits(expr, schema)?));
            }
        }
        found
    };

    match expr {
        Expr::Alias(alias) => digits(&alias.expr, schema),
        Expr::Cast(cast) if matches!(cast.expr.get_type(schema), Ok(DataType::Date32)) => Some(0),
        Expr::Cast(cast) if matches!(cast.expr.get_type(schema), Ok(DataType::Timestamp(..) | DataType::Time64(_))) => {
            digits(&cast.expr, schema)
        }
        Expr::Case(case) => most(&mut case.when_then_expr.iter().map(|(_, then)| then.as_ref()).chain(case.else_expr.as_deref())),
        Expr::BinaryExpr(binary) if matches!(binary.op, Operator::Plus | Operator::Minus) => {
            let (time, moved) = match binary.left.get_type(schema) {
                Ok(DataType::Timestamp(..) | DataType::Time64(_)) => (&binary.left, &binary.right),
                _ => (&binary.right, &binary.left),
            };
            Some(digits(time, schema)?.max(interval_digits(moved)?))
        }
        Expr::ScalarFunction(call) => {
            let name = call.func.name().to_ascii_lowercase();
            match name.as_str() {
                AT_TIME_ZONE | "to_local_time" => digits(call.args.first()?, schema),
                "date_trunc" | "floor_time" | "ceil_time" => {
                    let time = call.args.iter().find(|arg| matches!(arg.get_type(schema), Ok(DataType::Timestamp(..))))?;
                    digits(time, schema)
                }
                "nullif" => digits(call.args.first()?, schema),
                DATE_ADD | DATE_SUBTRACT => Some(digits(call.args.first()?, schema)?.max(interval_digits(call.args.get(1)?)?)),
                "to_timestamp_ltz" if !is_text(&call.args.first()?.get_type(schema).ok()?) => {
                    match call.args.get(1).map(literal) {
                        None => Some(3),
                        Some(Some(ScalarValue::Int64(Some(6)))) => Some(6),
                        Some(Some(_)) => Some(3),
                        Some(None) => None,
                    }
                }
                "array_element" | "element" => match call.args.first()?.to_field(schema).ok()?.1.data_type() {
                    DataType::List(inner) => time_digits(inner),
                    _ => None,
                },
                name if CHOOSE.contains(&name) => most(&mut call.args.iter()),
                name if PRESENT.contains(&name) => Some(3),
                _ => None,
            }
        }
        _ => None,
    }
}

/// The fractional-second precision of an interval literal.
fn interval_digits(expr: &Expr) -> Option<u8> {
    let nanos = match literal(expr)? {
        ScalarValue::IntervalMonthDayNano(Some(span)) => span.nanoseconds,
        ScalarValue::IntervalDayTime(Some(span)) => i64::from(span.milliseconds) * 1_000_000,
        ScalarValue::IntervalYearMonth(Some(_)) => 0,
        _ => return None,
    };
    (0..=TIME_DIGITS_MAX).find(|digits| nanos % 10i64.pow(9 - u32::from(*digits)) == 0)
}

/// Records a projected expression's time precision in its alias metadata, for parent nodes to see.
pub(crate) fn declare_digits(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if matches!(expr, Expr::Column(_)) {
        return Ok(Transformed::no(expr));
    }

    let field = expr.to_field(schema)?.1;
    let known = if time_digits(&field).is_some() { None } else { digits(&expr, schema) };
    let Some(known) = known else { return Ok(Transformed::no(expr)) };

    let metadata = [(PRECISION_METADATA.to_owned(), known.to_string())].into_iter().collect::<std::collections::HashMap<_, _>>();
    let (relation, name) = expr.qualified_name();
    let alias = match expr {
        Expr::Alias(alias) => alias,
        other => Alias::new(other, relation, name),
    };
    let mut told = alias.metadata.clone().unwrap_or_default();
    told.extend(FieldMetadata::from(metadata));
    Ok(Transformed::yes(Expr::Alias(alias.with_metadata(Some(told)))))
}
