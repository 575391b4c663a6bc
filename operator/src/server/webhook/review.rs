//! The admission review of a manifest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use kube::core::DynamicObject;
use kube::core::admission::{AdmissionRequest, AdmissionResponse, AdmissionReview};
use serde::Deserialize;
use tiderace_crds::admin::v1::PlanCheckReply;
use tiderace_crds::v1alpha1::StreamingJobSpec;

use crate::controller::context::Context;
use crate::controller::decide;
use crate::controller::decide::Job;
use crate::controller::plan_check::plan_request;
use crate::controller::validation::invalid;

/// The API server's timeout if the request doesn't specify one.
const ANSWER_TIME: Duration = Duration::from_secs(5);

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
    match review_job(&context, &request, parameters.time_limit()).await {
        Verdict::Good => context.metrics.count_verdict("allowed"),
        Verdict::Unknown(why) => {
            context.metrics.count_verdict("unknown");
            response.warnings = Some(vec![why]);
        }
        Verdict::Bad(why) => {
            context.metrics.count_verdict("denied");
            response = response.deny(why);
        }
    }
    Json(response.into_review())
}

pub(super) async fn review_job(context: &Context, request: &AdmissionRequest<DynamicObject>, time_limit: Duration) -> Verdict {
    let Some(object) = &request.object else { return Verdict::Good };
    let spec = match StreamingJobSpec::from_json(&object.data["spec"]) {
        Ok(spec) => spec,
        Err(error) => return Verdict::Bad(format!("spec: {error}")),
    };
    if let Some(why) = invalid(&spec) {
        return Verdict::Bad(why);
    }
    let Some(statements) = spec.sql.inline.clone() else {
        return Verdict::Good; // the ConfigMap may come after the job; the job's conditions report that
    };
    let Some(planner) = &context.options.planner_url else { return Verdict::Good };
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
    let plan = plan_request(&job, &statements);
    let unknown = "the SQL was not checked because the planner did not respond in time: see the PlanValid condition";
    match tokio::time::timeout(time_limit, context.worker_api().check_plan_by(planner, &plan)).await {
        Ok(Ok(reply)) if reply.valid => Verdict::Good,
        Ok(Ok(reply)) => refusal(&reply, is_same_image),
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
    use super::*;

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
