//! `sum` and `avg` of a query over materialized views, with the types and values that they have in a job: overflow is an error
//! (DataFusion's wraps), and the average of integers is a DECIMAL.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DECIMAL256_MAX_PRECISION, DataType, Decimal256Type, Field, FieldRef, Float64Type, Int64Type, i256};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::functions_aggregate::average::Avg;
use datafusion::functions_aggregate::sum::Sum;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{Accumulator, AggregateUDFImpl, GroupsAccumulator, Signature};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::compare_by;
use crate::functions::average;
use crate::operators::aggregate::AggregateFunction;
use crate::operators::aggregate::exact::Exact;

/// `sum` or `avg`: integers and DECIMALs are added up in 256 bits and narrowed at the end; all others are left to DataFusion.
#[derive(Debug, Default)]
pub(crate) struct ExactTotal {
    is_average: bool,
    sum: Sum,
    average: Avg,
    aliases: Vec<String>,
}

/// Whether totals of `kind` are added up here.
fn is_exact(kind: &DataType) -> bool {
    matches!(kind, DataType::Int64 | DataType::UInt64 | DataType::Decimal128(..))
}

/// The scale of a total of type `kind`.
fn scale(kind: &DataType) -> i8 {
    if let DataType::Decimal128(_, scale) = kind { *scale } else { 0 }
}

/// The accumulator type for this scale. No realistic number of rows overflows it.
fn wide(scale: i8) -> DataType {
    DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale)
}

fn of_first(fields: &[FieldRef]) -> DataType {
    fields.first().map_or(DataType::Null, |field| field.data_type().clone())
}

impl ExactTotal {
    /// `avg`.
    pub(crate) fn average() -> Self {
        Self { is_average: true, aliases: vec!["mean".to_owned()], ..Self::default() }
    }

    fn inner(&self) -> &dyn AggregateUDFImpl {
        if self.is_average { &self.average } else { &self.sum }
    }
}

compare_by!(ExactTotal, is_average);

