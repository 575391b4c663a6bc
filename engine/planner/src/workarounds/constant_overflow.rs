//! DataFusion folds constant integer arithmetic to a wrapped value, so overflow is rejected before that.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlan, Operator};
use datafusion::optimizer::OptimizerConfig;

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::rule::Rewritten;
use crate::parse::types::data_type_name;
use crate::tree::{PlanWalk, Walk};

/// Rejects overflow in constant integer arithmetic, before `SimplifyExpressions` folds it to a wrapped value.
///
/// Overflow within one query is reported earlier, with a span (`constants`). This rule catches overflow that only appears once a
/// view or subquery is inlined: `SELECT x + 1 FROM (SELECT 9223372036854775807 AS x)`.
pub(crate) fn reject_overflow(plan: LogicalPlan, _config: &dyn OptimizerConfig) -> Rewritten {
    check_constants(&plan)?;
    Ok(Transformed::no(plan))
}

fn check_constants(plan: &LogicalPlan) -> Result<()> {
    plan.apply(|node| {
        node.apply_exprs(|expr| {
            constant(expr)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(())
}

/// Evaluates a constant integer expression with overflow checks. Returns `None` for other expressions, but still checks their
/// children.
fn constant(expr: &Expr) -> Result<Option<(i128, DataType)>> {
    match expr {
        Expr::Literal(value, _) => {
            let kind = value.data_type();
            let wide =
                if kind.is_integer() && !value.is_null() { value.cast_to(&DataType::Decimal128(38, 0)).ok() } else { None };
            Ok(match wide {
                Some(ScalarValue::Decimal128(Some(value), ..)) => Some((value, kind)),
                _ => None,
            })
        }
        Expr::Cast(cast) => {
            let to = cast.field.data_type();
            Ok(constant(&cast.expr)?.filter(|(value, _)| fits(*value, to)).map(|(value, _)| (value, to.clone())))
        }
        Expr::Negative(inner) => {
            let Some((value, kind)) = constant(inner)? else { return Ok(None) };
            match value.checked_neg().filter(|value| fits(*value, &kind)) {
                Some(value) => Ok(Some((value, kind))),
                None => Err(overflow(format!("-({value})"), &kind)),
            }
        }
        Expr::BinaryExpr(binary) => {
            let (left, right) = (constant(&binary.left)?, constant(&binary.right)?);
            let (Some((left, kind)), Some((right, _))) = (left, right) else { return Ok(None) };
            let value = match binary.op {
                Operator::Plus => left.checked_add(right),
                Operator::Minus => left.checked_sub(right),
                Operator::Multiply => left.checked_mul(right),
                _ => return Ok(None),
            };

            match value.filter(|value| fits(*value, &kind)) {
                Some(value) => Ok(Some((value, kind))),
                None => Err(overflow(format!("{left} {} {right}", binary.op), &kind)),
            }
        }
        other => {
            other.apply_children(|child| {
                constant(child)?;
                Ok(TreeNodeRecursion::Continue)
            })?;
            Ok(None)
        }
    }
}

fn overflow(what: String, kind: &DataType) -> DataFusionError {
    let what = format!("{what} is out of range for {}", data_type_name(kind));
    external(Diagnostic::new(Code::Overflow, what).hint("cast one operand to a wider type, such as DECIMAL(38, 0)"))
}

fn fits(value: i128, kind: &DataType) -> bool {
    let within = |min: i128, max: i128| (min..=max).contains(&value);
    match kind {
        DataType::Int8 => within(i8::MIN.into(), i8::MAX.into()),
        DataType::Int16 => within(i16::MIN.into(), i16::MAX.into()),
        DataType::Int32 => within(i32::MIN.into(), i32::MAX.into()),
        DataType::Int64 => within(i64::MIN.into(), i64::MAX.into()),
        DataType::UInt8 => within(0, u8::MAX.into()),
        DataType::UInt16 => within(0, u16::MAX.into()),
        DataType::UInt32 => within(0, u32::MAX.into()),
        DataType::UInt64 => within(0, u64::MAX.into()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_wraps_constants() {
        let sql = "SELECT 9223372036854775807 + 1";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "-9223372036854775808");
    }
}
