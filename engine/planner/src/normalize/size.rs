//! Limits the size of a query. WITH queries that each read the previous one twice double the plan at every level, so they are
//! measured here, before anything walks the expanded plan.

use std::collections::HashMap;
use std::ops::ControlFlow;

use sqlparser::ast::{Ident, Query, SetExpr, TableFactor, Visit, Visitor};

use crate::error::{Code, Diagnostic, Result};
use crate::parse::tokens::span_of;
use crate::parse::window::as_window_call;
use crate::parse::{names, walk};

/// The maximum number of steps in a query after views and WITH queries are expanded. One that is read twice counts twice.
pub(crate) const STEPS_MAX: usize = 30_000;

pub(crate) fn too_large() -> Diagnostic {
    let message = format!("the query has more than {STEPS_MAX} steps, including those of its views and WITH queries");
    Diagnostic::new(Code::QueryTooLarge, message).hint(
        "each reference to a view or WITH query counts separately; use CREATE STREAM, which runs once, or split the query into several statements",
    )
}

/// Rejects a statement with a query that certainly expands to more than [`STEPS_MAX`] steps.
pub(crate) fn check(node: &impl Visit) -> Result<()> {
    steps(node, &mut |_| Ok(0)).map(|_| ())
}

/// A lower bound on the steps of a query: each relation is scanned or aliased, and then projected or joined. `of_view` gives the
/// steps behind a name that the query doesn't define.
pub(crate) fn steps(node: &impl Visit, of_view: &mut dyn FnMut(&Ident) -> Result<usize>) -> Result<usize> {
    let mut steps = Steps { of_view, open: vec![Level::default()] };
    match walk::tree(node, &mut steps) {
        ControlFlow::Continue(()) => Ok(steps.open.iter().map(|level| level.total).sum()),
        ControlFlow::Break(error) => Err(error),
    }
}

struct Steps<'v> {
    of_view: &'v mut dyn FnMut(&Ident) -> Result<usize>,
    /// The enclosing queries, the innermost last.
    open: Vec<Level>,
}

#[derive(Default)]
struct Level {
    /// The names of the WITH queries that are still to be visited, the next one last. They come before the rest of a query.
    pending: Vec<Ident>,
    /// The steps of the others, by their names in lower case.
    named: HashMap<String, usize>,
    total: usize,
}

impl Steps<'_> {
    fn read(&mut self, name: &Ident) -> ControlFlow<Diagnostic> {
        let lower = name.value.to_lowercase();
        let named = self.open.iter().rev().find_map(|level| level.named.get(&lower).copied());
        match named.map_or_else(|| (self.of_view)(name), Ok) {
            Ok(steps) => self.add(2 + steps),
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }

    fn add(&mut self, steps: usize) {
        if let Some(level) = self.open.last_mut() {
            level.total = level.total.saturating_add(steps);
        }
    }
}

impl Visitor for Steps<'_> {
    type Break = Diagnostic;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Diagnostic> {
        let mut bodies = vec![query.body.as_ref()];
        let mut total = 0;
        while let Some(body) = bodies.pop() {
            if let SetExpr::SetOperation { left, right, .. } = body {
                bodies.extend([left.as_ref(), right.as_ref()]);
                total += 1;
            }
        }

        let names = query.with.iter().flat_map(|with| with.cte_tables.iter().rev()).map(|cte| cte.alias.name.clone());
        self.open.push(Level { pending: names.collect(), named: HashMap::new(), total });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &Query) -> ControlFlow<Diagnostic> {
        let total = self.open.pop().map_or(0, |level| level.total);
        let Some(outer) = self.open.last_mut() else { return ControlFlow::Continue(()) };

        let name = outer.pending.pop();
        if total > STEPS_MAX {
            return ControlFlow::Break(too_large().at(name.and_then(|name| span_of(name.span))));
        }

        match name {
            Some(name) => drop(outer.named.insert(name.value.to_lowercase(), total)),
            None => self.add(total),
        }

        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Diagnostic> {
        let call = as_window_call(factor).and_then(Result::ok);
        match call.as_ref().map_or(factor, |call| &call.input) {
            TableFactor::Table { name, .. } => names::last_ident(name).map_or(ControlFlow::Continue(()), |name| self.read(name)),
            _ => ControlFlow::Continue(()),
        }
    }
}
