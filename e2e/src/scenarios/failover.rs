//! With checkpoints in S3, two of three workers take over from the third, and hand its part back.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::chaos::{node_of, until_schedulable};
use super::load::{Load, Totals, orders, tables};
use super::servers::Servers;
use super::state::{advances, check, flows, lose_node, prepare, settled, totals, under_load};
use super::workers::{RECOVERY, delete, metric};
use crate::job::{Job, condition, with};
use crate::namespace::Namespace;
use crate::wait::until;

/// `setbacks` records each write that lowers a count or deletes a row, because the next write would hide it.
const SCHEMA: &str = "CREATE TABLE sums (customer bigint PRIMARY KEY, n bigint, ids bigint);
    CREATE TABLE setbacks (before text, after text);
    CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      IF TG_OP = 'DELETE' OR NEW.n < OLD.n THEN INSERT INTO public.setbacks VALUES (OLD::text, NEW::text); END IF;
      RETURN NULL;
    END $$;
    CREATE TRIGGER record AFTER UPDATE OR DELETE ON sums FOR EACH ROW EXECUTE FUNCTION record();";

/// Starts the job on three workers.
async fn start(ns: &Namespace, job: Value) -> Result<Job> {
    let job = Job::apply(ns, &with(with(job, "/replicas", json!(3)), "/snapshots/onDeletion", json!(false))).await?;
    settled(&job, "Empty").await?;
    flows(&job, "totals-0").await?;
    Ok(job)
}

/// Waits until another worker does the work of the pod `lost`, and completes checkpoints.
async fn taken_over(job: &Job, lost: &str) -> Result<()> {
    let began = Instant::now();
    let host = until("a survivor hosts the lost worker", RECOVERY, async || {
        for pod in job.pods().await?.iter().filter(|pod| pod.name_any() != lost) {
            if metric(pod, "tiderace_hosted_workers").await? > 0.0 {
                return Ok(pod.name_any());
            }
        }
        bail!("none does")
    })
    .await?;
    // Its metrics cover only its own part, which may have no sink.
    advances(job, &host, "tiderace_rows_in_total").await?;
    println!("        rows flow again, with two more checkpoints: {:.1} s", began.elapsed().as_secs_f64());
    Ok(())
}

/// A node is lost with its volume, and the worker's replacement starts on an empty one.
pub async fn lost_worker_fails_over(ns: Namespace) -> Result<()> {
    let servers = prepare(&ns).await?;
    let load = Load::start()?;
    let job = start(&ns, totals("", Some("failover"))).await?;
    lose_node(&ns, &job, "totals-2", taken_over(&job, "totals-2")).await?;
    job.ready_within("Running", RECOVERY).await?;
    check(load, &servers).await?;
    delete(&job).await
}

/// A job that keeps the totals in the table `sums` of [`SCHEMA`].
fn to_postgres() -> Value {
    let sql = format!(
        "{}
         CREATE TABLE sums (customer BIGINT, n BIGINT, ids BIGINT, PRIMARY KEY (customer) NOT ENFORCED)
           WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://10.210.0.1:25432/tiderace', 'username' = 'tiderace',
           'password' = 'tiderace', 'table-name' = 'sums');
         INSERT INTO sums SELECT customer, count(*), sum(id) FROM orders GROUP BY customer;",
        tables()
    );
    // Cutting off one node must leave a majority.
    let workers = json!({"matchLabels": {"app.kubernetes.io/component": "worker"}});
    let apart = json!([{"labelSelector": workers, "topologyKey": "kubernetes.io/hostname"}]);
    let job = with(
        under_load(&sql, Some("isolated")),
        "/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution",
        apart,
    );
    // Kubernetes would otherwise evict the pod, and end its process as soon as the node is back.
    let stays = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}]);
    with(job, "/template/spec/tolerations", stays)
}

/// Waits until `sums` has exactly these totals, and checks that none ever went back.
async fn until_written(servers: &Servers, expected: &Totals) -> Result<()> {
    let rows: String = expected.iter().map(|(customer, (n, ids))| format!("{customer}|{n}|{ids}\n")).collect();
    until(format!("the table has the totals of {} orders", orders(expected)), RECOVERY, async || {
        let found = servers.run("postgres sql", "TABLE sums ORDER BY customer").await?;
        ensure!(found == rows, "it has\n{found}instead of\n{rows}");
        Ok(())
    })
    .await?;
    let setbacks = servers.run("postgres sql", "TABLE setbacks").await?;
    ensure!(setbacks.is_empty(), "totals went back:\n{setbacks}");
    Ok(())
}

/// Waits until no worker hosts another.
async fn handed_back(job: &Job) -> Result<()> {
    until("every worker does its own work", RECOVERY, async || {
        for pod in job.pods().await? {
            ensure!(metric(&pod, "tiderace_hosted_workers").await? == 0.0, "{} hosts another", pod.name_any());
        }
        ensure!(condition(&job.get().await?, "WorkerMissing").is_none(), "the status has WorkerMissing");
        Ok(())
    })
    .await?;
    job.ready_within("Running", RECOVERY).await.map(drop)
}

/// The node of worker 0, which commits to PostgreSQL, is cut off while its pod runs on. When it is back, it undoes nothing
/// that the others have written.
pub async fn isolated_worker_fails_over(ns: Namespace) -> Result<()> {
    let (cluster, servers) = (ns.cluster(), prepare(&ns).await?);
    servers.run("postgres start", "").await?;
    servers.run("postgres sql", SCHEMA).await?;
    let load = Load::start()?;
    let job = start(&ns, to_postgres()).await?;
    let pod = job.pods().await?.into_iter().find(|pod| pod.name_any() == "totals-0").context("the pod is missing")?;
    let node = node_of(&pod)?;

    cluster.run(&["node", "partition", &node]).await?;
    let outcome = async {
        taken_over(&job, "totals-0").await?;
        job.until("says that a survivor does the work", RECOVERY, |job| {
            condition(job, "WorkerMissing").filter(|missing| missing.reason == "HostedBySurvivor").map(drop).context("not yet")
        })
        .await?;
        let written = load.finish().await?;
        until_written(&servers, &written).await?;
        anyhow::Ok(written)
    }
    .await;
    cluster.run(&["node", "heal", &node]).await?;
    until_schedulable(cluster, &node).await?;
    let written = outcome?;
    handed_back(&job).await?;
    until_written(&servers, &written).await?;

    let load = Load::resume(written)?;
    flows(&job, "totals-0").await?;
    let written = load.finish().await?;
    until_written(&servers, &written).await?;
    println!("        {} orders, each counted once", orders(&written));
    ns.event("totals", &["HostedBySurvivor"], "totals-0").await?;
    let reset = ns.events().await?.into_iter().find(|event| event.reason.as_deref() == Some("StateReset"));
    ensure!(reset.is_none(), "the job claims to have lost its state: {reset:?}");
    delete(&job).await
}
