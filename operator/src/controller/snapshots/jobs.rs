//! What a job's controller asks of snapshots: taking one, waiting for one, and resolving `spec.restoreFrom`.

use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use tiderace_crds::admin::ADMIN_PORT;
use tiderace_crds::v1alpha1::{NetworkPolicyMode, SnapshotPhase, StreamingJobStatus, StreamingSnapshot};

use super::health::{Health, health};
use super::helpers::{self, ensure};
use super::object::{
    self, JOB_UID_ANNOTATION, KIND, PIN_ANNOTATIONS, Pin, REPLACED_ANNOTATION, RESTORER_PREFIX, TRIGGER_LABEL, Trigger,
    message_of, phase_of,
};
use super::render::{self, RESTORE_LABEL};
use crate::controller::context::Context;
use crate::controller::decide::Job;
use crate::controller::execute::{ExecuteError, at, gone};
use crate::controller::reconcile::job_of;
use crate::model::names::{self, API_VERSION, FIELD_MANAGER, JOB_LABEL, MANAGED_BY_LABEL};
use crate::workers::certificates::HelperRole;

/// How many of a snapshot's restoring jobs are looked up.
const RESTORERS_MAX: usize = 64;

/// Which facts a pass needs. Each costs requests to the API server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted<'a> {
    /// Resolve `spec.restoreFrom`. From then on its snapshot is not deleted, until [`end_restore`].
    pub restore: bool,
    /// Whether a snapshot is being copied from the workers.
    pub copies: bool,
    /// Whether the automatic snapshots work.
    pub health: bool,
    /// The name of a snapshot that an upgrade or a deletion waits for.
    pub final_snapshot: Option<&'a str>,
}

/// The answers to [`Wanted`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotFacts {
    pub restore: Option<RestoreFacts>,
    pub is_copying: bool,
    pub health: Health,
    /// `None` until it is created.
    pub final_snapshot: Option<FinalSnapshot>,
}

/// What `spec.restoreFrom` resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RestoreFacts {
    /// The snapshot doesn't exist or isn't complete yet.
    Waiting(String),
    /// It can never be restored.
    Refused(String),
    /// The workers can read it here, once [`serve_restore`] has been called.
    Ready { uri: String },
}

/// How far a snapshot is that an operation waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FinalSnapshot {
    Pending,
    Complete,
    Failed(String),
}

/// Reads the facts that a pass wants.
pub(crate) async fn facts(
    context: &Context,
    job: &Job,
    status: &StreamingJobStatus,
    wanted: Wanted<'_>,
) -> Result<SnapshotFacts, kube::Error> {
    let mut facts = SnapshotFacts::default();
    if wanted.restore {
        facts.restore = resolve(context, job).await?;
    }

    let snapshots = if wanted.copies || wanted.health { object::list(context, job).await? } else { Vec::new() };
    if wanted.health {
        facts.health = health(job, status, &snapshots, context.now());
        if let Some(class) = job.spec.snapshots.as_ref().and_then(|settings| settings.storage_class_name.as_ref())
            && let Some(missing) = context.missing_class(class, "spec.snapshots.storageClassName").await?
        {
            facts.health.problem = Some(missing);
        }
    }

    if wanted.copies {
        let is_copying = |snapshot: &StreamingSnapshot| {
            matches!(phase_of(snapshot), SnapshotPhase::Taking | SnapshotPhase::Copying)
                && snapshot.metadata.deletion_timestamp.is_none()
        };
        facts.is_copying = snapshots.iter().any(is_copying);
    }

    if let Some(name) = wanted.final_snapshot {
        facts.final_snapshot =
            object::api(context, &job.namespace).get_opt(name).await?.map(|snapshot| match phase_of(&snapshot) {
                SnapshotPhase::Complete => FinalSnapshot::Complete,
                SnapshotPhase::Failed => FinalSnapshot::Failed(message_of(&snapshot).to_owned()),
                _ => FinalSnapshot::Pending,
            });
    }

    Ok(facts)
}

