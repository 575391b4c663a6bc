//! The autoscaler over simulated days. The job is a queue with a capacity, and is seen only through its workers' metrics.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::f64::consts::TAU;
use std::fmt::Write as _;

use jiff::Timestamp;
use serde_json::{Value, json};
use tiderace_crds::v1alpha1::{AutoscaleStatus, RescaleResult};

use super::history::{self, RESCALES_MAX, Setback};
use super::{Monitor, Policy, Reading, step};

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const TICK: i64 = 30;
/// The rows per second that one worker can process.
const SPEED: f64 = 1000.0;
const BUDGET_BYTES: f64 = 1e9;

/// How a job behaves.
#[derive(Clone, Copy)]
struct Model {
    /// The share of the work that stays on one core, whatever the size.
    hot_share: f64,
    /// Capacity grows with the workers to this power.
    efficiency: f64,
    /// The share of the time in which other pods take the CPU.
    throttled_share: f64,
    sink_rate: f64,
    /// Whether a slow sink shows in the metrics.
    is_sink_visible: bool,
    /// The rate at which an outbox of any size is emptied.
    outbox_rate: f64,
    /// The most that one worker can fetch.
    fetch_rate: f64,
    /// 0 for a source that only worker 0 reads.
    partitions: u32,
    /// Without a backlog, the source reports a lag that includes this delay of its watermark.
    watermark_delay: Option<f64>,
    state_bytes: f64,
    /// Whether an earlier release has written the state.
    is_rewritten: bool,
    pause_seconds: i64,
    /// The most workers that the cluster has room for.
    room: u32,
}

const PLAIN: Model = Model {
    hot_share: 0.0,
    efficiency: 0.9,
    throttled_share: 0.0,
    sink_rate: f64::INFINITY,
    is_sink_visible: true,
    outbox_rate: f64::INFINITY,
    fetch_rate: f64::INFINITY,
    partitions: 64,
    watermark_delay: None,
    state_bytes: 1e6,
    is_rewritten: false,
    pause_seconds: 30,
    room: u32::MAX,
};

struct Simulation {
    model: Model,
    policy: Policy,
    monitor: Monitor,
    status: AutoscaleStatus,
    now: i64,
    backlog: f64,
    outbox: f64,
    /// Busy seconds and rows of each worker, since `started`.
    workers: Vec<(f64, f64)>,
    started: i64,
    /// The rescales that were carried out: when, and to which size.
    rescales: Vec<(i64, u32)>,
    events: Vec<&'static str>,
    worker_seconds: i64,
    /// The longest that a row has waited.
    lag_max: f64,
    /// The largest backlog with which the job has shrunk.
    backlog_at_shrink_max: f64,
}

impl Simulation {
    fn new(model: Model, workers: u32, autoscale: Value) -> Self {
        let spec = json!({"sql": {"inline": "SELECT 1"}, "storage": {"size": "100Gi"}, "autoscale": autoscale});
        let mut status = AutoscaleStatus::default();
        status.replicas = workers;

        Self {
            model,
            policy: Policy::of(&serde_json::from_value(spec).unwrap()),
            monitor: Monitor::default(),
            status,
            now: 0,
            backlog: 0.0,
            outbox: 0.0,
            workers: vec![(0.0, 0.0); workers as usize],
            started: 0,
            rescales: Vec::new(),
            events: Vec::new(),
            worker_seconds: 0,
            lag_max: 0.0,
            backlog_at_shrink_max: 0.0,
        }
    }

    fn of(model: Model, workers: u32) -> Self {
        Self::new(model, workers, json!({"maxReplicas": 16}))
    }

    fn size(&self) -> u32 {
        self.workers.len() as u32
    }

    fn sizes(&self) -> Vec<u32> {
        self.rescales.iter().map(|(_, size)| *size).collect()
    }

    fn count(&self, reason: &str) -> usize {
        self.events.iter().filter(|event| **event == reason).count()
    }

    /// Runs for so long with this many rows per second, as a function of the time.
    fn run(&mut self, seconds: i64, rate: impl Fn(i64) -> f64) {
        let end = self.now + seconds;
        while self.now < end {
            let pages = self.work(rate(self.now));
            let now = Timestamp::from_second(self.now).unwrap();
            self.monitor.watch("job", self.rescales.len() as u64, self.policy);
            self.monitor.record("job", now, Reading::of(&pages));

            let (status, events) = step::decide(&self.policy, &self.status, self.monitor.load("job", now).as_ref(), now);
            self.status = status;
            self.events.extend(events.iter().map(|event| event.reason));
            if self.status.replicas != self.size() {
                self.rescale(rate(self.now), now);
            }
            assert!((self.policy.replicas_min..=self.policy.replicas_max).contains(&self.size()));
            assert!(self.status.history.len() <= RESCALES_MAX);
        }
    }

