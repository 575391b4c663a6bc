//! Checks a revision's plan before it runs, using a planner, a Job or the running worker.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, PostParams, PropagationPolicy};
use serde_json::{Value, json};
use tiderace_crds::admin::v1::{PlanCheckReply, PlanCheckRequest, PreviousJob};
use tiderace_crds::v1alpha1::{StreamingJobSpec, StreamingJobStatus};

use crate::cluster::node_affinity;
use crate::cluster::ownership::{foreign, is_owned_by};
use crate::controller::context::Context;
use crate::controller::decide::{Check, Job, Reason, accepted_image, checked_plan, state_owner};
use crate::controller::execute::{ExecuteError, at, gone, only, uid_of};
use crate::controller::observe::pod_facts;
use crate::controller::observe::{EVENTS_AFTER_SECONDS, Observation};
use crate::controller::preflight::Room;
use crate::controller::render::{CHECK_SIZES, CheckSize, module_mounts};
use crate::model::names;
use crate::model::names::{FIELD_MANAGER, JOB_LABEL};

/// How long a small check pod waits for a node, as an autoscaler may add one.
const ROOM_WAIT: SignedDuration = SignedDuration::from_secs(20);

/// Whether the pod of a check would be scheduled if it requested nothing, as beside a worker that fills its node.
fn lacks_room(check: &DynamicObject, problem: &Reason, now: Timestamp) -> bool {
    let resources = &check.data["spec"]["template"]["spec"]["containers"][0]["resources"];
    let is_small = resources["requests"] != resources["limits"] && resources["requests"]["cpu"] != "0";
    let has_waited = check.metadata.creation_timestamp.as_ref().is_some_and(|at| now.duration_since(at.0) >= ROOM_WAIT);
    is_small && has_waited && problem.reason == "PodUnschedulable" && problem.message.contains("Insufficient ")
}

fn request_nothing(pod: &mut Value) {
    pod["spec"]["containers"][0]["resources"]["requests"] = json!({"cpu": "0", "memory": "0"});
}

impl Context {
    /// The state of the check of `revision` with `image`.
    pub(crate) async fn check(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        revision: &str,
        image: &str,
        now: Timestamp,
    ) -> Result<Check, kube::Error> {
        let key = check_name(job, status, revision, image);
        if let Some(check) = self.cache.passes.cached_check(&job.uid, &key) {
            return Ok(check);
        }
        let Some(found) = self.api("batch/v1", "Job", &job.namespace).get_opt(&key).await? else { return Ok(Check::None) };
        if found.metadata.deletion_timestamp.is_some() || foreign(&found, &job.uid).is_some() {
            return Ok(Check::Running(None));
        }

        let pods = Api::<Pod>::namespaced(self.client.clone(), &job.namespace);
        let mut pods = pods.list(&ListParams::default().labels(&format!("batch.kubernetes.io/job-name={key}"))).await?;
        // On a lost node, the pod of an earlier attempt outlives its Job.
        pods.items.retain(|pod| is_owned_by(&pod.metadata, &uid_of(&found.metadata)));

        let has_ended = found
            .data
            .pointer("/status/conditions")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .any(|c| matches!(c["type"].as_str(), Some("Complete" | "Failed")) && c["status"] == "True");

        let end = pods.items.iter().find_map(|pod| pod_facts::end_of(pod, "check"));
        let check = match end {
            Some((code @ (0 | 1), message)) => match serde_json::from_str::<PlanCheckReply>(message.trim()) {
                Ok(reply) => Check::Done(reply),
                Err(_) => Check::Broken(format!(
                    "the plan check with {image} exited with code {code} and unexpected output: {}",
                    message.trim()
                )),
            },
            Some((code, message)) => {
                Check::Broken(format!("the plan check with {image} exited with code {code}: {}", message.trim()))
            }
            None if has_ended => {
                let why = found
                    .data
                    .pointer("/status/conditions/0/message")
                    .and_then(Value::as_str)
                    .unwrap_or("its pod no longer exists");
                Check::Broken(format!("the plan check with {image} failed: {why}"))
            }
            // A check writes nothing, so the next one need not wait until this one has ended.
            None if pods.items.iter().any(|pod| pod.metadata.deletion_timestamp.is_some()) => Check::Broken(format!(
                "the pod of the plan check with {image} was evicted or deleted; the check is started again"
            )),
            None => match self.check_problem(job, &found, &pods.items, now).await? {
                Some(problem) if lacks_room(&found, &problem, now) => {
                    self.cache.passes.note_no_room(&job.uid, &key);
                    let why = problem.message;
                    Check::Broken(format!("no node has room for the plan check, so it is started again without requests: {why}"))
                }
                problem => return Ok(Check::Running(problem)),
            },
        };

        self.cache.passes.set_check(&job.uid, &key, check.clone());
        Ok(check)
    }

