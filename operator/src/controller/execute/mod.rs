//! Executes a decision: the status first, then each action in order. Any failure ends the pass; the next one decides again.

pub mod apply;
mod slots;

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, Preconditions, PropagationPolicy};
use kube::core::ObjectMeta;
use serde_json::json;
use tiderace_crds::admin::StopRequest;
use tiderace_crds::{StreamingJobStatus, WorkersStatus};
use tracing::Instrument as _;

use crate::cluster::permits::Places;
use crate::controller::context::Context;
use crate::controller::decide::{Action, Decision, Event, Job, PodFacts, Reason, WorkersDecision};
use crate::controller::job_status::read_workers;
use crate::controller::observe::Scene;
use crate::controller::render::Scale;
use crate::controller::render::names;
use crate::controller::render::names::{FIELD_MANAGER, FINALIZER};

#[doc(hidden)]
pub use crate::controller::plan_check::plan_request;

/// Why a pass ended.
#[derive(Debug, thiserror::Error)]
pub enum ExecuteError {
    /// The API server rejected a request or didn't respond.
    #[error("{what}: {error}")]
    Kube {
        /// A description of the request.
        what: String,
        /// The client's error.
        error: Box<kube::Error>,
    },
    /// This process is no longer the leader.
    #[error("another operator leads")]
    NotLeading,
    /// A problem to report in the job's status.
    #[error("{0}")]
    Refused(String),
}

impl ExecuteError {
    /// Whether a concurrent write won. This is harmless: the next pass sees it.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Kube { error, .. } if matches!(&**error, kube::Error::Api(status) if status.code == 409))
    }

    /// The reason for the job's conditions, if the API server rejected what the job asks for.
    #[must_use]
    pub fn trouble(&self) -> Option<Reason> {
        match self {
            Self::Kube { what, error } => match &**error {
                kube::Error::Api(status) if matches!(status.code, 400 | 403 | 404 | 422) => {
                    let is_unknown_kind = status.code == 404 && status.message.contains("page not found");
                    let hint = if is_unknown_kind {
                        " (the cluster has no such kind: install its definition, or don't ask for it)"
                    } else {
                        ""
                    };
                    Some(Reason::new("ApplyFailed", format!("{what}: {}{hint}", status.message)))
                }
                _ => None,
            },
            Self::Refused(text) => Some(Reason::new("ApplyFailed", text.clone())),
            Self::NotLeading => None,
        }
    }

    /// Whether the request failed because the namespace is terminating.
    #[must_use]
    pub fn is_namespace_terminating(&self) -> bool {
        matches!(self, Self::Kube { error, .. } if matches!(&**error, kube::Error::Api(status)
            if status.code == 403 && (status.message.contains("being terminated") || status.details.as_ref().is_some_and(|d| d.causes.iter().any(|c| c.reason == "NamespaceTerminating")))))
    }
}

pub(crate) fn at<T>(what: impl Into<String>) -> impl FnOnce(kube::Error) -> Result<T, ExecuteError> {
    move |error| Err(ExecuteError::Kube { what: what.into(), error: Box::new(error) })
}

impl Context {
    /// Writes the status if it changed, then acts.
    pub async fn execute(
        &self,
        job: &Job,
        object: &DynamicObject,
        before: &StreamingJobStatus,
        scene: &Scene,
        decision: &Decision,
    ) -> Result<(), ExecuteError> {
        let workers = WorkersDecision { status: read_workers(object), replaced_pods: Vec::new() };
        self.execute_with(job, object, before, scene, decision, &workers).await
    }