    fn rescale(&mut self, rate: f64, now: Timestamp) {
        let from = self.size();
        let to = self.status.replicas;
        let pause = self.model.pause_seconds;
        if to > self.model.room {
            let event = history::abandon(&mut self.status, Setback::Blocked("no room".to_owned()), from, now);
            return self.events.push(event.unwrap().reason);
        }

        if to < from {
            self.backlog_at_shrink_max = self.backlog_at_shrink_max.max(self.backlog);
        }

        self.rescales.push((self.now, to));
        self.backlog += rate * pause as f64;
        self.now += pause;
        self.workers = vec![(0.0, 0.0); to as usize];
        self.started = self.now;
        history::resume(&mut self.status, pause as u32).unwrap();
        history::in_progress(&mut self.status).unwrap().result = RescaleResult::Completed;
    }

    /// Lets a tick pass, and returns the metrics of each worker.
    fn work(&mut self, arrival: f64) -> Vec<String> {
        let model = self.model;
        let size = self.size();
        let seconds = TICK as f64;
        let spread = (1.0 - model.hot_share) / f64::from(size).powf(model.efficiency);

        let readers = size.min(model.partitions.max(1));
        let capacity = (SPEED / (model.hot_share + spread)).min(model.sink_rate).min(model.fetch_rate * f64::from(readers));
        let rows = (self.backlog + arrival * seconds).min(capacity * seconds);
        self.backlog += arrival * seconds - rows;
        self.outbox = (self.outbox + rows - model.outbox_rate * seconds).max(0.0);

        // With the rows that wait for a checkpoint, every ten minutes.
        let unsent = (self.outbox + rows / seconds * (self.now % 600) as f64) / f64::from(size);
        self.now += TICK;
        self.worker_seconds += TICK * i64::from(size);
        self.lag_max = self.lag_max.max(self.backlog / capacity);
        let is_sink_blocked = model.is_sink_visible && capacity == model.sink_rate && self.backlog > 0.0;

        let mut pages = Vec::new();
        for (ordinal, (busy, read)) in (0..).zip(&mut self.workers) {
            *busy += rows * (spread + if ordinal == 0 { model.hot_share } else { 0.0 }) / SPEED;
            let share = if ordinal < readers { 1.0 / f64::from(readers) } else { 0.0 };
            *read += rows * share;

            // Rounded, so that the errors of these sums don't make the counter fall.
            let idle = (((self.now - self.started) as f64 - *busy) * 1000.0).round() / 1000.0;
            let state = model.state_bytes / f64::from(size);
            let partitions = (model.partitions + size - 1 - ordinal) / size;
            let throttled = (self.now - self.started) as f64 * model.throttled_share;
            let mut page = format!(
                "tiderace_throttled_seconds_total {throttled}\n\
                 tiderace_core_busy_seconds_total{{core=\"0\"}} {busy}\ntiderace_core_idle_seconds_total{{core=\"0\"}} {idle}\n\
                 tiderace_rows_in_total{{source=\"t\"}} {read}\ntiderace_source_partitions{{source=\"t\"}} {partitions}\n\
                 tiderace_state_bytes{{core=\"0\"}} {state}\ntiderace_state_budget_bytes{{core=\"0\"}} {BUDGET_BYTES}\n\
                 tiderace_checkpoint_size_bytes 1000\ntiderace_checkpoint_state_bytes {state}\n\
                 tiderace_rescale_rewrites_state {}\ntiderace_node_queued_bytes{{kind=\"sink\",node=\"out\"}} {}\n\
                 tiderace_connector_behind_records{{kind=\"sink\",node=\"out\"}} {unsent}\n\
                 tiderace_rows_out_total{{sink=\"out\"}} {read}\ntiderace_checkpoint_interval_seconds 600\n",
                u8::from(model.is_rewritten),
                u8::from(is_sink_blocked)
            );

            let (name, value) = match model.watermark_delay {
                Some(delay) => ("tiderace_lag_seconds", delay + self.backlog / arrival),
                None => ("tiderace_connector_behind_records", self.backlog * share),
            };
            writeln!(page, "{name}{{kind=\"source\",node=\"t\"}} {value}").unwrap();
            pages.push(page);
        }

        pages
    }
}

