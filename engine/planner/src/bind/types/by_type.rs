//! Plans the operators of [`ByType`].

use arrow::datatypes::{DataType, Field, IntervalUnit};
use datafusion::common::utils::list_ndims;
use datafusion::common::{DFSchema, Result};
use datafusion::functions::expr_fn::{greatest, trunc};
use datafusion::functions_nested::expr_fn::{array_length, cardinality};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, cast, lit, try_cast};

use crate::bind::date_interval::is_whole_days;
use crate::bind::time::precision::digits;
use crate::functions::{INTERVAL_TIMES, builtin, has_flink_text};
use crate::normalize::flink::by_type::ByType;
use crate::parse::types::{timestamp, with_time_digits};

#[derive(Debug)]
pub(crate) struct TypedRewrites;

impl ExprPlanner for TypedRewrites {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let Some(rewrite) = ByType::from_operator(&expr.op) else { return Ok(PlannerResult::Original(expr)) };
        let RawBinaryExpr { left: value, right: other, .. } = expr;
        Ok(PlannerResult::Planned(match rewrite {
            ByType::ArrayOverload => array_overload(value, schema)?,
            ByType::Subscripts => without_negative_subscripts(value),
            ByType::Moved => moved(value, schema)?,
            ByType::PatternSubstring => pattern_substring(value, schema)?,
            ByType::Alternatives => with_typed_literals(value, schema),
            ByType::IntegerResult => match other.get_type(schema)? {
                kind if kind.is_integer() => cast(trunc(vec![value]), kind),
                _ => value,
            },
            _ => convert(rewrite, value, other, schema)?,
        }))
    }
}

fn convert(rewrite: ByType, value: Expr, other: Expr, schema: &DFSchema) -> Result<Expr> {
    Ok(match (rewrite, value.get_type(schema)?) {
        (ByType::PeriodEnd, DataType::Interval(_) | DataType::Duration(_)) => match other.get_type(schema)? {
            DataType::Date32 => cast(other, timestamp()) + value,
            _ => other + value,
        },
        (ByType::Whole, kind) if kind.is_numeric() && !kind.is_integer() => trunc(vec![value]),
        (ByType::Whole, kind) if kind.is_string() => builtin("flink_integer_text")?.call(vec![value]),
        (ByType::Text, DataType::Boolean) => builtin("upper")?.call(vec![cast(value, DataType::Utf8View)]),
        (ByType::Text, kind) if kind.is_floating() => {
            datafusion::functions::expr_fn::nullif(builtin("format_string")?.call(vec![lit("%s"), value]), lit("null"))
        }
        (ByType::Padded, kind) if kind.is_string() => builtin("flink_padded_time")?.call(vec![value]),
        (ByType::NestedText, kind) if kind.is_nested() && has_flink_text(&kind) => {
            builtin("flink_nested_text")?.call(vec![value])
        }
        (ByType::Time, kind) if kind.is_string() => try_cast(value, timestamp()),
        (ByType::Cardinality, DataType::List(_)) => cast(array_length(value), DataType::Int32),
        (ByType::Cardinality, _) => cast(cardinality(value), DataType::Int32),
        _ => value,
    })
}

fn moved(sum: Expr, schema: &DFSchema) -> Result<Expr> {
    let Expr::BinaryExpr(BinaryExpr { left: time, right, .. }) = &sum else { return Ok(sum) };
    let Expr::ScalarFunction(call) = right.as_ref() else { return Ok(sum) };
    let (INTERVAL_TIMES, [interval, count]) = (call.name(), call.args.as_slice()) else { return Ok(sum) };
    if !count.get_type(schema)?.is_integer() {
        return Ok(sum);
    }

    let is_date = matches!(time.as_ref(), Expr::Cast(date) if date.expr.get_type(schema)? == DataType::Date32);
    if is_date && is_whole_days(interval) {
        return Ok(cast(sum, DataType::Date32));
    }
    let Some(digits) = digits(&(time.as_ref().clone() + interval.clone()), schema) else { return Ok(sum) };

    let field = with_time_digits(Field::new("", time.get_type(schema)?, true), digits);
    Ok(Expr::Cast(Cast { expr: Box::new(sum), field: field.into() }))
}

fn array_overload(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let Expr::ScalarFunction(call) = expr else { return Ok(expr) };
    let types: Vec<DataType> = call.args.iter().map_while(|arg| arg.get_type(schema).ok()).collect();
    let name = match (call.name(), types.as_slice()) {
        ("array_prepend", [array, element]) if !element.is_null() && list_ndims(array) > list_ndims(element) => {
            "flink_array_prepend"
        }
        ("array_sort", [_, DataType::Boolean, ..]) => "flink_array_sort",
        _ => return Ok(Expr::ScalarFunction(call)),
    };
    Ok(builtin(name)?.call(call.args))
}

fn pattern_substring(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let is_text = |value: &Expr| value.get_type(schema).is_ok_and(|kind| kind.is_string());
    match expr {
        Expr::ScalarFunction(call) if call.args.get(1).is_some_and(is_text) => Ok(builtin("regexp_first_group")?.call(call.args)),
        other => Ok(other),
    }
}

fn with_typed_literals(mut expr: Expr, schema: &DFSchema) -> Expr {
    // A name in another letter case has given the call an alias.
    if let Expr::Alias(alias) = &mut expr {
        *alias.expr = with_typed_literals(std::mem::take(&mut *alias.expr), schema);
        return expr;
    }
    if expr.get_type(schema).is_ok() {
        return expr;
    }

    let Expr::ScalarFunction(call) = &mut expr else { return expr };
    let is_text = |value: &Expr| value.as_literal().is_some_and(|literal| literal.try_as_str().is_some());
    let others = call.args.iter().filter(|value| !is_text(value)).cloned().collect();
    let Ok(kind) = call.func.call(others).get_type(schema) else { return expr };

    // The difference of two times has no days or months.
    let kind = if let DataType::Duration(_) = kind { DataType::Interval(IntervalUnit::MonthDayNano) } else { kind };
    for text in call.args.iter_mut().filter(|value| is_text(value)) {
        *text = cast(std::mem::take(text), kind.clone());
    }
    expr
}

fn without_negative_subscripts(mut chain: Expr) -> Expr {
    let mut access = &mut chain;
    while let Expr::ScalarFunction(call) = access
        && let name @ ("array_element" | "get_field" | "map_extract") = call.func.name()
        && let [inner, index, ..] = call.args.as_mut_slice()
    {
        if name == "array_element" {
            *index = greatest(vec![std::mem::take(index), lit(0_i64)]);
        }
        access = inner;
    }

    chain
}
