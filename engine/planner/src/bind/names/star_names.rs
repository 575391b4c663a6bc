//! Resolves duplicate names in `SELECT *, id FROM t`, which requires the table's schema. A repeated name gets a suffix (`id_1`),
//! as explicitly listed columns do (`normalize::unique_names`).

use std::collections::HashSet;
use std::ops::ControlFlow;

use arrow::datatypes::SchemaRef;
use sqlparser::ast::{
    AccessExpr, Expr, Ident, ObjectName, OrderBy, OrderByKind, Query, Select, SelectItem, SelectItemQualifiedWildcardKind,
    SetExpr, TableAlias, TableAliasColumnDef, TableFactor, Value, VisitMut, VisitorMut,
};
use sqlparser::tokenizer::Span;

use super::using;
use super::wildcard::{self, Column};
use crate::bind::large::wide_select::WIDE;
use crate::error::{Diagnostic, Result};
use crate::normalize::clauses::group_window::call;
use crate::normalize::clauses::unnest::series_as_unnest;
use crate::normalize::functions::synonyms::AS_NUMBER;
use crate::normalize::unique_names::{Numbering, numbered, of_expr};
use crate::parse::names::{self, matches};
use crate::parse::walk;
use crate::parse::window::{self, WINDOW_COLUMNS, as_window_call};

/// Renames the columns of `query` and its subqueries where `*` would produce a duplicate name, over the tables that `schema_of` knows.
pub(crate) fn make(query: &mut Query, schema_of: &dyn Fn(&str) -> Option<SchemaRef>, is_batch: bool) -> Result<()> {
    let mut columns_used = HashSet::new();
    let _: ControlFlow<()> = walk::expressions(query, |expr| {
        match expr {
            Expr::Identifier(name) if is_batch => columns_used.extend([name.value.to_lowercase()]),
            Expr::CompoundIdentifier(path) if is_batch => columns_used.extend(path.last().map(|name| name.value.to_lowercase())),
            _ => {}
        }
        ControlFlow::Continue(())
    });

    let mut names =
        Names { schema_of, is_batch, columns_used, assumed: HashSet::new(), with: Vec::new(), scopes: Vec::new(), refusal: None };
    names.query(query);
    names.refusal.map_or(Ok(()), Err)
}

/// The names of columns, in their order; `None` where only the planner can tell.
type Columns = Option<Vec<String>>;

struct Names<'s> {
    schema_of: &'s dyn Fn(&str) -> Option<SchemaRef>,
    is_batch: bool,
    /// The column names that a batch query uses, in lower case.
    columns_used: HashSet<String>,
    /// The names that expressions without an alias have here. The planner may give them others.
    assumed: HashSet<String>,
    /// The CTEs defined so far.
    with: Vec<(String, Columns)>,
    /// The FROM of each SELECT whose expressions are being visited, the innermost last.
    scopes: Vec<Scope>,
    refusal: Option<Diagnostic>,
}

/// The names that FROM brings into scope.
#[derive(Default)]
struct Scope {
    relations: Vec<Relation>,
    /// Its columns, if it has USING or NATURAL.
    joined: Vec<Column>,
}

/// Visits the subqueries of a clause.
struct Clause<'n, 's> {
    names: &'n mut Names<'s>,
    depth: usize,
    /// Whether an unqualified name refers to a column of FROM rather than a SELECT alias.
    reads_from: bool,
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
        if self.depth == 0 && self.names.scopes.len() > 1 && (self.reads_from || !matches!(expr, Expr::Identifier(_))) {
            self.names.resolve(expr);
        }
        ControlFlow::Continue(())
    }
}

/// An item of FROM.
struct Relation {
    name: Option<String>,
    columns: Columns,
}

