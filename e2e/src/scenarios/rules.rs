//! The CRD's validation rules give the same verdicts on a real API server as the types do in process.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::job::{endless, manifest, with};
use crate::namespace::Namespace;

/// Manifests that `kubectl apply` must reject, each with part of the expected message.
fn refused() -> Vec<(&'static str, Value, &'static str)> {
    let good = manifest("rule", &endless(1));
    let stored = with(good.clone(), "/storage", json!({"size": "1Gi"}));
    let named = |name: &str| manifest(name, &endless(1));

    vec![
        ("long name", named(&"a".repeat(46)), "at most 45"),
        ("name that begins with a digit", named("1st"), "begin with a letter"),
        ("no statements", with(good.clone(), "/sql", json!({})), "exactly one"),
        (
            "statements twice",
            with(good.clone(), "/sql", json!({"inline": "SELECT 1", "configMapKeyRef": {"name": "m", "key": "k"}})),
            "exactly one",
        ),
        ("half a core", with(good.clone(), "/resources/cpu", json!("500m")), "whole cores"),
        ("no worker", with(good.clone(), "/replicas", json!(0)), "state: Suspended"),
        ("no core", with(good.clone(), "/resources/cpu", json!(0)), "cpu"),
        (
            "more cores than partitions",
            with(with(good.clone(), "/resources/cpu", json!("4")), "/maxParallelism", json!(2)),
            "maxParallelism",
        ),
        ("a size that is none", with(good.clone(), "/resources/memory", json!("lots")), "memory"),
        ("too many partitions", with(good.clone(), "/maxParallelism", json!(40000)), "maxParallelism"),
        ("a state that is none", with(good.clone(), "/state", json!("Paused")), "state"),
        ("an unknown field", with(good.clone(), "/restartPolcy", json!({})), "restartPolcy"),
        ("statements of a megabyte", manifest("rule", &"x".repeat(1 << 20)), "sql"),
        ("autoscaling without storage", with(good.clone(), "/autoscale", json!({"maxReplicas": 2})), "needs storage"),
        (
            "crossed bounds",
            with(stored.clone(), "/autoscale", json!({"minReplicas": 3, "maxReplicas": 2})),
            "more than maxReplicas",
        ),
        (
            "autoscaling beyond the partitions",
            with(with(stored, "/maxParallelism", json!(4)), "/autoscale", json!({"maxReplicas": 5})),
            "maxReplicas times resources.cpu",
        ),
        ("a volume that is none", with(good, "/storage", json!({"size": "-1Gi"})), "storage"),
    ]
}

/// Each manifest is rejected with a helpful message, as are changes to immutable fields.
pub async fn api_server_refuses_what_the_rules_refuse(ns: Namespace) -> Result<()> {
    for (what, manifest, word) in refused() {
        let error = ns.apply(&manifest).await.err().with_context(|| format!("{what} was accepted"))?;
        let text = format!("{error:#}");
        ensure!(text.contains(word), "{what}: the refusal lacks {word:?}: {text}");
    }

    let job = with(manifest("fixed", &endless(1)), "/state", json!("Suspended"));
    let job = with(with(job, "/maxParallelism", json!(128)), "/storage", json!({"size": "2Gi", "storageClassName": "standard"}));
    ns.apply(&job).await?;

    for (what, pointer, value) in [
        ("another number of partitions", "/maxParallelism", json!(256)),
        ("another storage class", "/storage/storageClassName", json!("standard-retain")),
    ] {
        let result = ns.apply(&with(job.clone(), pointer, value)).await;
        ensure!(result.is_err(), "{what} was accepted");
    }

    for size in ["3Gi", "1Gi"] {
        ns.apply(&with(job.clone(), "/storage/size", json!(size))).await.with_context(|| format!("a volume of {size}"))?;
    }

    Ok(())
}
