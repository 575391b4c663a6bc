//! SQL that a client means as PostgreSQL does, and a job as Flink does.

use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType as Type};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::planner::ExprPlanner;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, Operator, ScalarUDF, TryCast};
use sqlparser::ast::{
    self, ArrayElemTypeDef, DataType, ExactNumberInfo, FunctionArg, FunctionArgExpr, FunctionArguments, Query, Value,
};

use crate::expr::kept_names::keep_names;
use crate::functions::AT_TIME_ZONE;
use crate::normalize::clauses::group_window::plain_call;
use crate::normalize::expression_at;
use crate::normalize::functions::dot_all::own_search;
use crate::normalize::functions::synonyms;
use crate::parse::{names, walk};
use crate::tree::{PlanWalk, Walk};

/// A server may supply a function of this name, which writes a value as its clients expect it of a cast to text.
pub const CLIENT_TEXT: &str = "client_text";

/// A server's own operators, which are tried last, and types.
pub trait Dialect: ExprPlanner {
    /// Changes a query whose names are resolved. Its columns must keep their names.
    fn finish(&self, plan: LogicalPlan) -> Result<LogicalPlan>;
}

/// FLOAT has 64 bits, NUMERIC may ask for more digits than we have, a cast of an array applies to its items, ranks are signed, and an
/// offset in AT TIME ZONE counts westwards.
pub(super) fn rewrite(query: &mut Query) {
    let _: ControlFlow<()> = walk::expressions_mut(query, |expr| {
        match expr {
            ast::Expr::Cast {
                data_type: float @ DataType::Float(ExactNumberInfo::None | ExactNumberInfo::Precision(25..)),
                ..
            } => {
                *float = DataType::DoublePrecision;
            }
            ast::Expr::Cast { data_type: DataType::Numeric(ExactNumberInfo::PrecisionAndScale(digits, _)), .. } => {
                *digits = (*digits).min(DECIMAL128_MAX_PRECISION.into());
            }
            ast::Expr::Cast { expr: array, data_type: DataType::Array(ArrayElemTypeDef::SquareBracket(item, _)), .. }
                if **item == DataType::Text =>
            {
                quote_integers(array);
            }
            ast::Expr::Function(call) if let Some(at) = zone_position(&names::last(&call.name)) => {
                if let FunctionArguments::List(list) = &mut call.args
                    && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(ast::Expr::Value(literal)))) = list.args.get_mut(at)
                    && let Value::SingleQuotedString(zone) = &mut literal.value
                    && zone.starts_with(['+', '-'])
                {
                    zone.replace_range(..1, if zone.starts_with('+') { "-" } else { "+" });
                }
            }
            ast::Expr::Function(call) => {
                let kind = match names::last(&call.name).to_ascii_lowercase().as_str() {
                    "row_number" | "rank" | "dense_rank" if call.over.is_some() => "BIGINT",
                    "ntile" if call.over.is_some() => "INT",
                    _ => return ControlFlow::Continue(()),
                };

                if let Ok(mut cast) = expression_at(&format!("CAST(0 AS {kind})"), ast::Spanned::span(expr))
                    && let ast::Expr::Cast { expr: value, .. } = &mut cast
                {
                    std::mem::swap(value.as_mut(), expr);
                    *expr = cast;
                }
            }
            _ => {}
        }

        ControlFlow::Continue(())
    });
}

/// The items of `ARRAY['a', 1]` would have to be of one type before its cast.
fn quote_integers(array: &mut ast::Expr) {
    let ast::Expr::Array(array) = array else { return };
    for item in &mut array.elem {
        if let ast::Expr::Value(literal) = item
            && let Value::Number(digits, _) = &literal.value
            && let Ok(integer) = digits.parse::<i64>()
        {
            literal.value = Value::SingleQuotedString(integer.to_string());
        }
    }
}

/// Which argument of a function is the zone to convert a time to.
fn zone_position(function: &str) -> Option<usize> {
    ["timezone", AT_TIME_ZONE].iter().position(|name| name.eq_ignore_ascii_case(function))
}

/// DataFusion's `regexp_count` and `regexp_instr` cannot be interrupted, and may take quadratic time.
pub(super) fn search_interruptibly(query: &mut Query) {
    let _: ControlFlow<()> = walk::expressions_mut(query, |expr| {
        if let ast::Expr::Function(call) = expr
            && let Some(ours) = own_search(&names::last(&call.name))
        {
            call.name = ast::Ident::new(ours).into();
        }
        ControlFlow::Continue(())
    });
}

/// Precision is rounded, not cut off, and an empty array has no dimensions.
pub(super) fn correct_values(query: &mut Query) -> crate::error::Result<()> {
    synonyms::replace(query, |expr| {
        if let ast::Expr::Cast { kind, expr: value, data_type, .. } = &*expr
            && let Some(template) = super::rounding::template(kind, data_type)
        {
            return synonyms::filled(&template, &[value], expr).map(Some);
        }

        match plain_call(expr) {
            Some((name, args)) if name.value.eq_ignore_ascii_case("array_length") && args.len() == 2 => {
                synonyms::filled("nullif(CAST($1 AS INT), 0)", &[expr], expr).map(Some)
            }
            _ => Ok(None),
        }
    })
}

/// Writes times, intervals, arrays and floats with `client_text` where they are cast to text, and instants beside `||`.
pub(super) fn with_client_text(plan: LogicalPlan, client_text: &Arc<ScalarUDF>) -> Result<LogicalPlan> {
    let done = plan.transform_up_nested(|node| {
        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let write = |value: &mut Expr, differs: fn(&Type) -> bool| {
            let is_written = value.get_type(&schema).is_ok_and(|kind| differs(&kind));
            if is_written {
                *value = client_text.call(vec![std::mem::take(value)]);
            }
            is_written
        };

        let mut change = |expr: Expr| {
            expr.transform_up(|mut part| {
                let is_changed = match &mut part {
                    Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })
                        if field.data_type().is_string() =>
                    {
                        write(expr, |kind| match kind {
                            Type::List(item) => !item.data_type().is_nested(),
                            _ => {
                                matches!(kind, Type::Timestamp(..) | Type::Time64(_) | Type::Interval(_) | Type::Duration(_))
                                    || kind.is_floating()
                            }
                        })
                    }
                    Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right }) => {
                        let is_instant = |kind: &Type| matches!(kind, Type::Timestamp(_, Some(_)));
                        write(left, is_instant) | write(right, is_instant)
                    }
                    _ => false,
                };
                Ok(Transformed::new_transformed(part, is_changed))
            })
        };
        node.map_exprs(|expr| keep_names(&names, expr, &mut change))
    });
    Ok(done?.data)
}
