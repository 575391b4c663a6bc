//! Time expressions that we plan differently from DataFusion. `DATE + INTERVAL '1' HOUR` is a TIMESTAMP, as in Flink and
//! PostgreSQL: a DATE has no hours to add to. EXTRACT is our own `date_part`.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator};
use sqlparser::ast::BinaryOperator;

use crate::expr::literal;
use crate::functions::{INTERVAL_DIVIDED, INTERVAL_TIMES, builtin};
use crate::parse::types::timestamp;

/// Plans EXTRACT, and sums and differences of DATE and INTERVAL, unless the interval is a literal of whole days.
#[derive(Debug)]
pub(crate) struct DateInterval;

impl ExprPlanner for DateInterval {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let op = match &expr.op {
            BinaryOperator::Plus => Operator::Plus,
            BinaryOperator::Minus => Operator::Minus,
            BinaryOperator::Multiply | BinaryOperator::Divide => return scaled(expr, schema),
            _ => return Ok(PlannerResult::Original(expr)),
        };

        // Typing a long sum is expensive, so check the other side first.
        let short = if matches!(expr.right, Expr::BinaryExpr(_)) { &expr.left } else { &expr.right };
        if !matches!(short.get_type(schema), Ok(DataType::Date32 | DataType::Interval(_))) {
            return Ok(PlannerResult::Original(expr));
        }

        let kinds = (expr.left.get_type(schema), expr.right.get_type(schema));
        let is_interval = |kind: &DataType| matches!(kind, DataType::Interval(_));
        let (date_is_left, interval) = match &kinds {
            (Ok(DataType::Date32), Ok(right)) if is_interval(right) => (true, &expr.right),
            (Ok(left), Ok(DataType::Date32)) if is_interval(left) && op == Operator::Plus => (false, &expr.left),
            _ => return Ok(PlannerResult::Original(expr)),
        };

        if is_whole_days(interval) {
            return Ok(PlannerResult::Original(expr));
        }

        let start = |date: Expr| Box::new(Expr::Cast(Cast::new(Box::new(date), timestamp())));
        let (left, right) =
            if date_is_left { (start(expr.left), Box::new(expr.right)) } else { (Box::new(expr.left), start(expr.right)) };
        Ok(PlannerResult::Planned(Expr::BinaryExpr(BinaryExpr { left, op, right })))
    }

    fn plan_extract(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(crate::functions::date_part().call(args)))
    }
}

/// `INTERVAL '1' DAY * n`, `n * (b - a)`, `interval / n`.
fn scaled(expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
    // Typing a long product is expensive, and it is numeric anyway.
    let is_interval = |side: &Expr| {
        let is_product = matches!(side, Expr::BinaryExpr(inner) if !matches!(inner.op, Operator::Plus | Operator::Minus)
            || [&inner.left, &inner.right].iter().any(|part| matches!(***part, Expr::BinaryExpr(_))));
        !is_product && matches!(side.get_type(schema), Ok(DataType::Interval(_) | DataType::Duration(_)))
    };

    let is_number = |side: &Expr| side.get_type(schema).is_ok_and(|kind| kind.is_numeric());
    let is_product = expr.op == BinaryOperator::Multiply;
    let (function, interval, number) = if is_interval(&expr.left) && is_number(&expr.right) {
        (if is_product { INTERVAL_TIMES } else { INTERVAL_DIVIDED }, expr.left, expr.right)
    } else if is_product && is_interval(&expr.right) && is_number(&expr.left) {
        (INTERVAL_TIMES, expr.right, expr.left)
    } else {
        return Ok(PlannerResult::Original(expr));
    };
    Ok(PlannerResult::Planned(builtin(function)?.call(vec![interval, number])))
}

pub(super) fn is_whole_days(interval: &Expr) -> bool {
    const DAY_NS: i64 = 86_400_000_000_000;
    match literal(interval) {
        Some(ScalarValue::IntervalMonthDayNano(Some(span))) => span.nanoseconds % DAY_NS == 0,
        Some(ScalarValue::IntervalDayTime(Some(span))) => span.milliseconds == 0,
        Some(ScalarValue::IntervalYearMonth(_)) => true,
        _ => false,
    }
}
