//! A job that has had a checkpoint never starts with empty state unless it is told to.

use serde_json::{Value, json};
use tiderace_crds::admin::WorkerState;

use crate::JOBS;
use crate::api_server::ApiServer;
use crate::operator::{World, condition};
use crate::several_workers::{job, pod_uids, three};
use crate::upgrades::{apply, lineage, running};
use crate::worker::sees_marker;

const CLAIMS: &str = "persistentvolumeclaims";

fn one() -> Value {
    json!({"storage": {"size": "1Gi"}})
}

async fn checkpointed(spec: Value) -> World {
    let mut world = World::new();
    world.server.state().workers.take_checkpoints = true;
    world.change(spec);
    world.until_ready("Running").await;
    world.passes(2).await;
    world
}

fn claim_uid(server: &ApiServer, ordinal: u32) -> String {
    server.get(CLAIMS, &format!("work-orders-{ordinal}")).unwrap()["metadata"]["uid"].as_str().unwrap().to_owned()
}

/// Deletes claims and their pods. The StatefulSet replaces both before the operator sees it.
fn replace(server: &ApiServer, ordinals: &[u32]) {
    for ordinal in ordinals {
        server.delete(CLAIMS, &format!("work-orders-{ordinal}"));
        server.state().remove(&("pods".into(), "shop".into(), format!("orders-{ordinal}")));
    }
    server.live();
}

fn restore(server: &ApiServer, ordinal: u32) {
    let uid = claim_uid(server, ordinal);
    server.state().workers.checkpoints.insert((uid, "SELECT 1".to_owned()));
}

fn annotate(server: &ApiServer, name: &str, value: &str) {
    let mut job = job(server);
    job["metadata"]["annotations"][format!("tiderace.dev/{name}")] = json!(value);
    server.apply(JOBS, job);
}

