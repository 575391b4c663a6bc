//! The controllers, which map object changes to reconciliation passes over jobs.

use std::collections::HashSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use futures::{Stream, StreamExt, TryStreamExt};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::core::{ObjectMeta, PartialObjectMeta};
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{ObjectRef, reflector};
use kube::runtime::utils::Backoff;
use kube::runtime::{Predicate, WatchStreamExt, predicates, watcher};
use kube::{Client, ResourceExt};
use serde::de::DeserializeOwned;
use tiderace_crds::v1alpha1::StreamingSnapshot;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::controller::cache::JobKey;
use crate::controller::context::{Context, resource};
use crate::controller::reconcile::{ReconcileError, after_error, reconcile_job};
use crate::controller::render::job_labels::is_inherited;
use crate::model::names::{API_VERSION, CHECK_LABEL, FIELD_MANAGER, JOB_LABEL, MANAGED_BY_LABEL};

/// How often to check whether a missing optional kind has been installed.
const MISSING_KIND_RETRY: Duration = Duration::from_secs(60);

/// Changes to a job within this interval trigger a single pass.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The limit on passes that are running or waiting for a permit; further jobs wait in no particular order.
const PASSES_MAX: u16 = 10_000;
/// Objects per page of a watch's first list, which bounds its memory.
const PAGE_SIZE: u32 = 100;

/// 0.5 s, doubled with each failure in a row up to 4 s.
pub(crate) struct WatchBackoff {
    failures: u32,
}

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let wait = Duration::from_millis(500) * (1 << self.failures.min(3));
        self.failures = self.failures.saturating_add(1);
        Some(wait)
    }
}

impl Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.failures = 0;
    }
}

/// The role of an object in its job.
#[derive(Clone, Copy, Debug)]
enum ObjectRole {
    /// Runs the job, stores its data or checks its plan.
    Workload,
    /// It is written once and stays as it is.
    Setting,
}

/// Reconciles the jobs of one namespace, or of all, until `stop`.
pub async fn jobs(client: Client, namespace: Option<String>, context: Arc<Context>, stop: CancellationToken) {
    let resource = resource(API_VERSION, "StreamingJob");
    let api = dynamic_api(&client, namespace.as_deref(), &resource);
    let writer = Writer::new(resource.clone());
    let reader = writer.as_reader();

    // A pass fetches the job itself, so the cache keeps only its name and the fields that reveal a change.
    let slim = |job: &mut DynamicObject| {
        job.managed_fields_mut().clear();
        job.annotations_mut()
            .retain(|key, _| key == tiderace_crds::RESTART_ANNOTATION || key == tiderace_crds::FRESH_START_ANNOTATION);
        job.labels_mut().retain(|key, _| is_inherited(key));
        job.data = serde_json::Value::Null;
    };

    let is_listed = Arc::new(AtomicBool::new(false));
    let watched = watcher(api, paged()).backoff(watch_backoff()).modify(slim).inspect_ok(forget_deleted(
        Arc::clone(&context),
        namespace.clone(),
        Arc::clone(&is_listed),
    ));

    let changed =
        predicates::generation.combine(predicates::finalizers).combine(predicates::annotations).combine(predicates::labels);
    let marking = Arc::clone(&context);
    let roots = without_errors(reflector(writer, watched).touched_objects().predicate_filter(changed, Default::default()))
        .inspect_ok(move |job| {
            let key = job_key(job);
            if is_listed.load(Ordering::Relaxed) {
                marking.cache.watches.mark_urgent(key)
            } else {
                marking.cache.watches.mark_changed(key)
            }
        });

    let mut controller = Controller::for_stream_with(roots, reader, resource.clone())
        .with_config(Config::default().debounce(DEBOUNCE).concurrency(PASSES_MAX))
        .graceful_shutdown_on(stop.cancelled_owned());
    controller = controller
        .watches_stream(changes::<StatefulSet>(&client, namespace.as_deref()), job_of(&resource, &context, ObjectRole::Workload));
    controller = controller
        .watches_stream(changes::<Pod>(&client, namespace.as_deref()), job_of(&resource, &context, ObjectRole::Workload));
    controller = controller
        .watches_stream(changes::<Job>(&client, namespace.as_deref()), job_of(&resource, &context, ObjectRole::Workload));
    controller = controller
        .watches_stream(changes::<Service>(&client, namespace.as_deref()), job_of(&resource, &context, ObjectRole::Setting));

    controller = controller.watches_stream(
        without_errors(watch_all::<ConfigMap>(&client, namespace.as_deref(), paged())),
        jobs_of_input(&resource, &context, |context, namespace, name, version| {
            context.cache.watches.mark_config_map_changed(namespace, name, version)
        }),
    );

    controller = controller.watches_stream(
        changes::<PersistentVolumeClaim>(&client, namespace.as_deref()),
        job_of(&resource, &context, ObjectRole::Workload),
    );
    controller = controller.watches_stream(
        changes::<StreamingSnapshot>(&client, namespace.as_deref()),
        job_of(&resource, &context, ObjectRole::Workload),
    );

    // Watch the job's otherwise static objects, so that an external deletion is repaired at once.
    controller = controller.watches_stream(
        without_errors(watch_all::<Secret>(&client, namespace.as_deref(), paged())),
        jobs_of_input(&resource, &context, |context, namespace, name, _| {
            context.cache.watches.mark_secret_changed(namespace, name)
        }),
    );

    controller = controller.watches_stream(
        changes::<ServiceAccount>(&client, namespace.as_deref()),
        job_of(&resource, &context, ObjectRole::Setting),
    );
    controller = controller.watches_stream(
        changes::<NetworkPolicy>(&client, namespace.as_deref()),
        job_of(&resource, &context, ObjectRole::Setting),
    );
    controller = controller.watches_stream(
        changes::<PodDisruptionBudget>(&client, namespace.as_deref()),
        job_of(&resource, &context, ObjectRole::Setting),
    );

    controller = controller.watches_stream_with(
        pod_monitors(client.clone(), namespace.clone()),
        job_of_object(resource.clone(), Arc::clone(&context)),
        pod_monitor(),
    );

    // Failed passes are logged and tried again by `after_error`.
    controller.run(|job, context| own_task(reconcile_job(job, context)), after_error, context).for_each(async |_| {}).await;
}

