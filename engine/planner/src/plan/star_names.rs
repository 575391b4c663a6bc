//! `SELECT *, id FROM t`: what `*` stands for is only known with the table. Where a column would be called like one before it, it gets a
//! number (`id_1`), as columns that are written out do (`sql::unique_names`).

use std::collections::HashSet;
use std::ops::ControlFlow;

use datafusion::common::TableReference;
use datafusion::logical_expr::planner::ContextProvider;
use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr, TableAlias, TableFactor, VisitorMut, WildcardAdditionalOptions,
};

use super::join::using;
use super::session::Session;
use super::wide_select::WIDE;
use crate::sql::names::matches;
use crate::sql::unique_names::{numbered, of_expr};
use crate::sql::walk;
use crate::sql::window::{WINDOW_COLUMNS, as_window_call};

/// Gives names to the columns of `query`, and of the queries that it reads, where `*` would give one twice.
pub(super) fn make(query: &mut Query, session: &Session) {
    Names { session, with: Vec::new(), scopes: Vec::new() }.query(query);
}

/// The names of columns, in their order; `None` where only the planner can tell.
type Columns = Option<Vec<String>>;

struct Names<'s> {
    session: &'s Session,
    /// What WITH has named so far.
    with: Vec<(String, Columns)>,
    /// The FROM of each SELECT whose expressions are being visited, the innermost last.
    scopes: Vec<Vec<Relation>>,
}

/// Goes into the subqueries of a clause.
struct Clause<'n, 's> {
    names: &'n mut Names<'s>,
    depth: usize,
    /// Whether names get the spelling of their definitions. `plan::names` can't see those of an outer query.
    respells: bool,
}

