//! Nothing may be lost when a job is deleted and reapplied, changed and reverted, orphaned, or finished.

use anyhow::{Context, Result, ensure};
use kube::ResourceExt;
use kube::api::{DeleteParams, PropagationPolicy};
use serde_json::{Value, json};

use crate::job::{API_VERSION, Job, bounded, condition, endless, manifest, settled, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// A job deleted and reapplied on its retained volume runs its new definition.
pub async fn reapplied_job_runs(ns: Namespace) -> Result<()> {
    let stored = |name: &str, sql: &str| with(manifest(name, sql), "/storage", json!({"size": "1Gi"}));
    let endless_job = Job::apply(&ns, &stored("again", &endless(1))).await?;
    let report = Job::apply(&ns, &stored("report", &bounded(5))).await?;
    endless_job.ready("Running").await?;
    endless_job.row(3).await?;
    report.ready("Finished").await?;

    for job in [&endless_job, &report] {
        job.delete().await?;
    }

    for job in [&endless_job, &report] {
        job.gone(secs(60)).await?;
    }

    Job::apply(&ns, &stored("again", &endless(1000))).await?;
    Job::apply(&ns, &stored("report", &bounded(7))).await?;
    endless_job.ready("Running").await?;
    endless_job.row(1003).await?;

    let finished = report.ready("Finished").await?;
    ensure!(finished.pointer("/status/rows/written") == Some(&json!(7)), "its row counts are {}", finished["status"]["rows"]);
    ensure!(report.numbers().await?.len() == 7, "it wrote {:?}", report.numbers().await?);

    Ok(())
}

/// The operator leaves a user's own claim and Job alone, even if they have the job's label.
pub async fn foreign_labelled_objects_are_kept(ns: Namespace) -> Result<()> {
    let labels = json!({"tiderace.dev/job": "orders"});
    let theirs = [
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "results", "labels": labels},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        }),
        json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "nightly", "labels": labels},
            "spec": {"suspend": true, "template": {"spec": {"restartPolicy": "Never", "containers": [
                {"name": "c", "image": crate::install::WORKER_IMAGE},
            ]}}},
        }),
    ];

    let mut uids = Vec::new();
    for object in &theirs {
        uids.push(ns.apply(object).await?["metadata"]["uid"].clone());
    }

    let storage = json!({"size": "1Gi", "retention": "Delete"});
    let job = Job::apply(&ns, &with(manifest("orders", &endless(1)), "/storage", storage)).await?;
    job.ready("Running").await?;
    job.patch(json!({"storage": {"size": "2Gi"}})).await?; // only its own claim grows
    job.ready("Running").await?;
    job.delete().await?;
    job.gone(secs(90)).await?;

    until("the job's own claim is gone", secs(30), async || {
        let left = ns.list("v1", "PersistentVolumeClaim", "tiderace.dev/job=orders").await?;
        ensure!(left.len() == 1, "{} claims", left.len());
        Ok(())
    })
    .await?;

    for (object, uid) in theirs.iter().zip(&uids) {
        let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let kind = text("/kind");
        let name = text("/metadata/name");
        let now = ns.get(text("/apiVersion"), kind, name).await.with_context(|| format!("the {kind} {name} is gone"))?;
        ensure!(now["metadata"]["uid"] == *uid && now["metadata"]["deletionTimestamp"].is_null(), "the {kind} {name} is {now}");
        let asked = now.pointer("/spec/resources/requests/storage");
        ensure!(asked.is_none_or(|size| *size == json!("1Gi")), "the {kind} {name} was grown to {asked:?}");
    }

    Ok(())
}

/// After reverting a change that plans but can't run, the job resumes where it left off.
pub async fn reverted_change_resumes(ns: Namespace) -> Result<()> {
    let job = |sql: &str| {
        let job = with(manifest("back", sql), "/storage", json!({"size": "1Gi"}));
        with(job, "/config", json!({"checkpoint.directory": "checkpoints", "checkpoint.interval": "1 s"}))
    };
    let good = job(&endless(1));
    let reads_nothing =
        "CREATE TABLE regions (id BIGINT) WITH (connector = 'filesystem', path = '/data/regions.csv', format = 'csv');";
    let bad = job(&format!("{reads_nothing}\n{}\nINSERT INTO out SELECT id FROM regions;", endless(1)));
    let running = Job::apply(&ns, &good).await?;
    running.ready("Running").await?;
    running.row(40).await?;
    Job::apply(&ns, &bad).await?;

    running
        .until("has tried the changed statements", secs(90), |job| {
            let failures = job.pointer("/status/restarts/count").and_then(Value::as_u64).unwrap_or_default();
            let is_back = settled(job, "Stalled").is_ok_and(|stalled| stalled.reason == "RolledBack");
            ensure!(failures > 0 || is_back, "no failure yet");
            Ok(())
        })
        .await?;

    Job::apply(&ns, &good).await?;
    running.ready("Running").await?;
    running.row(41).await?;

    let first = running.numbers().await?.first().copied();
    ensure!(first > Some(10), "it began at row {first:?} again");
    Ok(())
}

