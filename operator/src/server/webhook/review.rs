//! The admission review of a manifest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use kube::core::DynamicObject;
use kube::core::admission::{AdmissionRequest, AdmissionResponse, AdmissionReview};
use serde::Deserialize;
use tiderace_crds::admin::v1::{PlanCheckReply, StateOutcome};
use tiderace_crds::v1alpha1::{StreamingJobSpec, StreamingJobStatus, UpgradeMode};

use super::autoscale::{replicas_warning, review_scale};
use crate::controller::autoscale;
use crate::controller::context::Context;
use crate::controller::decide;
use crate::controller::decide::{Job, allows_dropping, has_checkpoint, losses_text, upgrade_mode, wants_restore};
use crate::controller::job_status::read_status;
use crate::controller::plan_check::plan_request;
use crate::controller::revisions::revision;
use crate::controller::validation::invalid;
use crate::model::names;

/// The API server's timeout if the request doesn't specify one.
const ANSWER_TIME: Duration = Duration::from_secs(5);
/// The error code of a table that cannot run on several workers.
const SINGLE_WORKER_CODE: &str = "TR-5004";

/// The query parameters of a review request.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Parameters {
    /// The API server's timeout as a Go duration (`10s`), after which it silently proceeds without our response.
    timeout: Option<String>,
}

impl Parameters {
    /// How long the plan may take, so that the answer still arrives.
    fn time_limit(&self) -> Duration {
        let given = self.timeout.as_deref().and_then(seconds).filter(|seconds| (0.1..=60.0).contains(seconds));
        given.map_or(ANSWER_TIME, Duration::from_secs_f64).mul_f64(0.8)
    }
}

pub(super) enum Verdict {
    Good,
    /// The job is valid, but the change costs state.
    Costly(String),
    /// The result is inconclusive, or merits only a warning.
    Unknown(String),
    Bad(String),
}

/// Reads `1m5s`, `10s`, `500ms`.
pub(super) fn seconds(text: &str) -> Option<f64> {
    if let Some(ms) = text.strip_suffix("ms") {
        return Some(ms.parse::<f64>().ok()? / 1000.0);
    }
    let (minutes, seconds) = text.strip_suffix('s')?.split_once('m').unwrap_or(("0", text.strip_suffix('s')?));
    Some(minutes.parse::<f64>().ok()? * 60.0 + seconds.parse::<f64>().ok()?)
}

pub(super) async fn validate(
    State(context): State<Arc<Context>>,
    Query(parameters): Query<Parameters>,
    Json(review): Json<AdmissionReview<DynamicObject>>,
) -> Json<AdmissionReview<DynamicObject>> {
    let request: AdmissionRequest<DynamicObject> = match review.try_into() {
        Ok(request) => request,
        Err(error) => return Json(AdmissionResponse::invalid(error.to_string()).into_review()),
    };
    let mut response = AdmissionResponse::from(&request);

    let verdict = match request.sub_resource.as_deref() {
        Some("scale") => review_scale(&context, &request).await,
        _ => review_job(&context, &request, parameters.time_limit()).await,
    };
    match verdict {
        Verdict::Good => context.metrics.count_verdict("allowed"),
        Verdict::Costly(why) => {
            context.metrics.count_verdict("allowed");
            response.warnings = Some(vec![why]);
        }
        Verdict::Unknown(why) => {
            context.metrics.count_verdict("unknown");
            response.warnings = Some(vec![why]);
        }
        Verdict::Bad(why) => {
            context.metrics.count_verdict("denied");
            response = response.deny(why);
        }
    }

    if let Some(warning) =
        request.old_object.as_ref().zip(request.object.as_ref()).and_then(|(old, new)| replicas_warning(old, new))
    {
        response.warnings.get_or_insert_default().push(warning);
    }

    Json(response.into_review())
}

pub(super) async fn review_job(context: &Context, request: &AdmissionRequest<DynamicObject>, time_limit: Duration) -> Verdict {
    let Some(object) = &request.object else { return Verdict::Good };
    let mut spec = match StreamingJobSpec::from_json(&object.data["spec"]) {
        Ok(spec) => spec,
        Err(error) => return Verdict::Bad(format!("spec: {error}")),
    };
    let status = request.old_object.as_ref().map(read_status).unwrap_or_default();
    spec.replicas = autoscale::size(&spec, &status);
    if let Some(why) = invalid(&spec) {
        return Verdict::Bad(why);
    }
    let Some(statements) = spec.sql.inline.clone().filter(|_| spec.sql_include.is_empty()) else {
        return Verdict::Good; // the ConfigMap may come after the job; the job's conditions report that
    };

    let is_same_image = spec.image.as_ref().is_none_or(|image| *image == context.options.default_image);
    let job = Job {
        name: request.name.clone(),
        namespace: request.namespace.clone().unwrap_or_default(),
        uid: String::new(),
        labels: BTreeMap::new(),
        generation: 0,
        deleted_at: None,
        is_orphaning: false,
        has_finalizer: false,
        restart_nonce: None,
        spec,
    };

    let cost = |reply: Option<&PlanCheckReply>| {
        cost(context.default_upgrade_mode, &job, &status, &statements, reply).map_or(Verdict::Good, Verdict::Costly)
    };
    let Some(planner) = &context.options.planner_url else { return cost(None) };

    let check = async {
        // A job that cannot run on several workers should be refused now, and not when its load rises.
        let mut job = job.clone();
        job.spec.replicas =
            job.spec.replicas.max(job.spec.autoscale.as_ref().map_or(1, |autoscale| autoscale.max_replicas.min(2)));
        let plan = context.request_with_previous(&job, &status, &statements).await;
        context.worker_api().check_plan_by(planner, &plan.unwrap_or_else(|_| plan_request(&job, &statements))).await
    };

    let unknown = "the SQL was not checked because the planner did not respond in time: see the PlanValid condition";
    match tokio::time::timeout(time_limit, check).await {
        Ok(Ok(reply)) if reply.valid => cost(Some(&reply)),
        Ok(Ok(mut reply)) => {
            for error in reply.errors.iter_mut().filter(|error| job.spec.autoscale.is_some() && error.code == SINGLE_WORKER_CODE)
            {
                error.message.push_str(", which spec.autoscale may give the job");
            }
            refusal(&reply, is_same_image)
        }
        Ok(Err(error)) => {
            tracing::warn!(%error, "the planner request failed");
            Verdict::Unknown(unknown.to_owned())
        }
        Err(_) => {
            tracing::warn!(seconds = time_limit.as_secs_f64(), "the planner did not respond within the admission timeout");
            Verdict::Unknown(unknown.to_owned())
        }
    }
}

