//! Rescales whose workers keep their processes, as the operator orders them.

use serde_json::{Value, json};

use super::copies::await_copies;
use super::failover::{ON_S3, await_takeover, lose_with_volume, order, pods_with_s3};
use super::pods::Pods;
use super::{JoinJob, holds, until};

const VARIABLE: &str = "TIDERACE_RESCALE";

/// Sets what the pods' annotation says to processes that start from now on.
pub(crate) fn annotate(pods: &mut Pods, text: &str) {
    pods.environment.retain(|(name, _)| name != VARIABLE);
    pods.environment.push((VARIABLE.to_owned(), text.to_owned()));
}

/// The workers and pods that take part in a rescale.
fn present(count: usize, absent: &Value) -> impl Iterator<Item = usize> {
    (0..count).filter(|worker| absent.as_array().unwrap().iter().all(|absent| absent["ordinal"] != *worker))
}

/// Waits until the workers of the next epoch have fetched their vnodes. Returns how many bytes that took.
fn prefetch(pods: &Pods, workers: usize, absent: &Value) -> u64 {
    let epoch = &pods.await_status(present(workers, absent).next().unwrap(), is_committed)["epoch"];
    let request = json!({"epoch": epoch, "workers": workers, "absent": absent}).to_string();
    for pod in present(workers, absent) {
        pods.call(pod, "POST", "/v1/prefetch", &request);
    }
    // A pod may still report on an earlier request.
    let is_done = |status: &Value| status["prefetch"]["request"]["workers"] == workers && status["prefetch"]["isDone"] == true;
    present(workers, absent).map(|pod| prefetched_bytes(&pods.await_status(pod, is_done))).sum()
}

fn prefetched_bytes(status: &Value) -> u64 {
    status["prefetch"]["bytes"].as_u64().unwrap()
}

/// Waits until a pod has prefetched more than `bytes`, and then nothing during ten checkpoints of the idle job, which leave time for
/// several passes. Returns all its bytes.
fn await_prefetch_of_new_rows(pods: &Pods, pod: usize, bytes: u64) -> u64 {
    let checkpoints = |status: &Value| status["checkpointsCompleted"].as_u64().unwrap();
    until("the prefetch to catch up", || {
        let before = prefetched_bytes(&pods.await_status(pod, |status| prefetched_bytes(status) > bytes));
        let wanted = checkpoints(&pods.status(0)) + 10;
        pods.await_status(0, |status| checkpoints(status) >= wanted);
        let after = prefetched_bytes(&pods.status(pod));
        holds(after == before, (before, after)).map(|()| after)
    })
}

pub(super) fn is_committed(status: &Value) -> bool {
    status["state"] == "Running" && status["startedFrom"]["isCommitted"] == true
}

/// Stops the workers and records the next epoch, without telling the running processes. Returns the request.
fn stop_and_annotate(pods: &mut Pods, workers: usize, absent: &Value) -> Value {
    let first = present(workers, absent).next().unwrap();
    let status = pods.await_status(first, |status| status["startedFrom"]["isCommitted"] == true);
    let epoch = status["epoch"].as_u64().unwrap();
    let before = status["cluster"]["workers"].as_array().unwrap().len();
    pods.call(first, "POST", "/v1/stop", &json!({"operationId": "rescale", "epoch": epoch, "mode": "Drain"}).to_string());

    for worker in present(before, absent) {
        pods.await_status(worker, |status| status["state"] == "Stopped");
    }

    let id = format!("after-{epoch}");
    let order = json!({"id": id, "hasVolume": true, "previousWorkers": before, "expectsState": true, "absent": absent});
    let request = json!({"epoch": epoch + 1, "workers": workers, "order": order});
    annotate(pods, &request.to_string());
    request
}

/// Sends the request to the first `told` pods, and waits for the first checkpoint of its epoch.
fn follow(pods: &Pods, request: &Value, told: usize) {
    let absent = &request["order"]["absent"];
    for pod in present(told, absent) {
        pods.call(pod, "POST", "/v1/rescale", &request.to_string());
    }
    for worker in present(request["workers"].as_u64().unwrap() as usize, absent) {
        pods.await_status(worker, |status| status["epoch"] == request["epoch"] && status["startedFrom"]["isCommitted"] == true);
    }
}

/// All pods get the request.
pub(crate) fn rescale(pods: &mut Pods, workers: usize) {
    rescale_without(pods, workers, &json!([]));
}

/// Gives the same workers a new order.
#[cfg(feature = "full")]
pub(super) fn order_again(pods: &mut Pods) {
    // Between two runs, no worker passes the order on.
    let stop = json!({"operationId": "rescale", "epoch": pods.status(0)["epoch"], "mode": "Drain"}).to_string();
    for pod in pods.all().rev() {
        pods.call(pod, "POST", "/v1/stop", &stop);
    }
    let request = stop_and_annotate(pods, pods.all().end, &json!([]));
    follow(pods, &request, pods.all().end);
}

