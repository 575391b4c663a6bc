//! Rejects manifests that pass the schema but that no worker can run, before anything is started.

use tiderace_crds::admin::{CORES_MAX, WORKERS_MAX};
use tiderace_crds::v1alpha1::{StreamingJobSpec, UpgradeMode};

/// The minimum memory of a worker's container. The process itself takes about half of it before the first row.
const MEMORY_BYTES_MIN: u64 = 128 << 20;

/// Why `spec` can't run, and what to change; `None` if it is valid.
pub(crate) fn invalid(spec: &StreamingJobSpec) -> Option<String> {
    if let Some(why) = invalid_replicas(spec) {
        return Some(why);
    }
    let mode = spec.upgrade.as_ref().map_or(UpgradeMode::Stateless, |upgrade| upgrade.mode);
    if mode != UpgradeMode::Stateless {
        return Some(format!("spec.upgrade.mode {mode:?} is not supported yet: set it to Stateless"));
    }
    let memory = spec.resources.as_ref().and_then(|resources| resources.memory.as_ref());
    memory.filter(|memory| memory.bytes() < MEMORY_BYTES_MIN).map(|memory| {
        format!(
            "spec.resources.memory is {memory}: a worker needs at least {}Mi; a number without a unit means bytes",
            MEMORY_BYTES_MIN >> 20
        )
    })
}

fn invalid_replicas(spec: &StreamingJobSpec) -> Option<String> {
    let (replicas, cpu) = (spec.replicas, crate::controller::render::names::cores(spec));
    let cores = cpu.saturating_mul(replicas as usize);
    let why = if replicas <= 1 {
        return None;
    } else if replicas > WORKERS_MAX {
        format!("a job can have at most {WORKERS_MAX} workers")
    } else if spec.storage.is_none() {
        "several workers need spec.storage for their checkpoints".to_owned()
    } else if cores > CORES_MAX as usize {
        format!("with resources.cpu {cpu} that is {cores} cores, and a job can have at most {CORES_MAX}")
    } else if cores > spec.max_parallelism as usize {
        format!("with resources.cpu {cpu} that is {cores} cores, more than maxParallelism ({})", spec.max_parallelism)
    } else {
        return None;
    };
    Some(format!("spec.replicas is {replicas}: {why}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;

    #[test]
    fn what_no_worker_can_run_is_told_with_the_field() {
        let error = |more: serde_json::Value| {
            let mut spec = json!({"sql": {"inline": "SELECT 1"}});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            invalid(&serde_json::from_value(spec).unwrap())
        };
        assert_eq!(error(json!({})), None);
        assert_eq!(error(json!({"resources": {"memory": "128Mi"}})), None);
        assert_eq!(error(json!({"replicas": 32, "storage": {"size": "1Gi"}, "resources": {"cpu": 8}})), None);
        for (more, field) in [
            (json!({"replicas": 2}), "spec.replicas is 2: several workers need spec.storage"),
            (json!({"replicas": 33, "storage": {"size": "1Gi"}}), "at most 32 workers"),
            (json!({"replicas": 32, "storage": {"size": "1Gi"}, "resources": {"cpu": 9}, "maxParallelism": 512}), "at most 256"),
            (
                json!({"replicas": 3, "storage": {"size": "1Gi"}, "resources": {"cpu": 3}, "maxParallelism": 8}),
                "9 cores, more than",
            ),
            (json!({"upgrade": {"mode": "Savepoint"}}), "spec.upgrade.mode Savepoint"),
            (json!({"resources": {"memory": "1"}}), "spec.resources.memory is 1:"),
            (json!({"resources": {"memory": 8}}), "spec.resources.memory is 8:"),
            (json!({"resources": {"memory": "127Mi"}}), "at least 128Mi"),
        ] {
            assert!(error(more.clone()).unwrap().contains(field), "{more}");
        }
    }
}
