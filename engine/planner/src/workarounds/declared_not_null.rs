//! DataFusion answers `IS NULL` of a NOT NULL column from the declaration. But a source only checks the columns that are read, so the
//! test must read the column. [`hide`] hides it from the simplifier, and [`restore`] puts it back.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DFSchemaRef, DataFusionError, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

use crate::expr;
use crate::expr::identity::Identity;
use crate::expr::kept_names::keep_names;
use crate::tree::{PlanWalk, Walk};

const NAME: &str = "asked";

/// Hides the operands of `IS NULL` and `IS NOT NULL` that can't be NULL by their declaration.
pub(crate) fn hide(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut error = None;
    let done = rewrite(plan, &mut |expr, inputs| {
        Ok(match expr {
            Expr::IsNull(inner) if !hides(&inner, inputs, &mut error) => Transformed::no(Expr::IsNull(inner)),
            Expr::IsNotNull(inner) if !hides(&inner, inputs, &mut error) => Transformed::no(Expr::IsNotNull(inner)),
            Expr::IsNull(inner) => Transformed::yes(Expr::IsNull(Box::new(Identity::nullable(NAME, *inner)))),
            Expr::IsNotNull(inner) => Transformed::yes(Expr::IsNotNull(Box::new(Identity::nullable(NAME, *inner)))),
            other => Transformed::no(other),
        })
    })?;

    match error {
        Some(error) => Err(error),
        None => Ok(done),
    }
}

/// Whether the operand is a column or a field that is declared NOT NULL.
fn hides(inner: &Expr, inputs: &[DFSchemaRef], error: &mut Option<DataFusionError>) -> bool {
    let is_plain = inner.try_as_col().is_some() || expr::field_access(inner).is_some();
    if !is_plain {
        return false;
    }

    let mut all = DFSchema::empty();
    for input in inputs {
        all.merge(input);
    }

    match inner.nullable(&all) {
        Ok(nullable) => !nullable,
        Err(e) => {
            error.get_or_insert(e);
            false
        }
    }
}

/// Restores what [`hide`] has hidden.
pub(crate) fn restore(plan: LogicalPlan) -> Result<LogicalPlan> {
    rewrite(plan, &mut |expr, _| {
        Ok(match expr {
            Expr::ScalarFunction(call) if Identity::is(NAME, &call.func) => match call.args.into_iter().next() {
                Some(inner) => Transformed::yes(inner),
                None => return Err(DataFusionError::Internal("missing argument".into())),
            },
            other => Transformed::no(other),
        })
    })
}

/// Changes the expressions of all nodes from the leaves up, and keeps the names of their columns.
fn rewrite(plan: LogicalPlan, change: &mut dyn FnMut(Expr, &[DFSchemaRef]) -> Result<Transformed<Expr>>) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let names = NamePreserver::new(&node);
        let inputs: Vec<DFSchemaRef> = node.inputs().iter().map(|input| input.schema().clone()).collect();
        let mut whole = |expr: Expr| expr.transform_up(|part| change(part, &inputs));
        let node = node.map_exprs(|expr| keep_names(&names, expr, &mut whole))?;
        if node.transformed { node.map_data(LogicalPlan::recompute_schema) } else { Ok(node) }
    })?;
    Ok(done.data)
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_answers_from_the_declaration() {
        use arrow::datatypes::{DataType, Field, Schema};
        use datafusion::logical_expr::{col, table_scan};
        use datafusion::optimizer::{Optimizer, OptimizerContext};

        let schema = Schema::new(vec![Field::new("x", DataType::Int32, false)]);
        let plan = table_scan(Some("t"), &schema, None)
            .and_then(|scan| scan.filter(col("x").is_not_null())?.build())
            .expect("it is valid");
        let is_tested = |plan| {
            Optimizer::new()
                .optimize(plan, &OptimizerContext::new(), |_, _| {})
                .expect("it is valid")
                .to_string()
                .contains("IS NOT NULL")
        };
        assert!(!is_tested(plan.clone()));
        assert!(is_tested(super::hide(plan).expect("it is valid")));
    }
}
