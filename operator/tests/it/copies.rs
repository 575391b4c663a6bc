//! Jobs whose workers keep copies of each other's state on their volumes.

use serde_json::{Value, json};

use crate::JOBS;
use crate::api_server::{ApiServer, Fault};
use crate::operator::{World, condition};
use crate::pods::until_reason;
use crate::several_workers::{job, pod_uids};
use crate::upgrades::{apply, events, lineage, running, status};

const CLAIMS: &str = "persistentvolumeclaims";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

fn copies(copies: u32) -> Value {
    json!({"storage": {"size": "1Gi", "retention": "Delete", "copies": copies}})
}

fn edit(server: &ApiServer, plural: &str, name: &str, change: impl FnOnce(&mut Value)) {
    let mut object = server.get(plural, name).unwrap();
    change(&mut object);
    server.apply(plural, object);
}

fn put_node(server: &ApiServer, ordinal: u32, ready: &str, taint: Option<&str>) {
    let name = format!("node-{ordinal}");
    let ready = json!({"type": "Ready", "status": ready, "lastTransitionTime": server.state().time(0)});
    let taints: Vec<Value> = taint.iter().map(|key| json!({"key": key, "effect": "NoExecute"})).collect();
    let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
    let spec = json!({"taints": taints});
    let status = json!({"conditions": [ready]});
    server.apply("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec, "status": status}));
}

/// A running job with two copies. Each worker has a node, and a volume on that node's disk. One more node is free.
async fn on_local_disks(workers: u32) -> World {
    let mut spec = copies(2);
    spec["replicas"] = json!(workers);

    let mut world = running(spec).await;
    put_node(&world.server, workers, "True", None);
    for n in 0..workers {
        let server = &world.server;
        let node = format!("node-{n}");
        put_node(server, n, "True", None);
        edit(server, "pods", &format!("orders-{n}"), |pod| pod["spec"]["nodeName"] = json!(node));
        edit(server, CLAIMS, &format!("work-orders-{n}"), |claim| claim["spec"]["volumeName"] = json!(node));
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
        let spec = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": node}, "spec": spec});
        server.apply("persistentvolumes", volume);
    }

    world.passes(2).await;
    world
}

fn claim_uids(server: &ApiServer) -> Vec<Value> {
    (0..3).map(|n| server.get(CLAIMS, &format!("work-orders-{n}")).unwrap_or_default()["metadata"]["uid"].clone()).collect()
}

fn changed(before: &[Value], now: &[Value]) -> Vec<usize> {
    (0..before.len()).filter(|at| before[*at] != now[*at]).collect()
}

fn budget(world: &World) -> Value {
    world.server.get("poddisruptionbudgets.policy", "orders").unwrap()["spec"]["maxUnavailable"].clone()
}

/// The node stops answering, and Kubernetes evicts its pod, which therefore never ends.
fn lose_node(server: &ApiServer, ordinal: u32, taint: Option<&str>) {
    server.state().workers.cut_off(&format!("orders-{ordinal}"));
    put_node(server, ordinal, "Unknown", taint);
    server.delete("pods", &format!("orders-{ordinal}"));
}

/// The pod is removed, and its successor finds no node.
fn drain(server: &ApiServer, ordinal: u32) {
    server.state().workers.no_room = true;
    server.state().remove(&("pods".into(), "shop".into(), format!("orders-{ordinal}")));
}

async fn until_whole(world: &mut World) {
    world.until("no worker is missing", |server| condition(&job(server), "WorkerMissing").is_null()).await;
    world.until_ready("Running").await;
}

#[tokio::test]
async fn a_change_of_copies_restarts_the_job_with_its_state_and_tells_pods_where_they_are() {
    let mut world = running(json!({"replicas": 3})).await;
    let pod = |world: &World| world.server.get("pods", "orders-1").unwrap()["spec"].to_string();
    let marks = ["TIDERACE_NODE", "TIDERACE_ZONE", "podAntiAffinity"];
    apply(&mut world, copies(1)).await;
    assert!(status(&world)["epoch"] == 1 && !marks.iter().any(|mark| pod(&world).contains(mark)));

    apply(&mut world, copies(2)).await;
    assert!(status(&world)["epoch"] == 2 && marks.iter().all(|mark| pod(&world).contains(mark)));
    let workers = status(&world)["workers"].clone();
    assert_eq!((&workers["copies"], &workers["members"][0]["standbys"]), (&json!(2), &json!([1])));

    apply(&mut world, copies(1)).await;
    assert_eq!((lineage(&world), &status(&world)["workers"]["copies"]), (1, &Value::Null));
    assert_eq!(events(&world, "UnderReplicated"), [] as [Value; 0]);
}

#[tokio::test]
async fn missing_copies_are_named_and_hold_drains_back() {
    let mut world = on_local_disks(3).await;
    world.server.state().workers.lacks_copies = true;
    let message = until_reason(&mut world, "UnderReplicated", "SingleCopy").await;
    assert!(message.contains("should have 2 copies, but that of worker 0 has 1"), "{message}");

    world.passes(3).await;
    assert_eq!((budget(&world), &condition(&job(&world.server), "Ready")["status"]), (json!(0), &json!("True")));

    // From here on, a job that seems settled gets only health polls.
    world.context = crate::operator::context(&world.server, &world.clock, std::time::Duration::from_secs(600));
    world.server.state().workers.lacks_copies = false;
    world.passes(3).await;
    assert_eq!((budget(&world), condition(&job(&world.server), "UnderReplicated")), (json!(1), Value::Null));
    assert_eq!((events(&world, "UnderReplicated").len(), events(&world, "CopiesRestored").len()), (1, 1));
}

#[tokio::test]
async fn a_lack_of_room_is_named_before_and_after_a_copy_is_missing() {
    let mut world = on_local_disks(3).await;
    let notice = |condition: &str, message: &str| tiderace_crds::admin::Notice {
        condition: condition.to_owned(),
        message: message.to_owned(),
    };
    world.server.state().workers.notices = (vec![notice("FailoverAtRisk", "too little memory")], 1);
    assert_eq!(until_reason(&mut world, "FailoverAtRisk", "InsufficientResources").await, "too little memory");

    world.server.state().workers.notices = (vec![notice("UnderReplicated", "no room")], 2);
    world.server.state().workers.lacks_copies = true;
    assert!(until_reason(&mut world, "UnderReplicated", "SingleCopy").await.ends_with("; no room"));
    assert_eq!(condition(&job(&world.server), "FailoverAtRisk"), Value::Null);
}

#[tokio::test]
async fn a_worker_gets_a_new_volume_when_its_node_has_been_away_for_five_minutes() {
    let mut world = on_local_disks(3).await;
    let pods = pod_uids(&world.server);
    let claims = claim_uids(&world.server);
    lose_node(&world.server, 0, None);
    until_reason(&mut world, "WorkerMissing", "HostedBySurvivor").await;
    world.advance(280);
    world.passes(5).await;
    assert_eq!((pod_uids(&world.server), claim_uids(&world.server)), (pods.clone(), claims.clone()));
    assert_eq!(condition(&job(&world.server), "Ready")["status"], "True");

    until_whole(&mut world).await;
    assert_eq!((changed(&pods, &pod_uids(&world.server)), changed(&claims, &claim_uids(&world.server))), (vec![0], vec![0]));
    let [event] = &events(&world, "WorkerReplaced")[..] else { panic!("{:?}", events(&world, "WorkerReplaced")) };
    assert!(event.to_string().contains("work-orders-0 and the pod orders-0 are replaced, because the node node-0"), "{event}");
    let status = status(&world);
    assert_eq!((lineage(&world), &status["epoch"], &status["workers"]["members"][0]["discarded"]), (1, &json!(1), &Value::Null));
    assert_eq!(status["restarts"]["windowCount"].as_u64().unwrap_or(0), 0);
}

#[tokio::test]
async fn the_operator_may_die_at_any_call_of_a_replacement() {
    for call in 1.. {
        let mut world = on_local_disks(3).await;
        let claims = claim_uids(&world.server);
        lose_node(&world.server, 0, Some(OUT_OF_SERVICE));

        let last = world.server.state().calls + call;
        world.server.state().fault = Fault::DiesAfter(last);
        world.until("a new claim", |server| claim_uids(server)[0].is_string() && claim_uids(server) != claims).await;
        if world.server.state().calls < last {
            break;
        }

        until_whole(&mut world).await;
        assert_eq!((changed(&claims, &claim_uids(&world.server)), lineage(&world)), (vec![0], 1), "call {call}");
    }
}

#[tokio::test]
async fn a_volume_that_can_move_is_kept_and_a_pod_that_tolerates_its_lost_node_stays() {
    let mut world = on_local_disks(3).await;
    let pods = pod_uids(&world.server);
    let claims = claim_uids(&world.server);
    world.server.state().workers.cut_off("orders-0");
    put_node(&world.server, 0, "Unknown", None);
    world.advance(3600);
    world.passes(5).await;
    assert_eq!((pod_uids(&world.server), claim_uids(&world.server)), (pods.clone(), claims.clone()));

    edit(&world.server, "persistentvolumes", "node-0", |volume| volume["spec"] = json!({}));
    world.server.delete("pods", "orders-0");
    until_whole(&mut world).await;
    assert_eq!((changed(&pods, &pod_uids(&world.server)), claim_uids(&world.server)), (vec![0], claims));
}

#[tokio::test]
async fn a_drained_worker_keeps_its_volume_and_holds_a_rescale_back_until_its_node_is_deleted() {
    let mut world = on_local_disks(3).await;
    let pods = pod_uids(&world.server);
    let claims = claim_uids(&world.server);
    drain(&world.server, 1);
    edit(&world.server, JOBS, "orders", |job| job["metadata"]["annotations"]["tiderace.dev/restart"] = json!("1"));
    assert!(until_reason(&mut world, "Warning", "WorkerUnavailable").await.contains("the restart waits for the pod orders-1"));
    world.change(json!({"replicas": 2}));
    assert!(until_reason(&mut world, "Ready", "WorkerUnavailable").await.contains("the change waits for the pod orders-1"));
    world.advance(3600);
    world.passes(10).await;
    assert_eq!((changed(&pods, &pod_uids(&world.server)), claim_uids(&world.server)), (vec![1], claims.clone()));
    assert_eq!(condition(&job(&world.server), "Running")["status"], "True");

    world.server.delete("nodes", "node-1");
    world.passes(10).await;
    assert_eq!((changed(&claims, &claim_uids(&world.server)), events(&world, "WorkerReplaced").len()), (vec![1], 1));
    world.server.state().workers.no_room = false;
    world.until_ready("Running").await;
    assert_eq!((lineage(&world), &status(&world)["workers"]["count"]), (1, &json!(2)));
}

#[tokio::test]
async fn lost_workers_are_replaced_one_after_the_other() {
    let mut world = on_local_disks(5).await;
    let claims = claim_uids(&world.server);
    for ordinal in [1, 2] {
        drain(&world.server, ordinal);
        world.server.delete("nodes", &format!("node-{ordinal}"));
    }
    world.passes(30).await;
    assert_eq!(changed(&claims, &claim_uids(&world.server)), [1], "the first has not found a node yet");
}

#[tokio::test]
async fn nothing_is_deleted_while_the_job_stands_still_or_nodes_cannot_be_read() {
    let mut world = on_local_disks(3).await;
    let claims = claim_uids(&world.server);
    world.server.state().fault = Fault::Always("nodes", "list", 403);
    drain(&world.server, 1);
    world.server.delete("nodes", "node-1");
    world.passes(10).await;
    assert_eq!(claim_uids(&world.server), claims);

    lose_node(&world.server, 0, Some(OUT_OF_SERVICE));
    world.server.state().fault = Fault::None;
    world.passes(10).await;
    assert_eq!((claim_uids(&world.server), events(&world, "WorkerReplaced").len()), (claims, 0));
}

#[tokio::test]
async fn two_workers_wait_and_keep_their_state_unless_both_volumes_go() {
    let mut world = on_local_disks(2).await;
    drain(&world.server, 1);
    let message = until_reason(&mut world, "WorkerMissing", "WaitingForWorker").await;
    assert!(
        message.contains("worker 0 has a copy of its state: if its volume is lost, delete the claim work-orders-1"),
        "{message}"
    );
    world.passes(10).await;
    assert_eq!(budget(&world), 1, "the other worker has the only copies");

    world.server.delete(CLAIMS, "work-orders-1");
    world.pass().await.unwrap();
    world.server.delete("pods", "orders-1");
    world.server.state().workers.no_room = false;
    until_whole(&mut world).await;
    assert_eq!((lineage(&world), &status(&world)["epoch"]), (1, &json!(1)));

    for n in 0..2 {
        world.server.delete(CLAIMS, &format!("work-orders-{n}"));
        world.server.state().remove(&("pods".into(), "shop".into(), format!("orders-{n}")));
    }
    world.server.live();
    assert!(until_reason(&mut world, "Stalled", "StateLost").await.contains("no copy is left"));
}

#[tokio::test]
async fn a_node_with_half_of_the_workers_is_warned_of() {
    let mut world = on_local_disks(3).await;
    assert_eq!(condition(&job(&world.server), "Warning"), Value::Null);
    edit(&world.server, "pods", "orders-2", |pod| pod["spec"]["nodeName"] = json!("node-0"));
    assert!(until_reason(&mut world, "Warning", "WorkersShareNode").await.contains("2 of 3 workers are on the node node-0"));
}

#[tokio::test]
async fn a_replacement_waits_for_a_node_of_its_own() {
    let mut world = on_local_disks(3).await;
    let claims = claim_uids(&world.server);
    put_node(&world.server, 3, "True", Some("node.kubernetes.io/unschedulable"));
    drain(&world.server, 1);
    world.server.delete("nodes", "node-1");

    let message = until_reason(&mut world, "Warning", "WaitingForNode").await;
    assert!(message.contains("worker 1 needs a new volume"), "{message}");
    world.advance(3600);
    world.passes(10).await;
    assert_eq!(
        (claim_uids(&world.server), &condition(&job(&world.server), "Running")["status"]),
        (claims.clone(), &json!("True"))
    );

    put_node(&world.server, 4, "True", None);
    world.until("a new claim", |server| claim_uids(server)[1].is_string() && claim_uids(server) != claims).await;
    world.server.state().workers.no_room = false;
    until_whole(&mut world).await;
    assert_eq!((changed(&claims, &claim_uids(&world.server)), lineage(&world)), (vec![1], 1));
}

#[tokio::test]
async fn a_replacement_does_not_wait_if_workers_share_a_node_already_or_if_it_fits_nowhere() {
    let share = |server: &ApiServer| edit(server, "pods", "orders-2", |pod| pod["spec"]["nodeName"] = json!("node-0"));
    let fill = |server: &ApiServer| edit(server, "nodes", "node-0", |node| node["status"]["allocatable"] = json!({"cpu": "1"}));
    for prepare in [share, fill] {
        let mut world = on_local_disks(3).await;
        let claims = claim_uids(&world.server);
        prepare(&world.server);
        drain(&world.server, 1);
        put_node(&world.server, 2, "True", Some("node.kubernetes.io/unschedulable"));
        for node in ["node-1", "node-3"] {
            world.server.delete("nodes", node);
        }

        world.passes(10).await;
        assert_eq!(changed(&claims, &claim_uids(&world.server)), [1]);
    }
}

#[tokio::test]
async fn a_worker_that_shares_a_node_moves_once_to_a_new_one_that_can_attach_its_volume() {
    let crowd = |server: &ApiServer| edit(server, "pods", "orders-2", |pod| pod["spec"]["nodeName"] = json!("node-0"));
    let mut world = on_local_disks(3).await;
    for node in ["node-2", "node-3"] {
        world.server.delete("nodes", node);
    }
    crowd(&world.server);
    let pods = pod_uids(&world.server);
    let claims = claim_uids(&world.server);

    put_node(&world.server, 4, "True", None);
    world.passes(5).await;
    assert_eq!(pod_uids(&world.server), pods, "its volume is local");

    world.server.state().workers.lacks_copies = true;
    edit(&world.server, "persistentvolumes", "node-2", |volume| volume["spec"] = json!({}));
    world.passes(5).await;
    assert_eq!(pod_uids(&world.server), pods, "its standby has no copy");

    world.server.state().workers.lacks_copies = false;
    world.passes(10).await;
    until_whole(&mut world).await;
    assert_eq!((changed(&pods, &pod_uids(&world.server)), claim_uids(&world.server)), (vec![2], claims));

    // The scheduler has put it back.
    crowd(&world.server);
    world.passes(10).await;
    assert_eq!((events(&world, "WorkerMoved").len(), lineage(&world)), (1, 1));
}

#[tokio::test]
async fn a_hint_names_a_claim_only_if_the_remaining_workers_have_all_state() {
    // Worker 0 is the standby of both others, and worker 1 that of worker 0.
    for (lost, is_advised) in [([1, 2], true), ([0, 1], false)] {
        let mut world = on_local_disks(3).await;
        for ordinal in lost {
            drain(&world.server, ordinal);
        }

        let message = until_reason(&mut world, "WorkerMissing", "WaitingForWorker").await;
        assert_eq!(["delete the claim", "resumeFromCopies"].map(|words| message.contains(words)), [is_advised; 2], "{message}");
    }

    // Of four workers, 0 and 1 have each other's state, which must outlast the replacement of worker 2.
    let mut world = on_local_disks(4).await;
    edit(&world.server, JOBS, "orders", |job| job["status"]["workers"]["members"][2]["standbys"] = json!([3]));
    for ordinal in [0, 1, 2] {
        drain(&world.server, ordinal);
    }
    let message = until_reason(&mut world, "WorkerMissing", "WaitingForWorker").await;
    assert!(!message.contains("delete the claim"), "{message}");
}

#[tokio::test]
async fn a_job_says_that_it_has_too_few_workers_for_a_failover() {
    let mut world = running(copies(2)).await;
    assert!(until_reason(&mut world, "FailoverAtRisk", "TooFewWorkers").await.contains("only one copy"));

    apply(&mut world, json!({"replicas": 2})).await;
    assert!(until_reason(&mut world, "FailoverAtRisk", "TooFewWorkers").await.contains("set spec.replicas to at least 3"));

    apply(&mut world, json!({"replicas": 3})).await;
    assert_eq!(condition(&job(&world.server), "FailoverAtRisk"), Value::Null);
}
