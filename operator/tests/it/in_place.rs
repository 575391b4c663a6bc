//! Rescales that keep the workers' pods.

use serde_json::{Value, json};
use tiderace_crds::admin::Notice;

use crate::api_server::{ApiServer, Fault};
use crate::operator::{World, condition};
use crate::room::put_quota;
use crate::several_workers::{job, pod_uids};
use crate::upgrades::{apply, events, lineage, new_world, start, status, worker_claims};
use crate::worker::revision_of;

async fn three_workers(more: Value) -> World {
    let mut world = new_world();
    world.server.state().workers.rescale_in_place = true;
    world.change(json!({"replicas": 3}));
    start(&mut world, more).await;
    world
}

async fn scale(world: &mut World, replicas: usize) {
    apply(world, json!({"replicas": replicas})).await;
    world.until("the other pods are gone", |server| server.state().workers.running().len() == replicas).await;
    assert_eq!((lineage(world), &status(world)["workers"]["count"]), (1, &json!(replicas)));
}

fn is_running(server: &ApiServer) -> bool {
    condition(&job(server), "Running")["status"] == "True"
}

#[tokio::test]
async fn pods_that_stay_are_kept_with_volumes_and_with_a_bucket() {
    for is_shared in [false, true] {
        let mut world = new_world();
        {
            let workers = &mut world.server.state().workers;
            workers.rescale_in_place = true;
            workers.ordered.is_shared = is_shared;
        }
        start(&mut world, json!({"replicas": 3})).await;
        world.server.state().workers.kill("orders-0");
        world.passes(20).await;
        let pods = pod_uids(&world.server);
        let failures = status(&world)["restarts"]["count"].clone();

        for (replicas, staying) in [(4, 3), (2, 2), (3, 2), (1, 1), (2, 1)] {
            scale(&mut world, replicas).await;
            assert_eq!(pod_uids(&world.server)[..staying], pods[..staying], "{replicas} workers");
            assert_eq!(worker_claims(&world).len(), replicas);
        }
        assert_eq!(status(&world)["restarts"]["count"], failures, "an old restart is no new failure");
    }
}

#[tokio::test]
async fn changed_tables_get_a_new_order_in_the_same_pods() {
    for replicas in [1, 3] {
        let mut world = new_world();
        world.server.state().workers.rescale_in_place = true;
        start(&mut world, json!({"replicas": replicas})).await;

        let pods = pod_uids(&world.server);
        let before = status(&world);
        let notice = Notice { condition: Notice::TABLES_CHANGED.to_owned(), message: "table `t` is new".to_owned() };
        world.server.state().workers.notices = (vec![notice], 1);
        world.until("another epoch", |server| job(server)["status"]["epoch"] != before["epoch"]).await;
        world.server.state().workers.notices = (Vec::new(), 2);

        let has_new_order = |job: Value| job["status"]["state"]["order"]["id"] != before["state"]["order"]["id"];
        world.until("it runs again", |server| is_running(server) && has_new_order(job(server))).await;
        world.passes(20).await;

        let after = status(&world);
        assert_eq!((pod_uids(&world.server), &after["restarts"], lineage(&world)), (pods, &before["restarts"], 1));
        assert_eq!(after["epoch"].as_u64(), before["epoch"].as_u64().map(|epoch| epoch + 1));
    }
}

#[tokio::test]
async fn a_single_worker_keeps_its_pod_unless_that_cannot_reach_peers() {
    let mesh = json!({"template": {"spec": {"containers": [{"name": "istio-proxy", "image": "proxy:1"}]}}});
    for (more, is_kept) in [(json!({}), true), (mesh, false), (json!({"peerPort": 17000}), false)] {
        let mut world = new_world();
        world.server.state().workers.rescale_in_place = true;
        start(&mut world, more).await;
        world.server.state().workers.kill("orders-0");
        world.passes(20).await;
        let pods = pod_uids(&world.server);
        let failures = status(&world)["restarts"]["count"].clone();
        scale(&mut world, 3).await;
        assert_eq!((pod_uids(&world.server)[0] == pods[0], &status(&world)["restarts"]["count"]), (is_kept, &failures));
    }
}

#[tokio::test]
async fn a_kept_pod_with_peers_starts_no_spares_from_a_template_without() {
    let mut world = three_workers(json!({"peerPort": 17000})).await;
    scale(&mut world, 1).await;
    world.passes(20).await;
    let pods = pod_uids(&world.server);
    scale(&mut world, 2).await;
    assert_ne!(pod_uids(&world.server)[0], pods[0]);
}

#[tokio::test]
async fn no_worker_is_stopped_before_all_have_fetched_their_new_vnodes() {
    let mut world = three_workers(json!({})).await;
    world.server.state().workers.is_prefetching = true;
    world.change(json!({"replicas": 4}));

    let says_so = |job: Value| job["status"]["conditions"].to_string().contains("orders-3 to fetch new vnodes (192 MiB so far)");
    world.until("it waits", |server| says_so(job(server))).await;
    world.passes(20).await;
    assert!(is_running(&world.server) && world.server.state().workers.stopped.is_empty());

    world.server.state().workers.is_prefetching = false;
    scale(&mut world, 4).await;
}