/// From 500 rows per second at midnight to 6,500 at noon, with up to 10% of noise.
fn daily(second: i64) -> f64 {
    let noise = ((second / TICK).wrapping_mul(2_654_435_761) % 201 - 100) as f64 / 1000.0;
    (3500.0 - 3000.0 * (second as f64 / DAY as f64 * TAU).cos()) * (1.0 + noise)
}

#[test]
fn the_size_follows_a_daily_load_in_few_steps() {
    let mut job = Simulation::of(PLAIN, 1);
    job.run(2 * DAY, daily);

    let largest = job.sizes().into_iter().max().unwrap();
    assert!((10..=14).contains(&largest) && job.size() <= 2, "{:?}", job.rescales);
    assert!(job.rescales.len() <= 2 * 14, "{:?}", job.rescales);
    assert!(job.lag_max < 60.0, "{}", job.lag_max);
    assert!(job.worker_seconds < i64::from(largest) * 2 * DAY * 2 / 3, "{}", job.worker_seconds);

    let turns = job.sizes().windows(3).filter(|sizes| (sizes[0] < sizes[1]) != (sizes[1] < sizes[2])).count();
    assert_eq!((turns, job.count("RescaleIneffective")), (3, 0), "{:?}", job.rescales);
}

#[test]
fn every_steady_load_finds_a_size_and_keeps_it() {
    for (rate, first) in [300.0, 690.0, 1300.0, 2900.0, 7000.0].into_iter().flat_map(|rate| [(rate, 1), (rate, 16)]) {
        let mut job = Simulation::of(PLAIN, first);
        job.run(4 * HOUR, |_| rate);
        let utilization = rate / SPEED / f64::from(job.size()).powf(PLAIN.efficiency);
        assert!(utilization < 0.85 && (utilization > 0.4 || job.size() <= 3), "{rate}: {:?}", job.rescales);
        assert!(job.rescales.iter().all(|(at, _)| *at < 2 * HOUR) && job.backlog == 0.0, "{rate}: {:?}", job.rescales);
    }
}

#[test]
fn short_bursts_are_absorbed() {
    let mut job = Simulation::of(PLAIN, 2);
    job.run(DAY, |second| if second % 1200 < TICK { 3000.0 } else { 700.0 });
    assert_eq!(job.rescales, []);
}

#[test]
fn a_long_burst_is_worked_off_before_the_job_shrinks() {
    let mut job = Simulation::new(PLAIN, 1, json!({"maxReplicas": 8, "scaleDownDelaySeconds": 0}));
    job.run(HOUR, |_| 10_000.0);
    assert_eq!((job.sizes(), job.status.reason.as_str(), job.count("ScalingLimited")), (vec![2, 8], "AtLimit", 1));
    job.run(600, |_| 300.0);
    assert_eq!((job.size(), job.backlog > 0.0), (8, true));
    job.run(2 * HOUR, |_| 300.0);
    assert_eq!((job.size(), job.backlog_at_shrink_max), (1, 0.0));
}

#[test]
fn recurring_bursts_do_not_make_the_size_swing() {
    let mut job = Simulation::of(PLAIN, 1);
    job.run(DAY, |second| if second % 1500 < 600 { 3000.0 } else { 200.0 });
    assert!(job.rescales.iter().all(|(at, _)| *at < HOUR) && job.size() >= 4, "{:?}", job.rescales);
}

#[test]
fn a_backlog_adds_workers_only_if_it_would_last() {
    for (lag_seconds, grows) in [(300, true), (7200, false)] {
        let mut job = Simulation::new(PLAIN, 2, json!({"maxReplicas": 16, "maxLagSeconds": lag_seconds}));
        job.backlog = 3e6;
        job.run(900, |_| 1000.0);
        assert_eq!(job.size() > 2, grows, "{:?}", job.status);
        assert!(grows || job.status.reason == "CatchingUp", "{:?}", job.status);
    }
}

