//! The parts of PostgreSQL's SQL that a job's SQL lacks, for queries of views.

mod function;
mod json;
mod operators;
mod rewrite;
mod rows;
mod scalars;
mod series;
mod subquery_names;
mod syntax;
mod typing;

use datafusion::common::Result;
use datafusion::logical_expr::LogicalPlan;
use pgwire::api::Type;
use tiderace_views::Dialect;

pub(crate) use self::function::Function;
pub(crate) use self::rewrite::{compares_bytes, rewrite};
pub(crate) use self::scalars::format;
pub(crate) use self::typing::uuid_parameters;
use crate::values::Style;

pub(crate) fn function(name: &str, style: Style) -> Option<Function> {
    // As with PostgreSQL's types, an underscore names the form for arrays.
    if let Some(of_element @ ("uuid_in" | "json_in" | "jsonb_in" | "json_sort_key" | "json_unique")) = name.strip_prefix('_') {
        return function(of_element, style)?.for_elements(name);
    }
    json::function(name, style)
        .or_else(|| scalars::function(name, style))
        .or_else(|| (name == series::NAME).then(|| series::function(style.zone)))
}

/// The part of the dialect that depends on types.
#[derive(Debug)]
pub(crate) struct Postgres {
    pub style: Style,
    /// As the client has declared them.
    pub parameters: Vec<Option<Type>>,
}

impl Dialect for Postgres {
    fn finish(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        typing::apply(self, plan)
    }
}