    /// Like [`Self::execute`], with what was decided about the workers.
    pub(crate) async fn execute_with(
        &self,
        job: &Job,
        object: &DynamicObject,
        before: &StreamingJobStatus,
        scene: &Scene,
        decision: &Decision,
        workers: &WorkersDecision,
    ) -> Result<(), ExecuteError> {
        if decision.status != *before || workers.status != read_workers(object) {
            self.write_status(job, object, &decision.status, &workers.status).await?;
        }
        for event in &decision.happenings {
            self.teller.record(job, event).await;
        }
        self.settle_slots(job, before, scene, decision).await;
        for action in &decision.actions {
            assert!(
                !action.touches_workers() || decision.status.operation.is_some(),
                "workers are touched by an operation alone, and it is in the status by now: {action:?}"
            );
            if !self.leadership.is_held() {
                return Err(ExecuteError::NotLeading);
            }
            tracing::debug!(job = %job.name, namespace = %job.namespace, ?action, "acting");
            let span = tracing::info_span!("act", action = action.name());
            let result = self.act(job, object, scene, &decision.status, &workers.status, action).instrument(span).await;
            if let (Err(error), Action::DeleteClaims) = (&result, action)
                && decision.actions.contains(&Action::RemoveFinalizer)
                && error.trouble().is_some()
            {
                // The deletion has waited long enough; give up on the rejected request.
                let message = format!("the volumes stay: {error}");
                self.teller.record(job, &Event { is_warning: true, reason: "VolumesKept", message }).await;
                continue;
            }
            result?;
        }
        self.delete_pods(job, &workers.replaced_pods).await
    }

    async fn delete_pods(&self, job: &Job, pods: &[PodFacts]) -> Result<(), ExecuteError> {
        let api = Api::<Pod>::namespaced(self.client.clone(), &job.namespace);
        for pod in pods.iter().filter(|pod| !pod.is_deleting && !pod.uid.is_empty()) {
            if !self.leadership.is_held() {
                return Err(ExecuteError::NotLeading);
            }
            gone(api.delete(&pod.name, &only(&pod.uid)).await.map(drop)).or_else(at(format!("deleting the pod {}", pod.name)))?;
        }
        Ok(())
    }

