//! Edits and rescales that don't wait for a lost worker, whose vnodes the others share.

use serde_json::{Value, json};

use super::copies::{await_copies, pods_with_copies};
use super::failover::{ON_S3, await_all_at_home, await_takeover, lose_with_volume, order, pods_with_s3};
use super::in_place::{annotate, is_committed, logged, rescale, rescale_without};
use super::kafka::Broker;
use super::pods::Pods;
use super::{FAST_CHECKPOINTS, JoinJob, holds, until};

/// Each worker's vnodes, as `witness` sees them.
fn vnodes(pods: &Pods, witness: usize) -> Vec<u64> {
    let status = pods.await_status(witness, is_committed);
    status["cluster"]["workers"].as_array().unwrap().iter().map(|worker| worker["vnodes"].as_u64().unwrap()).collect()
}

fn start(pods: &mut Pods, settings: &str) -> JoinJob {
    let mut job = JoinJob::new(&pods.root());
    annotate(pods, "");
    pods.set_job(&format!("{settings} {}", job.sql()));
    pods.start_all();
    job.make_progress();
    await_all_at_home(pods);
    job
}

/// Loses a worker with its volume, and returns what an order says of it once rows flow again.
fn lose(pods: &mut Pods, job: &mut JoinJob, worker: usize) -> Value {
    lose_with_volume(pods, worker);
    let host = await_takeover(pods, worker);
    job.make_progress();
    json!([{"ordinal": worker, "hostedBy": host}])
}

/// Replaces all pods by those of an order for `sql`, and starts none of them.
fn edit(pods: &mut Pods, sql: &str, absent: &Value) {
    for worker in pods.all() {
        pods.kill(worker);
    }
    pods.epoch += 1;
    order(pods, json!({"id": format!("edit-{}", pods.epoch), "hasVolume": true, "expectsState": true, "absent": absent}));
    pods.set_job(sql);
}

/// The job with a second statement.
fn with_beats(job: &JoinJob, settings: &str) -> String {
    format!(
        "{settings} {} CREATE TABLE beats (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '5');
         CREATE TABLE void (id BIGINT) WITH (connector = 'blackhole'); INSERT INTO void SELECT id FROM beats;",
        job.sql()
    )
}

