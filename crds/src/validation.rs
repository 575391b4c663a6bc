//! Finds manifests that pass the schema but that no pod can run.
//!
//! The operator refuses them before anything is started. `tiderace check` only warns, since `tiderace run` ignores most of these
//! fields. The syntax of `spec.snapshots.schedule` is left to the operator, which has the parser for cron.

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use serde_json::{Value, json};

use crate::admin::v1::RestoreMode;
use crate::admin::{CORES_MAX, WORKERS_MAX};
use crate::v1alpha1::{Autoscale, Cores, NetworkPolicyMode, StreamingJobSpec, UpgradeMode};

/// The minimum memory of a worker's container. The process itself takes about half of it before the first row.
const MEMORY_BYTES_MIN: u64 = 96 << 20;

/// Why `spec` can't run in a cluster, and what to change; `None` if it is valid.
#[must_use]
pub fn invalid(spec: &StreamingJobSpec) -> Option<String> {
    [invalid_workers, invalid_state, invalid_serving, invalid_memory, invalid_cpu].iter().find_map(|check| check(spec))
}

fn invalid_cpu(spec: &StreamingJobSpec) -> Option<String> {
    let resources = spec.resources.as_ref()?;
    let cores = resources.cpu.map_or(1, Cores::count);
    let request = resources.cpu_request.as_ref().filter(|request| request.millicores() as usize > cores * 1000)?;
    Some(format!("spec.resources.cpuRequest is {request}, more than resources.cpu ({cores})"))
}

fn invalid_workers(spec: &StreamingJobSpec) -> Option<String> {
    match &spec.autoscale {
        // The operator keeps the number of workers within the bounds, whatever `replicas` says.
        Some(autoscale) => invalid_autoscale(spec, autoscale),
        None => invalid_size(spec, "spec.replicas", spec.replicas),
    }
}

fn invalid_memory(spec: &StreamingJobSpec) -> Option<String> {
    let memory = spec.resources.as_ref().and_then(|resources| resources.memory.as_ref());
    memory.filter(|memory| memory.bytes() < MEMORY_BYTES_MIN).map(|memory| {
        format!(
            "spec.resources.memory is {memory}: a worker needs at least {}Mi; a number without a unit means bytes",
            MEMORY_BYTES_MIN >> 20
        )
    })
}

fn invalid_serving(spec: &StreamingJobSpec) -> Option<String> {
    let peers = &spec.serving.as_ref()?.allow_from;
    if !peers.is_empty() && spec.network_policy.as_ref().is_some_and(|policy| policy.mode == NetworkPolicyMode::Disabled) {
        return Some(
            "spec.serving.allowFrom has no effect while spec.networkPolicy.mode is Disabled: remove one of them".to_owned(),
        );
    }

    // Parsing drops a misspelled field, and a selector without fields would match every pod.
    let is_peer = |peer: &Value| {
        let parsed = serde_json::from_value::<NetworkPolicyPeer>(peer.clone());
        parsed.is_ok_and(|parsed| parsed != NetworkPolicyPeer::default() && json!(parsed) == *peer)
    };
    let at = peers.iter().position(|peer| !is_peer(peer))?;

    Some(format!(
        "spec.serving.allowFrom[{at}] must be a NetworkPolicy peer, such as {{podSelector: {{matchLabels: {{app: grafana}}}}}}"
    ))
}

