//! Flink calls the n-th column of a subquery `EXPR$n` if it has no name. Here it gets that name only if a query uses it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Ident, Query, SelectItem, SetExpr, TableFactor, VisitorMut};

use crate::parse::walk;

pub(crate) fn apply(query: &mut Query) {
    let mut used = Used(BTreeSet::new());
    let _: ControlFlow<()> = walk::expressions(query, |expr| {
        let name = match expr {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(path) => path.last(),
            _ => None,
        };
        used.0.extend(name.and_then(|name| name.value.strip_prefix("EXPR$")?.parse::<usize>().ok()));
        ControlFlow::Continue(())
    });

    if !used.0.is_empty() {
        let _: ControlFlow<()> = walk::tree_mut(query, &mut used);
    }
}

struct Used(BTreeSet<usize>);

impl Used {
    fn name(&self, body: &mut SetExpr) {
        match body {
            SetExpr::Select(select) => {
                for (at, item) in select.projection.iter_mut().enumerate().filter(|(at, _)| self.0.contains(at)) {
                    match item {
                        SelectItem::UnnamedExpr(Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => {}
                        SelectItem::UnnamedExpr(expr) => {
                            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::new(format!("EXPR${at}")) };
                        }
                        _ => {}
                    }
                }
            }
            SetExpr::Query(inner) => self.name(&mut inner.body),
            SetExpr::SetOperation { left, .. } => self.name(left),
            _ => {}
        }
    }
}

impl VisitorMut for Used {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        for table in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            self.name(&mut table.query.body);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { subquery, .. } = factor {
            self.name(&mut subquery.body);
        }
        ControlFlow::Continue(())
    }
}
