//! The job at one moment, merged over its workers.

use serde::Serialize;

use crate::rates::{CoreWindow, Load, STALE_MS};
use crate::sample::{Plan, RaftSample, Sample};

/// The workers of a running job wait for each other at every checkpoint. Only a longer wait is shown.
const WAIT_MS_MIN: i64 = 5_000;

/// What is known about one worker.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// Its last sample, without the cores.
    pub last: Sample,
    received_ms: Option<i64>,
    waiting_since_ms: i64,
    cores: Vec<CoreWindow>,
}

impl Reports {
    pub fn push(&mut self, mut sample: Sample, now_ms: i64) {
        self.cores.resize_with(sample.cores.len(), CoreWindow::default);
        for (window, core) in self.cores.iter_mut().zip(sample.cores.drain(..)) {
            window.push(core, now_ms);
        }

        if sample.waiting_for != self.last.waiting_for {
            self.waiting_since_ms = now_ms;
        }
        self.last = sample;
        self.received_ms = Some(now_ms);
    }

    fn expire(&mut self, now_ms: i64) {
        let has_ended = self.last.nodes.iter().all(|node| node.ended);
        for core in &mut self.cores {
            core.expire(now_ms, has_ended);
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Overview {
    pub uptime_ms: u64,
    pub workers: Vec<Worker>,
    /// The cores of all workers, in order.
    pub cores: Vec<Core>,
    pub nodes: Vec<Node>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Worker {
    pub is_reporting: bool,
    pub raft: Option<RaftSample>,
    pub waiting_for: Option<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Core {
    pub worker: usize,
    /// Its number in the job.
    pub id: usize,
    pub busy: f64,
    pub is_stalled: bool,
    pub state_bytes: u64,
    pub budget_bytes: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Node {
    #[serde(flatten)]
    pub load: Load,
    /// In the order of [`Overview::cores`].
    pub cores: Vec<Load>,
    /// The highest input rate of a core, divided by the mean.
    pub skew: Option<f32>,
    pub rows_in: u64,
    pub rows_out: u64,
    pub late_rows: u64,
    pub queued_bytes: u64,
    pub backlog: Option<u64>,
    pub waiting_for: Option<String>,
    pub ended: bool,
    pub watermark_ms: Option<i64>,
    pub lag_ms: Option<i64>,
    pub held_by: Option<Holder>,
}

/// The source instance with the lowest watermark upstream of a node.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Holder {
    pub source: usize,
    pub core: usize,
    pub split: Option<String>,
    #[serde(skip)]
    watermark_us: i64,
}

impl Overview {
    pub fn new(plan: &Plan, workers: &mut [Reports], now_ms: i64) -> Self {
        for reports in workers.iter_mut() {
            reports.expire(now_ms);
        }

        let mut nodes: Vec<Node> = Vec::with_capacity(plan.nodes.len());
        for (at, planned) in plan.nodes.iter().enumerate() {
            let upstream = planned.inputs.iter().filter_map(|edge| nodes.get(edge.from)?.held_by.clone());
            let holders = if planned.makes_watermarks() { source_holders(at, workers) } else { upstream.collect() };
            nodes.push(merge_node(at, workers, holders.into_iter().min_by_key(|holder| holder.watermark_us)));
        }

        let mut warnings: Vec<String> = workers.iter().flat_map(|reports| reports.last.warnings.clone()).collect();
        warnings.sort();
        warnings.dedup();

        let core = |(worker, id, window): (usize, usize, &CoreWindow)| Core {
            worker,
            id,
            busy: window.busy(),
            is_stalled: window.is_stalled,
            state_bytes: window.latest.state_bytes,
            budget_bytes: window.latest.budget_bytes,
        };

        Self {
            uptime_ms: all_cores(workers).map(|(.., window)| window.latest.elapsed_us / 1000).max().unwrap_or(0),
            workers: workers.iter().map(|reports| Worker::new(reports, now_ms)).collect(),
            cores: all_cores(workers).map(core).collect(),
            nodes,
            warnings,
        }
    }
}

impl Worker {
    fn new(reports: &Reports, now_ms: i64) -> Self {
        let current = reports.received_ms.filter(|at_ms| now_ms - at_ms <= STALE_MS).map(|_| &reports.last);
        let has_begun = reports.cores.iter().any(|core| core.latest.elapsed_us > 0);
        let is_routine = has_begun && now_ms - reports.waiting_since_ms < WAIT_MS_MIN;
        Self {
            is_reporting: current.is_some(),
            raft: current.and_then(|sample| sample.raft.clone()),
            waiting_for: current.filter(|_| !is_routine).and_then(|sample| sample.waiting_for.clone()),
        }
    }
}

/// Each core with its worker and its number in the job.
fn all_cores(workers: &[Reports]) -> impl Iterator<Item = (usize, usize, &CoreWindow)> {
    workers.iter().enumerate().flat_map(|(worker, Reports { cores, .. })| {
        cores.iter().enumerate().map(move |(at, window)| (worker, worker * cores.len() + at, window))
    })
}

fn source_holders(source: usize, workers: &[Reports]) -> Vec<Holder> {
    let holders = all_cores(workers).filter_map(|(_, core, window)| {
        let counters = window.latest.nodes.get(source)?;
        let watermark_us = counters.watermark_us.filter(|us| *us < i64::MAX)?;
        Some(Holder { source, core, split: counters.slowest_split.clone(), watermark_us })
    });
    holders.collect()
}

fn merge_node(at: usize, workers: &[Reports], held_by: Option<Holder>) -> Node {
    let cores: Vec<Load> = all_cores(workers).map(|(.., window)| window.load(at)).collect();
    let load = cores.iter().fold(Load::default(), Load::merge);
    let highest_rate = cores.iter().map(|core| core.rate_in).fold(0.0, f32::max);
    let counters = || all_cores(workers).filter_map(|(.., window)| window.latest.nodes.get(at));
    let samples = || workers.iter().filter_map(|reports| reports.last.nodes.get(at));
    let watermark_us = counters().filter_map(|node| node.watermark_us).min().filter(|us| ![i64::MIN, i64::MAX].contains(us));

    Node {
        load,
        skew: (cores.len() > 1 && load.rate_in > 0.0).then(|| highest_rate * cores.len() as f32 / load.rate_in),
        cores,
        rows_in: counters().map(|node| node.rows_in).sum(),
        rows_out: counters().map(|node| node.rows_out).sum(),
        late_rows: samples().map(|node| node.late_rows).sum(),
        queued_bytes: samples().map(|node| node.queued_bytes).sum(),
        backlog: samples().filter_map(|node| node.backlog).reduce(u64::saturating_add),
        waiting_for: samples().find_map(|node| node.waiting_for.clone()),
        ended: samples().filter(|node| node.ended).count() == workers.len(),
        watermark_ms: watermark_us.map(|us| us.div_euclid(1000)),
        lag_ms: watermark_us.and(samples().filter_map(|node| node.lag_us).max()).map(|us| us / 1000),
        held_by,
    }
}
