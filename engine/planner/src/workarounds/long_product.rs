//! Products of DECIMALs with a scale above 38. They are rounded; DataFusion would refuse them before our types apply.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{ExprSchemable, Operator};
use sqlparser::ast::BinaryOperator;

use crate::expr::number_types::arithmetic;
use crate::functions::{DECIMAL_DIGITS_MAX, DecimalMath};

#[derive(Debug)]
pub(crate) struct LongProduct;

impl ExprPlanner for LongProduct {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        // The right side is checked first: in a long product it is the short one.
        if expr.op == BinaryOperator::Multiply
            && let Ok(right @ DataType::Decimal128(_, right_scale @ 1..)) = expr.right.get_type(schema)
            && let Ok(left @ DataType::Decimal128(_, left_scale @ 1..)) = expr.left.get_type(schema)
            && left_scale.unsigned_abs() + right_scale.unsigned_abs() > DECIMAL_DIGITS_MAX
            && let Some(types) = arithmetic(Operator::Multiply, (&left, None), (&right, None))
        {
            return Ok(PlannerResult::Planned(DecimalMath::Product.call(vec![expr.left, expr.right], types.result)));
        }

        Ok(PlannerResult::Original(expr))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_rejects_a_scale_above_38() {
        let product = |scale: u8| {
            crate::workarounds::in_datafusion(&format!(
                "SELECT CAST(0 AS DECIMAL(38, {scale})) * CAST(0 AS DECIMAL(38, {scale}))"
            ))
        };
        assert!(product(19).is_ok() && product(20).is_err());
    }
}
