//! `FROM t CROSS JOIN UNNEST(t.list) AS u (element)`, and the same with a comma: one row per element, with the input row's
//! columns. It becomes `FROM (SELECT *, UNNEST(t.list) AS element FROM t) AS t`, and `u.element` becomes `element`. Other forms
//! are lateral joins (`bind::unnest`).

use std::ops::ControlFlow;

use sqlparser::ast::{
    ExceptSelectItem, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, Join,
    JoinOperator, ObjectName, OrderBy, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableAlias,
    TableAliasColumnDef, TableFactor, TableFunctionArgs, TableWithJoins, VisitorMut,
};

use super::group_window;
use crate::parse::statement::query::select_all;
use crate::parse::{names, walk};

/// Rewrites each SELECT of `query`, not those of its subqueries.
pub(crate) fn rewrite(query: &mut Query) {
    let SetExpr::Select(select) = query.body.as_mut() else { return body(&mut query.body) };
    in_select(select, &mut query.order_by);
}

fn body(set: &mut SetExpr) {
    match set {
        SetExpr::Select(select) => in_select(select, &mut None),
        SetExpr::SetOperation { left, right, .. } => {
            body(left);
            body(right);
        }
        _ => {}
    }
}

fn in_select(select: &mut Select, order: &mut Option<OrderBy>) {
    // A comma is a CROSS JOIN. Only an UNNEST after a single relation is handled here.
    let is_unnest = |factor: &TableFactor| matches!(factor, TableFactor::UNNEST { .. });
    let is_crossed = |join: &Join| matches!(join.join_operator, JoinOperator::CrossJoin(_)) && element(&join.relation).is_some();

    // Joins that follow the UNNEST joins read their result.
    let mut later = Vec::new();
    if let [only] = select.from.as_mut_slice()
        && !is_unnest(&only.relation)
        && let Some(at @ 1..) = only.joins.iter().position(|join| !is_crossed(join))
    {
        later = only.joins.split_off(at);
    }

    let commas = select.from.get(1..).unwrap_or_default();
    let is_ours = select.from.first().is_some_and(|first| !is_unnest(&first.relation) && first.joins.iter().all(is_crossed))
        && commas.iter().all(|item| element(&item.relation).is_some() && item.joins.iter().all(is_crossed))
        && (!commas.is_empty() || select.from.first().is_some_and(|first| !first.joins.is_empty()));
    if !is_ours {
        return;
    }

    let mut items = std::mem::take(&mut select.from).into_iter();
    let Some(first) = items.next() else { return };

    let mut relation = first.relation;
    let crossed = first.joins.into_iter().map(|join| join.relation);
    let more = items.flat_map(|item| std::iter::once(item.relation).chain(item.joins.into_iter().map(|join| join.relation)));
    let mut renamed = Vec::new();

    for element in crossed.chain(more).filter_map(|factor| element(&factor)) {
        in_wildcards(&mut select.projection, name_of(&relation), &element);
        if let Some(table) = element.table {
            renamed.push((table, element.column.clone()));
        }
        relation = beside(relation, element.list, element.column);
    }

    let mut unqualify = Unqualify { renamed, table: name_of(&relation), is_joined: !later.is_empty(), inner: Vec::new() };
    select.from = vec![TableWithJoins { relation, joins: later }];
    let _: ControlFlow<()> = walk::tree_mut(select, &mut unqualify);
    let _: ControlFlow<()> = walk::tree_mut(order, &mut unqualify);
}

/// `u.*` is the element, and `t.*` doesn't have it.
fn in_wildcards(items: &mut [SelectItem], table: Option<Ident>, element: &Element) {
    for item in items {
        let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) = item else { continue };
        let name = names::last(name);
        let is = |other: &Option<Ident>| other.as_ref().is_some_and(|other| other.value.eq_ignore_ascii_case(&name));
        let column = element.column.clone();
        if is(&element.table) {
            *item = SelectItem::UnnamedExpr(Expr::Identifier(column));
        } else if is(&table) {
            match &mut options.opt_except {
                Some(except) => except.additional_elements.push(column),
                None => options.opt_except = Some(ExceptSelectItem { first_element: column, additional_elements: Vec::new() }),
            }
        }
    }
}

/// A parsed UNNEST in FROM.
struct Element {
    list: Expr,
    column: Ident,
    /// The qualifier: `u` in `u.element`.
    table: Option<Ident>,
}

/// `None` unless it is an UNNEST that gives one column.
fn element(factor: &TableFactor) -> Option<Element> {
    let TableFactor::UNNEST { alias, array_exprs, with_ordinality: false, .. } = factor else { return None };
    let [list] = array_exprs.as_slice() else { return None };

    let (table, column) = match alias {
        None => (None, Ident::new("unnest")),
        Some(alias) => match alias.columns.as_slice() {
            // As in PostgreSQL, a bare alias also names the column.
            [] => (Some(alias.name.clone()), alias.name.clone()),
            [column] => (Some(alias.name.clone()), column.name.clone()),
            _ => return None,
        },
    };
    Some(Element { list: list.clone(), column, table })
}

