//! The stream plan: what a job runs, as plain data. EXPLAIN prints it, `lower` turns it into a graph, and two plans are equal if
//! they compute the same rows with the same state.

use std::collections::HashSet;
use std::ops::{Deref, DerefMut, Index, IndexMut};

use arrow::datatypes::SchemaRef;

use super::op::StreamOp;
use super::phrase::{Phrase, reworded};
use super::properties::ChangeKind;
use crate::error::Span;
use crate::ids::NodeId;
use crate::operators::expiry::ExpiryPlan;
use crate::operators::join::IndexRole;
use crate::operators::{Port, RowPolicy};
use crate::runtime::graph::Route;

/// The nodes of a job. A node's id is its index, and its inputs come before it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StreamPlan {
    pub nodes: Vec<StreamNode>,
}

/// One node of a stream plan.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StreamNode {
    /// Identifies the node in checkpoints, metrics and EXPLAIN.
    pub name: String,
    pub op: StreamOp,
    pub inputs: Vec<Edge>,
    /// The columns of its main output.
    pub schema: SchemaRef,
    pub policy: RowPolicy,
    pub changes: ChangeKind,
    pub bound: StateBound,
    /// The time to live of its keys. Joins have their own.
    pub expiry: Option<ExpiryPlan>,
    /// Whether it reads late rows, of which it passes on only the inserts.
    pub keeps_only_inserts: bool,
    /// For a window join or a window Top-N: a window begins at this input column minus so many µs.
    pub window_start: Option<(usize, i64)>,
    pub text: NotCompared<Description>,
}

/// An input of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Edge {
    pub from: NodeId,
    pub port: Port,
    pub route: Route,
}

/// What limits the state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StateBound {
    /// The node is stateless.
    #[default]
    None,
    /// State is dropped as time advances.
    Watermark,
    /// A fixed amount, regardless of input.
    Fixed,
    /// It grows with the number of keys or rows.
    Keys,
}

/// What EXPLAIN and messages say about a node. No decision may depend on it.
///
/// Plan hashes cover this text as it was released (`explain::fingerprint`). Reword it only with [`reworded`] or
/// [`Retention::formerly`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Description {
    pub details: Vec<Phrase>,
    /// Why the planner chose this. Plan hashes leave it out.
    pub reasons: Vec<String>,
    pub keys: Vec<String>,
    pub time: Option<String>,
    /// What the node stores, and for how long.
    pub state: Option<Phrase>,
    pub retention: Phrase,
    /// Display names of the output columns, where they differ from the field names.
    pub shown: Vec<String>,
    /// For a chain: a likely cause of its failing rows, and what to do about it.
    pub failure_hint: Option<String>,
    /// The statement that added the node.
    pub statement: Option<Span>,
}

/// A part of a plan that comparisons ignore: display text, or a handle to something that the node's name already identifies.
#[derive(Clone, Debug, Default)]
pub(crate) struct NotCompared<T>(pub T);

impl<T> PartialEq for NotCompared<T> {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl<T> Deref for NotCompared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for NotCompared<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl StreamPlan {
    /// The id of the next node to be added.
    pub(crate) fn next_id(&self) -> NodeId {
        NodeId(self.nodes.len() as u32)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &StreamNode)> {
        (0..).map(NodeId).zip(&self.nodes)
    }

