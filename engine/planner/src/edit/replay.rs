//! A replay: which nodes get their state from a side job that reads the sources again. See `docs/design/restore.md`.

use std::collections::BTreeSet;

use super::backfill::History;
use super::compare::{Comparison, Decision};
use super::descriptor::Class;
use super::flow::Flow;
use super::outline::Entry;
use super::{Verdict, targets};
use crate::ids::NodeId;
use crate::runtime::graph::Role;
use crate::runtime::restore::{Backfill, Origin};
use crate::stream::op::StreamOp;

const WITHOUT_REPLAY: &str = "make the edit without a replay; `tiderace diff` says what it then does to the state";

/// The operators and sinks that run in the side job.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Replay(BTreeSet<usize>);

impl Replay {
    pub(super) fn contains(&self, node: usize) -> bool {
        self.0.contains(&node)
    }
}

impl Comparison<'_> {
    /// The replay that gives the nodes which are `lacking` their rows. It includes the one of this comparison.
    pub(super) fn replay_for(&self, lacking: &BTreeSet<usize>) -> Replay {
        // The rows of such a table would be gone from the state, or come twice.
        let is_changed = |entry: &Entry| matches!(self.decisions[&entry.node].verdict, Verdict::Partial | Verdict::Refuse);
        if !self.remedies.is_asked || self.new.entries().any(|entry| entry.descriptor.class == Class::Source && is_changed(entry))
        {
            return Replay::default();
        }

        let may_join = |entry: &Entry| entry.descriptor.class != Class::Sink || self.can_take_history(entry);
        let mut nodes = self.remedies.replay.0.clone();
        nodes.extend(lacking.iter().filter(|node| may_join(self.new.entry(**node))));

        let mut count = 0;
        while std::mem::replace(&mut count, nodes.len()) < nodes.len() {
            for entry in self.new.entries() {
                let inputs = &entry.descriptor.inputs;
                // A sink whose rows retract gets only the difference, from the state before it.
                let follows = entry.descriptor.class != Class::Sink || !inputs[0].retracts;
                if follows
                    && inputs.iter().flat_map(|input| &input.origins).any(|origin| nodes.contains(origin))
                    && may_join(entry)
                {
                    nodes.insert(entry.node);
                }
                if nodes.contains(&entry.node) {
                    nodes.extend(self.needed_in_replay(entry, &nodes));
                }
            }
        }

        Replay(nodes)
    }

    /// Whether a sink can make the side job's rows the whole content of its target.
    fn can_take_history(&self, sink: &Entry) -> bool {
        let table = sink.descriptor.table.as_deref().unwrap_or_default();
        let replaces = |sink: &Entry| {
            let node = &self.new.job.graph.nodes[sink.node];
            node.inputs.len() == 1 && matches!(&node.role, Role::Sink(spec) if spec.sink.capabilities().replaces_rows)
        };
        self.new.sinks_of(table).all(replaces) && !targets::is_shared(self.new, table) && self.may_replace_rows(sink)
    }

    /// The nodes that the side job must also run for `entry`.
    fn needed_in_replay(&self, entry: &Entry, nodes: &BTreeSet<usize>) -> Vec<usize> {
        let sink = entry.descriptor.table.as_deref().filter(|_| entry.descriptor.class == Class::Sink);
        let mut needed = Vec::from_iter(sink.into_iter().flat_map(|table| self.new.sinks_of(table)).map(|other| other.node));

        // Old rows that arrive after the side job would be late, or written again.
        let waits = |node: &usize| self.new.entry(*node).descriptor.depends_on_time && self.reads(*node, entry.node);
        let takes_rows_later = !matches!(self.new.node(entry.node).op, StreamOp::DeltaJoin(_)) && !nodes.iter().any(waits);

        for input in &entry.descriptor.inputs {
            if !(takes_rows_later && self.is_filled_by_start(input, nodes)) {
                let is_operator = |origin: &usize| !self.new.entry(*origin).descriptor.inputs.is_empty();
                needed
                    .extend(input.origins.iter().copied().filter(|origin| is_operator(origin) && self.has_earlier_rows(*origin)));
            }
        }

        needed
    }

    /// Whether the start gives an input the rows of the state before it. They must be these very rows, as their retractions follow.
    fn is_filled_by_start(&self, input: &Flow, nodes: &BTreeSet<usize>) -> bool {
        let has_rows = |origin: &usize| self.decisions[origin].from.is_none() || self.new.has_snapshot(*origin);
        input.retracts && !input.is_transient && input.origins.iter().all(|origin| !nodes.contains(origin) && has_rows(origin))
    }

    fn reads(&self, node: usize, other: usize) -> bool {
        self.new.job.stream.upstream_ids(NodeId(node as u32), |_| true).contains(&NodeId(other as u32))
    }

    /// Whether the job has read rows that belong in a node.
    fn has_earlier_rows(&self, node: usize) -> bool {
        let upstream = self.new.job.stream.upstream_ids(NodeId(node as u32), |_| true);
        upstream.into_iter().any(|node| self.was_read(node.0 as usize))
    }

    fn was_read(&self, node: usize) -> bool {
        self.new.node(node).inputs.is_empty() && self.decisions[&node].from.is_some() && !self.new.never_has_rows(node)
    }

    /// A replayed node with the steps before it, and the sources that these read again.
    fn side_nodes_of(&self, node: usize) -> BTreeSet<usize> {
        let mut nodes = BTreeSet::new();
        let mut open = vec![node];
        while let Some(at) = open.pop() {
            let is_needed = at == node || self.new.get(at).is_none() || self.was_read(at);
            if is_needed && nodes.insert(at) {
                open.extend(self.new.node(at).inputs.iter().map(|edge| edge.from.0 as usize));
            }
        }
        nodes
    }

    /// The decision on an operator or a sink that runs in the side job.
    pub(super) fn replayed(&mut self, entry: &Entry) -> Decision {
        let nodes = self.side_nodes_of(entry.node);
        if let Some(why) = nodes.iter().find_map(|node| self.new.job.replay_obstacle(*node)) {
            return Decision::refuse(format!("it cannot be replayed, as {why}"), WITHOUT_REPLAY);
        }

        let mut gets_rows = false;
        for (at, input) in entry.descriptor.inputs.iter().enumerate() {
            gets_rows |= input.origins.iter().any(|origin| self.decisions[origin].replays);
            if self.is_filled_by_start(input, &self.remedies.replay.0) && self.history(input) == History::Stored {
                self.insert(entry.node, at);
                gets_rows = true;
            }
        }

        let is_sink = entry.descriptor.class == Class::Sink;
        for node in nodes {
            self.side_nodes.insert(node);
            let is_own = !self.new.node(node).inputs.is_empty() && (node != entry.node || !is_sink);
            if is_own && matches!(self.origins[node], Origin::Empty) {
                self.origins[node] = Origin::Replayed;
            }
        }

        let reason = if is_sink {
            let route = self.route(entry).unwrap_or_else(|| self.new.node(entry.node).inputs[0].route.clone());
            self.backfills.push(Backfill::Replayed { node: entry.node, route });
            "it gets the rows of the whole history, and its target's other rows are deleted"
        } else {
            "it is filled by reading the history again"
        };
        Decision { replays: gets_rows, ..Decision::empty(Verdict::Replay, reason) }
    }
}
