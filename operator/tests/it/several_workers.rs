//! Jobs with three workers.

use std::time::Duration;

use serde_json::{Value, json};
use tiderace_crds::admin::{Notice, WorkerState};

use crate::JOBS;
use crate::api_server::{ApiServer, Fault};
use crate::operator::{Timeline, World, condition, is_ready};

pub fn three() -> Value {
    json!({"replicas": 3, "storage": {"size": "1Gi", "retention": "Delete"}})
}

async fn running() -> World {
    let mut world = World::new();
    world.change(three());
    world.until_ready("Running").await;
    world
}

pub fn job(server: &ApiServer) -> Value {
    server.get(JOBS, "orders").unwrap()
}

pub fn pod_uids(server: &ApiServer) -> Vec<Value> {
    (0..3).map(|n| server.get("pods", &format!("orders-{n}")).unwrap_or_default()["metadata"]["uid"].clone()).collect()
}

async fn life(world: &mut World) {
    for (change, reason) in [
        (three(), "Running"),
        (json!({"state": "Suspended"}), "Suspended"),
        (json!({"state": "Running"}), "Running"),
        (json!({"sql": {"inline": "SELECT 2"}}), "Running"),
    ] {
        world.change(change);
        world.until_ready(reason).await;
    }

    assert_eq!(world.server.state().workers.running(), [(WorkerState::Running, "SELECT 2"); 3]);
    world.server.delete(JOBS, "orders");
    world.until_gone().await;

    let state = world.server.state();
    let left: Vec<_> = state.objects.keys().filter(|key| key.0 != "events").collect();
    assert!(left.is_empty() && state.epochs.is_sorted(), "{left:?} {:?}", state.epochs);
}

#[tokio::test]
async fn three_workers_start_stop_and_change_together() {
    let mut world = World::new();
    world.server.state().workers.drains_for_ms = 3_000;
    world.server.state().workers.take_checkpoints = true;
    life(&mut world).await;
    let state = world.server.state();
    assert_eq!(state.epochs, [1, 1, 1, 2, 2, 2, 3, 3, 3]);
    assert!(state.workers.stopped.len() == 3 && !state.workers.rows_lost, "{:?}", state.workers.stopped);
}

#[tokio::test]
async fn the_operator_may_die_between_writes() {
    let world = || {
        let world = World::new();
        world.server.state().workers.take_checkpoints = true;
        world
    };

    let mut undisturbed = world();
    life(&mut undisturbed).await;
    let asked = undisturbed.server.state().asked.clone();

    // A sample of the writes of the status and the StatefulSet; a job with one worker is tested at every write.
    let is_write = |verb: &str, resource: &str| !["get", "list"].contains(&verb) && resource.starts_with("st");
    for (call, _) in (1..).zip(&asked).filter(|(_, asked)| is_write(asked.verb, &asked.resource)).step_by(5) {
        let mut world = world();
        world.server.state().fault = Fault::DiesAfter(call);
        life(&mut world).await;
    }
}

#[tokio::test]
async fn the_status_counts_all_workers() {
    let mut timeline = Timeline::new();
    timeline.apply("orders", three());
    timeline.run(Duration::from_secs(30), |_| false).await;

    let server = timeline.world.server.clone();
    let status = job(&server)["status"].clone();
    assert_eq!((&status["workers"]["ready"], &status["rows"]["written"]), (&json!("3/3"), &json!(6)), "{status:#}");

    // An idle job's row counts are written without a full pass.
    server.state().workers.rows_move = true;
    timeline.run(Duration::from_secs(900), |server| job(server)["status"]["rows"] != status["rows"]).await;

    let later = job(&server)["status"].clone();
    assert_eq!((&later["workers"], &later["rows"]["written"]), (&status["workers"], &json!(6)));
    assert_ne!(later["rows"], status["rows"]);
}

/// A broken connection ends a run while all pods stay ready, so no watch reports it, nor the recovery.
#[tokio::test]
async fn polls_notice_an_interruption_and_its_end() {
    let mut timeline = Timeline::new();
    timeline.apply("orders", three());
    timeline.run(Duration::from_secs(30), |_| false).await;

    let server = timeline.world.server.clone();
    for (state, expected) in [(WorkerState::Stopped, false), (WorkerState::Running, true)] {
        server.state().workers.set_one("orders-2", state);
        timeline.run(Duration::from_secs(120), |server| is_ready(&job(server)) == expected).await;
        assert_eq!(is_ready(&job(&server)), expected);
    }
}

