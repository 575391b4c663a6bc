//! `status.advice`: the size that the autoscaler would choose for a job without `spec.autoscale`.

use tiderace_crds::v1alpha1::Advice;

use super::sizing::{Judged, Sizing};
use super::{Load, Policy, Why};

/// The most that one piece of advice multiplies the workers by.
const GROWTH_MAX: u32 = 4;

pub(super) fn advise(policy: &Policy, load: &Load) -> Advice {
    let Sizing { replicas, why, mut message } = Judged { policy, load }.sizing(0.0);
    let replicas = replicas.min(load.workers * GROWTH_MAX);

    // Advice has fewer reasons than the autoscaler, and clients may rely on that.
    let why = if replicas > policy.replicas_max {
        message.push_str("; the job cannot have enough workers: raise resources.cpu, or maxParallelism in a new job");
        Why::AtLimit
    } else if matches!(why, Why::SinkLimited | Why::SourceLimited | Why::InputLimited | Why::Throttled) {
        Why::FallingBehind
    } else if why == Why::CatchingUp {
        Why::WithinTarget
    } else {
        why
    };

    let mut advice = Advice::default();
    advice.replicas = policy.bound(replicas.max(policy.replicas_for_copies));
    advice.reason = why.name();
    advice.message = message;
    advice
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn advice_follows_load_and_backlog() {
        let spec = json!({"sql": {"inline": "SELECT 1"}, "storage": {"size": "1Gi"}, "maxParallelism": 8});
        let policy = Policy::of(&serde_json::from_value(spec).unwrap());
        for (busiest, arrival_rate, is_sink_blocked, expected) in [
            (0.6, 100.0, false, (4, "WithinTarget")),
            (0.1, 100.0, false, (1, "Underused")),
            (0.95, 100.0, false, (6, "Overloaded")),
            (1.0, 115.0, false, (8, "FallingBehind")),
            (1.0, 300.0, false, (8, "AtLimit")),
            (0.2, 300.0, true, (4, "FallingBehind")),
        ] {
            let backlogs = vec![1000.0, 1000.0 + (arrival_rate - 100.0) * 300.0];
            let load = Load { workers: 4, busiest, read_rate: 100.0, arrival_rate, backlogs, is_sink_blocked, ..Load::default() };
            let advice = advise(&policy, &load);
            assert_eq!((advice.replicas, advice.reason.as_str()), expected, "{load:?}");
        }
    }
}