fn invalid_state(spec: &StreamingJobSpec) -> Option<String> {
    let mode = spec.upgrade.as_ref().and_then(|upgrade| upgrade.mode).filter(|mode| *mode != UpgradeMode::Stateless);
    let needs_state = (mode.map(|mode| format!("spec.upgrade.mode {mode:?}")))
        .or_else(|| spec.restore_from.as_ref().map(|_| "spec.restoreFrom".to_owned()))
        .or_else(|| spec.snapshots.as_ref().map(|_| "spec.snapshots".to_owned()));
    if let Some(field) = needs_state.as_ref().filter(|_| !spec.allows_checkpoints()) {
        return Some(format!("{field} needs checkpoints: remove it, or remove spec.storage.checkpoints"));
    }

    if let Some(field) = needs_state.filter(|_| !spec.has_durable_storage()) {
        return Some(format!(
            "{field} needs checkpoints that outlive a pod: set spec.storage, or checkpoint.directory to a bucket's URI"
        ));
    }

    let is_in_bucket = |uri: &str| crate::bucket_of(uri).is_some_and(|bucket| !bucket.is_empty());
    if let Some(from) = &spec.restore_from {
        let is_name = |name: &str| {
            name.starts_with(char::is_alphanumeric) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
        };
        if from.uri.as_deref().is_some_and(|uri| !is_in_bucket(uri) && !from.pin().is_some_and(is_name)) {
            return Some("spec.restoreFrom.uri must be s3://BUCKET/PATH, gs://…, abfss://… or pin:NAME".to_owned());
        }
        if from.newest_in.as_deref().is_some_and(|uri| !is_in_bucket(uri)) {
            return Some("spec.restoreFrom.newestIn must be s3://BUCKET/PATH, gs://… or abfss://…".to_owned());
        }
        if from.job.is_some() && from.newest_in.is_none() {
            return Some("spec.restoreFrom.job applies only to newestIn: remove it".to_owned());
        }
        if from.allow_stale_rows == Some(true) && from.mode != Some(RestoreMode::Rewind) {
            return Some("spec.restoreFrom.allowStaleRows applies only to the mode Rewind: set that, or remove it".to_owned());
        }
        if [&from.snapshot, &from.namespace].into_iter().flatten().any(|name| !is_name(name)) {
            return Some("spec.restoreFrom.snapshot and namespace must be names of Kubernetes objects".to_owned());
        }
        if from.namespace.is_some() && from.snapshot.is_none() {
            return Some("spec.restoreFrom.namespace applies only to a snapshot: remove it".to_owned());
        }
    }

    let snapshots = spec.snapshots.as_ref()?;
    match &snapshots.uri {
        Some(uri) if !is_in_bucket(uri) => Some("spec.snapshots.uri must be s3://BUCKET/PATH, gs://… or abfss://…".to_owned()),
        Some(_) if snapshots.storage_class_name.is_some() => {
            Some("spec.snapshots.storageClassName has no effect on snapshots in a bucket: remove it".to_owned())
        }
        _ => None,
    }
}

fn invalid_autoscale(spec: &StreamingJobSpec, autoscale: &Autoscale) -> Option<String> {
    let least = autoscale.min_replicas.unwrap_or(1);
    let most = autoscale.max_replicas;
    if least > most {
        return Some(format!("spec.autoscale.minReplicas is {least}, more than maxReplicas ({most})"));
    }
    invalid_size(spec, "spec.autoscale.maxReplicas", most)
}