fn job_key(job: &DynamicObject) -> JobKey {
    (job.namespace().unwrap_or_default(), job.name_any())
}

/// Forgets jobs that the watch reports as deleted or that are missing from a relist. `is_listed` indicates whether the list is
/// complete.
fn forget_deleted(
    context: Arc<Context>,
    namespace: Option<String>,
    is_listed: Arc<AtomicBool>,
) -> impl FnMut(&watcher::Event<DynamicObject>) + Send {
    let mut present = HashSet::new();
    move |event| match event {
        watcher::Event::Init => {
            is_listed.store(false, Ordering::Relaxed);
            present.clear();
        }
        watcher::Event::InitApply(job) => {
            present.insert(job_key(job));
        }
        watcher::Event::InitDone => {
            context.forget_others(namespace.as_deref(), &std::mem::take(&mut present));
            is_listed.store(true, Ordering::Relaxed);
        }
        watcher::Event::Delete(job) => context.forget_job(&job_key(job), &job.uid().unwrap_or_default()),
        watcher::Event::Apply(job) => context.cache.watches.expect_pass(&job_key(job), &job.uid().unwrap_or_default()),
    }
}

/// Runs a pass on its own task, because the controller polls all its passes whenever one wakes. The task ends when this future is
/// dropped.
async fn own_task(pass: impl Future<Output = Result<Action, ReconcileError>> + Send + 'static) -> Result<Action, ReconcileError> {
    let mut tasks = JoinSet::new();
    tasks.spawn(pass);
    match tasks.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) => Err(ReconcileError::Panicked(error.to_string())),
        None => Ok(Action::await_change()),
    }
}

/// The configuration of every watch. It asks for the newest version, because the API server answers for any version in one page.
pub(crate) fn paged() -> watcher::Config {
    watcher::Config::default().page_size(PAGE_SIZE)
}

pub(crate) fn dynamic_api(client: &Client, namespace: Option<&str>, resource: &ApiResource) -> Api<DynamicObject> {
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, resource),
        None => Api::all_with(client.clone(), resource),
    }
}

/// Objects of a kind that changed. Only metadata is watched, and only of what the operator manages: memory doesn't grow with the cluster.
fn changes<K>(
    client: &Client,
    namespace: Option<&str>,
) -> impl Stream<Item = Result<PartialObjectMeta<K>, watcher::Error>> + Send + use<K>
where
    K: kube::Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + Send
        + Sync
        + DeserializeOwned
        + 'static,
{
    without_errors(watch_all(client, namespace, paged().labels(&format!("{MANAGED_BY_LABEL}={FIELD_MANAGER}"))))
}

/// Metadata of objects of a kind that changed; none of it is kept.
fn watch_all<K>(
    client: &Client,
    namespace: Option<&str>,
    config: watcher::Config,
) -> impl Stream<Item = Result<PartialObjectMeta<K>, watcher::Error>> + Send + use<K>
where
    K: kube::Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + Send
        + Sync
        + DeserializeOwned
        + 'static,
{
    let api: Api<PartialObjectMeta<K>> = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    watcher(api, config).backoff(watch_backoff()).touched_objects()
}

