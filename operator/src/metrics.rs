//! Prometheus metrics of the operator and its jobs.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use prometheus::core::Collector;
use prometheus::proto::{LabelPair, Metric, MetricFamily};
use prometheus::{
    Encoder, Gauge, GaugeVec, HistogramOpts, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};
use tiderace_crds::v1alpha1::{Lag, Phase, Rescale, RolloutStage, StreamingJobStatus};

use crate::model::Job;
use crate::model::conditions::{self, SNAPSHOT_FAILING, STATE_DROPPED};
use crate::model::names::metric_label;

/// Conditions that every job has a series of, 0 or 1.
const CONDITIONS: [&str; 5] = ["Ready", "Reconciling", "Stalled", "Running", "PlanValid"];
/// Conditions that have a series only while they are True.
const OPTIONAL_CONDITIONS: [&str; 3] = ["Warning", STATE_DROPPED, SNAPSHOT_FAILING];
/// The directions of a rescale.
const DIRECTIONS: [&str; 2] = ["up", "down"];

/// A cheaply cloneable handle to all metrics.
#[derive(Clone)]
pub struct Metrics(Arc<Inner>);

struct Inner {
    registry: Registry,
    reconciles: IntCounterVec,
    reconcile_seconds: HistogramVec,
    errors: IntCounterVec,
    leader: IntGauge,
    queue_depth: Gauge,
    crd_missing: IntGaugeVec,
    api_requests: IntCounterVec,
    job_phase: IntGaugeVec,
    job_condition: IntGaugeVec,
    job_replicas: IntGaugeVec,
    job_readers: IntGaugeVec,
    job_rollout: IntGaugeVec,
    job_restarts: IntCounterVec,
    job_failures: IntCounterVec,
    job_lag: GaugeVec,
    job_autoscale: IntGaugeVec,
    job_rescales: IntCounterVec,
    job_rescale_pause: IntGaugeVec,
    job_last_snapshot: IntGaugeVec,
    operation_seconds: HistogramVec,
    webhook_requests: IntCounterVec,
    connections: IntGaugeVec,
    connections_dropped: IntCounterVec,
    /// The keys of the labels that the series of a job get from it.
    job_labels: OnceLock<Vec<String>>,
    /// Jobs that have series, keyed like the series by namespace and name.
    jobs: Mutex<HashMap<(String, String), Seen>>,
}

/// The values from which a job's series were last set.
struct Seen {
    uid: String,
    /// By their names in metrics.
    labels: BTreeMap<String, String>,
    phase: Option<Phase>,
    rollout: Option<RolloutStage>,
    restarts: u64,
    /// The second of the last failure.
    failed_at: i64,
    /// The operation's kind and step, with the millisecond in which it began.
    step: Option<(String, String, i64)>,
    autoscale_reason: Option<String>,
    /// The second in which the last rescale with a pause was decided.
    rescaled_at: i64,
}

