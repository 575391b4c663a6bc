//! DataFusion can't evaluate some of its functions, such as `coalesce`: it relies on its simplifier to rewrite them. Computed columns
//! and watermarks are compiled without the optimizer.

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};

use crate::tree::Walk;

const NAMES: [&str; 7] = ["coalesce", "nvl", "nvl2", "arrow_cast", "arrow_try_cast", "cast_to_type", "try_cast_to_type"];

/// `expr` with each such call in the form that can be evaluated.
pub(crate) fn rewritten(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let done = expr.transform_up(|part| match part {
        Expr::ScalarFunction(mut call) if NAMES.contains(&call.name()) => {
            let context = SimplifyContext::builder().with_schema(schema.clone().into()).build();
            Ok(match call.func.simplify(std::mem::take(&mut call.args), &context)? {
                ExprSimplifyResult::Simplified(other) => Transformed::yes(other),
                ExprSimplifyResult::Original(args) => {
                    call.args = args;
                    Transformed::no(Expr::ScalarFunction(call))
                }
            })
        }
        other => Ok(Transformed::no(other)),
    });
    done.data()
}

#[cfg(test)]
mod tests {
    use datafusion::common::DFSchema;
    use datafusion::functions::core::expr_fn::coalesce;
    use datafusion::logical_expr::lit;
    use datafusion::prelude::SessionContext;

    #[test]
    fn datafusion_still_cannot_evaluate_coalesce() {
        let state = SessionContext::new().state();
        let compiled = datafusion::physical_expr::create_physical_expr(
            &coalesce(vec![lit(1), lit(2)]),
            &DFSchema::empty(),
            state.execution_props(),
            &Default::default(),
        );

        let rows = arrow::array::RecordBatch::new_empty(DFSchema::empty().inner().clone());
        let error = compiled.and_then(|compiled| compiled.evaluate(&rows)).expect_err("it fails");
        assert!(error.to_string().contains("should have been simplified"), "{error}");
    }
}
