//! Applies the size limit for function results to `a || b`.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::Result;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_plan::PhysicalExpr;

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::compare_by;
use crate::functions::{VALUE_BYTES_MAX, longest_value};

/// A concatenation whose results are checked against the limit. Checking after evaluation is safe, because both operands were
/// within the limit.
#[derive(Debug, Clone)]
pub(crate) struct ConcatLimit {
    inner: Arc<dyn PhysicalExpr>,
}

impl ConcatLimit {
    /// Wraps `inner` in the check.
    pub(crate) fn around(inner: Arc<dyn PhysicalExpr>) -> Arc<dyn PhysicalExpr> {
        Arc::new(Self { inner })
    }
}

compare_by!(ConcatLimit, inner);

impl fmt::Display for ConcatLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl PhysicalExpr for ConcatLimit {
    fn data_type(&self, schema: &Schema) -> Result<DataType> {
        self.inner.data_type(schema)
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.inner.nullable(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let value = self.inner.evaluate(batch)?;
        let longest = longest_value(&value)?;
        if longest > VALUE_BYTES_MAX {
            return Err(external(Diagnostic::new(
                Code::RowExpression,
                format!("||: the result would be {longest} bytes long, but the limit is {VALUE_BYTES_MAX}"),
            )));
        }

        Ok(value)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.inner]
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        match <[Arc<dyn PhysicalExpr>; 1]>::try_from(children) {
            Ok([inner]) => Ok(Arc::new(Self { inner })),
            Err(_) => Err(external(Diagnostic::new(Code::Internal, "a check of lengths has one child"))),
        }
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_sql(f)
    }
}