impl Names<'_> {
    /// Rewrites a name inside a subquery so that the planner can resolve it in an outer query: in the spelling of its definition;
    /// a column of USING as its value; and `row.field` as `(row).field`.
    fn resolve(&self, expr: &mut Expr) {
        let mut parts = match expr {
            Expr::Identifier(name) => vec![name.clone()],
            Expr::CompoundIdentifier(parts) => parts.clone(),
            // The planner forgets outer queries inside `ARRAY[…]`.
            Expr::Array(array) if !array.elem.iter().all(|element| matches!(element, Expr::Value(_))) => {
                *expr = call("make_array", Span::empty(), std::mem::take(&mut array.elem));
                return;
            }
            _ => return,
        };

        // `table.column` in any scope takes precedence over `column.field`.
        for length in (1..=parts.len().min(2)).rev() {
            for (level, scope) in self.scopes.iter().rev().enumerate() {
                if let Some(value) = using::value_of(expr, &scope.joined) {
                    *expr = value;
                    return;
                }

                let mut found = Vec::new();
                for relation in &scope.relations {
                    let name = relation.name.as_deref().unwrap_or_default();
                    let Some(columns) = &relation.columns else { return };
                    if length == 1 || matches(&parts[0], name) {
                        found.extend(
                            columns.iter().filter(|own| matches(&parts[length - 1], own)).map(|own| [name, own.as_str()]),
                        );
                    }
                }

                let spelling = match found[..] {
                    [] => continue,
                    [spelling] if level > 0 || length == parts.len() => spelling,
                    _ => return,
                };

                let fields = parts.split_off(length);
                for (part, spelled) in parts.iter_mut().zip(&spelling[2 - length..]) {
                    part.value = (*spelled).to_owned();
                }

                let column = if length == 1 { Expr::Identifier(parts.remove(0)) } else { Expr::CompoundIdentifier(parts) };
                *expr = with_fields(column, fields);
                return;
            }
        }
    }

    fn clause(&mut self, clause: &mut impl VisitMut, reads_from: bool) {
        let _: ControlFlow<()> = walk::tree_mut(clause, &mut Clause { names: self, depth: 0, reads_from });
    }

    fn without_from(&mut self, values: &mut impl VisitMut) {
        self.scopes.push(Scope::default());
        self.clause(values, true);
        self.scopes.pop();
    }

    fn query(&mut self, query: &mut Query) -> Columns {
        let before = self.with.len();
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            let columns = renamed(self.query(&mut cte.query), Some(&cte.alias));
            self.with.push((cte.alias.name.value.clone(), columns));
        }

        let columns = match query.body.as_mut() {
            SetExpr::Select(select) => self.select(select, &mut query.order_by),
            other => self.body(other),
        };
        self.with.truncate(before);
        columns
    }

    fn body(&mut self, body: &mut SetExpr) -> Columns {
        match body {
            SetExpr::Select(select) => self.select(select, &mut None),
            SetExpr::Query(query) => self.query(query),
            SetExpr::Values(values) => {
                self.without_from(values);
                // In a job, knowing them would move the columns of USING (see `wildcard::listed`).
                let first = values.rows.first().filter(|_| self.is_batch)?;
                Some((1..=first.content.len()).map(|at| format!("column{at}")).collect())
            }
            SetExpr::SetOperation { left, right, .. } => {
                let columns = self.body(left);
                self.body(right);
                columns
            }
            _ => None,
        }
    }

    /// In a batch query, a constant series stays DataFusion's table function, which needs no memory. Its column is called `value`,
    /// so this is not possible if the query calls it by the relation's name.
    fn streamed_series(&self, factor: &TableFactor) -> Option<Relation> {
        let TableFactor::Table { name, alias, args: Some(args), .. } = factor else { return None };
        let function = names::last(name);
        let own = alias.as_ref().map_or(&function, |alias| &alias.name.value);

        // DataFusion's table function takes only constants. A parameter that has a type is a call of `$n`.
        let needs_array = |part: &Expr| match part {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Subquery(_) => ControlFlow::Break(()),
            Expr::Value(literal) if matches!(literal.value, Value::Placeholder(_)) => ControlFlow::Break(()),
            Expr::Function(call) if names::last(&call.name).starts_with('$') => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        };

        let has_column_list = alias.as_ref().is_some_and(|alias| !alias.columns.is_empty());
        let is_streamed = self.is_batch
            && matches!(function.as_str(), "generate_series" | "range")
            && walk::expressions(&args.args, needs_array).is_continue()
            && (has_column_list || own == "value" || !self.columns_used.contains(&own.to_lowercase()));

        is_streamed.then(|| Relation {
            name: Some(alias.as_ref().map_or_else(|| format!("{function}()"), |alias| alias.name.value.clone())),
            columns: renamed(Some(vec!["value".to_owned()]), alias.as_ref()),
        })
    }

    /// Builds the scope of the FROM clause.
    fn scope(&mut self, select: &mut Select) -> Scope {
        let mut scope = Scope::default();
        for factor in select.from.iter_mut().flat_map(using::relations) {
            if let Some(relation) = self.streamed_series(factor) {
                scope.relations.push(relation);
                continue;
            }

            series_as_unnest(factor);
            let is_lateral = matches!(factor, TableFactor::Derived { lateral: true, .. } | TableFactor::UNNEST { .. });
            if is_lateral {
                self.scopes.push(std::mem::take(&mut scope));
            }

            let relation = self.relation(factor);
            if is_lateral {
                scope = self.scopes.pop().unwrap_or_default();
            }
            scope.relations.push(relation);
        }

        scope
    }

    fn select(&mut self, select: &mut Select, order: &mut Option<OrderBy>) -> Columns {
        let mut has_using = using::prepare(select);
        let mut scope = self.scope(select);
        if has_using
            && let Some(tables) =
                scope.relations.iter().map(|one| one.name.as_ref().zip(one.columns.as_ref())).collect::<Option<Vec<_>>>()
            && let Some(done) = using::written_out(select, &tables, self.is_batch)
        {
            let has_star = select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
            (*select, scope.joined) = done;
            if has_star || scope.joined.iter().any(|column| column.is_common && self.assumed.contains(&column.name)) {
                self.declare_columns(select, &scope.relations);
            }
            has_using = false;
        }

        if has_using {
            let tables = Vec::from_iter(scope.relations.iter().map(|one| (one.name.as_ref(), one.columns.as_ref())));
            match using::choose_sides(select, &tables) {
                Ok(columns) => scope.joined = columns,
                Err(refusal) => self.refusal = Some(refusal),
            }
        }

        self.scopes.push(scope);
        self.clause(&mut select.selection, true);
        self.clause(&mut select.projection, true);
        self.clause(&mut select.having, false);
        self.clause(order, false);

        for join in select.from.iter_mut().flat_map(|from| &mut from.joins) {
            self.clause(&mut join.join_operator, true);
        }

        let Scope { relations, joined } = self.scopes.pop()?;
        let items: Vec<Vec<String>> =
            select.projection.iter().map(|item| names_of(item, &relations, self.is_batch)).collect::<Option<_>>()?;
        if let Some(OrderBy { kind: OrderByKind::Expressions(order), .. }) = order {
            for by in order {
                if let (Some(value), Expr::Identifier(name)) = (using::value_of(&by.expr, &joined), &by.expr)
                    && !items.iter().flatten().any(|item| matches(name, item))
                {
                    by.expr = value;
                }
            }
        }

        if has_using {
            return None;
        }

        for (item, names) in select.projection.iter().zip(&items) {
            if matches!(item, SelectItem::UnnamedExpr(expr) if !matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)))
            {
                self.assumed.extend(names.iter().cloned());
            }
        }

        let all: HashSet<&String> = items.iter().flatten().collect();
        let count = items.iter().map(Vec::len).sum::<usize>();
        if all.len() == count {
            // Once expanded, a long list can be planned in chunks.
            if count > WIDE && relations.len() == 1 && !self.is_batch {
                write_out(select, &items);
                self.declare_columns(select, &relations);
            }
            return Some(items.concat());
        }

        // Unnested elements keep their given name, which other clauses may use.
        let is_unnest = |item: &SelectItem| {
            matches!(item, SelectItem::UnnamedExpr(Expr::Function(call)) | SelectItem::ExprWithAlias { expr: Expr::Function(call), .. }
                if call.name.to_string().eq_ignore_ascii_case("unnest"))
        };
        if select.projection.iter().any(is_unnest) {
            return None;
        }

        let mut taken: HashSet<String> = HashSet::new();
        let mut numbering = Numbering::default();
        let mut fresh = |name: &String| {
            let free = if taken.contains(name) {
                numbering.next(name, |other| taken.contains(other) || all.contains(&other.to_owned()))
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
                star => {
                    self.declare_columns(select, &relations);
                    let listed = columns_of(&star, &relations, self.is_batch).into_iter().flatten();
                    projection.extend(listed.zip(&own).map(|(column, name)| named(column.value, name)));
                }
            }

            columns.extend(own);
        }

        select.projection = projection;
        Some(columns)
    }

    /// Before columns are read by [assumed](Self::assumed) names, lists these in the aliases of their subqueries and CTEs.
    fn declare_columns(&self, select: &mut Select, relations: &[Relation]) {
        for (at, (factor, relation)) in select.from.iter_mut().flat_map(using::relations).zip(relations).enumerate() {
            let Some(columns) = relation.columns.as_ref().filter(|all| all.iter().any(|name| self.assumed.contains(name))) else {
                continue;
            };

            let alias = match factor {
                TableFactor::Derived { alias, .. } => alias,
                TableFactor::Table { name, alias, args: None, .. }
                    if self.with.iter().any(|(with, _)| with.eq_ignore_ascii_case(&names::last(name))) =>
                {
                    alias
                }
                _ => continue,
            };

            let name = quoted(relation.name.as_ref().unwrap_or(&format!("__from{at}")));
            alias.get_or_insert(TableAlias { explicit: true, name, columns: Vec::new(), at: None }).columns =
                columns.iter().map(|name| TableAliasColumnDef { name: quoted(name), data_type: None }).collect();
        }
    }

    fn relation(&mut self, factor: &mut TableFactor) -> Relation {
        if let Some(call) = as_window_call(factor) {
            let input = window::input_mut(factor).and_then(|input| self.value(input));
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
            TableFactor::UNNEST { alias, array_exprs, .. } => {
                self.without_from(array_exprs);
                Relation { name: alias.as_ref().map(|alias| alias.name.value.clone()), columns: renamed(None, alias.as_ref()) }
            }
            TableFactor::MatchRecognize { table, alias, .. } => {
                self.relation(table);
                Relation { name: alias.as_ref().map(|alias| alias.name.value.clone()), columns: None }
            }
            TableFactor::Table { alias, .. }
            | TableFactor::TableFunction { alias, .. }
            | TableFactor::Function { alias, .. }
            | TableFactor::NestedJoin { alias, .. } => {
                Relation { name: alias.as_ref().map(|alias| alias.name.value.clone()), columns: None }
            }
            _ => Relation { name: None, columns: None },
        }
    }

    /// The columns of a window function's input.
    fn value(&mut self, input: &mut Expr) -> Columns {
        match input {
            Expr::Nested(inner) => self.value(inner),
            // Without columns it stands for a join (`parse::window::joined_input`).
            Expr::Subquery(query) => self.query(query).filter(|columns| !columns.is_empty()),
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
        Some((self.schema_of)(name)?.fields().iter().map(|field| field.name().clone()).collect())
    }
}

