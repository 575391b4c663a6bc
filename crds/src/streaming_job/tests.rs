#![allow(clippy::unwrap_used, reason = "tests")]
use serde_json::{from_value, to_value};

use super::*;

fn job() -> Value {
    json!({
        "apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob",
        "metadata": {"name": "orders"},
        "spec": {"sql": {"inline": "SELECT 1"}, "resources": {"cpu": "4", "memory": "8Gi"}},
    })
}

fn with(pointer: &str, value: Value) -> StreamingJob {
    let mut job = job();
    let (parent, key) = pointer.rsplit_once('/').unwrap();
    job.pointer_mut(parent).unwrap()[key] = value;
    serde_json::from_value(job).unwrap()
}

/// The messages of the rules that refuse `job`.
fn verdict(job: &StreamingJob) -> Vec<String> {
    job.validate_cel().err().map(|e| e.into_vec().into_iter().map(|e| e.message).collect()).unwrap_or_default()
}

#[test]
fn a_good_job_passes_every_rule() {
    assert_eq!(verdict(&serde_json::from_value(job()).unwrap()), Vec::<String>::new());
    assert_eq!(verdict(&with("/metadata/name", json!("a".repeat(45)))), Vec::<String>::new());
    assert_eq!(verdict(&with("/spec/resources/cpu", json!(256))), Vec::<String>::new());
    assert_eq!(verdict(&with("/spec/sql", json!({"configMapKeyRef": {"name": "m", "key": "k"}}))), Vec::<String>::new());
}

#[test]
fn each_rule_refuses_what_it_is_for() {
    for (pointer, value, message) in [
        ("/metadata/name", json!("a".repeat(46)), "at most 45 characters"),
        ("/metadata/name", json!("Orders"), "begin with a letter"),
        ("/metadata/name", json!("1orders"), "begin with a letter"),
        ("/metadata/name", json!("orders-"), "not end with '-'"),
        ("/spec/sql", json!({}), "exactly one of"),
        ("/spec/sql", json!({"inline": "SELECT 1", "configMapKeyRef": {"name": "m", "key": "k"}}), "exactly one of"),
        ("/spec/resources/cpu", json!("257"), "more than maxParallelism"),
        ("/spec/maxParallelism", json!(3), "more than maxParallelism"),
        ("/spec/replicas", json!(257), "replicas may not be more than maxParallelism"),
        ("/spec/replicas", json!(0), "`state: Suspended`"),
        ("/spec/storage", json!({"size": "1Gi", "copies": 2, "checkpoints": false}), "copies above 1 needs checkpoints"),
        ("/spec/serving", json!({"roles": [{"name": "a:b", "passwordSecretRef": {"name": "n", "key": "k"}}]}), "a role's name"),
        ("/spec/restoreFrom", json!({"newestIn": "s3://b", "uri": "s3://b/c"}), "exactly one of"),
        ("/spec/restoreFrom", json!({"nonce": "1"}), "exactly one of snapshot, uri and newestIn"),
        ("/spec/restoreFrom", json!({"snapshot": "a", "uri": "s3://b/c"}), "exactly one of snapshot, uri and newestIn"),
        (
            "/spec/restartPolicy",
            json!({"initialBackoffSeconds": 9, "maxBackoffSeconds": 8}),
            "may not be more than maxBackoffSeconds",
        ),
        ("/spec/sql", json!({"inline": "SELECT 1", "secretRefs": {"../a": {"name": "n", "key": "k"}}}), "secretRefs: a name"),
    ] {
        let messages = verdict(&with(pointer, value.clone()));
        assert!(messages.len() == 1 && messages[0].contains(message), "{pointer} = {value}: {messages:?}");
    }
}

#[test]
fn autoscale_needs_checkpoints_and_bounds_that_the_job_can_have() {
    let messages = |change: Value| {
        let mut job = job();
        job["spec"]["storage"] = json!({"size": "1Gi"});
        job["spec"]["autoscale"] = json!({"maxReplicas": 32});
        job["spec"].as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        verdict(&from_value(job).unwrap())
    };

    for good in [json!({}), json!({"resources": {"cpu": 8}}), json!({"resources": null, "maxParallelism": 32})] {
        assert_eq!(messages(good), Vec::<String>::new());
    }

    for (change, message) in [
        (json!({"autoscale": {"minReplicas": 3, "maxReplicas": 2}}), "minReplicas may not be more than maxReplicas"),
        (json!({"storage": null}), "needs storage with checkpoints"),
        (json!({"storage": {"size": "1Gi", "checkpoints": false}}), "needs storage with checkpoints"),
        (json!({"maxParallelism": 127}), "maxReplicas times resources.cpu"),
        (json!({"resources": {"cpu": 9}, "maxParallelism": 1024}), "maxReplicas times resources.cpu"),
    ] {
        let messages = messages(change.clone());
        assert!(messages.len() == 1 && messages[0].contains(message), "{change}: {messages:?}");
    }
}

#[test]
fn max_parallelism_can_not_change() {
    let old = with("/spec/maxParallelism", json!(128));
    let new = with("/spec/maxParallelism", json!(256));
    assert!(old.validate_cel_update(&old).is_ok());
    let errors = new.validate_cel_update(&old).unwrap_err().into_vec();
    assert!(errors.len() == 1 && errors[0].message.contains("can't change"), "{errors:?}");
}

