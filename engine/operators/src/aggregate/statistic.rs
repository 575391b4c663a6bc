//! The aggregate functions that [`AggregateFunction`] has no variant for, as that enum is closed.
//!
//! Each is a function of all values of a group. Its call is therefore one of [`AggregateFunction::ArrayAgg`], with the statistic's
//! name and parameters as constants.

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::ScalarValue;

use super::arithmetic::comoments::PairFunction;
use super::call::{AggregateCall, AggregateFunction, plain};
use crate::error::{Code, Diagnostic, Result};
use crate::types::data_type_name;

/// A function of the values of a group. All ignore NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Statistic {
    /// An interpolated percentile. An optional second column says how often a row counts.
    PercentileCont,
    /// The first value that reaches a percentile.
    PercentileDisc,
    /// The middle value, or the mean of the two middle ones.
    Median,
    /// The least of the most frequent values.
    Mode,
    /// The bits that all values have.
    BitAnd,
    /// The bits that any value has.
    BitOr,
    /// The bits that an odd number of values have.
    BitXor,
    /// A function of pairs, over the four columns of [`terms`](super::arithmetic::comoments::terms).
    Pairs(PairFunction),
    /// The sum of intervals, over three columns: months, days and nanoseconds.
    IntervalSum,
}

/// The SQL names, syntax and description of each aggregate function that is not in [`AggregateFunction::NAMES`].
#[rustfmt::skip]
pub const REFERENCE: &[(&[&str], &str, &str)] = &[
    (&["any_value"], "any_value(x)", "One of the non-NULL values: the smallest."),
    (&["approx_median"], "approx_median(x)", "The same as `approx_percentile_cont(x, 0.5)`."),
    (&["approx_percentile_cont", "approx_percentile", "approx_quantile"], "approx_percentile_cont(x, fraction)",
        "`percentile_cont` of the values rounded to three significant digits, which bounds the state."),
    (&["bit_and"], "bit_and(x)", "The bitwise AND of integers."),
    (&["bit_or"], "bit_or(x)", "The bitwise OR of integers."),
    (&["bit_xor"], "bit_xor(x)", "The bitwise exclusive OR of integers."),
    (&["corr"], "corr(y, x)", "The correlation coefficient; NULL if `x` or `y` is constant."),
    (&["count_if"], "count_if(condition)", "The number of rows where the condition is true."),
    (&["covar_pop"], "covar_pop(y, x)", "The population covariance."),
    (&["covar_samp", "covar"], "covar_samp(y, x)", "The sample covariance; NULL for fewer than two pairs."),
    (&["json_agg"], "json_agg(x ORDER BY y)", "The values as a JSON array, as in PostgreSQL. NULL becomes null; without rows the result is NULL."),
    (&["json_object_agg"], "json_object_agg(key, x ORDER BY y)", "A JSON object with a member for each row, as in PostgreSQL; NULL without rows."),
    (&["jsonb_agg"], "jsonb_agg(x ORDER BY y)", "Like `json_agg`, in the spelling of jsonb."),
    (&["jsonb_object_agg"], "jsonb_object_agg(key, x ORDER BY y)", "Like `json_object_agg`, with sorted keys. Of equal keys the last one stays."),
    (&["json_arrayagg"], "json_arrayagg(x [NULL|ABSENT ON NULL])", "The values as a JSON array. NULL values are omitted by default."),
    (&["json_objectagg"], "json_objectagg(key VALUE x [NULL|ABSENT ON NULL])", "A JSON object with a member for each row, ordered by key."),
    (&["median"], "median(x)", "The middle value, or the mean of the two middle ones. DOUBLE for integers, otherwise the type of `x`."),
    (&["mode"], "mode(x)", "The most frequent value; the smallest one if there are several."),
    (&["percentile"], "percentile(x, fraction [, frequency])",
        "`percentile_cont` as DOUBLE, counting each row `frequency` times. An ARRAY of fractions gives an ARRAY."),
    (&["percentile_cont", "quantile_cont"], "percentile_cont(fraction) WITHIN GROUP (ORDER BY x)",
        "The exact percentile, interpolated between two values. Also `percentile_cont(x, fraction)`."),
    (&["percentile_disc", "quantile", "quantile_disc"], "percentile_disc(fraction) WITHIN GROUP (ORDER BY x)",
        "The first value at or beyond the percentile. Also `percentile_disc(x, fraction)`."),
    (&["regr_intercept"], "regr_intercept(y, x)", "The intercept of the least-squares line."),
    (&["regr_slope"], "regr_slope(y, x)", "The slope of the least-squares line."),
];