#[tokio::test]
async fn the_operator_may_die_at_any_write_of_a_rescale() {
    async fn grow_and_shrink(fault: impl FnOnce(usize) -> Fault) -> (World, usize) {
        let mut world = three_workers(json!({})).await;
        let pods = pod_uids(&world.server);
        let calls = world.server.state().calls;
        world.server.state().fault = fault(calls);
        scale(&mut world, 4).await;
        scale(&mut world, 2).await;
        assert_eq!(pod_uids(&world.server)[..2], pods[..2]);
        (world, calls)
    }

    let (undisturbed, calls) = grow_and_shrink(|_| Fault::None).await;
    let asked = undisturbed.server.state().asked.clone();
    let writes = (1..).zip(&asked[calls..]).filter(|(_, asked)| asked.verb == "patch" && asked.resource != "events");
    for (call, _) in writes.step_by(tiderace_testing::rounds(4, 1)) {
        grow_and_shrink(|before| Fault::DiesAfter(before + call)).await;
    }
}

#[tokio::test]
async fn rows_flow_while_new_pods_find_no_node_and_when_the_rescale_is_taken_back() {
    let mut world = three_workers(json!({})).await;
    let pods = pod_uids(&world.server);
    {
        let workers = &mut world.server.state().workers;
        workers.has_planner = true;
        workers.no_room = true;
    }
    world.change(json!({"replicas": 4}));
    world.until("the new pod waits", |server| server.get("pods", "orders-3").is_some()).await;
    world.passes(20).await;
    let ready = condition(&job(&world.server), "Ready");
    assert!(ready["reason"] == "PodUnschedulable" && ready["message"].to_string().contains("keep running"), "{ready}");
    assert!(is_running(&world.server));

    world.change(json!({"replicas": 3}));
    world.until("the new pod is gone", |server| !is_running(server) || server.get("pods", "orders-3").is_none()).await;
    world.until_ready("Running").await;
    assert_eq!((pod_uids(&world.server), &status(&world)["epoch"]), (pods, &json!(1)));
    assert!(world.server.state().workers.stopped.is_empty());
    world.until("its claim is gone", |server| server.get("persistentvolumeclaims", "work-orders-3").is_none()).await;
}

#[tokio::test]
async fn a_new_pod_that_is_refused_is_explained_and_its_restarts_are_no_failures() {
    let mut world = three_workers(json!({})).await;
    world.server.state().workers.has_planner = true;
    // The quota's status is behind, so only the last pod's creation fails.
    put_quota(&world.server, "pods", "0", "4");
    world.change(json!({"replicas": 5}));
    world.until("the refusal", |server| condition(&job(server), "Ready")["reason"] == "PodRefused").await;
    assert!(is_running(&world.server));

    world.passes(5).await;
    world.server.state().workers.kill("orders-3");
    world.passes(5).await;
    put_quota(&world.server, "pods", "0", "9");
    world.until("the rescale", |server| job(server)["status"]["workers"]["ready"] == "5/5").await;
    assert_eq!(status(&world)["restarts"]["count"].as_u64().unwrap_or(0), 0);
}

#[tokio::test]
async fn the_autoscaler_gives_up_pods_without_room_and_stops_no_worker() {
    let mut world = three_workers(json!({"autoscale": {"minReplicas": 3, "maxReplicas": 4, "windowSeconds": 20}})).await;
    {
        let mut state = world.server.state();
        let second = state.now_ms() / 1000;
        state.workers.work.push((second, 300));
        state.workers.has_planner = true;
        state.workers.no_room = true;
    }

    world.until("the new pod waits", |server| server.get("pods", "orders-3").is_some()).await;
    world.until("the new pod is gone", |server| server.get("pods", "orders-3").is_none()).await;
    assert!(events(&world, "RescaleRefused")[0]["note"].to_string().contains("Insufficient cpu"));
    assert!(world.server.state().workers.stopped.is_empty());
}

#[tokio::test]
async fn only_the_pod_that_refuses_is_replaced() {
    let mut world = three_workers(json!({})).await;
    let before = pod_uids(&world.server);
    world.server.state().workers.refuses_rescale = Some("orders-1");
    scale(&mut world, 4).await;
    let after = pod_uids(&world.server);
    assert!(after[0] == before[0] && after[1] != before[1] && after[2] == before[2], "{after:?}");
}

#[tokio::test]
async fn all_pods_are_replaced_if_more_changes_or_a_worker_does_not_confirm_its_stop() {
    let mut world = three_workers(json!({})).await;
    let before = pod_uids(&world.server);
    apply(&mut world, json!({"replicas": 4, "resources": {"memory": "2Gi"}})).await;
    assert_ne!(pod_uids(&world.server)[0], before[0]);

    let before = pod_uids(&world.server);
    world.server.state().workers.drains_for_ms = 70_000;
    scale(&mut world, 3).await;
    assert_ne!(pod_uids(&world.server)[0], before[0]);
}

#[tokio::test]
async fn a_rescale_waits_for_the_one_before_it_and_the_mounted_revision_stays() {
    let mut world = three_workers(json!({})).await;
    let pod = world.server.get("pods", "orders-0").unwrap();

    // More sizes than the history and the unused revisions have room for.
    for replicas in [4, 5, 6, 7, 8, 2].into_iter().chain([4, 5].repeat(5)) {
        world.change(json!({"replicas": replicas}));
        world.until_ready("Running").await;
    }
    assert_eq!(pod_uids(&world.server)[0], pod["metadata"]["uid"]);
    assert!(world.server.get("configmaps", revision_of(&pod["spec"]["volumes"][0]).as_str().unwrap()).is_some());
}
