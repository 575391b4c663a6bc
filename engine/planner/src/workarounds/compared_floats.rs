//! Compares floats as keys do: all NaNs are equal and above every number, and −0.0 equals 0.0.
//!
//! Arrow compares their bits, so a NaN with its sign set, as x86 computes them, is below every number. DataFusion normalizes
//! zeros, but only for plain floats beside a comparison operator.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, make_array};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::utils::take_function_args;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};

use crate::tree::{PlanWalk, Walk};

const NAME: &str = "compared_floats";

/// Functions that test their arguments for equality.
const COMPARING: &[&str] = &[
    "nullif",
    "array_has",
    "array_has_all",
    "array_has_any",
    "array_position",
    "array_positions",
    "array_remove",
    "array_remove_n",
    "array_remove_all",
    "array_replace",
    "array_replace_n",
    "array_replace_all",
    "array_distinct",
    "array_union",
    "array_intersect",
    "array_except",
];
/// Functions that order their arguments. Either order of the two zeros is right.
const ORDERING: &[&str] = &["greatest", "least", "array_sort", "array_min", "array_max"];

/// Normalizes the floats that `expr` compares, also inside ARRAYs and ROWs.
pub(crate) fn normalized(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| if compares(&part) { with_normalized_operands(part, schema) } else { Ok(Transformed::no(part)) })
}

/// Whether `expr` compares constants, so that the simplifier computes it before [`normalized`] sees it.
pub(super) fn compares_constants(expr: &Expr) -> bool {
    let varies = |part: &Expr| {
        part.is_volatile_node()
            || matches!(
                part,
                Expr::Column(_)
                    | Expr::OuterReferenceColumn(..)
                    | Expr::AggregateFunction(_)
                    | Expr::WindowFunction(_)
                    | Expr::ScalarSubquery(_)
                    | Expr::InSubquery(_)
                    | Expr::Exists(_)
            )
    };
    compares(expr) && !expr.exists(|part| Ok(varies(part))).unwrap_or(true)
}

fn compares(expr: &Expr) -> bool {
    use datafusion::logical_expr::Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};

    match expr {
        Expr::BinaryExpr(BinaryExpr { op: Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom, .. })
        | Expr::Between(_)
        | Expr::InList(_) => true,
        Expr::ScalarFunction(call) => COMPARING.contains(&call.name()) || ORDERING.contains(&call.name()),
        Expr::Case(case) => case.expr.is_some(),
        _ => false,
    }
}

/// Normalizes the operands of an expression that [`compares`] them.
pub(super) fn with_normalized_operands(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let keeps_zeros = matches!(&expr, Expr::ScalarFunction(call) if ORDERING.contains(&call.name()));
    let Expr::Case(mut case) = expr else { return expr.map_children(|child| operand(child, schema, keeps_zeros)) };

    let has_floats = case.expr.as_ref().is_some_and(|subject| is_float(subject, schema));
    if has_floats {
        for compared in case.expr.iter_mut().chain(case.when_then_expr.iter_mut().map(|(when, _)| when)) {
            **compared = operand(std::mem::take(&mut **compared), schema, false)?.data;
        }
    }

    Ok(Transformed::new_transformed(Expr::Case(case), has_floats))
}

/// The same for an optimized batch query, and for its sort keys.
pub(crate) fn normalized_plan(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let is_sort = matches!(node, LogicalPlan::Sort(_));
        node.map_exprs(|expr| {
            let name = names.save(&expr);
            let done = normalized(expr, &schema)?;
            let done = if is_sort { done.transform_data(|key| operand(key, &schema, false))? } else { done };
            Ok(done.update_data(|expr| name.restore(expr)))
        })
    });
    done.data()
}

/// Whether `function` only normalizes its argument, so that code that compares as IEEE 754 and declines NaNs may skip it.
pub(crate) fn is_normalization(function: &ScalarUDF) -> bool {
    function.inner().is::<Normalize>()
}

fn operand(expr: Expr, schema: &DFSchema, keeps_zeros: bool) -> Result<Transformed<Expr>> {
    if !is_float(&expr, schema) {
        return Ok(Transformed::no(expr));
    }

    let normalize = Normalize { signature: Signature::any(1, Volatility::Immutable), keeps_zeros };
    Ok(Transformed::yes(match expr {
        // An IN list of literals is hashed.
        Expr::Literal(value, metadata) => Expr::Literal(normalize.scalar(&value)?, metadata),
        other => ScalarUDF::from(normalize).call(vec![other]),
    }))
}

fn is_float(expr: &Expr, schema: &DFSchema) -> bool {
    expr.get_type(schema).is_ok_and(|kind| has_float(&kind))
}

fn has_float(kind: &DataType) -> bool {
    match kind {
        DataType::List(item) | DataType::Map(item, _) => has_float(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_float(field.data_type())),
        other => other.is_floating(),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Normalize {
    signature: Signature,
    keeps_zeros: bool,
}

impl Normalize {
    fn array(&self, array: &ArrayRef) -> Result<ArrayRef> {
        // Adding 0.0 turns −0.0 into 0.0, and adding −0.0 changes nothing.
        let zero: f32 = if self.keeps_zeros { -0.0 } else { 0.0 };
        Ok(match array.data_type() {
            DataType::Float64 => {
                let normal = |value: f64| if value.is_nan() { f64::NAN.abs() } else { value + f64::from(zero) };
                Arc::new(array.as_primitive::<Float64Type>().unary::<_, Float64Type>(normal))
            }
            DataType::Float32 => {
                let normal = |value: f32| if value.is_nan() { f32::NAN.abs() } else { value + zero };
                Arc::new(array.as_primitive::<Float32Type>().unary::<_, Float32Type>(normal))
            }
            nested if nested.is_nested() => {
                let data = array.to_data();
                let children = data.child_data().iter().map(|child| Ok(self.array(&make_array(child.clone()))?.to_data()));
                let children = children.collect::<Result<_>>()?;
                make_array(data.into_builder().child_data(children).build()?)
            }
            _ => array.clone(),
        })
    }

    fn scalar(&self, value: &ScalarValue) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&self.array(&value.to_array()?)?, 0)
    }
}

impl ScalarUDFImpl for Normalize {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        take_function_args(NAME, types).map(|[value]| value.clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        take_function_args(NAME, args.arg_fields).map(|[value]| value.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(NAME, args.args)?;
        Ok(match value {
            ColumnarValue::Array(values) => self.array(&values)?.into(),
            ColumnarValue::Scalar(value) => self.scalar(&value)?.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_tells_nested_zeros_apart() {
        let sql = "SELECT a = b FROM (VALUES ([CAST('-0.0' AS DOUBLE)], [CAST(0 AS DOUBLE)])) t(a, b)";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "false");
    }

    #[test]
    fn datafusion_still_puts_a_negated_nan_below_zero() {
        let sql = "SELECT -a < 0 FROM (VALUES (CAST('NaN' AS DOUBLE))) t(a)";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "true");
    }
}