#[test]
fn a_hot_key_gets_its_step_undone_and_ever_rarer_retries() {
    let mut job = Simulation::of(Model { hot_share: 0.95, ..PLAIN }, 2);
    job.run(2 * DAY, |_| 900.0);
    let tries: Vec<i64> = job.rescales.iter().filter(|(_, size)| *size > 2).map(|(at, _)| *at).collect();
    let waits: Vec<i64> = tries.windows(2).map(|at| (at[1] - at[0]) / HOUR).collect();
    assert_eq!((waits, job.size()), (vec![1, 2, 4, 8, 16, 16], 2), "{:?}", job.rescales);
    assert!(job.status.reason == "NoGain" && job.status.message.contains("a hot key"), "{:?}", job.status);
}

#[test]
fn a_hot_key_that_cannot_keep_up_stops_the_growth() {
    let mut job = Simulation::of(Model { hot_share: 0.95, ..PLAIN }, 2);
    job.run(DAY, |_| 1500.0);
    assert_eq!((job.sizes(), job.status.reason.as_str(), job.count("RescaleIneffective")), (vec![4], "NoGain", 1));
    // The key cools down, and the load is more than four workers can take.
    job.model = PLAIN;
    job.run(HOUR, |_| 5000.0);
    assert!(job.size() > 4, "{:?}", job.status);
}

#[test]
fn the_busiest_core_counts_and_not_the_average() {
    let mut job = Simulation::of(Model { hot_share: 0.5, ..PLAIN }, 8);
    job.run(4 * HOUR, |_| 1150.0);
    assert_eq!((job.sizes(), job.status.reason.as_str()), (vec![], "WithinTarget"));
}

#[test]
fn a_slow_sink_neither_adds_nor_removes_workers() {
    let mut job = Simulation::new(Model { sink_rate: 500.0, ..PLAIN }, 4, json!({"maxReplicas": 16, "scaleDownDelaySeconds": 0}));
    job.run(DAY, |_| 2000.0);
    assert_eq!((job.sizes(), job.status.reason.as_str(), job.count("ScalingLimited")), (vec![], "SinkLimited", 1));
}

#[test]
fn throttling_is_not_taken_for_load() {
    let mut job = Simulation::of(Model { throttled_share: 0.6, ..PLAIN }, 1);
    job.run(HOUR, |_| 2000.0);
    assert_eq!((job.sizes(), job.status.reason.as_str()), (vec![], "Throttled"));
    job.model = PLAIN;
    job.run(HOUR, |_| 2000.0);
    assert!(job.size() > 1);
}

#[test]
fn a_job_does_not_shrink_while_its_outbox_fills() {
    let mut job = Simulation::of(Model { outbox_rate: 100.0, ..PLAIN }, 4);
    job.run(4 * HOUR, |_| 500.0);
    assert_eq!((job.sizes(), job.status.reason.as_str(), job.backlog), (vec![], "SinkLimited", 0.0));
    job.model = PLAIN;
    job.run(HOUR, |_| 500.0);
    assert_eq!(job.sizes(), [1]);
}

#[test]
fn a_slow_sink_that_does_not_show_costs_one_step() {
    let mut job = Simulation::of(Model { sink_rate: 500.0, is_sink_visible: false, ..PLAIN }, 2);
    job.run(HOUR, |_| 1000.0);
    assert_eq!((job.sizes(), job.status.reason.as_str()), (vec![4], "NoGain"));
    job.model = PLAIN;
    job.run(HOUR, |_| 1000.0);
    assert_eq!((job.sizes(), job.backlog_at_shrink_max), (vec![4, 2], 0.0));
}

#[test]
fn slow_fetching_adds_workers_up_to_the_partitions_and_keeps_them() {
    let mut job = Simulation::of(Model { fetch_rate: 100.0, partitions: 3, ..PLAIN }, 1);
    job.run(HOUR, |_| 400.0);
    assert_eq!((job.sizes(), job.status.reason.as_str()), (vec![2, 3], "SourceLimited"));
    job.run(12 * HOUR, |_| 220.0);
    assert_eq!((job.size(), job.backlog), (3, 0.0), "{:?}", job.rescales);
    job.run(2 * HOUR, |_| 50.0);
    assert_eq!(job.size(), 1);
}

