//! Rejects manifests that pass the schema but that no worker can run, before anything is started.

use tiderace_crds::v1alpha1::StreamingJobSpec;

use crate::controller::snapshots::check_schedule;

/// Why `spec` can't run, and what to change; `None` if it is valid. `tiderace check` applies the same rules, except the schedule's.
pub(crate) fn invalid(spec: &StreamingJobSpec) -> Option<String> {
    tiderace_crds::validation::invalid(spec).or_else(|| invalid_schedule(spec))
}

fn invalid_schedule(spec: &StreamingJobSpec) -> Option<String> {
    let schedule = spec.snapshots.as_ref()?.schedule.as_ref()?;
    let why = check_schedule(schedule).err()?;
    Some(format!("spec.snapshots.schedule: {why}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn the_schedule_is_checked_besides_the_shared_rules() {
        let error = |schedule: &str, replicas: u32| {
            let spec = json!({
                "sql": {"inline": "SELECT 1"}, "replicas": replicas, "storage": {"size": "1Gi"}, "snapshots": {"schedule": schedule},
            });
            invalid(&serde_json::from_value(spec).unwrap())
        };

        assert_eq!(error("0 3 * * *", 1), None);
        assert!(error("often", 1).unwrap().starts_with("spec.snapshots.schedule: "));
        assert!(error("0 3 * * *", 33).unwrap().contains("at most 32 workers"));
    }
}