fn invalid_size(spec: &StreamingJobSpec, field: &str, replicas: u32) -> Option<String> {
    let cpu = spec.resources.as_ref().and_then(|resources| resources.cpu).map_or(1, Cores::count);
    let cores = cpu.saturating_mul(replicas as usize);
    let why = if replicas <= 1 {
        return None;
    } else if replicas > WORKERS_MAX {
        format!("a job can have at most {WORKERS_MAX} workers")
    } else if spec.storage.is_none() {
        "several workers need spec.storage for their checkpoints".to_owned()
    } else if !spec.allows_checkpoints() {
        "several workers need checkpoints, and spec.storage.checkpoints is false".to_owned()
    } else if cores > CORES_MAX as usize {
        format!("with resources.cpu {cpu} that is {cores} cores, and a job can have at most {CORES_MAX}")
    } else if cores > spec.max_parallelism as usize {
        format!("with resources.cpu {cpu} that is {cores} cores, more than maxParallelism ({})", spec.max_parallelism)
    } else {
        return None;
    };
    Some(format!("{field} is {replicas}: {why}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn what_no_worker_can_run_is_told_with_the_field() {
        let error = |more: serde_json::Value| {
            let mut spec = json!({"sql": {"inline": "SELECT 1"}});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            invalid(&serde_json::from_value(spec).unwrap())
        };

        assert_eq!(error(json!({})), None);
        assert_eq!(error(json!({"resources": {"memory": "96Mi", "cpuRequest": 1}})), None);
        assert_eq!(error(json!({"replicas": 32, "storage": {"size": "1Gi"}, "resources": {"cpu": 8}})), None);
        assert_eq!(error(json!({"replicas": 2, "autoscale": {"maxReplicas": 1}})), None);

        for uri in ["s3://a/b", "gs://a/b", "abfss://c@a.dfs.core.windows.net/b"] {
            let config = json!({"checkpoint.directory": uri});
            assert_eq!(error(json!({"upgrade": {"mode": "LastState"}, "config": config})), None);
            assert_eq!(error(json!({"config": config, "restoreFrom": {"uri": uri}, "snapshots": {"uri": uri}})), None);
        }

        for (more, field) in [
            (json!({"replicas": 2}), "spec.replicas is 2: several workers need spec.storage"),
            (json!({"replicas": 33, "storage": {"size": "1Gi"}}), "at most 32 workers"),
            (json!({"replicas": 32, "storage": {"size": "1Gi"}, "resources": {"cpu": 9}, "maxParallelism": 512}), "at most 256"),
            (
                json!({"replicas": 3, "storage": {"size": "1Gi"}, "resources": {"cpu": 3}, "maxParallelism": 8}),
                "9 cores, more than",
            ),
            (json!({"autoscale": {"maxReplicas": 2}}), "spec.autoscale.maxReplicas is 2: several workers need spec.storage"),
            (json!({"autoscale": {"minReplicas": 3, "maxReplicas": 2}}), "minReplicas is 3, more than maxReplicas (2)"),
            (json!({"autoscale": {"maxReplicas": 9}, "storage": {"size": "1Gi"}, "maxParallelism": 8}), "9 cores, more than"),
            (json!({"upgrade": {"mode": "Savepoint"}}), "spec.upgrade.mode Savepoint needs checkpoints"),
            (json!({"replicas": 2, "storage": {"size": "1Gi", "checkpoints": false}}), "spec.storage.checkpoints is false"),
            (json!({"snapshots": {}, "storage": {"size": "1Gi", "checkpoints": false}}), "remove spec.storage.checkpoints"),
            (json!({"restoreFrom": {"snapshot": "a"}}), "spec.restoreFrom needs checkpoints"),
            (json!({"storage": {"size": "1Gi"}, "restoreFrom": {"uri": "https://a/b"}}), "spec.restoreFrom.uri must be"),
            (json!({"storage": {"size": "1Gi"}, "restoreFrom": {"uri": "pin:../a"}}), "spec.restoreFrom.uri must be"),
            (json!({"storage": {"size": "1Gi"}, "restoreFrom": {"snapshot": "a/b"}}), "names of Kubernetes objects"),
            (json!({"storage": {"size": "1Gi"}, "restoreFrom": {"uri": "s3://a/b", "namespace": "c"}}), "only to a snapshot"),
            (json!({"storage": {"size": "1Gi"}, "restoreFrom": {"newestIn": "/backups"}}), "newestIn must be"),
            (json!({"storage": {"size": "1Gi"}, "restoreFrom": {"uri": "s3://a/b", "job": "c"}}), "only to newestIn"),
            (json!({"storage": {"size": "1Gi"}, "restoreFrom": {"uri": "s3://a/b", "allowStaleRows": true}}), "the mode Rewind"),
            (json!({"storage": {"size": "1Gi"}, "snapshots": {"uri": "/backups"}}), "spec.snapshots.uri must be"),
            (json!({"serving": {"allowFrom": [{"podSelector": {}}, {"podSelector": {"app": "a"}}]}}), "allowFrom[1] must be"),
            (json!({"serving": {"allowFrom": [{"podSelector": {}}]}, "networkPolicy": {"mode": "Disabled"}}), "has no effect"),
            (json!({"resources": {"memory": "1"}}), "spec.resources.memory is 1:"),
            (json!({"resources": {"memory": 8}}), "spec.resources.memory is 8:"),
            (json!({"resources": {"memory": "95Mi"}}), "at least 96Mi"),
            (json!({"resources": {"cpu": 2, "cpuRequest": "2001m"}}), "cpuRequest is 2001m, more than resources.cpu (2)"),
        ] {
            assert!(error(more.clone()).unwrap().contains(field), "{more}");
        }
    }
}
