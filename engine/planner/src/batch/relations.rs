//! Finds and replaces the relations that a query references.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, Ident, ObjectName, ObjectNamePart, Query, SelectItem, TableAlias, TableFactor, Value, ValueWithSpan, VisitorMut,
};

use crate::error::{Code, Diagnostic, Result};
use crate::normalize;
use crate::parse::ast::StatementKind;
use crate::parse::statement::query::{select_all, table};
use crate::parse::{names, walk, window};

/// Calls `change` for each relation in FROM that is not a CTE.
struct Relations<F> {
    /// Those of the enclosing queries.
    with: Vec<Names>,
    change: F,
}

/// The names of a query's CTEs.
struct Names {
    all: Vec<String>,
    /// How many are in scope. Without RECURSIVE, a CTE sees only those before it.
    defined: usize,
}

impl<F: FnMut(&mut TableFactor) -> Result<()>> VisitorMut for Relations<F> {
    type Break = Diagnostic;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Diagnostic> {
        let names = query.with.iter().flat_map(|with| &with.cte_tables).map(|cte| cte.alias.name.value.clone());
        let all: Vec<String> = names.collect();
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        self.with.push(Names { defined: if is_recursive { all.len() } else { 0 }, all });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<Diagnostic> {
        self.with.pop();
        // A query's CTEs are the first queries to be visited in it.
        if let Some(outer) = self.with.last_mut() {
            outer.defined = outer.all.len().min(outer.defined + 1);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Diagnostic> {
        let TableFactor::Table { name, args: None, .. } = factor else { return self.changed(factor) };
        let mut in_scope = self.with.iter().rev().flat_map(|names| &names.all[..names.defined]);
        if let [ObjectNamePart::Identifier(ident)] = name.0.as_mut_slice()
            && let Some(known) = in_scope.find(|known| names::matches(ident, known))
        {
            ident.value.clone_from(known);
            return ControlFlow::Continue(());
        }
        self.changed(factor)
    }
}

impl<F: FnMut(&mut TableFactor) -> Result<()>> Relations<F> {
    fn changed(&mut self, factor: &mut TableFactor) -> ControlFlow<Diagnostic> {
        match (self.change)(factor) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => ControlFlow::Break(error),
        }
    }
}

/// Calls `change` for each relation that `query` reads and does not define itself.
pub(crate) fn change(query: &mut Query, change: impl FnMut(&mut TableFactor) -> Result<()>) -> Result<()> {
    match walk::tree_mut(query, &mut Relations { with: Vec::new(), change }) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

/// Turns a table or a file that a window function reads into a subquery, where it is found like any other relation.
pub(crate) fn window_inputs_as_subqueries(query: &mut Query) {
    struct Windows;
    impl VisitorMut for Windows {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
            let Some(input) = window::input_mut(factor) else { return ControlFlow::Continue(()) };
            let name = match &*input {
                Expr::Identifier(name) => vec![name.clone()],
                Expr::CompoundIdentifier(path) => path.clone(),
                Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(path), span }) => {
                    vec![Ident::with_quote_and_span('\'', *span, path)]
                }
                _ => return ControlFlow::Continue(()),
            };
            *input = Expr::Subquery(select_all(ObjectName::from(name)).query);
            ControlFlow::Continue(())
        }
    }

    let _: ControlFlow<()> = walk::tree_mut(query, &mut Windows);
}

/// Whether `query` reads the view `name`, directly or indirectly.
pub(crate) fn reads(query: &Query, name: &str, views: &BTreeMap<String, Box<Query>>) -> bool {
    let found = walk::relations(query, |relation: &ObjectName| {
        let ident = names::last_ident(relation).filter(|_| relation.0.len() == 1);
        let view = ident.and_then(|ident| views.iter().find(|(view, _)| names::matches(ident, view)));
        match view {
            Some((view, query)) if view == name || reads(query, name, views) => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    });
    found.is_break()
}

/// Whether every SELECT has a `*`, so that a further column of an input would be part of the result.
pub(crate) fn selects_all(query: &Query) -> bool {
    walk::selects(query, |select| {
        let is_star = |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
        if select.projection.is_empty() || select.projection.iter().any(is_star) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })
    .is_continue()
}

/// Builds the FROM item `name AS alias`.
pub(crate) fn aliased(name: &str, alias: TableAlias) -> TableFactor {
    let mut factor = table(ObjectName::from(vec![Ident::with_quote('"', name)]));
    if let TableFactor::Table { alias: own, .. } = &mut factor {
        *own = Some(alias);
    }
    factor
}

/// Builds the FROM item `(query) AS alias`.
pub(crate) fn derived(query: Box<Query>, alias: TableAlias) -> TableFactor {
    TableFactor::Derived { lateral: false, subquery: query, alias: Some(alias), sample: None }
}

/// A generated alias.
pub(crate) fn alias(name: &str) -> TableAlias {
    TableAlias { explicit: true, name: Ident::with_quote('"', name), columns: Vec::new(), at: None }
}

/// Parses a generated query.
pub(crate) fn query_of(text: &str) -> Result<Box<Query>> {
    let internal = |what: String| Diagnostic::new(Code::Internal, format!("{what}: {text}"));
    let script = normalize::parse(text, &BTreeMap::new()).map_err(|errors| internal(errors.to_string()))?;
    match script.statements.into_iter().next().map(|statement| statement.kind) {
        Some(StatementKind::Query(query)) => Ok(query.query),
        _ => Err(internal("expected a query".to_owned())),
    }
}
