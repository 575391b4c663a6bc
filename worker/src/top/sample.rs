//! A running job at one moment, as `tiderace run` sends it to `tiderace top`. It has names and counts, no rows.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tiderace_console::CpuLimit;
use tiderace_engine::runtime::{Job, JobProgress, NodeKind};

use crate::output::progress::silence_text;

/// A shorter queue is just rows in flight, not a backlog.
const BACKLOG_BYTES: u64 = 128 << 10;

/// Counts are totals since the job's start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sample {
    pub job: String,
    pub process: u32,
    pub elapsed_ms: u64,
    /// Checkpoints completed by this process; `None` if the job takes none.
    pub checkpoints: Option<u64>,
    /// The local directory of its checkpoints, as an absolute path.
    pub checkpoint_directory: Option<PathBuf>,
    pub cores: Vec<CoreSample>,
    pub nodes: Vec<NodeSample>,
    /// A sentence for each source that keeps windows open.
    pub silences: Vec<String>,
    /// What keeps the job from processing its first rows.
    pub waiting_for: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CoreSample {
    pub busy_ms: u64,
    pub idle_ms: u64,
    pub state_bytes: u64,
    pub budget_bytes: u64,
    pub pages_read: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeSample {
    pub name: String,
    pub is_sink: bool,
    pub rows_in: u64,
    pub rows_out: u64,
    /// Late and refused rows.
    pub rows_dropped: u64,
    pub state_bytes: u64,
    pub queued_bytes: u64,
    pub watermark_us: i64,
}

impl Sample {
    /// Whether a user means this job: by its name or its process ID.
    pub fn is_named(&self, name: &str) -> bool {
        name == self.job || name == self.process.to_string()
    }

    pub fn of(name: &str, job: &Job) -> Self {
        let silences = job.silent_sources().iter().map(silence_text).collect();
        Self::new(name, &job.progress(), job.completed_checkpoints().map(|(count, _)| count), silences)
    }

    pub fn new(name: &str, now: &JobProgress, checkpoints: Option<u64>, silences: Vec<String>) -> Self {
        let cores = now.cores.iter().map(|core| CoreSample {
            busy_ms: core.busy.as_millis() as u64,
            idle_ms: core.idle.as_millis() as u64,
            state_bytes: core.state_bytes,
            budget_bytes: core.budget_bytes,
            pages_read: core.state_io.map_or(0, |io| io.pages_read),
        });

        let nodes = now.nodes.iter().map(|node| NodeSample {
            name: node.name.clone(),
            is_sink: node.kind == NodeKind::Sink,
            rows_in: node.rows_in,
            rows_out: node.rows_out,
            rows_dropped: node.late_rows + node.rejected.iter().map(|(_, rows)| rows).sum::<u64>(),
            state_bytes: node.state_bytes,
            queued_bytes: node.queued_bytes,
            watermark_us: node.watermark.0,
        });

        Self {
            job: name.to_owned(),
            process: std::process::id(),
            elapsed_ms: now.elapsed.as_millis() as u64,
            checkpoints,
            checkpoint_directory: None,
            cores: cores.collect(),
            nodes: nodes.collect(),
            silences,
            waiting_for: None,
        }
    }

    /// The share of its time that each core has worked since `before`.
    pub fn busy_shares(&self, before: &Self) -> Vec<f64> {
        let share = |(now, then): (&CoreSample, &CoreSample)| {
            let busy = now.busy_ms.saturating_sub(then.busy_ms);
            let idle = now.idle_ms.saturating_sub(then.idle_ms);
            busy as f64 / (busy + idle).max(1) as f64
        };
        self.cores.iter().zip(&before.cores).map(share).collect()
    }

    /// What the job is waiting for, or else its bottleneck since `before`.
    pub fn status(&self, before: &Self) -> String {
        match &self.waiting_for {
            Some(what) => format!("waiting for {what}"),
            None => format!("limited by {}", self.bottleneck(before)),
        }
    }

    fn bottleneck(&self, before: &Self) -> String {
        if self.cores.iter().zip(&before.cores).any(|(now, then)| now.pages_read > then.pages_read) {
            return "state on disk (more --memory helps)".to_owned();
        }

        match CpuLimit::of(&self.busy_shares(before)) {
            Some(limit) if limit.is_skewed => return format!("core {} (it has most of the keys or splits)", limit.core),
            Some(_) => return "CPU".to_owned(),
            None => {}
        }

        // Cores with time to spare leave rows in a queue only if its reader waits for an external system.
        let waiting = self
            .nodes
            .iter()
            .zip(&before.nodes)
            .rev()
            .find(|(now, then)| now.queued_bytes.min(then.queued_bytes) >= BACKLOG_BYTES);

        match waiting {
            Some((node, _)) if node.is_sink => format!("the sink `{}`", node.name),
            Some((node, _)) => format!("`{}`", node.name),
            None => "its input".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bottleneck(busy_ms: [u64; 2], pages_read: u64, queued_bytes: [u64; 2]) -> String {
        let nodes = |queued_bytes| vec![NodeSample { name: "out".into(), is_sink: true, queued_bytes, ..Default::default() }];
        let cores = busy_ms.map(|busy_ms| CoreSample { busy_ms, idle_ms: 1000 - busy_ms, pages_read, ..Default::default() });
        let before = Sample { cores: vec![CoreSample::default(); 2], nodes: nodes(queued_bytes[0]), ..Default::default() };
        Sample { cores: cores.into(), nodes: nodes(queued_bytes[1]), ..Default::default() }.bottleneck(&before)
    }

    #[test]
    fn each_bottleneck_is_told_from_the_others() {
        assert_eq!(bottleneck([990, 950], 0, [9, 9]), "CPU");
        assert!(bottleneck([100, 990], 0, [0, 0]).starts_with("core 1"));
        assert!(bottleneck([990, 990], 5, [0, 0]).starts_with("state on disk"));
        assert_eq!(bottleneck([10, 10], 0, [BACKLOG_BYTES; 2]), "the sink `out`");
        assert_eq!(bottleneck([10, 10], 0, [9, 9]), "its input");
        assert_eq!(bottleneck([10, 10], 0, [0, BACKLOG_BYTES]), "its input");
    }
}
