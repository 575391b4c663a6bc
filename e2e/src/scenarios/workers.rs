//! Jobs with several workers: failures under load, and lost volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};
use tiderace_crds::admin::HEALTH_PORT;

use super::chaos::{node_of, operators_off, until_schedulable};
use super::load::{Load, tables};
use super::plugin::{has, printed};
use super::servers::Servers;
use crate::job::{Job, condition, endless, http_get, manifest, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// How long a start or a recovery may take, with unoptimized programs on a busy machine.
pub(super) const RECOVERY: Duration = secs(150);

const CHECKPOINTS: &str = "SET 'checkpoint.directory' = 'checkpoints'; SET 'checkpoint.interval' = '1 s';";

fn job_of(name: &str, replicas: u32, sql: &str) -> Value {
    let job = with(manifest(name, &format!("{CHECKPOINTS}\n{sql}")), "/replicas", json!(replicas));
    with(with(job, "/resources/memory", json!("512Mi")), "/storage", json!({"size": "1Gi", "retention": "Delete"}))
}

/// Kafka → keyed aggregate → Kafka.
async fn start_totals(ns: &Namespace, replicas: u32) -> Result<Job> {
    let sql = format!("{}\nINSERT INTO totals SELECT customer, count(*), sum(id) FROM orders GROUP BY customer;", tables());
    let job = Job::apply(ns, &job_of("totals", replicas, &sql)).await?;
    job.ready_within("Running", RECOVERY).await?;
    Ok(job)
}

/// A metric of a worker, summed over its labels.
pub(super) async fn metric(pod: &Pod, name: &str) -> Result<f64> {
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()).context("the pod has no address")?;
    let page = http_get(address, HEALTH_PORT, "/metrics").await?;
    let samples = page.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
    let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).with_context(|| format!("{} has no {name}", pod.name_any()))
}

/// The Raft leader among the job's pods other than `except`, and its term.
async fn leader(job: &Job, except: &str) -> Result<(Pod, f64)> {
    until("a worker leads", RECOVERY, async || {
        for pod in job.pods().await?.into_iter().filter(|pod| pod.name_any() != except) {
            if metric(&pod, "tiderace_raft_is_leader").await? == 1.0 {
                let term = metric(&pod, "tiderace_raft_term").await?;
                return Ok((pod, term));
            }
        }
        anyhow::bail!("none does")
    })
    .await
}

/// Waits until all workers read and write rows in a run after `run`, and complete further checkpoints; returns that run.
async fn works_after(job: &Job, run: f64) -> Result<f64> {
    let replicas = job.get().await?["spec"]["replicas"].clone();
    let (run, version) = until("all workers have rows in a new run", RECOVERY, async || {
        let pods = job.pods().await?;
        ensure!(replicas == pods.len(), "there are {} pods", pods.len());
        for pod in &pods {
            for (name, least) in [("tiderace_run", run), ("tiderace_rows_in_total", 0.0), ("tiderace_rows_out_total", 0.0)] {
                let value = metric(pod, name).await?;
                ensure!(value > least, "{name} of {} is {value}", pod.name_any());
            }
        }
        Ok((metric(&pods[0], "tiderace_run").await?, metric(&pods[0], "tiderace_checkpoint_version").await?))
    })
    .await?;

    until("two more checkpoints are complete", RECOVERY, async || {
        let now = metric(job.pods().await?.first().context("no pod")?, "tiderace_checkpoint_version").await?;
        ensure!(now >= version + 2.0, "the last is {now}");
        Ok(())
    })
    .await?;

    job.ready_within("Running", RECOVERY).await?;
    Ok(run)
}

/// Deletes the job while its broker is still there, so that the workers can drain.
pub(super) async fn delete(job: &Job) -> Result<()> {
    job.delete().await?;
    job.gone(RECOVERY).await
}

async fn pod_uids(job: &Job) -> Result<BTreeSet<String>> {
    Ok(job.pods().await?.iter().filter_map(ResourceExt::uid).collect())
}

/// Under load the leader's process is killed, and then the leader's pod is deleted. Every order is counted once.
pub async fn three_workers(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster();
    let servers = Servers::start(&ns).await?;
    let load = Load::start()?;
    let job = start_totals(&ns, 3).await?;
    let run = works_after(&job, 0.0).await?;
    let pods = pod_uids(&job).await?;

    // A busy machine may cause an election, or time out a scrape.
    until("kubectl shows the workers and their roles", RECOVERY, async || {
        has(&cluster.kubectl(&["-n", ns.name(), "get", "sj"]).await?, &["WORKERS", "3/3"])?;
        has(&printed(&ns, &["top", "totals"], None, 0).await?, &["totals-2", "leader", "follower"])
    })
    .await?;

    let (first, term) = leader(&job, "").await?;
    cluster.kill_in_pod(&first.uid().context("no uid")?, "tiderace")?;

    let run = works_after(&job, run).await?;
    let (second, later_term) = leader(&job, "").await?;
    ensure!(later_term > term, "there was no election: the term is {later_term}");

    ns.delete_object("v1", "Pod", &second.name_any()).await?;
    works_after(&job, run).await?;

    let status = job.ready_within("Running", RECOVERY).await?["status"].clone();
    ensure!(status["epoch"] == 1 && pod_uids(&job).await?.intersection(&pods).count() == 2, "other pods were replaced: {status}");
    load.check(&servers).await?;
    delete(&job).await
}

