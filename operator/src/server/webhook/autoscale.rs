//! What a review says about `replicas` when the job has `spec.autoscale`.

use kube::core::DynamicObject;
use kube::core::admission::AdmissionRequest;

use super::review::Verdict;
use crate::controller::context::Context;
use crate::controller::decide::worker_count;
use crate::controller::job_status::read_status;
use crate::model::names;

const ADVICE: &str = "change its minReplicas or maxReplicas, or remove it";

/// Refuses `kubectl scale` and other autoscalers, whose only purpose is a size that would not apply.
pub(super) async fn review_scale(context: &Context, request: &AdmissionRequest<DynamicObject>) -> Verdict {
    let jobs = context.api(names::API_VERSION, "StreamingJob", request.namespace.as_deref().unwrap_or_default());
    match jobs.get_opt(&request.name).await {
        Ok(Some(job)) if is_autoscaled(&job) && has_run(&job) => {
            Verdict::Bad(format!("spec.autoscale decides the size of this job: {ADVICE}"))
        }
        Ok(_) => Verdict::Good,
        Err(error) => Verdict::Unknown(format!("cannot tell whether spec.autoscale decides the size of this job: {error}")),
    }
}

/// The warning about a manifest whose `replicas` stops or begins to apply. It is accepted, so that a GitOps tool can sync it.
pub(super) fn replicas_warning(old: &DynamicObject, new: &DynamicObject) -> Option<String> {
    let replicas = new.data["spec"]["replicas"].as_u64().filter(|_| has_run(old))?;
    let workers = u64::from(worker_count(&read_status(old).workers));
    if is_autoscaled(new) {
        (old.data["spec"]["replicas"] != replicas)
            .then(|| format!("spec.replicas is only the first size, and spec.autoscale decides from then on: {ADVICE}"))
    } else {
        (is_autoscaled(old) && replicas != workers)
            .then(|| format!("without spec.autoscale, the job is rescaled from {workers} to spec.replicas ({replicas})"))
    }
}

fn is_autoscaled(job: &DynamicObject) -> bool {
    job.data["spec"]["autoscale"].is_object()
}

fn has_run(job: &DynamicObject) -> bool {
    job.data["status"]["stableRevision"].is_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn replicas_that_stop_or_begin_to_apply_are_warned_of() {
        let job = |(replicas, is_on): (u32, bool)| {
            let spec = json!({"replicas": replicas, "autoscale": is_on.then(|| json!({"maxReplicas": 8}))});
            let status = json!({"stableRevision": "a-1", "workers": {"count": 6}});
            from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap()
        };

        for (old, new, words) in [
            ((2, true), (2, true), None),
            ((2, false), (3, false), None),
            ((2, true), (6, false), None),
            ((2, true), (3, true), Some("only the first size")),
            ((2, true), (2, false), Some("from 6 to spec.replicas (2)")),
        ] {
            let warning = replicas_warning(&job(old), &job(new));
            assert_eq!(warning.is_some(), words.is_some(), "{old:?} to {new:?}");
            assert!(warning.unwrap_or_default().contains(words.unwrap_or_default()));
        }
    }
}
