//! PostgreSQL's set-returning functions, which DataFusion defines as functions that return an array.
//!
//! A call gives a row for each element wherever it does in PostgreSQL: in a select list, GROUP BY, ORDER BY and FROM. It remains an
//! array where only an array fits, and where PostgreSQL allows no such call.

use std::collections::HashSet;
use std::ops::ControlFlow;

use sqlparser::ast::{
    DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Ident, ObjectName, OrderBy,
    OrderByKind, Query, Select, SelectItem, SetExpr, TableAlias, TableAliasColumnDef, TableFactor, TableFunctionArgs, VisitorMut,
};
use sqlparser::tokenizer::Span;

use super::choice::Choice;
use crate::normalize::clauses::group_window;
use crate::normalize::unique_names;
use crate::operators::aggregate::statistic::is_aggregate;
use crate::parse::{names, walk};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;

const SERIES: &str = "generate_series";
const SET_RETURNING: [&str; 2] = [SERIES, "json_object_keys"];

/// Functions of arrays, besides those whose name starts with `array` or `list_`.
const OF_ARRAYS: [&str; 12] = [
    "unnest",
    "cardinality",
    "element",
    "empty",
    "flatten",
    "len",
    "length",
    "map",
    "slice",
    "cosine_distance",
    "dot_product",
    "inner_product",
];

/// Functions that compute an argument only for some rows.
const CONDITIONAL: [&str; 4] = ["coalesce", "ifnull", "nvl", "nvl2"];

/// Wraps each call that gives rows in UNNEST.
pub(crate) fn as_rows(query: &mut Query, rules: &LogicalRules) {
    let _: ControlFlow<()> = walk::tree_mut(query, &mut Clauses(rules));
}

fn lower_case(name: &ObjectName) -> String {
    names::last(name).to_ascii_lowercase()
}

/// The function's name, if `expr` is a call of a set-returning one.
pub(crate) fn set_returning(expr: &Expr) -> Option<String> {
    let Expr::Function(call) = expr else { return None };
    Some(lower_case(&call.name)).filter(|name| SET_RETURNING.contains(&name.as_str()))
}

fn plain_arguments(args: &[FunctionArg]) -> impl Iterator<Item = &Expr> {
    args.iter().filter_map(|arg| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = arg { Some(expr) } else { None })
}

struct Clauses<'r>(&'r LogicalRules);

impl Clauses<'_> {
    /// Returns whether `expr` has changed.
    fn expand(&self, expr: &mut Expr) -> bool {
        let mut calls = Calls { rules: self.0, arrays: HashSet::new(), depth: 0, has_changed: false };
        let _: ControlFlow<()> = walk::tree_mut(expr, &mut calls);
        calls.has_changed
    }
}

impl VisitorMut for Clauses<'_> {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for at in 0..select.projection.len() {
            let expr = match &mut select.projection[at] {
                SelectItem::ExprWithAlias { expr, .. } => {
                    self.expand(expr);
                    continue;
                }
                SelectItem::UnnamedExpr(expr) if has_call(expr) => expr,
                _ => continue,
            };

            let name = set_returning(expr).unwrap_or_else(|| unique_names::of_expr(expr));
            if self.expand(expr) {
                let expr = expr.clone();
                let is_taken = |name: &str| {
                    select
                        .projection
                        .iter()
                        .any(|item| matches!(item, SelectItem::ExprWithAlias { alias, .. } if alias.value == name))
                };
                let name = if is_taken(&name) { unique_names::numbered(&name, is_taken) } else { name };
                select.projection[at] = SelectItem::ExprWithAlias { alias: Ident::with_quote('"', name), expr };
            }
        }

        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
            for key in keys {
                self.expand(key);
            }
        }

        ControlFlow::Continue(())
    }

    /// ORDER BY can only unnest through a column of the select list.
    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let (SetExpr::Select(select), Some(OrderBy { kind: OrderByKind::Expressions(order), .. })) =
            (query.body.as_ref(), &mut query.order_by)
        {
            for by in order {
                if self.expand(&mut by.expr)
                    && let Some(alias) = select.projection.iter().find_map(|item| match item {
                        SelectItem::ExprWithAlias { expr, alias } if *expr == by.expr => Some(alias),
                        _ => None,
                    })
                {
                    by.expr = Expr::Identifier(alias.clone());
                }
            }
        }

        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let Some(unnest) = as_unnest(factor) {
            *factor = unnest;
        }
        ControlFlow::Continue(())
    }
}

