//! Kubernetes' own HorizontalPodAutoscaler on a job. The cluster has no metrics-server, but the controller needs no metrics to
//! keep a job within its bounds.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::state::{settled, stateful};
use super::workers::RECOVERY;
use crate::job::{API_VERSION, Job, condition};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

const NAME: &str = "scaled";
const SQL: &str = "CREATE TABLE numbers (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '10',
      'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000000');
    CREATE TABLE out (c BIGINT, total BIGINT) WITH (connector = 'print');
    INSERT INTO out SELECT count(*), sum(n) FROM numbers;";
/// Shorter than the life of a plan check's pod.
const POD_POLL_INTERVAL: Duration = Duration::from_millis(300);

fn autoscaler(workers: usize) -> Value {
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 70}});
    json!({
        "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": NAME},
        "spec": {
            "scaleTargetRef": {"apiVersion": API_VERSION, "kind": "StreamingJob", "name": NAME},
            "minReplicas": workers, "maxReplicas": workers, "metrics": [{"type": "Resource", "resource": cpu}],
        },
    })
}

/// What the autoscaler reads.
async fn scale(ns: &Namespace) -> Result<Value> {
    Ok(serde_json::to_value(ns.api(API_VERSION, "StreamingJob").get_scale(NAME).await?)?)
}

/// How many rows the job had counted at a time.
#[derive(Clone, Copy)]
struct Count {
    rows: u64,
    at: Timestamp,
}

/// Waits until the workers print the sum of the numbers from 1 to their count, and returns that count with the time. What they
/// have printed since the time of an earlier count must begin above that.
async fn counted(ns: &Namespace, before: Count) -> Result<Count> {
    // A pod that a rescale keeps has the earlier rows in its log too.
    let since = format!("--since-time={:.0}", before.at + secs(1));
    let selector = format!("tiderace.dev/job={NAME},app.kubernetes.io/component=worker");
    let row = |line: &str| {
        let (count, sum) = line.split_once("+I[")?.1.strip_suffix(']')?.split_once(", ")?;
        Some((count.parse::<u64>().ok()?, sum.parse::<u64>().ok()?))
    };
    let (first, last) = until("the sum is right", RECOVERY, async || {
        let log = ns.cluster().kubectl(&["-n", ns.name(), "logs", "-l", &selector, "--tail=-1", &since]).await?;
        let rows: Vec<_> = log.lines().filter_map(row).collect();
        // One worker can be ahead of another for a moment.
        let [(first, _), _, .., (last, sum)] = rows[..] else { anyhow::bail!("the rows are {rows:?}") };
        ensure!(sum == last * (last + 1) / 2, "the sum of {last} numbers is {sum}");
        Ok((first, last))
    })
    .await?;
    ensure!(first > before.rows, "the job had counted {} rows, and began again at {first}", before.rows);

    Ok(Count { rows: last, at: Timestamp::now() })
}

/// Moves the autoscaler's bounds, and waits until the job runs on that many workers.
async fn rescale(ns: &Namespace, job: &Job, workers: usize) -> Result<()> {
    ns.apply(&autoscaler(workers)).await?;
    job.until("is scaled", RECOVERY, |job| (job["spec"]["replicas"] == workers).then_some(()).context("not yet")).await?;
    settled(job, "Checkpoint").await?;

    until(format!("the scale has {workers} workers"), RECOVERY, async || {
        let status = &scale(ns).await?["status"];
        let pods = ns.list("v1", "Pod", status["selector"].as_str().context("no selector")?).await?;
        ensure!(status["replicas"] == workers && pods.len() == workers, "it is {status}, and selects {} pods", pods.len());
        Ok(())
    })
    .await
}

/// Runs until the selector matches a pod whose CPU the autoscaler must not count, or cannot compare with a request.
async fn watch_selected(ns: &Namespace, selector: &str) -> Result<()> {
    loop {
        for pod in ns.list("v1", "Pod", selector).await? {
            let name = &pod["metadata"]["name"];
            ensure!(pod["metadata"]["ownerReferences"][0]["kind"] == "StatefulSet", "{name} is selected, and is not a worker");
            let mut containers = pod["spec"]["containers"].as_array().into_iter().flatten();
            ensure!(containers.all(|one| one["resources"]["requests"]["cpu"].is_string()), "{name} lacks a CPU request");
        }
        tokio::time::sleep(POD_POLL_INTERVAL).await;
    }
}

/// The autoscaler takes a job from one worker to two and back. A manifest without `replicas` leaves its decision alone.
pub async fn autoscaler_rescales_with_state(ns: Namespace) -> Result<()> {
    let manifest = stateful(NAME, SQL);
    let job = Job::apply(&ns, &manifest).await?;
    settled(&job, "Empty").await?;

    let selector = scale(&ns).await?["status"]["selector"].as_str().context("the scale has no selector")?.to_owned();
    let steps = async {
        let count = counted(&ns, Count { rows: 0, at: Timestamp::UNIX_EPOCH }).await?;
        rescale(&ns, &job, 2).await?;
        let count = counted(&ns, count).await?;

        // The generation would also show a change that the autoscaler has since corrected.
        let generation = job.get().await?["metadata"]["generation"].clone();
        ns.apply(&manifest).await?;
        ns.cluster().run_with_input(&["kubectl", "-n", ns.name(), "apply", "-f", "-"], manifest.to_string()).await?;
        let now = job.get().await?;
        ensure!(now["metadata"]["generation"] == generation, "applying the manifest changed the job: {}", now["spec"]);

        // The controller asks for metrics only after it has accepted the selector.
        until("the autoscaler lacks only metrics", RECOVERY, async || {
            let active = condition(&ns.get("autoscaling/v2", "HorizontalPodAutoscaler", NAME).await?, "ScalingActive");
            ensure!(active.as_ref().is_some_and(|active| active.reason == "FailedGetResourceMetric"), "it has {active:?}");
            Ok(())
        })
        .await?;

        rescale(&ns, &job, 1).await?;
        counted(&ns, count).await.map(drop)
    };

    tokio::select! {
        outcome = steps => outcome,
        outcome = watch_selected(&ns, &selector) => outcome,
    }
}
