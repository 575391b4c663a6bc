//! The metrics of `tiderace verify --every`.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::http::header;
use axum::routing::get;
use prometheus::{Counter, Gauge, GaugeVec, Opts, Registry, TextEncoder};
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::sync::lock;
use tiderace_node::http::listener::{self, Limits};
use tokio::sync::watch;

use super::compare::Kind;
use super::report::{Status, TableReport};

pub(super) struct Metrics {
    registry: Registry,
    differences: GaugeVec,
    changing: GaugeVec,
    rows: GaugeVec,
    compared: GaugeVec,
    inconclusive: GaugeVec,
    last_success: Gauge,
    duration: Gauge,
    failures: Counter,
    /// What a scrape gets. It changes as a whole.
    page: Arc<Mutex<String>>,
    /// Dropping it closes the port.
    serving: watch::Sender<bool>,
}

impl Metrics {
    fn new() -> prometheus::Result<Self> {
        let registry = Registry::new_custom(Some("tiderace_verify".to_owned()), None)?;
        let gauges = |name: &str, labels: &[&str], help: &str| {
            let gauges = GaugeVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(gauges.clone())).map(|()| gauges)
        };
        let gauge = |name: &str, help: &str| gauges(name, &[], help)?.get_metric_with_label_values::<&str>(&[]);
        let failures = Counter::new("failures_total", "Verifications that failed, for all tables or some.")?;
        registry.register(Box::new(failures.clone()))?;

        Ok(Self {
            differences: gauges("differences", &["table", "kind"], "Keys that are missing, extra or differing.")?,
            changing: gauges("changing_keys", &["table"], "Keys that changed too often to be compared.")?,
            rows: gauges("rows", &["table"], "Rows of the job's result.")?,
            compared: gauges("table_compared", &["table"], "1 if the table was compared, 0 if it failed or was skipped.")?,
            inconclusive: gauges("table_inconclusive", &["table"], "1 if it has no differences, but was not compared in full.")?,
            last_success: gauge("last_success_timestamp_seconds", "Unix time of the last verification that did not fail.")?,
            duration: gauge("duration_seconds", "How long the last verification took.")?,
            failures,
            registry,
            page: Arc::default(),
            serving: watch::Sender::new(false),
        })
    }

    /// Serves `/metrics` on a thread of its own.
    pub fn serve(address: Option<IpAddr>, port: u16) -> Result<Self> {
        let metrics = Self::new().map_err(Diagnostic::internal)?;
        metrics.publish();

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Diagnostic::internal)?;
        let socket =
            runtime.block_on(listener::bind(address, port)).map_err(|error| error.hint("choose another --metrics-port"))?;
        let page = metrics.page.clone();
        let shutdown = metrics.serving.subscribe();

        let scrape = move || std::future::ready(([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], lock(&page).clone()));
        let router = Router::new().route("/metrics", get(scrape));
        let serve = move || runtime.block_on(listener::serve(socket, None, router, Limits::default(), shutdown));
        std::thread::Builder::new().name("metrics".to_owned()).spawn(serve).map_err(Diagnostic::internal)?;
        Ok(metrics)
    }

    /// `reports` is `None` if the verification has failed as a whole. A table that fails keeps its last counts.
    pub fn record(&self, reports: Option<&[TableReport]>, time: Duration) {
        self.duration.set(time.as_secs_f64());
        if reports.is_none_or(|reports| reports.iter().any(|report| report.status() == Status::Failed)) {
            self.failures.inc();
        } else {
            self.last_success.set(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as f64);
            // Tables may have left the job.
            for gauges in [&self.differences, &self.changing, &self.rows] {
                gauges.reset();
            }
        }

        self.compared.reset();
        self.inconclusive.reset();

        for report in reports.unwrap_or_default() {
            let table = report.name.as_str();
            self.compared.with_label_values(&[table]).set(report.failure.is_none().into());
            self.inconclusive.with_label_values(&[table]).set((report.status() == Status::Inconclusive).into());
            if report.failure.is_none() {
                self.rows.with_label_values(&[table]).set(report.rows as f64);
                self.changing.with_label_values(&[table]).set(report.changing as f64);
                for kind in Kind::ALL {
                    self.differences.with_label_values(&[table, kind.name()]).set(report.counts[kind as usize] as f64);
                }
            }
        }

        self.publish();
    }

    fn publish(&self) {
        *lock(&self.page) = TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap_or_default();
    }
}