/// Waits for `StateLost`, checks that the job then stays down, and returns the message.
async fn until_lost(world: &mut World) -> String {
    world.until("StateLost", |server| condition(&job(server), "Stalled")["reason"] == "StateLost").await;
    world.until("no pods", |server| server.names("pods").iter().all(|pod| pod.ends_with("-x"))).await;

    let starts = world.server.state().epochs.len();
    world.restart();
    world.passes(20).await;

    let job = job(&world.server);
    assert_eq!((&job["status"]["phase"], world.server.state().epochs.len()), (&json!("Failed"), starts), "{job:#}");
    assert_eq!(condition(&job, "Ready")["reason"], "StateLost");

    condition(&job, "Stalled")["message"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn the_marker_reaches_running_pods() {
    let mut world = World::new();
    world.change(three());
    world.until_ready("Running").await;

    let pods = pod_uids(&world.server);
    let pod = world.server.get("pods", "orders-1").unwrap();
    assert!(!sees_marker(&world.server.state(), &pod));

    world.server.state().workers.take_checkpoints = true;
    world.passes(2).await;
    assert!(sees_marker(&world.server.state(), &pod) && pod_uids(&world.server) == pods);

    let uids = [0, 1, 2].map(|ordinal| claim_uid(&world.server, ordinal));
    assert_eq!(job(&world.server)["status"]["workers"]["checkpointed"]["claimUids"], json!(uids));

    world.server.delete("configmaps", "orders-checkpoint-marker");
    world.passes(2).await;
    assert!(sees_marker(&world.server.state(), &pod), "it is written again");
}

#[tokio::test]
async fn replaced_claims_are_named_and_a_fresh_start_leaves_the_state() {
    for (spec, ordinals, named) in [
        (one(), &[0][..], "claim work-orders-0 was"),
        (three(), &[1], "claim work-orders-1 was"),
        (three(), &[0, 1, 2], "work-orders-0, work-orders-1, work-orders-2 was"),
    ] {
        let mut world = checkpointed(spec).await;
        let checkpoints = world.server.state().workers.checkpoints.clone();
        replace(&world.server, ordinals);
        let message = until_lost(&mut world).await;
        for words in [named, "Restore the volume", "--fresh", "output repeats"] {
            assert!(message.contains(words), "{words} is not in {message}");
        }
        annotate(&world.server, "restart", "1");
        world.passes(2).await;
        until_lost(&mut world).await;
        assert_eq!(world.server.state().workers.checkpoints, checkpoints, "nothing ran on an empty volume");

        let last = claim_uid(&world.server, 0);
        annotate(&world.server, "fresh-start", "1");
        world.until_ready("Running").await;
        assert_ne!(claim_uid(&world.server, 0), last);
        assert!(world.server.state().events.iter().any(|event| event["reason"] == "FreshStart"));

        // The annotation is still there, and must not act a second time.
        world.passes(2).await;
        replace(&world.server, &[0]);
        until_lost(&mut world).await;
    }
}

#[tokio::test]
async fn an_emptied_volume_is_lost_although_its_claim_is_the_same() {
    let mut world = checkpointed(one()).await;
    world.server.state().workers.checkpoints.clear();
    world.server.state().remove(&("pods".into(), "shop".into(), "orders-0".into()));
    let message = until_lost(&mut world).await;
    assert!(message.contains("work-orders-0") && message.contains("TR-5003"), "{message}");
    restore(&world.server, 0);
    annotate(&world.server, "restart", "1");
    world.until_ready("Running").await;
}

#[tokio::test]
async fn consent_to_the_remaining_copies_starts_the_job_with_its_state() {
    let mut world = running(json!({"replicas": 3, "storage": {"size": "1Gi", "copies": 3}})).await;
    world.passes(2).await;
    replace(&world.server, &[0, 1]);
    until_lost(&mut world).await;

    apply(&mut world, json!({"upgrade": {"resumeFromCopies": 7}})).await;
    assert_eq!((lineage(&world), &job(&world.server)["status"]["state"]["order"]["resumeFromCopies"]), (1, &json!(7)));
}

#[tokio::test]
async fn a_claim_from_a_backup_is_used_in_a_new_epoch() {
    let mut world = checkpointed(three()).await;
    replace(&world.server, &[2]);
    restore(&world.server, 2);
    world.passes(1).await;
    world.until_ready("Running").await;
    world.passes(2).await;

    let status = job(&world.server)["status"].clone();
    assert_eq!(status["epoch"], 2);
    assert_eq!(status["workers"]["checkpointed"]["claimUids"][2], claim_uid(&world.server, 2));
}

#[tokio::test]
async fn a_claim_that_was_deleted_during_a_suspension_is_not_created_empty() {
    let mut world = checkpointed(one()).await;
    world.change(json!({"state": "Suspended"}));
    world.until_ready("Suspended").await;
    world.server.delete(CLAIMS, "work-orders-0");
    // More memory is another revision with the same checkpoints.
    world.change(json!({"state": "Running", "resources": {"memory": "2Gi"}}));
    assert!(until_lost(&mut world).await.contains("work-orders-0 was deleted"));
    assert!(world.server.names(CLAIMS).is_empty());
}

#[tokio::test]
async fn a_changed_job_still_starts_empty_and_a_reverted_one_resumes() {
    let mut world = checkpointed(three()).await;
    for sql in ["SELECT 2", "SELECT 3", "SELECT 4", "SELECT 5", "SELECT 6", "SELECT 1"] {
        world.change(json!({"sql": {"inline": sql}}));
        world.until_ready("Running").await;
        world.passes(2).await;
    }
    let pod = world.server.get("pods", "orders-0").unwrap();
    assert!(sees_marker(&world.server.state(), &pod), "old revisions are deleted, the marker is not");
}

#[tokio::test]
async fn a_fresh_start_of_a_healthy_job_is_ignored_for_good() {
    let mut world = checkpointed(one()).await;
    let claim = claim_uid(&world.server, 0);
    annotate(&world.server, "fresh-start", "1");
    world.passes(5).await;
    assert_eq!((claim_uid(&world.server, 0), world.server.state().epochs.clone()), (claim, vec![1]));
    replace(&world.server, &[0]);
    until_lost(&mut world).await;
}

/// The status and the pod are those of version 0.1, whose worker knows no marker.
#[tokio::test]
async fn a_job_of_the_last_release_keeps_its_pod_and_is_protected_by_its_claims_uid() {
    let mut world = World::new();
    world.change(json!({"image": "old:1", "storage": {"size": "1Gi"}}));
    world.until_ready("Running").await;
    let mut old = job(&world.server);
    old["status"].as_object_mut().unwrap().remove("workers");
    old["status"]["deployed"]["rendererVersion"] = json!(2);
    world.server.apply(JOBS, old);
    world.server.state().workers.take_checkpoints = true;
    let set = world.server.get("statefulsets.apps", "orders");
    world.restart();
    world.passes(10).await;
    assert_eq!((world.server.get("statefulsets.apps", "orders"), world.server.state().epochs.clone()), (set, vec![1]));

    replace(&world.server, &[0]);
    assert!(until_lost(&mut world).await.contains("cannot tell"));
    annotate(&world.server, "restart", "1");
    world.until_ready("Running").await;
    assert_eq!(world.server.state().workers.running(), [(WorkerState::Running, "SELECT 1")]);
}
