//! `spec.autoscale` through the operator: its rescales, and what happens to them when people and the cluster interfere.

use std::time::Duration;

use serde_json::{Value, json};

use crate::api_server::ApiServer;
use crate::operator::{Timeline, World, condition, context_with_image};
use crate::room::put_quota;
use crate::several_workers::{job, pod_uids};
use crate::snapshot_workers::SNAPSHOTS;
use crate::upgrades::{apply, events, held, lineage, new_world, running, start, status, worker_claims};

fn bounds(least: u32, most: u32) -> Value {
    json!({"autoscale": {"minReplicas": least, "maxReplicas": most, "windowSeconds": 20, "scaleDownDelaySeconds": 20}})
}

/// From now on the job has this much work, in percent of one worker.
fn set_work(world: &World, percent: u64) {
    let mut state = world.server.state();
    let second = state.now_ms() / 1000;
    state.workers.work.push((second, percent));
}

/// A job on one worker, which may have four.
async fn autoscaled(more: Value, work: u64) -> World {
    let mut world = new_world();
    set_work(&world, work);
    world.change(bounds(1, 4));
    start(&mut world, more).await;
    world
}

fn autoscale(server: &ApiServer) -> Value {
    job(server)["status"]["autoscale"].clone()
}

/// The autoscaler's rescales, such as `1>2 Helped`.
fn rescales(world: &World) -> Vec<String> {
    let history = autoscale(&world.server)["history"].as_array().cloned().unwrap_or_default();
    history.iter().map(|one| format!("{}>{} {}", one["from"], one["to"], one["result"].as_str().unwrap())).collect()
}

fn is_at(server: &ApiServer, workers: u32, reason: &str) -> bool {
    let job = job(server);
    job["status"]["workers"]["count"] == workers
        && job["status"]["autoscale"]["reason"] == reason
        && condition(&job, "Ready")["status"] == "True"
}

async fn until_at(world: &mut World, workers: u32, reason: &str) {
    world.until(&format!("{reason} on {workers} workers"), |server| is_at(server, workers, reason)).await;
}

async fn until_workers_stop(world: &mut World) {
    world.until("a rescale begins", |server| job(server)["status"]["operation"].is_object()).await;
}

#[tokio::test]
async fn a_job_grows_and_shrinks_with_its_state_its_spec_and_its_image() {
    for mode in ["Savepoint", "Stateless"] {
        let more = json!({"upgrade": {"mode": mode}, "resources": {"memory": "1Gi"}, "activeDeadlineSeconds": 3600});
        let mut world = autoscaled(more, 100).await;

        // The same revision in other words, and a new default image.
        world.change(json!({"resources": {"memory": "1024Mi"}}));
        world.context = context_with_image(&world.server, &world.clock, Duration::ZERO, "tiderace:2");

        let before = job(&world.server);
        until_at(&mut world, 2, "WithinTarget").await;
        assert_eq!(status(&world)["state"]["order"]["policy"], "Keep");
        set_work(&world, 20);
        until_at(&mut world, 1, "WithinTarget").await;

        let after = job(&world.server);
        assert_eq!(rescales(&world), ["1>2 Helped", "2>1 Completed"]);
        assert_eq!((lineage(&world), worker_claims(&world).len(), world.server.names(SNAPSHOTS).len()), (1, 1, 0));

        for unchanged in ["/spec", "/metadata/generation", "/status/deployed/image", "/status/deployed/startedAt"] {
            assert_eq!(after.pointer(unchanged).unwrap(), before.pointer(unchanged).unwrap(), "{unchanged}");
        }

        assert_eq!(
            ["ScalingUp", "ScalingDown", "Rescaled", "SpecChanged"].map(|reason| events(&world, reason).len()),
            [1, 1, 2, 0]
        );
        assert!(events(&world, "ScalingUp")[0]["note"].as_str().unwrap().contains("the busiest core works 100% of the time"));
        assert!(autoscale(&world.server)["pauseSeconds"].as_u64() > Some(0));

        let metrics = world.context.metrics.text().unwrap();
        for line in [
            r#"job_rescales_total{direction="up",job_name="orders",job_namespace="shop"} 1"#,
            r#"job_rescales_total{direction="down",job_name="orders",job_namespace="shop"} 1"#,
            r#"job_autoscale{job_name="orders",job_namespace="shop",reason="WithinTarget"} 1"#,
            r#"job_replicas{job_name="orders",job_namespace="shop",kind="max"} 4"#,
        ] {
            assert!(metrics.contains(line), "{line} is not in {metrics}");
        }

        assert_eq!(metrics.matches("job_autoscale{").count(), 1);
    }
}

