//! DataFusion's `percentile_cont` interpolates with a fraction that is cut to six digits. This one uses the whole fraction.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Schema};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::functions_aggregate::percentile_cont::percentile_cont_udaf;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, Signature};

use crate::operators::aggregate::percentile::{continuous_position, interpolate};

/// Replaces `percentile_cont` and its alias `quantile_cont`.
pub(crate) fn percentile_cont() -> AggregateUDF {
    AggregateUDF::from(Percentile(percentile_cont_udaf()))
}

/// Takes its names, types and argument checks from DataFusion's function.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Percentile(Arc<AggregateUDF>);

impl AggregateUDFImpl for Percentile {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn supports_within_group_clause(&self) -> bool {
        true
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new_list(
            format!("{}[values]", args.name),
            Field::new_list_field(DataType::Float64, true),
            true,
        ))])
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(args.clone())?;
        let fraction = args.exprs[1].evaluate(&RecordBatch::new_empty(Arc::new(Schema::empty())))?;
        let ColumnarValue::Scalar(ScalarValue::Float64(Some(fraction))) = fraction.cast_to(&DataType::Float64, None)? else {
            return internal_err!("the fraction of percentile_cont is not a constant");
        };

        Ok(Box::new(Values {
            values: Vec::new(),
            fraction,
            is_descending: args.order_bys.first().is_some_and(|order| order.options.descending),
            is_distinct: args.is_distinct,
            result: args.return_type().clone(),
        }))
    }
}

/// The values of one group or frame, without NULLs.
#[derive(Debug)]
struct Values {
    values: Vec<f64>,
    fraction: f64,
    is_descending: bool,
    is_distinct: bool,
    result: DataType,
}

impl Accumulator for Values {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.values.extend(cast(&columns[0], &DataType::Float64)?.as_primitive::<Float64Type>().iter().flatten());
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        for value in cast(&columns[0], &DataType::Float64)?.as_primitive::<Float64Type>().iter().flatten() {
            if let Some(at) = self.values.iter().position(|known| known.to_bits() == value.to_bits()) {
                self.values.swap_remove(at);
            }
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![SingleRowListArrayBuilder::new(Arc::new(Float64Array::from(self.values.clone()))).build_list_scalar()])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        states[0].as_list::<i32>().iter().flatten().try_for_each(|values| self.update_batch(&[values]))
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut distinct = Vec::new();
        let values = if self.is_distinct {
            distinct.clone_from(&self.values);
            distinct.sort_unstable_by(f64::total_cmp);
            distinct.dedup_by(|a, b| a == b || a.is_nan() && b.is_nan());
            &mut distinct
        } else {
            &mut self.values
        };

        if values.is_empty() {
            return ScalarValue::try_from(&self.result);
        }

        let order = |a: &f64, b: &f64| if self.is_descending { b.total_cmp(a) } else { a.total_cmp(b) };
        let (index, part) = continuous_position(self.fraction, values.len() as i64);
        let (_, &mut lower, rest) = values.select_nth_unstable_by(index as usize, order);
        let value = interpolate(lower, rest.iter().copied().min_by(order).unwrap_or(lower), part);
        ScalarValue::Float64(Some(value)).cast_to(&self.result)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.values.capacity() * size_of::<f64>()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_cuts_the_fraction() {
        let sql = "SELECT percentile_cont(x, 0.95) FROM (VALUES (0), (0), (1000000)) t(x)";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "899999.0");
    }
}
