//! Pods that aren't as the operator rendered them: sidecars, admission policies, templates that can't run, volumes that end.

use serde_json::{Value, json};
use tiderace_crds::admin::WorkerState;

use crate::JOBS;
use crate::api_server::ApiServer;
use crate::operator::{Cluster, World, condition, context_with_image};
use crate::several_workers::{job, pod_uids};

pub async fn running(spec: Value) -> World {
    let mut world = World::new();
    world.change(spec);
    world.until_ready("Running").await;
    world.passes(2).await;
    world
}

/// Waits until a condition has that reason, and returns its message.
pub async fn until_reason(world: &mut World, kind: &str, reason: &str) -> String {
    world.until(&format!("{kind} is {reason}"), |server| condition(&job(server), kind)["reason"] == reason).await;
    condition(&job(&world.server), kind)["message"].as_str().unwrap().to_owned()
}

/// Applies a change that must be held back for `reason` with the workers untouched, and returns the message.
pub async fn held_back(world: &mut World, change: Value, reason: &str) -> String {
    let pods = pod_uids(&world.server);
    world.change(change);
    until_reason(world, "Ready", reason).await;
    world.restart();
    world.passes(10).await;

    let job = job(&world.server);
    assert_eq!((pod_uids(&world.server), &condition(&job, "Running")["status"]), (pods, &json!("True")), "{job:#}");
    assert!(world.server.state().workers.stopped.is_empty());

    until_reason(world, "Ready", reason).await
}

pub fn add_policy(server: &ApiServer, path: &str, value: Value) {
    server.apply("policies", json!({"metadata": {"name": "policy"}, "path": path, "value": value}));
}

fn warnings(server: &ApiServer, reason: &str) -> usize {
    server.state().events.iter().filter(|event| event["reason"] == reason && event["type"] == "Warning").count()
}

fn replace_pod(server: &ApiServer) {
    server.state().remove(&("pods".into(), "shop".into(), "orders-0".into()));
    server.live();
}

#[tokio::test]
async fn a_failing_sidecar_is_named_while_rows_flow() {
    for (image, words) in [("fails", "has failed: exit 2: no such command"), ("missing", "cannot start (ImagePullBackOff)")] {
        let mut world = running(json!({"template": {"spec": {"containers": [{"name": "proxy", "image": image}]}}})).await;
        let message = until_reason(&mut world, "Warning", "SidecarFailed").await;
        assert_eq!(message, format!("container proxy of pod orders-0 {words}"));
        assert_eq!(condition(&job(&world.server), "Running")["status"], "True");
        assert_eq!((warnings(&world.server, "SidecarFailed"), world.server.state().epochs.len()), (1, 1));
    }
}

/// The status of a pod that wasn't ready anyway stays as it is when its node is lost.
#[tokio::test]
async fn a_failing_sidecar_does_not_hide_a_lost_node() {
    let world = running(json!({"template": {"spec": {"containers": [{"name": "proxy", "image": "fails"}]}}})).await;
    world.server.state().workers.cut_off("orders-0");
    world.pass().await.unwrap();
    assert_eq!(condition(&job(&world.server), "Running")["status"], "False");
}

#[tokio::test]
async fn a_failing_init_container_is_named() {
    let mut world = World::new();
    world.change(json!({"template": {"spec": {"initContainers": [{"name": "fetch", "image": "fails"}]}}}));
    let message = until_reason(&mut world, "Reconciling", "InitContainerFailed").await;
    assert!(message.contains("fetch of pod orders-0 has failed: exit 2"), "{message}");
    world.advance(601);
    until_reason(&mut world, "Stalled", "InitContainerFailed").await;
    world.change(json!({"template": {}}));
    world.until_ready("Running").await;
}

#[tokio::test]
async fn lowered_limits_and_another_version_are_reported_and_a_mirror_is_not() {
    for (path, value, expected) in [
        ("resources/limits/memory", "256Mi", Some("a memory limit of 256Mi instead of 1Gi")),
        ("resources/limits/cpu", "500m", Some("a cpu limit of 500m instead of 1")),
        ("image", "tiderace:0", Some("the image tiderace:0 instead of tiderace:1")),
        ("image", "mirror.example.com:5000/tiderace:1@sha256:00", None),
        ("resources/limits/memory", "1024Mi", None),
    ] {
        let mut world = World::new();
        add_policy(&world.server, &format!("/spec/containers/0/{path}"), json!(value));
        world.change(json!({}));
        world.until_ready("Running").await;
        let warning = condition(&job(&world.server), "Warning");
        match expected {
            Some(words) => assert!(warning["message"].as_str().unwrap().contains(words), "{warning}"),
            None => assert_eq!(warning, Value::Null),
        }
    }
}

