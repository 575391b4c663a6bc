//! What workers tell the console: names and counts, no rows.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How often each worker should be sampled.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A job's graph, as in the JSON of `EXPLAIN`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Inputs come before the nodes that read them.
    pub nodes: Vec<PlanNode>,
}

/// A source, operator or sink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanNode {
    /// Its unique name.
    pub name: String,
    /// `Source`, `Sink`, or the type of an operator.
    pub kind: String,
    /// What it computes.
    pub details: Vec<String>,
    /// Its time column.
    pub time: Option<String>,
    /// What it keeps in state.
    pub state: Option<String>,
    /// What limits that state.
    pub bound: String,
    /// Its incoming edges.
    pub inputs: Vec<Edge>,
}

impl PlanNode {
    pub(crate) fn is_source(&self) -> bool {
        self.inputs.is_empty()
    }

    pub(crate) fn makes_watermarks(&self) -> bool {
        self.is_source() && self.time.as_ref().is_some_and(|time| time.contains("(watermark "))
    }

    pub(crate) fn is_sink(&self) -> bool {
        self.kind == "Sink"
    }
}

/// An input of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Edge {
    /// The index of the node that writes.
    pub from: usize,
    /// How rows are routed between cores, such as `local` or `hash(id)`.
    pub exchange: String,
}

/// One worker at one moment. Counts are totals since the run began.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// The worker's index.
    pub worker: usize,
    /// `None` if the job has no Raft group.
    pub raft: Option<RaftSample>,
    /// What holds up the whole job, such as "worker 1 to join".
    pub waiting_for: Option<String>,
    /// Empty between runs.
    pub cores: Vec<CoreSample>,
    /// In the plan's order; empty between runs.
    pub nodes: Vec<NodeSample>,
    /// The last checkpoints; `None` if the job takes none.
    pub checkpoints: Option<Vec<CheckpointSample>>,
    /// Conditions that need attention, each as a sentence.
    pub warnings: Vec<String>,
}

/// A worker's view of the Raft group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RaftSample {
    /// Such as `leader` or `follower`.
    pub role: String,
    /// The current term.
    pub term: u64,
    /// The last committed log entry.
    pub commit_index: u64,
}

/// One core.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CoreSample {
    /// How long the core had run when it took these counts.
    pub elapsed_us: u64,
    /// How much of that it worked.
    pub busy_us: u64,
    /// Its state in memory.
    pub state_bytes: u64,
    /// The limit of that state.
    pub budget_bytes: u64,
    /// In the plan's order.
    pub nodes: Vec<Counters>,
}

/// One node on one core.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// Rows received or read.
    pub rows_in: u64,
    /// Rows emitted or written.
    pub rows_out: u64,
    /// The size of its state.
    pub state_bytes: u64,
    /// Time spent computing.
    pub busy_us: u64,
    /// Time under back-pressure.
    pub blocked_us: u64,
    /// Time spent waiting for an external system or the disk.
    pub waiting_us: u64,
    /// `i64::MIN` before the first and `i64::MAX` at the end; `None` for a source that is idle.
    pub watermark_us: Option<i64>,
    /// The split that holds a source's watermark back.
    pub slowest_split: Option<String>,
}

/// One node on all cores of a worker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeSample {
    /// Whether it has processed all its input.
    pub ended: bool,
    /// Bytes queued at its inputs.
    pub queued_bytes: u64,
    /// Rows that arrived after the watermark.
    pub late_rows: u64,
    /// How far its watermark is behind the clock.
    pub lag_us: Option<i64>,
    /// Records that a source has yet to read, or a sink to send.
    pub backlog: Option<u64>,
    /// What its connector waits for.
    pub waiting_for: Option<String>,
    /// For each error code, the last rejected row's error and the number of rows.
    pub rejected: Vec<(Problem, u64)>,
}

/// A worker's part in a completed checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CheckpointSample {
    /// The same on all workers.
    pub version: u64,
    /// Unix time.
    pub time_ms: i64,
    /// State written.
    pub bytes: u64,
    /// The longest time that a core stopped processing rows for it.
    pub pause_us: u64,
    /// Time until the state was written.
    pub write_us: u64,
    /// Time until all workers had stored it, which includes `write_us`.
    pub total_us: u64,
}

/// An error of the job or of a query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Problem {
    /// `TR-nnnn`.
    pub code: String,
    /// What went wrong.
    pub message: String,
    /// What to do.
    pub hint: Option<String>,
}
