//! `count(DISTINCT ts), count(DISTINCT CAST(ts AS DATE))`: DataFusion names keys and calls by their text without casts, and
//! rejects two of one name. Such casts are wrapped in a CASE that spells their type, and that the optimizer folds away.

use std::collections::HashMap;
use std::ops::ControlFlow;

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{CaseWhen, Expr, GroupByExpr, Ident, OrderBy, Query, Select, SelectItem, SetExpr, Value, Visit};

use super::unique_names;
use crate::operators::aggregate::statistic::is_aggregate;
use crate::parse::{names, walk};

/// Rewrites the SELECTs of `query`, excluding its subqueries.
pub(crate) fn rewrite(query: &mut Query) {
    body(&mut query.body, &mut query.order_by);
}

fn body(set: &mut SetExpr, order: &mut Option<OrderBy>) {
    match set {
        SetExpr::Select(select) if has_clash(select, order) => mark_casts(select, order),
        SetExpr::SetOperation { left, right, .. } => {
            body(left, &mut None);
            body(right, &mut None);
        }
        _ => {}
    }
}

fn expr_of(item: &SelectItem) -> Option<&Expr> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

/// The group keys, with positions and aliases resolved.
fn keys(select: &Select) -> Vec<&Expr> {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else {
        return select.projection.iter().filter_map(expr_of).collect();
    };

    let item = |key: &Expr| match key {
        Expr::Value(value) => select.projection.get(value.to_string().parse::<usize>().ok()?.checked_sub(1)?),
        Expr::Identifier(name) => select.projection.iter().find(
            |item| matches!(item, SelectItem::ExprWithAlias { alias, .. } if alias.value.eq_ignore_ascii_case(&name.value)),
        ),
        _ => None,
    };

    let parts = keys.iter().flat_map(|key| match key {
        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => sets.iter().flatten().collect(),
        key => vec![key],
    });
    parts.map(|key| item(key).and_then(expr_of).unwrap_or(key)).collect()
}

fn collect_calls(node: &impl Visit, calls: &mut Vec<Expr>) {
    let _: ControlFlow<()> = walk::expressions(node, |expr| {
        if let Expr::Function(call) = expr
            && (call.over.is_some() || is_aggregate(&names::last(&call.name)))
        {
            calls.push(expr.clone());
        }
        ControlFlow::Continue(())
    });
}

/// The text of `expr` without parentheses and qualifiers, and optionally without casts.
fn text(expr: &Expr, with_casts: bool) -> String {
    let mut expr = expr.clone();
    let _: ControlFlow<()> = walk::expressions_mut(&mut expr, |part| {
        match part {
            Expr::Cast { .. } if with_casts => {}
            Expr::Cast { expr: inner, .. } | Expr::Nested(inner) => *part = take(inner),
            Expr::CompoundIdentifier(path) if path.len() == 2 => *part = Expr::Identifier(path.remove(1)),
            _ => {}
        }
        ControlFlow::Continue(())
    });

    expr.to_string().to_lowercase()
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::Value(Value::Null.with_empty_span()))
}

/// Whether two keys or calls differ only by casts.
fn has_clash(select: &Select, order: &Option<OrderBy>) -> bool {
    let mut calls = Vec::new();
    collect_calls(&select.projection, &mut calls);
    collect_calls(&select.having, &mut calls);
    collect_calls(&select.qualify, &mut calls);
    collect_calls(order, &mut calls);

    let all: Vec<&Expr> = calls.iter().chain(keys(select)).collect();
    let is_cast =
        |part: &Expr| if matches!(part, Expr::Cast { .. }) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    if all.len() < 2 || !all.iter().any(|expr| walk::expressions(*expr, is_cast).is_break()) {
        return false;
    }

    let mut seen = HashMap::new();
    all.into_iter().any(|expr| {
        let whole = text(expr, true);
        *seen.entry(text(expr, false)).or_insert_with(|| whole.clone()) != whole
    })
}

fn mark_casts(select: &mut Select, order: &mut Option<OrderBy>) {
    let mark = |part: &mut Expr| {
        if let Expr::Cast { kind, data_type, .. } = part {
            let is_try = matches!(kind, sqlparser::ast::CastKind::TryCast | sqlparser::ast::CastKind::SafeCast);
            let name = format!("{}{data_type}", if is_try { "TRY " } else { "" }).to_uppercase();
            let condition = Expr::IsNotNull(Box::new(Expr::Value(Value::SingleQuotedString(name).with_empty_span())));
            *part = Expr::Case {
                case_token: AttachedToken::empty(),
                end_token: AttachedToken::empty(),
                operand: None,
                conditions: vec![CaseWhen { condition, result: take(part) }],
                else_result: None,
            };
        }

        ControlFlow::<()>::Continue(())
    };

    for item in &mut select.projection {
        let before = item.clone();
        let _ = walk::outer_expressions_mut(item, mark);
        if let (SelectItem::UnnamedExpr(before), SelectItem::UnnamedExpr(expr)) = (&before, &mut *item)
            && before != expr
        {
            *item = SelectItem::ExprWithAlias { alias: Ident::with_quote('"', unique_names::of_expr(before)), expr: take(expr) };
        }
    }

    let _ = walk::outer_expressions_mut(&mut select.group_by, mark);
    let _ = walk::outer_expressions_mut(&mut select.having, mark);
    let _ = walk::outer_expressions_mut(&mut select.qualify, mark);
    let _ = walk::outer_expressions_mut(order, mark);
}
