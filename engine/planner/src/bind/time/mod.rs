//! The rules for time zones and time precision, applied to plans once their types are known.
//!
//! A TIMESTAMP is a local time, a TIMESTAMP_LTZ an instant. Anything that reads the fields of an instant (`HOUR`, `EXTRACT`,
//! `DATE_FORMAT`, casts to STRING, DATE, TIME and TIMESTAMP, and back) does so in the session's zone, `table.local-time-zone`:
//! the argument becomes `x AT TIME ZONE 'zone'`. An operation that returns an instant (`date_trunc`, `FLOOR … TO`, an instant
//! plus an INTERVAL of days or months) must disambiguate repeated local times, so it takes the zone as its last argument. In UTC
//! nothing is inserted.
//!
//! Times carry their declared precision (`parse::types::time_digits`): casts to a lower precision truncate, and
//! `CAST(time AS STRING)` prints that many digits. Expressions propagate precision as in Flink. A time of unknown precision is
//! printed in its shortest form.

pub(crate) mod casts;
pub(crate) mod first_edition;
pub(crate) mod intervals;
pub(crate) mod precision;
pub(crate) mod zones;

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Between, Cast, Expr, ExprSchemable, LogicalPlan, Operator, TryCast};
use datafusion::optimizer::AnalyzerRule;

use self::intervals::{COMPARE, compared_by_length, group_by_length, is_interval, justified, length};
use self::precision::declare_digits;
use super::similar_to::similar_to;
use crate::expr::kept_names::keep_names;
use crate::settings::edition::Edition;
use crate::time::Zone;
use crate::tree::{PlanWalk, Walk};

/// The rule, for a session in `zone`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeRules {
    pub zone: Zone,
}

impl AnalyzerRule for TimeRules {
    fn name(&self) -> &str {
        "time_rules"
    }

    fn analyze(&self, plan: LogicalPlan, config: &ConfigOptions) -> Result<LogicalPlan> {
        let edition = Edition::of(config);
        plan.transform_up_nested(|plan| self.node(plan, edition)).map(|done| done.data)
    }
}

impl TimeRules {
    fn node(self, plan: LogicalPlan, edition: Edition) -> Result<Transformed<LogicalPlan>> {
        let mut schema = merge_schema(&plan.inputs());
        if let LogicalPlan::TableScan(scan) = &plan {
            schema.merge(&DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())?);
        }

        let names = NamePreserver::new(&plan);
        let is_projection = matches!(plan, LogicalPlan::Projection(_));
        let mut change = |expr: Expr| {
            let done = match edition {
                Edition::First => expr.transform_up(|expr| self.expr_of_first(expr, &schema))?,
                _ => expr.transform_up(|expr| self.expr(self.texts_as_written(expr, &schema)?, &schema))?,
            };
            if is_projection { done.transform_data(|expr| declare_digits(expr, &schema)) } else { Ok(done) }
        };

        let done = plan.map_exprs(|expr| keep_names(&names, expr, &mut change))?;
        let done = match edition {
            Edition::First => done,
            _ => done.map_data(|plan| group_by_length(plan, &schema))?,
        };

        // The precision of input columns may have become known too.
        done.map_data(LogicalPlan::recompute_schema)
    }

    fn expr(self, mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let is_changed = !self.zone.is_utc() && casts::compare_in_microseconds(&mut expr, schema)?;
        let mut done = self.rewrite(expr, schema)?;
        done.transformed |= is_changed;
        Ok(done)
    }

    fn rewrite(self, expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        match expr {
            Expr::Cast(Cast { expr: inner, field }) => self.cast(*inner, field, false, schema),
            Expr::TryCast(TryCast { expr: inner, field }) => self.cast(*inner, field, true, schema),
            Expr::ScalarFunction(call) => self.call(call, schema),
            Expr::BinaryExpr(binary) if COMPARE.contains(&binary.op) => compared_by_length(binary, schema),
            Expr::Between(between) if is_interval(&between.expr.get_type(schema)?) => {
                let side = |side: Box<Expr>| length(*side, schema).map(Box::new);
                let expr = side(between.expr)?;
                let low = side(between.low)?;
                let high = side(between.high)?;
                Ok(Transformed::yes(Expr::Between(Between { expr, negated: between.negated, low, high })))
            }
            Expr::InList(list) if is_interval(&list.expr.get_type(schema)?) => {
                let expr = Box::new(length(*list.expr, schema)?);
                let all = list.list.into_iter().map(|one| length(one, schema)).collect::<Result<_>>()?;
                Ok(Transformed::yes(Expr::InList(InList { expr, list: all, negated: list.negated })))
            }
            Expr::AggregateFunction(mut call) if matches!(call.func.name(), "min" | "max") => {
                call.params.args = justified(call.params.args, schema)?;
                Ok(Transformed::yes(Expr::AggregateFunction(call)))
            }
            Expr::SimilarTo(like) => similar_to(like, schema),
            Expr::BinaryExpr(binary) if !self.zone.is_utc() && matches!(binary.op, Operator::Plus | Operator::Minus) => {
                self.moved(binary, schema)
            }
            other => Ok(Transformed::no(other)),
        }
    }
}

pub(crate) fn is_text(kind: &DataType) -> bool {
    matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

pub(crate) fn zone_of(kind: &DataType) -> Option<&str> {
    match kind {
        DataType::Timestamp(_, Some(zone)) => Some(zone),
        _ => None,
    }
}