/// `(column).field`.
fn with_fields(column: Expr, fields: Vec<Ident>) -> Expr {
    if fields.is_empty() {
        return column;
    }
    let access = |field: Ident| AccessExpr::Dot(Expr::Value(Value::SingleQuotedString(field.value).with_span(field.span)));
    Expr::CompoundFieldAccess {
        root: Box::new(Expr::Nested(Box::new(column))),
        access_chain: fields.into_iter().map(access).collect(),
    }
}

/// Expands `*` to column names.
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

/// Whether `star`, which is `*` or `name.*`, includes the columns of `relation`.
fn is_of(star: &SelectItem, relation: &Relation) -> bool {
    match star {
        SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
            let last = name.0.last().and_then(|part| part.as_ident());
            last.zip(relation.name.as_ref()).is_some_and(|(wanted, name)| wanted.value.eq_ignore_ascii_case(name))
        }
        _ => true,
    }
}

/// The column names of a select item.
fn names_of(item: &SelectItem, relations: &[Relation], is_batch: bool) -> Columns {
    match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(vec![alias.value.clone()]),
        SelectItem::UnnamedExpr(expr) => {
            // The marker that `sum` and `avg` get is not part of what the user wrote.
            let name = of_expr(expr).replace(&format!(" {AS_NUMBER} 0"), "");
            // The spelling of the definition wins.
            let mut same = relations.iter().flat_map(|relation| relation.columns.iter().flatten());
            let defined =
                same.clone().find(|column| **column == name).or_else(|| same.find(|column| column.eq_ignore_ascii_case(&name)));
            Some(vec![defined.cloned().unwrap_or(name)])
        }
        star => Some(columns_of(star, relations, is_batch)?.into_iter().map(|column| column.name).collect()),
    }
}

/// The columns of `*` or `name.*`.
fn columns_of(star: &SelectItem, relations: &[Relation], is_batch: bool) -> Option<Vec<Column>> {
    let (SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options)) = star else { return None };
    let needs_table = relations.len() > 1 || matches!(star, SelectItem::QualifiedWildcard(..));
    let mut all = Vec::new();
    for relation in relations.iter().filter(|relation| is_of(star, relation)) {
        all.extend(relation.columns.as_ref()?.iter().map(|name| {
            let value = match &relation.name {
                Some(table) if needs_table => Expr::CompoundIdentifier(vec![quoted(table), quoted(name)]),
                _ => Expr::Identifier(quoted(name)),
            };
            Column { name: name.clone(), value, is_common: false }
        }));
    }

    wildcard::listed(options, all, is_batch)
}