#[test]
fn a_source_that_one_worker_reads_adds_workers_only_for_the_work_behind_it() {
    let single = Model { partitions: 0, watermark_delay: Some(0.0), ..PLAIN };
    let mut job = Simulation::of(Model { hot_share: 0.8, ..single }, 2);
    job.run(HOUR, |_| 1500.0);
    assert_eq!((job.sizes(), job.status.reason.as_str()), (vec![], "SourceLimited"));
    let mut job = Simulation::of(single, 2);
    job.run(HOUR, |_| 3000.0);
    assert!(job.size() >= 5 && job.backlog == 0.0, "{:?}", job.rescales);
}

#[test]
fn the_delay_of_a_watermark_is_not_a_backlog() {
    let mut job = Simulation::of(Model { watermark_delay: Some(7200.0), ..PLAIN }, 8);
    job.run(4 * HOUR, |_| 1000.0);
    assert!(job.size() == 2 && job.status.message.contains("no source reports a backlog"), "{:?}", job.status);
}

#[test]
fn state_keeps_the_memory_and_the_disk_that_it_needs() {
    let mut job = Simulation::of(Model { state_bytes: 2.2 * BUDGET_BYTES, ..PLAIN }, 8);
    job.run(4 * HOUR, |_| 100.0);
    assert!(job.sizes() == [5] && job.status.message.contains("needs the memory"), "{:?}", job.status);
    job.policy.volume_bytes = 1 << 29;
    job.run(HOUR, |_| 5000.0);
    assert_eq!((job.size(), job.status.reason.as_str()), (5, "StateTooLarge"));
}

#[test]
fn a_volume_needs_room_for_the_whole_state_only_if_it_passes_through_the_first_worker() {
    for (is_rewritten, has_bucket, rate, is_refused) in
        [(false, false, 9000.0, false), (true, false, 9000.0, true), (false, true, 9000.0, false), (false, true, 100.0, true)]
    {
        let mut job = Simulation::of(Model { state_bytes: 2.2 * BUDGET_BYTES, is_rewritten, ..PLAIN }, 8);
        job.policy.volume_bytes = 2 << 30;
        job.policy.has_bucket = has_bucket;
        job.run(2 * HOUR, |_| rate);
        assert_eq!((job.size() == 8, job.status.reason == "StateTooLarge"), (is_refused, is_refused), "{:?}", job.status);
    }
}

#[test]
fn a_long_pause_delays_shrinking() {
    for (pause_seconds, delay) in [(30, 1800), (600, 12_000)] {
        let mut job = Simulation::of(Model { pause_seconds, ..PLAIN }, 1);
        job.run(2 * HOUR, |_| 900.0);
        let fell = job.now;
        job.run(4 * HOUR, |_| 100.0);
        let (at, size) = *job.rescales.last().unwrap();
        assert!(size == 1 && (delay..delay + 300).contains(&(at - fell)), "{:?}", job.rescales);
    }
}

#[test]
fn a_job_takes_the_room_that_there_is() {
    let mut job = Simulation::of(Model { room: 5, ..PLAIN }, 4);
    job.run(HOUR, |_| 8000.0);
    assert_eq!((job.sizes(), job.status.reason.as_str()), (vec![5], "BackingOff"));
    job.model = PLAIN;
    job.run(HOUR, |_| 8000.0);
    assert!(job.size() >= 12, "{:?}", job.rescales);
}

#[test]
fn readings_of_different_runs_are_not_compared() {
    let policy = Simulation::of(PLAIN, 1).policy;
    let at = |second| Timestamp::from_second(second).unwrap();
    let reading = |second: i64, more: &str| {
        Reading::of(&[format!("tiderace_core_busy_seconds_total {second}\ntiderace_core_idle_seconds_total {second}\n{more}")])
    };
    for (epoch, more, is_measured) in [
        (1, "", true),
        (2, "", false),
        (1, "tiderace_run 2", false),
        (1, "tiderace_start_time_seconds 50", false),
        (1, "tiderace_hosted_workers 1", false),
        (1, "tiderace_standing_still 1", false),
        (1, "tiderace_standing_still 1\ntiderace_connector_waiting{kind=\"sink\",node=\"out\"} 1", true),
    ] {
        let monitor = Monitor::default();
        monitor.watch("job", 1, policy);
        monitor.record("job", at(0), reading(0, ""));
        monitor.watch("job", epoch, policy);
        monitor.record("job", at(120), reading(60, more));
        assert_eq!(monitor.load("job", at(120)).map(|load| load.busiest), is_measured.then_some(0.5), "{epoch} {more}");
        assert_eq!(monitor.load("job", at(300)), None, "the window is stale");
    }
}