/// Whether jobs have an aggregate function of this name, ignoring case.
#[must_use]
pub fn is_aggregate(name: &str) -> bool {
    AggregateFunction::from_name(name).is_some()
        || REFERENCE.iter().flat_map(|(names, ..)| *names).any(|known| known.eq_ignore_ascii_case(name))
}

impl Statistic {
    /// Descriptors contain these names, so they never change.
    const NAMES: &'static [(Self, &'static str)] = &[
        (Self::PercentileCont, "percentile_cont"),
        (Self::PercentileCont, "percentile"),
        (Self::PercentileDisc, "percentile_disc"),
        (Self::Median, "median"),
        (Self::Mode, "mode"),
        (Self::BitAnd, "bit_and"),
        (Self::BitOr, "bit_or"),
        (Self::BitXor, "bit_xor"),
        (Self::Pairs(PairFunction::Correlation), "corr"),
        (Self::Pairs(PairFunction::PopulationCovariance), "covar_pop"),
        (Self::Pairs(PairFunction::SampleCovariance), "covar_samp"),
        (Self::Pairs(PairFunction::Slope), "regr_slope"),
        (Self::Pairs(PairFunction::Intercept), "regr_intercept"),
        (Self::IntervalSum, "sum of intervals"),
    ];

    /// Looks one up by the main name of its SQL function.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, known)| *known == name).map(|(statistic, _)| *statistic)
    }

    fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(known, _)| *known == self).map_or("?", |(_, name)| name)
    }

    /// Whether its state has every distinct value.
    #[must_use]
    pub fn keeps_values(self) -> bool {
        matches!(self, Self::PercentileCont | Self::PercentileDisc | Self::Median | Self::Mode)
    }

    fn return_type(self, columns: &[DataType]) -> Result<DataType> {
        use DataType as T;

        let columns: Vec<&DataType> = columns.iter().map(plain).collect();
        match (self, columns.as_slice()) {
            (Self::PercentileCont, [value @ (T::Float32 | T::Float64)] | [value @ T::Float64, T::Int32])
            | (Self::Median, [value @ (T::Float32 | T::Float64 | T::Decimal128(..))])
            | (Self::PercentileDisc | Self::Mode, [value]) => Ok((*value).clone()),
            (Self::BitAnd | Self::BitOr | Self::BitXor, [value]) if value.is_signed_integer() => Ok((*value).clone()),
            (Self::Pairs(_), [T::Float64, T::Float64, T::Float64, T::Float64]) => Ok(T::Float64),
            (Self::IntervalSum, [T::Int64, T::Int64, T::Int64]) => Ok(T::Interval(IntervalUnit::MonthDayNano)),
            _ => {
                let types: Vec<String> = columns.iter().map(|column| data_type_name(column)).collect();
                Err(Diagnostic::new(Code::TypeMismatch, format!("`{}({})` does not exist", self.name(), types.join(", ")))
                    .hint("cast the arguments to types that the function accepts"))
            }
        }
    }
}

impl AggregateCall {
    /// Makes it a call of `statistic`. A percentile needs a `fraction` from 0 to 1, and counts from the greatest value if
    /// `is_descending`.
    #[must_use]
    pub fn with_statistic(self, statistic: Statistic, fraction: Option<f64>, is_descending: bool) -> Self {
        let parameters = fraction.map(ScalarValue::from).into_iter().chain(is_descending.then(|| DESCENDING.into()));
        let constants = std::iter::once(statistic.name().into()).chain(parameters).collect();
        Self { function: AggregateFunction::ArrayAgg, constants, ..self }
    }

    /// The statistic that it computes, if any.
    #[must_use]
    pub fn statistic(&self) -> Option<Statistic> {
        let name = self.constants.first().filter(|_| self.function == AggregateFunction::ArrayAgg)?;
        Statistic::from_name(name.try_as_str()??)
    }

    /// The type of its result, if its argument columns have these types.
    pub fn return_type(&self, columns: &[DataType]) -> Result<DataType> {
        self.statistic().map_or_else(|| self.function.return_type(columns), |statistic| statistic.return_type(columns))
    }

    /// The fraction of a percentile or a median.
    pub(super) fn fraction(&self) -> f64 {
        if let Some(ScalarValue::Float64(Some(fraction))) = self.constants.get(1) { *fraction } else { 0.5 }
    }

    pub(super) fn is_descending(&self) -> bool {
        self.constants.contains(&DESCENDING.into())
    }
}

const DESCENDING: &str = "descending";
