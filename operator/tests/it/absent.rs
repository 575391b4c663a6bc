//! Changes that don't wait for a lost worker, and the vnodes that the others share meanwhile.

use serde_json::{Value, json};

use crate::api_server::{ApiServer, Fault};
use crate::operator::{World, condition};
use crate::pods::until_reason;
use crate::room::place_on_nodes;
use crate::several_workers::{job, pod_uids};
use crate::snapshot_workers::SNAPSHOTS;
use crate::upgrades::{FITTING, apply, lineage, new_world, sql, start, status};

async fn with_copies(upgrade: Value) -> World {
    let mut world = new_world();
    world.server.state().workers.rescale_in_place = true;
    start(&mut world, json!({"replicas": 3, "storage": {"size": "1Gi", "copies": 2}, "upgrade": upgrade})).await;
    world
}

/// The pod is evicted. If its node `is_lost` it never ends; otherwise its successor finds no node.
async fn evict(world: &mut World, pod: &'static str, is_lost: bool) {
    if is_lost {
        world.server.state().workers.cut_off(pod);
    }
    world.server.state().workers.no_room_for = Some(pod);
    world.server.delete("pods", pod);
    world.until("hosted", |server| condition(&job(server), "WorkerMissing")["reason"] == "HostedBySurvivor").await;
}

fn absent(server: &ApiServer) -> Value {
    job(server)["status"]["state"]["order"]["absent"].clone()
}

async fn until_absent(world: &mut World, expected: Value) {
    let is_done = |server: &ApiServer| job(server)["status"]["state"]["order"]["stage"] == "Done";
    world.until("the vnodes have moved", |server| absent(server) == expected && is_done(server)).await;
}

async fn bring_back(world: &mut World) {
    world.server.state().workers.no_room_for = None;
    world.server.state().workers.silent.clear();
    until_absent(world, Value::Null).await;
    assert_eq!((lineage(world), condition(&job(&world.server), "WorkerMissing")), (1, Value::Null));
}

#[tokio::test]
async fn an_edit_and_its_rollback_go_on_without_a_worker_on_a_lost_or_a_drained_node() {
    for (pod, is_lost, expected) in [("orders-2", true, (2, 0)), ("orders-0", false, (0, 1))] {
        let mut world = with_copies(json!({"mode": "LastState", "rollback": "Automatic", "progressDeadlineSeconds": 20})).await;
        evict(&mut world, pod, is_lost).await;
        let expected = json!([{"ordinal": expected.0, "hostedBy": expected.1}]);
        apply(&mut world, sql(FITTING)).await;
        assert_eq!((absent(&world.server), &status(&world)["epoch"]), (expected.clone(), &json!(2)));

        world.change(sql("SELECT fails GROUP BY a"));
        let is_back = |job: Value| job["status"]["plan"]["reason"] == "RolledBack" && job["status"]["operation"].is_null();
        world.until("the rollback", |server| is_back(job(server))).await;
        until_absent(&mut world, expected).await;
        assert_eq!(condition(&job(&world.server), "Running")["status"], "True");
        bring_back(&mut world).await;
    }
}

#[tokio::test]
async fn larger_workers_need_no_room_on_the_node_of_an_absent_one() {
    for (pod, node, is_lost) in [("orders-2", "node-2", false), ("orders-0", "node-0", true)] {
        let mut world = with_copies(json!({})).await;
        place_on_nodes(&world);
        let mut node = world.server.get("nodes", node).unwrap();
        node["spec"]["taints"] = json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]);
        world.server.apply("nodes", node);
        evict(&mut world, pod, is_lost).await;

        // Only a trial pod would request CPU before the old workers stop.
        world.server.state().workers.no_room = true;
        world.change(json!({"resources": {"cpu": 2}}));
        world.until("the change", |server| job(server)["status"]["operation"]["type"] == "Upgrade").await;
        world.server.state().workers.no_room = false;
        bring_back(&mut world).await;
    }
}

#[tokio::test]
async fn a_change_that_pins_the_state_goes_on_without_worker_0_and_a_rescale_without_a_majority_waits() {
    let mut world = with_copies(json!({"mode": "Savepoint"})).await;
    evict(&mut world, "orders-0", false).await;
    apply(&mut world, sql(FITTING)).await;
    assert_eq!((absent(&world.server), &status(&world)["epoch"]), (json!([{"ordinal": 0, "hostedBy": 1}]), &json!(2)));
    bring_back(&mut world).await;
    assert_eq!(world.server.names(SNAPSHOTS).len(), 1);

    evict(&mut world, "orders-0", false).await;
    world.change(json!({"replicas": 2}));
    assert!(until_reason(&mut world, "Ready", "WorkerUnavailable").await.contains("the change waits for the pod orders-0"));
    // Nobody is hosted while the vnodes move.
    let revision = status(&world)["deployed"]["revision"].clone();
    until_absent(&mut world, json!([{"ordinal": 0, "hostedBy": 1}])).await;
    assert_eq!((&status(&world)["deployed"]["revision"], &status(&world)["phase"]), (&revision, &json!("Running")));
}