/// Creates a snapshot of the job unless it exists. It has no owner, as it must outlive the job.
pub(crate) async fn create(
    context: &Context,
    job: &Job,
    name: &str,
    trigger: Trigger,
    pin: Option<&Pin>,
) -> Result<(), ExecuteError> {
    let labels = json!({JOB_LABEL: job.name, MANAGED_BY_LABEL: FIELD_MANAGER, TRIGGER_LABEL: trigger.word()});
    let mut snapshot = json!({
        "apiVersion": API_VERSION, "kind": KIND, "metadata": {"name": name, "labels": labels, "annotations": {JOB_UID_ANNOTATION: job.uid}},
        "spec": {"jobRef": {"name": job.name}},
    });
    if let Some(policy) = job.spec.snapshots.as_ref().and_then(|settings| settings.deletion_policy.as_ref()) {
        snapshot["spec"]["deletionPolicy"] = json!(policy);
    }

    if let Some(pin) = pin {
        for (key, value) in PIN_ANNOTATIONS.into_iter().zip([&pin.name, &pin.revision, &pin.image]) {
            snapshot["metadata"]["annotations"][key] = json!(value);
        }
        if pin.is_replaced {
            snapshot["metadata"]["annotations"][REPLACED_ANNOTATION] = json!("true");
        }
    }

    ensure(context, &job.namespace, snapshot).await.map(drop)
}

/// The namespace and name of the snapshot in `spec.restoreFrom`.
fn named(job: &Job) -> Option<(&str, &str)> {
    let from = job.spec.restore_from.as_ref()?;
    Some((from.namespace.as_deref().unwrap_or(&job.namespace), from.snapshot.as_deref()?))
}

fn mark_of(job: &Job) -> String {
    format!("{RESTORER_PREFIX}{}", job.uid)
}

async fn resolve(context: &Context, job: &Job) -> Result<Option<RestoreFacts>, kube::Error> {
    let Some((namespace, name)) = named(job) else {
        let uri = job.spec.restore_from.as_ref().and_then(|from| from.uri.as_ref().or(from.newest_in.as_ref()));
        return Ok(uri.map(|uri| RestoreFacts::Ready { uri: uri.clone() }));
    };

    let snapshot = match object::api(context, namespace).get_opt(name).await {
        Ok(Some(snapshot)) => snapshot,
        Ok(None) => return Ok(Some(RestoreFacts::Waiting(format!("the StreamingSnapshot {namespace}/{name} does not exist")))),
        Err(kube::Error::Api(status)) if status.code == 403 && namespace != job.namespace => {
            let message = format!(
                "the operator does not manage the namespace {namespace}: set restoreFrom.uri to the snapshot's status.uri"
            );
            return Ok(Some(RestoreFacts::Refused(message)));
        }
        Err(error) => return Err(error),
    };

    let facts = judge(job, &snapshot);
    if matches!(facts, RestoreFacts::Ready { .. }) && !snapshot.annotations().contains_key(&mark_of(job)) {
        // With the version that was judged: either this write or a deletion by retention fails.
        let annotations = json!({mark_of(job): format!("{}/{}", job.namespace, job.name)});
        let metadata = json!({"annotations": annotations, "resourceVersion": snapshot.resource_version()});
        annotate(context, namespace, name, metadata).await?;
    }

    Ok(Some(facts))
}

async fn annotate(context: &Context, namespace: &str, name: &str, metadata: Value) -> Result<(), kube::Error> {
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
    object::api(context, namespace).patch_metadata(name, &params, &Patch::Merge(json!({"metadata": metadata}))).await.map(drop)
}

/// Whether, and from where, a job can restore a snapshot.
fn judge(job: &Job, snapshot: &StreamingSnapshot) -> RestoreFacts {
    let namespace = snapshot.namespace().unwrap_or_default();
    let status = snapshot.status.clone().unwrap_or_default();
    let what = format!("the StreamingSnapshot {namespace}/{}", snapshot.name_any());
    match phase_of(snapshot) {
        SnapshotPhase::Complete => {}
        SnapshotPhase::Failed => return RestoreFacts::Refused(format!("{what} failed: {}", message_of(snapshot))),
        _ => return RestoreFacts::Waiting(format!("{what} is not complete yet: {}", message_of(snapshot))),
    }

    if snapshot.metadata.deletion_timestamp.is_some() && !snapshot.annotations().contains_key(&mark_of(job)) {
        return RestoreFacts::Refused(format!("{what} is being deleted"));
    }
    if let Some(partitions) = status.source.map(|source| source.max_parallelism).filter(|n| *n != job.spec.max_parallelism) {
        return RestoreFacts::Refused(format!("{what} has maxParallelism {partitions}: restore it into a job that has the same"));
    }

    match status.uri {
        Some(uri) => RestoreFacts::Ready { uri },
        None if namespace == job.namespace => {
            RestoreFacts::Ready { uri: format!("https://{}:{ADMIN_PORT}", server_host(job, snapshot)) }
        }
        None => {
            RestoreFacts::Refused(format!("{what} is on a volume, which only its own namespace can mount: take a snapshot to S3"))
        }
    }
}

