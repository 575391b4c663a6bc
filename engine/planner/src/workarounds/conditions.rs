//! Rejects meaningless SQL that DataFusion accepts: aggregate functions in group keys, and conditions that are not BOOLEAN, which
//! it would cast (`CASE WHEN id`, `FILTER (WHERE id)`), though it refuses them in WHERE.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::parse::types::data_type_name;
use crate::tree::{PlanWalk, Walk};

/// Checks every expression of a plan. Must run before analysis, which inserts the casts.
pub(crate) fn check(plan: &LogicalPlan) -> Result<()> {
    plan.apply_nested(|node| {
        if let LogicalPlan::Aggregate(aggregate) = node {
            for key in &aggregate.group_expr {
                if key.exists(|part| Ok(matches!(part, Expr::AggregateFunction(_))))? {
                    return Err(external(
                        Diagnostic::new(Code::NotGrouped, "aggregate functions are not allowed in GROUP BY")
                            .hint("aggregate in a subquery, then group its result"),
                    ));
                }
            }
        }

        let schema = merge_schema(&node.inputs());
        node.apply_exprs(|expr| {
            expr.apply(|part| {
                match part {
                    Expr::Case(case) if case.expr.is_none() => {
                        for (when, _) in &case.when_then_expr {
                            condition(when, &schema)?;
                        }
                    }
                    // The standard makes it an aggregate of the outer query.
                    Expr::AggregateFunction(call)
                        if call.params.args.iter().any(Expr::contains_outer) && !part.any_column_refs() =>
                    {
                        return Err(external(
                            Diagnostic::new(
                                Code::UnsupportedJoin,
                                "an aggregate in a subquery cannot refer only to columns of the outer query",
                            )
                            .hint("compute it in the outer query's FROM clause"),
                        ));
                    }
                    Expr::AggregateFunction(call) => {
                        if let Some(filter) = &call.params.filter {
                            condition(filter, &schema)?;
                        }
                    }
                    _ => {}
                }

                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;

    Ok(())
}

fn condition(expr: &Expr, schema: &DFSchema) -> Result<()> {
    // Type errors are reported elsewhere.
    match expr.get_type(schema) {
        Ok(DataType::Boolean | DataType::Null) | Err(_) => Ok(()),
        Ok(kind) => {
            let message = format!("a condition must be BOOLEAN, not {}", data_type_name(&kind));
            Err(external(Diagnostic::new(Code::TypeMismatch, message).hint("write a comparison, such as column = value")))
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_casts_a_number_to_a_condition() {
        let sql = "SELECT CASE WHEN 1 THEN 'a' END";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "a");
    }
}
