//! Scalar functions that compute what an aggregate stores for a row.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::compute::{binary, cast};
use arrow::datatypes::{DataType, Float64Type, Int64Type, IntervalMonthDayNanoType};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

use crate::operators::aggregate::comoments::terms;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Operand {
    /// A float, rounded to three significant digits.
    Rounded,
    /// One of the [`terms`] of two doubles; NULL if either is.
    PairTerm(usize),
    /// The months, days or nanoseconds of an interval.
    IntervalPart(usize),
}

impl Operand {
    pub(crate) fn call(self, args: Vec<Expr>) -> Expr {
        ScalarUDF::from(Function { operand: self, signature: Signature::any(args.len(), Volatility::Immutable) }).call(args)
    }

    /// Descriptors contain these names, so they never change.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rounded => "round_to_3_digits",
            Self::PairTerm(at) => ["pair_first", "pair_second", "pair_product", "pair_product_error"][at],
            Self::IntervalPart(at) => ["interval_months", "interval_days", "interval_nanoseconds"][at],
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Function {
    operand: Operand,
    signature: Signature,
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.operand.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(if matches!(self.operand, Operand::IntervalPart(_)) { DataType::Int64 } else { types[0].clone() })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let first = call.args[0].to_array(call.number_rows)?;
        let column: ArrayRef = match self.operand {
            Operand::Rounded => {
                let values: Float64Array = cast(&first, &DataType::Float64)?.as_primitive::<Float64Type>().unary(rounded);
                cast(&values, first.data_type())?
            }
            Operand::PairTerm(at) => {
                let second = call.args[1].to_array(call.number_rows)?;
                let y = first.as_primitive::<Float64Type>();
                let x = second.as_primitive::<Float64Type>();
                let values: Float64Array = binary(y, x, |y, x| terms(y, x)[at])?;
                Arc::new(values)
            }
            Operand::IntervalPart(at) => {
                let intervals = first.as_primitive::<IntervalMonthDayNanoType>();
                Arc::new(intervals.unary::<_, Int64Type>(|it| [it.months.into(), it.days.into(), it.nanoseconds][at]))
            }
        };
        Ok(ColumnarValue::Array(column))
    }
}

/// Uses neither `log10` nor `powi`, whose results differ between machines: a retraction must be rounded like its insert.
fn rounded(value: f64) -> f64 {
    const EXPONENT_MAX: usize = 300;
    static POWERS: LazyLock<Vec<f64>> = LazyLock::new(|| {
        let exponents = -(EXPONENT_MAX as i32)..=EXPONENT_MAX as i32;
        exponents.filter_map(|exponent| format!("1e{exponent}").parse().ok()).collect()
    });

    // The index of the power that the third digit counts.
    match POWERS.partition_point(|power| *power <= value.abs()).checked_sub(3) {
        None => value,
        Some(unit) if unit >= EXPONENT_MAX => (value / POWERS[unit]).round() * POWERS[unit],
        Some(unit) => (value * POWERS[2 * EXPONENT_MAX - unit]).round() / POWERS[2 * EXPONENT_MAX - unit],
    }
}
