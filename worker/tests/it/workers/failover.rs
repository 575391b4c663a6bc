//! Pods with checkpoints on a real S3-compatible server, which lose their volumes and take over from each other.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, JoinJob, holds, lines, until};
use crate::object_stores::{Service, start_s3};

pub(crate) const ON_S3: &str = "SET 'checkpoint.directory' = 's3://tiderace/job';";

/// `None` on a machine that can't build the server.
pub(crate) fn pods_with_s3(workers: usize) -> Option<(Service, Pods)> {
    let (s3, environment) = start_s3()?;
    let mut pods = Pods::new(workers);
    let timeouts = [("TIDERACE_FAILOVER_TIMEOUT", "2 s".to_owned()), ("TIDERACE_LINK_TIMEOUT", "3 s".to_owned())];
    pods.environment = environment.into_iter().chain(timeouts).map(|(name, value)| (name.to_owned(), value)).collect();
    order(&mut pods, json!({"id": "first"}));
    Some((s3, pods))
}

/// Sets the order of the next start.
pub(crate) fn order(pods: &mut Pods, order: Value) {
    pods.environment.retain(|(name, _)| name != "TIDERACE_START");
    pods.environment.push(("TIDERACE_START".to_owned(), order.to_string()));
}

pub(crate) fn lose_with_volume(pods: &mut Pods, worker: usize) {
    pods.kill(worker);
    std::fs::remove_dir_all(pods.path(worker, "work")).unwrap();
}

/// Waits until the job runs without `lost`, and returns the worker that has taken over from it.
#[track_caller]
pub(crate) fn await_takeover(pods: &Pods, lost: usize) -> usize {
    let host = |status: &Value| status["cluster"]["workers"][lost]["hostedBy"].as_u64();
    // The witness may hear of the takeover while its old run is still ending, and before it misses the worker itself.
    let is_taken_over = |status: &Value| {
        let is_missed = status["cluster"]["workers"][lost]["missingSinceMs"].is_i64();
        status["state"] == "Running" && status["cluster"]["phase"] != "Join" && host(status).is_some() && is_missed
    };
    host(&pods.await_status((lost + 1) % 3, is_taken_over)).unwrap() as usize
}

/// Waits until each worker runs only its own share, and the group has a checkpoint since.
#[track_caller]
pub(crate) fn await_all_at_home(pods: &Pods) {
    let is_home =
        |status: &Value| status["cluster"]["workers"].as_array().into_iter().flatten().all(|one| one["hostedBy"].is_null());
    for worker in pods.all() {
        let before = pods.await_status(worker, |status| status["state"] == "Running" && is_home(status));
        pods.await_status(worker, |status| status["checkpointsCompleted"].as_u64() > before["checkpointsCompleted"].as_u64());
    }
}

