//! NOT NULL columns. At a sink, a NULL there makes a bad row, under the row policy. At a source, the decoder refuses a row without a value
//! in a NOT NULL column that is read. `IS NULL` must read the column, too; DataFusion would answer it from the declaration, so it is hidden
//! from the simplification ([`ask`]) and put back after it ([`answer`]).

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, DFSchemaRef, DataFusionError, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::expr;
use crate::expr::kept_names::keep_names;

/// Hides the operands of `IS NULL` and `IS NOT NULL` that can't be NULL by their declaration.
pub(crate) fn ask(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut error = None;
    let done = rewrite(plan, &mut |expr, inputs| {
        Ok(match expr {
            Expr::IsNull(inner) if !hides(&inner, inputs, &mut error) => Transformed::no(Expr::IsNull(inner)),
            Expr::IsNotNull(inner) if !hides(&inner, inputs, &mut error) => Transformed::no(Expr::IsNotNull(inner)),
            Expr::IsNull(inner) => Transformed::yes(Expr::IsNull(Box::new(asked().call(vec![*inner])))),
            Expr::IsNotNull(inner) => Transformed::yes(Expr::IsNotNull(Box::new(asked().call(vec![*inner])))),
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
    inputs.iter().for_each(|input| all.merge(input));
    match inner.nullable(&all) {
        Ok(nullable) => !nullable,
        Err(e) => {
            error.get_or_insert(e);
            false
        }
    }
}

/// Restores what [`ask`] has hidden.
pub(crate) fn answer(plan: LogicalPlan) -> Result<LogicalPlan> {
    rewrite(plan, &mut |expr, _| {
        Ok(match expr {
            Expr::ScalarFunction(call) if call.func.inner().as_ref().is::<Asked>() => match call.args.into_iter().next() {
                Some(inner) => Transformed::yes(inner),
                None => return Err(DataFusionError::Internal("missing argument".into())),
            },
            other => Transformed::no(other),
        })
    })
}

/// Changes the expressions of all nodes from the leaves up, and keeps the names of their columns.
fn rewrite(plan: LogicalPlan, change: &mut dyn FnMut(Expr, &[DFSchemaRef]) -> Result<Transformed<Expr>>) -> Result<LogicalPlan> {
    let done = plan.transform_up_with_subqueries(|node| {
        let names = NamePreserver::new(&node);
        let inputs: Vec<DFSchemaRef> = node.inputs().iter().map(|input| input.schema().clone()).collect();
        let mut whole = |expr: Expr| expr.transform_up(|part| change(part, &inputs));
        let node = node.map_expressions(|expr| keep_names(&names, expr, &mut whole))?;
        if node.transformed { node.map_data(LogicalPlan::recompute_schema) } else { Ok(node) }
    })?;
    Ok(done.data)
}

fn asked() -> ScalarUDF {
    ScalarUDF::from(Asked { signature: Signature::any(1, Volatility::Immutable) })
}

/// An identity function that hides its argument's nullability.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Asked {
    signature: Signature,
}

impl ScalarUDFImpl for Asked {
    fn name(&self) -> &str {
        "asked"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        types.first().cloned().ok_or_else(|| DataFusionError::Internal("asked takes one argument".into()))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        args.args.into_iter().next().ok_or_else(|| DataFusionError::Internal("asked takes one argument".into()))
    }
}