fn server_name(job: &Job, snapshot: &StreamingSnapshot) -> String {
    format!("{}-restore-{}", job.name, &names::hash_text(&format!("{}{}", job.uid, snapshot.uid().unwrap_or_default()))[..8])
}

fn server_host(job: &Job, snapshot: &StreamingSnapshot) -> String {
    format!("{}.{}.svc", server_name(job, snapshot), job.namespace)
}

/// Makes sure that a pod serves the snapshot in `spec.restoreFrom`, if that is on a volume.
pub(crate) async fn serve_restore(context: &Context, job: &Job) -> Result<(), ExecuteError> {
    let Some((namespace, name)) = named(job).filter(|(namespace, _)| *namespace == job.namespace) else { return Ok(()) };
    let snapshot = object::api(context, namespace).get_opt(name).await.or_else(at(format!("reading the snapshot {name}")))?;
    let Some(snapshot) = snapshot.filter(|snapshot| phase_of(snapshot) == SnapshotPhase::Complete) else { return Ok(()) };
    let Some(claim) = snapshot.status.as_ref().and_then(|status| status.claim_name.as_deref()) else { return Ok(()) };

    let name = server_name(job, &snapshot);
    let server = match helpers::find(context, namespace, &name).await? {
        Some(server) if ["Complete", "Failed"].iter().any(|end| helpers::condition(&server, end).is_some()) => {
            return helpers::delete(context, namespace, &name).await;
        }
        Some(server) => server,
        None => {
            let image = job.spec.image.as_deref().unwrap_or(&context.options.default_image);
            let pod = helpers::base_pod(context, job, image).await?;
            ensure(context, namespace, render::server_job(&name, &job.name, &job.uid, claim, &pod)).await?
        }
    };

    let host = server_host(job, &snapshot);
    helpers::certify(context, job, &server, HelperRole::Server(&host), context.options.lifetimes.leaf_seconds).await?;

    let [service, policy] = render::server_network(&name, &server.uid().unwrap_or_default(), &job.name);
    if job.spec.network_policy.clone().unwrap_or_default().mode == NetworkPolicyMode::Restricted {
        ensure(context, namespace, policy).await?;
    }

    ensure(context, namespace, service).await.map(drop)
}

/// Removes the pod of [`serve_restore`], and lets the snapshot be deleted again.
pub(crate) async fn end_restore(context: &Context, job: &Job) -> Result<(), ExecuteError> {
    let selector = ListParams::default().labels(&format!("{RESTORE_LABEL}={}", job.name));
    let servers = context.api("batch/v1", "Job", &job.namespace).list_metadata(&selector).await;
    for server in servers.or_else(at("listing the Jobs that serve snapshots"))? {
        helpers::delete(context, &job.namespace, &server.name_any()).await?;
    }

    let Some((namespace, name)) = named(job) else { return Ok(()) };
    match gone(annotate(context, namespace, name, json!({"annotations": {mark_of(job): null}})).await) {
        Err(kube::Error::Api(status)) if status.code == 403 && namespace != job.namespace => Ok(()),
        other => other.or_else(at(format!("annotating the snapshot {name}"))),
    }
}

/// A job that this version can parse.
pub(crate) async fn read_job(
    context: &Context,
    namespace: &str,
    name: &str,
) -> Result<Option<(Job, StreamingJobStatus)>, kube::Error> {
    let found = context.api(API_VERSION, "StreamingJob", namespace).get_opt(name).await?;
    Ok(found.and_then(|object| job_of(&object).ok()))
}

/// The `namespace/name` of a job that is restoring the snapshot. A mark counts only while its job exists and names the snapshot.
pub(crate) async fn restorer(context: &Context, snapshot: &StreamingSnapshot) -> Result<Option<String>, kube::Error> {
    let own = (snapshot.namespace().unwrap_or_default(), snapshot.name_any());
    let marks: Vec<_> =
        snapshot.annotations().iter().filter(|(key, _)| key.starts_with(RESTORER_PREFIX)).take(RESTORERS_MAX).collect();
    for (mark, path) in marks {
        // Users can write annotations, and this one becomes part of a request's path.
        let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let Some((namespace, name)) = path.split_once('/').filter(|(namespace, name)| is_name(namespace) && is_name(name)) else {
            continue;
        };

        let job = match read_job(context, namespace, name).await {
            Err(kube::Error::Api(status)) if status.code == 403 => None,
            other => other?,
        };
        if job.is_some_and(|(job, _)| mark_of(&job) == *mark && job.deleted_at.is_none() && named(&job) == Some((&own.0, &own.1)))
        {
            return Ok(Some(path.clone()));
        }
    }

    Ok(None)
}
