//! Changes of a job that has state: upgrade modes, rollbacks, rescaling, restores, snapshots and failover.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};
use tiderace_crds::admin::WorkerState;
use tiderace_crds::v1alpha1::UpgradeMode;
use tiderace_testing::rounds;

use crate::JOBS;
use crate::api_server::{ApiServer, Fault};
use crate::operator::{Timeline, World, condition};
use crate::ordered_state::order_of;
use crate::several_workers::{job, pod_uids};
use crate::snapshot_workers::SNAPSHOTS;

const CLAIMS: &str = "persistentvolumeclaims";
const FIRST: &str = "SELECT 1 GROUP BY a";
pub const FITTING: &str = "SELECT 2 GROUP BY a";
const OTHER: &str = "SELECT 1 GROUP BY b";

pub fn sql(text: &str) -> Value {
    json!({"sql": {"inline": text}})
}

fn mode(name: &str) -> Value {
    json!({"upgrade": {"mode": name}})
}

pub fn new_world() -> World {
    let world = World::new();
    world.server.state().workers.ordered.is_on = true;
    world
}

/// Applies a change, and waits until the job is ready and has nothing left to clean up.
pub async fn apply(world: &mut World, change: Value) {
    world.change(change);
    world.until_ready("Running").await;
    world.until("the change is done", |server| job(server)["status"]["state"]["order"]["stage"] == "Done").await;
}

pub async fn start(world: &mut World, more: Value) {
    world.change(json!({"sql": {"inline": FIRST}, "storage": {"size": "1Gi", "retention": "Delete"}}));
    apply(world, more).await;
}

pub async fn running(more: Value) -> World {
    let mut world = new_world();
    start(&mut world, more).await;
    world
}

pub fn lineage(world: &World) -> u32 {
    world.server.state().workers.lineage().unwrap()
}

pub fn status(world: &World) -> Value {
    job(&world.server)["status"].clone()
}

pub fn events(world: &World, reason: &str) -> Vec<Value> {
    world.server.state().events.iter().filter(|event| event["reason"] == reason).cloned().collect()
}

pub fn worker_claims(world: &World) -> Vec<String> {
    world.server.names(CLAIMS).into_iter().filter(|name| name.starts_with("work-orders-")).collect()
}

/// Waits for `Stalled` with this reason, and returns its message.
async fn until_stalled(world: &mut World, reason: &str) -> String {
    world.until(reason, |server| condition(&job(server), "Stalled")["reason"] == reason).await;
    condition(&job(&world.server), "Stalled")["message"].as_str().unwrap().to_owned()
}

/// Applies a change that must wait for this reason, without a worker being stopped; returns the message.
pub async fn held(world: &mut World, change: Value, reason: &str) -> String {
    let pods = pod_uids(&world.server);
    world.change(change);
    let message = until_stalled(world, reason).await;
    world.restart();
    world.passes(10).await;
    assert_eq!(pod_uids(&world.server), pods);
    assert_eq!(condition(&job(&world.server), "Running")["status"], "True");
    message
}

/// Runs the job's and the snapshots' controllers until `done`, with another operator if one dies.
async fn with_snapshots(world: &mut World, what: &str, done: impl Fn(&ApiServer) -> bool) {
    for _ in 0..200 {
        if done(&world.server) {
            return;
        }
        let mut turns = 0..1;
        world.until(what, |_| turns.next().is_none()).await;
        world.snapshot_passes().await;
    }

    panic!("not within 200 passes: {what}; the job is {:#}", world.server.get(JOBS, "orders").unwrap_or_default());
}

fn is_complete(server: &ApiServer, name: &str) -> bool {
    server.get(SNAPSHOTS, name).is_some_and(|snapshot| snapshot["status"]["phase"] == "Complete")
}

#[tokio::test]
async fn without_a_mode_state_is_kept_if_it_fits_and_can_be_got_back_if_not() {
    let mut world = running(json!({})).await;
    for change in [sql(FITTING), json!({"resources": {"cpu": 2}})] {
        apply(&mut world, change).await;
        assert_eq!((lineage(&world), &status(&world)["state"]["resumedFrom"]["source"]), (1, &json!("Checkpoint")));
    }
    assert_eq!((events(&world, "Started").len(), events(&world, "StateDropped").len()), (3, 0));
    let before = status(&world)["deployed"]["revision"].as_str().unwrap().to_owned();

    apply(&mut world, sql(OTHER)).await;
    let pin = status(&world)["state"]["dropped"]["pin"].as_str().unwrap().to_owned();
    let message = condition(&job(&world.server), "StateDropped")["message"].as_str().unwrap().to_owned();
    for words in ["aggregate 1 (its key changed)", &before, &format!("pin:{pin}"), "Rewind"] {
        assert!(message.contains(words), "{words} is not in {message}");
    }
    assert_eq!((lineage(&world), &events(&world, "StateDropped")[0]["type"]), (2, &json!("Warning")));

    apply(&mut world, json!({"sql": {"inline": FITTING}, "restoreFrom": {"uri": format!("pin:{pin}"), "mode": "Rewind"}})).await;
    assert_eq!(lineage(&world), 1);
    assert!(condition(&job(&world.server), "StateDropped").is_null());
}

#[tokio::test]
async fn the_advice_of_the_workers_replaces_a_way_back_that_would_not_work() {
    let mut world = running(json!({})).await;
    world.server.state().workers.ordered.advice = Some("Deleted rows stay in the targets".to_owned());
    apply(&mut world, sql(OTHER)).await;
    for said in [condition(&job(&world.server), "StateDropped"), events(&world, "StateDropped")[0].clone()] {
        let said = said.to_string();
        assert!(said.contains("its key changed). Deleted rows stay in the targets") && !said.contains("Rewind"), "{said}");
    }
}

