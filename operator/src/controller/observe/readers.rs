//! The health of a job's readers.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::core::ObjectMeta;
use tiderace_crds::v1alpha1::StreamingJobStatus;

use super::{EVENTS_MAX, pod_facts};
use crate::controller::context::Context;
use crate::controller::decide::{Job, Reason, find};
use crate::model::names;

/// How long a reader of a running job may take to become ready before that is reported.
const LOADING: SignedDuration = SignedDuration::from_mins(2);

/// The readers to delete by force, as their StatefulSet would wait for a dead node. They keep nothing and write nothing.
pub(crate) fn lost(readers: &[Pod], now: Timestamp) -> Vec<ObjectMeta> {
    readers.iter().filter(|pod| pod_facts::is_overdue(pod, now)).map(|pod| pod.metadata.clone()).collect()
}

/// Why a reader isn't ready, unless it is only starting or being replaced. `running_since` is when the job's rows began to flow.
fn problem(pod: &Pod, running_since: Option<Timestamp>, now: Timestamp) -> Option<String> {
    let unready_since = pod_facts::unready_since(pod).filter(|_| pod.metadata.deletion_timestamp.is_none())?;
    if let Some(problem) = pod_facts::problem(pod, now) {
        return Some(problem.message);
    }

    // A reader cannot load its rows while the job stands still.
    let name = pod.name_any();
    let is_late = now.duration_since(unready_since.max(running_since?)) > LOADING;
    is_late.then(|| match pod_facts::last_failure(pod) {
        Some(end) => format!("pod {name} has failed: {end}"),
        None => format!("pod {name} is not ready: see its node, and `kubectl logs {name}`"),
    })
}

impl Context {
    /// The warning about readers that don't start or don't become ready.
    pub(crate) async fn reader_problem(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        readers: &[Pod],
    ) -> Result<Option<Reason>, kube::Error> {
        let wanted = job.spec.serving.as_ref().and_then(|serving| serving.replicas).unwrap_or(0);
        let running = find(&status.conditions, "Running").filter(|running| running.status == "True");
        let running_since = running.map(|running| running.last_transition_time.0);

        let mut why = readers.iter().find_map(|pod| problem(pod, running_since, self.now()));
        if why.is_none() && readers.len() < wanted as usize {
            why = self.refusal_of_readers(job).await?;
        }

        let service = names::readers(&job.name);
        Ok(why.map(|why| Reason::new("ReadersUnavailable", format!("not all readers of the Service {service} are ready: {why}"))))
    }

    /// Why their StatefulSet cannot create a pod, as when a quota is used up.
    async fn refusal_of_readers(&self, job: &Job) -> Result<Option<String>, kube::Error> {
        let name = names::readers(&job.name);
        let Some(set) = self.api("apps/v1", "StatefulSet", &job.namespace).get_metadata_opt(&name).await? else {
            return Ok(None);
        };

        let events = Api::<Event>::namespaced(self.client.clone(), &job.namespace);
        let of_set = ListParams::default().fields(&format!("involvedObject.uid={}", set.uid().unwrap_or_default()));
        let events = events.list(&of_set.limit(EVENTS_MAX)).await?;
        Ok(pod_facts::problem_from_events(&format!("the StatefulSet {name}"), &events.items).map(|problem| problem.message))
    }
}
