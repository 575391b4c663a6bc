//! Failures and rejected rows, grouped by node and code so that a frequent error doesn't push out the others.

use serde::Serialize;

use crate::sample::{Plan, Problem, Sample};

const CAUSES_MAX: usize = 100;
const MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Debug, Serialize)]
struct Cause {
    /// The node that rejected rows; `None` for a failure of the job.
    node: Option<String>,
    #[serde(flatten)]
    problem: Problem,
    count: u64,
    first_ms: i64,
    last_ms: i64,
}

/// The newest cause first.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Errors(Vec<Cause>);

impl Errors {
    pub fn add(&mut self, node: Option<&str>, mut problem: Problem, count: u64, at_ms: i64) {
        problem.message.truncate(problem.message.floor_char_boundary(MESSAGE_BYTES_MAX));
        if let Some(known) = self.0.iter_mut().find(|cause| cause.node.as_deref() == node && cause.problem.code == problem.code) {
            known.problem = problem;
            known.count += count;
            known.last_ms = at_ms;
            return;
        }

        self.0.insert(0, Cause { node: node.map(str::to_owned), problem, count, first_ms: at_ms, last_ms: at_ms });
        self.0.truncate(CAUSES_MAX);
    }

    /// Adds the rows that a worker has rejected between two samples.
    pub fn add_rejected(&mut self, plan: &Plan, before: &Sample, now: &Sample, at_ms: i64) {
        for (at, (planned, node)) in plan.nodes.iter().zip(&now.nodes).enumerate() {
            for (problem, rows) in &node.rejected {
                let known = before.nodes.get(at).and_then(|node| node.rejected.iter().find(|(old, _)| old.code == problem.code));
                // A lower count belongs to a new run.
                let added = rows.checked_sub(known.map_or(0, |(_, rows)| *rows)).unwrap_or(*rows);
                if added > 0 {
                    self.add(Some(&planned.name), problem.clone(), added, at_ms);
                }
            }
        }
    }
}
