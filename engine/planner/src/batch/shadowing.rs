//! An alias with the name of an input column, as in `sum(qty) AS qty`. In HAVING and inside an ORDER BY expression, the name
//! means the column wherever grouping allows that, and the alias elsewhere. DataFusion always takes the column in HAVING and the
//! alias in ORDER BY.

use std::ops::ControlFlow;

use sqlparser::ast::{
    ExceptSelectItem, Expr, GroupByExpr, Ident, OrderByKind, Query, Select, SelectItem, SetExpr, TableFactor, TableWithJoins,
    Value, VisitorMut,
};

use super::scopes::{Scopes, select_from};
use crate::parse::{names, walk};

struct Alias {
    name: String,
    value: Expr,
    shadows: bool,
}

/// Inlines the aliases of a SELECT, so that an expression reads input columns only.
pub(crate) struct Aliases<'a> {
    aliases: Vec<Alias>,
    is_aggregate: &'a dyn Fn(&str) -> bool,
    is_grouped: bool,
    /// The [`text`] of the group keys and select items.
    computed: Vec<String>,
    /// For each enclosing expression, whether input columns may appear in it.
    allows_columns: Vec<bool>,
    subqueries: usize,
}

impl<'a> Aliases<'a> {
    /// `None` unless one of `exprs` mentions a shadowed name.
    fn new(select: &Select, exprs: &[&Expr], scopes: &Scopes<'a>) -> Option<Self> {
        let mut aliases = Vec::new();
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item {
                aliases.push(Alias { name: alias.value.clone(), value: expr.clone(), shadows: false });
            } else if let SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) = item {
                for one in options.opt_replace.iter().flat_map(|replace| &replace.items) {
                    aliases.push(Alias { name: one.column_name.value.clone(), value: one.expr.clone(), shadows: false });
                }
            }
        }

        let is_used = |alias: &Alias| exprs.iter().any(|expr| mentions(expr, &alias.name));
        if !aliases.iter().any(is_used) {
            return None;
        }

        let input = scopes.input(select);
        for alias in &mut aliases {
            alias.shadows = match &input {
                Some(input) => input.fields().iter().any(|field| field.name().eq_ignore_ascii_case(&alias.name)),
                None => mentions(&alias.value, &alias.name),
            };
        }

        if !aliases.iter().any(|alias| alias.shadows && is_used(alias)) {
            return None;
        }

        let mut computed: Vec<&Expr> = select.projection.iter().filter_map(value_of).collect();
        let is_aggregate = scopes.is_aggregate;

        let mut is_grouped = computed.iter().any(|expr| contains(expr, &|part| aggregates(part, is_aggregate)));
        match &select.group_by {
            GroupByExpr::All(_) => is_grouped = true,
            GroupByExpr::Expressions(keys, _) => {
                is_grouped |= !keys.is_empty();
                for key in keys {
                    match key {
                        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => {
                            computed.extend(sets.iter().flatten())
                        }
                        Expr::Tuple(keys) => computed.extend(keys),
                        key => computed.push(key),
                    }
                }
            }
        }

        let computed = computed.into_iter().map(text).collect();
        Some(Self { aliases, is_aggregate, is_grouped, computed, allows_columns: Vec::new(), subqueries: 0 })
    }

    pub fn rewrite_having(select: &mut Select, scopes: &Scopes<'a>) {
        let Some(mut having) = select.having.take() else { return };
        if let Some(mut aliases) = Self::new(select, &[&having], scopes) {
            let _: ControlFlow<()> = walk::tree_mut(&mut having, &mut aliases);
        }
        select.having = Some(having);
    }

    /// Computes the sort keys in the select list: `SELECT * EXCEPT (key) FROM (SELECT …, … AS key FROM …) ORDER BY key`.
    pub fn rewrite_order(query: &mut Query, scopes: &Scopes<'a>) {
        let SetExpr::Select(select) = query.body.as_mut() else { return };
        let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|order| &mut order.kind) else { return };
        let exprs: Vec<&Expr> =
            keys.iter().map(|key| bare(&key.expr)).filter(|key| !matches!(key, Expr::Identifier(_))).collect();
        let Some(mut aliases) = Self::new(select, &exprs, scopes) else { return };

        let mut hidden = Vec::new();
        for key in keys {
            let mut expr = bare(&key.expr).clone();
            let same = aliases.aliases.iter().find(|alias| match &expr {
                Expr::Identifier(name) => names::matches(name, &alias.name),
                other => *other == alias.value,
            });
            if let Some(alias) = same {
                key.expr = Expr::Identifier(Ident::with_quote('"', &alias.name));
            } else if select.distinct.is_none() && !matches!(expr, Expr::Value(_)) {
                let _: ControlFlow<()> = walk::tree_mut(&mut expr, &mut aliases);
                let alias = Ident::with_quote('"', format!("__order{}", hidden.len()));
                key.expr = Expr::Identifier(alias.clone());
                hidden.push((expr, alias));
            }
        }

        let mut hidden_names = hidden.iter().map(|(_, name)| name.clone());
        let Some(first_element) = hidden_names.next() else { return };
        let except = ExceptSelectItem { first_element, additional_elements: hidden_names.collect() };

        // The added columns must not become group keys.
        if matches!(select.group_by, GroupByExpr::All(_))
            && let Some(values) = select.projection.iter().map(value_of).collect::<Option<Vec<_>>>()
        {
            let keys = (1..=values.len()).filter(|at| !contains(values[at - 1], &|part| aggregates(part, scopes.is_aggregate)));
            let keys = keys.map(|at| Expr::value(Value::Number(at.to_string(), false))).collect();
            select.group_by = GroupByExpr::Expressions(keys, Vec::new());
        }

        select.projection.extend(hidden.into_iter().map(|(expr, alias)| SelectItem::ExprWithAlias { expr, alias }));
        let mut subquery = select_from(Vec::new());
        std::mem::swap(&mut subquery.body, &mut query.body);

        if let SetExpr::Select(outer) = query.body.as_mut()
            && let [SelectItem::Wildcard(options)] = outer.projection.as_mut_slice()
        {
            options.opt_except = Some(except);
            let relation = TableFactor::Derived { lateral: false, subquery, alias: None, sample: None };
            outer.from.push(TableWithJoins { relation, joins: Vec::new() });
        }
    }
}

