//! Detects when a job whose queries end in `LIMIT` can produce no more output.

use super::JobPlan;
use crate::ids::NodeId;
use crate::runtime::JobProgress;
use crate::stream::op::StreamOp;

impl JobPlan {
    /// Whether each of the job's outputs is a `LIMIT` over append-only rows that has emitted all its rows in this run. The job
    /// can then be stopped, even if its sources are unbounded.
    #[must_use]
    pub fn has_reached_limits(&self, progress: &JobProgress) -> bool {
        let plan = &self.stream;
        let is_complete = |sink: NodeId| {
            let mut before = std::iter::successors(plan[sink].inputs.first(), |input| plan[input.from].inputs.first());
            let limit = before.find(|input| !matches!(plan[input.from].op, StreamOp::Chain { .. })).map(|input| input.from);
            let counts = limit.and_then(|id| plan[id].op.rows_max().zip(progress.nodes.get(id.0 as usize)));
            matches!(plan[sink].op, StreamOp::Sink(_)) && counts.is_some_and(|(rows_max, node)| node.rows_out >= rows_max)
        };
        !plan.nodes.is_empty() && plan.outputs().all(is_complete)
    }
}
