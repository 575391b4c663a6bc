//! Turns a query's conditions into ranges of an order. The ranges may hold too many rows, as the query still filters them.

use std::collections::BTreeSet;

use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

use crate::store::order::{Order, encode_value};
use crate::store::scan::{KeyRange, with_prefix};

/// IN lists on several columns multiply; further columns are left to the filter.
pub(super) const RANGES_MAX: usize = 10_000;

/// The part of an order that a query reads.
#[derive(Clone, Debug, Default)]
pub(super) struct Access {
    pub ranges: Vec<KeyRange>,
    /// How many leading columns are compared for equality.
    pub equal_columns: usize,
    /// Whether the column after them is bounded.
    pub is_bounded: bool,
    /// How many leading columns have a single value, and these values.
    pub fixed_columns: usize,
    fixed: Vec<u8>,
}

impl Access {
    pub fn new(order: &Order, schema: &Schema, filters: &[Expr]) -> Self {
        let mut prefixes = vec![Vec::new()];
        let mut equal_columns = 0;
        let mut bounds = with_prefix(&[]);
        let mut fixed_columns = 0;
        let mut fixed = Vec::new();

        for field in order.columns.iter().map(|column| schema.field(*column)) {
            let fewest = filters.iter().filter_map(|filter| allowed_values(filter, field)).min_by_key(BTreeSet::len);
            let Some(values) = fewest.filter(|values| values.len() * prefixes.len() <= RANGES_MAX) else {
                let ranges = filters.iter().filter_map(|filter| allowed_range(filter, field));
                bounds = ranges.fold(bounds, |a, b| a.start.max(b.start)..a.end.min(b.end));
                break;
            };

            prefixes = prefixes.iter().flat_map(|prefix| values.iter().map(|value| joined(prefix, value))).collect();
            equal_columns += 1;
            if let [only] = &prefixes[..] {
                fixed_columns = equal_columns;
                fixed = only.clone();
            }
        }

        let ranges = prefixes.iter().map(|prefix| joined(prefix, &bounds.start)..joined(prefix, &bounds.end)).collect();
        Self { ranges, equal_columns, is_bounded: bounds != with_prefix(&[]), fixed_columns, fixed }
    }

    /// How many leading columns narrow it.
    pub fn used_columns(&self) -> usize {
        self.equal_columns + usize::from(self.is_bounded)
    }

    /// Moves the NULLs of `field`, the first column that isn't fixed, before its other values.
    pub fn put_nulls_first(&mut self, field: &Field) -> Option<()> {
        let null = joined(&self.fixed, &encode_value(&field.data_type().try_into().ok()?)?);
        let nulls = self.ranges.iter().map(|range| (&range.start).max(&null).clone()..range.end.clone());
        let values = self.ranges.iter().map(|range| range.start.clone()..(&range.end).min(&null).clone());
        self.ranges = nulls.chain(values).filter(|range| !range.is_empty()).collect();
        Some(())
    }
}

fn joined(prefix: &[u8], rest: &[u8]) -> Vec<u8> {
    [prefix, rest].concat()
}

/// Whether SQL compares values of this type as their encodings compare.
pub(super) fn is_ordered(data_type: &DataType) -> bool {
    use DataType::{Binary, BinaryView, Boolean, Date32, Decimal128, Float32, Float64, Time32, Time64, Timestamp};
    data_type.is_integer()
        || data_type.is_string()
        || matches!(data_type, Boolean | Binary | BinaryView | Float32 | Float64 | Decimal128(..))
        || matches!(data_type, Date32 | Time32(_) | Time64(_) | Timestamp(..))
}

/// The bytes of `value` in a column, if it is not NULL and converts to the column's type exactly.
pub(super) fn key_of(value: &ScalarValue, field: &Field) -> Option<Vec<u8>> {
    let (from, to) = (value.data_type(), field.data_type());
    if value.is_null() || !is_ordered(to) {
        None
    } else if from == *to || from.is_string() && to.is_string() {
        encode_value(value)
    } else if from.is_integer() && to.is_integer() {
        encode_value(&value.cast_to(to).ok()?)
    } else {
        None
    }
}

fn is_column(expr: &Expr, field: &Field) -> bool {
    matches!(expr, Expr::Column(column) if column.name == *field.name())
}

/// `filter` as `field <operator> key`.
fn comparison(filter: &Expr, field: &Field) -> Option<(Operator, Vec<u8>)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (op, column, value) = if is_column(left, field) { (*op, left, right) } else { (op.swap()?, right, left) };
    Some((op, key_of(value.as_literal().filter(|_| is_column(column, field))?, field)?))
}

/// The only values of `field` that can pass `filter`.
fn allowed_values(filter: &Expr, field: &Field) -> Option<BTreeSet<Vec<u8>>> {
    let one = |value: ScalarValue| Some([encode_value(&value)?].into());
    match filter {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            Some(allowed_values(left, field)?.into_iter().chain(allowed_values(right, field)?).collect())
        }
        Expr::InList(list) if !list.negated && is_column(&list.expr, field) => {
            list.list.iter().map(|item| key_of(item.as_literal()?, field)).collect()
        }
        Expr::IsNull(operand) if is_column(operand, field) => one(field.data_type().try_into().ok()?),
        Expr::Not(operand) if is_column(operand, field) => one(false.into()),
        _ if is_column(filter, field) => one(true.into()),
        _ => comparison(filter, field).filter(|(op, _)| *op == Operator::Eq).map(|(_, key)| [key].into()),
    }
}

fn allowed_range(filter: &Expr, field: &Field) -> Option<KeyRange> {
    let (op, key) = comparison(filter, field)?;
    let all = with_prefix(&[]);
    let equal = with_prefix(&key);
    match op {
        Operator::Lt => Some(all.start..equal.start),
        Operator::LtEq => Some(all.start..equal.end),
        Operator::Gt => Some(equal.end..all.end),
        Operator::GtEq => Some(equal.start..all.end),
        _ => None,
    }
}
