//! Several pods.

use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tiderace_engine::plan::{Edition, PlanVersion, Planner};
use tiderace_engine::runtime::CheckpointOptions;

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, JoinJob, holds, lines, until};
use crate::tiderace_with;

fn started(workers: usize) -> (Pods, JoinJob) {
    let mut pods = Pods::new(workers);
    let mut job = JoinJob::new(&pods.root());
    pods.set_job(&job.sql());
    pods.start_all();
    job.make_progress();
    (pods, job)
}

fn has_checkpoint(status: &Value) -> bool {
    status["checkpointsCompleted"].as_u64() > Some(0)
}

fn misses(status: &Value, worker: usize) -> bool {
    status["state"] == "Starting" && status["cluster"]["workers"][worker]["missingSinceMs"].is_i64()
}

#[test]
fn output_survives_killed_paused_and_terminated_workers() {
    let (mut pods, mut job) = started(3);
    pods.await_state("Running");

    let leader = pods.leader();
    let witness = (leader + 1) % 3;
    let follower = (leader + 2) % 3;
    let status = pods.await_status(witness, |status| status["cluster"]["busy"].is_f64() && has_checkpoint(status));
    let cluster = &status["cluster"];
    let vnodes: Vec<_> = pods.all().map(|worker| cluster["workers"][worker]["vnodes"].as_u64().unwrap()).collect();
    assert_eq!((vnodes, &cluster["ordinal"]), (vec![86, 85, 85], &json!(witness)));
    assert!(cluster["run"].as_u64() > Some(0) && cluster["lastCompleteCheckpoint"].as_u64() > Some(0), "{status}");

    let counters = [
        "tiderace_rows_in_total{source=\"t\"}",
        "tiderace_network_sent_bytes_total",
        "tiderace_network_received_rows_total",
        "tiderace_checkpoints_completed_total",
    ];

    let read = |pods: &Pods| counters.map(|series| pods.metric(witness, series));
    let before =
        until("all counters to count", || Some(read(&pods)).filter(|all| !all.contains(&0.0)).ok_or_else(|| read(&pods)));

    pods.kill(leader);
    pods.await_status(witness, |status| {
        let names_it = status["cluster"]["waitingFor"].as_str().is_some_and(|text| text.contains(&leader.to_string()));
        misses(status, leader) && names_it && status["cluster"]["leader"].as_u64().is_some_and(|new| new != leader as u64)
    });
    assert_eq!(pods.get(witness, "/readyz"), (200, "Starting\n".to_owned()));
    assert_eq!([pods.get(witness, "/startupz").0, pods.get(witness, "/livez").0], [200, 200]);
    assert!(read(&pods).iter().zip(before).all(|(now, before)| *now >= before), "{:?} after {before:?}", read(&pods));
    assert!(pods.metric(witness, "tiderace_runs_interrupted_total") > 0.0 && pods.log(witness).contains("TR-5000"));

    pods.start(leader);
    job.make_progress();

    let other = (pods.leader() + 1) % 3;
    pods.kill(other);
    pods.start(other);
    job.make_progress();

    pods.signal(follower, Signal::STOP);
    pods.await_status(witness, |status| misses(status, follower));
    pods.signal(follower, Signal::CONT);
    job.make_progress();

    pods.signal(follower, Signal::TERM);
    assert_eq!(pods.exit(follower), (0, String::new()));

    pods.await_status(witness, |status| misses(status, follower));
    pods.start(follower);
    job.make_progress();

    pods.terminate_all();
    pods.epoch += 1;
    pods.start_all();
    job.make_progress();

    for worker in pods.all() {
        pods.kill(worker);
    }

    pods.start_all();
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
fn an_order_to_one_worker_stops_all_for_the_rest_of_the_epoch() {
    let (mut pods, mut job) = started(3);
    pods.await_state("Running");
    pods.order_stop(1);
    pods.await_state("Stopped");
    assert_eq!(pods.status(2)["operationId"], "stop-1");

    // Worker 2 is as if killed before it had seen the end. It learns of it from the others, which have restarted.
    for worker in pods.all() {
        pods.kill(worker);
    }
    std::fs::remove_file(pods.path(2, "work/ended.json")).unwrap();
    pods.start_all();
    pods.await_state("Stopped");
    assert!(pods.path(2, "work/ended.json").exists());

    pods.terminate_all();
    pods.epoch += 1;
    pods.start_all();
    job.feed();
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
fn a_worker_that_has_missed_the_end_of_the_input_does_not_run_again() {
    let mut pods = Pods::new(2);
    let mut job = JoinJob::new(&pods.root());
    job.feed();
    pods.set_job(&job.sql_with("out", 0, ""));
    pods.start_all();
    pods.await_state("Finished");

    for worker in pods.all() {
        pods.kill(worker);
    }

    std::fs::remove_file(pods.path(1, "work/ended.json")).unwrap();
    pods.start_all();
    pods.await_state("Finished");
    job.assert_output_of_one_process();
}

#[test]
fn without_a_quorum_nothing_is_committed_and_orders_still_work() {
    let (mut pods, mut job) = started(3);
    pods.await_state("Running");
    let leader = pods.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    for worker in &others {
        pods.kill(*worker);
    }
    let is_alone = |status: &Value| others.iter().all(|worker| misses(status, *worker));
    let before = pods.await_status(leader, is_alone)["cluster"].clone();
    let published = job.output();
    let index = pods.metric(leader, "tiderace_raft_commit_index");
    job.feed();
    pods.await_metric(leader, "tiderace_raft_pending_proposals", |count| count > 0.0);
    pods.order_stop(leader);
    let after = pods.await_status(leader, |status| status["state"] == "Stopped")["cluster"].clone();
    assert_eq!((&after["run"], &after["lastCompleteCheckpoint"]), (&before["run"], &before["lastCompleteCheckpoint"]));
    assert_eq!((job.output().len(), pods.metric(leader, "tiderace_raft_commit_index")), (published.len(), index));
    assert!(!pods.path(leader, "work/ended.json").exists(), "the others have not agreed to stop");

    pods.kill(leader);
    pods.start_all();
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
fn certificates_of_the_peer_port_rotate_without_a_restart() {
    let (mut pods, mut job) = started(3);
    pods.rotate_certificates();

    // The admin API accepts the new CA once a worker has reloaded its files.
    pods.await_state("Running");
    job.make_progress();

    // A new process knows only the new CA, and must both accept and make connections to the others.
    pods.kill(1);
    pods.start(1);
    pods.await_state("Running");
    job.make_progress();
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
fn another_number_of_workers_says_that_it_starts_empty() {
    let mut pods = Pods::new(2);
    let mut run = |workers: usize, filter: &str| {
        pods.resize(workers);
        pods.set_job(&format!("{FAST_CHECKPOINTS} {ENDLESS} {filter}"));
        let before = pods.log(0).len();
        pods.start_all();
        // One worker takes no checkpoints unless it is told to.
        pods.await_status(0, |status| status["state"] == "Running" && (workers == 1 || has_checkpoint(status)));
        pods.terminate_all();
        pods.epoch += 1;
        pods.log(0)[before..].lines().find(|line| line.contains("starting with empty state")).map(str::to_owned)
    };
    assert_eq!(run(2, ""), None);

    for (workers, size) in [(1, "1 core on 1 worker"), (3, "3 cores on 3 workers")] {
        let warning = run(workers, "").unwrap();
        assert!(["WARN", "taken on 2 cores", size].iter().all(|part| warning.contains(part)), "{warning}");
    }

    assert_eq!(run(2, ""), None, "the hint works");
    assert!(run(2, "WHERE id > 0").unwrap().contains("belongs to another revision"));
    assert!(pods.log(0).contains("resuming from a checkpoint"));
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[test]
fn an_empty_or_outdated_volume_is_refused() {
    let (mut pods, mut job) = started(3);
    let [volume, old, latest] = ["work", "old", "latest"].map(|name| pods.path(1, name));
    pods.kill(1);
    copy(&volume, &old);
    pods.start(1);
    job.make_progress();
    job.make_progress();
    pods.kill(1);
    std::fs::rename(&volume, &latest).unwrap();

    // First in the group that knows the volume, then in new groups.
    for (is_empty, is_new_epoch) in [(true, false), (false, false), (true, true), (false, true)] {
        if !is_empty {
            copy(&old, &volume);
        }

        if is_new_epoch {
            for worker in pods.all() {
                pods.kill(worker);
            }
            pods.epoch += 1;
            pods.start_all();
        } else {
            pods.start(1);
        }

        let (exit, message) = pods.exit(1);
        assert!(exit == 3 && message.starts_with("TR-5003"), "empty: {is_empty}, new epoch: {is_new_epoch}: {exit} {message}");
        std::fs::remove_dir_all(&volume).unwrap();
    }

    // Nothing was lost by the attempts.
    for worker in pods.all() {
        pods.kill(worker);
    }

    std::fs::rename(&latest, &volume).unwrap();
    pods.epoch += 1;
    pods.start_all();
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

const ENDLESS: &str = "CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '10');
    CREATE TABLE o (id BIGINT) WITH (connector = 'blackhole'); INSERT INTO o SELECT id FROM t";

/// Starts all workers. The others may see only that the first to fail is gone.
#[track_caller]
fn assert_failure(pods: &mut Pods, code: &str) {
    pods.start_all();
    let has_failed = |worker: &usize| pods.path(*worker, "termination").metadata().unwrap().len() > 0;
    let worker = until("a failure", || pods.all().find(has_failed).ok_or(code));
    let (exit, message) = pods.exit(worker);
    assert!(exit == 3 && message.starts_with(code), "worker {worker}: {exit} {message}");
}

#[test]
fn a_job_that_has_had_a_checkpoint_does_not_start_empty() {
    let mut pods = Pods::new(1);
    pods.set_job(&format!("SET 'checkpoint.directory' = 'checkpoints'; {ENDLESS}"));
    std::fs::write(pods.path(0, "job/checkpointed"), "").unwrap();
    assert_failure(&mut pods, "TR-5003");
}

#[test]
fn a_worker_with_another_plan_is_refused() {
    let mut pods = Pods::new(2);
    pods.set_job(ENDLESS);
    pods.set_job_of(1, &format!("{ENDLESS} WHERE id > 0"));
    assert_failure(&mut pods, "TR-5001");
}

#[test]
fn workers_that_list_different_files_read_none() {
    let mut pods = Pods::new(2);
    pods.set_job(
        "CREATE TABLE t (id BIGINT) WITH (connector = 'filesystem', path = 'in', format = 'csv');
         CREATE TABLE o (id BIGINT) WITH (connector = 'filesystem', path = '../out', format = 'csv'); INSERT INTO o SELECT id FROM t",
    );

    for worker in pods.all() {
        std::fs::create_dir(pods.path(worker, "in")).unwrap();
        std::fs::write(pods.path(worker, &format!("in/{worker}.csv")), "1\n").unwrap();
    }
    assert_failure(&mut pods, "TR-5005");
    assert_eq!(lines(&pods.root().join("out")), [""; 0]);
}

#[test]
fn a_raft_directory_that_cannot_be_written_ends_the_process() {
    let mut pods = Pods::new(2);
    pods.set_job(ENDLESS);
    std::fs::create_dir(pods.path(0, "work")).unwrap();
    std::fs::write(pods.path(0, "work/.raft"), "not a directory").unwrap();
    pods.start(0);
    let (exit, message) = pods.exit(0);
    assert!(exit == 3 && message.starts_with("TR-5006"), "{exit} {message}");
}

#[test]
fn one_worker_leads_its_own_group_and_reports_its_checkpoints() {
    let mut pods = Pods::new(1);
    pods.set_job(&format!("{FAST_CHECKPOINTS} SET 'checkpoint.directory' = 'checkpoints'; {ENDLESS}"));
    pods.start(0);

    let status = pods.await_status(0, has_checkpoint);
    assert_eq!(
        (&status["cluster"]["leader"], &status["cluster"]["workers"]),
        (&json!(0), &json!([{"ordinal": 0, "vnodes": 256}]))
    );

    for name in ["version", "timestamp_seconds", "duration_seconds", "interval_seconds"] {
        pods.await_metric(0, &format!("tiderace_checkpoint_{name}"), |value| value > 0.0);
    }
    pods.terminate_all();
}

#[test]
fn one_worker_resumes_the_checkpoint_of_a_release() {
    let mut pods = Pods::new(1);
    let data = crate::root().join("worker/tests/data/first-layout");
    let sql = std::fs::read_to_string(data.join("job.sql")).unwrap();
    pods.set_job(&sql);

    let mut job: Value = serde_json::from_slice(&std::fs::read(pods.path(0, "job/job.yaml")).unwrap()).unwrap();
    job["spec"]["config"] = json!({"checkpoint.directory": "."});
    std::fs::write(pods.path(0, "job/job.yaml"), job.to_string()).unwrap();

    let config = serde_json::from_value(job["spec"]["config"].clone()).unwrap();
    let released = Planner::new().edition(Edition::First).version(PlanVersion::FIRST).config(config);
    let definition = released.plan(&sql).unwrap().definition().to_owned();
    let options = CheckpointOptions { directory: pods.path(0, "work"), interval_ms: 0, definition, reopens_finished: false };
    std::fs::create_dir(&options.directory).unwrap();
    copy(&data.join("checkpoints"), &options.for_revision(1, 256).unwrap().directory);

    for name in ["in", "out"] {
        copy(&data.join(name), &pods.path(0, name));
    }

    let reading = r#"{"before":null,"after":{"id":9,"station":"new","sensor":"a","temp":0.5,"us":1,"price":"8.00"},"op":"c"}"#;
    std::fs::write(pods.path(0, "in/2.json"), format!("{reading}\n")).unwrap();

    let before = lines(&pods.path(0, "out/sums"));
    pods.start(0);
    until("the new row", || holds(lines(&pods.path(0, "out/sums")).len() > before.len(), ()));

    let status = pods.await_status(0, |status| {
        status["cluster"]["lastCompleteCheckpoint"].as_u64() > Some(46) && status["rowsIn"].as_u64() > Some(0)
    });
    pods.terminate_all();
    assert_eq!((&status["rowsIn"], lines(&pods.path(0, "out/sums")).len()), (&json!(1), before.len() + 1));
}

#[test]
fn the_check_of_a_manifest_is_for_all_its_workers() {
    let check = |sql: &str, replicas: u32, cpu: u32| {
        let job = json!({
            "apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "orders"},
            "spec": {"sql": {"inline": sql}, "resources": {"cpu": cpu}, "replicas": replicas, "maxParallelism": 200},
        });
        let path = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
        std::fs::write(&path, job.to_string()).unwrap();

        let run = |format| tiderace_with(&["check", path.path().to_str().unwrap(), "--format", format], "");
        let text = run("text");
        let json = run("json");
        assert_eq!(text.exit, json.exit, "{}{}", text.notes, json.rows);
        json.rows
    };

    let with_success_files = "CREATE TABLE t (k INT, id BIGINT) WITH (connector = 'datagen');
        CREATE TABLE marked (k INT, id BIGINT) PARTITIONED BY (k) WITH (connector = 'filesystem', path = 'o', format = 'csv',
          'sink.partition-commit.policy.kind' = 'success-file');
        INSERT INTO marked SELECT * FROM t";
    assert!(check(with_success_files, 1, 1).contains("\"valid\":true"));

    let refused = check(with_success_files, 3, 1);
    assert!(refused.contains("TR-5004") && refused.contains("marked"), "{refused}");
    assert!(check(ENDLESS, 3, 64).contains("\"valid\":true"), "the cores of this machine don't matter");
    assert!(check(ENDLESS, 4, 64).contains("maxParallelism"));
}