/// Under load the processes of two of five workers, one of them the leader, are killed together. Every order is counted once.
pub async fn five_workers(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster();
    let servers = Servers::start(&ns).await?;
    let load = Load::start()?;

    // Each worker requests one core, the minimum, which every node of the test cluster has free.
    let job = start_totals(&ns, 5).await?;
    let run = works_after(&job, 0.0).await?;
    let (first, _) = leader(&job, "").await?;
    let second = job.pods().await?.into_iter().rfind(|pod| pod.uid() != first.uid()).context("no other worker")?;

    let killed = [first.uid().context("no uid")?, second.uid().context("no uid")?];
    for uid in &killed {
        cluster.kill_in_pod(uid, "tiderace")?;
    }

    works_after(&job, run).await?;
    load.check(&servers).await?;
    delete(&job).await
}

/// The leader's node is cut off. The others elect a leader and wait, and no order is lost or repeated.
pub async fn worker_cut_off(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster();
    let servers = Servers::start(&ns).await?;
    let load = Load::start()?;
    let job = start_totals(&ns, 3).await?;
    let run = works_after(&job, 0.0).await?;
    let nodes: BTreeSet<String> = job.pods().await?.iter().map(node_of).collect::<Result<_>>()?;
    ensure!(nodes.len() == 3, "the workers are on {nodes:?}");

    let (pod, _) = leader(&job, "").await?;
    let name = pod.name_any();
    let node = node_of(&pod)?;
    operators_off(cluster, &node).await?;
    cluster.run(&["node", "partition", &node]).await?;

    let outcome = async {
        job.until("names the missing worker", RECOVERY, |job| {
            let missing = condition(job, "WorkerMissing").context("no condition WorkerMissing")?;
            ensure!(missing.message.contains(&format!("(pod {name}) has been missing since 2")), "{missing:?}");
            ensure!(condition(job, "Ready").is_some_and(|ready| ready.status == "False"), "it is Ready");
            Ok(())
        })
        .await?;

        let (other, _) = leader(&job, &name).await?;
        until("the run has ended", RECOVERY, async || {
            ensure!(metric(&other, "tiderace_runs_interrupted_total").await? > 0.0, "it goes on");
            Ok(())
        })
        .await
    }
    .await;

    cluster.run(&["node", "heal", &node]).await?;
    until_schedulable(cluster, &node).await?;
    outcome?;
    works_after(&job, run).await?;
    load.check(&servers).await?;
    delete(&job).await
}

async fn until_checkpointed(job: &Job) -> Result<()> {
    job.ready_within("Running", RECOVERY).await?;
    job.until("has a checkpoint", RECOVERY, |job| job.pointer("/status/workers/checkpointed").map(drop).context("not yet")).await
}

/// Waits for `StateLost`, and until the workers are gone for good.
async fn until_lost(job: &Job, text: &str) -> Result<()> {
    job.stalled(&["StateLost"], text).await?;
    job.until("has stopped", RECOVERY, |job| {
        ensure!(job["status"]["operation"].is_null() && job["status"]["phase"] == "Failed", "not yet");
        Ok(())
    })
    .await?;
    ensure!(job.pods().await?.is_empty(), "{} still has pods", job.name());
    Ok(())
}

/// A deleted claim, a fresh start, and then an emptied volume, which only the workers can notice.
async fn loses_state(ns: &Namespace, name: &str, replicas: u32) -> Result<()> {
    let cluster = ns.cluster();
    let job = Job::apply(ns, &job_of(name, replicas, &endless(1))).await?;
    let pod = format!("{name}-{}", replicas - 1);
    let claim = format!("work-{pod}");

    until_checkpointed(&job).await?;
    ns.delete_object("v1", "PersistentVolumeClaim", &claim).await?;
    ns.delete_object("v1", "Pod", &pod).await?;
    until_lost(&job, &format!("claim {claim} was")).await?;

    has(&printed(ns, &["restart", name, "--fresh"], None, 0).await?, &["output repeats"])?;
    until_checkpointed(&job).await?;

    let node = node_of(job.pods().await?.last().context("no pod")?)?;
    job.patch(json!({"state": "Suspended"})).await?;
    job.ready_within("Suspended", RECOVERY).await?;

    let found = ns.get("v1", "PersistentVolumeClaim", &claim).await?;
    let volume = found["spec"]["volumeName"].as_str().context("the claim is not bound")?;
    let folder = cluster.kubectl(&["get", "pv", volume, "-o", "jsonpath={.spec.local.path}"]).await?;
    ensure!(folder.starts_with("/var/lib/volumes/") && folder.contains(volume), "the volume is at {folder:?}");

    let aside = format!("{folder}-aside");
    cluster.on_node(&node, &["cp", "-a", &folder, &aside]).await?;
    cluster.on_node(&node, &["find", &folder, "-mindepth", "1", "-delete"]).await?;
    job.patch(json!({"state": "Running"})).await?;
    until_lost(&job, "TR-5003").await?;

    cluster.on_node(&node, &["find", &folder, "-mindepth", "1", "-delete"]).await?;
    cluster.on_node(&node, &["cp", "-aT", &aside, &folder]).await?;
    printed(ns, &["restart", name], None, 0).await?;
    job.ready_within("Running", RECOVERY).await?;
    delete(&job).await
}

/// A job whose checkpoint is gone stays down until its volume is restored or a fresh start is requested.
pub async fn state_lost(ns: Namespace) -> Result<()> {
    // In turn, or a new pod of one job could fill the node that has a volume of the other.
    loses_state(&ns, "one", 1).await?;
    loses_state(&ns, "three", 3).await
}
