//! A call like `generate_series(…)` in a select list gives rows (`bind::series`), but in Tiderace 0.1.0 it gave an array. It stays
//! an array if the SQL uses its column as one.

use std::collections::HashSet;
use std::ops::ControlFlow;

use sqlparser::ast::{
    AccessExpr, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Query, SelectItem, SetExpr, TableFactor, Visitor,
};

use super::Choice;
use crate::bind::series;
use crate::parse::{names, walk};

/// The column names that queries use as arrays, in lower case.
#[derive(Default)]
pub(crate) struct ArrayUses(HashSet<String>);

impl ArrayUses {
    pub(crate) fn add(&mut self, query: &Query) {
        let _: ControlFlow<()> = walk::tree(query, self);
    }

    /// Keeps the arrays that `query` defines under one of these names.
    pub(crate) fn keep(&self, query: &mut Query) {
        if !self.0.is_empty() {
            let _: ControlFlow<()> = walk::selects_mut(query, |select| {
                for item in &mut select.projection {
                    if let SelectItem::ExprWithAlias { expr, alias } = item
                        && self.0.contains(&alias.value.to_lowercase())
                    {
                        keep(expr);
                    }
                }
                ControlFlow::Continue(())
            });
        }
    }

    fn add_name(&mut self, array: &Expr) {
        let name = match array {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(path) => path.last(),
            _ => None,
        };
        self.0.extend(name.map(|name| name.value.to_lowercase()));
    }
}

impl Visitor for ArrayUses {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::UNNEST { array_exprs, .. } = factor {
            for array in array_exprs {
                self.add_name(array);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        match expr {
            Expr::CompoundFieldAccess { root, access_chain } if matches!(access_chain[..], [AccessExpr::Subscript(_), ..]) => {
                self.add_name(root);
            }
            Expr::BinaryOp { left, right, .. } if matches!(**right, Expr::Array(_)) => self.add_name(left),
            Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } => self.add_name(right),
            Expr::Function(call) if takes_array(&names::last(&call.name).to_lowercase()) => {
                if let FunctionArguments::List(list) = &call.args
                    && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(array))) = list.args.first()
                {
                    self.add_name(array);
                }
            }
            _ => {}
        }

        ControlFlow::Continue(())
    }
}

/// Whether a function's first argument must be an array.
fn takes_array(function: &str) -> bool {
    match function.strip_prefix("array_").or_else(|| function.strip_prefix("list_")) {
        Some(rest) => !matches!(rest, "agg" | "prepend" | "push_front" | "repeat"),
        None => matches!(function, "unnest" | "cardinality" | "element"),
    }
}

/// Keeps the arrays among the result columns for whose index `is_array` holds.
pub(crate) fn keep_columns(body: &mut SetExpr, is_array: &dyn Fn(usize) -> bool) {
    match body {
        SetExpr::Select(select) => {
            for (at, item) in select.projection.iter_mut().enumerate() {
                match item {
                    SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } if is_array(at) => keep(expr),
                    SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..) => break,
                    _ => {}
                }
            }
        }
        SetExpr::Query(query) => keep_columns(&mut query.body, is_array),
        SetExpr::SetOperation { left, right, .. } => {
            keep_columns(left, is_array);
            keep_columns(right, is_array);
        }
        _ => {}
    }
}

/// Hides a call from `series`, behind an operator that the planner removes.
fn keep(call: &mut Expr) {
    if series::set_returning(call).is_some() {
        *call = Choice::Fallback.between(call.clone(), &[]);
    }
}
