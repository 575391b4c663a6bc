//! DataFusion's cast keeps the metadata that marks a column as JSON, so a client would get `json` for `document::text`.

use arrow::datatypes::Field;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator, binary_expr, lit};

use crate::expr::kept_names::keep_names;
use crate::parse::types::{JSON, TYPE_METADATA};
use crate::tree::{PlanWalk, Walk};

/// Appends an empty text to such casts, which drops the mark. Coercion updates the schemas.
pub(super) fn unmark(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
        let mut change = |expr: Expr| {
            expr.transform_up(|part| match casts_json_to_text(&part, &schema) {
                true => Ok(Transformed::yes(binary_expr(part, Operator::StringConcat, lit("")))),
                false => Ok(Transformed::no(part)),
            })
        };
        node.map_exprs(|expr| keep_names(&names, expr, &mut change))
    });
    Ok(done?.data)
}

fn casts_json_to_text(expr: &Expr, schema: &DFSchema) -> bool {
    let is_json = |field: &Field| field.metadata().get(TYPE_METADATA).is_some_and(|name| name == JSON);
    let Expr::Cast(cast) = expr else { return false };
    cast.field.data_type().is_string() && !is_json(&cast.field) && expr.to_field(schema).is_ok_and(|(_, field)| is_json(&field))
}
