//! Derives bounds on the distance between two time columns from a comparison, however its terms are arranged.

use std::collections::BTreeMap;

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator};

use crate::expr::literal;
use crate::functions::{DATE_ADD, DATE_SUBTRACT, INTERVAL_LENGTH};
use crate::parse::interval::{DAY_US, SECOND_US};
use crate::parse::types::UTC;

/// Distances beyond this (36 000 years) count as unbounded. Sums of smaller ones can't overflow.
const DISTANCE_US_MAX: i128 = 1 << 60;
/// The greatest rounding error of a time in seconds as a DOUBLE.
const ROUNDING_US: i128 = 2000;

/// Inclusive bounds on the right time minus the left time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The two columns, each indexed within its own side.
    pub times: [usize; 2],
    pub least_us: Option<i64>,
    pub most_us: Option<i64>,
    /// Whether the bounds are equivalent to the comparison. Months or rounding widen them, and the comparison must then still be
    /// evaluated.
    pub are_exact: bool,
}

impl Bounds {
    /// The bounds of a condition over `pairs`, whose first `width` columns are the left side's.
    pub(crate) fn of(condition: &Expr, pairs: &DFSchema, width: usize) -> Option<Self> {
        Self::of_sums(condition, width, |lower, upper| {
            Some(match (counted(lower, pairs), counted(upper, pairs)) {
                (Some((lower, unit_us)), None) => (lower, Sum::of(upper, pairs)?.times(unit_us)),
                (None, Some((upper, unit_us))) => (Sum::of(lower, pairs)?.times(unit_us), upper),
                _ => (Sum::of(lower, pairs)?, Sum::of(upper, pairs)?),
            })
        })
    }

    /// As [`Self::of`], for a comparison of `EXTRACT(EPOCH FROM …)` values.
    pub(crate) fn of_seconds(condition: &Expr, pairs: &DFSchema, width: usize) -> Option<Self> {
        Self::of_sums(condition, width, |lower, upper| Sum::of_seconds(lower, pairs).zip(Sum::of_seconds(upper, pairs)))
    }

    fn of_sums(condition: &Expr, width: usize, sums: impl Fn(&Expr, &Expr) -> Option<(Sum, Sum)>) -> Option<Self> {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
        let (lower, upper, gap) = match op {
            Operator::LtEq | Operator::Eq => (left, right, 0),
            Operator::Lt => (left, right, 1),
            Operator::GtEq => (right, left, 0),
            Operator::Gt => (right, left, 1),
            _ => return None,
        };

        let (lower, is_absolute) = match lower.as_ref() {
            Expr::ScalarFunction(call) if call.name() == "abs" && *op != Operator::Eq => (call.args.first()?, true),
            other => (other, false),
        };
        let (lower, upper) = sums(lower, upper)?;
        let at_most =
            |lower: &Sum, upper: &Sum| Self::not_positive(&lower.plus(&upper.times(-1)).plus(&Sum::constant(gap, gap)), width);
        let bounds = at_most(&lower, &upper)?;
        let other = match op {
            Operator::Eq => at_most(&upper, &lower)?,
            _ if is_absolute => at_most(&lower.times(-1), &upper)?,
            _ => bounds,
        };
        (bounds.times == other.times).then(|| bounds.and(other))
    }

    /// The bounds implied by `sum <= 0`.
    fn not_positive(sum: &Sum, width: usize) -> Option<Self> {
        let terms: Vec<(usize, i128)> = sum.columns.iter().map(|(at, factor)| (*at, *factor)).collect();
        let [(left, left_factor), (right, right_factor)] = terms[..] else { return None };
        if left >= width || right < width || sum.least_us.abs() > DISTANCE_US_MAX {
            return None;
        }

        let (least_us, most_us) = match (left_factor, right_factor) {
            (-1, 1) => (None, Some(-sum.least_us as i64)),
            (1, -1) => (Some(sum.least_us as i64), None),
            _ => return None,
        };
        Some(Self { times: [left, right - width], least_us, most_us, are_exact: sum.least_us == sum.most_us })
    }

    /// Intersects with other bounds on the same columns.
    pub(crate) fn and(self, other: Self) -> Self {
        let least_us = self.least_us.max(other.least_us);
        let most_us = self.most_us.into_iter().chain(other.most_us).min();
        Self { times: self.times, least_us, most_us, are_exact: self.are_exact && other.are_exact }
    }
}

/// A linear combination of time columns, plus a duration within a known range.
#[derive(Clone, Debug, Default)]
struct Sum {
    columns: BTreeMap<usize, i128>,
    least_us: i128,
    most_us: i128,
}

impl Sum {
    fn constant(one: i128, other: i128) -> Self {
        Self { columns: BTreeMap::new(), least_us: one.min(other), most_us: one.max(other) }
    }

