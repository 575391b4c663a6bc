//! `SELECT generate_series(1, n)` gives a row for each element, as in PostgreSQL. As a function's argument it is an array.

use std::ops::ControlFlow;

use sqlparser::ast::{BinaryOperator, DataType, Expr, Ident, Query, Select, SelectItem, VisitorMut};

use crate::normalize::{group_window, unique_names};
use crate::parse::{names, walk};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;

const NAME: &str = "generate_series";

/// Wraps each such call in UNNEST.
pub(crate) fn as_rows(query: &mut Query, rules: &LogicalRules) {
    let _: ControlFlow<()> = walk::tree_mut(query, &mut Series(rules));
}

struct Series<'r>(&'r LogicalRules);

impl VisitorMut for Series<'_> {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else { continue };
            if calls(expr).is_empty() || !self.0.uses(PlanRule::SeriesAsRows) {
                continue;
            }
            let name = if matches!(expr, Expr::Function(_)) { NAME.to_owned() } else { unique_names::of_expr(expr) };
            for call in calls(expr) {
                *call = group_window::call("unnest", sqlparser::tokenizer::Span::empty(), vec![call.clone()]);
            }
            if let SelectItem::UnnamedExpr(expr) = item {
                *item = SelectItem::ExprWithAlias { alias: Ident::with_quote('"', name), expr: expr.clone() };
            }
        }
        ControlFlow::Continue(())
    }
}

/// The calls in `expr` whose value is used as a number or a time.
fn calls(expr: &mut Expr) -> Vec<&mut Expr> {
    use BinaryOperator::{Divide, Minus, Modulo, Multiply, Plus};
    let (mut found, mut pending) = (Vec::new(), vec![expr]);
    while let Some(expr) = pending.pop() {
        if matches!(expr, Expr::Function(call) if names::last(&call.name).eq_ignore_ascii_case(NAME)) {
            found.push(expr);
            continue;
        }
        match expr {
            Expr::Cast { data_type: DataType::Array(_), .. } => {}
            Expr::Nested(inner) | Expr::UnaryOp { expr: inner, .. } | Expr::Cast { expr: inner, .. } => pending.push(inner),
            Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right } => {
                pending.extend([left.as_mut(), right.as_mut()]);
            }
            _ => {}
        }
    }
    found
}
