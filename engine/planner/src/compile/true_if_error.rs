//! Evaluates [`Mark::TrueIfError`].

use std::fmt;
use std::sync::Arc;

use arrow::array::{AsArray, BooleanBuilder, RecordBatch};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_plan::PhysicalExpr;

use crate::expr::compare_by;
use crate::expr::marks::Mark;

/// A condition that is true for the rows for which it fails. A row's value doesn't depend on its batch, so that a retraction
/// passes if its insert did.
#[derive(Debug)]
pub(crate) struct TrueIfError(Arc<dyn PhysicalExpr>);

impl TrueIfError {
    /// Replaces a call of the mark, which would compute its argument first.
    pub(crate) fn instead_of(expr: &Arc<dyn PhysicalExpr>) -> Option<Arc<dyn PhysicalExpr>> {
        let call = expr.downcast_ref::<ScalarFunctionExpr>()?;
        let condition = call.args().first().filter(|_| Mark::of_function(call.fun()) == Some(Mark::TrueIfError))?;
        Some(Arc::new(Self(condition.clone())))
    }

    /// Appends the values for a batch for which the condition fails.
    fn bisect(&self, batch: &RecordBatch, values: &mut BooleanBuilder) {
        let rows = batch.num_rows();
        let half = batch.num_rows() / 2;
        if rows <= 1 {
            return values.append_n(rows, true);
        }

        for part in [batch.slice(0, half), batch.slice(half, rows - half)] {
            let computed = self.0.evaluate(&part).and_then(|value| value.into_array(part.num_rows()));
            match computed.as_ref().ok().and_then(AsArray::as_boolean_opt) {
                Some(computed) => values.append_array(computed),
                None => self.bisect(&part, values),
            }
        }
    }
}

compare_by!(TrueIfError, 0);

impl fmt::Display for TrueIfError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "true_if_error({})", self.0)
    }
}

impl PhysicalExpr for TrueIfError {
    fn data_type(&self, _schema: &Schema) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, _schema: &Schema) -> Result<bool> {
        Ok(true)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        self.0.evaluate(batch).or_else(|_| {
            let mut values = BooleanBuilder::with_capacity(batch.num_rows());
            self.bisect(batch, &mut values);
            Ok(ColumnarValue::Array(Arc::new(values.finish())))
        })
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.0]
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        let [condition] = take_function_args("true_if_error", children)?;
        Ok(Arc::new(Self(condition)))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
