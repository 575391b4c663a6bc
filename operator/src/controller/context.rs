//! State shared by all reconciliations.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::http::Uri;
use jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject};
use tiderace_crds::v1alpha1::{Defaults, UpgradeMode};

use crate::cluster::election::{Leadership, Monotonic};
use crate::cluster::events::EventRecorder;
use crate::cluster::permits::Permits;
use crate::cluster::server_time::ServerTime;
use crate::controller::autoscale::Monitor;
use crate::controller::cache::{JobCache, JobKey};
use crate::controller::rollout::{self, Turns};
use crate::metrics::Metrics;
use crate::workers::backoff::WorkerBackoff;
use crate::workers::certificates::{self, CertificateError, Contents, Issued, Lifetimes};
use crate::workers::client::WorkerApi;

/// The default number of passes that may read from the API server concurrently.
const CONCURRENCY: u16 = 16;

/// Settings of the operator, from its command line.
#[derive(Clone, Debug)]
pub struct Options {
    /// Image for jobs that do not set spec.image.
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
    /// The client for workers and planners, in its released form. See [`Self::worker_api`].
    #[allow(deprecated, reason = "a released field")]
    pub workers: Arc<dyn crate::workers::legacy::Workers>,
    /// Publishes Events.
    pub teller: EventRecorder,
    /// Prometheus metrics.
    pub metrics: Metrics,
    /// Whether, and by which token, this process leads.
    pub leadership: Leadership,
    /// Limits concurrent reads from the API server.
    pub(crate) permits: Permits,
    pub(crate) cache: JobCache,
    pub(crate) monitor: Monitor,
    pub(crate) default_upgrade_mode: Option<UpgradeMode>,
    pub(crate) worker_architecture: Option<String>,
    pub(crate) has_node_autoscaler: bool,
    pub(crate) rollout_settings: rollout::Settings,
    pub(crate) turns: Turns,
    clock: Clock,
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
    pub fn with_api(
        client: Client,
        options: Options,
        workers: Arc<dyn WorkerApi>,
        metrics: Metrics,
        leadership: Leadership,
        identity: &str,
    ) -> Self {
        let teller = EventRecorder::new(client.clone(), identity);
        let uptime = Monotonic::default();
        Self {
            client,
            options,
            workers: Arc::new(WorkerBackoff::wrap(workers, uptime.clone())),
            teller,
            metrics,
            leadership,
            permits: Permits::new(CONCURRENCY),
            cache: JobCache::new(&uptime),
            monitor: Monitor::default(),
            default_upgrade_mode: None,
            worker_architecture: None,
            has_node_autoscaler: false,
            rollout_settings: rollout::Settings::default(),
            turns: Turns::default(),
            clock: Clock::System,
        }
    }

    /// Sets how many passes may use the API server concurrently. Call it before the first pass.
    pub fn set_concurrency(&self, passes: u16) {
        self.permits.set(passes);
    }

    /// Replaces the clock. Call it before the first pass.
    #[must_use]
    pub fn with_clock(mut self, clock: Clock) -> Self {
        if let Clock::Test(ms) = &clock {
            self.cache = JobCache::new(&Monotonic::test(Arc::clone(ms)));
        }
        self.clock = clock;
        self
    }

    /// Sets the upgrade mode of jobs that can keep state and name none.
    #[must_use]
    pub fn with_default_upgrade_mode(mut self, mode: Option<UpgradeMode>) -> Self {
        self.default_upgrade_mode = mode;
        self
    }

    /// Sets the only CPU architecture that the default image runs on.
    #[must_use]
    pub fn with_worker_architecture(mut self, architecture: Option<String>) -> Self {
        self.worker_architecture = architecture;
        self
    }

    /// Sets whether the cluster adds nodes for pods that do not fit.
    #[must_use]
    pub fn with_node_autoscaler(mut self, has_autoscaler: bool) -> Self {
        self.has_node_autoscaler = has_autoscaler;
        self
    }

    /// Sets the defaults of all jobs, and those of some namespaces.
    #[doc(hidden)]
    #[must_use]
    pub fn with_job_defaults(mut self, all: Defaults, by_namespace: BTreeMap<String, Defaults>) -> Self {
        self.rollout_settings.defaults = all;
        self.rollout_settings.namespace_defaults = by_namespace;
        self
    }

    /// Sets how many jobs a rollout changes at a time, counting those of `namespaces`, or of all.
    #[doc(hidden)]
    #[must_use]
    pub fn with_rollouts(mut self, max_concurrent: usize, is_paused: bool, namespaces: Vec<String>) -> Self {
        self.rollout_settings = rollout::Settings { max_concurrent, is_paused, namespaces, ..self.rollout_settings };
        self
    }

    /// The client for workers and planners.
    #[must_use]
    #[allow(deprecated, reason = "a released field")]
    pub fn worker_api(&self) -> &dyn WorkerApi {
        crate::workers::legacy::as_api(&self.workers)
    }

    pub(crate) fn events(&self) -> &EventRecorder {
        &self.teller
    }

    /// Reports a change to a job or its workload, so that its next pass is a full one.
    pub fn mark_changed(&self, key: JobKey) {
        self.cache.watches.mark_changed(key);
    }

    /// Reports a change to one of a job's settings, such as a Service or a Secret.
    pub fn mark_setting_changed(&self, key: JobKey) {
        self.cache.watches.mark_setting_changed(key);
    }

    /// Whether a job is running and unchanged, so that only its health is polled.
    #[must_use]
    pub fn is_idle(&self, key: &JobKey) -> bool {
        self.cache.watches.idle(key).is_some()
    }

    /// The number of jobs in the cache.
    #[must_use]
    pub fn known_jobs(&self) -> usize {
        self.cache.watches.entries().max(self.cache.passes.entries())
    }

    /// Drops the cached state, metrics and event limits of a deleted job.
    pub fn forget_job(&self, key: &JobKey, uid: &str) {
        if self.cache.watches.is_of(key, uid) {
            self.turns.forget(key);
        }
        self.cache.remove(key, uid);
        self.monitor.forget(uid);
        self.metrics.forget(uid);
        self.events().forget(uid);
    }

    /// Forgets the jobs of a namespace, or of all, that are not in `listed`.
    pub fn forget_others(&self, namespace: Option<&str>, listed: &HashSet<JobKey>) {
        for (key, uid) in self.cache.watches.unlisted(namespace, listed) {
            self.forget_job(&key, &uid);
        }
    }

    /// Issues a job's due certificates, at most once per pass: afterwards the Secrets that were read are stale.
    pub fn issue_certificates(
        &self,
        (job, namespace, uid): (&str, &str, &str),
        ca: Option<&Contents>,
        worker: Option<&Contents>,
    ) -> Result<Option<Issued>, CertificateError> {
        let now = self.now();
        if !certificates::is_due(ca, worker, now) || self.cache.passes.set_issued(uid, true) {
            return Ok(None);
        }
        certificates::issue(job, namespace, ca, worker, self.options.lifetimes, now).map(Some)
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
