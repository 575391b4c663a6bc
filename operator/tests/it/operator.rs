//! An operator over the API server in memory: passes one after the other, by a clock that the test moves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kube::api::DynamicObject;
use serde_json::{Value, json};
use tiderace_operator::certificates::Lifetimes;
use tiderace_operator::context::{Clock, Context, Options};
use tiderace_operator::controllers;
use tiderace_operator::election::Leadership;
use tiderace_operator::metrics::Metrics;
use tiderace_operator::reconcile::{ReconcileError, look_after, reconcile_job};
use tokio_util::sync::CancellationToken;

use crate::JOBS;
use crate::api_server::{ApiServer, Fault, NAMESPACE};

/// 2026-11-21T12:00:00Z.
pub const START_MS: u64 = 1_795_262_400_000;

pub struct World {
    pub server: ApiServer,
    pub clock: Arc<AtomicU64>,
    pub context: Arc<Context>,
}

impl World {
    pub fn new() -> Self {
        let clock = Arc::new(AtomicU64::new(START_MS));
        let server = ApiServer::new(&clock);
        let context = context(&server, &clock, Duration::ZERO);
        Self { server, clock, context }
    }

    /// Another process takes over, with nothing in its memory.
    pub fn restart(&mut self) {
        self.context = context(&self.server, &self.clock, Duration::ZERO);
    }

    /// A watch reports a change.
    pub fn mark_changed(&self) {
        self.context.mark_changed((NAMESPACE.to_owned(), "orders".to_owned()));
    }

    /// Another process takes over, which looks at quiet jobs only so often.
    pub fn restart_with_interval(&mut self, interval: Duration) {
        self.context = context(&self.server, &self.clock, interval);
    }

    pub fn advance(&self, seconds: u64) {
        self.clock.fetch_add(seconds * 1000, Ordering::SeqCst);
    }

    /// A pass as the controller makes it: with what its watch has of the job, and none for a job that is gone.
    pub async fn pass(&self) -> Result<Duration, ReconcileError> {
        let Some(job) = self.server.get(JOBS, "orders") else { return Ok(Duration::ZERO) };
        let trigger: DynamicObject = serde_json::from_value(json!({"metadata": job["metadata"]})).unwrap();
        let result = reconcile_job(Arc::new(trigger), Arc::clone(&self.context)).await;
        self.advance(1);
        result.map(|_| Duration::ZERO)
    }

    /// So many passes, with the cluster living on in between; what fails is told on the job.
    pub async fn passes(&mut self, count: usize) {
        for _ in 0..count {
            let _shown = self.pass().await;
            self.server.live();
        }
    }

    /// Passes, with the cluster living on in between, until `done`; a pass that fails is made again. The number of passes.
    pub async fn until(&mut self, what: &str, mut done: impl FnMut(&ApiServer) -> bool) -> usize {
        for pass in 0..400 {
            if done(&self.server) {
                return pass;
            }
            let result = self.pass().await;
            if result.is_err() && self.server.state().fault.is_death() {
                // The process is gone; another begins.
                self.server.state().fault = Fault::None;
                self.restart();
            }
            self.server.live();
        }

        panic!("not within 400 passes: {what}; the job is {:#}", self.server.get(JOBS, "orders").unwrap_or_default());
    }

    pub async fn until_ready(&mut self, reason: &str) -> usize {
        let what = format!("Ready for {reason}");
        self.until(&what, |server| {
            let Some(job) = server.get(JOBS, "orders") else { return false };
            let ready = condition(&job, "Ready");
            ready["status"] == "True" && ready["reason"] == reason && ready["observedGeneration"] == job["metadata"]["generation"]
        })
        .await
    }

    pub async fn until_gone(&mut self) {
        self.until("gone", |server| server.get(JOBS, "orders").is_none()).await;
    }

    /// Changes fields of the job's spec; makes the job where it isn't there.
    pub fn change(&self, change: Value) {
        let mut job = self.server.get(JOBS, "orders").unwrap_or_else(|| new_job("orders"));
        for (key, value) in change.as_object().unwrap() {
            job["spec"][key] = value.clone();
        }
        self.server.apply(JOBS, job);
    }
}

/// Many jobs, looked after when their last pass said or when a watch reports a change, in a time that passes as fast as things are done.
pub struct Timeline {
    pub world: World,
    /// When each job is looked after next, milliseconds.
    due: BTreeMap<String, u64>,
}

impl Timeline {
    pub fn new() -> Self {
        let mut world = World::new();
        world.restart_with_interval(Duration::from_secs(6 * 3600));
        world.server.state().is_watched = true;
        Self { world, due: BTreeMap::new() }
    }

    fn now(&self) -> u64 {
        self.world.clock.load(Ordering::SeqCst)
    }

    /// Every job gets a full pass, as from a new operator or after a change of a ConfigMap.
    pub fn wake_all(&mut self) {
        for (name, due) in &mut self.due {
            self.world.context.mark_changed((NAMESPACE.to_owned(), name.clone()));
            *due = 0;
        }
    }

    /// What watches do with changes.
    fn deliver_changes(&mut self) {
        let soon = self.now() + 100;
        let context = Arc::clone(&self.world.context);

        let changes = std::mem::take(&mut self.world.server.state().changes);
        for change in changes {
            let name = change.key.2;
            let object = change.after.as_ref().or(change.before.as_ref()).unwrap();

            let key = |name: &str| (NAMESPACE.to_owned(), name.to_owned());
            if change.key.0 == JOBS {
                let told = |job: &Option<Value>| {
                    job.as_ref().map(|job| [job["metadata"]["generation"].clone(), job["metadata"]["finalizers"].clone()])
                };
                if change.after.is_none() {
                    context.forget_job(&key(&name), object["metadata"]["uid"].as_str().unwrap());
                    self.due.remove(&name);
                } else if told(&change.before) != told(&change.after) {
                    context.mark_changed(key(&name));
                    self.due.insert(name, soon);
                }
            } else if let Some(job) = object["metadata"]["labels"]["tiderace.dev/job"].as_str()
                && let Some(due) = self.due.get_mut(job)
            {
                context.mark_setting_changed(key(job));
                *due = soon.min(*due);
            }
        }
    }

