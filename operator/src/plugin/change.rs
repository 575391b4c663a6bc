//! `suspend`, `resume`, `restart`, `resync`: like `kubectl patch`, but they also watch the outcome.

use std::io::Write;
use std::time::Duration;

use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tiderace_crds::v1alpha1::{DesiredState, Phase, StreamingJob};
use tiderace_crds::{FRESH_START_ANNOTATION, RESTART_ANNOTATION};

use super::cli::{ChangeArgs, RestartArgs, ResyncArgs};
use super::{Outcome, Session, explain_error};

/// How often the job is polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Field managers of GitOps tools, which revert manual changes to a job.
const GIT_MANAGERS: [&str; 4] = ["argocd", "kustomize-controller", "helm-controller", "flux"];

/// Stops a job.
pub(crate) async fn suspend(session: &Session, arguments: &ChangeArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let patch = json!({"spec": {"state": "Suspended"}});
    change(session, arguments, patch, "suspended", Some(Phase::Suspended), |job| job.spec.state == DesiredState::Suspended, out)
        .await
}

/// Starts a suspended job.
pub(crate) async fn resume(session: &Session, arguments: &ChangeArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let patch = json!({"spec": {"state": "Running"}});
    change(session, arguments, patch, "running", Some(Phase::Running), |job| job.spec.state == DesiredState::Running, out).await
}

/// Restarts a job.
pub(crate) async fn restart(session: &Session, restart: &RestartArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let arguments = &restart.change;
    let job = session.job(&arguments.job).await?;
    anyhow::ensure!(
        job.spec.state == DesiredState::Running,
        "{} is suspended and cannot be restarted: run `kubectl tiderace resume {}`",
        arguments.job,
        arguments.job
    );

    let nonce = (session.now)().to_string();
    if restart.fresh {
        let status = job.status.unwrap_or_default();
        anyhow::ensure!(
            status.outcome.is_some_and(|outcome| outcome.reason == "StateLost"),
            "{} has not lost its state: --fresh applies only to a job in StateLost",
            arguments.job
        );
        writeln!(out, "warning: the job's volumes are deleted and its input is read again, so output repeats")?;
        let patch = json!({"metadata": {"annotations": {FRESH_START_ANNOTATION: nonce}}});
        let acted = move |job: &StreamingJob| job.status.as_ref().is_some_and(|now| now.epoch > status.epoch);
        return change(session, arguments, patch, "restarted with empty state", Some(Phase::Running), acted, out).await;
    }

    let patch = json!({"metadata": {"annotations": {RESTART_ANNOTATION: nonce}}});
    let acted = move |job: &StreamingJob| job.status.as_ref().and_then(|s| s.restart_nonce.as_deref()) == Some(nonce.as_str());
    change(session, arguments, patch, "restarted", Some(Phase::Running), acted, out).await
}

/// Asks a job to resynchronize tables.
pub(crate) async fn resync(session: &Session, arguments: &ResyncArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let keys = arguments.tables.iter().map(|table| format!("resync.{table}"));
    let keys = keys.chain(arguments.tables.is_empty().then(|| "resync".to_owned()));
    let config = Value::from_iter(keys.map(|key| (key, (session.now)().to_string())));
    change(session, &arguments.change, json!({"spec": {"config": config}}), "resynchronizing", None, |_| true, out).await
}

/// Patches a job, and waits until it is ready or stalled. A job that was rolled back stays stalled, so for it reaching `phase`
/// counts as success.
pub(super) async fn change(
    session: &Session,
    arguments: &ChangeArgs,
    patch: Value,
    word: &str,
    phase: Option<Phase>,
    is_acted_on: impl Fn(&StreamingJob) -> bool,
    out: &mut dyn Write,
) -> anyhow::Result<Outcome> {
    let name = arguments.job.as_str();
    let namespace = session.namespace.as_str();
    let api: Api<StreamingJob> = Api::namespaced(session.client.clone(), namespace);
    let what = format!("the StreamingJob {namespace}/{name}");
    let parameters = PatchParams { field_manager: Some("kubectl-tiderace".to_owned()), ..PatchParams::default() };

    let job = api.patch(name, &parameters, &Patch::Merge(patch)).await.map_err(|error| explain_error(error, &what))?;
    if let Some(manager) = git_manager(&job) {
        writeln!(out, "note: {manager} manages this job and may revert the change: make it in Git too")?;
    }

    if arguments.no_wait {
        writeln!(out, "{namespace}/{name}: requested; run `kubectl tiderace status {name}` to see the progress")?;
        return Ok(Outcome::Done);
    }

    let generation = job.metadata.generation;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(arguments.timeout);

    let mut printed = String::new();
    loop {
        let job = api.get(name).await.map_err(|error| explain_error(error, &what))?;
        let status = job.status.clone().unwrap_or_default();
        let find = |kind: &str| status.conditions.iter().find(|condition| condition.type_ == kind && condition.status == "True");
        let is_seen = status.observed_generation >= generation && is_acted_on(&job) && status.operation.is_none();
        if is_seen
            && find("Reconciling").is_none()
            && let Some(ready) = find("Ready")
        {
            // A finished job is Ready, but neither running nor suspended.
            match ready.reason.as_str() {
                "Finished" => writeln!(out, "{namespace}/{name}: finished: {}", ready.message)?,
                _ => writeln!(out, "{namespace}/{name}: {word}")?,
            }
            return Ok(Outcome::Done);
        }

        if let Some(stalled) = find("Stalled").filter(|_| is_seen) {
            if stalled.reason == "RolledBack" && phase.is_some() && status.phase == phase {
                writeln!(out, "note: the last change is still rolled back; run `kubectl tiderace status {name}` for details")?;
                writeln!(out, "{namespace}/{name}: {word}")?;
                return Ok(Outcome::Done);
            }
            writeln!(out, "{namespace}/{name}: {}: {}", stalled.reason, stalled.message)?;
            return Ok(Outcome::Unhealthy);
        }

        let now =
            find("Reconciling").map_or_else(|| "waiting for the operator".to_owned(), |c| format!("{}: {}", c.reason, c.message));
        if now != printed {
            writeln!(out, "{namespace}/{name}: {now}")?;
            printed = now;
        }

        if tokio::time::Instant::now() >= deadline {
            writeln!(
                out,
                "{namespace}/{name}: not {word} after {} s; run `kubectl tiderace status {name}` for details",
                arguments.timeout
            )?;
            return Ok(Outcome::Unhealthy);
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The GitOps tool that manages the job, if any.
fn git_manager(job: &StreamingJob) -> Option<String> {
    let managers = job.metadata.managed_fields.iter().flatten().filter_map(|entry| entry.manager.clone());
    managers.into_iter().find(|manager| GIT_MANAGERS.iter().any(|git| manager.starts_with(git)))
}
