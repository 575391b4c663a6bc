//! `EXPLAIN ANALYZE`: a statement that is run for a while, without its sinks, to show what each node did.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::ArrayRef;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde::Serialize;

use super::{ExplainFormat, Explanation};
use crate::connect::{Options, Secrets, TableSpec, blackhole};
use crate::error::{Code, Diagnostic, Result};
use crate::runtime::graph::{Graph, Role};
use crate::runtime::{HotKey, Job, NodeProfile, NodeProgress, Profile, RunOptions};
use crate::settings::version::PlanRule;
use crate::stream::plan::StreamPlan;

/// How often to check whether the input has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An `EXPLAIN ANALYZE` that is planned. Nothing is read before [`run`](Self::run).
#[derive(Debug)]
pub struct Analysis {
    pub(crate) graph: Graph,
    pub(crate) plan: StreamPlan,
    pub(crate) withheld: Vec<PlanRule>,
    pub(crate) format: ExplainFormat,
    pub(crate) duration: Duration,
    pub(crate) secrets: Secrets,
}

impl Analysis {
    /// Runs the statement until its input ends, or for `explain.duration`; returns its plan with what was measured. It begins without
    /// state, and neither writes to a sink nor touches the checkpoints of `options`.
    #[doc(hidden)]
    pub fn measure(&self, options: RunOptions) -> Result<String> {
        let mut measured = Vec::new();
        if !self.plan.nodes.is_empty() {
            let compiled_before = self.compiled_rows();
            let profile = Arc::<Profile>::default();
            let options = RunOptions { checkpoints: None, profile: Some(profile.clone()), ..options };
            let job = Job::launch(None, self.without_sinks()?, options, None);
            let began = Instant::now();
            while !job.is_finished() && began.elapsed() < self.duration {
                std::thread::sleep(POLL_INTERVAL);
            }
            job.stop();

            let report = job.wait().map_err(|error| self.secrets.redact_diagnostic(error))?;
            let profiles = profile.nodes();
            let busy: Duration = profiles.iter().map(|node| node.busy).sum();
            let nodes = report.progress.nodes.iter().zip(&profiles);
            measured.extend(nodes.map(|(progress, profile)| Measured::new(progress, profile, busy, &self.secrets)));
            for ((node, after), before) in measured.iter_mut().zip(self.compiled_rows()).zip(compiled_before) {
                node.compiled_rows = after - before;
            }
        }

        Ok(Explanation { plan: &self.plan, withheld: &self.withheld, measured: &measured }.render(self.format))
    }

    /// For each node, the rows that compiled code has computed in all runs. Clones of a chain share that count.
    fn compiled_rows(&self) -> Vec<u64> {
        self.plan.nodes.iter().map(|node| node.op.clone().chain_mut().map_or(0, |chain| chain.compiled_rows())).collect()
    }

    fn without_sinks(&self) -> Result<Graph> {
        let make = blackhole::SPEC.sink.ok_or_else(|| Diagnostic::new(Code::Internal, "connector 'blackhole' has no sink"))?;
        let mut graph = self.graph.clone();
        for node in &mut graph.nodes {
            if let Role::Sink(spec) = &mut node.role {
                spec.sink = make(&TableSpec {
                    name: "EXPLAIN ANALYZE",
                    schema: node.schema.clone(),
                    physical: node.schema.clone(),
                    metadata: Vec::new(),
                    primary_key: Vec::new(),
                    partitioned_by: Vec::new(),
                    options: &Options::default(),
                })?;
            }
        }

        Ok(graph)
    }
}

/// What a node did, over all cores.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measured {
    rows_in: u64,
    rows_out: u64,
    late_rows: u64,
    rejected_rows: u64,
    /// The most rows that compiled code computed for any one step.
    compiled_rows: u64,
    busy_seconds: f64,
    /// The node's share of the total busy time.
    busy_share: f64,
    state_bytes: u64,
    peak_state_bytes: u64,
    hot_keys: Vec<ShownKey>,
}

#[derive(Clone, Debug, Serialize)]
struct ShownKey {
    input: usize,
    key: String,
    rows: u64,
}

impl Measured {
    fn new(progress: &NodeProgress, profile: &NodeProfile, all_busy: Duration, secrets: &Secrets) -> Self {
        let shown = |hot: &HotKey| ShownKey { input: hot.port, key: secrets.redact(&key_text(&hot.key)), rows: hot.rows };
        Self {
            rows_in: progress.rows_in,
            rows_out: progress.rows_out,
            late_rows: progress.late_rows,
            rejected_rows: progress.rejected.iter().map(|(_, rows)| rows).sum(),
            compiled_rows: 0,
            busy_seconds: profile.busy.as_secs_f64(),
            busy_share: profile.busy.div_duration_f64(all_busy.max(Duration::from_nanos(1))),
            state_bytes: progress.state_bytes,
            peak_state_bytes: profile.peak_state_bytes.max(progress.state_bytes),
            hot_keys: profile.hot_keys.iter().map(shown).collect(),
        }
    }

    /// Human-readable lines for a node with `inputs` inputs.
    pub(crate) fn lines(&self, inputs: usize) -> Vec<String> {
        let mut rows = format!("rows: {} in, {} out", self.rows_in, self.rows_out);
        for (count, what) in [(self.late_rows, "late"), (self.rejected_rows, "rejected")] {
            if count > 0 {
                rows += &format!(", {count} {what}");
            }
        }

        let mut lines = vec![rows, format!("busy: {:.1} ms ({:.0} %)", self.busy_seconds * 1e3, self.busy_share * 100.0)];
        if self.compiled_rows > 0 {
            lines.push(format!("compiled: {} rows", self.compiled_rows));
        }

        if self.peak_state_bytes > 0 {
            lines.push(format!("state bytes: {} at most, {} at the end", self.peak_state_bytes, self.state_bytes));
        }

        lines.extend(self.hot_keys.iter().map(|hot| {
            let input = if inputs > 1 { format!(" of input {}", hot.input + 1) } else { String::new() };
            let percent = hot.rows as f64 * 100.0 / self.rows_in.max(1) as f64;
            format!("hot key{input}: ({}), {} rows ({percent:.0} %)", hot.key.escape_debug(), hot.rows)
        }));

        lines
    }
}

fn key_text(key: &[ArrayRef]) -> String {
    let options = FormatOptions::default().with_null("NULL");
    let value = |column: &ArrayRef| ArrayFormatter::try_new(column, &options).ok()?.value(0).try_to_string().ok();
    let values: Option<Vec<String>> = key.iter().map(value).collect();
    values.filter(|values| !values.is_empty()).map_or_else(|| "…".to_owned(), |values| values.join(", "))
}