fn pod_monitor() -> ApiResource {
    resource("monitoring.coreos.com/v1", "PodMonitor")
}

/// PodMonitors that changed, if the cluster has that kind; its CRD may be installed at any time.
fn pod_monitors(
    client: Client,
    namespace: Option<String>,
) -> impl Stream<Item = Result<PartialObjectMeta<DynamicObject>, watcher::Error>> + Send {
    let kind = pod_monitor();
    futures::stream::once(async move {
        let asked = dynamic_api(&client, namespace.as_deref(), &kind);
        while let Err(error) = asked.list_metadata(&kube::api::ListParams::default().limit(1)).await {
            tracing::debug!(%error, "cannot watch PodMonitors");
            tokio::time::sleep(MISSING_KIND_RETRY).await;
        }

        let api: Api<PartialObjectMeta<DynamicObject>> = match namespace.as_deref() {
            Some(namespace) => Api::namespaced_with(client, namespace, &kind),
            None => Api::all_with(client, &kind),
        };
        let config = paged().labels(&format!("{MANAGED_BY_LABEL}={FIELD_MANAGER}"));
        without_errors(watcher(api, config).backoff(watch_backoff()).touched_objects())
    })
    .flatten()
}

/// The backoff before a watch reconnects. It is short: the API server is usually back within seconds, with changes pending.
pub(crate) fn watch_backoff() -> WatchBackoff {
    WatchBackoff { failures: 0 }
}

/// Logs and swallows a watch's errors, since each watch has its own backoff. The controller would delay all watches for every
/// error in turn, stretching an outage of seconds into minutes.
pub(crate) fn without_errors<T: Send + 'static>(
    watch: impl Stream<Item = Result<T, watcher::Error>> + Send + 'static,
) -> impl Stream<Item = Result<T, watcher::Error>> + Send + 'static {
    watch.filter_map(async |item| match item {
        Ok(object) => Some(Ok(object)),
        Err(error) => {
            tracing::info!(%error, "restarting a watch");
            None
        }
    })
}

/// Maps an object to the job that its label names.
fn job_of<K>(
    resource: &ApiResource,
    context: &Arc<Context>,
    part: ObjectRole,
) -> impl Fn(PartialObjectMeta<K>) -> Option<ObjectRef<DynamicObject>> + Send + Sync + use<K>
where
    K: kube::Resource<DynamicType = ()> + 'static,
{
    let resource = resource.clone();
    let context = Arc::clone(context);
    move |object| owner(&object.metadata, &resource, &context, part)
}

/// Maps one of the operator's objects to its job, and a user's object to the jobs that `readers` finds by its namespace, name
/// and version.
fn jobs_of_input<K>(
    resource: &ApiResource,
    context: &Arc<Context>,
    readers: fn(&Context, &str, &str, Option<&str>) -> Vec<JobKey>,
) -> impl Fn(PartialObjectMeta<K>) -> Vec<ObjectRef<DynamicObject>> + Send + Sync + use<K> {
    let resource = resource.clone();
    let context = Arc::clone(context);
    move |object| {
        let metadata = &object.metadata;
        if metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY_LABEL)).is_some_and(|by| by == FIELD_MANAGER) {
            return owner(metadata, &resource, &context, ObjectRole::Setting).into_iter().collect();
        }
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let name = metadata.name.as_deref().unwrap_or_default();
        let jobs = readers(&context, namespace, name, metadata.resource_version.as_deref());
        jobs.iter().map(|(namespace, job)| ObjectRef::new_with(job, resource.clone()).within(namespace)).collect()
    }
}

/// Maps an object of an optional kind to its job.
fn job_of_object(
    resource: ApiResource,
    context: Arc<Context>,
) -> impl Fn(PartialObjectMeta<DynamicObject>) -> Option<ObjectRef<DynamicObject>> + Send + Sync {
    move |object| owner(&object.metadata, &resource, &context, ObjectRole::Setting)
}

fn owner(metadata: &ObjectMeta, resource: &ApiResource, context: &Context, part: ObjectRole) -> Option<ObjectRef<DynamicObject>> {
    let labels = metadata.labels.as_ref()?;
    let name = labels.get(JOB_LABEL).or_else(|| labels.get(CHECK_LABEL))?.clone();
    let namespace = metadata.namespace.as_deref()?;
    let key = (namespace.to_owned(), name.clone());
    match part {
        ObjectRole::Workload => context.cache.watches.mark_changed(key),
        ObjectRole::Setting => context.cache.watches.mark_setting_changed(key),
    }

    Some(ObjectRef::new_with(&name, resource.clone()).within(namespace))
}
