//! What others put beside a job, and what a job leaves for the next one of its name.

use serde_json::json;

use crate::JOBS;
use crate::api_server::Propagation;
use crate::operator::{World, condition};

/// `kubectl delete --cascade=orphan`, then apply: the worker runs on, and is the new job's.
#[tokio::test]
async fn an_orphaned_worker_is_taken_up() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;
    world.server.delete_by(JOBS, "orders", Propagation::Orphan);
    world.until_gone().await;
    assert!(world.server.get("pods", "orders-0").is_some(), "its worker runs on");

    // A backup is a copy with all labels and annotations.
    let mut copy = world.server.get("secrets", "orders-ca").unwrap();
    copy["metadata"]["name"] = json!("orders-ca-backup");
    copy["metadata"].as_object_mut().unwrap().remove("uid");
    world.server.apply("secrets", copy);
    world.change(json!({}));
    world.until_ready("Running").await;

    let job = world.server.get(JOBS, "orders").unwrap();
    assert_eq!(job["status"]["epoch"], 2, "no epoch is given twice");

    for (plural, name) in [("statefulsets.apps", "orders"), ("secrets", "orders-ca"), ("services", "orders-api")] {
        let owners = world.server.get(plural, name).unwrap()["metadata"]["ownerReferences"].clone();
        assert_eq!(owners[0]["uid"], job["metadata"]["uid"], "{plural} {name}: {owners}");
    }

    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    assert_eq!(world.server.names("secrets"), ["orders-ca-backup"]);
}

/// A claim and a Job of the user's own may have the job's label.
#[tokio::test]
async fn labelled_things_of_others_stay() {
    let mut world = World::new();
    let labels = json!({"tiderace.dev/job": "orders", "app.kubernetes.io/managed-by": "tiderace-operator"});
    for (plural, kind, name) in [
        ("persistentvolumeclaims", "PersistentVolumeClaim", "results"),
        ("persistentvolumeclaims", "PersistentVolumeClaim", "work-orders-0-backup"),
        ("jobs.batch", "Job", "nightly"),
    ] {
        let theirs =
            json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "labels": labels}, "status": {"conditions": []}});
        world.server.apply(plural, theirs);
    }

    world.change(json!({"storage": {"size": "1Gi", "retention": "Delete"}}));
    world.until_ready("Running").await;
    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    assert_eq!(world.server.names("persistentvolumeclaims"), ["results", "work-orders-0-backup"]);
    assert_eq!(world.server.names("jobs.batch"), ["nightly"]);
}

/// The pod of a finished job stays, and the next change has a worker that is scheduled.
#[tokio::test]
async fn a_finished_job_can_be_changed() {
    let mut world = World::new();
    world.change(json!({"sql": {"inline": "SELECT ends"}}));
    world.until_ready("Finished").await;
    world.passes(3).await;
    assert!(world.server.get("pods", "orders-0").is_some(), "its output is gone");

    let gates = |world: &World| {
        world.server.get("statefulsets.apps", "orders").unwrap().pointer("/spec/template/spec/schedulingGates").cloned()
    };
    assert!(gates(&world).is_some(), "another worker would run it again");

    world.change(json!({"sql": {"inline": "SELECT 1"}}));
    world.until_ready("Running").await;
    assert!(gates(&world).is_none_or(|gates| gates.is_null()));
    assert!(condition(&world.server.get(JOBS, "orders").unwrap(), "Warning").is_null());
}
