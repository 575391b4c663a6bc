//! A client's cast to a time or timestamp with fewer than six digits, which rounds as PostgreSQL does.

use arrow::array::{AsArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use sqlparser::ast::{self, CastKind};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::fallible::ROUND_TIME;

/// Like [`ROUND_TIME`], but gives NULL where that fails.
const TRY_ROUND_TIME: &str = "__try_round_time";
const DAY_US: i64 = 86_400_000_000;
const YEAR_2000_US: i64 = 10_957 * DAY_US;

/// The expression for a cast of `$1`, if it rounds.
pub(super) fn template(kind: &CastKind, to: &ast::DataType) -> Option<String> {
    let is_try = matches!(kind, CastKind::TryCast | CastKind::SafeCast);
    let (digits, exact, can_fail) = match *to {
        ast::DataType::Time(Some(digits @ 0..6), zone) => (digits, ast::DataType::Time(Some(6), zone), !is_try),
        ast::DataType::Timestamp(Some(digits @ 0..6), zone) => (digits, ast::DataType::Timestamp(Some(6), zone), false),
        _ => return None,
    };

    let round = if can_fail { ROUND_TIME } else { TRY_ROUND_TIME };
    let cast = if is_try { "TRY_CAST" } else { "CAST" };
    Some(format!("CAST({round}({cast}($1 AS {exact}), {}) AS {to})", 10_u64.pow(6 - digits as u32)))
}

/// The functions that [`template`] calls. They take a time, and the unit to round to in µs.
pub(super) fn functions() -> [ScalarUDF; 2] {
    [ROUND_TIME, TRY_ROUND_TIME].map(|name| Round { name, signature: Signature::any(2, Volatility::Immutable) }.into())
}

/// Halves of a timestamp are rounded away from the year 2000, from which PostgreSQL counts.
fn rounded(us: i64, unit_us: i64, is_time: bool) -> Option<i64> {
    let shifted = us.saturating_add(unit_us / 2 - i64::from(!is_time && us < YEAR_2000_US));
    Some(shifted.saturating_sub(shifted.checked_rem_euclid(unit_us)?))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Round {
    name: &'static str,
    signature: Signature,
}

impl ScalarUDFImpl for Round {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let times = cast(&call.args[0].to_array(call.number_rows)?, &DataType::Int64)?;
        let units = cast(&call.args[1].to_array(call.number_rows)?, &DataType::Int64)?;
        let is_time = matches!(call.return_type(), DataType::Time64(_));
        let rows = times.as_primitive::<Int64Type>().iter().zip(units.as_primitive::<Int64Type>());
        let values: Int64Array = rows.map(|(us, unit_us)| rounded(us?, unit_us?, is_time)).collect();
        let is_valid = |us: i64| !is_time || us < DAY_US;
        if self.name == ROUND_TIME && !values.iter().flatten().all(is_valid) {
            let error = Diagnostic::new(Code::InvalidCast, "the time rounds to 24:00:00, which is out of range");
            return Err(external(error.hint("keep more digits, or use TRY_CAST to get NULL")));
        }

        let values: Int64Array = values.unary_opt(|us| is_valid(us).then_some(us));
        Ok(ColumnarValue::Array(cast(&values, call.return_type())?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cast_reads_its_argument_once() {
        let zone = ast::TimezoneInfo::None;
        for to in [ast::DataType::Time(Some(0), zone), ast::DataType::Timestamp(Some(5), zone)] {
            assert_eq!(template(&CastKind::Cast, &to).map(|text| text.matches("$1").count()), Some(1));
        }
    }

    #[test]
    fn halves_are_rounded_away_from_the_year_2000() {
        assert_eq!([-5, 5, 6, YEAR_2000_US + 5].map(|us| rounded(us, 10, false)), [-10, 0, 10, YEAR_2000_US + 10].map(Some));
        assert_eq!(rounded(5, 10, true), Some(10));
    }
}
