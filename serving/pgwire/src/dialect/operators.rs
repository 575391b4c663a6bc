//! Plans the operators of JSON and of arrays.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::functions_nested::expr_fn::{array_compact, array_has_all, array_has_any};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, ExprSchemable, Operator, cast};
use sqlparser::ast::BinaryOperator;
use tiderace_planner::plan::served::{TextDialect, parameter_index};

use super::Postgres;

impl ExprPlanner for Postgres {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let type_of = |side: &Expr| match side {
            // Typing each level of a long sum would take quadratic time.
            Expr::BinaryExpr(sum) if sum.op != Operator::StringConcat => DataType::Null,
            _ => side.get_type(schema).unwrap_or(DataType::Null),
        };

        let is_json =
            |side: &Expr| matches!(type_of(side), DataType::Utf8 | DataType::Utf8View | DataType::Struct(_) | DataType::Map(..));
        let is_array = |side: &Expr| matches!(type_of(side), DataType::List(item) if !item.data_type().is_nested());
        let RawBinaryExpr { op, left, right } = expr;

        let planned = match &op {
            BinaryOperator::Custom(symbol) if matches!(&**symbol, "&&" | "@>" | "<@") => {
                let [whole, part] = if symbol == "<@" { [right, left] } else { [left, right] };
                let array = [&whole, &part].into_iter().map(type_of).find(|side| matches!(side, DataType::List(_)));
                let as_array = |side: Expr| match &array {
                    Some(array) if matches!(side, Expr::Placeholder(_)) || type_of(&side).is_string() => {
                        cast(side, array.clone())
                    }
                    _ => side,
                };

                match &**symbol {
                    "&&" => array_has_any(array_compact(as_array(whole)), as_array(part)),
                    _ if array.is_some() && (is_array(&whole) || is_array(&part) || !is_json(&whole) && !is_json(&part)) => {
                        array_has_all(array_compact(as_array(whole)), as_array(part))
                    }
                    _ => self.call("json_includes", vec![whole, part]),
                }
            }
            BinaryOperator::Minus
                if left.as_literal().is_none()
                    && parameter_index(&left).is_none()
                    && is_json(&left)
                    && !type_of(&right).is_temporal() =>
            {
                self.call("json_delete", vec![left, right])
            }
            BinaryOperator::Custom(arrow) if arrow == "->" || arrow == "->>" => {
                let field = match (type_of(&left), right.as_literal().and_then(|name| name.try_as_str()?)) {
                    (DataType::Struct(fields), Some(name)) => fields.find(name).map(|(_, field)| field.clone()),
                    _ => None,
                };
                match (field, arrow == "->") {
                    // The field of a ROW keeps its type.
                    (Some(field), true) => get_field(left, field.name().as_str()),
                    (Some(field), false) if !field.data_type().is_nested() => {
                        cast(get_field(left, field.name().as_str()), DataType::Utf8View)
                    }
                    (_, true) => self.call("json_member", vec![left, right]),
                    (_, false) => self.call("json_member_text", vec![left, right]),
                }
            }
            _ => return Ok(PlannerResult::Original(RawBinaryExpr { op, left, right })),
        };
        Ok(PlannerResult::Planned(planned))
    }
}
