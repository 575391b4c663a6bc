//! Compares and groups intervals by their length.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};

use crate::functions::{INTERVAL_LENGTH, JUSTIFY_INTERVAL, builtin};

/// Comparison operators.
pub(crate) const COMPARE: &[Operator] = &[
    Operator::Eq,
    Operator::NotEq,
    Operator::Lt,
    Operator::LtEq,
    Operator::Gt,
    Operator::GtEq,
    Operator::IsDistinctFrom,
    Operator::IsNotDistinctFrom,
];

pub(crate) fn is_interval(kind: &DataType) -> bool {
    matches!(kind, DataType::Interval(_) | DataType::Duration(_))
}

/// The length of an interval, by which it is compared. Other types are unchanged.
pub(crate) fn length(side: Expr, schema: &DFSchema) -> Result<Expr> {
    if is_interval(&side.get_type(schema)?) { Ok(builtin(INTERVAL_LENGTH)?.call(vec![side])) } else { Ok(side) }
}

/// A day and 24 hours are one group.
pub(crate) fn group_by_length(plan: LogicalPlan, schema: &DFSchema) -> Result<LogicalPlan> {
    let LogicalPlan::Aggregate(mut group) = plan else { return Ok(plan) };
    for key in &mut group.group_expr {
        if matches!(key.get_type(schema)?, DataType::Interval(_)) {
            let (table, name) = key.qualified_name();
            *key = builtin(JUSTIFY_INTERVAL)?.call(vec![key.clone().unalias()]).alias_qualified(table, name);
        }
    }
    Ok(LogicalPlan::Aggregate(group))
}

/// Normalizes intervals so that they compare by length. Other types are unchanged.
pub(crate) fn justified(args: Vec<Expr>, schema: &DFSchema) -> Result<Vec<Expr>> {
    let one = |arg: Expr| match arg.get_type(schema)? {
        DataType::Interval(_) => Ok(builtin(JUSTIFY_INTERVAL)?.call(vec![arg])),
        _ => Ok(arg),
    };
    args.into_iter().map(one).collect()
}

/// Intervals are compared by their lengths: 25 hours are more than a day, though a day comes before hours in the value.
pub(crate) fn compared_by_length(binary: BinaryExpr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    // Both sides have one type by now.
    if !is_interval(&binary.right.get_type(schema)?) {
        return Ok(Transformed::no(Expr::BinaryExpr(binary)));
    }
    let left = Box::new(length(*binary.left, schema)?);
    let right = Box::new(length(*binary.right, schema)?);
    Ok(Transformed::yes(Expr::BinaryExpr(BinaryExpr { left, op: binary.op, right })))
}
