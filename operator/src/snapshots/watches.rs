//! The two controllers: one over snapshots, and one over the jobs that have automatic snapshots.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use kube::api::DynamicObject;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{ObjectRef, reflector};
use kube::runtime::{Predicate, WatchStreamExt, predicates, watcher};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{reconcile_schedule, reconcile_snapshot};
use crate::controller::context::{Context, resource};
use crate::controller::reconcile::ReconcileError;
use crate::controller::snapshots::object::{KIND, TRIGGER_LABEL};
use crate::controller::watches::{dynamic_api, paged, watch_backoff, without_errors};
use crate::model::names::{API_VERSION, JOB_LABEL};

/// How many passes of each controller run concurrently.
const CONCURRENCY: u16 = 4;
/// The requeue delays after a write that lost a race, and after any other error.
const CONFLICT_WAIT: Duration = Duration::from_millis(500);
const ERROR_WAIT: Duration = Duration::from_secs(5);

/// Reconciles the snapshots of one namespace, or of all, until `stop`.
pub async fn run(client: Client, namespace: Option<String>, context: Arc<Context>, stop: CancellationToken) {
    // A pass reads its object itself, so the caches keep only what selects a pass.
    let watch = |kind: &str, config: watcher::Config, keep: fn(&Value) -> Value| {
        let api = dynamic_api(&client, namespace.as_deref(), &resource(API_VERSION, kind));
        watcher(api, config).backoff(watch_backoff()).modify(move |object| {
            object.managed_fields_mut().clear();
            object.annotations_mut().clear();
            object.data = keep(&object.data);
        })
    };

    let kind = resource(API_VERSION, KIND);
    let writer = Writer::new(kind.clone());
    let reader = writer.as_reader();
    let changed = reflector(writer, watch(KIND, paged(), |_| Value::Null))
        .touched_objects()
        .predicate_filter(predicates::generation.combine(predicates::finalizers), Default::default());
    let snapshots = Controller::for_stream_with(without_errors(changed), reader, kind.clone())
        .with_config(Config::default().concurrency(CONCURRENCY))
        .graceful_shutdown_on(stop.clone().cancelled_owned())
        .run(reconcile_snapshot, after_error, Arc::clone(&context))
        .for_each(async |_| {});

    let job_kind = resource(API_VERSION, "StreamingJob");
    let writer = Writer::new(job_kind.clone());
    let reader = writer.as_reader();
    let with_settings = reflector(writer, watch("StreamingJob", paged(), |job| json!(job["spec"]["snapshots"].is_object())))
        .applied_objects()
        .predicate_filter(predicates::generation, Default::default())
        .try_filter(|job| std::future::ready(job.data == true));
    let automatic = watch(KIND, paged().labels(TRIGGER_LABEL), |snapshot| snapshot["status"]["completedAt"].clone())
        .applied_objects()
        .try_filter(|snapshot| std::future::ready(!snapshot.data.is_null()));

    let owner_kind = job_kind.clone();
    let job_of = move |snapshot: DynamicObject| {
        Some(ObjectRef::new_with(snapshot.labels().get(JOB_LABEL)?, owner_kind.clone()).within(&snapshot.namespace()?))
    };
    let schedules = Controller::for_stream_with(without_errors(with_settings), reader, job_kind)
        .with_config(Config::default().concurrency(CONCURRENCY))
        .watches_stream_with(without_errors(automatic), job_of, kind)
        .graceful_shutdown_on(stop.cancelled_owned())
        .run(reconcile_schedule, after_error, context)
        .for_each(async |_| {});
    futures::join!(snapshots, schedules);
}

#[expect(clippy::needless_pass_by_value, reason = "the controller's signature")]
fn after_error(object: Arc<DynamicObject>, error: &ReconcileError, _: Arc<Context>) -> Action {
    if matches!(error, ReconcileError::Execute(error) if error.is_conflict()) {
        return Action::requeue(CONFLICT_WAIT);
    }
    tracing::warn!(name = %object.name_any(), namespace = %object.namespace().unwrap_or_default(), %error, "cannot reconcile snapshots");
    Action::requeue(ERROR_WAIT)
}
