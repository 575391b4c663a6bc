//! Flink sorts NULL as the least value.

use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, FunctionArgumentClause, FunctionArguments, OrderByExpr, OrderByKind, Query, VisitMut, VisitorMut, WindowType,
};

use crate::parse::walk;

/// Adds NULLS FIRST or NULLS LAST to each sort key that has neither, if `applies`.
pub(super) fn apply(node: &mut impl VisitMut, applies: &dyn Fn() -> bool) {
    let _ = walk::tree_mut(node, &mut Keys(applies));
}

struct Keys<'a>(&'a dyn Fn() -> bool);

impl Keys<'_> {
    fn complete(&self, keys: &mut [OrderByExpr]) {
        for key in keys.iter_mut().filter(|key| key.options.nulls_first.is_none() && self.0()) {
            key.options.nulls_first = Some(key.options.asc != Some(false));
        }
    }
}

impl VisitorMut for Keys<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|order| &mut order.kind) {
            self.complete(keys);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let Expr::Function(call) = expr else { return ControlFlow::Continue(()) };
        if let Some(WindowType::WindowSpec(window)) = &mut call.over {
            self.complete(&mut window.order_by);
        }

        if let FunctionArguments::List(list) = &mut call.args {
            for clause in &mut list.clauses {
                if let FunctionArgumentClause::OrderBy(keys) = clause {
                    self.complete(keys);
                }
            }
        }

        ControlFlow::Continue(())
    }
}