fn edit_without_a_worker(mut pods: Pods, settings: &str, lost: usize) {
    let mut job = start(&mut pods, settings);
    let others = [(lost + 1) % 3, (lost + 2) % 3];
    let absent = lose(&mut pods, &mut job, lost);
    let host = absent[0]["hostedBy"].as_u64().unwrap() as usize;

    // A change that fails is taken back, also without it.
    edit(&mut pods, &format!("{settings} {}", job.sql().replace("= f.k", "= f.k + 1")), &absent);
    for worker in others {
        pods.start(worker);
    }
    assert!(pods.exit(if lost == 0 { host } else { 0 }).1.contains("TR-4002"));

    edit(&mut pods, &with_beats(&job, settings), &absent);
    for worker in others {
        pods.start(worker);
    }
    job.make_progress();

    let mut expected = [128; 3];
    expected[lost] = 0;
    assert_eq!(vnodes(&pods, host), expected);

    // The order outlasts its processes.
    for worker in others {
        pods.kill(worker);
    }

    for worker in others {
        pods.start(worker);
    }

    job.make_progress();
    pods.start(lost);
    await_all_at_home(&pods);
    job.make_progress();
    rescale(&mut pods, 3);
    assert!(vnodes(&pods, lost).iter().all(|vnodes| (85..=86).contains(vnodes)));

    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn an_edit_needs_only_a_majority_even_without_worker_0() {
    edit_without_a_worker(pods_with_copies(3), "", 0);
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn with_a_bucket_an_edit_needs_only_a_majority_too() {
    for lost in 0..tiderace_testing::rounds(1, 2) {
        let Some((_s3, pods)) = pods_with_s3(3) else { return };
        edit_without_a_worker(pods, ON_S3, lost);
    }
}

/// Worker 0 is lost, an edit starts empty, and the state from before is restored when it is back.
fn pin_without_worker_0(mut pods: Pods, settings: &str) {
    let mut job = start(&mut pods, settings);
    let absent = lose(&mut pods, &mut job, 0);
    job.await_all_rows();

    let other = format!(
        "{settings} {FAST_CHECKPOINTS} CREATE TABLE beats (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '5');
         CREATE TABLE void (id BIGINT) WITH (connector = 'blackhole'); INSERT INTO void SELECT id FROM beats;"
    );
    let request = json!({"operationId": "edit", "epoch": pods.epoch, "mode": "Drain"});
    pods.call(1, "POST", "/v1/stop", &request.to_string());

    for worker in 1..3 {
        pods.await_status(worker, |status| status["state"] == "Stopped");
    }

    edit(&mut pods, &other, &absent);
    order(&mut pods, json!({"id": "empty", "hasVolume": true, "state": "Stateless", "pin": "before", "absent": absent}));
    for worker in 1..3 {
        pods.start(worker);
    }
    assert_eq!(pods.await_status(1, is_committed)["startedFrom"]["pin"], "before");

    pods.start(0);
    await_all_at_home(&pods);

    let has_pin = |worker| pods.path(worker, "work/.pins/before/pin.json").exists();
    until("worker 0 to take the pin back", || {
        holds(has_pin(0) && !has_pin(absent[0]["hostedBy"].as_u64().unwrap() as usize), ())
    });

    // A start doesn't take the others' parts for leftovers.
    rescale(&mut pods, 3);
    annotate(&mut pods, "");
    pods.epoch += 1;
    edit(&mut pods, &format!("{settings} {}", job.sql()), &json!([]));

    let restore = json!({"id": "back", "uri": "pin:before", "mode": "Rewind"});
    order(&mut pods, json!({"id": "back", "hasVolume": true, "state": "AllowDropped", "restore": restore}));
    pods.start_all();
    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn the_host_of_worker_0_keeps_a_pin_for_it() {
    pin_without_worker_0(pods_with_copies(3), "");
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn with_a_bucket_the_host_of_worker_0_keeps_a_pin_too() {
    let Some((_s3, pods)) = pods_with_s3(3) else { return };
    pin_without_worker_0(pods, ON_S3);
}

#[test]
fn survivors_share_the_vnodes_of_a_lost_worker_until_it_is_back() {
    let mut pods = pods_with_copies(3);
    let mut job = start(&mut pods, "");
    await_copies(&pods, 0);

    let absent = lose(&mut pods, &mut job, 1);
    rescale_without(&mut pods, 3, &absent);
    assert_eq!(vnodes(&pods, 0), [128, 0, 128]);
    assert!([0, 2].iter().all(|worker| !logged(&pods, *worker, "merging vnodes that are already loaded", "core").is_empty()));

    job.make_progress();
    pods.start(1);
    await_all_at_home(&pods);
    rescale(&mut pods, 3);
    assert_eq!(vnodes(&pods, 0).iter().min(), Some(&85));

    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn vnodes_stay_where_they_are_if_a_sink_orders_updates_by_core() {
    let broker = Broker::start();
    let mut pods = pods_with_copies(3);
    broker.create_topics(["changes"]);

    let second = format!(
        "CREATE TABLE beats (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '5');
         CREATE TABLE changes (k BIGINT, n BIGINT) WITH (connector = 'kafka', topic = 'changes', format = 'debezium-json',
           'properties.bootstrap.servers' = '127.0.0.1:{}', 'sink.partitioner' = 'fixed');
         INSERT INTO changes SELECT id % 3, count(*) FROM beats GROUP BY id % 3;",
        broker.port
    );

    let mut job = start(&mut pods, &second);
    await_copies(&pods, 0);

    let before = vnodes(&pods, 0);
    let absent = lose(&mut pods, &mut job, 1);
    rescale_without(&mut pods, 3, &absent);
    job.make_progress();
    assert_eq!(vnodes(&pods, 0), before);
}

#[test]
fn a_worker_that_is_ordered_to_be_absent_waits_for_the_first_checkpoint() {
    let mut pods = pods_with_copies(3);
    let mut job = start(&mut pods, "");
    await_copies(&pods, 0);

    // Its host has no copy of its state yet.
    edit(&mut pods, &with_beats(&job, ""), &json!([{"ordinal": 2, "hostedBy": 1}]));
    pods.start(2);
    pods.await_status(2, |status| status["standingStill"].as_str().is_some_and(|why| why.contains("starts in its place")));

    for worker in 0..2 {
        pods.start(worker);
    }

    job.make_progress();
    await_all_at_home(&pods);
    assert_eq!(vnodes(&pods, 2), [128, 128, 0]);

    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}
