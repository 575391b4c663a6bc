//! Rescales whose workers keep their processes, as the operator orders them.

use serde_json::{Value, json};

use super::JoinJob;
use super::copies::await_copies;
use super::failover::{ON_S3, await_takeover, lose_with_volume, order, pods_with_s3};
use super::pods::Pods;

const VARIABLE: &str = "TIDERACE_RESCALE";

/// Sets what the pods' annotation says to processes that start from now on.
pub(crate) fn annotate(pods: &mut Pods, text: &str) {
    pods.environment.retain(|(name, _)| name != VARIABLE);
    pods.environment.push((VARIABLE.to_owned(), text.to_owned()));
}

/// Stops the workers and records the next epoch, without telling the running processes. Returns the request.
fn stop_and_annotate(pods: &mut Pods, workers: usize) -> Value {
    let status = pods.await_status(0, |status| status["state"] == "Running" && status["startedFrom"]["isCommitted"] == true);
    let (epoch, before) = (status["epoch"].as_u64().unwrap(), status["cluster"]["workers"].as_array().unwrap().len());
    pods.call(0, "POST", "/v1/stop", &json!({"operationId": "rescale", "epoch": epoch, "mode": "Drain"}).to_string());
    (0..before).for_each(|worker| drop(pods.await_status(worker, |status| status["state"] == "Stopped")));
    let previous = if status["hasSharedCheckpoints"] == true { 0 } else { before };
    let order = json!({"id": format!("after-{epoch}"), "hasVolume": true, "previousWorkers": previous, "expectsState": true});
    let request = json!({"epoch": epoch + 1, "workers": workers, "order": order});
    annotate(pods, &request.to_string());
    request
}

/// Sends the request to the first `told` pods, and waits for the first checkpoint of its epoch.
fn follow(pods: &Pods, request: &Value, told: usize) {
    (0..told).for_each(|pod| drop(pods.call(pod, "POST", "/v1/rescale", &request.to_string())));
    for worker in 0..request["workers"].as_u64().unwrap() as usize {
        pods.await_status(worker, |status| status["epoch"] == request["epoch"] && status["startedFrom"]["isCommitted"] == true);
    }
}

/// All pods get the request.
pub(crate) fn rescale(pods: &mut Pods, workers: usize) {
    let request = stop_and_annotate(pods, workers);
    follow(pods, &request, pods.all().end);
}

/// How often the worker's core has found its records in memory, and read none.
fn warm_starts(pods: &Pods, worker: usize) -> usize {
    let lines = Vec::from_iter(pods.log(worker).lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
    lines.iter().filter(|line| line["read_bytes"] == 0 && line["records"].as_u64() > Some(0)).count()
}

/// Three workers and a spare pod.
fn start(mut pods: Pods, settings: &str) -> (Pods, JoinJob) {
    let mut job = JoinJob::new(&pods.root());
    pods.donors = 1;
    annotate(&mut pods, "");
    pods.set_job(&format!("{settings} {}", job.sql()));
    pods.start_all();
    job.make_progress();
    (pods, job)
}

fn with_volumes(copies: usize) -> (Pods, JoinJob) {
    let mut pods = Pods::new(4);
    pods.spec = json!({"storage": {"size": "1Gi", "copies": copies}});
    order(&mut pods, json!({"id": "first", "hasVolume": true}));
    start(pods, "")
}

#[test]
fn workers_keep_their_processes_and_the_state_in_their_memory() {
    let (mut pods, mut job) = with_volumes(1);
    assert_eq!(pods.get(3, "/readyz").0, 200, "the operator waits for the spare pod");
    for (workers, staying) in [(4, 3), (2, 2), (3, 2), (1, 0)] {
        let before = Vec::from_iter((0..staying).map(|worker| warm_starts(&pods, worker)));
        rescale(&mut pods, workers);
        for (worker, before) in before.into_iter().enumerate() {
            assert!(warm_starts(&pods, worker) > before, "worker {worker} of {workers} has read its state");
        }
        assert_eq!((pods.status(0).get("movingVnodes"), pods.metric(0, "tiderace_moving_vnodes")), (None, 0.0));
        job.make_progress();
    }
    job.await_all_rows();
    pods.terminate_all();
    job.assert_output_of_one_process();
}

#[test]
fn a_restarted_container_follows_the_rescale_and_copies_go_on() {
    let (mut pods, mut job) = with_volumes(2);
    await_copies(&pods, 0);
    let request = stop_and_annotate(&mut pods, 4);
    pods.kill(3);
    pods.start(3);
    follow(&pods, &request, 3);
    job.make_progress();
    await_copies(&pods, 0);
    pods.await_status(2, |status| status["checkpointsCompleted"].as_u64() > Some(1));

    // Its flags and its manifest are still those of the first epoch.
    lose_with_volume(&mut pods, 1);
    await_takeover(&pods, 1);
    job.make_progress();
    pods.start(1);
    pods.await_status(1, |status| status["state"] == "Running" && status["epoch"] == request["epoch"]);
    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn moving_vnodes_are_reported_until_the_first_checkpoint() {
    let (mut pods, job) = with_volumes(1);
    let request = stop_and_annotate(&mut pods, 4);
    // With another plan, the fourth worker keeps the run from starting.
    pods.set_job_of(3, &job.sql().replace("t.id % 7", "t.id % 8"));
    pods.kill(3);
    pods.start(3);
    (0..3).for_each(|pod| drop(pods.call(pod, "POST", "/v1/rescale", &request.to_string())));
    pods.await_status(1, |status| status["movingVnodes"] == 64);
    assert_eq!(pods.metric(1, "tiderace_moving_vnodes"), 64.0);
}

#[test]
fn with_a_bucket_workers_keep_their_processes_too() {
    let Some((_s3, pods)) = pods_with_s3(4) else { return };
    let (mut pods, mut job) = start(pods, ON_S3);
    for workers in [4, 2] {
        let before = warm_starts(&pods, 1);
        rescale(&mut pods, workers);
        assert!(warm_starts(&pods, 1) > before, "worker 1 of {workers} has read its state");
        job.make_progress();
    }
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn only_a_stopped_worker_that_was_started_for_it_follows_a_rescale() {
    let mut pods = Pods::new(2);
    let job = JoinJob::new(&pods.root());
    pods.set_job(&job.sql());
    pods.start(0);
    annotate(&mut pods, "");
    pods.start(1);
    pods.await_state("Running");
    assert_eq!([0, 1].map(|worker| pods.status(worker)["canRescale"] == true), [false, true]);
    for (worker, epoch, workers, expected) in [
        (0, 2, 3, (409, "cannot follow")),
        (1, 2, 3, (409, "has not stopped")),
        (1, 0, 3, (409, "is in epoch 1")),
        (1, 2, 33, (400, "1 to 32 workers")),
        (1, 1, 3, (202, "Running")),
    ] {
        let request = json!({"epoch": epoch, "workers": workers, "order": {"id": "next"}});
        let (status, text) = pods.try_call(worker, "POST", "/v1/rescale", &request.to_string());
        assert!(status == expected.0 && text.contains(expected.1), "{request}: {status} {text}");
    }
}
