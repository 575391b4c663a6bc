//! Operators on further types, as in DuckDB: booleans as numbers, subscripts of strings, and `->>` on a ROW.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr};
use datafusion::logical_expr::{Expr, ExprSchemable, GetFieldAccess, cast, lit};
use sqlparser::ast::BinaryOperator;

use super::functions;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::normalize::functions::synonyms::AS_NUMBER;

#[derive(Debug)]
pub(crate) struct Overloads;

impl ExprPlanner for Overloads {
    fn plan_binary_op(&self, mut expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let kind = |side: &Expr| side.get_type(schema).unwrap_or(DataType::Null);
        match &expr.op {
            BinaryOperator::Custom(name) if name == AS_NUMBER => {
                let is_boolean = kind(&expr.left) == DataType::Boolean;
                return Ok(PlannerResult::Planned(if is_boolean { cast(expr.left, DataType::Int64) } else { expr.left }));
            }
            BinaryOperator::Eq | BinaryOperator::NotEq => match (kind(&expr.left), kind(&expr.right)) {
                (DataType::Boolean, other) if other.is_integer() => expr.left = cast(expr.left, other),
                (other, DataType::Boolean) if other.is_integer() => expr.right = cast(expr.right, other),
                (DataType::Boolean, other) if other.is_string() => expr.right = cast(expr.right, DataType::Boolean),
                (other, DataType::Boolean) if other.is_string() => expr.left = cast(expr.left, DataType::Boolean),
                _ => {}
            },
            BinaryOperator::Arrow | BinaryOperator::LongArrow => {
                if let DataType::Struct(fields) = kind(&expr.left) {
                    let field = expr.right.as_literal().and_then(|name| fields.find(name.try_as_str()??));
                    let as_text = expr.op == BinaryOperator::LongArrow;
                    let Some((_, field)) = field.filter(|(_, field)| !as_text || !field.data_type().is_nested()) else {
                        let error =
                            Diagnostic::new(Code::TypeMismatch, format!("the value before {} is a ROW, not JSON text", expr.op));
                        return Err(external(error.hint("write column.field, or convert it with to_json(column)")));
                    };
                    let value = get_field(expr.left, field.name().as_str());
                    return Ok(PlannerResult::Planned(if as_text { cast(value, DataType::Utf8View) } else { value }));
                }
            }
            _ => {}
        }

        Ok(PlannerResult::Original(expr))
    }

    fn plan_field_access(&self, access: RawFieldAccessExpr, schema: &DFSchema) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let text = &access.expr;
        let is_string = text.get_type(schema).is_ok_and(|kind| kind.is_string());
        let (first, last) = match &access.field_access {
            GetFieldAccess::ListIndex { key } if is_string => (key, key),
            GetFieldAccess::ListRange { start, stop, stride } if is_string && **stride == lit(1_i64) => (start, stop),
            _ => return Ok(PlannerResult::Original(access)),
        };

        let position = |at: &Expr| cast(at.clone(), DataType::Int64);
        let arguments = vec![cast(text.clone(), DataType::Utf8View), position(first), position(last)];
        Ok(PlannerResult::Planned(functions::slice().call(arguments)))
    }
}
