//! Whether the rows that a sink should hold can be known outside the running job, for `tiderace verify`, `diff --rows` and replays.

use std::collections::HashSet;

use super::JobPlan;
use crate::ids::{CoreId, NodeId};
use crate::operators::PORT_MAIN;
use crate::operators::aggregate::{AggregateCall, AggregateFunction};
use crate::operators::chain::Step;
use crate::runtime::graph::Role;
use crate::stream::clock_use;
use crate::stream::op::{GroupOp, StreamOp};
use crate::stream::plan::{Edge, StateBound, StreamNode};
use crate::tree::Walk;

/// Each method takes the index of a sink node. An obstacle is a clause that can follow "because".
#[doc(hidden)]
impl JobPlan {
    /// The nodes whose rows together are the sink's, before the newest of each key is chosen. `None` if its statements write
    /// different columns, or it gets late or rejected rows.
    #[must_use]
    pub fn result_nodes(&self, sink: usize) -> Option<Vec<NodeId>> {
        let node = &self.stream.nodes[sink];
        let edges = match &self.stream[node.inputs[0].from] {
            StreamNode { op: StreamOp::UpsertMaterialize { inputs, .. }, inputs: edges, .. } => {
                let is_whole = inputs.iter().all(|input| input.columns.len() == node.schema.fields().len());
                is_whole.then(|| &edges[..inputs.len()])?
            }
            _ => &node.inputs[..1],
        };
        edges.iter().map(|edge| (edge.port == PORT_MAIN).then_some(edge.from)).collect()
    }

    /// Why another run over the current rows of the sources may have a different result.
    #[must_use]
    pub fn recomputation_obstacle(&self, sink: usize) -> Option<String> {
        let mut nodes: Vec<_> = self.stream.upstream(NodeId(sink as u32), |_| true).collect();
        nodes.sort_by_key(|node| &node.name);

        nodes.into_iter().find_map(|node| {
            let why = if node.has_ttl() {
                "has a time to live"
            } else if node.inputs.iter().any(|edge| edge.port != PORT_MAIN) {
                "reads late or rejected rows"
            } else if is_volatile(node) {
                "uses the clock or a volatile function"
            } else if node.bound == StateBound::Watermark && node.op != StreamOp::NetChanges || !ignores_order(&node.op) {
                "depends on when its rows arrive"
            } else {
                return None;
            };
            Some(format!("`{}` {why}", node.name))
        })
    }

    /// Why the sink's current rows don't follow from a checkpoint.
    #[must_use]
    pub fn listing_obstacle(&self, sink: usize) -> Option<String> {
        let mut open: Vec<&Edge> = vec![&self.stream.nodes[sink].inputs[0]];
        let mut seen = HashSet::new();
        while let Some(edge) = open.pop() {
            let node = &self.stream[edge.from];
            let has_snapshot = || match &self.graph.nodes[edge.from.0 as usize].role {
                Role::Operator(make) => make(CoreId(0)).is_ok_and(|operator| operator.has_snapshot()),
                _ => false,
            };
            match &node.op {
                _ if edge.port != PORT_MAIN => return Some("no state lists late or rejected rows".to_owned()),
                _ if !seen.insert(edge.from) => {}
                _ if node.has_ttl() => return Some(format!("`{}` forgets rows after its time to live", node.name)),
                _ if is_volatile(node) => return Some(format!("`{}` uses the clock or a volatile function", node.name)),
                StreamOp::Chain { .. } | StreamOp::Unnest(_) | StreamOp::Union | StreamOp::Untimed | StreamOp::NetChanges => {
                    open.extend(&node.inputs);
                }
                _ if has_snapshot() => {}
                _ => return Some(format!("no state lists the rows of `{}`", node.name)),
            }
        }

        None
    }
}

#[doc(hidden)]
impl JobPlan {
    /// The node, the name and the key of each materialized view.
    pub fn view_nodes(&self) -> impl Iterator<Item = (usize, &str, &[usize])> {
        self.stream.nodes.iter().enumerate().filter_map(|(at, node)| match &node.op {
            StreamOp::Materialize(view) => Some((at, view.name(), view.key())),
            _ => None,
        })
    }

    /// Why one node would give other rows in a side job than in the job. The clause can follow "because".
    #[must_use]
    pub fn replay_obstacle(&self, at: usize) -> Option<String> {
        let node = &self.stream.nodes[at];
        let why = match (&self.graph.nodes[at].role, &node.op) {
            (Role::Source(spec), StreamOp::Source(source)) if spec.source.capabilities().replayable.is_none() => {
                return Some(format!("table `{}` ({}) keeps no history", node.name, source.connector));
            }
            (_, StreamOp::LookupJoin(_) | StreamOp::BroadcastJoin(_)) => "it looks up rows, which may have changed since",
            _ if node.has_ttl() => "its state has a time to live",
            _ if is_volatile(node) || clock_use::keeps_time(&node.op, false) => "it uses the clock or a volatile function",
            _ if node.inputs.iter().any(|edge| edge.port != PORT_MAIN) => "it gets late or rejected rows",
            _ => return None,
        };
        Some(why.to_owned())
    }
}

fn is_volatile(node: &StreamNode) -> bool {
    node.op.clone().chain_mut().is_some_and(|chain| {
        let mut expressions = chain.steps().iter().flat_map(|step| match step {
            Step::Filter { predicate, .. } => std::slice::from_ref(predicate),
            Step::Project { exprs, .. } => exprs.as_slice(),
        });
        chain.uses_time() || expressions.any(|expr| expr.exists(|part| Ok(part.is_volatile_node())).unwrap_or(true))
    })
}

/// Whether the result is the same for any history that leaves the same input rows. Operators that aren't listed count as not.
fn ignores_order(op: &StreamOp) -> bool {
    use StreamOp as Op;

    let is_exact = |call: &AggregateCall| match call.function {
        AggregateFunction::Min | AggregateFunction::Max => true,
        AggregateFunction::FirstValue | AggregateFunction::LastValue => false,
        _ => !call.output.data_type().is_floating(),
    };

    match op {
        Op::GroupAggregate(GroupOp { plan, withholds_empty_totals, .. }) => {
            !withholds_empty_totals && plan.calls.iter().all(is_exact)
        }
        Op::Source(_) | Op::Values(_) | Op::Sink(_) | Op::Chain { .. } | Op::Union | Op::Unnest(_) | Op::Untimed => true,
        Op::UpsertNormalize { .. } | Op::KnownRows { .. } | Op::DeletedKeys(_) | Op::UpsertMaterialize { .. } => true,
        Op::NetChanges | Op::Distinct(_) | Op::LocalAggregate(_) | Op::LocalDistinct { .. } | Op::DistinctCount { .. } => true,
        Op::LastChanges(_) | Op::Join(_) | Op::CrossJoin(_) | Op::Intersect(_) | Op::Except(_) => true,
        Op::Index { .. } | Op::IndexLookup(_) | Op::DeltaJoin(_) => true,
        _ => false,
    }
}
