//! The signatures of the statistics that DataFusion lacks or rounds, and their accumulators for batch queries. A job runs them in
//! `operators::aggregate`.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int32Type, Schema};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, Signature, Volatility};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::operators::aggregate::comoments::{Comoments, PairFunction};
use crate::operators::aggregate::percentile::{continuous_position, interpolate};
use crate::operators::aggregate::statistic::{REFERENCE, Statistic};
use crate::parse::types::data_type_name;
use crate::workarounds::distinct_xor::bit_xor;
use crate::workarounds::percentile::percentile_cont;

/// The functions of both jobs and batch queries.
pub(crate) fn shared() -> impl Iterator<Item = AggregateUDF> {
    let names = ["corr", "covar_pop", "covar_samp", "regr_slope", "regr_intercept", "percentile"];
    names.into_iter().filter_map(function).chain([percentile_cont(), bit_xor()])
}

/// The functions of jobs. Batch queries build `mode` and `percentile_disc` from `array_agg`.
pub(crate) fn of_jobs() -> impl Iterator<Item = AggregateUDF> {
    shared().chain(["mode", "percentile_disc"].into_iter().filter_map(function))
}

fn function(name: &'static str) -> Option<AggregateUDF> {
    let (names, ..) = REFERENCE.iter().find(|(names, ..)| names[0] == name)?;
    let aliases = names[1..].iter().map(|alias| (*alias).to_owned()).collect();
    let signature = Signature::user_defined(Volatility::Immutable);
    Some(Function { name, statistic: Statistic::from_name(name)?, aliases, signature }.into())
}

/// The fraction in a call of `name`, given the value of that argument if it is constant.
pub(crate) fn fraction(name: &str, constant: Option<&ScalarValue>) -> Result<f64, Diagnostic> {
    match constant.map(|value| value.cast_to(&DataType::Float64)) {
        Some(Ok(ScalarValue::Float64(Some(fraction)))) if (0.0..=1.0).contains(&fraction) => Ok(fraction),
        _ => Err(Diagnostic::new(Code::InvalidArgument, format!("the fraction of `{name}` must be a constant from 0 to 1"))
            .hint("write 0.95 for the 95th percentile")),
    }
}

/// The error for DISTINCT in a call that reads several values of a row.
pub(crate) fn no_distinct(name: &str) -> Diagnostic {
    Diagnostic::new(Code::InvalidArgument, format!("`{name}` does not support DISTINCT with these arguments"))
        .hint("remove the duplicates in a subquery, with SELECT DISTINCT")
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    name: &'static str,
    statistic: Statistic,
    aliases: Vec<String>,
    signature: Signature,
}

impl AggregateUDFImpl for Function {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    /// Leaves wrong types as they are, as only an error of `return_type` reaches the user unchanged.
    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let coerced = |(at, kind): (usize, &DataType)| match (self.statistic, at) {
            (Statistic::Mode | Statistic::PercentileDisc, 0) if !kind.is_null() => kind.clone(),
            (_, 2) if kind.is_integer() || kind.is_null() => DataType::Int32,
            _ if kind.is_numeric() || kind.is_null() => DataType::Float64,
            _ => kind.clone(),
        };
        Ok(types.iter().enumerate().map(coerced).collect())
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        use DataType::{Float64, Int32};

        match (self.statistic, types) {
            (Statistic::Mode, [value]) | (Statistic::PercentileDisc, [value, Float64]) => Ok(value.clone()),
            (Statistic::Pairs(_) | Statistic::PercentileCont, [Float64, Float64])
            | (Statistic::PercentileCont, [Float64, Float64, Int32]) => Ok(Float64),
            _ => {
                let types: Vec<String> = types.iter().map(data_type_name).collect();
                let error = Diagnostic::new(Code::TypeMismatch, format!("`{}({})` does not exist", self.name, types.join(", ")));
                Err(external(error.hint("cast the arguments to types that the function accepts")))
            }
        }
    }

    fn supports_within_group_clause(&self) -> bool {
        matches!(self.statistic, Statistic::Mode | Statistic::PercentileDisc)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let count = if matches!(self.statistic, Statistic::Pairs(_)) && !args.is_distinct { 3 } else { 1 };
        Ok((0..count).map(|at| Arc::new(Field::new(format!("{}[{at}]", args.name), DataType::Binary, true))).collect())
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        match self.statistic {
            Statistic::Pairs(function) if !args.is_distinct => Ok(Box::new(Pairs { function, sums: Comoments::default() })),
            Statistic::Pairs(function) => Ok(Box::new(DistinctPairs { function, counts: BTreeMap::new() })),
            Statistic::PercentileCont if !args.is_distinct || args.exprs.len() == 2 => {
                let value = args.exprs[1].evaluate(&RecordBatch::new_empty(Arc::new(Schema::empty())));
                let constant = if let Ok(ColumnarValue::Scalar(constant)) = &value { Some(constant) } else { None };
                let fraction = fraction(self.name, constant).map_err(external)?;
                Ok(Box::new(Weighted { values: Vec::new(), fraction, is_distinct: args.is_distinct }))
            }
            _ if args.is_distinct => Err(external(no_distinct(self.name))),
            _ => internal_err!("{} is not run by DataFusion", self.name),
        }
    }
}

