//! One pass over a snapshot: reads what [`decide`] needs, and takes its steps until it says to wait.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Resource, ResourceExt};
use serde_json::json;
use tiderace_crds::admin::snapshots::SnapshotRequest;
use tiderace_crds::v1alpha1::{Manifest, Phase, SnapshotPhase, StreamingJobStatus, StreamingSnapshot, StreamingSnapshotStatus};

use super::decide::{Answer, Facts, JobFacts, SnapshotStep, decide};
use super::location;
use crate::controller::context::Context;
use crate::controller::decide::Job;
use crate::controller::execute::{ExecuteError, at};
use crate::controller::observe::pod_facts;
use crate::controller::reconcile::{ReconcileError, job_of};
use crate::controller::snapshots::helpers::{self, Helper, ensure, ensure_leading};
use crate::controller::snapshots::jobs::{read_job, restorer};
use crate::controller::snapshots::object::{self, KIND, has_ended, is_of, message_of, phase_of, pin_name_of, pin_of};
use crate::controller::snapshots::render;
use crate::model::names::{self, API_VERSION, FIELD_MANAGER, FINALIZER, JOB_LABEL, STATUS_MANAGER};
use crate::workers::certificates::{self, HelperRole};
use crate::workers::client::{CallError, SnapshotCall, Target};

/// More steps than any pass needs. A status that the API server doesn't store as written would otherwise be written for ever.
const STEPS_MAX: usize = 20;
/// The requeue delay after that many steps.
const STUCK_WAIT: Duration = Duration::from_secs(30);
/// The longest label value.
const LABEL_BYTES_MAX: usize = 63;
/// The longest note of an Event.
const NOTE_BYTES_MAX: usize = 1000;

/// A pass over a snapshot.
pub async fn reconcile_snapshot(trigger: Arc<DynamicObject>, context: Arc<Context>) -> Result<Action, ReconcileError> {
    if !context.leadership.is_held() {
        return Ok(Action::requeue(crate::cluster::election::RETRY));
    }

    let start = Instant::now();
    context.metrics.begin();

    let result = Box::pin(run(&context, &trigger.namespace().unwrap_or_default(), &trigger.name_any())).await;
    let error = result.as_ref().err().map(|error| if error.is_conflict() { "conflict" } else { "execute" });
    context.metrics.end(KIND, start.elapsed().as_secs_f64(), error);
    Ok(result?.map_or_else(Action::await_change, Action::requeue))
}

async fn run(context: &Context, namespace: &str, name: &str) -> Result<Option<Duration>, ExecuteError> {
    let found = object::api(context, namespace).get_opt(name).await.or_else(at("reading the snapshot"))?;
    let Some(snapshot) = found else { return Ok(None) };

    // The API server stores whole seconds, and a status is compared with the stored one.
    let now = Timestamp::from_second(context.now().as_second()).unwrap_or_default();
    let mut pass = Pass { context, namespace, snapshot, job: None, worker: None, facts: Facts::default() };
    pass.observe().await?;

    for _ in 0..STEPS_MAX {
        let step = decide(&pass.snapshot, &pass.facts, now);
        if !matches!(step, SnapshotStep::Wait(_)) {
            ensure_leading(context)?;
        }

        match step {
            SnapshotStep::Wait(wait) => return Ok(wait),
            SnapshotStep::LetGo { kept } => return pass.let_go(kept).await.map(|()| None),
            SnapshotStep::Hold => pass.hold().await?,
            SnapshotStep::Annotate(text) => pass.patch_metadata(json!({"annotations": {(location::ANNOTATION): text}})).await?,
            SnapshotStep::Begin(status) => {
                pass.keep_manifest(&status).await?;
                pass.record(&status).await?;
            }
            SnapshotStep::Record(status) => pass.record(&status).await?,
            SnapshotStep::Take => pass.facts.answer = Some(pass.take().await),
            SnapshotStep::Read => pass.facts.answer = Some(pass.call(SnapshotCall::Read(&pin_name_of(&pass.snapshot))).await),
            SnapshotStep::Copy => pass.facts.copy = Some(unless_rejected(pass.copy().await, |why| Helper::Running(Some(why)))?),
            SnapshotStep::Release => pass.facts.is_released = Some(pass.release().await?),
            SnapshotStep::Dispose => pass.facts.disposal = Some(unless_rejected(pass.dispose().await, Helper::Failed)?),
        }
    }

    tracing::warn!(snapshot = name, namespace, "the snapshot's status is not stored as it is written");
    Ok(Some(STUCK_WAIT))
}

