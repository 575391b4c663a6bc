//! `spec.autoscale` under a load in Kafka that rises and falls.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::load::{Load, tables};
use super::observability::OF_AUTOSCALED_JOBS;
use super::plugin::{has, printed};
use super::servers::Servers;
use super::state::{settled, stateful};
use super::workers::{RECOVERY, delete, metric};
use crate::install;
use crate::job::{Job, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// Orders per second: few, and the first rate of the rise.
const RATES: (u64, u64) = (20, 500);
/// The load doubles this often until the job grows, as the speed of the machine is unknown.
const DOUBLING: Duration = secs(35);

/// It passes every order, and makes them costly, so that a small load fills a core.
pub(super) const COSTLY: &str = "WHERE md5(repeat(CAST(id % 10 AS STRING), 30000)) <> ''";

/// Lets `job` have this many `workers`, or one more.
pub(super) fn autoscaled(job: Value, workers: u32) -> Value {
    let autoscale = json!({
        "minReplicas": workers, "maxReplicas": workers + 1, "targetUtilizationPercent": 60, "maxLagSeconds": 60,
        "windowSeconds": 20, "scaleDownDelaySeconds": 20,
    });
    let job = with(with(job, "/resources/memory", json!("512Mi")), "/autoscale", autoscale);
    with(with(job, "/replicas", json!(workers)), "/config/checkpoint.interval", json!("2 s"))
}

fn manifest() -> Value {
    let sql =
        format!("{} INSERT INTO totals SELECT customer, count(*), sum(id) FROM orders {COSTLY} GROUP BY customer;", tables());
    autoscaled(stateful("totals", &sql), 1)
}

/// Starts with few orders.
pub(super) fn light_load() -> Result<Load> {
    Load::start().inspect(lighten)
}

pub(super) fn lighten(load: &Load) {
    load.set_rate(RATES.0);
}

/// Raises the load until the job has grown to `workers`.
pub(super) async fn grow(job: &Job, load: &Load, workers: usize) -> Result<()> {
    job.until("is measured", RECOVERY, |job| {
        matches!(job["status"]["autoscale"]["reason"].as_str(), Some("WithinTarget" | "Underused"))
            .then_some(())
            .context("not yet")
    })
    .await?;

    let began = Instant::now();
    job.until("is to grow", RECOVERY * 2, |job| {
        load.set_rate(RATES.1 << (began.elapsed().as_secs() / DOUBLING.as_secs()));
        job["status"]["autoscale"]["history"].is_array().then_some(()).context("not yet")
    })
    .await?;

    rescaled(job, 0, workers).await
}

/// Waits until the autoscaler's rescale with this index has brought the job to `workers`, and prints it.
pub(super) async fn rescaled(job: &Job, index: usize, workers: usize) -> Result<()> {
    let rescale = job
        .until(&format!("has been rescaled to {workers} workers"), RECOVERY * 2, |job| {
            let rescale = &job["status"]["autoscale"]["history"][index];
            ensure!(rescale["to"] == workers && rescale["pauseSeconds"].is_u64(), "not yet");
            Ok(rescale.clone())
        })
        .await?;
    println!("        to {workers}, with a pause of {} s: {}", rescale["pauseSeconds"], rescale["message"]);
    settled(job, "Checkpoint").await?;
    ensure!(job.pods().await?.len() == workers, "the job does not have {workers} pods");

    Ok(())
}

pub async fn job_grows_and_shrinks_with_its_load(ns: Namespace) -> Result<()> {
    ns.cluster().kubectl(&["label", "namespace", ns.name(), &format!("{}=yes", install::WEBHOOK_LABEL)]).await?;
    let servers = Servers::start(&ns).await?;
    let load = light_load()?;
    let job = Job::apply(&ns, &manifest()).await?;
    let first = settled(&job, "Empty").await?;
    grow(&job, &load, 2).await?;

    // As a GitOps tool does.
    ns.apply(&manifest()).await?;
    let scale = ns.cluster().kubectl(&["-n", ns.name(), "scale", "streamingjob", "totals", "--replicas=2"]).await;
    let refusal = format!("{:#}", scale.err().context("kubectl scale was accepted")?);
    has(&refusal, &["spec.autoscale decides the size"])?;

    lighten(&load);
    rescaled(&job, 1, 1).await?;
    let last = job.get().await?;
    ensure!(last["metadata"]["generation"] == first["metadata"]["generation"], "the spec has changed: {}", last["spec"]);

    ns.event("totals", &["ScalingUp"], "from 1 to 2 workers: the busiest core").await?;
    ns.event("totals", &["ScalingDown"], "from 2 to 1 workers").await?;
    let status = printed(&ns, &["status", "totals"], None, 0).await?;
    has(&status, &["Autoscale  1 worker(s) of 1 to 2", "1 to 2, ", "2 to 1, ", "paused for"])?;

    until("the operator has the autoscaler's metrics", RECOVERY, async || {
        let leader = install::leader(ns.cluster()).await?;
        for name in OF_AUTOSCALED_JOBS {
            ensure!(metric(&leader, name).await? > 0.0, "{name} is 0");
        }
        Ok(())
    })
    .await?;

    println!("        {} orders", load.check(&servers).await?);
    delete(&job).await
}
