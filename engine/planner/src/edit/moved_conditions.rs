//! Judges a condition by where it is written. `HAVING shop <> 'test'` runs before its grouping, but is about whole groups: after an
//! edit of it, earlier rows must not count by the old SQL.

use std::collections::{BTreeMap, BTreeSet};

use super::compare::Comparison;
use super::descriptor::Class;
use super::flow::Flow;
use super::outline::Entry;
use super::term::columns_read;
use crate::ids::NodeId;
use crate::job::JobPlan;
use crate::optimize::moved_conditions::{Conditions, MovedConditions};

/// By statement, the conditions that the optimizer has moved in `plan`, but not in `old`.
pub(super) fn newly_moved(plan: &JobPlan, old: &JobPlan) -> BTreeMap<String, Conditions> {
    let mut found = BTreeMap::new();
    for (at, own) in plan.moved_conditions.iter().enumerate().filter(|(_, own)| !own.conditions.is_empty()) {
        let renamed = || old.moved_conditions.get(at).filter(|stored| of_statement(plan, &stored.statement).is_none());
        let added = match of_statement(old, &own.statement).or_else(renamed) {
            Some(stored) => &own.conditions - &stored.conditions,
            None => own.conditions.clone(),
        };
        if !added.is_empty() {
            found.insert(own.statement.clone(), added);
        }
    }

    found
}

fn of_statement<'j>(job: &'j JobPlan, statement: &str) -> Option<&'j MovedConditions> {
    job.moved_conditions.iter().find(|moved| moved.statement == statement)
}

/// The moved conditions of the statements that use a node.
fn of_node(job: &JobPlan, node: usize) -> BTreeSet<&String> {
    job.moved_conditions.iter().filter(|moved| moved.nodes.contains(&node)).flat_map(|moved| &moved.conditions).collect()
}

/// Whether two inputs of a grouping may differ in a condition that reads only its `keys`. No other can have been moved.
fn may_differ_by_key(was: &Flow, is: &Flow, keys: &[usize]) -> bool {
    let of_keys: BTreeSet<_> = keys.iter().flat_map(|key| is.columns[*key].reads.iter()).collect();
    let has_own = |flow: &Flow, other: &Flow| {
        let mut own = flow.filters.iter().filter(|(term, _)| !other.filters.contains_key(*term));
        own.any(|(_, (condition, columns))| {
            columns_read(condition, columns).iter().flat_map(|column| column.reads.iter()).all(|read| of_keys.contains(read))
        })
    };
    was.base != is.base || has_own(was, is) || has_own(is, was)
}

impl Comparison<'_> {
    /// Whether `entry` gets other rows than the old node `from` because of a condition that is written after it.
    pub(super) fn has_other_moved_conditions(&self, entry: &Entry, from: usize) -> bool {
        if of_node(self.new.job, entry.node) == of_node(self.old.job, from) {
            return false;
        }

        let (old, new) = (&self.old.entry(from).descriptor, &entry.descriptor);
        if new.class == Class::Aggregate && may_differ_by_key(&old.inputs[0], &new.inputs[0], &new.keys[0]) {
            return true;
        }

        // The condition may have moved further, below a join.
        let upstream = self.new.job.stream.upstream_ids(NodeId(entry.node as u32), |_| true);
        upstream.iter().filter_map(|node| self.decisions.get(&(node.0 as usize))).any(|decision| decision.is_filtered)
    }
}
