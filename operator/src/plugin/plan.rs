//! `check` and `explain`: a pod of the job's own image plans it, so that the same planner checks and runs it.

use std::io::Write;
use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{DeleteParams, LogParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tiderace_crds::admin::JOB_DIRECTORY;
use tiderace_crds::admin::v1::{PREVIOUS_DIRECTORY, PREVIOUS_PLAN_VERSION_VARIABLE, PlanCheckReply};
use tiderace_crds::v1alpha1::StreamingJob;

use super::cli::{CheckArgs, ExplainArgs, PlanningArgs};
use super::diff::statements;
use super::manifests::{Texts, Wanted, for_each_job, only_job};
use super::status::jobs;
use super::{Outcome, Session, explain_error};
use crate::model::names;

/// How often the pod is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Container waiting reasons that don't resolve by themselves.
const PERMANENT: [&str; 5] =
    ["ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull", "CreateContainerConfigError"];
const CONTAINER: &str = "plan";

/// The revision that wrote a job's state.
#[derive(Clone, Copy)]
pub(super) struct Previous<'a> {
    pub revision: &'a str,
    pub plan_version: Option<u32>,
}

/// Reports all errors in a manifest.
pub(crate) async fn check(session: &Session, arguments: &CheckArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let check = async |session: &Session, wanted: Wanted, out: &mut dyn Write| {
        let job = with_texts(session, wanted).await?;
        let reply = check_plan(session, &job, None, &arguments.planning).await?;
        write_reply(&job.name_any(), &reply, out)?;
        Ok(if reply.valid { Outcome::Done } else { Outcome::Unhealthy })
    };
    for_each_job(session, &arguments.filename, out, check).await
}

/// The job, with its statements inline if its file has some of their ConfigMaps.
async fn with_texts(session: &Session, Wanted { mut job, texts, .. }: Wanted) -> anyhow::Result<StreamingJob> {
    if !texts.is_empty() {
        job.spec = names::with_inline(&job.spec, &statements(session, &job.spec, &texts).await?);
    }
    Ok(job)
}

/// Plans a job in a pod, and compares it with `previous`.
pub(super) async fn check_plan(
    session: &Session,
    job: &StreamingJob,
    previous: Option<Previous<'_>>,
    planning: &PlanningArgs,
) -> anyhow::Result<PlanCheckReply> {
    let log = plan(session, job, previous, planning, &["check", "--format", "json", JOB_DIRECTORY]).await?;
    let reply = log.lines().rev().find_map(|line| serde_json::from_str::<PlanCheckReply>(line).ok());
    reply.with_context(|| format!("unexpected output from the image: {}", last_lines(&log)))
}

pub(super) fn write_reply(job: &str, reply: &PlanCheckReply, out: &mut dyn Write) -> anyhow::Result<()> {
    for (word, problems) in [("error", &reply.errors), ("warning", &reply.warnings)] {
        for problem in problems {
            let position = match (problem.line, problem.column) {
                (Some(line), Some(column)) => format!(" at line {line}, column {column} of the SQL"),
                _ => String::new(),
            };
            writeln!(out, "{word} {}{position}: {}", problem.code, problem.message)?;
            if let Some(hint) = &problem.hint {
                writeln!(out, "  hint: {hint}")?;
            }
        }
    }

    match &reply.plan_hash {
        Some(hash) if reply.valid => writeln!(out, "{job}: valid; engine {}, plan {hash}", reply.engine_version)?,
        _ => writeln!(out, "{job}: invalid; {} error(s), engine {}", reply.errors.len(), reply.engine_version)?,
    }

    Ok(())
}

/// Shows what a job runs.
pub(crate) async fn explain(session: &Session, arguments: &ExplainArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let job = match (&arguments.filename, &arguments.job) {
        (Some(path), _) => match only_job(path, out)? {
            Some(wanted) => with_texts(session, wanted).await?,
            None => return Ok(Outcome::Unhealthy),
        },
        (None, Some(name)) => session.job(name).await?,
        (None, None) => anyhow::bail!("specify a job, or a manifest with -f"),
    };

    let log =
        plan(session, &job, None, &arguments.planning, &["explain", "--format", arguments.format.word(), JOB_DIRECTORY]).await?;
    out.write_all(log.as_bytes())?;
    Ok(Outcome::Done)
}

/// Runs a pod that plans `job`, and returns its output.
async fn plan(
    session: &Session,
    job: &StreamingJob,
    previous: Option<Previous<'_>>,
    planning: &PlanningArgs,
    command: &[&str],
) -> anyhow::Result<String> {
    let image = image(session, job, planning).await?;
    let job = &mut job.clone();
    if !job.spec.sql_include.is_empty() {
        let statements = statements(session, &job.spec, &Texts::new()).await?;
        job.spec = names::with_inline(&job.spec, &statements);
    }

    let pods: Api<Pod> = Api::namespaced(session.client.clone(), &session.namespace);
    let pod: Pod = serde_json::from_value(pod(job, previous, &image, command, planning.timeout))?;
    let pod = pods.create(&PostParams::default(), &pod).await.map_err(|error| explain_error(error, "the planning pod"))?;
    let printed = printed(session, job, &pod, planning).await;

    // The ConfigMap belongs to the pod and is deleted with it.
    let deleted = pods.delete(&pod.name_any(), &DeleteParams::default().grace_period(0)).await;
    let printed = printed?;
    deleted.map_err(|error| explain_error(error, &format!("the pod {}", pod.name_any())))?;
    Ok(printed)
}

