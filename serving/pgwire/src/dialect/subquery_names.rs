//! Gives the expressions of a subquery or WITH query PostgreSQL's names, by which the query around it can read them.

use std::collections::HashSet;
use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Ident, Query, SelectItem, SetExpr, TableFactor, VisitMut, VisitorMut, visit_expressions};
use tiderace_planner::plan::served::column_name;

use super::syntax::take;

pub(super) fn apply(query: &mut Query) {
    // A query may still read a column by the planner's name, such as `"count(*)"`.
    let planner_name = visit_expressions(&*query, |expr| match expr {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) if column_name(expr).contains(['(', '.']) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    if planner_name.is_continue() {
        let _: ControlFlow<()> = query.visit(&mut Subqueries);
    }
}

struct Subqueries;

impl VisitorMut for Subqueries {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let tables = query.with.iter_mut().flat_map(|with| &mut with.cte_tables);
        for table in tables.filter(|table| table.alias.columns.is_empty()) {
            name_items(&mut table.query.body);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { subquery, alias, .. } = factor
            && alias.as_ref().is_none_or(|alias| alias.columns.is_empty())
        {
            name_items(&mut subquery.body);
        }
        ControlFlow::Continue(())
    }
}

/// Of equal names the planner numbers the later ones, so an expression must not take the name of a column after it.
fn name_items(body: &mut SetExpr) {
    let items = match body {
        SetExpr::Select(select) => &mut select.projection,
        SetExpr::Query(inner) => return name_items(&mut inner.body),
        SetExpr::SetOperation { left, .. } => return name_items(left),
        _ => return,
    };

    // The `unnest` of a ROW has several columns.
    let mut taken = HashSet::from(["unnest".to_owned()]);
    for item in items.iter_mut().rev() {
        match item {
            SelectItem::ExprWithAlias { alias, .. } => taken.extend([alias.value.to_lowercase()]),
            SelectItem::UnnamedExpr(expr @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_))) => {
                taken.extend([column_name(expr).to_lowercase()])
            }
            SelectItem::UnnamedExpr(expr) => {
                let name = column_name(expr);
                if !taken.contains(&name.to_lowercase()) {
                    *item = SelectItem::ExprWithAlias { alias: Ident::with_quote('"', name), expr: take(expr) };
                }
            }
            _ => return,
        }
    }
}
