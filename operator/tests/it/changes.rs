//! Changes that meet each other.

use serde_json::json;
use tiderace_crds::admin::WorkerState;

use crate::JOBS;
use crate::operator::{World, condition};

/// While the worker drains for a good change a bad one comes: one of the good ones runs on.
#[tokio::test]
async fn a_bad_change_after_a_good_one_leaves_a_worker() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;
    world.server.state().workers.drains_for_ms = 5_000;
    world.change(json!({"sql": {"inline": "SELECT 2"}}));
    world.until("draining", |server| server.get(JOBS, "orders").unwrap()["status"]["operation"]["step"] == "Draining").await;
    world.change(json!({"sql": {"inline": "SELECT nope"}}));
    world.passes(60).await;

    let job = world.server.get(JOBS, "orders").unwrap();
    assert_eq!(world.server.state().workers.running(), [(WorkerState::Running, "SELECT 2")], "{job:#}");
    assert_eq!(condition(&job, "Stalled")["reason"], "PlanInvalid", "{job:#}");

    world.change(json!({"sql": {"inline": "SELECT 3"}}));
    world.until_ready("Running").await;
    assert!(!world.server.state().workers.planned_by.contains(&"worker"), "planning takes no memory of the running job");
}

/// A worker whose changed pod could not come to its volume is not stopped for it.
#[tokio::test]
async fn a_worker_stays_where_its_volume_is() {
    let mut world = World::new();
    world.change(json!({"storage": {"size": "1Gi"}}));
    world.until_ready("Running").await;

    let zone = |zone: &str| json!({"spec": {"nodeSelector": {"zone": zone}}});
    let server = &world.server;
    server.apply("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": {"zone": "a"}}}));

    let terms = json!([{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a"]}]}]);
    let affinity = json!({"required": {"nodeSelectorTerms": terms}});
    let volume =
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v1"}, "spec": {"nodeAffinity": affinity}});
    server.apply("persistentvolumes", volume);

    for (plural, name, field, value) in
        [("pods", "orders-0", "nodeName", "n1"), ("persistentvolumeclaims", "work-orders-0", "volumeName", "v1")]
    {
        let mut object = server.get(plural, name).unwrap();
        object["spec"][field] = json!(value);
        server.apply(plural, object);
    }

    let pod = server.get("pods", "orders-0").unwrap()["metadata"]["uid"].clone();
    {
        let workers = &mut server.state().workers;
        workers.has_planner = true;
        workers.no_room = true;
    }
    world.change(json!({"template": zone("b")}));
    world.passes(20).await;

    let job = world.server.get(JOBS, "orders").unwrap();
    assert_eq!(condition(&job, "Reconciling")["reason"], "PodUnschedulable", "{job:#}");
    assert_eq!(world.server.get("pods", "orders-0").unwrap()["metadata"]["uid"], pod);

    let check = world.server.get("jobs.batch", &world.server.names("jobs.batch")[0]).unwrap();
    let required = "/spec/template/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
    assert_eq!(check.pointer(required), Some(&terms), "the volume's node alone tells whether there is a place");

    // Where the worker may stay on its node, a planner is enough.
    world.change(json!({"template": zone("a")}));
    world
        .until("the change begins", |server| server.get("pods", "orders-0").is_none_or(|new| new["metadata"]["uid"] != pod))
        .await;
    world.server.state().workers.no_room = false;
    world.until_ready("Running").await;
}

/// A quota that leaves no room to try the changed pod doesn't hide that no node has room for it.
#[tokio::test]
async fn a_worker_stays_if_no_node_could_take_the_next() {
    let mut world = World::new();
    world.change(json!({}));
    world.until_ready("Running").await;

    let server = &world.server;
    let status = json!({"allocatable": {"cpu": "2", "memory": "8Gi"}});
    server.apply("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status}));

    let mut object = server.get("pods", "orders-0").unwrap();
    let uid = object["metadata"]["uid"].clone();
    object["spec"]["nodeName"] = json!("n1");
    server.apply("pods", object);

    let quota =
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "tight"}, "spec": {"hard": {"pods": "1"}}});
    server.apply("resourcequotas", quota);
    world.change(json!({"resources": {"cpu": 3}}));
    world.passes(20).await;

    let job = world.server.get(JOBS, "orders").unwrap();
    let ready = condition(&job, "Ready")["message"].to_string();
    assert!(ready.contains("cpu 3 of 2"), "{job:#}");
    assert_eq!(world.server.get("pods", "orders-0").unwrap()["metadata"]["uid"], uid, "the worker runs on");

    world.change(json!({"resources": {"cpu": 2}}));
    world
        .until("the change begins", |server| server.get("pods", "orders-0").is_none_or(|new| new["metadata"]["uid"] != uid))
        .await;
    world.until_ready("Running").await;
}