#[tokio::test]
async fn a_job_grows_without_a_lost_worker_unless_its_image_is_of_an_earlier_release() {
    let mut world = with_copies(json!({})).await;
    evict(&mut world, "orders-1", true).await;
    apply(&mut world, json!({"replicas": 4})).await;
    assert_eq!((absent(&world.server)[0]["ordinal"].clone(), &status(&world)["epoch"]), (json!(1), &json!(2)));
    bring_back(&mut world).await;

    world.server.state().workers.is_earlier_release = true;
    evict(&mut world, "orders-1", false).await;
    world.change(json!({"replicas": 5}));
    assert!(until_reason(&mut world, "Ready", "WorkerUnavailable").await.contains("the change waits for the pod orders-1"));
}

#[tokio::test]
async fn a_rescale_drops_a_lost_worker_whose_pod_holds_up_only_a_change_that_needs_it() {
    for is_lost in [true, false] {
        let mut world = with_copies(json!({})).await;
        let has_epoch = |server: &ApiServer, epoch: u64| {
            let job = job(server);
            job["status"]["epoch"] == epoch && job["status"]["state"]["volumes"] == 2 && job["status"]["operation"].is_null()
        };
        evict(&mut world, "orders-2", is_lost).await;
        world.change(json!({"replicas": 2}));
        world.until("the rescale", |server| has_epoch(server, 2)).await;
        world.change(sql(FITTING));
        world.until("the edit", |server| has_epoch(server, 3)).await;
        assert_eq!(condition(&job(&world.server), "Running")["status"], "True");

        if is_lost {
            world.change(json!({"replicas": 3}));
            assert!(until_reason(&mut world, "Ready", "WorkerUnavailable").await.contains("waits for the pod orders-2"));
        }
        bring_back(&mut world).await;
    }
}

#[tokio::test]
async fn a_change_goes_on_when_a_worker_is_lost_during_it() {
    for is_lost in [true, false] {
        let mut world = with_copies(json!({})).await;
        world.server.state().workers.drains_for_ms = 3000;
        world.change(sql(FITTING));
        world.until("the change", |server| job(server)["status"]["operation"].is_object()).await;
        if is_lost {
            world.server.state().workers.cut_off("orders-1");
        }
        world.server.state().workers.no_room_for = Some("orders-1");
        until_absent(&mut world, json!([{"ordinal": 1, "hostedBy": if is_lost { 0 } else { 2 }}])).await;
        bring_back(&mut world).await;
    }
}

#[tokio::test]
async fn an_absent_worker_that_is_back_takes_part_when_its_host_is_lost() {
    let mut world = with_copies(json!({})).await;
    evict(&mut world, "orders-2", false).await;
    world.change(sql(FITTING));
    world.until("the old pods stop", |server| job(server)["status"]["operation"]["step"] == "Stopping").await;
    world.server.state().workers.no_room_for = Some("orders-0");
    until_absent(&mut world, json!([{"ordinal": 0, "hostedBy": 1}])).await;
    bring_back(&mut world).await;
}

#[tokio::test]
async fn a_restart_waits_only_until_the_vnodes_are_shared() {
    let mut world = with_copies(json!({})).await;
    evict(&mut world, "orders-1", true).await;
    let mut manifest = job(&world.server);
    manifest["metadata"]["annotations"]["tiderace.dev/restart"] = json!("1");
    world.server.apply(crate::JOBS, manifest);
    let is_starting = |status: &Value| status["epoch"] == 3 && status["operation"]["step"] == "Starting";
    world.until("the restart", |server| is_starting(&job(server)["status"])).await;
    assert_eq!(absent(&world.server)[0]["ordinal"], 1);
}

#[tokio::test]
async fn vnodes_are_shared_only_once_no_connector_waits_for_its_server() {
    let mut world = with_copies(json!({})).await;
    world.server.state().workers.has_waiting_connector = true;
    evict(&mut world, "orders-2", false).await;

    world.advance(600);
    world.passes(20).await;
    assert_eq!((absent(&world.server), &status(&world)["epoch"]), (Value::Null, &json!(1)));

    world.server.state().workers.has_waiting_connector = false;
    until_absent(&mut world, json!([{"ordinal": 2, "hostedBy": 0}])).await;
}

#[tokio::test]
async fn survivors_share_the_vnodes_and_give_them_back_whenever_the_operator_dies() {
    async fn share_and_return(fault: impl FnOnce(usize) -> Fault) -> (World, usize) {
        let mut world = with_copies(json!({"mode": "Savepoint"})).await;
        let pods = pod_uids(&world.server);
        let history = status(&world)["history"].clone();
        evict(&mut world, "orders-2", false).await;

        let calls = world.server.state().calls;
        world.server.state().fault = fault(calls);
        until_absent(&mut world, json!([{"ordinal": 2, "hostedBy": 0}])).await;
        bring_back(&mut world).await;
        assert_eq!((&pod_uids(&world.server)[..2], &status(&world)["history"]), (&pods[..2], &history));
        assert_eq!((&status(&world)["epoch"], world.server.names(SNAPSHOTS).len()), (&json!(3), 0));

        (world, calls)
    }

    let (undisturbed, calls) = share_and_return(|_| Fault::None).await;
    let asked = undisturbed.server.state().asked.clone();
    let writes = (1..).zip(&asked[calls..]).filter(|(_, asked)| asked.verb == "patch" && asked.resource != "events");
    for (call, _) in writes.step_by(tiderace_testing::rounds(32, 1)) {
        share_and_return(|before| Fault::DiesAfter(before + call)).await;
    }
}
