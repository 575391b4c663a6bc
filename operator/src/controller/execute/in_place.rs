//! Moves pods into the deployed epoch without restarting them.

use futures::future::{join_all, try_join_all};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tiderace_crds::admin::v1::{PrefetchRequest, RescaleRequest};
use tiderace_crds::v1alpha1::StreamingJobStatus;

use super::{ExecuteError, at, gone};
use crate::controller::context::Context;
use crate::controller::decide::{Job, PodFacts, start_order, worker_count};
use crate::controller::observe::Observation;
use crate::model::names::{EPOCH_LABEL, FIELD_MANAGER, RESCALE_ANNOTATION, REVISION_ANNOTATION};

impl Context {
    /// The next pass asks again, so a failure only delays the rescale.
    pub(crate) async fn prefetch(&self, job: &Job, observation: &Observation, pods: &[PodFacts], request: &PrefetchRequest) {
        let targets = Vec::from_iter(pods.iter().filter_map(|pod| self.target_of(job, pod, observation.secrets.0.as_ref())));
        let calls = Vec::from_iter(targets.iter().map(|target| self.worker_api().prefetch(target, request)));
        for error in join_all(calls).await.into_iter().filter_map(Result::err) {
            tracing::info!(job = %job.name, namespace = %job.namespace, %error, "the worker does not prefetch its vnodes");
        }
    }

    /// Records the request in each pod before its worker gets it, so that a restarted container is never in an earlier epoch.
    pub(crate) async fn rescale_pods(
        &self,
        job: &Job,
        observation: &Observation,
        status: &StreamingJobStatus,
        pods: &[PodFacts],
    ) -> Result<(), ExecuteError> {
        let Some(deployed) = &status.deployed else { return Ok(()) };
        let (spec, _) = self.stored(job, observation, &deployed.revision).await?;
        let Some(order) = start_order(&spec, status) else { return Ok(()) };
        let request = RescaleRequest::new(deployed.epoch, worker_count(&status.workers), order);
        let annotations = json!({RESCALE_ANNOTATION: json!(request).to_string(), REVISION_ANNOTATION: deployed.revision});
        let labels = json!({EPOCH_LABEL: deployed.epoch.to_string()});

        let api = &Api::<Pod>::namespaced(self.client.clone(), &job.namespace);
        let params = &PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        let patches = pods.iter().filter(|pod| pod.epoch != deployed.epoch).map(|pod| {
            let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid, "labels": labels, "annotations": annotations}}));
            let what = format!("recording the rescale in the pod {}", pod.name);
            async move { gone(api.patch_metadata(&pod.name, params, &patch).await.map(drop)).or_else(at(what)) }
        });
        try_join_all(Vec::from_iter(patches)).await?;

        let running = pods.iter().filter(|pod| pod.is_running);
        let targets = Vec::from_iter(running.filter_map(|pod| self.target_of(job, pod, observation.secrets.0.as_ref())));
        let calls = Vec::from_iter(targets.iter().map(|target| self.worker_api().rescale(target, &request)));
        // The next pass asks again, and a pod that keeps refusing is replaced.
        for error in join_all(calls).await.into_iter().filter_map(Result::err) {
            tracing::info!(job = %job.name, namespace = %job.namespace, %error, "the worker did not accept the rescale");
        }
        Ok(())
    }
}