#[tokio::test]
async fn the_operator_may_die_after_every_write_of_a_rescale() {
    let mut world = autoscaled(json!({}), 100).await;
    world.until("the decision", |server| autoscale(server)["reason"] == "Rescaling").await;
    world.server.state().dies_at = Some(|asked| !matches!(asked.verb, "get" | "list") && asked.resource != "events");
    until_at(&mut world, 2, "Measuring").await;
    assert!(world.server.state().deaths.len() > 5);
    assert_eq!((rescales(&world), lineage(&world), &status(&world)["epoch"]), (vec!["1>2 Completed".to_owned()], 1, &json!(2)));
}

#[tokio::test]
async fn an_idle_job_is_measured_without_the_api_server() {
    let mut timeline = Timeline::new();
    timeline.world.server.state().workers.ordered.is_on = true;
    set_work(&timeline.world, 60);
    timeline.apply("orders", json!({"storage": {"size": "1Gi"}, "autoscale": {"maxReplicas": 4}}));
    timeline.run(Duration::from_secs(200), |_| false).await;
    assert!(is_at(&timeline.world.server, 1, "WithinTarget"), "{:#}", status(&timeline.world));

    set_work(&timeline.world, 65);
    let calls = timeline.world.server.state().calls;
    timeline.run(Duration::from_secs(600), |_| false).await;

    let asked = timeline.world.server.state().asked[calls..].to_vec();
    assert!(asked.len() <= 3, "one write each five minutes: {asked:?}");
    assert!(autoscale(&timeline.world.server)["message"].as_str().unwrap().contains("65%"));

    set_work(&timeline.world, 100);
    timeline.run(Duration::from_secs(180), |server| is_at(server, 2, "Measuring")).await;
    assert_eq!((rescales(&timeline.world), &status(&timeline.world)["advice"]), (vec!["1>2 Completed".to_owned()], &Value::Null));
}

#[tokio::test]
async fn replicas_is_only_the_first_size() {
    let mut world = running(json!({"replicas": 3})).await;
    let pods = pod_uids(&world.server);
    // A manifest that gains `autoscale` and loses `replicas`.
    world.change(bounds(1, 4));
    world.change(json!({"replicas": 1}));
    until_at(&mut world, 3, "Measuring").await;
    assert!(events(&world, "ReplicasIgnored").is_empty());
    world.change(json!({"replicas": 2}));
    world.passes(10).await;
    assert_eq!((pod_uids(&world.server), events(&world, "ReplicasIgnored").len()), (pods, 1));

    apply(&mut world, json!({"autoscale": null})).await;
    assert_eq!((&status(&world)["workers"]["count"], autoscale(&world.server), lineage(&world)), (&json!(2), Value::Null, 1));
    assert!(!world.context.metrics.text().unwrap().contains("job_autoscale{"));
}

#[tokio::test]
async fn bounds_apply_at_once_and_their_rescales_keep_the_history_of_edits() {
    let mut world = running(bounds(2, 4)).await;
    let first = status(&world)["deployed"]["revision"].clone();
    assert_eq!((&status(&world)["workers"]["count"], rescales(&world)), (&json!(2), vec![]));
    apply(&mut world, json!({"sql": {"inline": "SELECT 2 GROUP BY a"}})).await;

    for size in [1, 2].repeat(6) {
        apply(&mut world, bounds(size, size)).await;
        assert_eq!(status(&world)["workers"]["count"], size);
    }
    assert_eq!((rescales(&world).len(), &autoscale(&world.server)["history"][9]["reason"]), (10, &json!("OutOfBounds")));

    let history = status(&world)["history"].clone();
    assert_eq!(
        (&history[0]["revision"], &history[1]["autoscaled"], &history[2]["autoscaled"]),
        (&first, &Value::Null, &json!(true))
    );
    assert_eq!(lineage(&world), 1);
}

#[tokio::test]
async fn nothing_is_decided_while_a_change_is_held_back_or_the_job_is_suspended() {
    let mut world = autoscaled(json!({"upgrade": {"mode": "LastState"}}), 100).await;
    held(&mut world, json!({"sql": {"inline": "SELECT 1 GROUP BY b"}}), "StateWouldBeDropped").await;
    world.passes(30).await;
    assert_eq!((&autoscale(&world.server)["reason"], rescales(&world)), (&json!("Waiting"), vec![]));
    world.change(json!({"sql": {"inline": "SELECT 1 GROUP BY a"}}));
    until_at(&mut world, 2, "WithinTarget").await;

    world.change(json!({"state": "Suspended"}));
    world.until_ready("Suspended").await;
    assert_eq!(autoscale(&world.server)["message"], "the job is suspended");
    world.restart();
    world.change(json!({"state": "Running"}));
    until_at(&mut world, 2, "Measuring").await;
    assert_eq!(rescales(&world), ["1>2 Helped"]);
}

