//! Detects when a job whose queries end in `LIMIT` can produce no more output.

use super::JobPlan;
use crate::runtime::JobProgress;
use crate::runtime::graph::{NodeSpec, Role};

impl JobPlan {
    /// Whether each of the job's outputs is a `LIMIT` over append-only rows that has emitted all its rows in this run. The job
    /// can then be stopped, even if its sources are unbounded.
    #[must_use]
    pub fn has_reached_limits(&self, progress: &JobProgress) -> bool {
        let nodes = &self.graph.nodes;
        let is_read = |node: &NodeSpec| nodes.iter().flat_map(|reader| &reader.inputs).any(|input| input.from == node.id);
        let is_complete = |sink: &NodeSpec| {
            let mut before = std::iter::successors(sink.inputs.first(), |input| nodes[input.from.0 as usize].inputs.first());
            let limit = before.find(|input| self.infos[input.from.0 as usize].kind != "Chain").map(|input| input.from.0 as usize);
            let counts = limit.and_then(|at| self.infos[at].rows_max.zip(progress.nodes.get(at)));
            matches!(sink.role, Role::Sink(_)) && counts.is_some_and(|(rows_max, node)| node.rows_out >= rows_max)
        };
        self.infos.iter().any(|info| info.rows_max.is_some()) && nodes.iter().filter(|node| !is_read(node)).all(is_complete)
    }
}
