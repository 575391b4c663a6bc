//! Executes a decision: the status first, then each action in order. Any failure ends the pass; the next one decides again.

pub mod apply;
mod in_place;
mod second_owner;
mod slots;

use std::net::IpAddr;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, Preconditions, PropagationPolicy};
use kube::core::ObjectMeta;
use serde_json::json;
use tiderace_crds::admin::v1::StopRequest;
use tiderace_crds::v1alpha1::StreamingJobStatus;
use tracing::Instrument as _;

use crate::cluster::permits::Permits;
use crate::controller::context::Context;
use crate::controller::decide::{Action, Decision, Event, Job, PodFacts, Reason, StateAction, is_among, ordered_absent};
use crate::controller::observe::Observation;
use crate::controller::render::Scale;
use crate::model::names;
use crate::model::names::{FIELD_MANAGER, FINALIZER};

/// What a StatefulSet's pods run.
#[derive(Clone, Copy)]
pub(crate) struct SetVersion<'a> {
    pub revision: &'a str,
    pub image: &'a str,
}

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
    #[error("this operator is no longer the leader")]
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
    pub fn rejection(&self) -> Option<Reason> {
        match self {
            Self::Kube { what, error } => match &**error {
                kube::Error::Api(status) if matches!(status.code, 400 | 403 | 404 | 422) => {
                    let is_unknown_kind = status.code == 404 && status.message.contains("page not found");
                    let hint = if is_unknown_kind {
                        " (the cluster does not have this kind: install its CRD, or turn the feature off)"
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
    pub(crate) async fn execute_decision(
        &self,
        job: &Job,
        object: &DynamicObject,
        before: &StreamingJobStatus,
        observation: &Observation,
        decision: &Decision,
    ) -> Result<(), ExecuteError> {
        if decision.state_actions.contains(&StateAction::EndRestore) && self.leadership.is_held() {
            self.act_on_state(job, observation, &decision.status, &StateAction::EndRestore).await?;
        }

        if decision.status != *before {
            self.write_status(job, object, &decision.status).await?;
        }

        for event in &decision.events {
            self.events().publish(job, event).await;
        }
        self.handle_slots(job, before, observation, decision).await;

        // Neither this nor an action waits for the other to succeed.
        let served = self.apply_serving(job, &observation.serving).await;
        for action in &decision.actions {
            assert!(
                !action.touches_workers() || decision.status.operation.is_some(),
                "an action on workers requires an operation in the status: {action:?}"
            );

            if !self.leadership.is_held() {
                return Err(ExecuteError::NotLeading);
            }

            tracing::debug!(job = %job.name, namespace = %job.namespace, ?action, "executing an action");
            let span = tracing::info_span!("act", action = action.name());
            let result = self.act(job, object, observation, &decision.status, action).instrument(span).await;
            if let (Err(error), Action::DeleteClaims) = (&result, action)
                && decision.actions.contains(&Action::RemoveFinalizer)
                && error.rejection().is_some()
            {
                // The deletion has waited long enough; give up on the rejected request.
                let message = format!("the volumes were not deleted: {error}");
                self.events().publish(job, &Event { is_warning: true, reason: "VolumesKept", message }).await;
                continue;
            }

            result?;
        }

        for action in decision.state_actions.iter().filter(|action| **action != StateAction::EndRestore) {
            if !self.leadership.is_held() {
                return Err(ExecuteError::NotLeading);
            }
            tracing::debug!(job = %job.name, namespace = %job.namespace, ?action, "executing an action");
            self.act_on_state(job, observation, &decision.status, action).await?;
        }

        self.delete_pods(job, &decision.replaced_pods).await.and(served)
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
        observation: &Observation,
        status: &StreamingJobStatus,
        action: &Action,
    ) -> Result<(), ExecuteError> {
        let jobs = self.api(names::API_VERSION, "StreamingJob", &job.namespace);
        match action {
            Action::AddFinalizer => self.set_finalizers(object, &jobs, true).await,
            Action::RemoveFinalizer => {
                self.delete_second_owner(job, job.is_orphaning || observation.observed.is_orphaned).await?;
                self.set_finalizers(object, &jobs, false).await
            }
            Action::ApplySettings => self.apply_settings(job, observation, status).await,
            Action::StartCheck => self.start_check(job, observation, status).await,
            Action::ForgetChecks => self.forget_check_jobs(job).await,
            Action::StoreRevision => {
                let (Some(statements), Some(revision)) = (&observation.statements, &observation.revision) else { return Ok(()) };
                let image = job.spec.image.as_deref().unwrap_or(&self.options.default_image);
                self.store_revision(job, &self.render_input(job, &job.spec, statements, revision, image)).await
            }
            Action::ApplySet { revision, image, epoch, replicas, renderer_version, seen } => {
                let claim_size = observation.observed.set.as_ref().and_then(|set| set.claim_size.as_deref());
                let scale = Scale { epoch: *epoch, replicas: *replicas, claim_size, renderer_version: *renderer_version };
                self.apply_set(job, observation, status, SetVersion { revision, image }, scale, seen.as_deref()).await?;
                self.add_second_owner(job).await?;
                self.forget_old_revisions(job, status, &observation.mounted).await
            }
            Action::HoldSet { seen } => self.hold_set(job, seen, true).await.map(drop),
            Action::ScaleDown { seen } => {
                let patch = json!({"metadata": {"resourceVersion": seen}, "spec": {"replicas": 0}});
                let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
                let sets = self.api("apps/v1", "StatefulSet", &job.namespace);
                sets.patch(&job.name, &params, &Patch::Merge(&patch)).await.map(drop).or_else(at("scaling the StatefulSet down"))
            }
            Action::DeletePods => self.delete_pods(job, &observation.observed.pods).await,
            Action::StopWorker { operation_id, epoch, mode } => {
                let order = StopRequest::new(operation_id, *epoch, *mode);
                // A worker that doesn't accept the order is stopped by SIGTERM when its time is up; the step is bounded.
                // Waiting for the answer of an absent one would add to the pause.
                let is_absent = |name: &str| names::ordinal(&job.name, name).is_some_and(|n| is_among(ordered_absent(status), n));
                let absent = observation.observed.pods.iter().filter(|pod| is_absent(&pod.name));
                let absent = Vec::from_iter(absent.filter_map(|pod| pod.address.as_ref()?.parse::<IpAddr>().ok()));
                let workers = observation.targets.iter().filter(|worker| !absent.contains(&worker.address));
                let calls: Vec<_> = workers.map(|worker| self.worker_api().stop(worker, &order)).collect();
                for error in Permits::leave(join_all(calls)).await.into_iter().filter_map(Result::err) {
                    tracing::info!(job = %job.name, namespace = %job.namespace, %error, "the worker did not accept the stop request");
                }

                Ok(())
            }
            Action::GrowClaim { name } => {
                let size = job.spec.storage.as_ref().map(|s| s.size.to_string()).unwrap_or_default();
                let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
                let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
                let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &job.namespace);
                let what = format!("resizing the volume claim {name} to {size}");
                let result = claims.patch(name, &params, &Patch::Merge(&patch)).await.map(drop).or_else(at(what));
                self.warn_on_rejection(job, name, "VolumeResizeFailed", result)
            }
            Action::OrphanSet { uid } => {
                let params = DeleteParams { propagation_policy: Some(PropagationPolicy::Orphan), ..only(uid) };
                let sets = self.api("apps/v1", "StatefulSet", &job.namespace);
                gone(sets.delete(&job.name, &params).await.map(drop)).or_else(at("deleting the StatefulSet without its pods"))
            }
            Action::DeleteClaims => {
                let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &job.namespace);
                for claim in observation.observed.claims.iter().filter(|claim| claim.is_made_here) {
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
    pub(crate) fn warn_on_rejection(
        &self,
        job: &Job,
        about: &str,
        reason: &'static str,
        result: Result<(), ExecuteError>,
    ) -> Result<(), ExecuteError> {
        let problem = result.as_ref().err().and_then(ExecuteError::rejection).map(|problem| Reason { reason, ..problem });
        let is_reported = result.is_ok() || problem.is_some();
        self.cache.passes.set_warning(&job.uid, about, problem);
        if is_reported { Ok(()) } else { result }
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