impl VisitorMut for Clause<'_, '_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if self.depth == 0 {
            self.names.query(query);
        }
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            _ if self.depth > 0 || !self.respells => {}
            Expr::Identifier(column) => self.names.respell(None, column),
            Expr::CompoundIdentifier(parts) => {
                if let [table, column] = parts.as_mut_slice() {
                    self.names.respell(Some(table), column);
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// What stands in FROM.
struct Relation {
    name: Option<String>,
    columns: Columns,
}

impl Names<'_> {
    /// Gives a column the spelling that it has in the innermost scope that may have it.
    fn respell(&self, table: Option<&mut Ident>, column: &mut Ident) {
        for scope in self.scopes.iter().rev() {
            let mut found = Vec::new();
            for relation in scope {
                let (name, Some(columns)) = (relation.name.as_deref().unwrap_or_default(), &relation.columns) else { return };
                if table.as_deref().is_none_or(|table| matches(table, name)) {
                    found.extend(columns.iter().filter(|own| matches(column, own)).map(|own| (name, own)));
                }
            }
            match found[..] {
                [] => continue,
                [(name, own)] => {
                    column.value.clone_from(own);
                    if let Some(table) = table {
                        table.value = name.to_owned();
                    }
                }
                _ => {}
            }
            return;
        }
    }

    fn query(&mut self, query: &mut Query) -> Columns {
        let before = self.with.len();
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            let columns = renamed(self.query(&mut cte.query), Some(&cte.alias));
            self.with.push((cte.alias.name.value.clone(), columns));
        }
        let columns = self.body(&mut query.body);
        self.with.truncate(before);
        columns
    }

    fn body(&mut self, body: &mut SetExpr) -> Columns {
        match body {
            SetExpr::Select(select) => self.select(select),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, right, .. } => {
                let columns = self.body(left);
                self.body(right);
                columns
            }
            _ => None,
        }
    }

    fn select(&mut self, select: &mut Select) -> Columns {
        let has_using = using::prepare(select);
        let mut relations = Vec::new();
        for from in &mut select.from {
            relations.push(self.relation(&mut from.relation));
            for join in &mut from.joins {
                relations.push(self.relation(&mut join.relation));
            }
        }
        let respells = !self.scopes.is_empty();
        self.scopes.push(relations);
        let _: ControlFlow<()> = walk::tree_mut(&mut select.selection, &mut Clause { names: self, depth: 0, respells });
        let _: ControlFlow<()> = walk::tree_mut(&mut select.projection, &mut Clause { names: self, depth: 0, respells: false });
        let _: ControlFlow<()> = walk::tree_mut(&mut select.having, &mut Clause { names: self, depth: 0, respells: false });
        let relations = self.scopes.pop()?;
        if has_using {
            let tables: Option<Vec<_>> = relations.iter().map(|one| one.name.as_ref().zip(one.columns.as_ref())).collect();
            *select = using::written_out(select, &tables?)?;
        }
        let items: Vec<Vec<String>> = select.projection.iter().map(|item| names_of(item, &relations)).collect::<Option<_>>()?;
        let all: HashSet<&String> = items.iter().flatten().collect();
        let count = items.iter().map(Vec::len).sum::<usize>();
        if all.len() == count {
            // Written out, a long list can be planned by parts.
            if count > WIDE && relations.len() == 1 {
                write_out(select, &items);
            }
            return Some(items.concat());
        }
        // The elements of a list stand under the name that they were given, which other clauses may use.
        let is_unnest = |item: &SelectItem| {
            matches!(item, SelectItem::UnnamedExpr(Expr::Function(call)) | SelectItem::ExprWithAlias { expr: Expr::Function(call), .. }
                if call.name.to_string().eq_ignore_ascii_case("unnest"))
        };
        if select.projection.iter().any(is_unnest) {
            return None;
        }
        let mut taken: HashSet<String> = HashSet::new();
        let mut fresh = |name: &String| {
            let free = if taken.contains(name) {
                numbered(name, |other| taken.contains(other) || all.contains(&other.to_owned()))
            } else {
                name.clone()
            };
            taken.insert(free.clone());
            free
        };
        let mut projection = Vec::with_capacity(select.projection.len());
        let mut columns = Vec::new();
        for (item, names) in std::mem::take(&mut select.projection).into_iter().zip(&items) {
            let own: Vec<String> = names.iter().map(&mut fresh).collect();
            match item {
                _ if own == *names => projection.push(item),
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                    projection.extend(own.iter().map(|name| named(expr.clone(), name)));
                }
                SelectItem::Wildcard(_) if relations.len() == 1 => {
                    projection.extend(names.iter().zip(&own).map(|(column, name)| named(Expr::Identifier(quoted(column)), name)));
                }
                star => {
                    let of = relations.iter().filter(|relation| is_of(&star, relation));
                    let places = of.flat_map(|relation| {
                        let table = relation.name.as_deref().map(quoted);
                        relation
                            .columns
                            .iter()
                            .flatten()
                            .map(move |column| table.iter().cloned().chain([quoted(column)]).collect())
                    });
                    projection.extend(places.zip(&own).map(|(place, name)| named(Expr::CompoundIdentifier(place), name)));
                }
            }
            columns.extend(own);
        }
        select.projection = projection;
        Some(columns)
    }

    fn relation(&mut self, factor: &mut TableFactor) -> Relation {
        if let Some(call) = as_window_call(factor) {
            let input = window_input(factor).and_then(|input| self.value(input));
            let alias = call.ok().and_then(|call| call.alias);
            let columns = input.map(|mut columns| {
                for at in 0..columns.len() {
                    if WINDOW_COLUMNS.contains(&columns[at].as_str()) {
                        columns[at] = numbered(&columns[at], |other| columns.iter().any(|column| column == other));
                    }
                }
                columns.extend(WINDOW_COLUMNS.map(str::to_owned));
                columns
            });
            return Relation {
                name: alias.as_ref().map(|alias| alias.name.value.clone()),
                columns: renamed(columns, alias.as_ref()),
            };
        }
        match factor {
            TableFactor::Table { name, alias, args: None, .. } => {
                let own = name.0.last().and_then(|part| part.as_ident()).map(|name| name.value.clone());
                let columns = renamed(self.table(name), alias.as_ref());
                Relation { name: alias.as_ref().map(|alias| alias.name.value.clone()).or(own), columns }
            }
            TableFactor::Derived { subquery, alias, .. } => Relation {
                name: alias.as_ref().map(|alias| alias.name.value.clone()),
                columns: renamed(self.query(subquery), alias.as_ref()),
            },
            _ => Relation { name: None, columns: None },
        }
    }

    /// The columns of what a window function reads.
    fn value(&mut self, input: &mut Expr) -> Columns {
        match input {
            Expr::Nested(inner) => self.value(inner),
            Expr::Subquery(query) => self.query(query),
            Expr::Identifier(name) => self.table(&ObjectName::from(vec![name.clone()])),
            _ => None,
        }
    }

    fn table(&self, name: &ObjectName) -> Columns {
        let [part] = name.0.as_slice() else { return None };
        let name = &part.as_ident()?.value;
        if let Some((_, columns)) = self.with.iter().rev().find(|(with, _)| with.eq_ignore_ascii_case(name)) {
            return columns.clone();
        }
        let source = self.session.get_table_source(TableReference::bare(name.as_str())).ok()?;
        Some(source.schema().fields().iter().map(|field| field.name().clone()).collect())
    }
}

