//! Stage 3: syntax trees to typed logical plans. DataFusion's SQL planner resolves names against a [`context::Session`]; our
//! rules then resolve types, time zones and precision.

pub(crate) mod aggregates;
pub(crate) mod choice;
pub(crate) mod constants;
pub(crate) mod context;
pub(crate) mod date_interval;
pub(crate) mod field_access;
pub(crate) mod join_marker;
pub(crate) mod large;
pub(crate) mod names;
mod option_condition;
pub(crate) mod pattern;
pub(crate) mod series;
pub(crate) mod similar_to;
pub(crate) mod statistics;
pub(crate) mod table;
pub(crate) mod table_check;
pub(crate) mod text_types;
pub(crate) mod time;
pub(crate) mod types;
pub(crate) mod unnest;
pub(crate) mod user_functions;
pub(crate) mod views;
pub(crate) mod windows;

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::Analyzer;

use self::time::TimeRules;
use crate::expr::plans;
use crate::time::Zone;

/// Runs the analyzer: inlines user functions, coerces types and applies the session time zone.
pub(crate) fn resolve_types(plan: LogicalPlan, config: &ConfigOptions, zone: Zone) -> Result<LogicalPlan> {
    let plan = user_functions::inline::replace_calls(plan, &|body| resolve_types(body, config, zone))?;
    let mut rules = types::coercion::analyzer_rules();
    rules.push(Arc::new(TimeRules { zone }));
    if plans::has_subqueries(&plan) {
        // The analyzer would refuse the subqueries that DataFusion can't turn into joins; we check them during our own rewrite.
        return rules.iter().try_fold(plan, |plan, rule| rule.analyze(plan, config));
    }
    Analyzer::with_rules(rules).execute_and_check(plan, config, |_, _| {})
}