pub(super) fn rescale_without(pods: &mut Pods, workers: usize, absent: &Value) {
    prefetch(pods, workers, absent);
    let request = stop_and_annotate(pods, workers, absent);
    follow(pods, &request, pods.all().end);
}

/// The `field` of each line of a pod's log with this message.
pub(super) fn logged(pods: &Pods, pod: usize, message: &str, field: &str) -> Vec<u64> {
    let lines = Vec::from_iter(pods.log(pod).lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
    lines.iter().filter(|line| line["message"] == message).map(|line| line[field].as_u64().unwrap()).collect()
}

/// How often the worker's core has found its records in memory, and read none.
fn warm_starts(pods: &Pods, worker: usize) -> usize {
    let lines = Vec::from_iter(pods.log(worker).lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
    lines.iter().filter(|line| line["read_bytes"] == 0 && line["records"].as_u64() > Some(0)).count()
}

/// Three workers and a spare pod.
fn start(pods: Pods, settings: &str) -> (Pods, JoinJob) {
    start_with_spares(pods, 1, settings)
}

fn start_with_spares(mut pods: Pods, spares: usize, settings: &str) -> (Pods, JoinJob) {
    let mut job = JoinJob::new(&pods.root());
    pods.donors = spares;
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

    for (workers, staying) in [(4, 3), (2, 2), (3, 2), (1, 0), (2, 0)] {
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
fn a_single_worker_grows_in_its_process_and_gets_copies() {
    let mut pods = Pods::new(3);
    pods.spec = json!({"storage": {"size": "1Gi", "copies": 2}});
    order(&mut pods, json!({"id": "first", "hasVolume": true}));

    let (mut pods, mut job) = start_with_spares(pods, 2, "");
    job.await_all_rows();
    assert!(prefetch(&pods, 3, &json!([])) > 0);

    rescale(&mut pods, 3);
    await_copies(&pods, 0);
    job.make_progress();
    lose_with_volume(&mut pods, 0);
    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn new_vnodes_are_fetched_and_loaded_while_rows_flow() {
    let (mut pods, mut job) = with_volumes(1);
    job.await_all_rows();
    // A request that is replaced leaves nothing behind for the next.
    prefetch(&pods, 2, &json!([]));

    for (workers, importer) in [(4, 3), (2, 1)] {
        prefetch(&pods, workers, &json!([]));
        let first_bytes = prefetched_bytes(&pods.status(importer));
        job.make_progress();
        job.await_all_rows();

        let early_bytes = await_prefetch_of_new_rows(&pods, importer, first_bytes);
        let earlier = logged(&pods, importer, "fetched vnodes", "bytes").len();
        rescale(&mut pods, workers);

        let late = logged(&pods, importer, "fetched vnodes", "bytes").split_off(earlier);
        assert!(late.iter().sum::<u64>() * 4 < early_bytes, "{late:?} after {early_bytes}");
        assert_eq!(logged(&pods, importer, "merging vnodes that are already loaded", "core").len(), earlier + late.len());
        assert!(!pods.path(importer, "work/.transfer/prefetched").exists());
        job.make_progress();
    }

    job.await_all_rows();
    job.assert_output_of_one_process();
}

#[test]
fn a_restarted_container_follows_the_rescale_and_copies_go_on() {
    let (mut pods, mut job) = with_volumes(2);
    await_copies(&pods, 0);
    let request = stop_and_annotate(&mut pods, 4, &json!([]));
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
    let request = stop_and_annotate(&mut pods, 4, &json!([]));

    // With another plan, the fourth worker keeps the run from starting.
    pods.set_job_of(3, &job.sql().replace("t.id % 7", "t.id % 8"));
    pods.kill(3);
    pods.start(3);

    for pod in 0..3 {
        pods.call(pod, "POST", "/v1/rescale", &request.to_string());
    }
    pods.await_status(1, |status| status["movingVnodes"] == 64);
    assert_eq!(pods.metric(1, "tiderace_moving_vnodes"), 64.0);
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn with_a_bucket_workers_keep_their_processes_too() {
    let Some((_s3, pods)) = pods_with_s3(4) else { return };
    let (mut pods, mut job) = start(pods, ON_S3);
    for workers in [4, 2] {
        let before = warm_starts(&pods, 1);
        rescale(&mut pods, workers);
        assert!(warm_starts(&pods, 1) > before, "worker 1 of {workers} has read its state");
        job.make_progress();
    }

    assert!(!logged(&pods, 1, "merging vnodes that are already loaded", "core").is_empty(), "worker 0 has passed the vnodes on");
    rescale(&mut pods, 1);
    job.make_progress();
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
