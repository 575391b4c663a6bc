//! Describes a job's plan, progress and Raft state to the console.

use std::time::Duration;

use tiderace_cluster::Status;
use tiderace_console::{CheckpointSample, CoreSample, Counters, NodeSample, Plan, Problem, RaftSample, Sample};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::{ExplainFormat, JobPlan};
use tiderace_engine::runtime::{CompletedCheckpoint, CoreActivity, Job, NodeProgress};

use crate::text::silence_text;

pub fn plan(plan: &JobPlan) -> Plan {
    serde_json::from_str(&plan.explain(ExplainFormat::Json)).unwrap_or_else(|error| {
        tracing::warn!(%error, "the console cannot show the job's graph");
        Plan::default()
    })
}

pub fn problem(error: &Diagnostic) -> Problem {
    Problem { code: error.code.to_string(), message: error.message.clone(), hint: error.hint.clone() }
}

/// Samples this worker. `job` is `None` between runs.
pub fn sample(worker: usize, job: Option<&Job>, raft: Option<&Status>) -> Sample {
    let raft =
        raft.map(|raft| RaftSample { role: raft.role.as_str().to_owned(), term: raft.term, commit_index: raft.commit_index });
    let Some(job) = job else {
        return Sample { worker, raft, waiting_for: Some(format!("worker {worker} to start")), ..Sample::default() };
    };

    let progress = job.progress();
    let mut nodes: Vec<NodeSample> = progress.nodes.iter().map(node).collect();
    let mut warnings: Vec<String> = job.silent_sources().iter().map(silence_text).collect();
    for (kind, name, status) in job.connectors() {
        match progress.nodes.iter().position(|node| node.kind == kind && node.name == name) {
            Some(at) => {
                nodes[at].backlog = status.behind;
                nodes[at].waiting_for = status.waits_for;
            }
            None => warnings.extend(status.waits_for.map(|what| format!("lookup table `{name}` is waiting for {what}"))),
        }
    }

    let cores = job.activity().into_iter().map(core).collect();
    let checkpoints = job.checkpoint_stats().map(|_| job.checkpoint_history().iter().map(checkpoint).collect());
    Sample { worker, raft, waiting_for: waiting_for(job), cores, nodes, checkpoints, warnings }
}

fn waiting_for(job: &Job) -> Option<String> {
    job.waiting_for()
        .or_else(|| job.checkpoint_waits_for().map(|what| format!("a checkpoint, which waits for {what}")))
        .or_else(|| (!job.is_open()).then(|| "its state to load and its sources to open".to_owned()))
}

fn node(node: &NodeProgress) -> NodeSample {
    NodeSample {
        ended: node.ended,
        queued_bytes: node.queued_bytes,
        late_rows: node.late_rows,
        lag_us: node.lag_us,
        rejected: node.rejected.iter().map(|(code, rows)| (rejection(node, *code), *rows)).collect(),
        ..NodeSample::default()
    }
}

fn rejection(node: &NodeProgress, code: Code) -> Problem {
    let last = node.last_rejected.iter().find(|last| last.code == code).map(|last| {
        let position = last.position.map(|position| format!(":{position}")).unwrap_or_default();
        format!("{}{position}: {}", last.origin, last.message)
    });
    Problem { code: code.to_string(), message: last.unwrap_or_else(|| "rows were rejected".to_owned()), hint: None }
}

fn core(CoreActivity { core, nodes, .. }: CoreActivity) -> CoreSample {
    let nodes = nodes.into_iter().map(|node| Counters {
        rows_in: node.rows_in,
        rows_out: node.rows_out,
        state_bytes: node.state_bytes,
        busy_us: micros(node.busy),
        blocked_us: micros(node.blocked),
        waiting_us: micros(node.waiting),
        watermark_us: node.watermark.map(|watermark| watermark.0),
        slowest_split: node.slowest_split,
    });

    CoreSample {
        elapsed_us: micros(core.busy + core.idle),
        busy_us: micros(core.busy),
        state_bytes: core.state_bytes,
        budget_bytes: core.budget_bytes,
        nodes: nodes.collect(),
    }
}

fn checkpoint(completed: &CompletedCheckpoint) -> CheckpointSample {
    CheckpointSample {
        version: completed.version,
        time_ms: completed.time_us / 1000,
        bytes: completed.bytes,
        pause_us: micros(completed.pause),
        write_us: micros(completed.write),
        total_us: micros(completed.write + completed.commit),
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}
