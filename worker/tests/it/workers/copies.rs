//! Pods without a bucket, which keep copies of each other's state and lose their volumes.

use std::collections::BTreeSet;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::failover::{await_all_at_home, await_takeover, lose_with_volume, order};
use super::pods::Pods;
use super::{JoinJob, holds, until};

pub(super) fn pods_with_copies(workers: usize) -> Pods {
    let mut pods = Pods::new(workers);
    pods.spec = json!({"storage": {"size": "1Gi", "copies": 2}});
    order(&mut pods, json!({"id": "first", "hasVolume": true}));
    pods
}

/// Waits until each worker's state is on a second worker that answers, as `witness` sees it.
#[track_caller]
pub(crate) fn await_copies(pods: &Pods, witness: usize) {
    let has_one_standby = |worker: &Value| worker["standbys"].as_array().is_some_and(|standbys| standbys.len() == 1);
    pods.await_status(witness, |status| {
        status["state"] == "Running" && status["cluster"]["workers"].as_array().is_some_and(|all| all.iter().all(has_one_standby))
    });
}

/// Starts the next deploy epoch on `workers`, and removes the donors once it has a checkpoint.
fn change(pods: &mut Pods, job: &mut JoinJob, workers: usize) {
    let previous = pods.all().end;
    for worker in pods.all() {
        pods.kill(worker);
    }

    pods.epoch += 1;
    pods.donors = previous.saturating_sub(workers);
    pods.resize(previous.max(workers));

    let id = format!("change-{}", pods.epoch);
    order(pods, json!({"id": id, "hasVolume": true, "previousWorkers": previous, "expectsState": true}));
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    pods.await_status(0, |status| {
        status["startedFrom"]["isCommitted"] == true && status["checkpointsCompleted"].as_u64() > Some(0)
    });

    for donor in workers..previous {
        pods.kill(donor);
    }
    pods.donors = 0;
    pods.shrink(workers);
}

