//! Rejects NULL in a NOT NULL column of a sink, under the row policy.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// `expr`, or an error that names `column` when it is NULL.
pub(crate) fn guard(expr: Expr, column: &str) -> Expr {
    ScalarUDF::from(NotNull { column: column.to_owned(), signature: Signature::any(1, Volatility::Immutable) }).call(vec![expr])
}

/// Whether `function` is that of [`guard`].
pub(crate) fn is_guard(function: &ScalarUDF) -> bool {
    function.inner().downcast_ref::<NotNull>().is_some()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct NotNull {
    column: String,
    signature: Signature,
}

impl ScalarUDFImpl for NotNull {
    fn name(&self) -> &str {
        "not_null"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        types.first().cloned().ok_or_else(|| DataFusionError::Internal("not_null takes one argument".into()))
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let types: Vec<DataType> = args.arg_fields.iter().map(|f| f.data_type().clone()).collect();
        Ok(Arc::new(Field::new(self.name(), self.return_type(&types)?, false)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let value =
            args.args.into_iter().next().ok_or_else(|| DataFusionError::Internal("not_null takes one argument".into()))?;
        let has_null = match &value {
            ColumnarValue::Array(array) => array.null_count() > 0,
            ColumnarValue::Scalar(scalar) => scalar.is_null(),
        };
        if has_null {
            return Err(DataFusionError::Execution(format!("NULL value in NOT NULL column {}", self.column)));
        }

        Ok(value)
    }
}