#[tokio::test]
async fn turning_checkpoints_off_is_a_change_that_drops_state() {
    let mut world = running(json!({})).await;
    let storage = |is_on: bool| json!({"storage": {"size": "1Gi", "checkpoints": is_on}});
    let pods = pod_uids(&world.server);
    apply(&mut world, storage(true)).await;
    assert_eq!(pod_uids(&world.server), pods);

    // The planner and the workers of this stand-in do not read the field; the pod of a check does.
    apply(&mut world, json!({"image": "tiderace:2", "storage": storage(false)["storage"]})).await;
    let dropped = condition(&job(&world.server), "StateDropped");
    assert!(dropped["message"].as_str().is_some_and(|text| text.contains("started with empty state")), "{:#}", status(&world));
    assert!(status(&world)["workers"]["checkpointed"].is_null(), "a lost volume would stop the job");
}

#[tokio::test]
async fn stateless_starts_empty_and_says_so_until_that_is_accepted() {
    let mut world = running(mode("Stateless")).await;
    apply(&mut world, json!({"resources": {"memory": "2Gi"}})).await;
    assert_eq!(lineage(&world), 1);

    apply(&mut world, sql(FITTING)).await;
    assert_eq!((lineage(&world), &condition(&job(&world.server), "StateDropped")["status"]), (2, &json!("True")));

    let pods = pod_uids(&world.server);
    let revision = status(&world)["deployed"]["revision"].clone();
    apply(&mut world, json!({"upgrade": {"mode": "Stateless", "allowDroppedState": revision}})).await;
    assert!(condition(&job(&world.server), "StateDropped").is_null() && pod_uids(&world.server) == pods);
}

#[tokio::test]
async fn a_change_that_drops_state_waits_for_consent_to_its_revision() {
    for has_planner in [false, true] {
        let mut world = running(mode("LastState")).await;
        world.server.state().workers.has_planner = has_planner;
        let message = held(&mut world, sql(OTHER), "StateWouldBeDropped").await;
        assert!(message.contains("aggregate 1 (its key changed)"), "{message}");
        let revision = message.rsplit(' ').next().unwrap();
        apply(&mut world, json!({"upgrade": {"mode": "LastState", "allowDroppedState": revision}})).await;
        assert_eq!((lineage(&world), events(&world, "StateDropped").len()), (2, 1));
        held(&mut world, sql("SELECT 1 GROUP BY c"), "StateWouldBeDropped").await;
        apply(&mut world, sql(OTHER)).await;
        assert_eq!((lineage(&world), world.server.state().epochs.clone()), (2, vec![1, 2]));
    }
}

fn share(world: &World, name: &str, text: &str) {
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a.sql": text}});
    world.server.apply("configmaps", map);
}

fn including(name: &str) -> Value {
    json!({"sql": {"include": [{"name": name, "key": "a.sql"}], "inline": "SELECT 3"}})
}

/// Changes the included statements, and waits until they run.
async fn apply_shared(world: &mut World, text: &str) {
    let before = status(world)["deployed"]["revision"].clone();
    share(world, "team", text);
    world.until("the new statements run", |server| job(server)["status"]["deployed"]["revision"] != before).await;
    apply(world, json!({})).await;
}

#[tokio::test]
async fn an_edit_of_an_include_drops_state_only_if_the_manifest_agrees() {
    for default_mode in [None, Some(UpgradeMode::Stateless)] {
        let mut world = new_world();
        let context = std::sync::Arc::into_inner(world.context).unwrap();
        world.context = context.with_default_upgrade_mode(default_mode).into();
        share(&world, "team", FIRST);
        start(&mut world, including("team")).await;
        apply_shared(&mut world, FITTING).await;
        assert_eq!(lineage(&world), 1);

        let pods = pod_uids(&world.server);
        share(&world, "team", OTHER);
        let message = until_stalled(&mut world, "StateWouldBeDropped").await;
        assert!(message.contains("the included team/a.sql"), "{message}");

        // Another change of the manifest is no consent.
        world.change(json!({"resources": {"memory": "2Gi"}}));
        world.passes(20).await;
        let message = until_stalled(&mut world, "StateWouldBeDropped").await;
        assert_eq!((lineage(&world), pod_uids(&world.server)), (1, pods));

        apply(&mut world, json!({"upgrade": {"allowDroppedState": message.rsplit(' ').next().unwrap()}})).await;
        assert_eq!(lineage(&world), 2);

        share(&world, "next", "SELECT 1 GROUP BY c");
        apply(&mut world, including("next")).await;
        assert_eq!(lineage(&world), 3, "the manifest has chosen other statements");
    }
}

#[tokio::test]
async fn a_stateless_job_follows_an_edit_of_an_include() {
    let mut world = new_world();
    share(&world, "team", FIRST);
    world.change(mode("Stateless"));
    start(&mut world, including("team")).await;
    apply_shared(&mut world, OTHER).await;
    assert_eq!(lineage(&world), 2);
}

#[tokio::test]
async fn the_default_mode_applies_only_to_jobs_that_can_keep_state() {
    let with_default = |mut world: World| {
        let context = std::sync::Arc::into_inner(world.context).unwrap();
        world.context = context.with_default_upgrade_mode(Some(UpgradeMode::LastState)).into();
        world
    };
    let mut world = with_default(running(json!({})).await);
    world.change(sql(OTHER));
    until_stalled(&mut world, "StateWouldBeDropped").await;

    let mut world = with_default(new_world());
    apply(&mut world, sql(FIRST)).await;
    apply(&mut world, sql(OTHER)).await;
    assert_eq!(events(&world, "StartedEmpty").len(), 1);
}

#[tokio::test]
async fn workers_that_find_other_state_than_the_check_wait_for_consent_too() {
    let mut world = running(mode("LastState")).await;
    world.change(json!({"state": "Suspended"}));
    world.until_ready("Suspended").await;
    for part in world.server.state().workers.ordered.stored.values_mut() {
        part.statements = OTHER.to_owned();
    }
    world.change(json!({"state": "Running", "sql": {"inline": FITTING}}));

    let message = until_stalled(&mut world, "StartRefused").await;
    let revision = status(&world)["deployed"]["revision"].clone();
    assert!(message.contains(revision.as_str().unwrap()), "{message}");

    apply(&mut world, json!({"upgrade": {"mode": "LastState", "allowDroppedState": revision}})).await;
    assert_eq!(lineage(&world), 2);
}

