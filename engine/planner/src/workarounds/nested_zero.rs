//! Makes −0.0 equal 0.0 inside compared ARRAYs and ROWs, as it does in keys. DataFusion only normalizes plain floats.

use arrow::array::{Array, ArrayData, make_array};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::utils::{normalize_float_zero, take_function_args};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

const NAME: &str = "unsigned_zeros";

/// Normalizes the operands of all such comparisons in `expr`.
pub(crate) fn normalized(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    use datafusion::logical_expr::Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    let done = expr.transform_up(|part| {
        let operand = match &part {
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom,
                ..
            }) => left,
            Expr::InList(list) => &list.expr,
            _ => return Ok(Transformed::no(part)),
        };
        if !operand.get_type(schema).is_ok_and(|kind| kind.is_nested() && has_float(&kind)) {
            return Ok(Transformed::no(part));
        }
        let function = ScalarUDF::from(UnsignedZeros(Signature::any(1, Volatility::Immutable)));
        part.map_children(|operand| Ok(Transformed::yes(function.call(vec![operand]))))
    })?;
    Ok(done.data)
}

fn has_float(kind: &DataType) -> bool {
    match kind {
        DataType::List(item) | DataType::Map(item, _) => has_float(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_float(field.data_type())),
        other => other.is_floating(),
    }
}

fn unsigned(data: ArrayData) -> Result<ArrayData> {
    if data.child_data().is_empty() {
        return Ok(normalize_float_zero(&make_array(data)).to_data());
    }
    let children = data.child_data().iter().cloned().map(unsigned).collect::<Result<_>>()?;
    Ok(data.into_builder().child_data(children).build()?)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct UnsignedZeros(Signature);

impl ScalarUDFImpl for UnsignedZeros {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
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
            ColumnarValue::Array(values) => make_array(unsigned(values.to_data())?).into(),
            ColumnarValue::Scalar(value) => {
                ScalarValue::try_from_array(&make_array(unsigned(value.to_array()?.to_data())?), 0)?.into()
            }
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
}
