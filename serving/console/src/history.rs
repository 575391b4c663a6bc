//! The last 15 minutes of the job and of each node, for charts.

use std::collections::{HashSet, VecDeque};

use serde::Serialize;

use crate::overview::Overview;
use crate::rates::Load;
use crate::sample::Plan;

const HISTORY_MS: i64 = 15 * 60 * 1000;
/// Bounds the number of points, however often samples arrive.
const STEP_MS_MIN: i64 = 800;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Point {
    pub time_ms: i64,
    #[serde(flatten)]
    pub load: Load,
    pub lag_ms: Option<i64>,
}

impl Point {
    /// The whole job: rows that sources read, rows that reach sinks and views, and the mean load of the cores.
    pub fn of_job(plan: &Plan, job: &Overview, time_ms: i64) -> Self {
        let read: HashSet<usize> = plan.nodes.iter().flat_map(|node| &node.inputs).map(|edge| edge.from).collect();
        let busy = job.cores.iter().fold(0.0, |sum, core| sum + core.busy) / job.cores.len().max(1) as f64;
        let mut load = Load { busy: busy as f32, ..Load::default() };
        for (at, (planned, node)) in plan.nodes.iter().zip(&job.nodes).enumerate() {
            load.state_bytes += node.load.state_bytes;
            if planned.is_source() {
                load.rate_in += node.load.rate_in;
            } else if planned.is_sink() {
                load.rate_out += node.load.rate_out;
            } else if !read.contains(&at) {
                load.rate_out += node.load.rate_in;
            }
        }

        Self { time_ms, load, lag_ms: job.nodes.iter().filter_map(|node| node.lag_ms).max() }
    }
}

/// The job's point and those of its nodes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History(VecDeque<(Point, Vec<Point>)>);

impl History {
    pub fn is_due(&self, now_ms: i64) -> bool {
        self.0.back().is_none_or(|(last, _)| now_ms - last.time_ms >= STEP_MS_MIN)
    }

    pub fn push(&mut self, plan: &Plan, job: &Overview, time_ms: i64) {
        while self.0.front().is_some_and(|(first, _)| time_ms - first.time_ms >= HISTORY_MS) {
            self.0.pop_front();
        }
        let nodes = job.nodes.iter().map(|node| Point { time_ms, load: node.load, lag_ms: node.lag_ms });
        self.0.push_back((Point::of_job(plan, job, time_ms), nodes.collect()));
    }

    /// The points of a node, or of the job, that are later than `after_ms`.
    pub fn points(&self, node: Option<usize>, after_ms: i64) -> Vec<Point> {
        let recent = self.0.iter().filter(|(job, _)| job.time_ms > after_ms);
        recent.filter_map(|(job, nodes)| node.map_or(Some(job), |at| nodes.get(at))).copied().collect()
    }
}
