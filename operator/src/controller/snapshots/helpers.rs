//! Creates, reads and deletes the Jobs that handle a snapshot's files.

use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, PostParams};
use serde_json::Value;

use super::render::{self, POD_OF_LABEL};
use crate::controller::context::Context;
use crate::controller::decide::Job;
use crate::controller::execute::{ExecuteError, at, gone};
use crate::controller::observe::pod_facts;
use crate::controller::render::{CHECK_SIZES, CheckSize, SNAPSHOT_CONTAINER};
use crate::model::names::{self, FIELD_MANAGER};
use crate::workers::certificates::{self, Contents, HelperRole};

/// How a Job that copies or deletes a snapshot stands.
#[derive(Clone, Debug)]
pub(crate) enum Helper {
    /// With what keeps it from running, if known.
    Running(Option<String>),
    /// With its termination message.
    Succeeded(String),
    Failed(String),
}

/// A pass must not write after another operator has taken over.
pub(crate) fn ensure_leading(context: &Context) -> Result<(), ExecuteError> {
    if context.leadership.is_held() { Ok(()) } else { Err(ExecuteError::NotLeading) }
}

/// Creates an object unless it exists, and returns it.
pub(crate) async fn ensure(context: &Context, namespace: &str, object: Value) -> Result<DynamicObject, ExecuteError> {
    let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
    let kind = text("/kind");
    let name = text("/metadata/name");
    let api = context.api(&text("/apiVersion"), &kind, namespace);
    if let Some(found) = api.get_opt(&name).await.or_else(at(format!("reading the {kind} {name}")))? {
        return Ok(found);
    }

    ensure_leading(context)?;
    let object: DynamicObject = serde_json::from_value(object).map_err(|error| ExecuteError::Refused(error.to_string()))?;
    let params = PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
    api.create(&params, &object).await.or_else(at(format!("creating the {kind} {name}")))
}

pub(crate) async fn find(context: &Context, namespace: &str, name: &str) -> Result<Option<DynamicObject>, ExecuteError> {
    context.api("batch/v1", "Job", namespace).get_opt(name).await.or_else(at(format!("reading the Job {name}")))
}

/// Deletes a Job, and with it its pods, Secret and Service.
pub(crate) async fn delete(context: &Context, namespace: &str, name: &str) -> Result<(), ExecuteError> {
    ensure_leading(context)?;
    let deleted = context.api("batch/v1", "Job", namespace).delete(name, &DeleteParams::background()).await;
    gone(deleted.map(drop)).or_else(at(format!("deleting the Job {name}")))
}

/// The job's pod for snapshots, in the smallest size that the namespace admits.
pub(crate) async fn base_pod(context: &Context, job: &Job, image: &str) -> Result<Value, ExecuteError> {
    let input = context.render_input(job, &job.spec, "", &job.name, image);
    // The operator's ServiceAccount is deleted with the job, and a pod cannot be created without its account.
    let accounts = context.api("v1", "ServiceAccount", &job.namespace);
    let lacks_account = job.spec.service_account_name().is_none()
        && accounts.get_metadata_opt(&job.name).await.or_else(at("reading the job's ServiceAccount"))?.is_none();
    let pod = |size| {
        let mut pod = input.snapshot_pod(size);
        if let (true, Some(spec)) = (lacks_account, pod["spec"].as_object_mut()) {
            spec.remove("serviceAccountName");
        }
        pod
    };

    for size in CHECK_SIZES {
        let pod = pod(size);
        if context.takes_pod(&job.namespace, &pod).await? {
            return Ok(pod);
        }
    }

    // A quota may have room later, and the Job's events say what is in the way.
    Ok(pod(CheckSize::Small))
}

/// The contents of the Secret with the job's CA; empty if it is missing.
pub(crate) async fn authority(context: &Context, job: &Job) -> Result<Contents, ExecuteError> {
    let secrets = Api::<Secret>::namespaced(context.client.clone(), &job.namespace);
    let secret = secrets.get_opt(&names::ca_secret(&job.name)).await.or_else(at("reading the job's certificates"))?;
    let data = secret.and_then(|secret| secret.data).unwrap_or_default();
    Ok(data.into_iter().filter_map(|(key, value)| Some((key, String::from_utf8(value.0).ok()?))).collect())
}

/// Gives a Job its certificate, unless it has one or the job has no CA yet.
pub(crate) async fn certify(
    context: &Context,
    job: &Job,
    helper: &DynamicObject,
    role: HelperRole<'_>,
    seconds: u64,
) -> Result<(), ExecuteError> {
    let name = helper.name_any();
    let secrets = context.api("v1", "Secret", &job.namespace);
    if secrets.get_metadata_opt(&name).await.or_else(at(format!("reading the Secret {name}")))?.is_some() {
        return Ok(());
    }
    let issued = certificates::issue_helper(&authority(context, job).await?, role, seconds, context.now());
    let Some(data) = issued.map_err(|error| ExecuteError::Refused(error.to_string()))? else { return Ok(()) };
    ensure(context, &job.namespace, render::secret(&name, &helper.uid().unwrap_or_default(), &data)).await.map(drop)
}

/// A Job's condition of this type, if it is true.
pub(crate) fn condition<'a>(helper: &'a DynamicObject, kind: &str) -> Option<&'a Value> {
    helper.data["status"]["conditions"].as_array()?.iter().find(|c| c["type"] == kind && c["status"] == "True")
}

/// How a Job stands.
pub(crate) async fn state(context: &Context, helper: &DynamicObject) -> Result<Helper, ExecuteError> {
    let name = helper.name_any();
    let now = context.now();
    let api = Api::<Pod>::namespaced(context.client.clone(), &helper.namespace().unwrap_or_default());
    let listed = api.list(&ListParams::default().labels(&format!("{POD_OF_LABEL}={name}"))).await;
    let mut pods = listed.or_else(at(format!("listing the pods of the Job {name}")))?.items;
    pods.sort_by_key(|pod| std::cmp::Reverse(pod.creation_timestamp().map(|at| at.0)));

    let ends: Vec<(i32, String)> = pods.iter().filter_map(|pod| pod_facts::end_of(pod, SNAPSHOT_CONTAINER)).collect();
    let success = ends.iter().find(|(code, _)| *code == 0);
    if success.is_some() || condition(helper, "Complete").is_some() {
        return Ok(Helper::Succeeded(success.map(|(_, message)| message.clone()).unwrap_or_default()));
    }

    let failure = ends.first().map(|(code, message)| failure_text(*code, message));
    if let Some(failed) = condition(helper, "Failed") {
        let why = || format!("the Job {name} failed: {}", failed["message"].as_str().unwrap_or("no reason was given"));
        return Ok(Helper::Failed(failure.unwrap_or_else(why)));
    }

    let problem = pods.iter().find_map(|pod| pod_facts::problem(pod, now)).map(|problem| problem.message);
    let no_pod = pods.is_empty().then(|| format!("the Job {name} has no pod yet"));
    Ok(Helper::Running(problem.or(failure.map(|failure| format!("retrying after {failure}"))).or(no_pod)))
}

fn failure_text(code: i32, message: &str) -> String {
    let reply = serde_json::from_str::<tiderace_crds::admin::snapshots::SnapshotReply>(message).ok();
    match reply.and_then(|reply| reply.error) {
        Some(problem) => crate::controller::decide::problems_text(&[problem]),
        None => format!("exit code {code}: {}", message.trim()),
    }
}
