//! Decides from statistics whether a filter can keep any row.

use std::cmp::Ordering;

use arrow::array::ArrayRef;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

use crate::read::Bounds;

const SECOND_US: i64 = 1_000_000;

/// The statistics of a file or a row group.
pub struct Statistics<'a> {
    /// The declared columns.
    pub schema: &'a Schema,
    /// By index in `schema`.
    pub bounds: &'a dyn Fn(usize) -> Bounds,
}

impl Statistics<'_> {
    /// `true` if in doubt.
    pub fn may_match(&self, filter: &Expr) -> bool {
        match filter {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
                Operator::And => self.may_match(left) && self.may_match(right),
                Operator::Or => self.may_match(left) || self.may_match(right),
                _ => self.may_compare(left, *op, right) && op.swap().is_none_or(|op| self.may_compare(right, op, left)),
            },
            Expr::InList(list) if !list.negated => list.list.iter().any(|item| self.may_compare(&list.expr, Operator::Eq, item)),
            Expr::Between(range) if !range.negated => {
                self.may_compare(&range.expr, Operator::GtEq, &range.low)
                    && self.may_compare(&range.expr, Operator::LtEq, &range.high)
            }
            Expr::IsNull(column) => self.column(column).is_none_or(|(bounds, _)| !bounds.has_no_nulls),
            Expr::IsNotNull(column) => self.column(column).is_none_or(|(bounds, _)| !bounds.has_only_nulls),
            _ => true,
        }
    }

    /// Only for types that SQL orders as statistics do, which NaN and -0 rule out for floats.
    fn column(&self, expr: &Expr) -> Option<(Bounds, &DataType)> {
        use DataType::{Boolean, Date32, Decimal128, Timestamp, Utf8, Utf8View};
        let (at, field) = self.schema.fields().find(&expr.try_as_col()?.name)?;
        let kind = field.data_type();
        let is_ordered = kind.is_integer()
            || matches!(kind, Boolean | Date32 | Decimal128(..) | Timestamp(TimeUnit::Microsecond, _) | Utf8 | Utf8View);
        is_ordered.then(|| ((self.bounds)(at), kind))
    }

    fn may_compare(&self, column: &Expr, op: Operator, constant: &Expr) -> bool {
        let Expr::Literal(value, _) = constant else { return true };
        let Some((bounds, kind)) = self.column(column).filter(|(_, kind)| !value.is_null() && value.data_type() == **kind) else {
            return true;
        };

        let low = lower(&bounds, kind).and_then(|min| min.partial_cmp(value)).unwrap_or(Ordering::Less);
        let high = upper(&bounds, kind).and_then(|max| max.partial_cmp(value)).unwrap_or(Ordering::Greater);
        let is_in_range = match op {
            Operator::Eq => low.is_le() && high.is_ge(),
            Operator::NotEq => low.is_ne() || high.is_ne(),
            Operator::Lt => low.is_lt(),
            Operator::LtEq => low.is_le(),
            Operator::Gt => high.is_gt(),
            Operator::GtEq => high.is_ge(),
            _ => return true,
        };
        is_in_range && !bounds.has_only_nulls
    }
}

/// The lower bound in a declared type. It allows for a timestamp being truncated to its declared precision.
pub fn lower(bounds: &Bounds, kind: &DataType) -> Option<ScalarValue> {
    scalar(bounds.min.as_ref()?, kind, |us| us.saturating_sub(us.rem_euclid(SECOND_US)))
}

fn upper(bounds: &Bounds, kind: &DataType) -> Option<ScalarValue> {
    scalar(bounds.max.as_ref()?, kind, |us| us)
}

fn scalar(bound: &ArrayRef, kind: &DataType, round: fn(i64) -> i64) -> Option<ScalarValue> {
    // A UUID is declared as its text, which a cast doesn't give.
    if matches!(bound.data_type(), DataType::FixedSizeBinary(_)) {
        return None;
    }
    match ScalarValue::try_from_array(&cast(bound, kind).ok()?, 0).ok().filter(|value| !value.is_null())? {
        ScalarValue::TimestampMicrosecond(us, zone) => Some(ScalarValue::TimestampMicrosecond(us.map(round), zone)),
        value => Some(value),
    }
}
