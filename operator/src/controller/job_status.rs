//! Reads and writes a job's status.

use kube::ResourceExt;
use kube::api::{DynamicObject, Patch, PatchParams};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tiderace_crds::FAILOVER_AT_RISK;
use tiderace_crds::admin::Notice;
use tiderace_crds::v1alpha1::{OperationKind, OrderStage, OutcomeKind, Phase, Step, StreamingJobStatus};

use crate::controller::cache::{JobKey, StoredStatus};
use crate::controller::context::Context;
use crate::controller::decide::{Job, Reason, UNDER_REPLICATED, WORKER_MISSING};
use crate::controller::execute::{ExecuteError, at};
use crate::controller::render::RENDERER_VERSION;
use crate::model::conditions::{SNAPSHOT_FAILING, STATE_DROPPED};
use crate::model::names;
use crate::model::names::{FIELD_MANAGER, STATUS_MANAGER};

/// The types of conditions that this operator writes.
const CONDITIONS: [&str; 15] = [
    "Ready",
    "Stalled",
    "Reconciling",
    "Running",
    "PlanValid",
    "Warning",
    WORKER_MISSING,
    UNDER_REPLICATED,
    FAILOVER_AT_RISK,
    STATE_DROPPED,
    SNAPSHOT_FAILING,
    Notice::WATERMARK_HELD,
    Notice::CONNECTOR_WAITING,
    Notice::REPLICATION_SLOT,
    Notice::VIEW_NOT_SERVED,
];

impl Context {
    pub(crate) async fn write_status(
        &self,
        job: &Job,
        object: &DynamicObject,
        status: &StreamingJobStatus,
    ) -> Result<(), ExecuteError> {
        if !self.leadership.is_held() {
            return Err(ExecuteError::NotLeading);
        }

        // Send the version that was read: any later write wins, since this pass then decided on stale data.
        let patch = json!({
            "apiVersion": names::API_VERSION, "kind": "StreamingJob",
            "metadata": {"name": job.name, "namespace": job.namespace, "uid": job.uid, "resourceVersion": object.metadata.resource_version},
            "status": status,
        });

        let params = PatchParams::apply(STATUS_MANAGER).force();
        let api = self.api(names::API_VERSION, "StreamingJob", &job.namespace);
        let what = "writing the status";
        let version = match api.patch_status(&job.name, &params, &Patch::Apply(&patch)).await {
            Ok(written) => {
                self.warn_if_pruned(job, &written, status);
                if is_stored(&written, status) {
                    return Ok(());
                }
                written.metadata.resource_version
            }
            Err(kube::Error::Api(refused)) if refused.code == 422 => object.metadata.resource_version.clone(),
            Err(error) => return at(what)(error),
        };

        // A manual edit owns parts of the status that an apply can't remove, so replace the whole status.
        tracing::warn!(job = %job.name, namespace = %job.namespace, "replacing a status that another client edited");
        let path = format!("{}/{}/status", api.resource_url(), job.name);
        let replacement = json!([
            {"op": "add", "path": "/status", "value": status},
            {"op": "replace", "path": "/metadata/resourceVersion", "value": version},
        ]);
        self.json_patch(&path, &replacement, what).await.map(drop)
    }

    fn warn_if_pruned(&self, job: &Job, written: &DynamicObject, status: &StreamingJobStatus) {
        let lacks = |field: &str| written.data["status"][field].is_null();
        let what = if lacks("workers") && (status.workers.checkpointed.is_some() || !status.workers.members.is_empty()) {
            Some("status.workers, so lost volumes and failed workers may go unnoticed, and a change may drop the job's state")
        } else if lacks("state") && job.spec.has_durable_storage() && status.state != Default::default() {
            Some("status.state, so a change may drop the job's state")
        } else {
            None
        };

        let warning = what.map(|what| {
            Reason::new(
                "DefinitionOutdated",
                format!("the installed StreamingJob CRD lacks {what}: upgrade the tiderace-crds chart"),
            )
        });
        self.cache.passes.set_warning(&job.uid, "definition", warning);
    }

    pub(crate) async fn json_patch(&self, path: &str, operations: &Value, what: &str) -> Result<DynamicObject, ExecuteError> {
        let request = axum::http::Request::patch(format!("{path}?fieldManager={FIELD_MANAGER}"))
            .header("content-type", "application/json-patch+json")
            .body(operations.to_string().into_bytes());
        match request {
            Ok(request) => self.client.request(request).await.or_else(at(what)),
            Err(error) => at(what)(kube::Error::HttpError(error)),
        }
    }
}

/// Reads the status, keeping only the operator's conditions (others may add their own). An unreadable status wasn't written by an
/// operator, so start from an empty one.
pub fn read_status(object: &DynamicObject) -> StreamingJobStatus {
    // These parts are read apart from the rest, so that damage to one does not lose the others.
    let mut rest = object.data["status"].clone();
    let [workers, state, autoscale] = ["workers", "state", "autoscale"]
        .map(|part| rest.as_object_mut().and_then(|status| status.remove(part)).unwrap_or_default());
    let mut status: StreamingJobStatus = serde_json::from_value(rest).unwrap_or_default();
    status.workers = serde_json::from_value(workers).unwrap_or_default();
    status.state = serde_json::from_value(state).unwrap_or_default();
    status.autoscale = serde_json::from_value(autoscale).unwrap_or_default();
    status.conditions.retain(|condition| CONDITIONS.contains(&condition.type_.as_str()));
    status
}

