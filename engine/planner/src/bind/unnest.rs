//! UNNEST in FROM, where DataFusion's isn't enough: WITH ORDINALITY, of a MAP, and of ROWs into their fields.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, DataFusionError, NullHandling, Result, UnnestOptions};
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlanBuilder, cast, lit};
use sqlparser::ast::TableFactor;

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::parse::tokens::span_of_node;
use crate::parse::types::data_type_name;

#[derive(Debug)]
pub(crate) struct UnnestPlanner;

impl RelationPlanner for UnnestPlanner {
    fn plan_relation(&self, relation: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let (alias, argument, is_numbered) = match &relation {
            TableFactor::UNNEST { alias, array_exprs, with_ordinality, .. } if array_exprs.len() == 1 => {
                (alias, &array_exprs[0], *with_ordinality)
            }
            _ => return Ok(RelationPlanning::Original(Box::new(relation))),
        };

        let value = context.sql_to_expr(argument.clone(), &DFSchema::empty())?;
        let named = alias.as_ref().map_or(0, |alias| alias.columns.len());
        let kind = value.get_type(&DFSchema::empty())?;
        if !is_numbered && !value.contains_outer() && (named <= 1 || matches!(kind, DataType::Struct(_))) {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        }

        let call = |name: &str, args: Vec<Expr>| match context.context_provider().get_function_meta(name) {
            Some(function) => Ok(function.call(args)),
            None => Err(DataFusionError::Internal(format!("function {name} does not exist"))),
        };
        let (mut lists, element) = match &kind {
            DataType::Map(..) => {
                (vec![call("map_keys", vec![value.clone()])?.alias("key"), call("map_values", vec![value])?.alias("value")], None)
            }
            // PostgreSQL: the table's name is the column's, too.
            DataType::List(element) => {
                (vec![value.alias(alias.as_ref().map_or("unnest", |alias| &alias.name.value))], Some(element.data_type()))
            }
            other => {
                let what = format!("UNNEST requires an ARRAY or a MAP, not {}", data_type_name(other));
                return Err(external(Diagnostic::new(Code::TypeMismatch, what).at(span_of_node(argument))));
            }
        };

        if is_numbered {
            let length = cast(call("array_length", vec![lists[0].clone().unalias()])?, DataType::Int64);
            lists.push(call("generate_series", vec![lit(1_i64), length])?.alias("ordinality"));
        }

        let plan = LogicalPlanBuilder::empty(true).project(lists)?;
        let lists = plan.schema().columns();
        let mut plan =
            plan.unnest_columns_with_options(lists.clone(), UnnestOptions::new().with_null_handling(NullHandling::Drop))?;
        if let Some(DataType::Struct(fields)) = element.filter(|_| named > lists.len()) {
            let field = |name: &String| Ok(call("get_field", vec![Expr::Column(lists[0].clone()), lit(name)])?.alias(name));
            let mut columns = fields.iter().map(|one| field(one.name())).collect::<Result<Vec<_>>>()?;
            columns.extend(lists.get(1).cloned().map(Expr::Column));
            plan = plan.project(columns)?;
        }

        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan.build()?, alias.clone()))))
    }
}
