//! Variances and standard deviations of queries over materialized views, exact as a job's are. DataFusion would convert integers
//! and decimals to doubles, which makes large, nearby values equal.

use std::collections::HashMap;

use arrow::array::{ArrayRef, AsArray, BinaryArray};
use arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef, Float64Type, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};

use crate::operators::aggregate::AggregateFunction;
use crate::operators::aggregate::exact::{Exact, Numeric};

/// `var_pop`, `var_samp`, `stddev_pop` and `stddev_samp`, by all of their names.
pub(crate) fn deviations() -> impl Iterator<Item = AggregateUDF> {
    use AggregateFunction as F;
    [F::VarPop, F::VarSamp, F::StddevPop, F::StddevSamp].into_iter().map(|function| {
        let names = AggregateFunction::NAMES.iter().filter(|(of, _)| *of == function).flat_map(|(_, names)| *names);
        let aliases = names.map(|name| (*name).to_owned()).collect();
        AggregateUDF::new_from_impl(Deviation { function, aliases, signature: Signature::user_defined(Volatility::Immutable) })
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Deviation {
    function: AggregateFunction,
    aliases: Vec<String>,
    signature: Signature,
}

impl AggregateUDFImpl for Deviation {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let read_as = |kind: &DataType| match kind {
            DataType::Decimal128(..) => kind.clone(),
            DataType::UInt64 => DataType::Decimal128(20, 0),
            kind if kind.is_integer() => DataType::Int64,
            _ => DataType::Float64,
        };
        Ok(types.iter().map(read_as).collect())
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let of = match args.expr_fields.first().map(|field| field.data_type()) {
            Some(DataType::Decimal128(_, scale)) => Numeric::Decimal((*scale).max(0) as u32),
            Some(DataType::Int64) => Numeric::Whole,
            _ => Numeric::Float,
        };
        let distinct = args.is_distinct.then(HashMap::new);
        Ok(Box::new(Moments { function: self.function, of, sums: Exact::default(), distinct }))
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        Ok(vec![Field::new(format_state_name(args.name, "moments"), DataType::Binary, false).into()])
    }
}

/// The sums of one group.
#[derive(Debug)]
struct Moments {
    function: AggregateFunction,
    of: Numeric,
    sums: Exact<true>,
    /// For DISTINCT, each value and its count.
    distinct: Option<HashMap<i128, i64>>,
}

impl Moments {
    /// `value`: an integer, or the bits of a double.
    fn add(&mut self, value: i128, weight: i64) {
        if let Some(distinct) = &mut self.distinct {
            let times = distinct.entry(value).or_default();
            let was_there = *times > 0;
            *times += weight;
            if was_there == (*times > 0) {
                return;
            }
        }

        match self.of {
            Numeric::Float => self.sums.add_double(f64::from_bits(value as u64), weight),
            Numeric::Whole | Numeric::Decimal(_) => self.sums.add_integer(value, weight),
        }
    }

    fn add_all(&mut self, values: &ArrayRef, weight: i64) {
        match self.of {
            // Normalize -0.0 to 0.0.
            Numeric::Float => {
                for v in values.as_primitive::<Float64Type>().iter().flatten() {
                    self.add((v + 0.0).to_bits().into(), weight);
                }
            }
            Numeric::Whole => {
                for v in values.as_primitive::<Int64Type>().iter().flatten() {
                    self.add(v.into(), weight);
                }
            }
            Numeric::Decimal(_) => {
                for v in values.as_primitive::<Decimal128Type>().iter().flatten() {
                    self.add(v, weight);
                }
            }
        }
    }
}

impl Accumulator for Moments {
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

    /// For DISTINCT, all values at 16 bytes each; otherwise the sums.
    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let mut bytes = Vec::new();
        match &self.distinct {
            Some(distinct) => {
                for (value, _) in distinct.iter().filter(|(_, times)| **times > 0) {
                    bytes.extend(value.to_le_bytes());
                }
            }
            None => self.sums.encode(&mut bytes),
        }

        Ok(vec![ScalarValue::Binary(Some(bytes))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let states: &BinaryArray = states[0].as_binary();
        for state in states.iter().flatten() {
            if self.distinct.is_some() {
                let (values, _) = state.as_chunks::<16>();
                for value in values {
                    self.add(i128::from_le_bytes(*value), 1);
                }
            } else {
                self.sums.merge(&Exact::decode(state));
            }
        }

        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        use AggregateFunction as F;
        let sample = matches!(self.function, F::VarSamp | F::StddevSamp);
        let root = matches!(self.function, F::StddevPop | F::StddevSamp);
        Ok(ScalarValue::Float64(self.sums.variance(self.of, sample, root)))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.distinct.as_ref().map_or(0, |distinct| distinct.capacity() * size_of::<(i128, i64)>())
    }
}