/// Puts the names of the columns in the place of `*`.
fn write_out(select: &mut Select, items: &[Vec<String>]) {
    let projection = std::mem::take(&mut select.projection).into_iter().zip(items);
    select.projection = projection
        .flat_map(|(item, names)| match item {
            SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..) => {
                names.iter().map(|name| SelectItem::UnnamedExpr(Expr::Identifier(quoted(name)))).collect()
            }
            other => vec![other],
        })
        .collect();
}

/// The first argument of a window function: the table or query that it reads.
fn window_input(factor: &mut TableFactor) -> Option<&mut Expr> {
    let args = match factor {
        TableFactor::Table { args: Some(args), .. } => &mut args.args,
        TableFactor::Function { args, .. } => args,
        TableFactor::TableFunction { expr: Expr::Function(call), .. } => match &mut call.args {
            FunctionArguments::List(list) => &mut list.args,
            _ => return None,
        },
        _ => return None,
    };
    args.iter_mut().find_map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(expr), .. } if name.value.eq_ignore_ascii_case("data") => {
            Some(expr)
        }
        _ => None,
    })
}

fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

fn named(expr: Expr, name: &str) -> SelectItem {
    SelectItem::ExprWithAlias { expr, alias: quoted(name) }
}

/// `columns` under the names that an alias gives them: `AS t (a, b)`.
fn renamed(columns: Columns, alias: Option<&TableAlias>) -> Columns {
    let given = alias.map(|alias| alias.columns.as_slice()).unwrap_or_default();
    if given.is_empty() { columns } else { Some(given.iter().map(|column| column.name.value.clone()).collect()) }
}

/// Whether `star`, which is `*` or `name.*`, stands for the columns of that relation, too.
fn is_of(star: &SelectItem, relation: &Relation) -> bool {
    match star {
        SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
            let last = name.0.last().and_then(|part| part.as_ident());
            last.zip(relation.name.as_ref()).is_some_and(|(wanted, name)| wanted.value.eq_ignore_ascii_case(name))
        }
        _ => true,
    }
}

/// What the columns of an item are called.
fn names_of(item: &SelectItem, relations: &[Relation]) -> Columns {
    match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(vec![alias.value.clone()]),
        SelectItem::UnnamedExpr(expr) => {
            let name = of_expr(expr);
            // The spelling of the definition wins.
            let mut same = relations.iter().flat_map(|relation| relation.columns.iter().flatten());
            let defined =
                same.clone().find(|column| **column == name).or_else(|| same.find(|column| column.eq_ignore_ascii_case(&name)));
            Some(vec![defined.cloned().unwrap_or(name)])
        }
        SelectItem::Wildcard(more) | SelectItem::QualifiedWildcard(_, more) => {
            let plain = WildcardAdditionalOptions { wildcard_token: more.wildcard_token.clone(), ..Default::default() };
            if *more != plain {
                return None;
            }
            let of = relations.iter().filter(|relation| is_of(item, relation));
            of.map(|relation| relation.columns.clone()).collect::<Option<Vec<_>>>().map(|columns| columns.concat())
        }
        SelectItem::ExprWithAliases { .. } => None,
    }
}
