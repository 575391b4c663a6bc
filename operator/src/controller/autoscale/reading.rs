//! What the metrics of a job's workers say at one moment.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tiderace_crds::v1alpha1::LastCheckpoint;

/// The metrics of all workers of a job.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    pub(super) workers: Vec<Worker>,
    pub(super) sources: BTreeMap<String, Source>,
    /// Whether rows wait in front of a sink, or a sink waits for its server.
    pub(super) is_sink_blocked: bool,
    /// The rows that the sinks were given, and those of them that are not at their targets yet.
    pub(super) rows_out: f64,
    pub(super) unsent_rows: f64,
    is_standing_still: bool,
    /// Whether state that exceeds memory goes to disk.
    pub(super) can_spill: bool,
    /// Whether a worker does the work of another, which its metrics leave out.
    has_hosted: bool,
    pub(super) checkpoint_interval_seconds: f64,
    /// What was written for the last checkpoint, and the size of all state in it, which older images don't report.
    pub(super) checkpoint_bytes: Option<f64>,
    pub(super) state_bytes: Option<f64>,
    /// Positive if a rescale rewrites all state. In older images it always does.
    pub(super) rewrites_state: Option<f64>,
    checkpoint_version: Option<f64>,
    checkpoint_seconds: Option<f64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Worker {
    pub cores: BTreeMap<String, Core>,
    pub rows_in: f64,
    pub throttled_seconds: f64,
    /// The most partitions that it has of one source.
    pub partitions: f64,
    /// Changes when the worker starts again or returns to a checkpoint.
    pub run: (f64, f64),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Core {
    pub busy_seconds: f64,
    pub idle_seconds: f64,
    pub state_bytes: f64,
    pub budget_bytes: f64,
}

/// A source, over all workers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Source {
    pub rows_in: f64,
    pub partitions: f64,
    pub backlog: Option<f64>,
    pub lag_seconds: Option<f64>,
}

impl Reading {
    /// Reads one page of metrics for each worker.
    pub(crate) fn of(pages: &[String]) -> Self {
        let mut reading = Self::default();
        for page in pages {
            let mut worker = Worker::default();
            for (series, value) in page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' ')) {
                if let Some(value) = value.parse::<f64>().ok().filter(|value| value.is_finite()) {
                    reading.add(&mut worker, series, value);
                }
            }
            reading.workers.push(worker);
        }

        reading
    }

    fn add(&mut self, worker: &mut Worker, series: &str, value: f64) {
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let label = |key: &str| {
            let rest = labels.split_once(&format!("{key}=\"")).map_or("", |(_, rest)| rest);
            rest.split('"').next().unwrap_or_default().to_owned()
        };
        let add = |sum: &mut Option<f64>| *sum = Some(sum.unwrap_or(0.0) + value);

        let raise = |most: &mut Option<f64>| *most = Some(most.map_or(value, |most| most.max(value)));
        match name {
            "tiderace_core_busy_seconds_total" => worker.cores.entry(label("core")).or_default().busy_seconds = value,
            "tiderace_core_idle_seconds_total" => worker.cores.entry(label("core")).or_default().idle_seconds = value,
            "tiderace_throttled_seconds_total" => worker.throttled_seconds = value,
            "tiderace_state_bytes" => worker.cores.entry(label("core")).or_default().state_bytes = value,
            "tiderace_state_budget_bytes" => worker.cores.entry(label("core")).or_default().budget_bytes = value,
            "tiderace_rows_in_total" => {
                worker.rows_in += value;
                self.sources.entry(label("source")).or_default().rows_in += value;
            }
            "tiderace_source_partitions" => {
                worker.partitions = worker.partitions.max(value);
                self.sources.entry(label("source")).or_default().partitions += value;
            }
            "tiderace_connector_behind_records" if label("kind") == "source" => {
                add(&mut self.sources.entry(label("node")).or_default().backlog);
            }
            "tiderace_connector_behind_records" => self.unsent_rows += value,
            "tiderace_rows_out_total" => self.rows_out += value,
            "tiderace_standing_still" => self.is_standing_still |= value > 0.0,
            "tiderace_checkpoint_interval_seconds" => self.checkpoint_interval_seconds = value,
            "tiderace_lag_seconds" if label("kind") == "source" => {
                raise(&mut self.sources.entry(label("node")).or_default().lag_seconds);
            }
            "tiderace_node_queued_bytes" | "tiderace_connector_waiting" if label("kind") == "sink" => {
                self.is_sink_blocked |= value > 0.0;
            }
            "tiderace_io_backend" => self.can_spill = true,
            "tiderace_hosted_workers" => self.has_hosted |= value > 0.0,
            "tiderace_start_time_seconds" => worker.run.0 = value,
            "tiderace_run" => worker.run.1 = value,
            "tiderace_checkpoint_version" => raise(&mut self.checkpoint_version),
            "tiderace_checkpoint_timestamp_seconds" => raise(&mut self.checkpoint_seconds),
            "tiderace_checkpoint_size_bytes" => add(&mut self.checkpoint_bytes),
            "tiderace_checkpoint_state_bytes" => add(&mut self.state_bytes),
            "tiderace_rescale_rewrites_state" => raise(&mut self.rewrites_state),
            _ => {}
        }
    }

    /// A job that waits for its sources is idle, whatever input is piling up.
    fn shows_load(&self) -> bool {
        !self.has_hosted && (!self.is_standing_still || self.is_sink_blocked)
    }

    /// Whether the same workers have run without interruption since `before`, so that the counters can be compared.
    pub(super) fn continues(&self, before: &Self) -> bool {
        let is_same = |(now, before): (&Worker, &Worker)| {
            now.run == before.run
                && now.rows_in >= before.rows_in
                && now.cores.len() == before.cores.len()
                && now.cores.values().zip(before.cores.values()).all(|(now, before)| now.idle_seconds >= before.idle_seconds)
        };

        self.shows_load()
            && before.shows_load()
            && self.workers.len() == before.workers.len()
            && self.workers.iter().zip(&before.workers).all(is_same)
    }

    pub(crate) fn last_checkpoint(&self) -> Option<LastCheckpoint> {
        let mut last = LastCheckpoint::default();
        last.time = Some(Time(Timestamp::from_second(self.checkpoint_seconds.filter(|at| *at > 0.0)? as i64).ok()?));
        last.version = self.checkpoint_version.map(|n| n as u64);
        last.bytes = self.checkpoint_bytes.map(|n| n as u64);
        Some(last)
    }
}
