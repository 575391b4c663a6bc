//! Casts of a column to DECIMAL and its products with constants, such as `CAST(0.908 * price AS DECIMAL(23, 3))`, as one multiplication.
//!
//! Arrow makes one pass per step, with a checked 128-bit product and a precision check per value. Instead, we compute a bound on
//! the input at planning time, within which no step can fail. A batch that exceeds it falls back to Arrow.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, AsArray, Decimal128Array, PrimitiveArray, RecordBatch};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Decimal128Type, FieldRef, Int32Type, Int64Type, Schema};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal};
use datafusion::physical_plan::PhysicalExpr;

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::compare_by;

/// `column · factor`, the unscaled value of a DECIMAL.
#[derive(Debug, Clone)]
pub(crate) struct ScaledColumn {
    column: Arc<dyn PhysicalExpr>,
    factor: i64,
    /// The largest magnitude in `column` for which all steps fit their types.
    bound: i64,
    data_type: DataType,
    /// The original expression, used as the fallback.
    general: Arc<dyn PhysicalExpr>,
}

fn scale(data_type: &DataType) -> Option<i32> {
    match data_type {
        DataType::Int32 | DataType::Int64 => Some(0),
        DataType::Decimal128(_, scale) => Some((*scale).into()),
        _ => None,
    }
}

impl ScaledColumn {
    /// A replacement for `part`, whose children have already been visited.
    pub(crate) fn instead_of(part: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<Arc<dyn PhysicalExpr>> {
        let constant = |expr: &Arc<dyn PhysicalExpr>| match expr.downcast_ref::<Literal>()?.value() {
            ScalarValue::Decimal128(Some(value), _, scale) => Some((i64::try_from(*value).ok()?, i32::from(*scale))),
            _ => None,
        };
        let (inner, (times, times_scale)) = if let Some(cast) = part.downcast_ref::<CastExpr>() {
            (cast.expr(), (1, 0))
        } else {
            let product = part.downcast_ref::<BinaryExpr>().filter(|binary| *binary.op() == Operator::Multiply)?;
            match constant(product.left()) {
                Some(left) => (product.right(), left),
                None => (product.left(), constant(product.right())?),
            }
        };

        let (column, factor, bound) = match inner.downcast_ref::<Self>() {
            Some(inner) => (inner.column.clone(), inner.factor, inner.bound),
            None => inner.downcast_ref::<Column>().map(|_| (inner.clone(), 1, i64::MAX))?,
        };
        let data_type = part.data_type(schema).ok()?;

        // Results of 38 digits have a check of their own.
        let DataType::Decimal128(digits @ ..38, _) = data_type else { return None };
        let zeros = u32::try_from(scale(&data_type)? - scale(&inner.data_type(schema).ok()?)? - times_scale).ok()?;
        let factor = factor.checked_mul(times)?.checked_mul(10_i64.checked_pow(zeros)?)?;
        let fits = (10_i128.pow(digits.into()) - 1).checked_div(i128::from(factor).abs())?;
        let bound = i64::try_from(fits).map_or(bound, |fits| fits.min(bound));
        Some(Arc::new(Self { column, factor, bound, data_type, general: part.clone() }))
    }

    fn scaled<T: ArrowPrimitiveType<Native: Into<i128>>>(&self, column: &PrimitiveArray<T>) -> Option<Decimal128Array> {
        let factor = i128::from(self.factor);
        let bound = i128::from(self.bound);
        let mut fits = true;
        let products = column.values().iter().map(|value| {
            let value: i128 = (*value).into();
            fits &= (-bound..=bound).contains(&value);
            i128::from(value as i64) * factor
        });

        let products: Vec<i128> = products.collect();
        fits.then(|| Decimal128Array::new(products.into(), column.nulls().cloned()).with_data_type(self.data_type.clone()))
    }
}

compare_by!(ScaledColumn, general);

impl fmt::Display for ScaledColumn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.general.fmt(f)
    }
}

impl PhysicalExpr for ScaledColumn {
    fn data_type(&self, _schema: &Schema) -> Result<DataType> {
        Ok(self.data_type.clone())
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.general.nullable(schema)
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.general.return_field(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let column = self.column.evaluate(batch)?.into_array(batch.num_rows())?;
        let scaled = match column.data_type() {
            DataType::Int32 => self.scaled(column.as_primitive::<Int32Type>()),
            DataType::Int64 => self.scaled(column.as_primitive::<Int64Type>()),
            DataType::Decimal128(..) => self.scaled(column.as_primitive::<Decimal128Type>()),
            _ => None,
        };
        scaled.map_or_else(|| self.general.evaluate(batch), |scaled| Ok(ColumnarValue::Array(Arc::new(scaled))))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.column, &self.general]
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        match <[Arc<dyn PhysicalExpr>; 2]>::try_from(children) {
            Ok([column, general]) => Ok(Arc::new(Self { column, general, ..Self::clone(&self) })),
            Err(_) => Err(external(Diagnostic::new(Code::Internal, "a scaled column has two children"))),
        }
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.general.fmt_sql(f)
    }
}
