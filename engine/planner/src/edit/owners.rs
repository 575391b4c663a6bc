//! Whether an edit may replace all rows of a target, which other jobs may write too.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::compare::Comparison;
use super::descriptor::Class;
use super::outline::Entry;
use crate::connect::earlier_rows::{OwnedTarget, Owner};
use crate::runtime::graph::Role;

/// What the targets have said.
#[derive(Clone, Default)]
pub(super) struct Owners {
    /// The job's ID. Set only for a start, as `diff` does no I/O.
    job: Option<String>,
    /// By sink table.
    known: RefCell<BTreeMap<String, Owner>>,
}

impl Owners {
    pub(super) fn new(job: Option<&str>) -> Self {
        Self { job: job.map(str::to_owned), known: RefCell::default() }
    }

    /// A target that isn't asked is taken to be the job's.
    fn of(&self, table: &str, target: &dyn OwnedTarget, may_ask: bool) -> Owner {
        let mut known = self.known.borrow_mut();
        if let Some(job) = self.job.as_ref().filter(|_| may_ask && !known.contains_key(table)) {
            known.insert(table.to_owned(), Owner::ask(target, table, job));
        }
        known.get(table).copied().unwrap_or(Owner::ThisJob)
    }
}

impl Comparison<'_> {
    /// True for all but sinks. A request for a replay is consent for a target whose owner is unknown.
    pub(super) fn may_replace_rows(&self, entry: &Entry) -> bool {
        let table = entry.descriptor.table.as_deref().filter(|_| entry.descriptor.class == Class::Sink);
        let (Some(table), Role::Sink(spec)) = (table, &self.new.job.graph.nodes[entry.node].role) else { return true };

        // A comparison that only looks for a hint must not wait for a server.
        let may_ask = self.remedies.is_asked == self.stored.replays;
        match spec.sink.capabilities().owned_target.map_or(Owner::Unknown, |target| self.stored.owners.of(table, target, may_ask))
        {
            Owner::ThisJob => true,
            Owner::Unknown => self.remedies.is_asked,
            Owner::Shared => false,
        }
    }
}