#[tokio::test]
async fn a_stop_that_times_out_resumes_from_the_last_checkpoint() {
    let mut world = running(mode("LastState")).await;
    world.server.state().workers.drains_for_ms = 10_000_000;
    apply(&mut world, sql(FITTING)).await;
    assert_eq!((lineage(&world), events(&world, "StopIncomplete").len()), (1, 1));
}

#[tokio::test]
async fn a_bad_change_is_rolled_back_with_its_state_and_its_size() {
    let upgrade = json!({"mode": "LastState", "rollback": "Automatic", "progressDeadlineSeconds": 20});
    for change in [
        json!({"sql": {"inline": "SELECT fails GROUP BY a"}}),
        json!({"sql": {"inline": "SELECT fails GROUP BY a"}, "replicas": 3}),
    ] {
        let mut world = running(json!({"upgrade": upgrade, "replicas": 2})).await;
        world.change(change);
        until_stalled(&mut world, "RolledBack").await;
        world.until("done", |server| job(server)["status"]["state"]["order"]["stage"] == "Done").await;
        world.passes(3).await;
        assert_eq!(world.server.state().workers.running(), [(WorkerState::Running, FIRST); 2]);
        assert_eq!((lineage(&world), worker_claims(&world).len()), (1, 2));
        let history = status(&world)["history"].clone();
        assert_eq!([0, 1, 2].map(|n| history[n]["wasReady"].clone()), [true, false, true].map(Value::from), "{history:#}");
    }
}

#[tokio::test]
async fn a_job_that_was_rolled_back_has_no_second_snapshot_and_can_be_suspended_and_resumed() {
    let mut world =
        running(json!({"upgrade": {"mode": "Savepoint", "rollback": "Automatic", "progressDeadlineSeconds": 20}})).await;
    world.change(sql("SELECT fails GROUP BY a"));
    until_stalled(&mut world, "RolledBack").await;

    let before = world.server.names(SNAPSHOTS);
    world.until("done", |server| job(server)["status"]["state"]["order"]["stage"] == "Done").await;
    assert_eq!(world.server.names(SNAPSHOTS), before);

    for state in ["Suspended", "Running"] {
        world.change(json!({"state": state}));
        world.until(state, |server| job(server)["status"]["phase"] == state).await;
    }
    assert_eq!(world.server.state().workers.running(), [(WorkerState::Running, FIRST)]);
    assert_eq!((lineage(&world), &condition(&job(&world.server), "Stalled")["reason"]), (1, &json!("RolledBack")));
}

#[tokio::test]
async fn a_change_that_has_committed_its_dropped_state_is_not_rolled_back() {
    let mut world = running(json!({"upgrade": {"rollback": "Automatic", "progressDeadlineSeconds": 20}})).await;
    let stable = status(&world)["stableRevision"].clone();
    world.server.state().workers.ordered.holds_checkpoints = true;
    world.change(sql(OTHER));
    world.until_ready("Running").await;

    // Its run ends right after its first checkpoint, so the operator never sees it run with one.
    world.server.state().workers.ordered.holds_checkpoints = false;
    world.server.live();
    world.server.state().workers.set(WorkerState::Starting);
    world.server.live();
    world.until("the commit", |server| job(server)["status"]["state"]["revision"] != stable).await;
    world.server.state().workers.fail_with = Some("TR-2002: division by zero");
    world.server.state().workers.set(WorkerState::Failed);
    world.until("a warning", |server| condition(&job(server), "Warning")["reason"] == "RollbackUnsafe").await;

    let warning = condition(&job(&world.server), "Warning").to_string();
    assert!(warning.contains(stable.as_str().unwrap()) && warning.contains("dropped its state"), "{warning}");

    world.advance(60);
    world.passes(5).await;
    assert!(events(&world, "RollbackStarted").is_empty() && !events(&world, "RollbackUnsafe").is_empty());
    assert_ne!(status(&world)["deployed"]["revision"], stable);
}

#[tokio::test]
async fn a_volume_that_only_its_pod_still_holds_is_a_warning_and_holds_changes_back() {
    let mut world = running(json!({})).await;
    let set_phase = |world: &World, phase: &str| {
        let key = (CLAIMS.to_owned(), "shop".to_owned(), "work-orders-0".to_owned());
        world.server.state().objects.get_mut(&key).unwrap()["status"]["phase"] = json!(phase);
    };
    set_phase(&world, "Lost");
    world.until("a warning", |server| condition(&job(server), "Warning")["reason"] == "VolumeLost").await;

    let message = held(&mut world, sql(FITTING), "VolumeLost").await;
    assert!(message.contains("work-orders-0") && !events(&world, "VolumeLost").is_empty(), "{message}");

    set_phase(&world, "Bound");
    world.advance(600);
    apply(&mut world, json!({})).await;
    assert_eq!(lineage(&world), 1);
}

#[tokio::test]
async fn a_change_that_is_taken_back_before_its_first_checkpoint_leaves_no_trace() {
    let mut world = running(json!({})).await;
    world.server.state().workers.ordered.holds_checkpoints = true;
    world.change(sql(OTHER));
    world.until_ready("Running").await;
    assert_eq!(lineage(&world), 2);
    world.change(sql(FIRST));
    world.until_ready("Running").await;
    assert_eq!(lineage(&world), 1, "a drain would have committed the empty state");
}

#[tokio::test]
async fn an_image_that_can_not_read_the_checkpoint_is_refused_in_every_mode() {
    for more in [json!({}), mode("Stateless"), mode("Savepoint")] {
        let mut world = running(more).await;
        let message = held(&mut world, json!({"image": "old:1"}), "CheckpointUnreadable").await;
        assert!(message.contains("format 4") && message.contains("old:1"), "{message}");
    }
}

#[tokio::test]
async fn a_job_of_format_3_is_edited_on_its_image_and_cannot_return_to_it_from_format_4() {
    let mut world = new_world();
    world.server.state().workers.ordered.has_format_3 = true;
    start(&mut world, json!({"image": "tiderace:0.2", "upgrade": {"mode": "LastState"}})).await;
    apply(&mut world, sql(FITTING)).await;
    world.server.state().workers.ordered.has_format_3 = false;
    apply(&mut world, json!({"image": "tiderace:0.3"})).await;
    assert_eq!((lineage(&world), &status(&world)["state"]["checkpointFormat"]), (1, &json!(4)));

    world.server.state().workers.ordered.has_format_3 = true;
    held(&mut world, json!({"image": "tiderace:0.2"}), "CheckpointUnreadable").await;
}