    /// The equi-joins and set operations.
    pub(crate) fn joins(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].op.as_join().is_some()).collect()
    }

    /// If `first` is the first index of a delta join's input: all indexes of that input, with their keys.
    pub(crate) fn indexes(&self, first: usize) -> impl Iterator<Item = (usize, &[usize])> {
        self.nodes.iter().enumerate().skip(first).filter_map(move |(at, node)| match &node.op {
            StreamOp::Index { layout, role, .. } => {
                let own_first = if *role == IndexRole::Secondary { node.inputs[0].from.0 as usize } else { at };
                (own_first == first).then_some((at, layout.key.as_slice()))
            }
            _ => None,
        })
    }

    /// The nodes that no other node reads.
    pub(crate) fn outputs(&self) -> impl Iterator<Item = NodeId> {
        let mut is_read = vec![false; self.nodes.len()];
        for input in self.nodes.iter().flat_map(|node| &node.inputs) {
            is_read[input.from.0 as usize] = true;
        }
        self.iter().map(|(id, _)| id).filter(move |id| !is_read[id.0 as usize])
    }

    /// `node` and the nodes that it reads, directly or not, as far as `follows` holds for them.
    pub(crate) fn upstream(&self, node: NodeId, follows: impl Fn(&StreamNode) -> bool) -> impl Iterator<Item = &StreamNode> {
        self.upstream_ids(node, follows).into_iter().map(|id| &self[id])
    }

    /// The ids of [`Self::upstream`].
    pub(crate) fn upstream_ids(&self, node: NodeId, follows: impl Fn(&StreamNode) -> bool) -> HashSet<NodeId> {
        let mut open = vec![node];
        let mut seen = HashSet::new();
        while let Some(id) = open.pop() {
            if follows(&self[id]) && seen.insert(id) {
                open.extend(self[id].inputs.iter().map(|input| input.from));
            }
        }
        seen
    }
}

impl Index<NodeId> for StreamPlan {
    type Output = StreamNode;

    fn index(&self, id: NodeId) -> &StreamNode {
        &self.nodes[id.0 as usize]
    }
}

impl IndexMut<NodeId> for StreamPlan {
    fn index_mut(&mut self, id: NodeId) -> &mut StreamNode {
        &mut self.nodes[id.0 as usize]
    }
}

impl StreamNode {
    pub(crate) fn is_stateful(&self) -> bool {
        self.bound != StateBound::None
    }

    /// Whether it has a time to live, and so may forget rows without retracting their results.
    pub(crate) fn has_ttl(&self) -> bool {
        self.ttl_us().is_some()
    }

    /// Its longest time to live.
    pub(crate) fn ttl_us(&self) -> Option<i64> {
        let of_sides = self.op.as_join().into_iter().flat_map(|join| &join.sides).filter_map(|side| side.ttl_us);
        of_sides.chain(self.expiry.as_ref().map(|expiry| expiry.ttl_us)).max()
    }

    pub(crate) fn set_retention(&mut self, retention: Retention) {
        self.bound = retention.bound;
        self.text.retention = retention.text;
    }
}

/// A state bound with its explanation.
pub(crate) struct Retention {
    bound: StateBound,
    text: Phrase,
}

impl Retention {
    pub(crate) fn watermark(text: String) -> Self {
        Self { bound: StateBound::Watermark, text: text.into() }
    }

    pub(crate) fn fixed(text: String) -> Self {
        Self { bound: StateBound::Fixed, text: text.into() }
    }

    pub(crate) fn keys(text: String) -> Self {
        Self { bound: StateBound::Keys, text: text.into() }
    }

    /// Adds the wording that plan hashes keep.
    pub(crate) fn formerly(self, released: impl Into<String>) -> Self {
        Self { text: reworded(self.text.to_string(), released), ..self }
    }
}

/// The properties and the description of a node that is about to be added.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeInfo {
    pub changes: ChangeKind,
    pub bound: StateBound,
    pub text: Description,
}

impl NodeInfo {
    pub(crate) fn changes(mut self, changes: ChangeKind) -> Self {
        self.changes = changes;
        self
    }

    pub(crate) fn state(mut self, state: impl Into<Phrase>, retention: Retention) -> Self {
        self.text.state = Some(state.into());
        self.bound = retention.bound;
        self.text.retention = retention.text;
        self
    }

    pub(crate) fn detail(mut self, detail: impl Into<Phrase>) -> Self {
        self.text.details.push(detail.into());
        self
    }

    /// Describes the node's steps, one per line.
    pub(crate) fn notes(mut self, notes: &[impl Clone + Into<Phrase>]) -> Self {
        self.text.details.extend(notes.iter().cloned().map(Into::into));
        self
    }

    pub(crate) fn keys(mut self, keys: Vec<String>) -> Self {
        self.text.keys = keys;
        self
    }

    pub(crate) fn time(mut self, time: impl Into<String>) -> Self {
        self.text.time = Some(time.into());
        self
    }

    pub(crate) fn shown(mut self, shown: &[String]) -> Self {
        self.text.shown = shown.to_vec();
        self
    }
}