#[derive(Debug)]
struct Pairs {
    function: PairFunction,
    sums: Comoments,
}

/// The rows in which both arguments have a value.
fn pairs(columns: &[ArrayRef]) -> impl Iterator<Item = (f64, f64)> {
    let rows = columns[0].as_primitive::<Float64Type>().iter().zip(columns[1].as_primitive::<Float64Type>());
    rows.filter_map(|(y, x)| y.zip(x))
}

/// One NaN and one zero, as in a job.
fn canonical(value: f64) -> f64 {
    if value.is_nan() { f64::NAN } else { value + 0.0 }
}

impl Pairs {
    fn add(&mut self, columns: &[ArrayRef], weight: i64) {
        for (y, x) in pairs(columns) {
            self.sums.add(y, x, weight);
        }
    }
}

impl Accumulator for Pairs {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(columns, 1);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(columns, -1);
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(self.sums.encode().map(|sum| ScalarValue::Binary(Some(sum))).into())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for row in 0..states[0].len() {
            self.sums.merge([0, 1, 2].map(|at| states[at].as_binary::<i32>().value(row)));
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Float64(self.sums.evaluate(self.function)))
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

#[derive(Debug)]
struct DistinctPairs {
    function: PairFunction,
    /// How often each pair occurs, by its bytes.
    counts: BTreeMap<[[u8; 8]; 2], i64>,
}

impl DistinctPairs {
    fn add(&mut self, columns: &[ArrayRef], weight: i64) {
        for (y, x) in pairs(columns) {
            *self.counts.entry([y, x].map(|value| canonical(value).to_le_bytes())).or_default() += weight;
        }
    }
}

impl Accumulator for DistinctPairs {
    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut sums = Comoments::default();
        for [y, x] in self.counts.keys() {
            sums.add(f64::from_le_bytes(*y), f64::from_le_bytes(*x), 1);
        }
        Ok(ScalarValue::Float64(sums.evaluate(self.function)))
    }

    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(columns, 1);
        Ok(())
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(columns, -1);
        self.counts.retain(|_, count| *count != 0);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::Binary(Some(self.counts.keys().flatten().flatten().copied().collect()))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.counts.extend(word_pairs(&states[0]).map(|pair| (*pair, 1)));
        Ok(())
    }

    fn size(&self) -> usize {
        // A tree's nodes may be half empty.
        size_of_val(self) + 2 * self.counts.len() * size_of::<(f64, f64, i64)>()
    }
}

fn word_pairs(states: &ArrayRef) -> impl Iterator<Item = &[[u8; 8]; 2]> {
    states.as_binary::<i32>().iter().flatten().flat_map(|state| state.as_chunks::<8>().0.as_chunks::<2>().0)
}

/// The values of a percentile, each with its frequency. That is negative for a row that has left the frame.
#[derive(Debug)]
struct Weighted {
    values: Vec<(f64, i64)>,
    fraction: f64,
    is_distinct: bool,
}

impl Weighted {
    fn add(&mut self, columns: &[ArrayRef], sign: i64) {
        let frequencies =
            columns.get(2).into_iter().flat_map(AsArray::as_primitive::<Int32Type>).chain(std::iter::repeat(Some(1)));
        let rows = columns[0].as_primitive::<Float64Type>().iter().zip(frequencies);
        self.values.extend(rows.filter_map(|(value, frequency)| Some((canonical(value?), sign * i64::from(frequency?.max(0))))));
    }

    /// Sorts the values, and leaves one entry for each.
    fn compact(&mut self) {
        self.values.sort_by(|a, b| a.0.total_cmp(&b.0));
        self.values.dedup_by(|next, kept| {
            let is_equal = next.0.to_bits() == kept.0.to_bits();
            kept.1 += if is_equal { next.1 } else { 0 };
            is_equal
        });
        self.values.retain(|(_, frequency)| *frequency != 0);
    }
}

impl Accumulator for Weighted {
    fn evaluate(&mut self) -> Result<ScalarValue> {
        self.compact();
        let ends = self.values.iter().scan(0, |end, (_, frequency)| {
            *end += if self.is_distinct { 1 } else { *frequency };
            Some(*end)
        });
        let ends: Vec<i64> = ends.collect();

        Ok(ScalarValue::Float64(ends.last().map(|count| {
            let (index, part) = continuous_position(self.fraction, *count);
            let value = |index: i64| self.values[ends.partition_point(|end| *end <= index.min(count - 1))].0;
            interpolate(value(index), value(index + 1), part)
        })))
    }

    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(columns, 1);
        Ok(())
    }

    fn retract_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        self.add(columns, -1);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.compact();
        let words = self.values.iter().flat_map(|(value, frequency)| [value.to_le_bytes(), frequency.to_le_bytes()]);
        Ok(vec![ScalarValue::Binary(Some(words.flatten().collect()))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let entries = word_pairs(&states[0]);
        self.values.extend(entries.map(|[value, frequency]| (f64::from_le_bytes(*value), i64::from_le_bytes(*frequency))));
        Ok(())
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.values.capacity() * size_of::<(f64, i64)>()
    }
}