#[tokio::test]
async fn an_edit_or_a_suspension_cancels_a_rescale_that_has_not_begun() {
    for (change, ready) in
        [(json!({"sql": {"inline": "SELECT 2 GROUP BY a"}}), "Running"), (json!({"state": "Suspended"}), "Suspended")]
    {
        let mut world = autoscaled(json!({}), 100).await;
        world.until("the decision", |server| autoscale(server)["reason"] == "Rescaling").await;
        world.change(change);
        world.until_ready(ready).await;
        assert_eq!((rescales(&world), &status(&world)["workers"]["count"]), (vec!["1>2 Cancelled".to_owned()], &json!(1)));
    }
}

#[tokio::test]
async fn a_rescale_without_quota_is_withdrawn_and_tried_again_later() {
    let mut world = autoscaled(json!({}), 100).await;
    put_quota(&world.server, "pods", "1", "1");
    world.server.state().workers.has_planner = true;
    let pods = pod_uids(&world.server);
    until_at(&mut world, 1, "BackingOff").await;
    assert_eq!((rescales(&world), pod_uids(&world.server)), (vec!["1>2 Refused".to_owned()], pods));
    assert!(autoscale(&world.server)["message"].as_str().unwrap().contains("the quota small allows 1"));
    assert_eq!((events(&world, "RescaleRefused").len(), events(&world, "QuotaExceeded").len()), (1, 0));

    put_quota(&world.server, "pods", "1", "9");
    world.restart();
    world.passes(30).await;
    assert!(is_at(&world.server, 1, "BackingOff"));
    world.advance(600);
    until_at(&mut world, 2, "WithinTarget").await;
}

#[tokio::test]
async fn a_rescale_whose_pods_find_no_node_is_taken_back() {
    let mut world = autoscaled(json!({}), 100).await;
    until_workers_stop(&mut world).await;
    world.server.state().workers.no_room = true;
    world.until("the old size", |server| autoscale(server)["replicas"] == 1 && job(server)["status"]["epoch"] == 3).await;
    world.server.state().workers.no_room = false;
    until_at(&mut world, 1, "BackingOff").await;
    assert_eq!((rescales(&world), lineage(&world), worker_claims(&world).len()), (vec!["1>2 Failed".to_owned()], 1, 1));

    // A changed manifest is reason to try again at once.
    world.change(bounds(1, 3));
    until_at(&mut world, 2, "WithinTarget").await;
}

#[tokio::test]
async fn a_rescale_whose_workers_fail_is_taken_back_whatever_the_policies() {
    let strict = json!({"restartPolicy": {"maxRestarts": 0}});
    for more in [json!({}), strict, json!({"upgrade": {"rollback": "Automatic", "progressDeadlineSeconds": 10}})] {
        let mut world = autoscaled(more, 100).await;
        until_workers_stop(&mut world).await;
        world.server.state().workers.fail_with = Some("TR-2009: the state exceeds its memory");
        world.until("it is given up", |server| autoscale(server)["replicas"] == 1).await;
        world.server.state().workers.fail_with = None;
        until_at(&mut world, 1, "BackingOff").await;
        assert_eq!((rescales(&world), lineage(&world)), (vec!["1>2 Failed".to_owned()], 1));
        assert!(events(&world, "RescaleFailed")[0]["note"].as_str().unwrap().contains("TR-2009"));
    }
}

#[tokio::test]
async fn a_job_that_has_failed_over_keeps_its_size() {
    let mut world = new_world();
    world.server.state().workers.ordered.is_shared = true;
    set_work(&world, 300);
    world.change(bounds(3, 4));
    start(&mut world, json!({"config": {"checkpoint.directory": "s3://b/orders"}})).await;
    world.server.state().workers.cut_off("orders-2");
    world.passes(40).await;
    assert_eq!((&autoscale(&world.server)["message"], rescales(&world)), (&json!("not all workers are running"), vec![]));
}

#[tokio::test]
async fn a_job_that_would_lose_its_state_is_not_rescaled() {
    let mut world = autoscaled(json!({"image": "old:1"}), 100).await;
    world.passes(40).await;
    assert!(is_at(&world.server, 1, "Unsupported"), "{:#}", status(&world));
    assert_eq!(events(&world, "ScalingLimited").len(), 1);
}

#[tokio::test]
async fn a_job_keeps_the_workers_that_its_copies_need_unless_min_replicas_allows_fewer() {
    let mut world = new_world();
    let storage = json!({"size": "1Gi", "retention": "Delete", "copies": 2});
    set_work(&world, 10);
    world.change(json!({"autoscale": {"maxReplicas": 4, "windowSeconds": 20, "scaleDownDelaySeconds": 20}}));
    start(&mut world, json!({"storage": storage})).await;
    until_at(&mut world, 3, "Underused").await;
    world.passes(100).await;
    assert!(is_at(&world.server, 3, "Underused") && rescales(&world).is_empty(), "{:#}", autoscale(&world.server));

    world.change(bounds(2, 4));
    until_at(&mut world, 2, "Underused").await;
    assert_eq!(condition(&job(&world.server), "FailoverAtRisk")["reason"], "TooFewWorkers");
}