impl AggregateUDFImpl for ExactTotal {
    fn name(&self) -> &str {
        self.inner().name()
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    /// Both use the signature of `sum`, because DataFusion's `avg` casts integers to doubles.
    fn signature(&self) -> &Signature {
        self.sum.signature()
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        match (self.is_average, arg_types) {
            (true, [kind]) if is_exact(kind) => AggregateFunction::Avg.return_type(arg_types).map_err(external),
            (false, [DataType::Decimal128(..)]) => AggregateFunction::Sum.return_type(arg_types).map_err(external),
            _ => self.inner().return_type(arg_types),
        }
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let of = of_first(args.expr_fields);
        if !is_exact(&of) {
            return self.inner().accumulator(args);
        }

        Ok(Box::new(Total {
            kind: args.return_type().clone(),
            scale: scale(&of),
            is_average: self.is_average,
            sum: i256::ZERO,
            count: 0,
            distinct: args.is_distinct.then(HashMap::new),
        }))
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let of = of_first(args.input_fields);
        if !is_exact(&of) {
            return self.inner().state_fields(args);
        }

        let values = Field::new_list_field(wide(scale(&of)), true);
        Ok(vec![
            Arc::new(Field::new_list(format_state_name(args.name, "exact sum"), values, false)),
            Arc::new(Field::new(format_state_name(args.name, "count"), DataType::Int64, false)),
        ])
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        !is_exact(&of_first(args.expr_fields)) && self.inner().groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn GroupsAccumulator>> {
        self.inner().create_groups_accumulator(args)
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        match of_first(args.expr_fields) {
            of if is_exact(&of) => self.accumulator(args),
            DataType::Float64 if !args.is_distinct => {
                Ok(Box::new(SlidingTotal { is_average: self.is_average, sum: Exact::default(), count: 0 }))
            }
            _ => self.inner().create_sliding_accumulator(args),
        }
    }
}

/// The total of the doubles in a frame. Subtracting a large value as it leaves the frame would lose the small ones.
#[derive(Debug)]
struct SlidingTotal {
    is_average: bool,
    sum: Exact<false>,
    count: i64,
}

impl SlidingTotal {
    fn add_all(&mut self, values: &ArrayRef, weight: i64) {
        for value in values.as_primitive::<Float64Type>().iter().flatten() {
            self.sum.add_double(value, weight);
            self.count += weight;
        }
    }
}

impl Accumulator for SlidingTotal {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_all(&values[0], 1);
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_all(&values[0], -1);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a frame has no partial totals")
    }

    fn merge_batch(&mut self, _states: &[ArrayRef]) -> Result<()> {
        internal_err!("a frame has no partial totals")
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Float64((self.count > 0).then(|| self.sum.over(if self.is_average { self.count } else { 1 }))))
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

/// The total of one group.
#[derive(Debug)]
struct Total {
    /// The result's type.
    kind: DataType,
    /// The scale of the input values.
    scale: i8,
    is_average: bool,
    sum: i256,
    /// The number of values. The sum of zero values is NULL.
    count: u64,
    /// For DISTINCT, each value and its count.
    distinct: Option<HashMap<i256, u64>>,
}

impl Total {
    fn values(&self, values: &ArrayRef) -> Result<ArrayRef> {
        Ok(arrow::compute::cast(values, &wide(self.scale))?)
    }

    fn add(&mut self, value: i256) {
        if let Some(distinct) = &mut self.distinct {
            let times = distinct.entry(value).or_insert(0);
            *times += 1;
            if *times > 1 {
                return;
            }
        }

        self.sum = self.sum.wrapping_add(value);
        self.count += 1;
    }

    fn retract(&mut self, value: i256) {
        if let Some(distinct) = &mut self.distinct {
            match distinct.get_mut(&value) {
                Some(times) if *times > 1 => {
                    *times -= 1;
                    return;
                }
                _ => drop(distinct.remove(&value)),
            }
        }

        self.sum = self.sum.wrapping_sub(value);
        self.count = self.count.saturating_sub(1);
    }
}

impl Accumulator for Total {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = self.values(&values[0])?;
        for value in values.as_primitive::<Decimal256Type>().iter().flatten() {
            self.add(value);
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = self.values(&values[0])?;
        for value in values.as_primitive::<Decimal256Type>().iter().flatten() {
            self.retract(value);
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    /// A list of all values for DISTINCT, or else of their sum (empty without values), followed by the count.
    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let wide = wide(self.scale);
        let scalar = |value: i256| ScalarValue::Decimal256(Some(value), DECIMAL256_MAX_PRECISION, self.scale);
        let values: Vec<ScalarValue> = match &self.distinct {
            Some(distinct) => distinct.keys().map(|value| scalar(*value)).collect(),
            None if self.count == 0 => Vec::new(),
            None => vec![scalar(self.sum)],
        };

        let count = ScalarValue::Int64(Some(i64::try_from(self.count).unwrap_or(i64::MAX)));
        Ok(vec![ScalarValue::List(ScalarValue::new_list_nullable(&values, &wide)), count])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let counts = states[1].as_primitive::<Int64Type>();
        for (row, state) in states[0].as_list::<i32>().iter().enumerate() {
            let Some(state) = state else { continue };
            let before = self.count;
            for value in state.as_primitive::<Decimal256Type>().iter().flatten() {
                self.add(value);
            }
            if self.distinct.is_none() && !state.is_empty() {
                self.count = before + counts.value(row).unsigned_abs();
            }
        }

        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        if self.count == 0 {
            return ScalarValue::try_from(&self.kind);
        }

        let too_large = || {
            external(
                Diagnostic::new(Code::Overflow, format!("sum is out of range for {}", self.kind))
                    .hint("cast the argument to DECIMAL(38, 0) or DOUBLE: sum(CAST(x AS …))"),
            )
        };

        if self.is_average {
            let digits = u32::from((scale(&self.kind) - self.scale).unsigned_abs());
            let average = average(self.sum, self.count, digits).map_err(|_| too_large())?;
            return match self.kind {
                DataType::Decimal128(precision, scale) if average.unsigned_abs() < 10u128.pow(u32::from(precision)) => {
                    Ok(ScalarValue::Decimal128(Some(average), precision, scale))
                }
                _ => Err(too_large()),
            };
        }

        let value = self.sum.to_i128().ok_or_else(too_large)?;
        Ok(match self.kind {
            DataType::Int64 => ScalarValue::Int64(Some(i64::try_from(value).map_err(|_| too_large())?)),
            DataType::UInt64 => ScalarValue::UInt64(Some(u64::try_from(value).map_err(|_| too_large())?)),
            DataType::Decimal128(precision, scale) if value.unsigned_abs() < 10u128.pow(u32::from(precision)) => {
                ScalarValue::Decimal128(Some(value), precision, scale)
            }
            _ => return Err(too_large()),
        })
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.distinct.as_ref().map_or(0, |distinct| distinct.capacity() * size_of::<(i256, u64)>())
    }
}