#[test]
fn a_job_outlives_lost_volumes_and_changes_without_them() {
    let mut pods = pods_with_copies(3);
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    await_copies(&pods, 0);

    // Failover needs the first checkpoint, whose output is visible a moment before it is complete.
    pods.await_status(1, |status| status["checkpointsCompleted"].as_u64() > Some(0));

    lose_with_volume(&mut pods, 0);
    assert_eq!(await_takeover(&pods, 0), 1, "its standby takes over");

    job.make_progress();
    await_copies(&pods, 1);
    pods.await_metric(1, "tiderace_copies", |copies| copies == 2.0);
    pods.start(0);
    await_all_at_home(&pods);
    await_copies(&pods, 0);

    // The change finds the volume of worker 1 outdated, and its state on a donor.
    pods.signal(1, Signal::TERM);
    assert_eq!(pods.exit(1), (0, String::new()));
    assert_eq!(await_takeover(&pods, 1), 2);

    job.make_progress();
    change(&mut pods, &mut job, 2);
    await_copies(&pods, 0);

    lose_with_volume(&mut pods, 1);
    pods.start(1);
    job.make_progress();
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
fn failover_does_not_wait_for_the_checkpoint_interval() {
    let mut pods = pods_with_copies(3);
    pods.set_job(
        "SET 'checkpoint.interval' = '1 h';
         CREATE TABLE ids (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '100');
         CREATE TABLE copied (id BIGINT) WITH (connector = 'blackhole');
         INSERT INTO copied SELECT id FROM ids;",
    );
    pods.start_all();
    await_copies(&pods, 0);
    pods.await_status(0, |status| status["checkpointsCompleted"] == 1);

    lose_with_volume(&mut pods, 1);
    assert_eq!(await_takeover(&pods, 1), 2);
}

#[test]
fn a_takeover_and_a_return_find_the_state_in_memory() {
    let mut pods = pods_with_copies(3);
    pods.set_job(
        "SET 'checkpoint.interval' = '1 h';
         CREATE TABLE ids (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '2000',
           'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '1000000000');
         CREATE TABLE counts (id BIGINT, n BIGINT) WITH (connector = 'blackhole');
         INSERT INTO counts SELECT id % 3000, count(*) FROM ids GROUP BY id % 3000;",
    );

    let start_and_read = |pods: &mut Pods| {
        pods.start_all();
        for worker in pods.all() {
            pods.await_status(worker, |status| status["rowsOut"].as_u64() > Some(500));
        }
        await_copies(pods, 0);
    };

    // The only checkpoint with records is that of this stop.
    start_and_read(&mut pods);
    pods.terminate_all();
    start_and_read(&mut pods);
    pods.await_metric(2, "tiderace_standby_state_bytes", |bytes| bytes > 10_000.0);
    pods.await_status(2, |status| status["cluster"]["standbyLag"] == json!({"1": 0}));

    let await_unread = |pods: &Pods, worker: usize, cores: usize| {
        until("cores to resume without reading their checkpoint", || {
            let lines = Vec::from_iter(pods.log(worker).lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
            let unread = lines.iter().filter(|line| line["read_bytes"] == 0 && line["records"].as_u64() > Some(0));
            holds(BTreeSet::from_iter(unread.map(|line| line["core"].as_u64())).len() == cores, pods.log(worker))
        });
    };

    lose_with_volume(&mut pods, 1);
    assert_eq!(await_takeover(&pods, 1), 2);

    await_unread(&pods, 0, 1);
    await_unread(&pods, 2, 2);

    // The return is at a new checkpoint, so the worker reads the changes in that one.
    let warm_starts = |pods: &Pods| pods.log(1).matches("resuming from state that is already loaded").count();
    let before = warm_starts(&pods);
    pods.start(1);
    until("the worker to resume from the state that it has loaded", || holds(warm_starts(&pods) > before, pods.log(1)));
}

#[test]
fn copies_come_and_go_with_the_manifest_and_fence_a_paused_worker() {
    let mut pods = pods_with_copies(3);
    let mut job = JoinJob::new(&pods.root());
    let with_copies = std::mem::replace(&mut pods.spec, json!({"storage": {"size": "1Gi"}}));
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    assert!(!pods.path(0, "work/.copies").exists());

    let without_copies = std::mem::replace(&mut pods.spec, with_copies);
    change(&mut pods, &mut job, 4);
    await_copies(&pods, 0);
    pods.signal(1, Signal::STOP);
    await_takeover(&pods, 1);
    job.make_progress();
    pods.signal(1, Signal::CONT);
    await_all_at_home(&pods);
    await_copies(&pods, 0);

    pods.kill(0);
    await_takeover(&pods, 0);
    job.make_progress();
    pods.spec = without_copies;

    change(&mut pods, &mut job, 4);
    until("the copies to be removed", || holds(pods.all().all(|worker| !pods.path(worker, "work/.copies").exists()), ()));
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
fn a_job_that_has_lost_every_copy_of_a_state_does_not_start() {
    let mut pods = pods_with_copies(3);
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    await_copies(&pods, 0);
    pods.kill(2);

    for worker in [0, 1] {
        lose_with_volume(&mut pods, worker);
    }
    pods.start_all();

    let (code, message) = pods.exit(0);
    assert!(
        code == 3 && message.starts_with("TR-5003") && message.contains("no current copy of the state of worker 0"),
        "{message}"
    );
}

#[test]
fn a_job_resumes_from_the_copies_of_a_minority_once_its_order_names_their_checkpoint() {
    let mut pods = pods_with_copies(3);
    pods.spec["storage"]["copies"] = json!(3);
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    for worker in pods.all() {
        pods.await_metric(worker, "tiderace_copies", |copies| copies == 3.0);
    }
    pods.terminate_all();

    for worker in [0, 1] {
        lose_with_volume(&mut pods, worker);
    }

    let start_with_consent = |pods: &mut Pods, checkpoint: u64| {
        for worker in pods.all() {
            pods.kill(worker);
        }
        pods.epoch += 1;
        order(pods, json!({"id": "second", "hasVolume": true, "expectsState": true, "resumeFromCopies": checkpoint}));
        pods.start_all();
    };

    start_with_consent(&mut pods, 0);
    let (_, message) = pods.exit(0);
    let (_, named) = message.split_once("set spec.upgrade.resumeFromCopies to ").expect(&message);
    start_with_consent(&mut pods, named.split(';').next().unwrap().parse().unwrap());
    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn a_rescale_removes_a_lost_worker() {
    let mut pods = pods_with_copies(3);
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    await_copies(&pods, 0);
    pods.terminate_all();
    lose_with_volume(&mut pods, 2);

    // Worker 1 is not its standby.
    let absent = json!([{"ordinal": 2, "hostedBy": 1}]);
    order(&mut pods, json!({"id": "second", "hasVolume": true, "previousWorkers": 3, "expectsState": true, "absent": absent}));
    pods.epoch += 1;
    pods.shrink(2);
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[cfg(feature = "kafka")]
#[test]
fn every_order_is_counted_once_when_workers_with_copies_are_lost_or_come_back_as_zombies() {
    let mut pods = pods_with_copies(3);
    let mut orders = super::kafka::Orders::new(&pods.root());
    pods.set_job(&orders.sql());
    pods.start_all();
    orders.make_progress();

    for (round, lost) in [pods.leader(), 0, 1].into_iter().enumerate() {
        await_all_at_home(&pods);
        await_copies(&pods, 0);
        orders.put_in_flight(&pods, lost);

        let is_paused = round == 2;
        if is_paused {
            pods.signal(lost, Signal::STOP)
        } else {
            lose_with_volume(&mut pods, lost)
        }

        let host = await_takeover(&pods, lost);
        orders.make_progress();
        orders.put_in_flight(&pods, host);

        if is_paused {
            pods.signal(lost, Signal::CONT)
        } else {
            pods.start(lost)
        }
        orders.make_progress();
    }

    await_all_at_home(&pods);
    pods.terminate_all();
}