/// Whether the object holds `status`, apart from what an outdated CRD drops.
fn is_stored(object: &DynamicObject, status: &StreamingJobStatus) -> bool {
    /// Pointers to the fields that the CRDs of earlier versions lack.
    const LATER: &[&str] = &[
        "/workers",
        "/state",
        "/history",
        "/advice",
        "/operation/order",
        "/plan/checkpointFormat",
        "/plan/stateOf",
        "/plan/state",
        "/plan/stateMessage",
        "/state/order/owner",
        "/state/order/appliedRestores",
        "/state/order/restore/portableId",
        "/operation/order/owner",
        "/operation/order/appliedRestores",
        "/operation/order/restore/portableId",
    ];

    // Compare as JSON: the value sent may be more precise than the one that the API server returns.
    let stored = json!(read_status(object));
    let mut sent = json!(status);
    for (parent, field) in LATER.iter().filter(|path| stored.pointer(path).is_none()).filter_map(|path| path.rsplit_once('/')) {
        sent.pointer_mut(parent).and_then(Value::as_object_mut).map(|fields| fields.remove(field));
    }

    stored == sent
}

/// The part of a status that only a newer operator can have written, if there is one. Acting on such a job could restart it with
/// older templates, or abandon an operation halfway.
pub(crate) fn unknown_part(object: &DynamicObject) -> Option<String> {
    fn is_known<T: DeserializeOwned>(value: &Value) -> bool {
        T::deserialize(value).is_ok()
    }

    fn is_rendered(value: &Value) -> bool {
        value.as_u64().is_none_or(|version| version <= u64::from(RENDERER_VERSION))
    }

    let parts: [(&str, fn(&Value) -> bool); 7] = [
        ("/status/state/order/stage", is_known::<OrderStage>),
        ("/status/phase", is_known::<Phase>),
        ("/status/operation/type", is_known::<OperationKind>),
        ("/status/operation/step", is_known::<Step>),
        ("/status/outcome/kind", is_known::<OutcomeKind>),
        ("/status/deployed/rendererVersion", is_rendered),
        ("/status/operation/rendererVersion", is_rendered),
    ];

    parts.into_iter().find_map(|(path, is_understood)| {
        let value = object.data.pointer(path).filter(|value| !value.is_null() && !is_understood(value))?;
        Some(format!("{} is {value}", path[1..].replace('/', ".")))
    })
}

/// Replaces the `shown` status if it is still current; returns the object's new version.
pub(crate) async fn apply_status(
    key: &JobKey,
    context: &Context,
    stored: &StoredStatus,
    status: &StreamingJobStatus,
) -> Result<Option<String>, kube::Error> {
    let api = context.api(names::API_VERSION, "StreamingJob", &key.0);
    let version = match &stored.version {
        Some(version) => version.clone(),
        None => match api.get_opt(&key.1).await? {
            Some(job) if job.uid().as_ref() == Some(&stored.uid) && is_stored(&job, &stored.status) => {
                job.resource_version().unwrap_or_default()
            }
            _ => return Ok(None),
        },
    };

    let patch = json!({
        "apiVersion": names::API_VERSION, "kind": "StreamingJob",
        "metadata": {"name": key.1, "namespace": key.0, "uid": stored.uid, "resourceVersion": version},
        "status": status,
    });

    match api.patch_status(&key.1, &PatchParams::apply(STATUS_MANAGER).force(), &Patch::Apply(&patch)).await {
        Ok(written) => Ok(written.resource_version()),
        Err(kube::Error::Api(refused)) if refused.code == 409 => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes conditions with one reason and keeps the rest of the status, so that a running job is unaffected.
pub(crate) async fn write_conditions(
    context: &Context,
    object: &DynamicObject,
    conditions: &[(&str, &str)],
    reason: &str,
    message: &str,
) -> Result<DynamicObject, kube::Error> {
    let name = object.name_any();
    let namespace = object.namespace().unwrap_or_default();
    let generation = object.metadata.generation.unwrap_or_default();
    let message: String = message.chars().take(1000).collect();
    let old: Vec<Value> = object.data.pointer("/status/conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    let mut all: Vec<Value> = conditions
        .iter()
        .map(|(kind, status)| {
            let since = old.iter().find(|c| c["type"] == *kind && c["status"] == *status);
            let since = since.map_or_else(|| json!(format!("{:.0}", context.now())), |c| c["lastTransitionTime"].clone());
            json!({"type": kind, "status": status, "reason": reason, "message": message,
                   "observedGeneration": generation, "lastTransitionTime": since})
        })
        .collect();

    // Reconciling and Stalled are never present together.
    let is_kept = |kind: &str| {
        CONDITIONS.contains(&kind) && kind != "Reconciling" && !conditions.iter().any(|(replaced, _)| *replaced == kind)
    };
    all.extend(old.into_iter().filter(|c| c["type"].as_str().is_some_and(is_kept)));

    let mut status = object.data["status"].clone();
    if !status.is_object() {
        status = json!({});
    }

    status["observedGeneration"] = json!(generation);
    status["conditions"] = json!(all);
    if status == object.data["status"] {
        return Ok(object.clone());
    }

    let api = context.api(names::API_VERSION, "StreamingJob", &namespace);
    let patch = json!({
        "apiVersion": names::API_VERSION, "kind": "StreamingJob",
        "metadata": {"name": name, "namespace": namespace, "resourceVersion": object.resource_version()},
        "status": status,
    });
    api.patch_status(&name, &PatchParams::apply(STATUS_MANAGER).force(), &Patch::Apply(&patch)).await
}