    async fn check_problem(
        &self,
        job: &Job,
        check: &DynamicObject,
        pods: &[Pod],
        now: Timestamp,
    ) -> Result<Option<Reason>, kube::Error> {
        if let Some(problem) = pods.iter().find_map(|pod| pod_facts::problem(pod, now)) {
            return Ok(Some(problem));
        }

        let age = check.metadata.creation_timestamp.as_ref().map(|at| now.duration_since(at.0)).unwrap_or_default();
        let is_running = pods.iter().any(|p| p.status.as_ref().is_some_and(|s| s.phase.as_deref() == Some("Running")));
        if age < SignedDuration::from_secs(EVENTS_AFTER_SECONDS) || is_running {
            return Ok(None);
        }

        let of = pods.first().and_then(ResourceExt::uid).or_else(|| check.uid()).unwrap_or_default();
        let events = Api::<Event>::namespaced(self.client.clone(), &job.namespace);
        let events = events.list(&ListParams::default().fields(&format!("involvedObject.uid={of}")).limit(50)).await?;
        Ok(pod_facts::problem_from_events("the plan check", &events.items))
    }

    /// Starts checking the target's plan with a planner, or else a Job, or else the running worker.
    pub(crate) async fn start_check(
        &self,
        job: &Job,
        observation: &Observation,
        status: &StreamingJobStatus,
    ) -> Result<(), ExecuteError> {
        let (Some(statements), Some(revision)) = (&observation.statements, &observation.revision) else { return Ok(()) };
        let image = observation.observed.image.clone();
        let input = self.render_input(job, &job.spec, statements, revision, &image);
        let key = check_name(job, status, revision, &image);
        if !self.cache.passes.may_check_again(&job.uid) {
            return Ok(());
        }

        let settings = input.settings(&job.spec);
        if let Some(account) = settings.iter().find(|object| object["kind"] == "ServiceAccount") {
            self.apply(job, account).await?;
        }

        if let Some(problem) = self.refusal(&input, None).await? {
            self.cache.passes.set_check(&job.uid, &key, Check::Forbidden(problem.message));
            return Ok(());
        }

        let is_up = observation.observed.pods.iter().any(|pod| pod.is_running);
        let is_same_image = status.deployed.as_ref().is_some_and(|deployed| deployed.image == image);

        // The node of a worker that doesn't answer may be lost.
        let answering = observation.observed.replies.iter().find_map(|(ordinal, reply)| reply.is_ok().then_some(*ordinal));
        let room = if is_up { self.room(&input, answering.unwrap_or_default()).await? } else { Room::InPlace };
        let has_room = matches!(room, Room::InPlace);
        let request = self.request_with_previous(job, status, statements).await?;

        // Neither the planner nor the running worker has the new revision's modules.
        let needs_modules = !module_mounts(&input).is_empty();

        // Only a pod can show whether the image can be pulled in the namespace and whether another node can fit a larger worker.
        // The running worker isn't stopped until then.
        if (!is_up || (is_same_image && has_room))
            && !needs_modules
            && let Some(reply) = self.ask_planner(job, &image, &request).await
        {
            self.cache.passes.set_check(&job.uid, &key, Check::Done(reply));
            return Ok(());
        }

        let jobs = self.api("batch/v1", "Job", &job.namespace);
        if matches!(observation.observed.check, Check::Broken(_)) {
            self.cache.passes.clear_check(&job.uid);
            gone(jobs.delete(&key, &DeleteParams::background()).await.map(drop))
                .or_else(at(format!("deleting the Job {key}")))?;
        }

        let mut size = None;
        let sizes = if has_room { &CHECK_SIZES[..] } else { &[CheckSize::Worker] };
        for &one in sizes {
            if self.takes_pod(&job.namespace, &input.check_pod(one)).await? {
                size = Some(one);
                break;
            }
        }

        let Some(size) = size else {
            let no_node = if has_room { None } else { self.no_node_for(&input).await };
            let check = match no_node {
                Some(message) => Check::Forbidden(message),
                None if needs_modules => Check::Done(PlanCheckReply::new(true, "")),
                None => self.check_without_pod(observation, &request, is_same_image).await,
            };
            self.cache.passes.set_check(&job.uid, &key, check);
            return Ok(());
        };

        self.store_revision(job, &input).await?;
        let mut object = input.check_job_after(size, state_owner(&job.spec, status), status.state.plan_version);
        object["metadata"]["name"] = json!(key);

        if self.cache.passes.take_no_room(&job.uid, &key) && has_room {
            let mut pod = input.check_pod(size);
            request_nothing(&mut pod);
            if self.takes_pod(&job.namespace, &pod).await? {
                request_nothing(&mut object["spec"]["template"]);
            }
        }

        if let Room::Elsewhere(Some(nodes)) = &room {
            node_affinity::restrict(&mut object["spec"]["template"]["spec"], nodes);
        }

        let object: DynamicObject = serde_json::from_value(object).map_err(|error| ExecuteError::Refused(error.to_string()))?;
        match jobs.create(&PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() }, &object).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            Err(error) => at(format!("writing the Job {key}"))(error),
        }
    }

    /// The request to plan the manifest, and to compare it with the revision that wrote the job's state.
    pub(crate) async fn request_with_previous(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        statements: &str,
    ) -> Result<PlanCheckRequest, ExecuteError> {
        let mut request = plan_request(job, statements);
        let Some(owner) = state_owner(&job.spec, status) else { return Ok(request) };

        match self.read_revision(job, owner).await {
            Ok((spec, text)) => {
                request.previous = Some(previous_job(&job.name, &job.namespace, &spec, &text, status.state.plan_version))
            }
            // Without its ConfigMap, only the workers can tell whether the state fits.
            Err(ExecuteError::Refused(_)) => {}
            Err(error) => return Err(error),
        }

        Ok(request)
    }

    /// Calls the planner, if its image is the one that would run.
    async fn ask_planner(&self, job: &Job, image: &str, request: &PlanCheckRequest) -> Option<PlanCheckReply> {
        let planner = self.options.planner_url.as_ref().filter(|_| image == self.options.default_image)?;
        match self.worker_api().check_plan_by(planner, request).await {
            Ok(reply) => Some(reply),
            Err(error) => {
                tracing::info!(job = %job.name, namespace = %job.namespace, %error, "the planner request failed; checking the plan with a Job");
                None
            }
        }
    }

    /// The fallback when the namespace admits no more pods: the running worker plans, at the cost of some of the job's memory.
    /// Without one, the new worker reports any errors.
    async fn check_without_pod(&self, observation: &Observation, request: &PlanCheckRequest, is_same_image: bool) -> Check {
        let Some(worker) = &observation.worker else {
            return Check::Done(PlanCheckReply::new(true, ""));
        };

        match self.worker_api().check_plan(worker, request).await {
            Ok(mut reply) => {
                if !is_same_image {
                    // It says nothing about the image that will run.
                    reply.engine_version.clear();
                }
                Check::Done(reply)
            }
            Err(error) => Check::Broken(format!(
                "the namespace does not admit a pod for the plan check, and the running worker could not check the plan: {error}"
            )),
        }
    }

    pub(crate) async fn forget_check_jobs(&self, job: &Job) -> Result<(), ExecuteError> {
        let jobs = self.api("batch/v1", "Job", &job.namespace);
        let found = jobs
            .list_metadata(&ListParams::default().labels(&format!("{JOB_LABEL}={}", job.name)))
            .await
            .or_else(at("listing plan check Jobs"))?;
        for check in found.items.into_iter().filter(|check| is_owned_by(&check.metadata, &job.uid)) {
            let name = check.metadata.name.clone().unwrap_or_default();
            let params =
                DeleteParams { propagation_policy: Some(PropagationPolicy::Background), ..only(&uid_of(&check.metadata)) };
            gone(jobs.delete(&name, &params).await.map(drop)).or_else(at(format!("deleting the Job {name}")))?;
        }

        Ok(())
    }
}

