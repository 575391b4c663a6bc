//! DataFusion turns `coalesce` into a CASE and BETWEEN into two comparisons, which repeat their operands. A random value is then
//! drawn twice, and nested calls double the plan at each level. These functions compute each operand once.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::kernels::cmp::{gt_eq, lt_eq};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{and_kleene, is_null};
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_plan::PhysicalExpr;

use crate::expr::compare_by;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::Walk;

/// The name of our `coalesce`.
pub(crate) const FIRST_NOT_NULL: &str = "first_not_null";
/// Up to this depth calls stay a CASE, which can be compiled to machine code, and which stored state describes.
const NESTING_MAX: usize = 10;

/// Replaces the root of `expr`, whose operands have one type, if repeating them would be wrong or too costly.
pub(crate) fn computed_once(expr: Expr, rules: &LogicalRules) -> Result<Expr> {
    let is_random = |operands: &[Expr]| operands.iter().any(Expr::is_volatile) && rules.uses(PlanRule::ExactCalls);
    match expr {
        Expr::Between(between) if is_random(std::slice::from_ref(&between.expr)) => {
            let function = ScalarUDF::from(IsBetween(Signature::any(3, Volatility::Immutable)));
            let test = function.call(vec![*between.expr, *between.low, *between.high]);
            Ok(if between.negated { !test } else { test })
        }
        _ if repeated(&expr).is_some_and(is_random) => Ok(without_case(expr).data),
        _ if repeated(&expr).is_some() && nesting(&expr)? > NESTING_MAX => {
            Ok(expr.transform_up(|part| Ok(without_case(part)))?.data)
        }
        _ => Ok(expr),
    }
}

/// The arguments of a `coalesce` that its CASE would repeat.
fn repeated(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::ScalarFunction(call) if matches!(call.name(), "coalesce" | "nvl" | FIRST_NOT_NULL) => {
            call.args.split_last().map(|(_, others)| others)
        }
        _ => None,
    }
}

/// How often the most repeated part of `expr` would be doubled.
fn nesting(expr: &Expr) -> Result<usize> {
    let doubled = repeated(expr).map_or(0, <[Expr]>::len);
    let mut at = 0;
    let mut deepest = 0;
    expr.apply_children(|child| {
        deepest = deepest.max(nesting(child)? + usize::from(at < doubled));
        at += 1;
        Ok(TreeNodeRecursion::Continue)
    })?;

    Ok(deepest)
}

fn without_case(expr: Expr) -> Transformed<Expr> {
    match (repeated(&expr).is_some(), expr) {
        (true, Expr::ScalarFunction(call)) => {
            Transformed::yes(ScalarUDF::from(FirstNotNull(Signature::variadic_any(Volatility::Immutable))).call(call.args))
        }
        (_, other) => Transformed::no(other),
    }
}

/// Fills the NULLs of the first of `count` arguments from the others. `next` computes one, for at least the given rows.
fn fill(first: ArrayRef, count: usize, mut next: impl FnMut(usize, &BooleanArray) -> Result<ArrayRef>) -> Result<ColumnarValue> {
    let mut values = first;
    for at in 1..count {
        if values.logical_null_count() == 0 {
            break;
        }
        let missing = is_null(&values)?;
        values = zip(&missing, &next(at, &missing)?, &values)?;
    }

    Ok(values.into())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct FirstNotNull(Signature);

impl ScalarUDFImpl for FirstNotNull {
    fn name(&self) -> &str {
        FIRST_NOT_NULL
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn short_circuits(&self) -> bool {
        true
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        types.first().cloned().ok_or_else(|| internal_datafusion_err!("{FIRST_NOT_NULL} has no arguments"))
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let types: Vec<DataType> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        Ok(Arc::new(Field::new(
            FIRST_NOT_NULL,
            self.return_type(&types)?,
            args.arg_fields.iter().all(|field| field.is_nullable()),
        )))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let column = |at: usize| call.args[at].to_array(call.number_rows);
        fill(column(0)?, call.args.len(), |at, _| column(at))
    }
}

/// Computes each argument only for the rows in which those before it are NULL.
#[derive(Debug)]
pub(crate) struct LazyCoalesce(Vec<Arc<dyn PhysicalExpr>>);

impl LazyCoalesce {
    /// Replaces a call of [`FIRST_NOT_NULL`], which would compute all arguments first.
    pub(crate) fn instead_of(expr: &Arc<dyn PhysicalExpr>) -> Option<Arc<dyn PhysicalExpr>> {
        let call = expr.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == FIRST_NOT_NULL)?;
        Some(Arc::new(Self(call.args().to_vec())))
    }
}

compare_by!(LazyCoalesce, 0);

impl fmt::Display for LazyCoalesce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "coalesce({})", self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
    }
}

impl PhysicalExpr for LazyCoalesce {
    fn data_type(&self, schema: &Schema) -> Result<DataType> {
        self.0[0].data_type(schema)
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.0.iter().try_fold(true, |are_all, argument| Ok(are_all && argument.nullable(schema)?))
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let rows = batch.num_rows();
        let first = self.0[0].evaluate(batch)?.into_array(rows)?;
        fill(first, self.0.len(), |at, missing| self.0[at].evaluate_selection(batch, missing)?.into_array(rows))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.0.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Self(children)))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct IsBetween(Signature);

impl ScalarUDFImpl for IsBetween {
    fn name(&self) -> &str {
        "is_between"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value, low, high] = take_function_args(self.name(), ColumnarValue::values_to_arrays(&call.args)?)?;
        Ok(ColumnarValue::Array(Arc::new(and_kleene(&gt_eq(&value, &low)?, &lt_eq(&value, &high)?)?)))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_draws_twice() {
        let sql = "SELECT count(*) > 300 FROM range(10000) WHERE random() BETWEEN 0.5 AND 0.51";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "true");
    }
}