/// The warning about a change that drops state, or that will wait for consent to.
fn cost(
    default_mode: Option<UpgradeMode>,
    job: &Job,
    status: &StreamingJobStatus,
    statements: &str,
    reply: Option<&PlanCheckReply>,
) -> Option<String> {
    let revision = revision(job, status, statements);
    let deployed = status.deployed.as_ref().filter(|deployed| deployed.revision != revision && !wants_restore(job, status))?;
    let is_resize = autoscale::is_resize(job, status, statements);
    let mode = if is_resize { Some(UpgradeMode::LastState) } else { upgrade_mode(&job.spec, status, default_mode) };
    let is_edited =
        status.workers.checkpointed.as_ref().is_some_and(|record| record.definition != names::definition(&job.spec, statements));
    let what = if status.state.volatile && !deployed.suspended && status.outcome.is_none() {
        "the running job keeps no checkpoints".to_owned()
    } else if mode == Some(UpgradeMode::Stateless) && is_edited {
        return Some("spec.upgrade.mode is Stateless, so the changed job may start with empty state".to_owned());
    } else if reply?.has_checkpoints == Some(false) && has_checkpoint(status) {
        "the changed job cannot write checkpoints".to_owned()
    } else {
        losses_text(&reply?.state.as_ref().filter(|diff| diff.outcome != StateOutcome::Kept)?.operators)
    };

    Some(match mode {
        _ if allows_dropping(&job.spec, &revision) => {
            format!("this change drops state, as spec.upgrade.allowDroppedState allows: {what}")
        }
        Some(UpgradeMode::Savepoint | UpgradeMode::LastState) => {
            format!("this change waits until spec.upgrade.allowDroppedState is {revision}, because it would drop state: {what}")
        }
        Some(UpgradeMode::Stateless) | None => format!("this change starts the job with empty state: {what}"),
    })
}

fn refusal(reply: &PlanCheckReply, is_same_image: bool) -> Verdict {
    let text = decide::problems_text(&reply.errors);
    if is_same_image {
        return Verdict::Bad(text);
    }
    Verdict::Unknown(format!(
        "the cluster's planner (version {}) rejects this job, but the job's own image may accept it: {text}",
        reply.engine_version
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::controller::reconcile::job_of;

    #[test]
    fn a_change_that_costs_state_is_warned_of() {
        let warning = |upgrade: Value, default_mode, outcome: &str| {
            let time = "2026-01-01T00:00:00Z";
            let deployed = json!({"generation": 1, "epoch": 1, "revision": "a-1", "image": "i", "rendererVersion": 4, "at": time, "startedAt": time});
            let object = json!({
                "metadata": {"name": "a"}, "spec": {"sql": {"inline": "SELECT 2"}, "storage": {"size": "1Gi"}, "upgrade": upgrade},
                "status": {"deployed": deployed, "workers": {"checkpointed": {"revision": "a-1", "definition": "other"}}},
            });
            let (job, status) = job_of(&from_value(object).unwrap()).unwrap();
            let state = json!({"outcome": outcome, "operators": [{"name": "join 1", "verdict": "dropped"}]});
            let reply = from_value(json!({"valid": true, "engineVersion": "1", "state": state})).unwrap();
            cost(default_mode, &job, &status, "SELECT 2", Some(&reply)).unwrap_or_default()
        };

        assert_eq!(warning(json!({}), None, "Kept"), "");
        assert_eq!(warning(json!({}), None, "Dropped"), "this change starts the job with empty state: join 1");
        assert!(warning(json!({"mode": "Stateless"}), None, "Kept").contains("may start with empty state"));

        let waits = warning(json!({}), Some(UpgradeMode::Savepoint), "Dropped");
        let revision =
            waits.strip_prefix("this change waits until spec.upgrade.allowDroppedState is ").unwrap().split(',').next();
        let allowed = warning(json!({"mode": "Savepoint", "allowDroppedState": revision}), None, "Dropped");
        assert!(allowed.starts_with("this change drops state, as"), "{allowed}");
    }

    #[test]
    fn the_answer_comes_before_the_api_server_gives_up() {
        for (given, patience_ms) in [
            (None, 4000),
            (Some("10s"), 8000),
            (Some("1m0s"), 48_000),
            (Some("500ms"), 400),
            (Some("soon"), 4000),
            (Some("0s"), 4000),
        ] {
            let parameters = Parameters { timeout: given.map(ToOwned::to_owned) };
            assert_eq!(parameters.time_limit(), Duration::from_millis(patience_ms), "{given:?}");
        }
    }
}