#[tokio::test]
async fn no_worker_is_stopped_for_a_pod_that_a_policy_breaks() {
    for (path, value, words) in [
        ("/spec/containers/0/env", json!({"name": "TIDERACE_DEPLOY_EPOCH", "value": "9"}), "the variable TIDERACE_DEPLOY_EPOCH"),
        ("/spec/containers/0/args", json!("--other"), "the worker's arguments"),
        ("/metadata/labels/app.kubernetes.io~1name", json!("shop"), "the label app.kubernetes.io/name"),
    ] {
        let mut world = running(json!({})).await;
        add_policy(&world.server, path, value);
        let message = held_back(&mut world, json!({"resources": {"memory": "2Gi"}}), "ForbiddenTemplate").await;
        assert!(message.contains(&format!("an admission policy changes {words}")), "{message}");
    }
}

#[tokio::test]
async fn no_worker_is_stopped_for_a_template_that_names_a_missing_object() {
    let worker = |field: &str, item: Value| json!({"containers": [{"name": "worker", field: [item]}]});
    let variable = json!({"name": "A", "valueFrom": {"secretKeyRef": {"name": "cloud", "key": "token"}}});
    let map = json!({"name": "v", "projected": {"sources": [{"configMap": {"name": "rules"}}]}});
    for (pod, reason, words) in [
        (worker("envFrom", json!({"secretRef": {"name": "aws"}})), "SecretMissing", "Secret aws (spec.template) not found"),
        (worker("env", variable), "SecretMissing", "Secret cloud (spec.template) has no key token"),
        (json!({"volumes": [map]}), "ConfigMapMissing", "ConfigMap rules"),
        (json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "files"}}]}), "VolumeNotBound", "files"),
    ] {
        let mut world = running(json!({})).await;
        put_secret(&world.server, "cloud", json!({"other": "1"}));
        let message = held_back(&mut world, json!({"template": {"spec": pod}}), reason).await;
        assert!(message.contains(words), "{message}");
        let optional = worker("envFrom", json!({"secretRef": {"name": "aws", "optional": true}}));
        world.change(json!({"template": {"spec": optional}}));
        world.until_ready("Running").await;
    }
}

#[tokio::test]
async fn checkpoints_on_a_volume_that_ends_with_the_pod_are_reported() {
    let mount = json!({"name": "scratch", "mountPath": "/var/lib/tiderace/checkpoints"});
    let covered =
        json!({"volumes": [{"name": "scratch", "emptyDir": {}}], "containers": [{"name": "worker", "volumeMounts": [mount]}]});
    for (spec, volume) in [
        (json!({"config": {"checkpoint.directory": "checkpoints"}}), Some("work")),
        (json!({"storage": {"size": "1Gi"}, "config": {"checkpoint.directory": "/tmp/checkpoints"}}), Some("tmp")),
        (json!({"storage": {"size": "1Gi"}, "template": {"spec": covered}}), Some("scratch")),
        (json!({"storage": {"size": "1Gi"}}), None),
        (json!({"config": {"checkpoint.directory": "s3://bucket/orders"}}), None),
    ] {
        let warning = condition(&job(&running(spec).await.server), "Warning");
        match volume {
            Some(volume) => assert!(warning["message"].as_str().unwrap().contains(&format!("the volume {volume},")), "{warning}"),
            None => assert_ne!(warning["reason"], "StateNotDurable"),
        }
    }
}

#[tokio::test]
async fn a_restart_that_loses_the_state_says_so() {
    for is_durable in [false, true] {
        let mut world = World::new();
        world.server.state().workers.take_checkpoints = is_durable;
        world.change(if is_durable { json!({"storage": {"size": "1Gi"}}) } else { json!({}) });
        world.until_ready("Running").await;
        world.passes(3).await;
        assert_eq!(warnings(&world.server, "StateReset"), 0);

        replace_pod(&world.server);
        world.passes(5).await;
        let running = condition(&job(&world.server), "Running");
        assert_eq!(running["status"], "True");
        assert_eq!(running["message"].as_str().unwrap().contains("empty state, because it has no spec.storage"), !is_durable);
        assert_eq!(warnings(&world.server, "StateReset"), usize::from(!is_durable));
    }
}