impl Metrics {
    /// Creates all metrics at zero.
    ///
    /// # Panics
    /// Never: the names below are valid and distinct.
    #[must_use]
    pub fn new() -> Self {
        let registry = Registry::new();
        let full = |name: &str| format!("tiderace_operator_{name}");
        let counters = |name: &str, help: &str, labels: &[&str]| {
            registered(&registry, IntCounterVec::new(Opts::new(full(name), help), labels))
        };

        let gauges = |name: &str, help: &str, labels: &[&str]| {
            registered(&registry, IntGaugeVec::new(Opts::new(full(name), help), labels))
        };

        let histograms = |name: &str, help: &str, labels: &[&str], buckets: Vec<f64>| {
            registered(&registry, HistogramVec::new(HistogramOpts::new(full(name), help).buckets(buckets), labels))
        };

        let leader = registered(&registry, IntGauge::new(full("leader"), "Whether this process is the leader"));
        let queue_depth = registered(&registry, Gauge::new(full("queue_depth"), "Reconciliations in progress"));

        let job_lag = registered(
            &registry,
            GaugeVec::new(
                Opts::new(full("job_lag_seconds"), "How far a job is behind its input"),
                &["job_namespace", "job_name"],
            ),
        );

        let inner = Inner {
            reconciles: counters("reconcile_total", "Completed reconciliations", &["kind", "result"]),
            reconcile_seconds: histograms(
                "reconcile_duration_seconds",
                "Duration of reconciliations",
                &["kind"],
                vec![0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0],
            ),
            errors: counters("reconcile_errors_total", "Reconciliations that failed", &["kind", "reason"]),
            leader,
            queue_depth,
            crd_missing: gauges("crd_missing", "1 if a required CRD is missing", &["crd"]),
            api_requests: counters("api_requests_total", "Requests to the API server", &["verb", "resource", "code"]),
            job_phase: gauges("job_phase", "1 for a job's current phase", &["job_namespace", "job_name", "phase"]),
            job_condition: gauges("job_condition", "Whether a job's condition is True", &["job_namespace", "job_name", "type"]),
            job_replicas: gauges(
                "job_replicas",
                "Number of desired, current and ready workers of a job, and the autoscaler's min and max",
                &["job_namespace", "job_name", "kind"],
            ),
            job_readers: gauges(
                "job_readers",
                "Number of desired and ready readers of a job that has any",
                &["job_namespace", "job_name", "kind"],
            ),
            job_rollout: gauges(
                "job_rollout",
                "1 for the stage of a job that lacks the newest default image, defaults or includes",
                &["job_namespace", "job_name", "stage"],
            ),
            job_restarts: counters(
                "job_restarts_total",
                "Worker failures and replaced pods of a job",
                &["job_namespace", "job_name"],
            ),
            job_failures: counters(
                "job_failures_total",
                "Worker failures of a job that count against its restart policy",
                &["job_namespace", "job_name"],
            ),
            job_lag,
            job_autoscale: gauges(
                "job_autoscale",
                "1 for the reason of an autoscaled job's current size",
                &["job_namespace", "job_name", "reason"],
            ),
            job_rescales: counters(
                "job_rescales_total",
                "Rescales that the autoscaler has carried out",
                &["job_namespace", "job_name", "direction"],
            ),
            job_rescale_pause: gauges(
                "job_rescale_pause_seconds",
                "For how long the autoscaler's last rescale stopped a job",
                &["job_namespace", "job_name"],
            ),
            job_last_snapshot: gauges(
                "job_last_snapshot_timestamp_seconds",
                "When the newest complete snapshot of a job with automatic snapshots was requested",
                &["job_namespace", "job_name"],
            ),
            operation_seconds: histograms(
                "operation_duration_seconds",
                "Duration of the steps of operations",
                &["type", "step"],
                vec![0.1, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 600.0],
            ),
            webhook_requests: counters("webhook_requests_total", "Admission reviews, by verdict", &["verdict"]),
            connections: gauges("connections", "Open connections, by port", &["port"]),
            connections_dropped: counters(
                "connections_dropped_total",
                "Connections refused or evicted because of the connection limit",
                &["port"],
            ),
            job_labels: OnceLock::new(),
            jobs: Mutex::default(),
            registry: registry.clone(),
        };
        Self(Arc::new(inner))
    }