    async fn act(
        &self,
        job: &Job,
        object: &DynamicObject,
        scene: &Scene,
        status: &StreamingJobStatus,
        workers: &WorkersStatus,
        action: &Action,
    ) -> Result<(), ExecuteError> {
        let jobs = self.api(names::API_VERSION, "StreamingJob", &job.namespace);
        match action {
            Action::AddFinalizer => self.set_finalizers(object, &jobs, true).await,
            Action::RemoveFinalizer => self.set_finalizers(object, &jobs, false).await,
            Action::ApplySettings => self.apply_settings(job, scene, status, workers).await,
            Action::StartCheck => self.start_check(job, scene, status).await,
            Action::ForgetChecks => self.forget_check_jobs(job).await,
            Action::StoreRevision => {
                let (Some(statements), Some(revision)) = (&scene.statements, &scene.revision) else { return Ok(()) };
                let image = job.spec.image.as_deref().unwrap_or(&self.options.default_image);
                self.store_revision(job, &self.template_input(job, &job.spec, statements, revision, image)).await
            }
            Action::ApplySet { revision, image, epoch, replicas, renderer_version, seen } => {
                let claim_size = scene.observed.set.as_ref().and_then(|set| set.claim_size.as_deref());
                let scale = Scale { epoch: *epoch, replicas: *replicas, claim_size, renderer_version: *renderer_version };
                self.apply_set(job, scene, revision, image, scale, seen.as_deref()).await?;
                self.forget_old_revisions(job, status).await
            }
            Action::HoldSet { seen } => self.hold_set(job, seen, true).await.map(drop),
            Action::ScaleDown { seen } => {
                let patch = json!({"metadata": {"resourceVersion": seen}, "spec": {"replicas": 0}});
                let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
                let sets = self.api("apps/v1", "StatefulSet", &job.namespace);
                sets.patch(&job.name, &params, &Patch::Merge(&patch)).await.map(drop).or_else(at("scaling the StatefulSet down"))
            }
            Action::DeletePods => self.delete_pods(job, &scene.observed.pods).await,
            Action::StopWorker { operation_id, epoch, mode } => {
                let order = StopRequest { operation_id: operation_id.clone(), epoch: *epoch, mode: *mode };
                // A worker that doesn't accept the order is stopped by SIGTERM when its time is up; the step is bounded.
                let calls: Vec<_> = scene.targets.iter().map(|worker| self.workers.stop(worker, &order)).collect();
                for error in Places::leave(join_all(calls)).await.into_iter().filter_map(Result::err) {
                    tracing::info!(job = %job.name, namespace = %job.namespace, %error, "the worker didn't take the order to stop");
                }
                Ok(())
            }
            Action::GrowClaim { name } => {
                let size = job.spec.storage.as_ref().map(|s| s.size.to_string()).unwrap_or_default();
                let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
                let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
                let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &job.namespace);
                let what = format!("having the volume claim {name} resized to {size}");
                let result = claims.patch(name, &params, &Patch::Merge(&patch)).await.map(drop).or_else(at(what));
                self.go_on(job, name, "VolumeResizeFailed", result)
            }
            Action::OrphanSet { uid } => {
                let params = DeleteParams { propagation_policy: Some(PropagationPolicy::Orphan), ..only(uid) };
                let sets = self.api("apps/v1", "StatefulSet", &job.namespace);
                gone(sets.delete(&job.name, &params).await.map(drop)).or_else(at("deleting the StatefulSet around its pods"))
            }
            Action::DeleteClaims => {
                let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &job.namespace);
                for claim in scene.observed.claims.iter().filter(|claim| claim.is_made_here) {
                    let what = format!("deleting the volume claim {}", claim.name);
                    gone(claims.delete(&claim.name, &only(&claim.uid)).await.map(drop)).or_else(at(what))?;
                }
                Ok(())
            }
            Action::DeleteJob => {
                gone(jobs.delete(&job.name, &only(&job.uid)).await.map(drop)).or_else(at("deleting the finished job"))
            }
        }
    }

    /// Records an API server rejection as a warning instead of failing the pass.
    pub(crate) fn go_on(
        &self,
        job: &Job,
        about: &str,
        reason: &'static str,
        result: Result<(), ExecuteError>,
    ) -> Result<(), ExecuteError> {
        let trouble = result.as_ref().err().and_then(ExecuteError::trouble).map(|trouble| Reason { reason, ..trouble });
        let is_said = result.is_ok() || trouble.is_some();
        self.remember_warning(&job.uid, about, trouble);
        if is_said { Ok(()) } else { result }
    }

    async fn set_finalizers(&self, object: &DynamicObject, jobs: &Api<DynamicObject>, add: bool) -> Result<(), ExecuteError> {
        let mut finalizers = object.metadata.finalizers.clone().unwrap_or_default();
        finalizers.retain(|f| f != FINALIZER);
        if add {
            finalizers.push(FINALIZER.to_owned());
        }
        let name = object.metadata.name.clone().unwrap_or_default();
        // A merge patch with the version that was read preserves other controllers' finalizers. A status write changes the
        // version, so the metadata is read again before removing the finalizer.
        let mut metadata = json!({"finalizers": finalizers});
        if add {
            metadata["resourceVersion"] = json!(object.metadata.resource_version);
        } else if let Some(now) = jobs.get_metadata_opt(&name).await.or_else(at("reading the job"))? {
            let mut left = now.metadata.finalizers.unwrap_or_default();
            left.retain(|f| f != FINALIZER);
            metadata = json!({"finalizers": left, "resourceVersion": now.metadata.resource_version});
        } else {
            return Ok(());
        }
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        gone(jobs.patch_metadata(&name, &params, &Patch::Merge(&json!({"metadata": metadata}))).await.map(drop))
            .or_else(at("setting the finalizer"))
    }
}

pub(crate) fn uid_of(metadata: &ObjectMeta) -> String {
    metadata.uid.clone().unwrap_or_default()
}

/// Restricts a deletion to the observed object, not a successor with the same name.
pub(crate) fn only(uid: &str) -> DeleteParams {
    let preconditions = (!uid.is_empty()).then(|| Preconditions { uid: Some(uid.to_owned()), resource_version: None });
    DeleteParams { preconditions, ..DeleteParams::default() }
}

/// Treats "not found" as a successful deletion.
pub(crate) fn gone(result: Result<(), kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        other => other,
    }
}

/// Contents of a Secret as text, for tests and for the webhook.
pub type Texts = BTreeMap<&'static str, String>;