#[tokio::test]
async fn a_claim_that_is_being_deleted_is_reported_while_its_pod_holds_it() {
    let mut world = running(json!({"storage": {"size": "1Gi"}})).await;
    let mut claim = world.server.get("persistentvolumeclaims", "work-orders-0").unwrap();
    claim["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
    world.server.apply("persistentvolumeclaims", claim);
    world.server.delete("persistentvolumeclaims", "work-orders-0");
    assert!(until_reason(&mut world, "Warning", "VolumeDeleted").await.contains("work-orders-0 is being deleted"));
    held_back(&mut world, json!({"resources": {"memory": "2Gi"}}), "VolumeDeleted").await;
}

#[tokio::test]
async fn a_job_that_stands_still_is_not_running() {
    let mut world = running(json!({})).await;
    world.server.state().workers.standing_still = Some("source orders waits for its server".to_owned());
    let message = until_reason(&mut world, "Running", "StandingStill").await;
    assert_eq!(message, "no rows flow: source orders waits for its server");

    world.passes(3).await;
    let stored = job(&world.server);
    assert_eq!(
        (&condition(&stored, "Running")["status"], &condition(&stored, "Ready")["message"]),
        (&json!("False"), &json!(message))
    );
    assert_eq!(warnings(&world.server, "StandingStill"), 1);

    world.server.state().workers.standing_still = None;
    until_reason(&mut world, "Running", "ProcessingData").await;
    assert_eq!(world.server.state().epochs, [1]);
}

#[tokio::test]
async fn a_finished_job_runs_again_only_for_other_statements_or_a_restart() {
    let mut world = running(json!({})).await;
    world.server.state().workers.set(WorkerState::Finished);
    world.until_ready("Finished").await;

    for change in [json!({"resources": {"memory": "300Mi"}}), json!({"image": "tiderace:2"})] {
        world.change(change);
        world.until_ready("Finished").await;
        world.advance(600);
        world.passes(10).await;
        assert_eq!(world.server.state().epochs, [1]);
    }

    let mut stored = job(&world.server);
    stored["metadata"]["annotations"]["tiderace.dev/restart"] = json!("1");
    world.server.apply(JOBS, stored);
    world.until_ready("Running").await;
    assert_eq!(world.server.get("pods", "orders-0").unwrap()["spec"]["containers"][0]["image"], "tiderace:2");

    world.server.state().workers.set(WorkerState::Finished);
    world.until_ready("Finished").await;
    world.change(json!({"sql": {"inline": "SELECT 2"}}));
    world.until_ready("Running").await;
    assert_eq!(world.server.state().epochs, [1, 2, 3]);
}

fn put_secret(server: &ApiServer, name: &str, data: Value) {
    server.apply("secrets", json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}));
}

fn with_password() -> Value {
    json!({"inline": "SELECT 1", "secretRefs": {"pw": {"name": "kafka", "key": "password"}}})
}

#[tokio::test]
async fn a_changed_secret_restarts_only_a_job_that_asks_for_it() {
    let mut world = World::new();
    put_secret(&world.server, "kafka", json!({"password": "1"}));
    put_secret(&world.server, "aws", json!({"AWS_ACCESS_KEY_ID": "1"}));

    let worker = json!({"name": "worker", "envFrom": [{"secretRef": {"name": "aws"}}]});
    world.change(json!({"sql": with_password(), "template": {"spec": {"containers": [worker]}}}));
    world.until_ready("Running").await;

    for (is_asked, secret, data, starts) in [
        (false, "kafka", json!({"password": "2"}), 1),
        (true, "kafka", json!({"password": "2", "unused": "1"}), 1),
        (true, "kafka", json!({"password": "3"}), 2),
        (true, "aws", json!({"AWS_ACCESS_KEY_ID": "2"}), 3),
    ] {
        world.change(json!({"restartOnSecretChange": is_asked}));
        world.passes(2).await;
        put_secret(&world.server, secret, data);
        world.restart();
        world.passes(20).await;
        world.until_ready("Running").await;
        assert_eq!(world.server.state().epochs.len(), starts, "{secret}");
    }
}

#[tokio::test]
async fn a_changed_secret_restarts_a_job_whose_change_is_refused() {
    let mut world = World::new();
    put_secret(&world.server, "kafka", json!({"password": "1"}));
    world.change(json!({"sql": with_password(), "restartOnSecretChange": true}));
    world.until_ready("Running").await;
    world.passes(2).await;
    held_back(&mut world, json!({"template": {"spec": {"hostPID": true}}}), "ForbiddenTemplate").await;
    put_secret(&world.server, "kafka", json!({"password": "2"}));
    world.passes(30).await;
    assert_eq!(world.server.state().epochs, [1, 2]);
}

#[tokio::test]
async fn a_rescale_keeps_the_image_after_the_default_has_changed() {
    let mut world = running(json!({"storage": {"size": "1Gi"}})).await;
    world.context = context_with_image(&world.server, &world.clock, std::time::Duration::ZERO, "tiderace:2");
    for (change, image) in [(json!({"replicas": 2}), "tiderace:1"), (json!({"sql": {"inline": "SELECT 2"}}), "tiderace:2")] {
        world.change(change);
        world.until_ready("Running").await;
        assert_eq!(job(&world.server)["status"]["deployed"]["image"], image);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_a_changed_secret_of_an_idle_job() {
    let cluster = Cluster::start();
    put_secret(&cluster.server, "kafka", json!({"password": "1"}));

    let mut manifest = crate::operator::new_job("orders");
    manifest["spec"]["sql"] = with_password();
    manifest["spec"]["restartOnSecretChange"] = json!(true);
    cluster.server.apply(JOBS, manifest);
    cluster.until("the job is idle", |_| cluster.context.is_idle(&("shop".to_owned(), "orders".to_owned()))).await;
    put_secret(&cluster.server, "kafka", json!({"password": "2"}));
    cluster.until("a restart", |server| server.state().epochs == [1, 2]).await;
}