/// The request for a worker or planner: the manifest with its statements inline.
#[must_use]
pub fn plan_request(job: &Job, statements: &str) -> PlanCheckRequest {
    PlanCheckRequest::new(manifest(&job.name, &job.namespace, &job.spec, statements))
}

/// The revision that wrote a job's state, as a request names it.
pub(crate) fn previous_job(
    name: &str,
    namespace: &str,
    spec: &StreamingJobSpec,
    statements: &str,
    plan_version: Option<u32>,
) -> PreviousJob {
    let mut previous = PreviousJob::new(manifest(name, namespace, spec, statements));
    previous.plan_version = plan_version;
    previous
}

fn manifest(name: &str, namespace: &str, spec: &StreamingJobSpec, statements: &str) -> Value {
    let spec = names::with_inline(&names::worker_spec(spec), statements);
    json!({"apiVersion": names::API_VERSION, "kind": "StreamingJob", "metadata": {"name": name, "namespace": namespace}, "spec": spec})
}

/// The name of the check's Job. It includes whose state the plan is compared with, as that changes the result.
fn check_name(job: &Job, status: &StreamingJobStatus, revision: &str, image: &str) -> String {
    match state_owner(&job.spec, status) {
        Some(owner) => names::check_job(revision, &format!("{image} after {owner}")),
        None => names::check_job(revision, image),
    }
}

pub(crate) fn needs_check(job: &Job, status: &StreamingJobStatus, revision: &str, image: &str) -> bool {
    accepted_image(job, status, revision).is_none() && checked_plan(job, status, revision, image).is_none()
}