#[cfg(feature = "kafka")]
#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn every_order_is_counted_once_when_workers_are_lost_or_come_back_as_zombies() {
    let Some((_s3, mut pods)) = pods_with_s3(3) else { return };
    let mut orders = super::kafka::Orders::new(&pods.root());
    pods.set_job(&format!("{ON_S3} {}", orders.sql()));
    pods.start_all();
    orders.make_progress();
    await_all_at_home(&pods);

    let leader = pods.leader();
    orders.put_in_flight(&pods, leader);
    lose_with_volume(&mut pods, leader);

    let host = await_takeover(&pods, leader);
    orders.make_progress();
    pods.await_metric(host, "tiderace_hosted_workers", |count| count == 1.0);
    orders.put_in_flight(&pods, host);
    pods.start(leader);
    await_all_at_home(&pods);
    orders.make_progress();
    pods.await_metric(host, "tiderace_hosted_workers", |count| count == 0.0);

    for zombie in [pods.leader(), 1] {
        orders.put_in_flight(&pods, zombie);
        pods.signal(zombie, Signal::STOP);
        await_takeover(&pods, zombie);
        orders.make_progress();
        orders.produce();
        pods.signal(zombie, Signal::CONT);
        await_all_at_home(&pods);
        orders.make_progress();
    }

    orders.put_in_flight(&pods, 0);
    for worker in pods.all() {
        lose_with_volume(&mut pods, worker);
    }

    pods.start_all();
    orders.make_progress();
    orders.make_progress();
    pods.terminate_all();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_minority_waits_and_an_order_stops_hosted_workers_too() {
    let Some((_s3, mut pods)) = pods_with_s3(3) else { return };
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&format!("{ON_S3} {}", job.sql()));
    pods.start_all();
    job.make_progress();
    await_all_at_home(&pods);

    // The host is lost, too. Then both return without their Raft logs.
    lose_with_volume(&mut pods, 0);
    let host = await_takeover(&pods, 0);
    job.make_progress();
    lose_with_volume(&mut pods, host);

    let is_alone = |status: &Value| status["state"] == "Starting" && status["cluster"]["leader"].is_null();
    pods.await_status(3 - host, is_alone);
    for worker in [0, host] {
        pods.start(worker);
    }
    job.make_progress();
    await_all_at_home(&pods);

    pods.signal(1, Signal::TERM);
    assert_eq!(pods.exit(1), (0, String::new()));

    await_takeover(&pods, 1);
    job.make_progress();
    pods.order_stop(0);

    for worker in [0, 2] {
        assert_eq!(pods.await_status(worker, |status| status["state"] == "Stopped")["operationId"], "stop-1");
        pods.kill(worker);
    }

    // Worker 1 has a volume that is behind the bucket.
    pods.epoch += 1;
    pods.start_all();
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn two_workers_of_three_go_on_after_both_have_lost_their_volumes() {
    let Some((_s3, mut pods)) = pods_with_s3(3) else { return };
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&format!("{ON_S3} {}", job.sql()));
    pods.start_all();
    job.make_progress();
    await_all_at_home(&pods);

    for worker in pods.all() {
        lose_with_volume(&mut pods, worker);
    }

    for worker in [1, 2] {
        pods.start(worker);
    }

    await_takeover(&pods, 0);
    job.make_progress();
    pods.start(0);
    await_all_at_home(&pods);
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_job_is_edited_and_rescaled_from_the_bucket_alone() {
    let Some((_s3, mut pods)) = pods_with_s3(1) else { return };
    let mut job = JoinJob::new(&pods.root());
    for (round, workers) in [1, 3, 2, 1].into_iter().enumerate() {
        pods.resize(workers);
        let added =
            format!("CREATE TABLE b (id BIGINT) WITH (connector = 'blackhole'); INSERT INTO b SELECT id + {round} FROM t;");
        pods.set_job(&format!("{ON_S3} {} {added}", job.sql()));
        order(&mut pods, json!({"id": format!("change-{round}"), "state": "AllowDropped", "expectsState": round > 0}));
        pods.start_all();
        job.make_progress();
        await_all_at_home(&pods);

        if workers == 3 {
            // The worker that has prepared the start is not needed again.
            lose_with_volume(&mut pods, 0);
            await_takeover(&pods, 0);
            job.make_progress();
            pods.start(0);
            await_all_at_home(&pods);
        }

        job.await_all_rows();
        pods.terminate_all();
        for worker in pods.all() {
            lose_with_volume(&mut pods, worker);
        }
        pods.epoch += 1;
    }

    job.assert_output_of_one_process();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_survivor_without_memory_for_two_workers_stays_up_and_waits() {
    let Some((_s3, mut pods)) = pods_with_s3(3) else { return };
    // A state directory needs 4 MiB for each core.
    pods.set_job(&format!(
        "{ON_S3} {FAST_CHECKPOINTS} SET 'engine.memory' = '7 MiB'; SET 'state.directory' = 'state';
         CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '10');
         CREATE TABLE o (id BIGINT, n BIGINT) WITH (connector = 'blackhole');
         INSERT INTO o SELECT id, count(*) FROM t GROUP BY id;"
    ));

    pods.start_all();
    await_all_at_home(&pods);
    pods.kill(2);
    for worker in [1, 0] {
        pods.await_status(worker, |status| status["cluster"]["waitingFor"].as_str().is_some_and(|text| text.contains("TR-7002")));
    }

    pods.start(2);
    await_all_at_home(&pods);
    pods.terminate_all();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_job_that_writes_to_its_own_volumes_says_that_it_has_no_failover() {
    let Some((_s3, mut pods)) = pods_with_s3(3) else { return };
    pods.set_job(&format!(
        "{ON_S3} CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '10');
         CREATE TABLE o (id BIGINT) WITH (connector = 'filesystem', path = 'out', format = 'csv'); INSERT INTO o SELECT id FROM t"
    ));
    pods.start_all();
    pods.await_state("Running");
    assert!(pods.all().all(|worker| pods.log(worker).contains("cannot take over from another: sink `o`")));
    assert!(pods.status(0)["cluster"]["takeoverObstacle"].as_str().unwrap().contains("each worker's own"));
    pods.terminate_all();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn no_worker_takes_over_from_one_whose_output_folder_it_does_not_share() {
    let Some((_s3, mut pods)) = pods_with_s3(3) else { return };
    let mut job = JoinJob::new(&pods.root());

    // One absolute path that is another folder in each pod, like an emptyDir.
    let sql = job.sql().replace(&format!("{}/out", pods.root().display()), "/proc/self/cwd/out");
    pods.set_job(&format!("{ON_S3} {sql}"));
    pods.start_all();
    job.feed();
    await_all_at_home(&pods);
    job.feed();
    pods.kill(2);

    for worker in [1, 0] {
        let names_folder = |why: &str| why.contains("sink `o` writes to '/proc/self/cwd/out'");
        let status = pods.await_status(worker, |status| status["cluster"]["takeoverObstacle"].as_str().is_some_and(names_folder));
        assert!(!pods.log(worker).contains("taking over from it"), "{status}");
    }
    pods.start(2);

    let count = || pods.all().map(|worker| lines(&pods.path(worker, "out")).len()).sum::<usize>();
    until("all rows", || holds(count() >= job.files * JoinJob::ROWS_PER_FILE, count()));
    pods.terminate_all();
    std::fs::create_dir(pods.root().join("out")).unwrap();

    for worker in pods.all() {
        std::fs::write(pods.root().join(format!("out/{worker}")), lines(&pods.path(worker, "out")).join("\n") + "\n").unwrap();
    }
    job.assert_output_of_one_process();
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_worker_that_returns_to_a_finished_job_without_its_volume_is_finished_too() {
    // Only three have a majority without it.
    for workers in [2, 3] {
        let Some((_s3, mut pods)) = pods_with_s3(workers) else { return };
        let mut job = JoinJob::new(&pods.root());
        job.feed();
        pods.set_job(&format!("{ON_S3} {}", job.sql_with("out", 0, "")));
        pods.start_all();
        pods.await_state("Finished");

        for worker in [1, 0] {
            lose_with_volume(&mut pods, worker);
            pods.start(worker);
            pods.await_state("Finished");
        }
        pods.terminate_all();
        job.assert_output_of_one_process();
        let names = std::fs::read_dir(pods.root().join("out")).unwrap().map(|file| file.unwrap().file_name());
        assert_eq!(names.filter(|name| name.to_string_lossy().starts_with(".tiderace")).count(), 0);
    }
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_job_reads_on_while_its_bucket_is_down_and_says_what_it_waits_for() {
    let Some((s3, mut pods)) = pods_with_s3(1) else { return };
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&format!("{ON_S3} {}", job.sql()));
    pods.start_all();
    job.make_progress();
    s3.run(r#""$0" stop"#);

    let names_bucket = |why: &str| why.starts_with("a checkpoint is waiting for s3://tiderace/job");
    pods.await_status(0, |status| status["standingStill"].as_str().is_some_and(names_bucket));
    job.feed();
    pods.await_status(0, |status| status["rowsOut"] == job.files * JoinJob::ROWS_PER_FILE);
    s3.run(r#""$0" start"#);
    job.await_all_rows();
    pods.await_status(0, |status| status["state"] == "Running" && status["standingStill"].is_null());
    pods.terminate_all();
    job.assert_output_of_one_process();
}
