//! The time types of the first edition, for jobs that resume from its checkpoints.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable};

use super::TimeRules;
use crate::expr::literal;

/// Restores the result type that a call had in the first edition.
fn type_of_first(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::ScalarFunction(call) = &expr else { return Ok(Transformed::no(expr)) };
    let in_nanoseconds = |kind: DataType| match kind {
        DataType::Timestamp(_, zone) => Some(DataType::Timestamp(TimeUnit::Nanosecond, zone)),
        _ => None,
    };
    let wanted = match (call.func.name(), call.args.as_slice()) {
        ("date_bin", _) => in_nanoseconds(expr.get_type(schema)?),
        ("date_trunc", [_, Expr::Cast(cast), ..]) if !matches!(cast.expr.get_type(schema)?, DataType::Timestamp(..)) => {
            in_nanoseconds(expr.get_type(schema)?)
        }
        ("date_part", [part, _]) if literal(part).and_then(|part| part.try_as_str().flatten()).is_some_and(is_second) => {
            let whole = datafusion::functions::math::trunc().call(vec![expr]);
            return Ok(Transformed::yes(Expr::Cast(Cast::new(Box::new(whole), DataType::Int32))));
        }
        _ => None,
    };

    Ok(match wanted {
        Some(wanted) => Transformed::yes(Expr::Cast(Cast::new(Box::new(expr), wanted))),
        None => Transformed::no(expr),
    })
}

/// Whether a time field has gained a fraction since the first edition.
fn is_second(part: &str) -> bool {
    let part = part.to_ascii_lowercase();
    part.starts_with("sec") || part.starts_with("milli") || part.starts_with("ms")
}

impl TimeRules {
    /// As [`Self::expr`] for state of the first edition: the expressions that produced it, and rows that may be retracted, keep
    /// their types and values.
    pub(crate) fn expr_of_first(self, expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        match expr {
            Expr::BinaryExpr(_) | Expr::Between(_) | Expr::InList(_) | Expr::SimilarTo(_) | Expr::AggregateFunction(_) => {
                Ok(Transformed::no(expr))
            }
            _ => self.expr(expr, schema)?.transform_data(|expr| type_of_first(expr, schema)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::parse::types::UTC;
    use crate::parse::types::timestamp_ltz;
    use crate::plan::Planner;
    use crate::settings::edition::Edition;

    #[test]
    fn state_of_the_first_edition_goes_on_with_the_types_that_it_has() {
        let sql = "CREATE TABLE t (d DATE, at TIMESTAMP_LTZ(3)) WITH ('connector' = 'datagen');
            SELECT date_trunc('month', d) AS a, date_bin(INTERVAL '1' DAY, at) AS b, EXTRACT(SECOND FROM at) AS c FROM t;";
        let types = |edition: Edition| {
            let schema = Planner::new().collect_results(true).edition(edition).plan(sql).unwrap().results[0].schema.clone();
            schema.fields().iter().map(|field| field.data_type().clone()).collect::<Vec<_>>()
        };
        let nanoseconds = |zone: Option<&str>| DataType::Timestamp(TimeUnit::Nanosecond, zone.map(Into::into));
        assert_eq!(types(Edition::First), [nanoseconds(None), nanoseconds(Some(UTC)), DataType::Int32]);
        assert_eq!(types(Edition::default()), [crate::parse::types::timestamp(), timestamp_ltz(), DataType::Float64]);
    }
}
