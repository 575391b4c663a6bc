//! `SELECT bid.auction FROM events`, where `bid` is a ROW column: the result's column is called `auction`, as in Flink and PostgreSQL.
//! DataFusion would call it `events.bid[auction]`.

use std::ops::ControlFlow;

use arrow::datatypes::Schema;
use sqlparser::ast::{AccessExpr, Expr, Ident, Query, Select, SelectItem, SetExpr, TableFactor, TableWithJoins, VisitorMut};

use crate::parse::walk;

/// Names each unaliased select item that is a field of a ROW column.
pub(crate) fn name_fields(query: &mut Query) {
    let _: ControlFlow<()> = walk::tree_mut(query, &mut Namer);
}

/// Names each unaliased computed column of a view by its SQL text. The planner would call it `t.id + Int64(1)`.
pub(crate) fn name_expressions(query: &mut Query) {
    fn in_body(body: &mut SetExpr) {
        match body {
            SetExpr::Select(select) => {
                for item in &mut select.projection {
                    name_expression(item);
                }
            }
            SetExpr::SetOperation { left, right, .. } => {
                in_body(left);
                in_body(right);
            }
            _ => {}
        }
    }

    in_body(&mut query.body);
}

fn name_expression(item: &mut SelectItem) {
    let SelectItem::UnnamedExpr(expr) = item else { return };
    let mut text = expr.to_string();
    let lower = text.to_ascii_lowercase();

    // A field keeps its own name, regardless of its parent expression.
    if let Expr::CompoundFieldAccess { access_chain, .. } = expr
        && let Some(AccessExpr::Dot(Expr::Value(field))) = access_chain.last()
        && let Some(name) = field.value.clone().into_string()
    {
        text = name;
    }

    let has_name = match expr {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => true,
        // `x::INT` and `CAST(x AS INT)` are called like `x`; UNNEST of a ROW gives several columns.
        Expr::Cast { expr, .. } => matches!(**expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)),
        Expr::Function(_) => lower == "count(*)" || lower.starts_with("unnest("),
        _ => false,
    };

    if !has_name {
        *item = SelectItem::ExprWithAlias { alias: Ident::with_quote('"', text), expr: expr.clone() };
    }
}

/// DataFusion calls `amount::INT` `orders.amount`. Returns such columns of `schema`, which is that of `query`, with their own
/// names, where those are free.
pub(crate) fn cast_columns(query: &Query, schema: &Schema) -> Vec<(usize, String)> {
    let SetExpr::Select(select) = query.body.as_ref() else { return Vec::new() };
    let column = |item: &SelectItem| {
        let SelectItem::UnnamedExpr(Expr::Cast { expr, .. }) = item else { return None };
        let name = match expr.as_ref() {
            Expr::Identifier(name) => &name.value,
            Expr::CompoundIdentifier(path) => &path.last()?.value,
            _ => return None,
        };
        let own_names = schema.fields().iter().filter_map(|field| field.name().rsplit('.').next()).enumerate();
        let found = Vec::from_iter(own_names.filter(|(_, own)| own.eq_ignore_ascii_case(name)));
        if let [(at, own)] = found[..] { Some((at, own.to_owned())) } else { None }
    };
    select.projection.iter().filter_map(column).collect()
}

struct Namer;

impl VisitorMut for Namer {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        name_in(&mut query.body);
        ControlFlow::Continue(())
    }
}

fn name_in(body: &mut SetExpr) {
    match body {
        SetExpr::Select(select) => name_items(select),
        SetExpr::SetOperation { left, right, .. } => {
            name_in(left);
            name_in(right);
        }
        _ => {}
    }
}

fn name_items(select: &mut Select) {
    let relations: Vec<Ident> = select.from.iter().flat_map(relations).collect();
    for item in &mut select.projection {
        let SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) = item else { continue };
        let (Some(first), Some(last)) = (parts.first(), parts.last()) else { continue };
        let is_qualified = relations.iter().any(|r| r.value.eq_ignore_ascii_case(&first.value));
        if parts.len() > 2 || !is_qualified {
            *item = SelectItem::ExprWithAlias { alias: last.clone(), expr: Expr::CompoundIdentifier(parts.clone()) };
        }
    }
}

/// The names under which a FROM item's columns can be qualified.
fn relations(from: &TableWithJoins) -> Vec<Ident> {
    std::iter::once(&from.relation).chain(from.joins.iter().map(|j| &j.relation)).filter_map(relation).collect()
}

fn relation(factor: &TableFactor) -> Option<Ident> {
    match factor {
        TableFactor::Table { name, alias, .. } => match alias {
            Some(alias) => Some(alias.name.clone()),
            None => name.0.last().and_then(|part| part.as_ident()).cloned(),
        },
        TableFactor::Derived { alias, .. }
        | TableFactor::TableFunction { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. } => alias.as_ref().map(|a| a.name.clone()),
        _ => None,
    }
}