impl VisitorMut for Aliases<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.subqueries += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.subqueries -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let inherited = self.allows_columns.last().copied().unwrap_or(!self.is_grouped);
        self.allows_columns.push(inherited || aggregates(expr, self.is_aggregate) || self.computed.contains(&text(expr)));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let allows_columns = self.allows_columns.pop() == Some(true);
        if self.subqueries == 0
            && let Expr::Identifier(name) = expr
            && let Some(alias) = self.aliases.iter().find(|alias| names::matches(name, &alias.name))
            && !(alias.shadows && allows_columns)
        {
            *expr = Expr::Nested(Box::new(alias.value.clone()));
        }

        ControlFlow::Continue(())
    }
}

fn value_of(item: &SelectItem) -> Option<&Expr> {
    if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item { Some(expr) } else { None }
}

/// Strips parentheses.
fn bare(expr: &Expr) -> &Expr {
    if let Expr::Nested(inner) = expr { bare(inner) } else { expr }
}

fn column_name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(path) => path.last(),
        _ => None,
    }
}

/// A form in which different spellings of an expression compare equal.
fn text(expr: &Expr) -> String {
    column_name(bare(expr)).map_or_else(|| bare(expr).to_string(), |name| name.value.clone()).to_lowercase()
}

fn aggregates(expr: &Expr, is_aggregate: &dyn Fn(&str) -> bool) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_none() && is_aggregate(&names::last(&call.name).to_ascii_lowercase()))
}

fn mentions(expr: &Expr, name: &str) -> bool {
    contains(expr, &|part| column_name(part).is_some_and(|column| names::matches(column, name)))
}

/// Whether `test` holds for a part of `expr` outside its subqueries.
fn contains(expr: &Expr, test: &dyn Fn(&Expr) -> bool) -> bool {
    walk::outer_expressions_mut(
        &mut expr.clone(),
        |part| if test(part) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) },
    )
    .is_break()
}