/// Turning `storage.checkpoints` off drops the state and says so; turning it on again resumes from the old checkpoints.
pub async fn checkpoints_off_and_on(ns: Namespace) -> Result<()> {
    let stored = with(manifest("switched", &endless(1)), "/storage", json!({"size": "1Gi"}));
    let job = Job::apply(&ns, &with(stored, "/config", json!({"checkpoint.interval": "1 s"}))).await?;
    job.ready("Running").await?;
    job.row(40).await?;
    job.patch(json!({"storage": {"checkpoints": false}})).await?;
    job.ready("Running").await?;

    let first = job.row(1).await?.first().copied();
    ensure!(first == Some(1), "without checkpoints it began at row {first:?}");

    job.until("reports the dropped state", secs(60), |job| condition(job, "StateDropped").map(drop).context("no condition"))
        .await?;
    job.patch(json!({"storage": {"checkpoints": true}})).await?;
    job.ready("Running").await?;

    let first = job.row(1).await?.first().copied();
    ensure!(first > Some(10), "with its checkpoints it began at row {first:?}");
    Ok(())
}

/// A valid change followed at once by an invalid one leaves a valid revision running.
pub async fn two_changes_within_a_second(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &manifest("hasty", &endless(1))).await?;
    job.ready("Running").await?;
    job.row(2).await?;
    job.patch(json!({"sql": {"inline": endless(1000)}})).await?;
    job.patch(json!({"sql": {"inline": "SELEC 1;"}})).await?;
    job.stalled(&["PlanInvalid"], "TR-1000").await?;

    job.until("runs one of the good ones", secs(60), |job| {
        let running = condition(job, "Running").context("no condition Running")?;
        ensure!(running.status == "True", "Running is {running:?}");
        Ok(())
    })
    .await?;

    job.keeps_writing().await
}

/// A finished bounded job's output stays readable until it expires.
pub async fn output_of_a_finished_job_stays(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &manifest("printed", &bounded(5))).await?;
    let brief = Job::apply(&ns, &with(manifest("brief", &bounded(5)), "/podTtlSecondsAfterFinished", json!(0))).await?;
    job.ready("Finished").await?;
    brief.ready("Finished").await?;

    until("the pod with a TTL of zero is gone", secs(30), async || {
        ensure!(brief.pods().await?.is_empty(), "it is there");
        Ok(())
    })
    .await?;

    ensure!(job.numbers().await? == [1, 2, 3, 4, 5], "its log has {:?}", job.numbers().await?);
    // The next change replaces it.
    job.patch(json!({"sql": {"inline": bounded(6)}})).await?;

    until("the changed job has written all", secs(60), async || {
        ensure!(job.numbers().await?.len() == 6, "its log has {:?}", job.numbers().await?);
        Ok(())
    })
    .await?;

    job.ready("Finished").await.map(drop)
}

/// `kubectl delete --cascade=orphan`, then apply: the job adopts its old worker.
pub async fn orphaned_job_is_adopted(ns: Namespace) -> Result<()> {
    let wanted = manifest("orphan", &endless(1));
    let job = Job::apply(&ns, &wanted).await?;
    job.ready("Running").await?;

    let params = DeleteParams { propagation_policy: Some(PropagationPolicy::Orphan), ..DeleteParams::default() };
    let api = ns.api(API_VERSION, "StreamingJob");
    let old = api.get("orphan").await?.uid();
    api.delete("orphan", &params).await?;

    until("the old job is gone", secs(150), async || {
        ensure!(api.get_opt("orphan").await?.and_then(|job| job.uid()) != old, "it is there");
        Ok(())
    })
    .await?;

    Job::apply(&ns, &wanted).await?;
    job.ready("Running").await?;
    ensure!(job.pods().await?.len() == 1, "{} workers", job.pods().await?.len());

    job.keeps_writing().await
}
