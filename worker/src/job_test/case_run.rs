//! Runs one case: the job's graph with the timeline in place of its sources and memory in place of its sinks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_engine::connect::memory::{MemoryOutput, Timeline};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::Role;
use tiderace_engine::runtime::{Job, RunOptions};

use super::job::{TestedJob, sink_name};
use super::one_core_source::OneCoreSource;
use super::sink_rows::{SinkRow, Written, of_view, sort};

/// How long to wait for an aborted job before abandoning its threads.
const ABORT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a view of a job that has ended may take to answer.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// The state memory budget of a case; ample for any test of SQL.
const STATE_BYTES: usize = 1 << 30;

/// The results of running a case.
pub(super) struct Ran {
    sinks: BTreeMap<String, Vec<Written>>,
    views: BTreeMap<String, Vec<SinkRow>>,
    /// Rows that came too late for a window.
    pub late: u64,
    /// Rows that the job rejected without failing.
    pub rejected: u64,
}

/// How a case's job ended.
pub(super) enum Ending {
    Ended(Ran),
    Failed(Diagnostic),
    /// It took longer than the timeout.
    TimedOut,
}

/// Runs the job over `timeline` on `cores` cores.
pub(super) fn run(job: &TestedJob, mut plan: JobPlan, timeline: &Timeline, cores: usize, timeout: Duration) -> Ending {
    let mut sinks: BTreeMap<String, Vec<Written>> = BTreeMap::new();
    let names: Vec<String> = plan.graph.nodes.iter().map(|node| sink_name(&plan.graph.nodes, node).to_owned()).collect();
    for (node, name) in plan.graph.nodes.iter_mut().zip(names) {
        match &mut node.role {
            Role::Source(spec) => {
                let is_table = plan.tables.iter().any(|table| table.name == node.name);
                spec.source = if is_table {
                    Arc::new(OneCoreSource::new(timeline, &node.name, &spec.source))
                } else {
                    timeline.with_clock(&spec.source)
                };
                // Sources are aligned using the wall clock, which has no meaning here.
                if let Some(watermark) = &mut spec.watermark {
                    watermark.max_drift = None;
                }
            }
            Role::Sink(spec) => {
                let output = MemoryOutput::default();
                spec.sink = output.sink();
                sinks.entry(name).or_default().push(Written { output, mode: spec.mode, key: spec.key.clone() });
            }
            Role::Operator(_) | Role::Union => {}
        }
    }
    let options = RunOptions {
        name: "test".to_owned(),
        cores,
        memory_bytes: STATE_BYTES,
        interval_ms: 1,
        pin: false,
        max_parallelism: job.file.max_parallelism,
        start_us: Some(timeline.start_us()),
        ..RunOptions::default()
    };

    for view in plan.views.values() {
        view.start(cores);
    }

    let started = Instant::now();
    let running = Job::launch(None, plan.graph, options, None);
    let mut pause = Duration::from_micros(50);
    loop {
        // The clock is read last, so a case that took too long has timed out even if it ended between two polls.
        let is_finished = running.is_finished();
        if started.elapsed() >= timeout {
            running.abort();
            let deadline = Instant::now() + ABORT_TIMEOUT;
            while !running.is_finished() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
            running.abandon();
            return Ending::TimedOut;
        }

        if is_finished {
            break;
        }

        // A source that was stopped before its first answer would hold event time back.
        if timeline.is_through() && running.is_open() {
            running.stop();
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(5));
    }

    let progress = match running.wait() {
        Ok(report) => report.progress,
        Err(error) => return Ending::Failed(running.refused_record().map_or(error.clone(), |record| record.told_with(error))),
    };

    let mut views = BTreeMap::new();
    for (name, view) in &plan.views {
        match view.snapshot(VIEW_TIMEOUT).and_then(|(_, batches)| of_view(&batches)) {
            Ok(rows) => drop(views.insert(name.clone(), rows)),
            Err(error) => return Ending::Failed(error),
        }
    }

    let late = progress.nodes.iter().map(|node| node.late_rows).sum();
    let rejected = progress.nodes.iter().flat_map(|node| &node.rejected).map(|(_, rows)| rows).sum();
    Ending::Ended(Ran { sinks, views, late, rejected })
}

impl Ran {
    /// The output of a sink or the contents of a view: every change, or the final rows.
    pub fn rows(&self, sink: &str, is_changes: bool) -> Result<Vec<SinkRow>> {
        let mut rows = Vec::new();
        match (self.sinks.get(sink), self.views.get(sink)) {
            (Some(written), _) => {
                for one in written {
                    rows.extend(if is_changes { one.changes()? } else { one.last()? });
                }
            }
            (None, Some(view)) if !is_changes => rows.clone_from(view),
            (None, Some(_)) => {
                let message = format!("cannot compare the changes of `{sink}`, which is a materialized view");
                return Err(Diagnostic::new(Code::InvalidTest, message).hint("remove `changes: true`"));
            }
            (None, None) => return Err(Diagnostic::new(Code::Internal, format!("unknown sink `{sink}`"))),
        }

        sort(&mut rows);
        Ok(rows)
    }
}
