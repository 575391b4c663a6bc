//! State shared by all reconciliations.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::Uri;
use jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject};

use crate::cluster::election::{Leadership, Monotonic};
use crate::cluster::events::EventRecorder;
use crate::cluster::permits::Places;
use crate::cluster::server_time::ServerTime;
#[doc(hidden)]
pub use crate::controller::cache::HealthPoll as Glance;
use crate::controller::cache::Jobs;
pub use crate::controller::cache::{HealthPoll, JobKey, JobMemory, Shown, StatementsVersion};
use crate::server::metrics::Metrics;
use crate::workers::backoff::PatientWorkers;
use crate::workers::certificates::Lifetimes;
use crate::workers::client::Workers;

/// The default number of passes that may read from the API server concurrently.
const CONCURRENCY: u16 = 16;

/// Settings of the operator, from its command line.
#[derive(Clone, Debug)]
pub struct Options {
    /// The image of jobs that name none.
    pub default_image: String,
    /// `imagePullPolicy` of workers and checks; Kubernetes' default when none.
    pub image_pull_policy: Option<String>,
    /// The namespace of the operator's own pods.
    pub operator_namespace: String,
    /// A planner to ask before a Job is started, for jobs of the default image.
    pub planner_url: Option<Uri>,
    /// How long a running job without watch events is only health-polled before its next full pass; zero makes every pass a full
    /// one.
    pub whole_pass_interval: Duration,
    /// A collector for the spans of workers.
    pub worker_otlp_endpoint: Option<String>,
    /// The default image pull secrets.
    pub image_pull_secrets: Vec<String>,
    /// Labels of every PodMonitor.
    pub pod_monitor_labels: BTreeMap<String, String>,
    /// Whether pods of new jobs may do more than the Pod Security Standard "restricted" allows.
    pub allow_privileged_pods: bool,
    /// How long certificates live.
    pub lifetimes: Lifetimes,
}

/// Shared by all reconciliations.
pub struct Context {
    /// The API server client.
    pub client: Client,
    /// Settings.
    pub options: Options,
    /// The client for workers and planners.
    pub workers: Arc<dyn Workers>,
    /// Publishes Events.
    pub teller: EventRecorder,
    /// Prometheus metrics.
    pub metrics: Metrics,
    /// Whether, and by which token, this process leads.
    pub leadership: Leadership,
    /// Limits concurrent reads from the API server.
    pub(crate) places: Places,
    pub(crate) jobs: Mutex<Jobs>,
    clock: Clock,
    uptime: Monotonic,
}

/// Where the time comes from.
#[derive(Clone, Debug, Default)]
pub enum Clock {
    /// The system clock.
    #[default]
    System,
    /// The API server's clock, so that all operators agree on deadlines.
    Server(ServerTime),
    /// A test clock, in Unix milliseconds.
    Test(Arc<AtomicU64>),
}

impl Context {
    /// Creates a context.
    pub fn new(
        client: Client,
        options: Options,
        workers: Arc<dyn Workers>,
        metrics: Metrics,
        leadership: Leadership,
        identity: &str,
    ) -> Self {
        let teller = EventRecorder::new(client.clone(), identity);
        let uptime = Monotonic::default();
        Self {
            client,
            options,
            workers: Arc::new(PatientWorkers::new(workers, uptime.clone())),
            teller,
            metrics,
            leadership,
            places: Places::new(CONCURRENCY),
            jobs: Mutex::default(),
            clock: Clock::System,
            uptime,
        }
    }

    /// Sets how many passes may use the API server concurrently. Call it before the first pass.
    pub fn set_concurrency(&self, passes: u16) {
        self.places.set(passes);
    }

    /// Replaces the clock.
    #[must_use]
    pub fn with_clock(mut self, clock: Clock) -> Self {
        if let Clock::Test(ms) = &clock {
            self.uptime = Monotonic::test(Arc::clone(ms));
        }
        self.clock = clock;
        self
    }

    /// Monotonic time since an arbitrary origin.
    pub(crate) fn uptime(&self) -> Duration {
        self.uptime.now()
    }

    /// The current time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        match &self.clock {
            Clock::System => Timestamp::now(),
            Clock::Server(time) => time.now(),
            Clock::Test(ms) => Timestamp::from_millisecond(i64::try_from(ms.load(Ordering::SeqCst)).unwrap_or(i64::MAX))
                .unwrap_or(Timestamp::MAX),
        }
    }

    /// Objects of a kind in a namespace.
    #[must_use]
    pub fn api(&self, api_version: &str, kind: &str, namespace: &str) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), namespace, &resource(api_version, kind))
    }
}

/// The resource of a kind, its plural by the usual rules.
#[must_use]
pub fn resource(api_version: &str, kind: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk_with_plural(&kube::api::GroupVersionKind::gvk(group, version, kind), &plural(kind))
}

/// The plural of the kinds that the operator works with.
#[must_use]
pub fn plural(kind: &str) -> String {
    let lower = kind.to_lowercase();
    match lower.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if lower.ends_with('s') => format!("{lower}es"),
        None => format!("{lower}s"),
    }
}