#[test]
fn storage_stays_where_it_is() {
    let storage = |json: Value| with("/spec/storage", json);
    let old = storage(json!({"size": "2Gi", "storageClassName": "fast"}));
    for good in [
        json!({"size": "2Gi", "storageClassName": "fast"}),
        json!({"size": "2.5Gi", "storageClassName": "fast", "retention": "Delete"}),
        json!({"size": "1Gi", "storageClassName": "fast"}),
    ] {
        assert!(storage(good.clone()).validate_cel_update(&old).is_ok(), "{good}");
    }

    for (new, message) in [
        (storage(json!({"size": "2Gi", "storageClassName": "slow"})), "don't move between classes"),
        (storage(json!({"size": "2Gi"})), "don't move between classes"),
        (with("/spec/replicas", json!(1)), "can't be added or removed"),
    ] {
        let errors = new.validate_cel_update(&old).unwrap_err().into_vec();
        assert!(errors.len() == 1 && errors[0].message.contains(message), "{message}: {errors:?}");
    }

    let errors = old.validate_cel_update(&with("/spec/replicas", json!(1))).unwrap_err().into_vec();
    assert!(errors.len() == 1 && errors[0].message.contains("can't be added or removed"), "{errors:?}");
}

/// A status that an operator wrote is read again as it was, and one by a newer operator as far as it is known.
#[test]
fn a_status_of_a_newer_operator_is_read() {
    let mut job = job();
    job["status"] = json!({"phase": "Running", "epoch": 3, "tomorrow": {"a": 1}});
    let job: StreamingJob = serde_json::from_value(job).unwrap();
    assert_eq!(job.status.unwrap().epoch, 3);
}

#[test]
fn defaults_are_those_of_the_schema() {
    let job: StreamingJob = serde_json::from_value(job()).unwrap();
    assert_eq!((job.spec.state, job.spec.replicas), (DesiredState::Running, 1));
    assert_eq!(job.spec.max_parallelism, 256);
    let schema = serde_json::to_value(crate::definition::streaming_job()).unwrap();
    let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/maxParallelism/default";
    assert_eq!(schema.pointer(path), Some(&json!(256)));
}

fn new_fields() -> Value {
    json!({
        "sql": {"inline": "SELECT 1", "secrets": [{"name": "pw", "secret": "kafka", "key": "password"}]},
        "podTtlSecondsAfterFinished": 0,
        "serviceAccount": {"name": "orders-reader"},
        "monitoring": {"podMonitor": true, "podMonitorLabels": {"release": "prometheus"}},
    })
}

#[test]
fn new_fields_are_read_and_written() {
    let spec = StreamingJobSpec::from_json(&new_fields()).unwrap();
    assert_eq!(spec.pod_ttl_seconds(), 0);
    assert_eq!(spec.service_account_name(), Some("orders-reader"));
    assert_eq!(spec.pod_template(), Some(json!({"spec": {"serviceAccountName": "orders-reader"}})));
    assert_eq!(spec.pod_monitor_labels()["release"], "prometheus");
    assert_eq!(spec.sql.secret_refs["pw"].name, "kafka");
    assert!(spec.monitoring.as_ref().unwrap().pod_monitor);
    assert_eq!(from_value::<StreamingJobSpec>(to_value(&spec).unwrap()).unwrap(), spec);

    let annotated = json!({"sql": {"inline": "SELECT 1"}, "serviceAccount": {"annotations": {"role": "reader"}}});
    let annotated: StreamingJobSpec = from_value(annotated).unwrap();
    assert_eq!(annotated.service_account_annotations()["role"], "reader");
    assert_eq!((annotated.service_account_name(), annotated.pod_ttl_seconds()), (None, 600));
}

#[test]
fn unknown_fields_are_rejected_at_each_depth() {
    for (pointer, name) in [("", "tomorrow"), ("/sql", "tomorrow"), ("/monitoring", "tomorrow"), ("/serviceAccount", "tomorrow")]
    {
        let mut spec = new_fields();
        spec.pointer_mut(pointer).unwrap()[name] = json!(1);
        let error = StreamingJobSpec::from_json(&spec).unwrap_err().to_string();
        assert!(error.contains(name), "{pointer}: {error}");
    }
}

/// Clients can list jobs of a newer version.
#[test]
fn programs_read_jobs_that_have_new_fields() {
    let mut job = self::job();
    job["spec"] = new_fields();
    job["spec"]["tomorrow"] = json!({"a": 1});
    let job: StreamingJob = from_value(job).unwrap();
    assert_eq!(job.spec.sql.secret_refs["pw"].key, "password");
}

/// An API server writes defaults into every job, and an older operator refuses fields that it doesn't know.
#[test]
fn new_fields_have_no_defaults_in_the_definition() {
    let definition = to_value(&crate::definitions()[0]).unwrap();
    let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"];
    for pointer in [
        "/restoreFrom",
        "/restoreFrom/properties/mode",
        "/snapshots/properties/onDeletion",
        "/restartOnSecretChange",
        "/peerPort",
        "/autoscale",
        "/storage/properties/copies",
        "/upgrade/properties/allowDroppedState",
        "/resources/properties/ephemeralStorage",
        "/podTtlSecondsAfterFinished",
        "/serviceAccount",
        "/monitoring/properties/podMonitorLabels",
        "/sql/properties/secrets",
    ] {
        let field = schema.pointer(pointer).unwrap_or_else(|| panic!("{pointer} is not in the definition"));
        assert!(field.get("default").is_none(), "{pointer}");
    }
}