/// Turns a request that the API server rejected, such as for a quota or in a terminating namespace, into a Job's state.
fn unless_rejected(result: Result<Helper, ExecuteError>, state: impl FnOnce(String) -> Helper) -> Result<Helper, ExecuteError> {
    result.or_else(|error| error.rejection().map(|reason| state(reason.message)).ok_or(error))
}

struct Pass<'a> {
    context: &'a Context,
    namespace: &'a str,
    /// As last read or written.
    snapshot: StreamingSnapshot,
    /// The job, unless it is gone or another one has its name.
    job: Option<Job>,
    /// Worker 0 and its epoch, if it runs.
    worker: Option<(Target, u64)>,
    facts: Facts,
}

impl Pass<'_> {
    async fn observe(&mut self) -> Result<(), ExecuteError> {
        let status = self.snapshot.status.clone().unwrap_or_default();
        let is_deleted = self.snapshot.metadata.deletion_timestamp.is_some();
        if is_deleted {
            self.facts.restorer = restorer(self.context, &self.snapshot).await.or_else(at("reading the jobs that restore it"))?;
        } else if has_ended(&self.snapshot) && !status.holds_pin {
            return Ok(());
        }

        let job =
            read_job(self.context, self.namespace, &self.snapshot.spec.job_ref.name).await.or_else(at("reading the job"))?;
        let Some((job, job_status)) = job.filter(|(job, _)| is_of(&self.snapshot, &job.uid)) else {
            return Ok(());
        };

        let worker = self.find_worker(&job, &job_status).await?;
        let (revision, image) = job_status.deployed.map(|deployed| (deployed.revision, deployed.image)).unwrap_or_default();
        self.facts.job = Some(JobFacts {
            uid: job.uid.clone(),
            revision,
            image,
            max_parallelism: job.spec.max_parallelism,
            uri: job.spec.snapshots.as_ref().and_then(|snapshots| snapshots.uri.clone()),
            obstacle: worker.as_ref().err().cloned(),
            is_settled: matches!(job_status.phase, Some(Phase::Running | Phase::Finished)),
        });

        self.job = Some(job);
        self.worker = worker.ok();
        Ok(())
    }

    /// Worker 0 of the deployed epoch, or why it cannot be called.
    async fn find_worker(&self, job: &Job, status: &StreamingJobStatus) -> Result<Result<(Target, u64), String>, ExecuteError> {
        let Some(deployed) = &status.deployed else { return Ok(Err("it has not started yet".to_owned())) };
        let name = names::first_pod(&job.name);
        let pods = Api::<Pod>::namespaced(self.context.client.clone(), self.namespace);
        let pod = pods.get_opt(&name).await.or_else(at(format!("reading the pod {name}")))?;
        let pod =
            pod.map(|pod| pod_facts::worker(&pod, self.context.now())).filter(|p| p.is_running && p.epoch == deployed.epoch);
        let Some(address) = pod.and_then(|pod| pod.address?.parse().ok()) else {
            return Ok(Err(if deployed.suspended {
                "it is suspended".to_owned()
            } else {
                format!("its pod {name} is not running")
            }));
        };

        let Some(identity) = certificates::client_identity(&helpers::authority(self.context, job).await?) else {
            return Ok(Err("its certificates are missing".to_owned()));
        };

        let server_name = names::server_name(&job.name, &job.namespace);
        let token = self.context.leadership.token();
        Ok(Ok((Target { address, server_name, identity: Arc::new(identity.for_job(&job.uid)), token }, deployed.epoch)))
    }

    async fn hold(&mut self) -> Result<(), ExecuteError> {
        let mut finalizers = self.snapshot.finalizers().to_vec();
        finalizers.push(FINALIZER.to_owned());
        let mut metadata = json!({"finalizers": finalizers});

        // No job has a name that is not a valid label value.
        let job = &self.snapshot.spec.job_ref.name;
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if job.len() <= LABEL_BYTES_MAX && job.trim_matches('-') == job && is_word(&job.replace('-', "")) {
            metadata["labels"] = json!({JOB_LABEL: job});
        }

        self.patch_metadata(metadata).await
    }

    async fn let_go(&mut self, kept: Option<String>) -> Result<(), ExecuteError> {
        if let Some(why) = kept {
            let uri = self.snapshot.status.as_ref().and_then(|status| status.uri.as_deref()).unwrap_or_default();
            self.publish(EventType::Warning, "DataKept", format!("{uri} was not deleted, so delete it yourself: {why}")).await;
        }
        let left: Vec<&String> = self.snapshot.finalizers().iter().filter(|finalizer| *finalizer != FINALIZER).collect();
        let metadata = json!({"finalizers": left});
        self.patch_metadata(metadata).await
    }

    async fn patch_metadata(&mut self, mut metadata: serde_json::Value) -> Result<(), ExecuteError> {
        metadata["resourceVersion"] = json!(self.snapshot.resource_version());
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        let api = object::api(self.context, self.namespace);
        let patch = Patch::Merge(json!({"metadata": metadata}));
        self.snapshot = api.patch(&self.snapshot.name_any(), &params, &patch).await.or_else(at("writing the metadata"))?;
        Ok(())
    }

    /// Copies the revision's ConfigMap, which the job deletes sooner or later.
    async fn keep_manifest(&self, status: &StreamingSnapshotStatus) -> Result<(), ExecuteError> {
        let Some(source) = &status.source else { return Ok(()) };
        let Some(data) = self.config_map(&source.revision).await?.and_then(|map| map.data) else { return Ok(()) };

        match ensure(self.context, self.namespace, render::config_map(&self.snapshot, &data)).await {
            // The snapshot's own files have its SQL too, so a full quota is no reason to go without a snapshot.
            Err(error) if error.rejection().is_some() => {
                self.publish(EventType::Warning, "ManifestNotKept", error.to_string()).await;
                Ok(())
            }
            other => other.map(drop),
        }
    }

    async fn config_map(&self, name: &str) -> Result<Option<ConfigMap>, ExecuteError> {
        let maps = Api::<ConfigMap>::namespaced(self.context.client.clone(), self.namespace);
        maps.get_opt(name).await.or_else(at(format!("reading the ConfigMap {name}")))
    }

    async fn record(&mut self, status: &StreamingSnapshotStatus) -> Result<(), ExecuteError> {
        let name = self.snapshot.name_any();
        let had_ended = has_ended(&self.snapshot);
        let patch = json!({
            "apiVersion": API_VERSION, "kind": KIND, "status": status,
            "metadata": {"name": name, "namespace": self.namespace, "resourceVersion": self.snapshot.resource_version()},
        });
        let api = object::api(self.context, self.namespace);
        let params = PatchParams::apply(STATUS_MANAGER).force();
        self.snapshot = api.patch_status(&name, &params, &Patch::Apply(&patch)).await.or_else(at("writing the status"))?;
        if self.snapshot.status.as_ref().and_then(|stored| stored.phase) != status.phase {
            let message = "the installed StreamingSnapshot CRD lacks status.phase: upgrade the tiderace-crds chart";
            return Err(ExecuteError::Refused(message.to_owned()));
        }

        if !had_ended && has_ended(&self.snapshot) {
            let is_warning = phase_of(&self.snapshot) == SnapshotPhase::Failed;
            let (kind, reason) =
                if is_warning { (EventType::Warning, "SnapshotFailed") } else { (EventType::Normal, "SnapshotComplete") };
            let message = message_of(&self.snapshot).to_owned();

            // Nobody watches an automatic snapshot, so the job reports it too.
            if let Some(job) = &self.job {
                let event =
                    crate::controller::decide::Event { is_warning, reason, message: format!("snapshot {name}: {message}") };
                self.context.events().publish(job, &event).await;
            }
            self.publish(kind, reason, message).await;
        }

        Ok(())
    }

    async fn publish(&self, kind: EventType, reason: &str, mut note: String) {
        tracing::info!(snapshot = %self.snapshot.name_any(), namespace = self.namespace, reason, message = %note, "event");
        note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
        let event =
            Event { type_: kind, reason: reason.to_owned(), note: Some(note), action: reason.to_owned(), secondary: None };
        let recorder = Recorder::new(self.context.client.clone(), FIELD_MANAGER.into());
        if let Err(error) = recorder.publish(&event, &self.snapshot.object_ref(&())).await {
            tracing::debug!(%error, "cannot write an event");
        }
    }

    async fn take(&self) -> Answer {
        let mut request = SnapshotRequest::new(pin_name_of(&self.snapshot), self.worker.as_ref().map_or(0, |(_, epoch)| *epoch));
        request.pin = pin_of(&self.snapshot).map(|pin| pin.name);
        request.uri = self.snapshot.status.as_ref().and_then(|status| status.uri.clone());
        request.owner = Some(format!("{}/{}", self.namespace, self.snapshot.spec.job_ref.name));
        self.call(SnapshotCall::Take(&request)).await
    }

    async fn call(&self, call: SnapshotCall<'_>) -> Answer {
        let Some((worker, _)) = &self.worker else { return Answer::Unavailable("it is not running".to_owned()) };
        match self.context.worker_api().snapshot(worker, call).await {
            Ok(Some(reply)) => Answer::Reply(reply),
            Ok(None) => Answer::Unknown,
            Err(CallError::Refused { status, body }) if (400..500).contains(&status) && !matches!(status, 408 | 409 | 429) => {
                let problem = serde_json::from_str(&body).map(|problem| crate::controller::decide::problems_text(&[problem]));
                Answer::Refused(problem.unwrap_or(body))
            }
            Err(error) => Answer::Unavailable(error.to_string()),
        }
    }

    async fn copy(&self) -> Result<Helper, ExecuteError> {
        let found = helpers::find(self.context, self.namespace, &render::copy_name(&self.snapshot)).await?;
        let helper = match (found, &self.job) {
            (Some(helper), _) => helper,
            (None, None) => return Ok(Helper::Running(None)),
            (None, Some(job)) => {
                ensure(self.context, self.namespace, render::claim(&self.snapshot, &job.spec)).await?;
                let pod = helpers::base_pod(self.context, job, self.image()).await?;
                ensure(self.context, self.namespace, render::copy_job(&self.snapshot, &pod)).await?
            }
        };

        if let Some(job) = &self.job {
            helpers::certify(self.context, job, &helper, HelperRole::Reader, self.snapshot.spec.deadline_seconds().into())
                .await?;
        }

        helpers::state(self.context, &helper).await
    }

    fn image(&self) -> &str {
        self.snapshot
            .status
            .as_ref()
            .and_then(|status| status.copied_by.as_deref())
            .unwrap_or(&self.context.options.default_image)
    }

    /// Returns whether the pin is gone.
    async fn release(&self) -> Result<bool, ExecuteError> {
        if self.snapshot.status.as_ref().is_some_and(|status| status.claim_name.is_some()) {
            helpers::delete(self.context, self.namespace, &render::copy_name(&self.snapshot)).await?;
        }
        Ok(self.job.is_none() || matches!(self.call(SnapshotCall::Release(&pin_name_of(&self.snapshot))).await, Answer::Unknown))
    }

    async fn dispose(&self) -> Result<Helper, ExecuteError> {
        if let Some(helper) = helpers::find(self.context, self.namespace, &render::disposal_name(&self.snapshot)).await? {
            return helpers::state(self.context, &helper).await;
        }

        // The job's own credentials are newer than those in the kept manifest.
        let job = match &self.job {
            Some(job) => Some(job.clone()),
            None => self.kept_job().await?,
        };
        let Some(job) = job else { return Ok(Helper::Failed("the job and its manifest no longer exist".to_owned())) };

        let uri = self.snapshot.status.as_ref().and_then(|status| status.uri.as_deref()).unwrap_or_default();
        let pod = helpers::base_pod(self.context, &job, self.image()).await?;
        ensure(self.context, self.namespace, render::disposal_job(&self.snapshot, uri, &pod, &job.spec)).await?;

        Ok(Helper::Running(None))
    }

    /// The job as the snapshot's ConfigMap has it.
    async fn kept_job(&self) -> Result<Option<Job>, ExecuteError> {
        let Some(source) = self.snapshot.status.as_ref().and_then(|status| status.source.as_ref()) else { return Ok(None) };
        let data = self.config_map(&source.config_map_name).await?.and_then(|map| map.data).unwrap_or_default();
        let parse = |text: &String| {
            let mut object: DynamicObject = serde_json::from_value(json!(Manifest::parse(text).ok()?.job)).ok()?;
            object.metadata.namespace = Some(self.namespace.to_owned());
            job_of(&object).ok().map(|(job, _)| job)
        };
        Ok(data.get("job.yaml").and_then(parse))
    }
}
