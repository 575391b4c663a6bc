//! A change that needs room which isn't there leaves the running workers alone.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::api_server::ApiServer;
use crate::operator::{World, context};
use crate::pods::{add_policy, held_back, running};
use crate::several_workers::three;

pub fn put_quota(server: &ApiServer, line: &str, used: &str, hard: &str) {
    let spec = json!({"hard": {line: hard}});
    let status = json!({"used": {line: used}});
    let quota =
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "small"}, "spec": spec, "status": status});
    server.apply("resourcequotas", quota);
}

fn put_node(server: &ApiServer, name: &str, cpu: u32) {
    let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
    let status = json!({"allocatable": {"cpu": cpu.to_string(), "memory": "64Gi"}});
    server.apply("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status}));
}

/// A running job whose workers each have a node of two cores.
async fn on_nodes(spec: Value) -> World {
    let world = running(spec).await;
    place_on_nodes(&world);
    world
}

pub fn place_on_nodes(world: &World) {
    for name in world.server.names("pods") {
        let mut pod = world.server.get("pods", &name).unwrap();
        let node = name.replace("orders", "node");
        put_node(&world.server, &node, 2);
        pod["spec"]["nodeName"] = json!(node);
        world.server.apply("pods", pod);
    }
}

/// Another pod takes a core of a node.
fn occupy(server: &ApiServer, node: &str) {
    let spec = json!({"nodeName": node, "containers": [{"name": "other", "resources": {"requests": {"cpu": "1"}}}]});
    server.apply("pods", json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "other"}, "spec": spec}));
}

#[tokio::test]
async fn a_quota_must_hold_all_workers_and_their_volumes() {
    for (change, (line, used, hard, enough), words) in [
        (json!({"resources": {"cpu": 2}}), ("limits.cpu", "3", "5", "6"), "raise limits.cpu to 6, and the quota small allows 5"),
        (json!({"replicas": 5}), ("pods", "3", "4", "5"), "raise pods to 5"),
        (json!({"replicas": 5}), ("requests.storage", "3Gi", "4Gi", "5Gi"), "raise requests.storage to 5120Mi"),
    ] {
        let mut world = running(three()).await;
        put_quota(&world.server, line, used, hard);
        let message = held_back(&mut world, change, "QuotaExceeded").await;
        assert!(message.contains(words), "{message}");
        put_quota(&world.server, line, used, enough);
        world.until_ready("Running").await;
    }
}

#[tokio::test]
async fn the_nodes_must_hold_all_workers() {
    let mut world = on_nodes(three()).await;
    occupy(&world.server, "node-2");
    let message = held_back(&mut world, json!({"resources": {"cpu": 2}}), "PodUnschedulable").await;
    assert!(message.contains("room for only 2 of 3 pods with cpu 2"), "{message}");
    put_node(&world.server, "node-3", 2);
    world.until_ready("Running").await;
}

#[tokio::test]
async fn room_counts_only_where_a_workers_volume_can_be_attached() {
    let mut world = on_nodes(three()).await;
    occupy(&world.server, "node-2");
    put_node(&world.server, "node-3", 8);

    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-2"]}]});
    let spec = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
    world.server.apply(
        "persistentvolumes",
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "disk"}, "spec": spec}),
    );

    let mut claim = world.server.get("persistentvolumeclaims", "work-orders-2").unwrap();
    claim["spec"]["volumeName"] = json!("disk");
    world.server.apply("persistentvolumeclaims", claim);
    held_back(&mut world, json!({"resources": {"cpu": 2}}), "PodUnschedulable").await;
    world.server.delete("pods", "other");
    world.until_ready("Running").await;
}

#[tokio::test]
async fn an_injected_sidecar_needs_room_too_unless_nodes_come_on_demand() {
    let mut world = on_nodes(json!({})).await;
    add_policy(&world.server, "/spec/containers", json!({"name": "proxy", "resources": {"requests": {"cpu": "500m"}}}));
    let message = held_back(&mut world, json!({"resources": {"cpu": 2}}), "PodUnschedulable").await;
    assert!(message.contains("0 of 1 pods with cpu 2500m"), "{message}");
    let plain = Arc::into_inner(context(&world.server, &world.clock, std::time::Duration::ZERO)).unwrap();
    world.context = Arc::new(plain.with_node_autoscaler(true));
    world.until_ready("Running").await;
}

#[tokio::test]
async fn a_worker_that_fills_its_node_can_be_changed() {
    let mut world = running(json!({})).await;
    let pod = |server: &ApiServer| server.get("pods", "orders-0").map(|pod| pod["metadata"]["uid"].clone());
    let before = pod(&world.server);
    world.server.state().workers.no_room = true;
    world.change(json!({"resources": {"memory": "512Mi"}}));
    world.until("the check has passed", |server| pod(server) != before).await;
    world.server.state().workers.no_room = false;
    world.until_ready("Running").await;
}

#[tokio::test]
async fn a_pod_that_a_rescale_has_just_added_takes_no_room_from_itself() {
    let mut spec = three();
    spec["resources"] = json!({"cpu": 2});
    let mut world = on_nodes(spec).await;
    put_node(&world.server, "node-3", 2);

    // Without labels it is missing from the job's pods, like one that was created after they were listed.
    let spec = json!({"nodeName": "node-3", "containers": [{"name": "worker", "resources": {"requests": {"cpu": "2"}}}]});
    world.server.apply("pods", json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "orders-3"}, "spec": spec}));
    world.change(json!({"replicas": 4}));
    world.passes(10).await;
    assert_eq!(crate::upgrades::events(&world, "PodUnschedulable"), [] as [Value; 0]);
}