    /// The text that Prometheus reads.
    pub fn text(&self) -> Result<String, prometheus::Error> {
        let mut families = self.0.registry.gather();
        if self.0.job_labels.get().is_some_and(|keys| !keys.is_empty()) {
            let jobs = self.0.jobs.lock().unwrap_or_else(PoisonError::into_inner);
            for series in families.iter_mut().flat_map(MetricFamily::mut_metric) {
                add_job_labels(series, &jobs);
            }
        }

        let mut buffer = Vec::new();
        TextEncoder::new().encode(&families, &mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer).into_owned())
    }

    /// Chooses the labels of jobs that their series get. Only the first call counts.
    #[doc(hidden)]
    pub fn set_job_labels(&self, keys: Vec<String>) {
        self.0.job_labels.get_or_init(|| keys);
    }

    /// Records the start of a reconciliation.
    pub fn begin(&self) {
        self.0.queue_depth.inc();
    }

    /// Records the end of a reconciliation.
    pub fn end(&self, kind: &str, seconds: f64, error: Option<&str>) {
        self.0.queue_depth.dec();
        self.0.reconciles.with_label_values(&[kind, if error.is_some() { "error" } else { "ok" }]).inc();
        self.0.reconcile_seconds.with_label_values(&[kind]).observe(seconds);
        if let Some(reason) = error {
            self.0.errors.with_label_values(&[kind, reason]).inc();
        }
    }

    /// Sets whether this process leads.
    pub fn set_leader(&self, leads: bool) {
        self.0.leader.set(i64::from(leads));
    }

    /// Sets whether a CRD is missing.
    pub fn set_crd_missing(&self, crd: &str, is_missing: bool) {
        self.0.crd_missing.with_label_values(&[crd]).set(i64::from(is_missing));
    }

    /// Counts a request to the API server; `code` is 0 if there was no response.
    pub fn count_request(&self, verb: &str, resource: &str, code: u16) {
        self.0.api_requests.with_label_values(&[verb, resource, &code.to_string()]).inc();
    }

    /// Counts a verdict of the webhook.
    pub fn count_verdict(&self, verdict: &str) {
        self.0.webhook_requests.with_label_values(&[verdict]).inc();
    }

    /// How many connections a port has.
    #[must_use]
    pub fn connections(&self, port: &str) -> IntGauge {
        self.0.connections.with_label_values(&[port])
    }

    /// Counts a refused or evicted connection.
    pub fn count_dropped_connection(&self, port: &str) {
        self.0.connections_dropped.with_label_values(&[port]).inc();
    }

    /// Updates a job's metrics from its newest status.
    pub(crate) fn update_job(&self, job: &Job, status: &StreamingJobStatus) {
        let labels = [job.namespace.as_str(), job.name.as_str()];
        let mut jobs = self.0.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        let count = status.restarts.as_ref().map_or(0, |r| r.count);
        let failures = || status.restarts.iter().flat_map(|restarts| &restarts.window).map(|time| time.0.as_second());
        let failed_at = failures().max().unwrap_or(0);

        let key = (job.namespace.clone(), job.name.clone());
        if jobs.get(&key).is_some_and(|seen| seen.uid != job.uid) {
            self.remove(&key, jobs.remove(&key));
        }

        let seen = jobs.entry(key).or_insert_with(|| Seen {
            uid: job.uid.clone(),
            labels: BTreeMap::new(),
            phase: None,
            rollout: None,
            restarts: count,
            failed_at,
            step: None,
            autoscale_reason: None,
            rescaled_at: last_rescale(status).map_or(0, |rescale| rescale.at.0.as_second()),
        });
        let keys = self.0.job_labels.get().into_iter().flatten();
        seen.labels = keys.filter_map(|key| Some((metric_label(key)?, job.labels.get(key)?.clone()))).collect();
        self.update_autoscale(job, status, seen);

        let stage = status.rollout.as_ref().map(|rollout| rollout.stage);
        self.set_rollout(labels, std::mem::replace(&mut seen.rollout, stage), stage);

        if seen.phase != status.phase {
            self.remove_phase(labels, seen.phase);
            seen.phase = status.phase;
        }

        if let Some(phase) = status.phase {
            self.0.job_phase.with_label_values(&[labels[0], labels[1], &format!("{phase:?}")]).set(1);
        }

        let is_true = |kind| conditions::is_true(&status.conditions, kind);
        for kind in CONDITIONS {
            self.0.job_condition.with_label_values(&[labels[0], labels[1], kind]).set(i64::from(is_true(kind)));
        }

        for kind in OPTIONAL_CONDITIONS {
            if is_true(kind) {
                self.0.job_condition.with_label_values(&[labels[0], labels[1], kind]).set(1);
            } else {
                let _absent = self.0.job_condition.remove_label_values(&[labels[0], labels[1], kind]);
            }
        }

        for (kind, count) in [
            ("desired", i64::from(job.spec.replicas)),
            ("current", status.replicas.into()),
            ("ready", status.ready_replicas.into()),
        ] {
            self.0.job_replicas.with_label_values(&[labels[0], labels[1], kind]).set(count);
        }

        let desired_readers = job.spec.serving.as_ref().and_then(|serving| serving.replicas).filter(|count| *count > 0);
        let ready_readers = status.serving.as_ref().and_then(|serving| serving.ready_readers).unwrap_or(0);
        self.set_readers(labels, desired_readers.map(|desired| [desired, ready_readers]));

        self.set_lag(labels, status.lag);
        self.0.job_restarts.with_label_values(&labels).inc_by(count.saturating_sub(seen.restarts));
        seen.restarts = count;
        self.0.job_failures.with_label_values(&labels).inc_by(failures().filter(|at| *at > seen.failed_at).count() as u64);
        seen.failed_at = seen.failed_at.max(failed_at);

        let step =
            status.operation.as_ref().map(|o| (format!("{:?}", o.kind), format!("{:?}", o.step), o.step_at.0.as_millisecond()));
        if step != seen.step {
            if let Some((kind, name, since)) = seen.step.take() {
                #[expect(clippy::cast_precision_loss, reason = "precise enough for a metric")]
                let seconds = (jiff::Timestamp::now().as_millisecond() - since).max(0) as f64 / 1000.0;
                self.0.operation_seconds.with_label_values(&[kind.as_str(), name.as_str()]).observe(seconds);
            }
            seen.step = step;
        }
    }

    fn update_autoscale(&self, job: &Job, status: &StreamingJobStatus, seen: &mut Seen) {
        let labels = [job.namespace.as_str(), job.name.as_str()];
        let with = |label| [labels[0], labels[1], label];
        let (Some(spec), Some(autoscale)) = (&job.spec.autoscale, &status.autoscale) else {
            return self.remove_autoscale(labels, seen.autoscale_reason.take());
        };

        if let Some(old) = seen.autoscale_reason.replace(autoscale.reason.clone()).filter(|old| *old != autoscale.reason) {
            let _absent = self.0.job_autoscale.remove_label_values(&[labels[0], labels[1], &old]);
        }

        self.0.job_autoscale.with_label_values(&with(&autoscale.reason)).set(1);
        self.0.job_replicas.with_label_values(&with("min")).set(spec.min_replicas.unwrap_or(1).into());
        self.0.job_replicas.with_label_values(&with("max")).set(spec.max_replicas.into());
        if let Some(seconds) = autoscale.pause_seconds {
            self.0.job_rescale_pause.with_label_values(&labels).set(seconds.into());
        }

        // Both series exist from the start, so that the first rescale shows as an increase.
        let [up, down] = DIRECTIONS.map(|direction| self.0.job_rescales.with_label_values(&with(direction)));
        if let Some(rescale) = last_rescale(status).filter(|rescale| rescale.at.0.as_second() > seen.rescaled_at) {
            seen.rescaled_at = rescale.at.0.as_second();
            if rescale.to > rescale.from { up.inc() } else { down.inc() }
        }
    }

    fn remove_autoscale(&self, labels: [&str; 2], reason: Option<String>) {
        let Some(reason) = reason else { return };
        let _absent = self.0.job_autoscale.remove_label_values(&[labels[0], labels[1], &reason]);
        let _absent = self.0.job_rescale_pause.remove_label_values(&labels);
        for kind in ["min", "max"] {
            let _absent = self.0.job_replicas.remove_label_values(&[labels[0], labels[1], kind]);
        }

        for direction in DIRECTIONS {
            let _absent = self.0.job_rescales.remove_label_values(&[labels[0], labels[1], direction]);
        }
    }

    fn set_rollout(&self, [namespace, name]: [&str; 2], before: Option<RolloutStage>, now: Option<RolloutStage>) {
        if let Some(before) = before.filter(|before| Some(*before) != now) {
            let _absent = self.0.job_rollout.remove_label_values(&[namespace, name, &format!("{before:?}")]);
        }
        if let Some(now) = now {
            self.0.job_rollout.with_label_values(&[namespace, name, &format!("{now:?}")]).set(1);
        }
    }

    /// Sets the desired and the ready readers, or removes their series.
    fn set_readers(&self, [namespace, name]: [&str; 2], counts: Option<[u32; 2]>) {
        for (at, kind) in ["desired", "ready"].into_iter().enumerate() {
            match counts {
                Some(counts) => self.0.job_readers.with_label_values(&[namespace, name, kind]).set(counts[at].into()),
                None => {
                    let _absent = self.0.job_readers.remove_label_values(&[namespace, name, kind]);
                }
            }
        }
    }

    /// Sets a job's lag, or removes the series if the lag is unknown.
    pub fn set_lag(&self, labels: [&str; 2], lag: Option<Lag>) {
        match lag {
            #[expect(clippy::cast_precision_loss, reason = "precise enough for a metric")]
            Some(lag) => self.0.job_lag.with_label_values(&labels).set(lag.seconds as f64),
            None => {
                let _absent = self.0.job_lag.remove_label_values(&labels);
            }
        }
    }

    pub(crate) fn set_last_snapshot(&self, labels: [&str; 2], time: Option<jiff::Timestamp>) {
        match time {
            Some(time) => self.0.job_last_snapshot.with_label_values(&labels).set(time.as_second()),
            None => {
                let _absent = self.0.job_last_snapshot.remove_label_values(&labels);
            }
        }
    }

    /// Removes a deleted job's series, unless they now belong to another job of the same name.
    pub fn forget(&self, uid: &str) {
        let mut jobs = self.0.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(key) = jobs.iter().find(|(_, seen)| seen.uid == uid).map(|(key, _)| key.clone()) else { return };
        self.remove(&key, jobs.remove(&key));
    }

    fn remove_phase(&self, labels: [&str; 2], phase: Option<Phase>) {
        if let Some(phase) = phase {
            let _absent = self.0.job_phase.remove_label_values(&[labels[0], labels[1], &format!("{phase:?}")]);
        }
    }

    fn remove(&self, (namespace, name): &(String, String), seen: Option<Seen>) {
        let labels = [namespace.as_str(), name.as_str()];
        // Removing a series that never existed fails harmlessly.
        self.remove_phase(labels, seen.as_ref().and_then(|seen| seen.phase));
        self.set_rollout(labels, seen.as_ref().and_then(|seen| seen.rollout), None);
        self.remove_autoscale(labels, seen.and_then(|seen| seen.autoscale_reason));

        for kind in CONDITIONS.into_iter().chain(OPTIONAL_CONDITIONS) {
            let _absent = self.0.job_condition.remove_label_values(&[labels[0], labels[1], kind]);
        }

        for kind in ["desired", "current", "ready"] {
            let _absent = self.0.job_replicas.remove_label_values(&[labels[0], labels[1], kind]);
        }

        let _absent = self.0.job_restarts.remove_label_values(&labels);
        let _absent = self.0.job_failures.remove_label_values(&labels);
        self.set_readers(labels, None);
        self.set_lag(labels, None);
        self.set_last_snapshot(labels, None);
    }
}