/// A job as the last release left it, with a checkpoint.
async fn released(more: Value) -> World {
    let mut world = new_world();
    world.server.state().workers.take_checkpoints = true;
    world.change(json!({"sql": {"inline": FIRST}, "image": "old:1", "storage": {"size": "1Gi"}}));
    apply(&mut world, more).await;

    let mut old = job(&world.server);
    for field in ["workers", "state", "history", "plan"] {
        old["status"].as_object_mut().unwrap().remove(field);
    }
    old["status"]["deployed"]["rendererVersion"] = json!(2);
    world.server.apply(JOBS, old);

    let claim = world.server.get(CLAIMS, "work-orders-0").unwrap();
    world.server.state().workers.ordered.leave(claim["metadata"]["uid"].as_str().unwrap(), FIRST);

    let set = world.server.get("statefulsets.apps", "orders");
    world.restart();
    world.passes(10).await;
    assert_eq!((world.server.get("statefulsets.apps", "orders"), world.server.state().epochs.clone()), (set, vec![1]));

    world
}

#[tokio::test]
async fn the_first_change_of_a_released_job_keeps_its_state() {
    let mut world = released(json!({})).await;
    let before = status(&world)["deployed"]["revision"].clone();
    apply(&mut world, json!({"image": "tiderace:2", "sql": {"inline": FITTING}})).await;
    let pod = world.server.get("pods", "orders-0").unwrap();
    assert!(pod["spec"]["volumes"].as_array().unwrap().iter().any(|volume| volume["configMap"]["name"] == before));
    assert!(order_of(&pod).unwrap().expects_state);
    assert_eq!((lineage(&world), &status(&world)["history"][0]["revision"]), (1, &before));
    held(&mut world, json!({"image": "old:1", "sql": {"inline": FIRST}}), "CheckpointUnreadable").await;
}

#[tokio::test]
async fn a_released_job_is_rolled_back_to_its_image_until_the_new_one_has_a_checkpoint() {
    let mut world = released(json!({"upgrade": {"rollback": "Automatic", "progressDeadlineSeconds": 20}})).await;
    world.change(json!({"image": "tiderace:2", "sql": {"inline": "SELECT fails GROUP BY a"}}));
    until_stalled(&mut world, "RolledBack").await;
    world.until("it runs", |server| condition(&job(server), "Running")["status"] == "True").await;
    assert_eq!(status(&world)["deployed"]["image"], "old:1");
}

#[tokio::test]
async fn an_older_image_still_starts_a_changed_job_empty_and_that_is_said() {
    let mut world = released(json!({})).await;
    apply(&mut world, sql(FITTING)).await;
    assert_eq!(condition(&job(&world.server), "StateDropped")["status"], "True");
    world.passes(2).await;
    held(&mut world, json!({"sql": {"inline": FIRST}, "upgrade": {"mode": "LastState"}}), "StateWouldBeDropped").await;
    held(&mut world, json!({"restoreFrom": {"uri": "s3://b/a", "mode": "Rewind"}}), "RestoreRefused").await;
}

#[tokio::test]
async fn rescaling_keeps_the_state_and_removes_the_volumes_that_are_left_over() {
    let mut world = running(mode("LastState")).await;
    for replicas in [3, 2, 1] {
        apply(&mut world, json!({"replicas": replicas})).await;
        assert_eq!(world.server.state().workers.running(), vec![(WorkerState::Running, FIRST); replicas]);
        assert_eq!((lineage(&world), worker_claims(&world).len()), (1, replicas));
        assert_eq!(status(&world)["workers"]["ready"], format!("{replicas}/{replicas}"));
    }

    assert_eq!(world.server.state().epochs, [1, 2, 2, 2, 3, 3, 3, 4, 4]);
    assert!(events(&world, "Restarting").is_empty() && events(&world, "StopIncomplete").is_empty());
}

#[tokio::test]
async fn a_slow_rescale_misses_no_worker() {
    let mut world = running(json!({"replicas": 2})).await;
    world.server.state().workers.fetching = Some(2);
    world.change(json!({"replicas": 3}));
    world.until("the new pods", |server| server.state().workers.running().len() == 3).await;
    world.passes(5).await;
    world.advance(60);
    world.passes(5).await;

    let ready = condition(&job(&world.server), "Ready");
    assert!(ready["status"] == "False" && ready.to_string().contains("orders-2 is loading its state"), "{ready}");

    world.server.state().workers.fetching = None;
    apply(&mut world, json!({})).await;
    assert_eq!((lineage(&world), events(&world, "WorkerMissing")), (1, Vec::new()));
}

/// An autoscaler sees only what the definition's `scale` subresource points to, and measures the pods that its selector matches.
#[tokio::test]
async fn an_autoscaler_finds_the_workers_and_rescales_them() {
    let definition = json!(tiderace_crds::definitions()[0]);
    let scale = &definition["spec"]["versions"][0]["subresources"]["scale"];
    let path = |name: &str| scale[name].as_str().unwrap().replace('.', "/");
    let selected = |server: &ApiServer| {
        let selector = job(server).pointer(&path("labelSelectorPath")).unwrap().as_str().unwrap().to_owned();
        let matches = |pod: &Value| {
            let mut labels = selector.split(',').map(|label| label.split_once('=').unwrap());
            labels.all(|(key, value)| pod["metadata"]["labels"][key] == value)
        };

        let pods: Vec<Value> = server.names("pods").iter().filter_map(|name| server.get("pods", name)).filter(matches).collect();
        for pod in &pods {
            assert_eq!(pod["spec"]["containers"][0]["args"][0], "serve", "the selector matches {}", pod["metadata"]["name"]);
            assert!(!pod["spec"]["containers"][0]["resources"]["requests"]["cpu"].is_null(), "utilization needs a request");
        }

        pods.len()
    };
    let mut world = running(mode("LastState")).await;

    // It changes its mind while the first rescale is under way.
    for sizes in [&[3][..], &[4, 2]] {
        for replicas in sizes {
            let mut scaled = job(&world.server);
            *scaled.pointer_mut(&path("specReplicasPath")).unwrap() = json!(replicas);
            world.server.apply(JOBS, scaled);
            world.until("it begins", |server| selected(server) > 0 && job(server)["status"]["operation"].is_object()).await;
        }

        apply(&mut world, json!({})).await;
        world.passes(3).await;
        let wanted = sizes[sizes.len() - 1];
        assert_eq!(job(&world.server).pointer(&path("statusReplicasPath")), Some(&json!(wanted)));
        assert_eq!((selected(&world.server), lineage(&world)), (wanted, 1));
    }
}

