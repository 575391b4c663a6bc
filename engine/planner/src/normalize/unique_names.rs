//! `SELECT id, CAST(id AS STRING)`: two columns that would both be called `id`. The second gets `id_1`, as in DuckDB, because the
//! planner tells columns apart by their names; in an INSERT, where columns match by position, the name is never visible.

use std::collections::{HashMap, HashSet};

use sqlparser::ast::{Expr, Ident, Query, Select, SelectItem, SetExpr};

/// Renames duplicate column names in `query`, excluding its subqueries.
pub(crate) fn make(query: &mut Query) {
    body(&mut query.body);
}

fn body(set: &mut SetExpr) {
    match set {
        SetExpr::Select(one) => select(one),
        SetExpr::SetOperation { left, right, .. } => {
            body(left);
            body(right);
        }
        _ => {}
    }
}

fn select(select: &mut Select) {
    // The planner would give all subqueries the same name.
    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(expr @ (Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. })) = item {
            *item = SelectItem::ExprWithAlias { alias: Ident::with_quote('"', of_expr(expr)), expr: expr.clone() };
        }
    }

    let names: Vec<Option<String>> = select.projection.iter().map(name).collect();
    let mut taken: HashSet<String> = HashSet::new();
    let mut numbering = Numbering::default();
    let all: HashSet<String> = names.iter().flatten().cloned().collect();
    for (item, name) in select.projection.iter_mut().zip(names) {
        let Some(name) = name else { continue };
        if taken.insert(name.clone()) {
            continue;
        }

        let fresh = numbering.next(&name, |other| all.contains(other) || taken.contains(other));
        taken.insert(fresh.clone());
        let expr = match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => expr.clone(),
            _ => continue,
        };
        *item = SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('"', fresh) };
    }
}

/// The first of `name_1`, `name_2`, … that is free.
pub(crate) fn numbered(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    Numbering::default().next(name, is_taken)
}

/// Like [`numbered`], but tries each number of a name only once, so that many equal names take linear time.
#[derive(Default)]
pub(crate) struct Numbering(HashMap<String, u64>);

impl Numbering {
    pub(crate) fn next(&mut self, name: &str, is_taken: impl Fn(&str) -> bool) -> String {
        let number = self.0.entry(name.to_owned()).or_default();
        loop {
            *number += 1;
            let fresh = format!("{name}_{number}");
            if !is_taken(&fresh) {
                return fresh;
            }
        }
    }
}

/// The name of a select item, if known without planning. An unnamed expression is named by its text.
fn name(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.clone()),
        SelectItem::UnnamedExpr(expr) => Some(of_expr(expr)),
        _ => None,
    }
}

/// The default name of an unaliased expression: that of its underlying column, or its text.
pub(crate) fn of_expr(expr: &Expr) -> String {
    match expr {
        Expr::Identifier(name) => name.value.clone(),
        Expr::CompoundIdentifier(path) => path.last().map_or_else(|| expr.to_string(), |name| name.value.clone()),
        Expr::Cast { expr, .. } | Expr::Nested(expr) => of_expr(expr),
        other => other.to_string(),
    }
}
