//! `diff`: what a changed manifest would do to a job's state.

use std::io::Write;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, ResourceExt};
use serde_json::json;
use tiderace_crds::admin::v1::{PlanCheckReply, StateOutcome};
use tiderace_crds::v1alpha1::{StreamingJob, StreamingJobSpec, StreamingJobStatus, UpgradeMode};

use super::cli::{CheckArgs, PlanningArgs};
use super::format::table;
use super::manifests::{Texts, Wanted, for_each_job};
use super::plan::{Previous, check_plan, write_reply};
use super::{Outcome, Session, explain_error};
use crate::controller::autoscale;
use crate::controller::decide::Job;
use crate::controller::decide::state_owner;
use crate::controller::reconcile::job_of;
use crate::controller::revisions;
use crate::controller::rollout::Inputs;
use crate::model::names;

/// The newest checkpoint format of an image that reports none.
const RELEASED_FORMAT: u32 = 2;

/// Runs the command.
pub(crate) async fn run(session: &Session, arguments: &CheckArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let diff = async |session: &Session, wanted, out: &mut dyn Write| diff(session, wanted, &arguments.planning, out).await;
    for_each_job(session, &arguments.filename, out, diff).await
}

async fn diff(session: &Session, wanted: Wanted, planning: &PlanningArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let Wanted { job: mut wanted, texts, has_replicas } = wanted;
    let name = wanted.name_any();

    // Looking in the wrong namespace would find no job, and so no state to lose.
    if let Some(namespace) = wanted.namespace().filter(|namespace| *namespace != session.namespace) {
        anyhow::bail!("the manifest is for the namespace {namespace}: pass --namespace {namespace}");
    }

    let live = Api::<StreamingJob>::namespaced(session.client.clone(), &session.namespace).get_opt(&name).await;
    let live = live.map_err(|error| explain_error(error, &format!("the StreamingJob {name}")))?;

    // A manifest without replicas leaves them to `kubectl scale` or an autoscaler.
    if let Some(live) = live.as_ref().filter(|_| !has_replicas) {
        wanted.spec.replicas = live.spec.replicas;
    }

    let (outcome, revision) = assess(session, live.as_ref(), &wanted, &texts, planning, out).await?;
    if outcome == Outcome::DropsState {
        writeln!(out, "to accept this, set spec.upgrade.allowDroppedState: {revision}")?;
    }

    Ok(outcome)
}

/// Prints what replacing `live` by `wanted` would do. Also returns the name of the new revision.
pub(super) async fn assess(
    session: &Session,
    live: Option<&StreamingJob>,
    wanted: &StreamingJob,
    texts: &Texts,
    planning: &PlanningArgs,
    out: &mut dyn Write,
) -> anyhow::Result<(Outcome, String)> {
    let name = wanted.name_any();
    let status = live.and_then(|live| live.status.clone()).unwrap_or_default();
    let current = statements(session, &wanted.spec, texts).await?;
    let (job, statements) = resolved(session, wanted, &status, &current).await?;
    let revision = revisions::revision(&job, &status, &statements);
    let wanted = &StreamingJob::new(&name, job.spec.clone());
    if wanted.spec.restore_from.is_some() && live.is_none_or(|live| live.spec.restore_from != wanted.spec.restore_from) {
        writeln!(out, "note: spec.restoreFrom is new, and replaces the job's state; the workers check it when they start")?;
    }

    let owner = live.and_then(|live| state_owner(&live.spec, &status));
    if status.deployed.as_ref().is_some_and(|deployed| deployed.revision == revision)
        && owner.is_none_or(|owner| owner == revision)
    {
        writeln!(out, "{name}: revision {revision} is already deployed")?;
        return Ok((Outcome::Done, revision));
    }

    let is_same_job = match owner {
        Some(owner) => {
            let (mut spec, old) = read_revision(session, owner).await?;
            // The autoscaler's sizes keep the state in every mode.
            if wanted.spec.autoscale.is_some() && revisions::is_at_size(&job, &statements, owner, spec.replicas) {
                spec.replicas = wanted.spec.replicas;
            }
            names::definition(&spec, &old) == names::definition(&wanted.spec, &statements)
        }
        None => false,
    };

    let previous = owner.map(|revision| Previous { revision, plan_version: status.state.plan_version });
    let mut planned = wanted.clone();
    if !texts.is_empty() {
        planned.spec = names::with_inline(&planned.spec, &statements);
    }

    let reply = check_plan(session, &planned, previous, planning).await?;
    write_reply(&name, &reply, out)?;
    if !reply.valid {
        return Ok((Outcome::Unhealthy, revision));
    }

    if let Some(format) =
        status.state.checkpoint_format.filter(|format| *format > reply.checkpoint_format.unwrap_or(RELEASED_FORMAT))
    {
        writeln!(out, "{name}: this image cannot read the job's checkpoints, which have format {format}")?;
        return Ok((Outcome::Unhealthy, revision));
    }

    // A change moves such a job to the operator's default image, which only the operator knows.
    anyhow::ensure!(
        reply.checkpoint_format.is_some() || owner.is_none() || planning.image.is_some() || wanted.spec.image.is_some(),
        "{name} runs an image of version 0.1, which cannot compare state: pass the operator's default image with --image"
    );

    if let Some(diff) = reply.state.as_ref().filter(|diff| !diff.operators.is_empty()) {
        let mut rows = vec![["OPERATOR", "VERDICT", "REASON"].map(str::to_owned).to_vec()];
        rows.extend(diff.operators.iter().map(|change| vec![change.name.clone(), change.verdict.clone(), change.reason.clone()]));
        out.write_all(table(&rows).as_bytes())?;
    }

    let (is_kept, effect) = effect(&wanted.spec, &status, &reply, is_same_job);
    writeln!(out, "{name}: revision {revision} {effect}")?;

    let is_allowed = wanted.spec.upgrade.as_ref().is_some_and(|upgrade| upgrade.allow_dropped_state.as_ref() == Some(&revision));
    if !is_kept && is_allowed {
        writeln!(out, "upgrade.allowDroppedState allows this")?;
    }

    Ok((if is_kept || is_allowed { Outcome::Done } else { Outcome::DropsState }, revision))
}