#[tokio::test]
async fn donors_stay_until_the_first_checkpoint_and_volumes_with_output_for_good() {
    let mut world = running(json!({"replicas": 3, "sql": {"inline": "SELECT filesystem GROUP BY a"}})).await;
    world.server.state().workers.ordered.holds_checkpoints = true;
    world.change(json!({"replicas": 2}));
    world.until_ready("Running").await;
    world.passes(20).await;
    assert_eq!(world.server.state().workers.running().len(), 3);

    world.server.state().workers.ordered.holds_checkpoints = false;
    apply(&mut world, json!({})).await;
    world.passes(3).await;
    assert_eq!(world.server.state().workers.running().len(), 2);
    assert_eq!((worker_claims(&world).len(), events(&world, "VolumesKept").len()), (3, 1));
}

#[tokio::test]
async fn surplus_volumes_of_an_earlier_job_are_kept() {
    let retained = |replicas: u32| json!({"sql": {"inline": FIRST}, "replicas": replicas, "storage": {"size": "1Gi"}});
    let mut world = new_world();
    apply(&mut world, retained(2)).await;
    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    apply(&mut world, retained(1)).await;
    assert_eq!((lineage(&world), worker_claims(&world).len(), events(&world, "VolumesKept").len()), (1, 2, 1));
}

#[tokio::test]
async fn a_check_on_a_lost_node_is_replaced() {
    let mut world = running(json!({})).await;
    world.change(json!({"image": "missing"}));
    let check_pod = |server: &ApiServer| server.names("pods").into_iter().find(|name| name.ends_with("-x"));
    world.until("it is checked", |server| check_pod(server).is_some()).await;
    let name = check_pod(&world.server).unwrap();
    let check =
        |server: &ApiServer| server.get("jobs.batch", name.trim_end_matches("-x")).map(|job| job["metadata"]["uid"].clone());
    let first = check(&world.server);

    // Evicted, but no kubelet confirms its end.
    let mut lost = world.server.get("pods", &name).unwrap();
    lost["metadata"]["name"] = json!("lost");
    lost["metadata"]["finalizers"] = json!(["example.com/no-kubelet"]);
    world.server.state().put(&("pods".into(), "shop".into(), "lost".into()), lost, false);
    world.server.delete("pods", "lost");
    world.until("it is checked again", |server| check(server).is_some() && check(server) != first).await;
    let second = check(&world.server);
    world.passes(30).await;
    assert!(world.server.get("pods", "lost").is_some());
    assert_eq!((check(&world.server), &condition(&job(&world.server), "Ready")["reason"]), (second, &json!("ImagePullFailed")));
}

#[tokio::test]
async fn a_scale_up_whose_pods_found_no_node_is_taken_back_without_them() {
    let mut world = running(mode("LastState")).await;
    world.change(json!({"replicas": 3}));
    world.until("the change begins", |server| job(server)["status"]["operation"].is_object()).await;
    world.server.state().workers.no_room = true;
    world.until("it says so", |server| condition(&job(server), "Ready")["reason"] == "PodUnschedulable").await;

    world.server.state().workers.has_planner = true;
    world.change(json!({"replicas": 1}));
    world.until("the old size", |server| job(server)["status"]["workers"]["count"] == 1).await;
    assert_eq!(world.server.get("statefulsets.apps", "orders").unwrap()["spec"]["replicas"], 1);

    world.server.state().workers.no_room = false;
    apply(&mut world, json!({})).await;
    assert_eq!((lineage(&world), worker_claims(&world).len()), (1, 1));
}

#[tokio::test]
async fn history_is_bounded_and_keeps_its_manifests() {
    let mut world = running(json!({})).await;
    for n in 0..15 {
        apply(&mut world, sql(&format!("SELECT {n} + 1 GROUP BY a"))).await;
    }
    let history = status(&world)["history"].as_array().unwrap().clone();
    assert_eq!(history.len(), 10);
    assert!(history.iter().all(|entry| world.server.get("configmaps", entry["revision"].as_str().unwrap()).is_some()));
    assert!(world.server.names("configmaps").len() <= 14, "{:?}", world.server.names("configmaps"));
}

#[tokio::test]
async fn each_value_of_restore_from_is_applied_once() {
    let mut world = running(json!({})).await;
    world.server.state().workers.ordered.snapshot = 7;
    let message = held(&mut world, json!({"restoreFrom": {"uri": "s3://b/a"}}), "RestoreRefused").await;
    assert!(message.contains("Rewind"), "{message}");

    held(&mut world, json!({"restoreFrom": {"uri": "s3://b/a", "mode": "Fork"}}), "RestoreRefused").await;
    let from = |nonce: &str| json!({"restoreFrom": {"uri": "s3://b/a", "mode": "Rewind", "nonce": nonce}});
    for (change, restores) in
        [(from("1"), 1), (sql(FITTING), 1), (from("2"), 2), (from("1"), 2), (json!({"restoreFrom": null}), 2)]
    {
        apply(&mut world, change).await;
        assert_eq!((lineage(&world), world.server.state().workers.ordered.restores.len()), (7, restores));
    }

    assert_eq!(status(&world)["epoch"], 4);
}

#[tokio::test]
async fn a_lost_volume_is_not_restored_again_unasked_but_on_request() {
    let from = |nonce: &str| json!({"restoreFrom": {"uri": "s3://b/a", "nonce": nonce}});
    let mut world = running(from("1")).await;
    world.server.state().workers.ordered.stored.clear();
    world.server.state().remove(&("pods".into(), "shop".into(), "orders-0".into()));
    until_stalled(&mut world, "StateLost").await;
    assert_eq!(world.server.state().workers.ordered.restores.len(), 1);
    apply(&mut world, from("2")).await;
    assert_eq!(world.server.state().workers.ordered.restores.len(), 2);
}