async fn printed(session: &Session, job: &StreamingJob, pod: &Pod, planning: &PlanningArgs) -> anyhow::Result<String> {
    let name = pod.name_any();
    let pods: Api<Pod> = Api::namespaced(session.client.clone(), &session.namespace);
    let maps: Api<ConfigMap> = Api::namespaced(session.client.clone(), &session.namespace);

    let map: ConfigMap = serde_json::from_value(json!({
        "metadata": {
            "name": name,
            "labels": labels(),
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": name, "uid": pod.uid().unwrap_or_default()}],
        },
        "data": {"job.yaml": manifest(job, &session.namespace).to_string()},
    }))?;
    maps.create(&PostParams::default(), &map).await.map_err(|error| explain_error(error, "the planning pod's ConfigMap"))?;

    let deadline = tokio::time::Instant::now() + Duration::from_secs(planning.timeout);
    loop {
        let now = pods.get(&name).await.map_err(|error| explain_error(error, &format!("the pod {name}")))?;
        let status = now.status.unwrap_or_default();
        if matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) {
            break;
        }

        let waiting = status.container_statuses.iter().flatten().find_map(|c| c.state.as_ref()?.waiting.clone());
        let reason = waiting.as_ref().and_then(|w| w.reason.clone()).unwrap_or_default();
        let message = waiting.as_ref().and_then(|w| w.message.clone()).unwrap_or_default();
        anyhow::ensure!(!PERMANENT.contains(&reason.as_str()), "the planning pod cannot start: {reason}: {message}");

        if tokio::time::Instant::now() >= deadline {
            let unscheduled = status.conditions.iter().flatten().find(|c| c.type_ == "PodScheduled" && c.status == "False");
            let why = unscheduled.and_then(|c| c.message.clone()).unwrap_or_else(|| format!("{reason} {message}"));
            anyhow::bail!("planning timed out after {} s: {why}", planning.timeout);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let parameters = LogParams { container: Some(CONTAINER.to_owned()), ..LogParams::default() };
    pods.logs(&name, &parameters).await.map_err(|error| explain_error(error, &format!("the log of the pod {name}")))
}

/// The manifest as the pod reads it: the job, without server-populated fields.
fn manifest(job: &StreamingJob, namespace: &str) -> Value {
    // Only what the workers get: older images reject newer fields, and no plan depends on them.
    let spec = names::worker_spec(&job.spec);
    json!({
        "apiVersion": "tiderace.dev/v1alpha1",
        "kind": "StreamingJob",
        "metadata": {"name": job.name_any(), "namespace": namespace},
        "spec": spec,
    })
}

fn labels() -> Value {
    // Not the job's labels: the operator would mistake the pod for one of its workers.
    json!({"app.kubernetes.io/name": "streamingjob-plan", "app.kubernetes.io/managed-by": "kubectl-tiderace"})
}

/// Renders the planning pod, which meets the "restricted" Pod Security Standard.
fn pod(job: &StreamingJob, previous: Option<Previous<'_>>, image: &str, command: &[&str], timeout_seconds: u64) -> Value {
    let mut sources = vec![json!({"configMap": {"name": "", "items": [{"key": "job.yaml", "path": "job.yaml"}]}})];
    if let Some(statements) = &job.spec.sql.config_map_key_ref {
        sources.push(json!({"configMap": {"name": statements.name, "items": [{"key": statements.key, "path": "job.sql"}]}}));
    }

    let name = format!("{}-plan-{}", job.name_any(), suffix());
    sources[0]["configMap"]["name"] = json!(name);

    let mut volumes = vec![json!({"name": "job", "projected": {"sources": sources}})];
    let mut mounts = vec![json!({"name": "job", "mountPath": JOB_DIRECTORY, "readOnly": true})];
    let mut variables = Vec::new();
    if let Some(previous) = previous {
        volumes.push(json!({"name": "previous", "configMap": {"name": previous.revision}}));
        mounts.push(json!({"name": "previous", "mountPath": PREVIOUS_DIRECTORY, "readOnly": true}));
        variables.extend(previous.plan_version.map(|n| json!({"name": PREVIOUS_PLAN_VERSION_VARIABLE, "value": n.to_string()})));
    }

    let mut pod = json!({
        "metadata": {"name": name, "labels": labels()},
        "spec": {
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "restartPolicy": "Never",
            // In case the plugin dies before deleting the pod.
            "activeDeadlineSeconds": timeout_seconds + 60,
            "terminationGracePeriodSeconds": 1,
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 65532, "runAsGroup": 65532, "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [{
                "name": CONTAINER,
                "image": image,
                "args": command,
                "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "512Mi"}},
                "securityContext": {
                    "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]},
                },
                "env": variables,
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        },
    });

    if !job.spec.image_pull_secrets.is_empty() {
        pod["spec"]["imagePullSecrets"] = json!(job.spec.image_pull_secrets);
    }

    pod
}

/// A short suffix that is unique among concurrent calls.
fn suffix() -> String {
    let nanoseconds = jiff::Timestamp::now().subsec_nanosecond().unsigned_abs();
    format!("{:x}{:x}", std::process::id(), nanoseconds)
}

/// `--image`, the manifest's, the one that the job runs with, or one that another job of the namespace runs with.
async fn image(session: &Session, job: &StreamingJob, planning: &PlanningArgs) -> anyhow::Result<String> {
    if let Some(image) = planning.image.as_ref().or(job.spec.image.as_ref()) {
        return Ok(image.clone());
    }
    let deployed = |job: &StreamingJob| job.status.as_ref()?.deployed.as_ref().map(|deployed| deployed.image.clone());
    let jobs = jobs(session, false).await?;
    let same = jobs.iter().find(|other| other.name_any() == job.name_any()).and_then(deployed);
    same.or_else(|| jobs.iter().find_map(deployed))
        .context("cannot determine which image to plan with: pass the operator's default image with --image")
}

fn last_lines(log: &str) -> String {
    let lines: Vec<&str> = log.lines().rev().take(5).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join("\n")
}
