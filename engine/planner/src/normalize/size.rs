//! Limits the size of a query. WITH queries that each read the previous one twice double the plan at every level, so they are
//! measured here, before anything walks the expanded plan.

use std::collections::HashMap;
use std::ops::ControlFlow;

use sqlparser::ast::{ObjectName, Query, Visitor};

use crate::error::{Code, Diagnostic};
use crate::parse::{names, walk};

/// The maximum number of steps in a query after views and WITH queries are expanded. One that is read twice counts twice.
pub(crate) const STEPS_MAX: usize = 30_000;

pub(crate) fn too_large() -> Diagnostic {
    let message = format!("the query has more than {STEPS_MAX} steps, including those of its views and WITH queries");
    Diagnostic::new(Code::QueryTooLarge, message).hint(
        "each reference to a view or WITH query counts separately; use CREATE STREAM, which runs once, or split the query into several statements",
    )
}

/// Rejects a query with a WITH query that certainly expands to more than [`STEPS_MAX`] steps.
pub(crate) fn check(query: &Query) -> Result<(), Diagnostic> {
    let Some(with) = &query.with else { return Ok(()) };
    let mut steps = Steps { named: HashMap::new(), total: 0 };
    for cte in &with.cte_tables {
        steps.total = 0;
        let _: ControlFlow<()> = walk::tree(cte.query.as_ref(), &mut steps);
        if steps.total > STEPS_MAX {
            return Err(too_large().at(crate::parse::tokens::span_of(cte.alias.name.span)));
        }
        steps.named.insert(cte.alias.name.value.clone(), steps.total);
    }
    Ok(())
}

/// A lower bound on the steps of a query: each relation is scanned or aliased, and then projected.
struct Steps {
    named: HashMap<String, usize>,
    total: usize,
}

impl Visitor for Steps {
    type Break = ();

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
        self.total = self.total.saturating_add(2 + self.named.get(&names::last(name)).copied().unwrap_or(0));
        ControlFlow::Continue(())
    }
}