#[tokio::test]
async fn a_restore_waits_for_its_snapshot_while_the_job_runs() {
    let mut world = running(json!({})).await;
    world.change(json!({"restoreFrom": {"snapshot": "tomorrow", "mode": "Rewind"}}));
    world.passes(10).await;
    assert_eq!(condition(&job(&world.server), "Ready")["reason"], "SnapshotNotReady");
    assert_eq!(world.server.state().epochs, [1]);
}

fn request_snapshot(world: &World, name: &str) {
    let spec = json!({"jobRef": {"name": "orders"}, "uri": "s3://b"});
    let snapshot =
        json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingSnapshot", "metadata": {"name": name}, "spec": spec});
    world.server.apply(SNAPSHOTS, snapshot);
}

#[tokio::test]
async fn a_recreated_job_waits_for_a_snapshot_only_if_its_volume_has_not_restored_it() {
    let manifest = |nonce: &str| {
        let from = json!({"snapshot": "good", "mode": "Rewind", "nonce": nonce});
        json!({"sql": {"inline": FIRST}, "storage": {"size": "1Gi", "retention": "Retain"}, "restoreFrom": from})
    };

    let restores = |world: &World| world.server.state().workers.ordered.restores.len();
    let mut world = running(json!({})).await;
    request_snapshot(&world, "good");
    with_snapshots(&mut world, "it is complete", |server| is_complete(server, "good")).await;
    apply(&mut world, manifest("1")).await;
    apply(&mut world, json!({"resources": {"cpu": 2}})).await;
    assert_eq!(status(&world)["state"]["order"]["appliedRestores"][1], status(&world)["state"]["restored"][0]);

    let key = (SNAPSHOTS.to_owned(), "shop".to_owned(), "good".to_owned());
    let snapshot = world.server.get(SNAPSHOTS, "good").unwrap();
    world.server.state().remove(&key);

    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    apply(&mut world, manifest("1")).await;
    assert_eq!(restores(&world), 1);

    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    world.change(manifest("2"));
    world.until("it waits", |server| condition(&job(server), "Ready")["reason"] == "SnapshotNotReady").await;
    world.passes(5).await;
    assert_eq!((restores(&world), &condition(&job(&world.server), "Running")["status"]), (1, &json!("False")));

    world.server.state().put(&key, snapshot, false);
    apply(&mut world, json!({})).await;
    assert_eq!(restores(&world), 2);
}

#[tokio::test]
async fn consent_to_stale_rows_reaches_the_workers_and_restores_nothing_again() {
    let mut world = new_world();
    world.server.state().workers.ordered.stranger = Some("old/orders".to_owned());
    let from = |consent: bool| json!({"restoreFrom": {"newestIn": "s3://b/shop", "mode": "Rewind", "allowStaleRows": consent}});
    world.change(json!({"sql": {"inline": FIRST}, "storage": {"size": "1Gi"}}));
    world.change(from(false));
    assert!(until_stalled(&mut world, "StartRefused").await.contains("TR-4013"));
    world.change(from(true));
    world.until("a new order", |server| job(server)["status"]["state"]["order"]["restore"]["allowStaleRows"] == true).await;
    apply(&mut world, json!({"upgrade": {"takeOverFrom": "old/orders"}})).await;
    let order = order_of(&world.server.get("pods", "orders-0").unwrap()).unwrap();
    assert_eq!((order.owner.as_deref(), order.restore.unwrap().newest_of.as_deref()), (Some("shop/orders"), Some("orders")));

    let epoch = status(&world)["epoch"].clone();
    apply(&mut world, from(false)).await;
    assert_eq!(status(&world)["epoch"], epoch);
    assert_eq!(world.server.state().workers.ordered.restores, ["s3://b/shop"]);
}

#[tokio::test]
async fn rescales_do_not_expire_the_snapshot_of_dropped_state() {
    let mut world = running(json!({"upgrade": {"mode": "Savepoint"}, "snapshots": {"keep": 1, "uri": "s3://b"}})).await;
    let message = held(&mut world, sql(OTHER), "StateWouldBeDropped").await;
    let consent = json!({"upgrade": {"mode": "Savepoint", "allowDroppedState": message.rsplit(' ').next()}});
    let mut names = Vec::new();
    for change in [consent, json!({"replicas": 2}), json!({"replicas": 1})] {
        apply(&mut world, change).await;
        let name = status(&world)["state"]["order"]["snapshot"].as_str().unwrap().to_owned();
        with_snapshots(&mut world, "it is complete", |server| is_complete(server, &name)).await;
        names.push(name);
        world.advance(10);
    }

    with_snapshots(&mut world, "one has expired", |server| server.get(SNAPSHOTS, &names[1]).is_none()).await;
    assert!(is_complete(&world.server, &names[0]) && is_complete(&world.server, &names[2]));
}

#[tokio::test]
async fn a_foreground_deletion_takes_the_final_snapshot_and_one_that_orphans_leaves_the_workers() {
    use crate::api_server::Propagation;

    for (propagation, snapshots, sets) in [(Propagation::Foreground, 1, 0), (Propagation::Orphan, 0, 1)] {
        let mut world = running(json!({})).await;
        world.change(json!({"snapshots": {"onDeletion": true, "deletionPolicy": "Retain"}}));
        world.passes(5).await;
        world.server.delete_by(JOBS, "orders", propagation);
        with_snapshots(&mut world, "gone", |server| server.get(JOBS, "orders").is_none()).await;
        world.passes(5).await;

        let names = world.server.names(SNAPSHOTS);
        let is_kept = |name: &&String| world.server.get(SNAPSHOTS, name).unwrap()["spec"]["deletionPolicy"] == "Retain";
        assert_eq!(names.iter().filter(|name| is_complete(&world.server, name)).filter(is_kept).count(), snapshots, "{names:?}");
        assert_eq!(world.server.names("statefulsets.apps").len(), sets, "{propagation:?}");
        assert!(world.server.names("configmaps").iter().all(|name| !name.starts_with("tiderace-job-")));
    }
}