    /// Lives on for so long, or until `done`; how long that was.
    pub async fn run(&mut self, limit: Duration, mut done: impl FnMut(&ApiServer) -> bool) -> Duration {
        let start = self.now();
        let end = start + limit.as_millis() as u64;
        while self.now() < end && !done(&self.world.server) {
            self.world.server.live();
            self.deliver_changes();
            let now = self.now();

            let names: Vec<String> = self.due.iter().filter(|(_, due)| **due <= now).map(|(name, _)| name.clone()).collect();
            for name in names {
                let Some(job) = self.world.server.get(JOBS, &name) else { continue };
                let trigger: DynamicObject = serde_json::from_value(json!({"metadata": job["metadata"]})).unwrap();
                let wait = look_after(&trigger, &self.world.context).await.unwrap_or(Some(Duration::from_secs(1)));
                self.due.insert(name, wait.map_or(u64::MAX, |wait| now + wait.as_millis() as u64));
            }

            self.deliver_changes();
            // Nothing happens before the next is due but what workers do.
            let next = self.due.values().copied().min().unwrap_or(end).clamp(now + 100, now + 1000);
            self.world.clock.store(next.min(end), Ordering::SeqCst);
        }

        Duration::from_millis(self.now() - start)
    }

    pub fn apply(&self, name: &str, change: Value) {
        let mut job = self.world.server.get(JOBS, name).unwrap_or_else(|| new_job(name));
        for (field, value) in change.as_object().unwrap() {
            job["spec"][field] = value.clone();
        }
        self.world.server.apply(JOBS, job);
    }
}

/// The operator's controller over the API server in memory, with its watches, in real time.
pub struct Cluster {
    pub server: ApiServer,
    pub context: Arc<Context>,
    stop: CancellationToken,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Cluster {
    pub fn start() -> Self {
        Self::start_with(16)
    }

    /// With so many passes at the same time.
    pub fn start_with(concurrency: u16) -> Self {
        let clock = Arc::new(AtomicU64::new(START_MS));
        let server = ApiServer::new(&clock);
        server.state().is_watched = true;

        let context = context(&server, &clock, Duration::from_secs(6 * 3600));
        context.set_concurrency(concurrency);
        let stop = CancellationToken::new();
        tokio::spawn(controllers::jobs(server.client(), None, Arc::clone(&context), stop.clone()));

        let living = server.clone();
        let ended = stop.clone();
        let start = Instant::now();
        tokio::spawn(async move {
            while !ended.is_cancelled() {
                tokio::time::sleep(Duration::from_millis(50)).await;
                clock.store(START_MS + start.elapsed().as_millis() as u64, Ordering::SeqCst);
                living.live();
            }
        });

        Self { server, context, stop }
    }

    pub fn apply(&self, name: &str, sql: Value) {
        let mut job = self.server.get(JOBS, name).unwrap_or_else(|| new_job(name));
        job["spec"]["sql"] = sql;
        self.server.apply(JOBS, job);
    }

    /// How long it took.
    pub async fn until(&self, what: &str, mut done: impl FnMut(&ApiServer) -> bool) -> Duration {
        let start = Instant::now();
        while !done(&self.server) {
            assert!(start.elapsed() < Duration::from_secs(300), "not within five minutes: {what}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        start.elapsed()
    }

    pub async fn until_ready(&self, names: &[String]) -> Duration {
        self.until("all jobs are ready", |server| names.iter().all(|name| is_ready(&server.get(JOBS, name).unwrap()))).await
    }
}

fn is_seen(job: &Value) -> bool {
    job["status"]["observedGeneration"] == job["metadata"]["generation"]
}

pub fn is_ready(job: &Value) -> bool {
    is_seen(job) && condition(job, "Ready")["status"] == "True"
}

pub fn new_job(name: &str) -> Value {
    json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": name},
           "spec": {"sql": {"inline": "SELECT 1"}, "state": "Running", "replicas": 1, "maxParallelism": 256}})
}

pub fn condition(job: &Value, kind: &str) -> Value {
    job["status"]["conditions"].as_array().into_iter().flatten().find(|c| c["type"] == kind).cloned().unwrap_or_default()
}

pub fn context(server: &ApiServer, clock: &Arc<AtomicU64>, whole_pass_interval: Duration) -> Arc<Context> {
    context_with_image(server, clock, whole_pass_interval, "tiderace:1")
}

pub fn context_with_image(
    server: &ApiServer,
    clock: &Arc<AtomicU64>,
    whole_pass_interval: Duration,
    image: &str,
) -> Arc<Context> {
    let options = Options {
        default_image: image.to_owned(),
        image_pull_policy: None,
        operator_namespace: "tiderace-system".to_owned(),
        planner_url: Some("http://planner.tiderace-system.svc:8080".parse().unwrap()),
        whole_pass_interval,
        image_pull_secrets: Vec::new(),
        pod_monitor_labels: std::collections::BTreeMap::new(),
        allow_privileged_pods: false,
        worker_otlp_endpoint: None,
        lifetimes: Lifetimes::default(),
    };

    let workers = Arc::new(server.clone());
    let context = Context::with_api(server.client(), options, workers, Metrics::new(), Leadership::alone(), "test");
    Arc::new(context.with_clock(Clock::Test(Arc::clone(clock))))
}