fn name_of(relation: &TableFactor) -> Option<Ident> {
    match relation {
        TableFactor::Table { name, alias: None, .. } => name.0.last().and_then(|part| part.as_ident()).cloned(),
        TableFactor::Table { alias, .. } | TableFactor::Derived { alias, .. } | TableFactor::TableFunction { alias, .. } => {
            alias.as_ref().map(|alias| alias.name.clone())
        }
        _ => None,
    }
}

/// `(SELECT *, UNNEST(list) AS column FROM relation) AS relation`.
fn beside(relation: TableFactor, list: Expr, column: Ident) -> TableFactor {
    let name = name_of(&relation);
    let unnest = Expr::Function(Function {
        name: ObjectName::from(vec![Ident::new("unnest")]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(list))],
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    });

    let mut inner = select_all(ObjectName::from(vec![Ident::new("unnest")])).query;
    if let SetExpr::Select(select) = inner.body.as_mut() {
        select.projection.push(SelectItem::ExprWithAlias { expr: unnest, alias: column });
        select.from = vec![TableWithJoins { relation, joins: Vec::new() }];
    }

    let alias = name.map(|name| TableAlias { explicit: true, name, columns: Vec::new(), at: None });
    TableFactor::Derived { lateral: false, subquery: inner, alias, sample: None }
}

/// `u.element` → `element`, or `t.element` where another table may have a column of that name.
struct Unqualify {
    renamed: Vec<(Ident, Ident)>,
    table: Option<Ident>,
    is_joined: bool,
    /// The names in FROM of each SELECT around the expression, the outermost first.
    inner: Vec<Vec<Ident>>,
}

impl VisitorMut for Unqualify {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let joined = select.from.iter().flat_map(|from| &from.joins).map(|join| &join.relation);
        self.inner.push(select.from.iter().map(|from| &from.relation).chain(joined).filter_map(name_of).collect());
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _select: &mut Select) -> ControlFlow<()> {
        // The outermost stays for ORDER BY.
        self.inner.truncate((self.inner.len() - 1).max(1));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::CompoundIdentifier(parts) = expr
            && let [table, column, rest @ ..] = parts.as_slice()
            && self
                .renamed
                .iter()
                .any(|(t, c)| t.value.eq_ignore_ascii_case(&table.value) && c.value.eq_ignore_ascii_case(&column.value))
        {
            let is_hidden = self.inner.iter().skip(1).flatten().any(|name| name.value.eq_ignore_ascii_case(&table.value));
            match &self.table {
                Some(own) if rest.is_empty() && !is_hidden && (self.is_joined || self.inner.len() > 1) => parts[0] = own.clone(),
                _ if rest.is_empty() => *expr = Expr::Identifier(column.clone()),
                _ => *expr = Expr::CompoundIdentifier(parts[1..].to_vec()),
            }
        }

        ControlFlow::Continue(())
    }
}

/// UNNEST is lateral anyway. After that word, the parser takes it for a table function.
pub(crate) fn without_lateral(factor: &mut TableFactor) {
    let TableFactor::Function { name, alias, args, with_ordinality, .. } = factor else { return };
    if names::last(name).eq_ignore_ascii_case("unnest")
        && let Some(array_exprs) = positional(args).filter(|arrays| !arrays.is_empty())
    {
        let with_ordinality = *with_ordinality;
        *factor = TableFactor::UNNEST {
            alias: alias.take(),
            array_exprs,
            with_offset: false,
            with_offset_alias: None,
            with_ordinality,
        };
    }
}

fn positional(args: &[FunctionArg]) -> Option<Vec<Expr>> {
    let value =
        |arg: &FunctionArg| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = arg { Some(expr.clone()) } else { None };
    args.iter().map(value).collect()
}

/// `generate_series(…)` in FROM is UNNEST of that list.
pub(crate) fn series_as_unnest(factor: &mut TableFactor) {
    const NAME: &str = "generate_series";

    let (TableFactor::Table { name, alias, args: Some(TableFunctionArgs { args, .. }), with_ordinality: false, .. }
    | TableFactor::Function { name, alias, args, with_ordinality: false, .. }) = factor
    else {
        return;
    };

    let Some(name) = names::last_ident(name).filter(|name| name.value.eq_ignore_ascii_case(NAME)) else { return };
    let Some(args) = positional(args) else { return };

    let mut alias = alias.take().unwrap_or(TableAlias { explicit: true, name: Ident::new(NAME), columns: Vec::new(), at: None });
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef::from_name(&alias.name.value));
    }

    let array_exprs = vec![group_window::call(NAME, name.span, args)];
    *factor = TableFactor::UNNEST {
        alias: Some(alias),
        array_exprs,
        with_offset: false,
        with_offset_alias: None,
        with_ordinality: false,
    };
}