#[tokio::test]
async fn the_budget_lets_all_workers_go_while_one_has_no_node() {
    let mut world = running(json!({"replicas": 2})).await;
    let allows = |most: Value| move |server: &_| budget_of(server) == most;
    world.server.state().workers.no_room = true;
    world.server.state().remove(&("pods".into(), "shop".into(), "orders-1".into()));
    world.until("the budget is lifted", allows(json!("100%"))).await;
    world.server.state().workers.no_room = false;
    world.until("the budget is back", allows(json!(1))).await;
}

fn budget_of(server: &crate::api_server::ApiServer) -> Value {
    server.get("poddisruptionbudgets.policy", "orders").unwrap()["spec"]["maxUnavailable"].clone()
}

#[tokio::test]
async fn a_deletion_without_its_final_snapshot_keeps_the_volumes() {
    let mut world = running(json!({"snapshots": {"onDeletion": true}})).await;
    world.change(json!({"state": "Suspended"}));
    world.until_ready("Suspended").await;
    world.server.delete(JOBS, "orders");
    world.until_gone().await;
    assert_eq!((worker_claims(&world).len(), events(&world, "FinalSnapshotSkipped").len()), (1, 1));
}

#[tokio::test]
async fn the_service_for_clients_follows_the_work_of_worker_0() {
    let mut world = new_world();
    world.server.state().workers.ordered.is_shared = true;
    start(&mut world, json!({"replicas": 3, "config": {"checkpoint.directory": "s3://b/orders"}, "serving": {}})).await;

    let selects = |server: &ApiServer, pod: &str| {
        server.get("services", "orders-sql").unwrap()["spec"]["selector"]["statefulset.kubernetes.io/pod-name"] == pod
    };
    assert!(selects(&world.server, "orders-0"));

    world.server.state().workers.no_room = true;
    world.server.state().remove(&("pods".into(), "shop".into(), "orders-0".into()));
    world.until("clients reach the standby", |server| selects(server, "orders-1")).await;
    assert_eq!(status(&world)["serving"]["standbyPod"], "orders-1");

    world.server.state().workers.no_room = false;
    world.until("they reach the first pod again", |server| selects(server, "orders-0")).await;
}

#[tokio::test]
async fn a_rescale_waits_while_a_hosted_worker_has_no_node() {
    let mut world = new_world();
    world.server.state().workers.ordered.is_shared = true;
    start(&mut world, json!({"replicas": 3, "config": {"checkpoint.directory": "s3://b/orders"}})).await;
    world.server.state().workers.no_room = true;

    world.server.state().remove(&("pods".into(), "shop".into(), "orders-2".into()));
    world.until("hosted", |server| condition(&job(server), "WorkerMissing")["reason"] == "HostedBySurvivor").await;
    world.change(json!({"replicas": 4}));
    world.until("it waits", |server| condition(&job(server), "Ready")["reason"] == "WorkerUnavailable").await;
    assert_eq!((&status(&world)["phase"], &status(&world)["epoch"]), (&json!("Running"), &json!(1)));

    world.server.state().workers.no_room = false;
    world.until("the change is made", |server| job(server)["status"]["epoch"] == 2).await;
}

#[tokio::test]
async fn with_checkpoints_in_a_bucket_a_lost_worker_is_hosted_and_comes_back() {
    let mut world = new_world();
    world.server.state().workers.ordered.is_shared = true;
    start(&mut world, json!({"replicas": 3, "config": {"checkpoint.directory": "s3://b/orders"}})).await;
    world.server.state().workers.cut_off("orders-2");
    world.until("hosted", |server| condition(&job(server), "WorkerMissing")["reason"] == "HostedBySurvivor").await;
    assert_eq!(
        (&status(&world)["phase"], &condition(&job(&world.server), "Ready")["status"]),
        (&json!("Running"), &json!("True"))
    );

    // A check's pod would find no node either.
    world.server.state().workers.no_room = true;
    world.change(json!({"replicas": 4}));
    world.until("it waits", |server| condition(&job(server), "Ready")["reason"] == "WorkerUnavailable").await;
    assert!(world.server.names("jobs.batch").is_empty());

    world.server.state().workers.no_room = false;
    world.change(json!({"replicas": 3}));

    world.server.delete(CLAIMS, "work-orders-2");
    world.server.state().remove(&("pods".into(), "shop".into(), "orders-2".into()));
    world.server.state().workers.silent.clear();
    world.restart();
    world.until("back", |server| condition(&job(server), "WorkerMissing").is_null()).await;
    world.until_ready("Running").await;
    assert_eq!((lineage(&world), &status(&world)["epoch"]), (1, &json!(1)));
    assert_eq!((events(&world, "HostedBySurvivor").len(), events(&world, "StateReset").len()), (1, 0));

    apply(&mut world, json!({"replicas": 2})).await;
    assert_eq!(world.server.state().epochs, [1, 1, 1, 1, 2, 2], "a bucket needs no donors");
}

#[tokio::test]
async fn workers_that_began_empty_and_outlive_another_report_no_lost_state() {
    let mut world = running(json!({"replicas": 3})).await;
    world.passes(30).await;
    world.server.delete("pods", "orders-2");
    world.until("it is counted", |server| job(server)["status"]["restarts"]["lastTime"].is_string()).await;
    world.until_ready("Running").await;
    assert_eq!(condition(&job(&world.server), "Running")["message"], "the job is running");
    assert_eq!((lineage(&world), events(&world, "StateReset").len()), (1, 0));
}

#[tokio::test]
async fn a_job_that_has_run_outlasts_an_outage_of_its_server() {
    outlasts("TR-3006 (outage): no response within 300s").await;
    outlasts("TR-3006: cannot connect to the broker kafka:9092").await;
}

async fn outlasts(failure: &'static str) {
    let mut world = new_world();
    apply(&mut world, json!({"restartPolicy": {"maxRestarts": 1}})).await;
    world.server.state().workers.fail_with = Some(failure);
    world.server.state().remove(&("pods".into(), "shop".into(), "orders-0".into()));
    world.passes(100).await;

    assert!(
        status(&world)["outcome"].is_null() && status(&world)["restarts"]["count"].as_u64() > Some(5),
        "{:#}",
        status(&world)
    );

    world.server.state().workers.fail_with = None;
    world.until_ready("Running").await;
}