/// Whether nothing is lost, and the end of a sentence that says so.
fn effect(
    wanted: &StreamingJobSpec,
    status: &StreamingJobStatus,
    reply: &PlanCheckReply,
    is_same_job: bool,
) -> (bool, &'static str) {
    let has_checkpoint = reply.state.is_some() || status.workers.checkpointed.is_some() || status.state.last_checkpoint.is_some();
    let is_stateless = wanted.upgrade.as_ref().is_some_and(|upgrade| upgrade.mode == Some(UpgradeMode::Stateless));
    match reply.state.as_ref().map(|diff| diff.outcome) {
        _ if status.state.volatile => (false, "drops all state, because the job has no checkpoints"),
        _ if !has_checkpoint => (true, "has no state to keep"),
        _ if is_same_job => (true, "keeps all state"),
        _ if is_stateless => (false, "drops all state, because upgrade.mode is Stateless"),
        Some(StateOutcome::Kept) => (true, "keeps all state"),
        Some(StateOutcome::Dropped) => (false, "drops state"),
        _ => (false, "drops all state"),
    }
}

/// The job and the statements that the operator would make a revision of. `current` are those of the job's ConfigMaps.
pub(super) async fn resolved(
    session: &Session,
    manifest: &StreamingJob,
    status: &StreamingJobStatus,
    current: &str,
) -> anyhow::Result<(Job, String)> {
    let (mut job, _) = job_of(&serde_json::from_value(json!(manifest))?).map_err(anyhow::Error::msg)?;
    job.spec.replicas = autoscale::size(&manifest.spec, status);

    let mut stored = None;
    if let Some(deployed) = status.deployed.as_ref().filter(|_| !job.spec.sql_include.is_empty()) {
        stored = read_revision(session, &deployed.revision).await.ok().map(|(_, statements)| statements);
    }

    let inputs = Inputs::of_next_change(&job, status, current, stored.as_deref());
    Ok((inputs.job(&job), inputs.statements))
}

async fn config_map(session: &Session, name: &str) -> anyhow::Result<std::collections::BTreeMap<String, String>> {
    let map = Api::<ConfigMap>::namespaced(session.client.clone(), &session.namespace).get(name).await;
    Ok(map.map_err(|error| explain_error(error, &format!("the ConfigMap {name}")))?.data.unwrap_or_default())
}

/// A spec's statements, whether inline or in a ConfigMap.
pub(super) async fn statements(session: &Session, spec: &StreamingJobSpec, given: &Texts) -> anyhow::Result<String> {
    let mut texts = Vec::new();
    for at in spec.sql_config_maps() {
        let text = match given.get(&(at.name.clone(), at.key.clone())) {
            Some(text) => Some(text.clone()),
            None => config_map(session, &at.name).await?.remove(&at.key),
        };
        texts.push(text.with_context(|| format!("the ConfigMap {} has no key {}", at.name, at.key))?);
    }
    let own = spec.sql.inline.clone().or_else(|| texts.pop()).unwrap_or_default();
    Ok(tiderace_crds::include::join(spec.sql_include.iter().zip(texts), &own))
}

/// The spec and the statements of a revision.
pub(super) async fn read_revision(session: &Session, revision: &str) -> anyhow::Result<(StreamingJobSpec, String)> {
    let data = config_map(session, revision).await?;
    revisions::parse_revision(&data).map_err(|why| anyhow::anyhow!("job.yaml of the ConfigMap {revision} {why}"))
}