fn registered<T: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<T>) -> T {
    let metric = metric.expect("a valid name");
    registry.register(Box::new(metric.clone())).expect("names differ");
    metric
}

/// Adds the chosen labels of its job to a series that is about one.
fn add_job_labels(series: &mut Metric, jobs: &HashMap<(String, String), Seen>) {
    let value = |name| series.get_label().iter().find(|pair| pair.name() == name).map(|pair| pair.value().to_owned());
    let Some(job) = value("job_namespace").zip(value("job_name")).and_then(|key| jobs.get(&key)) else { return };

    let mut pairs = series.take_label();
    for (name, value) in &job.labels {
        let mut pair = LabelPair::default();
        pair.set_name(name.clone());
        pair.set_value(value.clone());
        pairs.push(pair);
    }
    series.set_label(pairs);
}

/// The autoscaler's last rescale after which rows flowed.
fn last_rescale(status: &StreamingJobStatus) -> Option<&Rescale> {
    status.autoscale.as_ref()?.history.iter().rfind(|rescale| rescale.pause_seconds.is_some())
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn job(uid: &str) -> Job {
        let spec = serde_json::from_value(json!({"sql": {"inline": "SELECT 1"}})).unwrap();
        let name = "orders".to_owned();
        let namespace = "shop".to_owned();

        Job {
            name,
            namespace,
            uid: uid.to_owned(),
            labels: Default::default(),
            generation: 1,
            deleted_at: None,
            is_orphaning: false,
            has_finalizer: true,
            restart_nonce: None,
            spec,
        }
    }

    fn status(phase: Phase, lag: Option<i64>) -> StreamingJobStatus {
        let mut status = StreamingJobStatus::default();
        status.phase = Some(phase);
        status.lag = lag.map(|seconds| Lag { seconds });
        status
    }

    /// The jobs' series: the text between name and value.
    fn series(metrics: &Metrics) -> Vec<String> {
        let text = metrics.text().unwrap();
        text.lines().filter(|line| line.contains("job_name=")).map(ToOwned::to_owned).collect()
    }

    #[test]
    fn a_replaced_pod_is_a_restart_but_no_failure() {
        let metrics = Metrics::new();
        let counts = |restarts| {
            let mut status = status(Phase::Running, None);
            status.restarts = serde_json::from_value(restarts).unwrap();
            metrics.update_job(&job("a"), &status);
            [&metrics.0.job_restarts, &metrics.0.job_failures].map(|counter| counter.with_label_values(&["shop", "orders"]).get())
        };
        assert_eq!(counts(json!({"count": 0})), [0, 0]);
        assert_eq!(counts(json!({"count": 3})), [3, 0]);

        let failed = json!({"count": 4, "window": ["2026-01-01T00:00:00Z"]});
        assert_eq!([counts(failed.clone()), counts(failed)], [[4, 1]; 2]);
    }

    #[test]
    fn a_job_has_series_for_what_is_and_none_for_what_is_gone() {
        let metrics = Metrics::new();
        metrics.update_job(&job("a"), &status(Phase::Starting, Some(5)));

        let phases =
            |metrics: &Metrics| series(metrics).into_iter().filter(|line| line.contains("job_phase")).collect::<Vec<_>>();
        assert!(phases(&metrics)[0].contains("Starting") && phases(&metrics).len() == 1);
        assert!(series(&metrics).iter().any(|line| line.contains("job_lag_seconds")));

        metrics.update_job(&job("a"), &status(Phase::Running, None));
        assert!(phases(&metrics)[0].contains("Running") && phases(&metrics).len() == 1);
        assert!(!series(&metrics).iter().any(|line| line.contains("job_lag_seconds")));
        assert!(series(&metrics).len() <= 12, "{:#?}", series(&metrics));

        // A second job of the same name appears before the first is forgotten.
        metrics.update_job(&job("b"), &status(Phase::Pending, None));
        let of_second = series(&metrics);
        metrics.forget("a");
        assert_eq!(series(&metrics), of_second);

        metrics.forget("b");
        assert_eq!(series(&metrics), Vec::<String>::new());
    }
}
