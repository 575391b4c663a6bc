//! Functions that read the clock or the watermark.

use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable};

use crate::operators::chain::{EPOCH_TIME_COLUMN, WATERMARK_COLUMN, time_fields};
use crate::parse::marker::marker;
use crate::tree::Walk;

/// Names of functions whose value is epoch time: the time of the last mark, the same on every core, replayed alike.
const EPOCH_TIME_FUNCTIONS: &[&str] = &[
    "now",
    "current_timestamp",
    "localtimestamp",
    "proctime",
    "current_date",
    "today",
    "current_time",
    "localtime",
    "current_row_timestamp",
];

/// Whether `expr` is, as a whole, `PROCTIME()`.
pub(crate) fn is_proctime(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => is_proctime(&alias.expr),
        Expr::ScalarFunction(call) => call.name().eq_ignore_ascii_case("proctime"),
        _ => false,
    }
}

/// Whether any part of `expr` reads epoch time or the watermark.
pub(crate) fn needs_time(expr: &Expr) -> bool {
    expr.exists(|e| Ok(time_function(e).is_some())).unwrap_or(false)
}

pub(crate) fn time_function(expr: &Expr) -> Option<&'static str> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let name = call.name().to_ascii_lowercase();
    if name == "current_watermark" {
        return Some(WATERMARK_COLUMN);
    }
    EPOCH_TIME_FUNCTIONS.contains(&name.as_str()).then_some(EPOCH_TIME_COLUMN)
}

/// The hidden columns of a chain, named so that they can't collide with its other columns.
pub(crate) fn hidden_fields() -> [Field; 2] {
    time_fields().map(|field| field.clone().with_name(hidden_name(field.name())))
}

fn hidden_name(column: &str) -> String {
    [marker!(""), column].concat()
}

/// Replaces `now()` and related functions with the hidden columns.
pub(crate) fn bind_time(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    expr.transform_up(|e| match time_function(&e) {
        Some(column) => {
            let wanted = e.get_type(schema)?;
            let hidden = Expr::Column(Column::new_unqualified(hidden_name(column)));
            Ok(Transformed::yes(match &wanted {
                DataType::Date32 | DataType::Time64(_) => Expr::Cast(Cast::new(Box::new(hidden), wanted)),
                other if *other == time_fields()[0].data_type().clone() => hidden,
                other => Expr::Cast(Cast::new(Box::new(hidden), other.clone())),
            }))
        }
        None => Ok(Transformed::no(e)),
    })
    .map(|t| t.data)
}