#[tokio::test]
async fn workers_that_fail_together_count_once() {
    let mut world = running().await;
    let count = |world: &World| job(&world.server)["status"]["restarts"]["windowCount"].clone();

    for pod in ["orders-0", "orders-1", "orders-2"] {
        world.server.state().workers.kill(pod);
        world.passes(2).await;
    }
    assert_eq!(count(&world), 1);

    world.passes(15).await;
    world.server.state().workers.kill("orders-1");
    world.passes(2).await;
    assert_eq!(count(&world), 2);
    assert_eq!(world.server.state().epochs, [1, 1, 1]);
}

#[tokio::test]
async fn only_the_pod_in_back_off_is_replaced() {
    let mut world = running().await;
    let before = pod_uids(&world.server);
    world.server.state().workers.set_one("orders-1", WorkerState::Failed);
    world.passes(4).await;
    assert_eq!(pod_uids(&world.server), before, "the restart policy's back-off comes first");

    let missing = condition(&job(&world.server), "WorkerMissing");
    assert!(
        missing["message"].as_str().unwrap().starts_with("worker 1 (pod orders-1) has been missing since 2026-"),
        "{missing}"
    );

    world.until_ready("Running").await;
    let after = pod_uids(&world.server);
    assert!(after[0] == before[0] && after[1] != before[1] && after[2] == before[2], "{after:?}");

    let status = job(&world.server)["status"].clone();
    assert_eq!(status["epoch"], 1);
    assert_eq!(status["restarts"]["count"], status["restarts"]["windowCount"], "the replacement is not another failure");
}

#[tokio::test]
async fn workers_that_keep_failing_use_up_the_restart_policy() {
    let mut world = World::new();
    world.change(three());
    world.change(json!({"sql": {"inline": "SELECT fails"}, "restartPolicy": {"maxRestarts": 4}}));
    world.until("given up", |server| condition(&job(server), "Stalled")["reason"] == "RestartsExhausted").await;
    world.until("no pods", |server| server.state().workers.running().is_empty()).await;
}

#[tokio::test]
async fn a_worker_that_is_cut_off_is_named_and_waited_for() {
    let mut world = running().await;
    let pods = pod_uids(&world.server);
    world.server.state().workers.cut_off("orders-2");
    world.passes(3).await;

    let first = condition(&job(&world.server), "WorkerMissing");
    assert!(first["message"].as_str().unwrap().starts_with("worker 2 (pod orders-2)"), "{first}");
    world.restart();
    world.passes(30).await;

    let cut_off = job(&world.server);
    assert_eq!(condition(&cut_off, "WorkerMissing"), first);
    assert_eq!((is_ready(&cut_off), &cut_off["status"]["workers"]["ready"]), (false, &json!("2/3")));

    world.server.state().workers.silent.clear();
    world.until_ready("Running").await;
    assert!(pod_uids(&world.server) == pods && condition(&job(&world.server), "WorkerMissing").is_null());
}

#[tokio::test]
async fn the_job_finishes_with_the_rows_of_all_workers() {
    let mut world = running().await;
    world.server.state().workers.set(WorkerState::Finished);
    world.until_ready("Finished").await;
    assert!(condition(&job(&world.server), "Ready")["message"].as_str().unwrap().contains("9 rows read, 6 written"));
}

#[tokio::test]
async fn worker_0_drops_the_slots() {
    let mut world = running().await;
    let slot = Notice { condition: Notice::REPLICATION_SLOT.to_owned(), message: "slot 's'".to_owned() };
    world.server.state().workers.notices = (vec![slot], 1);
    world.passes(2).await;
    assert_eq!(condition(&job(&world.server), "ReplicationSlot")["message"], "slot 's'");
    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    assert_eq!(world.server.state().workers.slots_dropped_by, ["orders-0"]);
}

#[tokio::test]
async fn a_status_of_a_newer_operator_is_left_alone() {
    let operation = |kind: &str, step: &str| {
        json!({"id": "x", "type": kind, "step": step, "targetGeneration": 1, "fromEpoch": 1, "toEpoch": 2,
            "startedAt": "2026-11-21T12:00:00Z", "stepAt": "2026-11-21T12:00:00Z"})
    };
    for (field, value) in [
        ("/phase", json!("Rescaling")),
        ("/operation", operation("Rescale", "Draining")),
        ("/operation", operation("Upgrade", "Snapshotting")),
        ("/deployed/rendererVersion", json!(99)),
    ] {
        let mut world = running().await;
        let mut newer = job(&world.server);
        newer["status"]["operation"] = Value::Null;
        *newer["status"].pointer_mut(field).unwrap() = value;
        newer["spec"]["sql"]["inline"] = json!("SELECT 2");
        world.server.apply(JOBS, newer);

        let objects = world.server.state().objects.clone();
        world.passes(10).await;
        assert!(world.server.state().objects == objects, "{field}");
        assert!(world.server.state().events.iter().any(|event| event["reason"] == "StatusTooNew"), "{field}");

        world.server.delete(JOBS, "orders");
        world.until_gone().await;
    }
}
