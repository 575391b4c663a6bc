//! Snapshots: taken, scheduled, restored and deleted, with the operator dying around each of its writes.

use serde_json::{Value, json};
use tiderace_operator::rbac;

use crate::JOBS;
use crate::api_server::{ApiServer, Fault};
use crate::operator::{World, condition, is_ready};
use crate::snapshot_workers::SNAPSHOTS;

const CLAIMS: &str = "persistentvolumeclaims";

fn spec() -> Value {
    let worker = json!({"name": "worker", "envFrom": [{"secretRef": {"name": "s3"}}]});
    json!({"storage": {"size": "1Gi", "retention": "Delete"}, "template": {"spec": {"containers": [worker]}}})
}

async fn running() -> World {
    let mut world = World::new();
    world.server.state().workers.take_checkpoints = true;
    world.server.state().workers.ordered.is_on = true;
    world.server.apply("secrets", json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s3"}}));
    world.change(spec());
    world.until_ready("Running").await;
    world
}

fn request(world: &World, name: &str, mut spec: Value) {
    spec["jobRef"] = json!({"name": "orders"});
    let snapshot =
        json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingSnapshot", "metadata": {"name": name}, "spec": spec});
    world.server.apply(SNAPSHOTS, snapshot);
}

/// Passes of all controllers, until `done`.
async fn until(world: &mut World, what: &str, done: impl Fn(&ApiServer) -> bool) {
    for _ in 0..100 {
        if done(&world.server) {
            return;
        }
        world.snapshot_passes().await;
        if world.pass().await.is_err() && world.server.state().fault.is_death() {
            world.server.state().fault = Fault::None;
            world.restart();
        }
        world.advance(1);
        world.server.live();
    }

    let statuses =
        |plural| json!(world.server.names(plural).iter().map(|name| status(&world.server, plural, name)).collect::<Vec<_>>());
    panic!("not within 100 passes: {what}; the snapshots are {:#}, the jobs {:#}", statuses(SNAPSHOTS), statuses(JOBS));
}

fn status(server: &ApiServer, plural: &str, name: &str) -> Value {
    server.get(plural, name).unwrap_or_default()["status"].clone()
}

/// Waits until the Complete condition has this reason and the pin is released, and returns the status.
async fn until_ended(world: &mut World, name: &str, reason: &str) -> Value {
    until(world, &format!("{name} ends with {reason}"), |server| {
        let snapshot = server.get(SNAPSHOTS, name).unwrap_or_default();
        condition(&snapshot, "Complete")["reason"] == reason && snapshot["status"]["holdsPin"].is_null()
    })
    .await;
    status(&world.server, SNAPSHOTS, name)
}

async fn delete(world: &mut World, plural: &'static str, name: &str) {
    world.server.delete(plural, name);
    until(world, &format!("{name} is gone"), |server| server.get(plural, name).is_none()).await;
}

async fn until_running(world: &mut World) {
    until(world, "the job is ready", |server| is_ready(&server.get(JOBS, "orders").unwrap())).await;
}

fn has_event(world: &World, reason: &str, text: &str) -> bool {
    world.server.state().events.iter().any(|event| event["reason"] == reason && event["note"].as_str().unwrap().contains(text))
}

/// Takes a snapshot, checks what it holds and says, and deletes it with all that belongs to it.
async fn take_and_delete(world: &mut World, spec: Value) {
    let revision = status(&world.server, JOBS, "orders")["deployed"]["revision"].clone();
    let before: Vec<_> = world.server.state().objects.keys().cloned().collect();
    request(world, "backup", spec);
    let status = until_ended(world, "backup", "Saved").await;
    if let Some(claim) = status["claimName"].as_str() {
        assert_eq!(world.server.get(CLAIMS, claim).unwrap()["spec"]["resources"]["requests"]["storage"], "4Gi");
        assert_eq!(world.server.state().snapshots.volumes[claim], revision);
    } else {
        assert_eq!(world.server.state().snapshots.bucket[status["uri"].as_str().unwrap()], revision);
    }
    assert_eq!((&status["source"]["revision"], &status["source"]["image"]), (&revision, &json!("tiderace:1")));
    let kept = world.server.get("configmaps", status["source"]["configMapName"].as_str().unwrap()).unwrap();
    assert!(kept["data"]["job.yaml"].as_str().unwrap().contains("SELECT 1"));
    assert!(world.server.state().snapshots.pins.is_empty());

    delete(world, SNAPSHOTS, "backup").await;
    let state = world.server.state();
    let left: Vec<_> = state.objects.keys().filter(|key| !before.contains(key) && !key.2.starts_with("orders")).collect();
    assert!(left.is_empty() && state.snapshots.bucket.is_empty(), "left behind: {left:?}");
}

/// Starts a job from a snapshot, but without room for its worker.
async fn begin_restore(world: &mut World, snapshot: &str) {
    let mut spec = spec();
    spec["restoreFrom"] = json!({"snapshot": snapshot, "mode": "Rewind"});
    world.change(spec);
    until(world, "the job has its order", |server| status(server, JOBS, "orders")["state"]["order"]["restore"].is_object()).await;
    world.server.state().workers.no_room = true;
}

async fn restore(world: &mut World, snapshot: &str) {
    // A real worker waits for the pod that serves the snapshot. This one may start first, and must not finish its restore then.
    world.server.state().workers.ordered.holds_checkpoints = true;
    begin_restore(world, snapshot).await;

    let uri = status(&world.server, JOBS, "orders")["state"]["order"]["restore"]["uri"].clone();
    until(world, "a pod serves the snapshot", |server| uri == server.state().snapshots.served.concat()).await;
    world.server.state().workers.no_room = false;
    world.server.state().workers.ordered.holds_checkpoints = false;
    until_running(world).await;

    // After a crash the Job of the plan check may stay until its time to live ends.
    until(world, "that pod is gone", |server| !server.names("jobs.batch").concat().contains("-restore-")).await;
}

/// Runs `scenario` undisturbed, and then with the operator dying before and after each write that concerns a snapshot.
async fn die_at_each_write(prepare: impl AsyncFn() -> World, scenario: impl AsyncFn(&mut World)) {
    let mut world = prepare().await;
    let before = world.server.state().calls;
    scenario(&mut world).await;

    let asked = world.server.state().asked.clone();
    for one in &asked {
        assert!(rbac::allows(&one.group, &one.resource, one.verb), "no right for {one:?}");
    }

    // The job's own objects are applied rather than created, and other tests cover them.
    let is_write = |k: &usize| match (asked[k - 1].resource.as_str(), asked[k - 1].verb) {
        (_, "get" | "list") | ("events" | "pods" | "statefulsets", _) => false,
        (resource, verb) => resource.starts_with("streamingsnapshots") || resource == "jobs" || verb == "create",
    };
    let writes: Vec<usize> = (before + 1..=asked.len()).filter(is_write).collect();
    assert!(writes.len() >= 7, "{writes:?}");

    for fault in writes.into_iter().flat_map(|k| [Fault::DiesBefore(k), Fault::DiesAfter(k)]) {
        println!("{fault:?}");
        let mut world = prepare().await;
        world.server.state().fault = fault;
        scenario(&mut world).await;
    }
}

#[tokio::test]
async fn an_operator_may_die_at_any_write_of_a_snapshot_on_a_volume() {
    die_at_each_write(running, async |world| take_and_delete(world, json!({})).await).await;
}

#[tokio::test]
async fn an_operator_may_die_at_any_write_of_a_snapshot_in_s3() {
    die_at_each_write(running, async |world| take_and_delete(world, json!({"uri": "s3://backups/shop/"})).await).await;
}

/// A world with a complete snapshot whose job is gone.
async fn outlived(spec: Value) -> World {
    let mut world = running().await;
    request(&world, "backup", spec);
    until_ended(&mut world, "backup", "Saved").await;
    delete(&mut world, JOBS, "orders").await;
    world
}

#[tokio::test]
async fn an_operator_may_die_at_any_write_of_a_restore() {
    die_at_each_write(async || outlived(json!({})).await, async |world| restore(world, "backup").await).await;
}

#[tokio::test]
async fn files_in_s3_are_deleted_with_the_credentials_of_a_job_that_is_gone() {
    let mut world = outlived(json!({"uri": "s3://b"})).await;
    assert_eq!(world.server.state().snapshots.bucket.len(), 1);
    delete(&mut world, SNAPSHOTS, "backup").await;
    assert!(world.server.state().snapshots.bucket.is_empty());
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_taken_says_why_and_holds_nothing() {
    let mut world = running().await;
    world.server.state().snapshots.is_read_only = true;
    for (name, spec, reason) in [("local", json!({}), "CopyFailed"), ("remote", json!({"uri": "s3://b"}), "SnapshotFailed")] {
        request(&world, name, spec);
        until_ended(&mut world, name, reason).await;
        let stalled = condition(&world.server.get(SNAPSHOTS, name).unwrap(), "Stalled");
        assert!(stalled["message"].as_str().unwrap().contains("TR-4004: access denied"), "{stalled}");
    }
    assert!(world.server.state().snapshots.pins.is_empty());
    assert!(has_event(&world, "SnapshotFailed", "snapshot remote: TR-4004"));

    world.change(json!({"state": "Suspended"}));
    world.until_ready("Suspended").await;
    request(&world, "late", json!({"activeDeadlineSeconds": 20}));
    let late = until_ended(&mut world, "late", "DeadlineExceeded").await;
    assert!(late["conditions"][0]["message"].as_str().unwrap().contains("it is suspended"), "{late}");
}

/// As a release wrote it, for a job whose image is of that release too.
#[tokio::test]
async fn a_snapshot_waits_for_its_job_and_needs_a_new_image() {
    let mut world = World::new();
    request(&world, "early", json!({}));

    let mut old = world.server.get(SNAPSHOTS, "early").unwrap();
    let stalled = json!({"type": "Stalled", "status": "True", "reason": "NotYetAvailable", "message": "", "lastTransitionTime": "2026-11-21T11:00:00Z"});
    old["status"] = json!({"observedGeneration": 1, "conditions": [stalled]});
    world.server.apply(SNAPSHOTS, old);
    until_ended(&mut world, "early", "JobMissing").await;
    assert!(condition(&world.server.get(SNAPSHOTS, "early").unwrap(), "Stalled").is_null());

    world.change(json!({"image": "old:1"}));
    until_ended(&mut world, "early", "WorkerTooOld").await;
}

#[tokio::test]
async fn a_snapshot_survives_a_restart_but_never_holds_another_revision() {
    let mut world = running().await;
    for (name, reason) in [("restarted", "Saved"), ("changed", "JobChanged")] {
        world.server.state().snapshots.is_stalled = true;
        request(&world, name, json!({"activeDeadlineSeconds": 86_400}));
        until(&mut world, "it is being taken", |server| status(server, SNAPSHOTS, name)["phase"] == "Taking").await;

        if name == "changed" {
            world.change(json!({"sql": {"inline": "SELECT 2"}}));
            world.passes(10).await;
            assert_eq!(world.server.state().workers.running()[0].1, "SELECT 1", "the change waits for the snapshot");
            world.advance(7200);
        } else {
            world.server.delete("pods", "orders-0");
            world.passes(5).await;
        }

        world.until_ready("Running").await;
        world.server.state().snapshots.is_stalled = false;
        until_ended(&mut world, name, reason).await;
    }
}

#[tokio::test]
async fn data_is_kept_if_the_policy_says_so_or_it_cannot_be_deleted() {
    let mut world = running().await;
    request(&world, "volume", json!({"deletionPolicy": "Retain"}));
    request(&world, "retained", json!({"uri": "s3://b", "deletionPolicy": "Retain"}));
    for name in ["denied", "terminating"] {
        request(&world, name, json!({"uri": "s3://b"}));
    }

    for name in ["volume", "retained", "denied", "terminating"] {
        until_ended(&mut world, name, "Saved").await;
    }

    for name in ["volume", "retained", "denied", "terminating"] {
        world.server.state().snapshots.is_read_only = name == "denied";
        world.server.state().is_terminating = name == "terminating";
        delete(&mut world, SNAPSHOTS, name).await;
    }

    assert_eq!(world.server.state().snapshots.bucket.len(), 3);
    assert!(has_event(&world, "DataKept", "s3://b/denied-"));
    assert!(world.server.names(CLAIMS).iter().any(|claim| claim.starts_with("volume-")));
}

/// Hourly snapshots, of which two are kept.
async fn four_hours(world: &mut World) {
    world.change(json!({"snapshots": {"schedule": "30 * * * *", "uri": "s3://b", "keep": 2}}));
    until_running(world).await;
    world.advance(1800);

    // The operator is down at 14:30 and 15:30.
    for (name, hours) in [("orders-20261121-1230", 1), ("orders-20261121-1330", 2), ("orders-20261121-1530", 0)] {
        until_ended(world, name, "Saved").await;
        world.advance(hours * 3600);
    }

    until(world, "the oldest is gone", |server| server.names(SNAPSHOTS) == ["orders-20261121-1330", "orders-20261121-1530"])
        .await;
    assert_eq!(world.server.state().snapshots.bucket.len(), 2);
}

#[tokio::test]
async fn an_operator_may_die_at_any_write_of_a_schedule() {
    let mut world = running().await;
    four_hours(&mut world).await;

    let asked = world.server.state().asked.clone();
    let writes = (1..=asked.len())
        .filter(|k| asked[k - 1].resource == "streamingsnapshots" && matches!(asked[k - 1].verb, "create" | "delete"));
    let faults: Vec<_> = writes.flat_map(|k| [Fault::DiesBefore(k), Fault::DiesAfter(k)]).collect();
    assert_eq!(faults.len(), 8);

    for fault in faults {
        let mut world = running().await;
        world.server.state().fault = fault;
        four_hours(&mut world).await;
    }
}

#[tokio::test]
async fn retention_leaves_the_snapshots_of_a_deleted_job_of_the_same_name() {
    let mut world = running().await;
    four_hours(&mut world).await;
    delete(&mut world, JOBS, "orders").await;
    world.change(spec());
    world.change(json!({"snapshots": {"schedule": "30 * * * *", "uri": "s3://b", "keep": 1}}));
    until_running(&mut world).await;

    for name in ["orders-20261121-1630", "orders-20261121-1730"] {
        world.advance(3600);
        until_ended(&mut world, name, "Saved").await;
    }
    until(&mut world, "its own expires", |server| server.get(SNAPSHOTS, "orders-20261121-1630").is_none()).await;
    assert_eq!(world.server.names(SNAPSHOTS), ["orders-20261121-1330", "orders-20261121-1530", "orders-20261121-1730"]);
}

#[tokio::test]
async fn the_job_reports_snapshots_that_fail_or_are_overdue() {
    let failing = |server: &ApiServer| condition(&server.get(JOBS, "orders").unwrap(), "SnapshotFailing");
    let mut world = running().await;
    world.server.state().snapshots.is_read_only = true;
    world.change(json!({"snapshots": {"schedule": "30 * * * *", "uri": "s3://b"}}));
    world.advance(3600);
    until(&mut world, "a condition", |server| failing(server)["reason"] == "SnapshotFailed").await;
    assert!(failing(&world.server)["message"].as_str().unwrap().contains("orders-20261121-1230 failed: TR-4004"));
    assert!(world.context.metrics.text().unwrap().contains("type=\"SnapshotFailing\"} 1"));

    world.server.state().snapshots.is_read_only = false;
    world.advance(3600);
    until(&mut world, "it is cleared", |server| failing(server).is_null()).await;
    let metrics = world.context.metrics.text().unwrap();
    assert!(metrics.contains("job_last_snapshot_timestamp_seconds{") && !metrics.contains("SnapshotFailing"), "{metrics}");

    // Only the job's own controller runs.
    world.advance(7200);
    world.until("it is overdue", |server| failing(server)["reason"] == "SnapshotOverdue").await;
}

#[tokio::test]
async fn the_job_reports_a_missing_class_before_its_first_snapshot_is_due() {
    let failing = |server: &ApiServer| condition(&server.get(JOBS, "orders").unwrap(), "SnapshotFailing");
    let mut world = running().await;
    world.change(json!({"snapshots": {"schedule": "0 3 1 1 *", "storageClassName": "withdrawn"}}));
    world.until("a condition", |server| failing(server)["reason"] == "StorageClassMissing").await;
    assert!(failing(&world.server)["message"].as_str().unwrap().contains("withdrawn (spec.snapshots.storageClassName)"));

    world.change(json!({"snapshots": {"schedule": "0 3 1 1 *"}}));
    world.until("it is cleared", |server| failing(server).is_null()).await;
}

#[tokio::test]
async fn an_object_that_is_recreated_without_its_status_names_the_same_files_and_never_deletes_them() {
    let mut world = running().await;
    let backup = |world: &World, name: &str| {
        let mut object = world.server.get(SNAPSHOTS, name).unwrap();
        object["metadata"] = json!({"name": name, "annotations": object["metadata"]["annotations"]});
        object.as_object_mut().unwrap().remove("status");
        object
    };

    request(&world, "nightly", json!({"uri": "s3://b"}));
    let saved = until_ended(&mut world, "nightly", "Saved").await;
    world.server.state().snapshots.is_stalled = true;
    request(&world, "halfway", json!({"uri": "s3://b"}));
    until(&mut world, "it is being taken", |server| status(server, SNAPSHOTS, "halfway")["phase"] == "Taking").await;
    world.server.state().snapshots.is_stalled = false;

    let mut renamed = backup(&world, "nightly");
    renamed["metadata"]["name"] = json!("another");

    for name in ["nightly", "halfway"] {
        let object = backup(&world, name);
        world.server.state().remove(&(SNAPSHOTS.to_owned(), "shop".to_owned(), name.to_owned()));
        world.server.apply(SNAPSHOTS, object);
    }
    world.server.apply(SNAPSHOTS, renamed);

    let recreated = until_ended(&mut world, "nightly", "Recreated").await;
    assert!(["phase", "uri", "source", "completedAt"].iter().all(|field| recreated[field] == saved[field]), "{recreated}");
    assert_eq!(until_ended(&mut world, "halfway", "Recreated").await["phase"], "Failed");
    assert_ne!(until_ended(&mut world, "another", "Saved").await["uri"], saved["uri"]);

    delete(&mut world, SNAPSHOTS, "nightly").await;
    assert!(world.server.state().snapshots.bucket.contains_key(saved["uri"].as_str().unwrap()));
    assert!(has_event(&world, "DataKept", "recreated"));
}

#[tokio::test]
async fn a_snapshot_stays_while_a_job_restores_it() {
    let mut world = running().await;
    four_hours(&mut world).await;

    let older = "orders-20261121-1330";
    begin_restore(&mut world, older).await;
    world.change(json!({"snapshots": {"keep": 1}}));
    world.snapshot_passes().await;
    assert!(world.server.get(SNAPSHOTS, older).unwrap()["metadata"]["deletionTimestamp"].is_null(), "retention spares it");

    world.server.delete(SNAPSHOTS, older);
    world.snapshot_passes().await;
    let waiting = condition(&world.server.get(SNAPSHOTS, older).unwrap(), "Reconciling");
    assert!(waiting["message"].as_str().unwrap().contains("shop/orders to finish restoring"), "{waiting}");

    world.server.state().workers.no_room = false;
    until(&mut world, "it is gone after the restore", |server| server.get(SNAPSHOTS, older).is_none()).await;
    assert_eq!(world.server.state().snapshots.bucket.len(), 1);
}

#[tokio::test]
async fn a_restore_says_why_it_cannot_begin() {
    let mut world = running().await;
    request(&world, "local", json!({}));
    request(&world, "remote", json!({"uri": "s3://b"}));
    until_ended(&mut world, "local", "Saved").await;

    let uri = until_ended(&mut world, "remote", "Saved").await["uri"].clone();
    delete(&mut world, JOBS, "orders").await;

    for name in ["local", "remote"] {
        let snapshot = world.server.get(SNAPSHOTS, name).unwrap();
        world.server.state().put(&(SNAPSHOTS.to_owned(), "other".to_owned(), name.to_owned()), snapshot, false);
    }
    world.change(spec());

    for (from, partitions, text) in [
        (json!({"snapshot": "missing"}), 256, "shop/missing does not exist"),
        (json!({"snapshot": "local", "namespace": "other"}), 256, "take a snapshot to S3"),
        (json!({"snapshot": "remote"}), 128, "has maxParallelism 256"),
    ] {
        world.change(json!({"restoreFrom": from, "maxParallelism": partitions}));
        until(&mut world, text, |server| status(server, JOBS, "orders")["conditions"].to_string().contains(text)).await;
        assert!(world.server.names("statefulsets.apps").is_empty());
    }

    world.change(json!({"restoreFrom": {"snapshot": "remote", "namespace": "other"}, "maxParallelism": 256}));
    until(&mut world, "it is restored", |server| status(server, JOBS, "orders")["state"]["order"]["restore"]["uri"] == uri).await;
}

/// The watches, in real time.
#[tokio::test]
async fn the_controllers_notice_a_schedule_and_its_snapshot() {
    let world = running().await;
    world.server.state().is_watched = true;
    world.advance(3600);

    let stop = tokio_util::sync::CancellationToken::new();
    let controllers = tiderace_operator::controllers::snapshots(world.server.client(), None, world.context.clone(), stop.clone());
    let scenario = async {
        world.change(json!({"snapshots": {"schedule": "@hourly", "uri": "s3://b"}}));
        while status(&world.server, SNAPSHOTS, "orders-20261121-1300")["phase"] != "Complete" {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        stop.cancel();
    };
    tokio::time::timeout(std::time::Duration::from_secs(300), futures::future::join(controllers, scenario)).await.unwrap();
}