fn has_call(expr: &Expr) -> bool {
    walk::expressions(expr, |part| set_returning(part).map_or(ControlFlow::Continue(()), ControlFlow::Break)).is_break()
}

/// A call in FROM, also in `TABLE(…)` or `WITH ORDINALITY`. A plain `generate_series` is a table function already.
fn as_unnest(factor: &TableFactor) -> Option<TableFactor> {
    let (call, alias, with_ordinality) = match factor {
        TableFactor::TableFunction { expr, alias } => (expr.clone(), alias, false),
        TableFactor::Table { name, alias, args: Some(TableFunctionArgs { args, .. }), with_ordinality, .. }
        | TableFactor::Function { name, alias, args, with_ordinality, .. } => {
            let name = lower_case(name);
            let plain: Vec<&Expr> = plain_arguments(args).collect();
            let call = match (name.as_str(), &plain[..]) {
                _ if plain.len() < args.len() => return None,
                (SERIES, _) if !with_ordinality => return None,
                ("table", [call]) => (*call).clone(),
                _ => group_window::call(&name, Span::empty(), plain.into_iter().cloned().collect()),
            };
            (call, alias, *with_ordinality)
        }
        _ => return None,
    };

    let name = Ident::new(set_returning(&call)?);
    let mut alias = alias.clone().unwrap_or(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef::from_name(&alias.name.value));
    }

    if with_ordinality && alias.columns.len() == 1 {
        alias.columns.push(TableAliasColumnDef::from_name("ordinality"));
    }

    let alias = Some(alias);
    let array_exprs = vec![call];
    Some(TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_offset_alias: None, with_ordinality })
}

/// Wraps the calls in one expression.
struct Calls<'r> {
    rules: &'r LogicalRules,
    /// The addresses of operands that must be arrays.
    arrays: HashSet<*const Expr>,
    /// The number of enclosing subqueries and expressions in which no call gives rows.
    depth: usize,
    has_changed: bool,
}

fn allows_no_rows(expr: &Expr) -> bool {
    let Expr::Function(call) = expr else { return matches!(expr, Expr::Case { .. }) || Choice::Fallback.is(expr) };
    let name = lower_case(&call.name);
    call.over.is_some() || CONDITIONAL.contains(&name.as_str()) || is_aggregate(&name)
}

impl VisitorMut for Calls<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let expr = &*expr;
        self.depth += usize::from(allows_no_rows(expr));

        let operands: Vec<&Expr> = match expr {
            Expr::Nested(inner) if self.arrays.contains(&std::ptr::from_ref(expr)) => vec![inner],
            Expr::Cast { expr: inner, data_type: DataType::Array(_), .. }
            | Expr::CompoundFieldAccess { root: inner, .. }
            | Expr::AnyOp { right: inner, .. }
            | Expr::AllOp { right: inner, .. } => vec![inner],
            Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) => {
                let name = lower_case(name);
                let takes_arrays = name.starts_with("array") || name.starts_with("list_") || OF_ARRAYS.contains(&name.as_str());
                plain_arguments(&list.args).filter(|_| takes_arrays).collect()
            }
            _ => Vec::new(),
        };
        self.arrays.extend(operands.into_iter().map(std::ptr::from_ref));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.depth -= usize::from(allows_no_rows(expr));
        let is_array = self.arrays.remove(&std::ptr::from_ref(expr));
        if self.depth == 0 && !is_array && set_returning(expr).is_some() && self.rules.uses(PlanRule::SeriesAsRows) {
            *expr = group_window::call("unnest", Span::empty(), vec![expr.clone()]);
            self.has_changed = true;
        }
        ControlFlow::Continue(())
    }
}