    fn plus(&self, other: &Self) -> Self {
        let mut columns = self.columns.clone();
        for (at, factor) in &other.columns {
            *columns.entry(*at).or_default() += factor;
        }
        Self { columns, least_us: self.least_us + other.least_us, most_us: self.most_us + other.most_us }
    }

    fn times(&self, factor: i128) -> Self {
        let columns = self.columns.iter().map(|(at, own)| (*at, own * factor)).collect();
        Self { columns, ..Self::constant(self.least_us * factor, self.most_us * factor) }
    }

    fn of(expr: &Expr, schema: &DFSchema) -> Option<Self> {
        let of = |expr: &Expr| Self::of(expr, schema);
        match expr {
            Expr::Column(column) => {
                let at = schema.maybe_index_of_column(column).filter(|at| is_time(schema.field(*at).data_type()))?;
                Some(Self { columns: [(at, 1)].into(), ..Self::default() })
            }
            Expr::Literal(value, _) => Self::of_value(value),
            Expr::Alias(alias) => of(&alias.expr),
            Expr::Negative(inner) => Some(of(inner)?.times(-1)),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus, right }) => Some(of(left)?.plus(&of(right)?)),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => Some(of(left)?.plus(&of(right)?.times(-1))),
            Expr::Cast(cast) => {
                let (from, to) = (cast.expr.get_type(schema).ok()?, cast.field.data_type());
                of(&cast.expr).filter(|_| (is_time(&from) && is_time(to)) || (is_length(&from) && is_length(to)))
            }
            Expr::ScalarFunction(call) => match (call.name(), call.args.as_slice()) {
                (INTERVAL_LENGTH, [length]) => of(length),
                (name @ (DATE_ADD | DATE_SUBTRACT), [time, length, zone @ ..]) => {
                    // Zone offsets have jumped by as much as a day.
                    let shift_us = if zone.is_empty() { 0 } else { i128::from(DAY_US) };
                    let length = of(length)?.times(if name == DATE_ADD { 1 } else { -1 });
                    Some(of(time)?.plus(&length).plus(&Self::constant(-shift_us, shift_us)))
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn of_seconds(expr: &Expr, schema: &DFSchema) -> Option<Self> {
        let of = |expr: &Expr| Self::of_seconds(expr, schema);
        let exact = match expr {
            Expr::Literal(ScalarValue::Float64(Some(seconds)), _) if seconds.abs() < 1e12 => {
                let us = (seconds * 1e6) as i128;
                Self::constant(us, us)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus, right }) => of(left)?.plus(&of(right)?),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => of(left)?.plus(&of(right)?.times(-1)),
            Expr::ScalarFunction(call) => match (call.name(), call.args.as_slice()) {
                ("date_part", [part, time]) if literal(part)?.try_as_str()??.eq_ignore_ascii_case("epoch") => {
                    Self::of(time, schema)?
                }
                _ => return None,
            },
            _ => return None,
        };
        Some(exact.plus(&Self::constant(-ROUNDING_US, ROUNDING_US)))
    }

    fn of_value(value: &ScalarValue) -> Option<Self> {
        let (months, days, nanos) = match value {
            ScalarValue::IntervalMonthDayNano(Some(span)) => (span.months, span.days, i128::from(span.nanoseconds)),
            // A number only combines with a time as the length of an interval, or as a count of units.
            ScalarValue::DurationMicrosecond(Some(us)) | ScalarValue::Int64(Some(us)) => (0, 0, i128::from(*us) * 1000),
            _ => return None,
        };
        let us = |month_days: i128| (i128::from(months) * month_days + i128::from(days)) * i128::from(DAY_US) + nanos / 1000;
        (nanos % 1000 == 0).then(|| Self::constant(us(28), us(31)))
    }
}

/// `TIMESTAMPDIFF(unit, a, b)` times its unit, and that unit in µs.
fn counted(expr: &Expr, schema: &DFSchema) -> Option<(Sum, i128)> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let ("timestampdiff", [unit, from, to]) = (call.name(), call.args.as_slice()) else { return None };

    let unit_us = i128::from(match literal(unit)?.try_as_str()??.to_ascii_lowercase().as_str() {
        "second" => SECOND_US,
        "minute" => 60 * SECOND_US,
        "hour" => 3600 * SECOND_US,
        "day" => DAY_US,
        _ => return None,
    });

    let distance = Sum::of(to, schema)?.plus(&Sum::of(from, schema)?.times(-1));
    Some((distance.plus(&Sum::constant(-unit_us, unit_us)), unit_us))
}

fn is_time(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(TimeUnit::Microsecond | TimeUnit::Nanosecond, zone) if zone.as_deref().is_none_or(|zone| zone == UTC))
}

fn is_length(kind: &DataType) -> bool {
    matches!(kind, DataType::Interval(_) | DataType::Duration(TimeUnit::Microsecond | TimeUnit::Nanosecond))
}