#[tokio::test]
async fn advice_is_written_with_the_row_counts() {
    let mut timeline = Timeline::new();
    timeline.world.server.state().workers.ordered.is_on = true;
    timeline.world.server.state().workers.busy_percent = Some(100);
    timeline.apply("orders", json!({"replicas": 2, "storage": {"size": "1Gi"}}));
    timeline.run(Duration::from_secs(120), |_| false).await;

    let calls = timeline.world.server.state().calls;
    timeline.run(Duration::from_secs(900), |_| false).await;

    let status = status(&timeline.world);
    assert_eq!((&status["advice"]["replicas"], &status["advice"]["reason"]), (&json!(3), &json!("Overloaded")), "{status:#}");
    assert_eq!(status["state"]["lastCheckpoint"]["version"], 9);

    let asked = timeline.world.server.state().asked[calls..].to_vec();
    assert!(asked.len() <= 4, "one write each five minutes: {asked:?}");
}

/// Every step that a change has: an upgrade with its snapshot, a rescale with a donor, the final snapshot, and a restore from it.
async fn life(world: &mut World) {
    start(world, json!({"replicas": 2, "upgrade": {"mode": "Savepoint"}, "snapshots": {"onDeletion": true}})).await;
    apply(world, json!({"replicas": 1, "sql": {"inline": FITTING}})).await;
    let [upgrade] = &world.server.names(SNAPSHOTS)[..] else { panic!("{:?}", world.server.names(SNAPSHOTS)) };
    with_snapshots(world, "the snapshot before the upgrade", |server| is_complete(server, upgrade)).await;
    assert_eq!((lineage(world), worker_claims(world).len()), (1, 1));

    world.server.delete(JOBS, "orders");
    with_snapshots(world, "gone", |server| server.get(JOBS, "orders").is_none()).await;
    let last = world.server.names(SNAPSHOTS).into_iter().find(|name| name.starts_with("orders-final-")).unwrap();
    assert!(is_complete(&world.server, &last) && worker_claims(world).is_empty());

    world.server.state().workers.ordered.snapshot = 1;
    start(world, json!({"restoreFrom": {"snapshot": last}})).await;
    assert_eq!((lineage(world), world.server.state().workers.ordered.restores.len()), (1, 1));
    assert!(!world.server.names("jobs.batch").iter().any(|name| name.contains("-restore-")));
}

#[tokio::test]
async fn the_operator_may_die_in_every_step_of_a_change() {
    let mut world = new_world();
    // To die before a write is to die after the one before it. Other tests cover the writes of settings.
    world.server.state().dies_at = Some(|asked| {
        let is_step = ["streaming", "statefulsets", CLAIMS, "jobs"].iter().any(|kind| asked.resource.starts_with(kind));
        is_step && !matches!(asked.verb, "get" | "list")
    });
    life(&mut world).await;

    let deaths = world.server.state().deaths.len();
    assert!(deaths > 50, "{deaths} deaths");
}

#[derive(Clone, Debug)]
enum Happening {
    Change(Value),
    /// The operator dies after so many calls.
    Die(usize),
    /// The cluster lives on without an operator.
    Absence(usize),
    HoldCheckpoints(bool),
    LosePod(u8),
}

fn happening() -> impl Strategy<Value = (Happening, usize)> {
    let statements = prop::sample::select(vec![FIRST, FITTING, OTHER, "SELECT fails GROUP BY a"]);
    let happening = prop_oneof![
        3 => statements.prop_map(|text| Happening::Change(sql(text))),
        4 => (1..=3).prop_map(|replicas| Happening::Change(json!({"replicas": replicas}))),
        1 => prop::sample::select(vec!["Running", "Running", "Suspended"]).prop_map(|state| Happening::Change(json!({"state": state}))),
        2 => (1_usize..80).prop_map(Happening::Die),
        2 => (1_usize..6).prop_map(Happening::Absence),
        1 => any::<bool>().prop_map(Happening::HoldCheckpoints),
        1 => (0_u8..3).prop_map(Happening::LosePod),
    ];
    (happening, 0_usize..14)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: rounds(4, 12), rng_seed: RngSeed::Fixed(26), ..ProptestConfig::default() })]

    /// However changes overtake each other and wherever the operator dies, state is never dropped without consent.
    #[test]
    fn no_history_of_changes_loses_state(history in prop::collection::vec(happening(), 1..12), is_automatic in any::<bool>()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let rollback = if is_automatic { "Automatic" } else { "Never" };
            let upgrade = json!({"mode": "LastState", "rollback": rollback, "progressDeadlineSeconds": 10});

            let mut world = running(json!({"replicas": 2, "upgrade": upgrade})).await;
            for (happening, passes) in history {
                match happening {
                    Happening::Change(change) => world.change(change),
                    Happening::Die(calls) => {
                        let mut state = world.server.state();
                        state.fault = Fault::DiesAfter(state.calls + calls);
                    }
                    Happening::Absence(turns) => {
                        for _ in 0..turns {
                        world.server.live();
                    }
                    }
                    Happening::HoldCheckpoints(holds) => world.server.state().workers.ordered.holds_checkpoints = holds,
                    Happening::LosePod(n) if world.server.get("pods", &format!("orders-{n}")).is_some() => {
                        world.server.delete("pods", &format!("orders-{n}"));
                    }
                    Happening::LosePod(_) => {}
                }

                let mut turns = 0..passes;
                world.until("some passes", |_| turns.next().is_none()).await;
            }

            world.server.state().workers.ordered.holds_checkpoints = false;
            apply(&mut world, json!({"sql": {"inline": "SELECT 3 GROUP BY a"}, "state": "Running", "upgrade": {"mode": "LastState"}})).await;
            let replicas = job(&world.server)["spec"]["replicas"].as_u64().unwrap();
            assert_eq!((lineage(&world), worker_claims(&world).len() as u64), (1, replicas), "{:#}", status(&world));
        });
    }
}
