//! Views and stored tables that have the rows of a node whose own state doesn't list them.

use std::collections::BTreeMap;

use super::Verdict;
use super::backfill::{PATH_STEPS_MAX, is_repeatable};
use super::compare::Comparison;
use super::descriptor::Class;
use super::flow::Flow;
use super::outline::Entry;
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::runtime::graph::Route;
use crate::stream::op::{KnownRowsInput, StreamOp};

impl Comparison<'_> {
    /// The listers that have the earlier rows of a node's input, by the node that each reads. `None` if some rows are in none.
    pub(super) fn listers_of(&self, flow: &Flow) -> Option<BTreeMap<usize, usize>> {
        let (reader, input) = flow.reader.filter(|_| self.remedies.uses_listers)?;
        let reader = self.new.node(reader);
        let mut listers = BTreeMap::new();

        // A view takes its rows on any core.
        let mut open = vec![(&reader.inputs[input], matches!(reader.op, StreamOp::Materialize(_)))];
        for _ in 0..PATH_STEPS_MAX {
            let Some((edge, is_routed)) = open.pop() else { return Some(listers) };
            let is_routed = is_routed || edge.route != Route::Local;
            let at = edge.from.0 as usize;
            let node = self.new.node(at);
            if edge.port != PORT_MAIN {
                return None;
            }

            if let Some(lister) = self.new.entries().find(|entry| self.lists(entry, edge.from, is_routed)) {
                listers.insert(at, lister.node);
                continue;
            }

            match &node.op {
                StreamOp::Chain { chain, .. } if is_repeatable(chain) => {}
                StreamOp::Union | StreamOp::Unnest(_) | StreamOp::WindowAssign { .. } | StreamOp::Untimed => {}
                StreamOp::NetChanges | StreamOp::LocalAggregate(_) => {}
                StreamOp::LocalDistinct { .. } | StreamOp::DistinctCount { .. } => {}
                _ if self.new.get(at).is_some() && self.has_rows_in_state(at) => continue,
                _ => return None,
            }
            open.extend(node.inputs.iter().map(|edge| (edge, is_routed)));
        }

        None
    }

    fn has_rows_in_state(&self, node: usize) -> bool {
        self.decisions.get(&node).is_some_and(|decision| decision.from.is_some()) && self.new.has_snapshot(node)
    }

    /// Whether `entry` has all rows that `node` has emitted. Unless they are routed on their way, it must not matter on which core.
    fn lists(&self, entry: &Entry, node: NodeId, is_routed: bool) -> bool {
        let lister = self.new.node(entry.node);
        let ([edge], [input]) = (&lister.inputs[..], &entry.descriptor.inputs[..]) else { return false };
        let is_of_sources = || input.origins.iter().all(|origin| self.new.entry(*origin).descriptor.class == Class::Source);
        let has_all_rows = match &lister.op {
            // After a rescale, a row and its retraction may be on different cores.
            StreamOp::Materialize(_) => !input.retracts && (is_routed || is_of_sources()),
            StreamOp::KnownRows { horizon: None, input: KnownRowsInput::Changes, .. } => is_routed && !lister.has_ttl(),
            _ => false,
        };

        let is_exact = self.decisions.get(&entry.node).is_some_and(|decision| {
            let is_complete = decision.from.is_some_and(|from| !self.stored.incomplete.contains_key(&from));
            is_complete && matches!(decision.verdict, Verdict::Keep | Verdict::Convert)
        });
        edge.from == node && edge.port == PORT_MAIN && has_all_rows && is_exact && self.new.has_snapshot(entry.node)
    }
}
