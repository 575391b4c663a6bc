//! With checkpoints in S3 or with copies, two of three workers take over from the third, and hand its part back.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::autoscale::{COSTLY, autoscaled, grow, light_load, lighten, rescaled};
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
pub(super) async fn start(ns: &Namespace, job: Value) -> Result<Job> {
    start_with(ns, job, 3).await
}

async fn start_with(ns: &Namespace, job: Value, workers: u32) -> Result<Job> {
    let job = Job::apply(ns, &with(with(job, "/replicas", json!(workers)), "/snapshots/onDeletion", json!(false))).await?;
    settled(&job, "Empty").await?;
    flows(&job, "totals-0").await?;
    Ok(job)
}

/// Waits until another worker does the work of the pod `lost`, and completes checkpoints.
pub(super) async fn taken_over(job: &Job, lost: &str) -> Result<()> {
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

/// Gives each worker a node of its own, so that the loss of one leaves a majority.
fn apart(job: Value) -> Value {
    let workers = json!({"matchLabels": {"app.kubernetes.io/component": "worker"}});
    let rule = json!([{"labelSelector": workers, "topologyKey": "kubernetes.io/hostname"}]);
    with(job, "/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution", rule)
}

pub(super) async fn pod(job: &Job, name: &str) -> Result<Pod> {
    job.pods().await?.into_iter().find(|pod| pod.name_any() == name).with_context(|| format!("{name} is missing"))
}

/// Waits until the status and the metrics of the pod `witness` say that every worker's state has two copies.
pub(super) async fn until_copied(job: &Job, witness: &str) -> Result<()> {
    until("every state has two copies", RECOVERY, async || {
        let pod = pod(job, witness).await?;
        let job = job.get().await?;
        let copies = (metric(&pod, "tiderace_copies").await?, metric(&pod, "tiderace_copies_wanted").await?);
        ensure!(copies == (2.0, 2.0), "{witness} reports {copies:?}");
        let workers = &job["status"]["workers"];
        ensure!((0..3).all(|n| workers["members"][n]["standbys"][0].is_u64()), "the status has {workers}");
        ensure!(condition(&job, "UnderReplicated").is_none(), "the status has UnderReplicated");
        Ok(())
    })
    .await
}

/// Under load and with copies, one worker becomes three, four and then two, in the pods that they have. A container that is killed
/// afterwards comes back as a worker of the new size.
pub async fn rescales_keep_the_pods(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster();
    let servers = prepare(&ns).await?;
    let load = Load::start()?;
    let job = start_with(&ns, with(totals("", None), "/storage/copies", json!(2)), 1).await?;
    let processes = async |count: usize| {
        let pods = job.pods().await?;
        let restarts = |pod: &Pod| Some(pod.status.as_ref()?.container_statuses.as_ref()?.first()?.restart_count);
        anyhow::Ok(Vec::from_iter(pods.iter().take(count).map(|pod| (pod.uid(), restarts(pod)))))
    };

    for (workers, staying) in [(3, 1), (4, 3), (2, 2)] {
        let before = processes(staying).await?;
        cluster.kubectl(&["-n", ns.name(), "scale", "sj", "totals", &format!("--replicas={workers}")]).await?;
        let status = settled(&job, "Checkpoint").await?["status"].clone();
        flows(&job, "totals-0").await?;
        let after = processes(staying).await?;
        ensure!(after == before && status["workers"]["count"] == workers, "pods were {before:?} and are {after:?}: {status}");
    }

    let second = pod(&job, "totals-1").await?;
    let epoch = job.get().await?["status"]["epoch"].clone();
    cluster.kill_in_pod(&second.uid().context("no uid")?, "tiderace")?;

    until("the container has restarted", RECOVERY, async || {
        ensure!(processes(2).await?.last() == Some(&(second.uid(), Some(1))), "not yet");
        Ok(())
    })
    .await?;

    flows(&job, "totals-1").await?;
    ensure!(job.ready_within("Running", RECOVERY).await?["status"]["epoch"] == epoch, "the job was restarted");
    check(load, &servers).await?;
    delete(&job).await
}

/// Waits until no change is under way, and each worker has these vnodes, or one more. One with none is not asked.
async fn until_vnodes(job: &Job, expected: [f64; 3]) -> Result<()> {
    until(format!("the workers have {expected:?} vnodes"), RECOVERY * 2, async || {
        for (ordinal, expected) in expected.into_iter().enumerate().filter(|(_, expected)| *expected > 0.0) {
            let vnodes = metric(&pod(job, &format!("totals-{ordinal}")).await?, "tiderace_worker_vnodes").await?;
            ensure!((expected..=expected + 1.0).contains(&vnodes), "worker {ordinal} has {vnodes}");
        }
        ensure!(job.get().await?["status"]["state"]["order"]["stage"] == "Done", "the change is not done");
        Ok(())
    })
    .await
}

/// Without S3: the job grows with its load. The node of worker 0 is lost, and the operator replaces its volume. Then its new node is
/// drained: the others share its vnodes, and take an edit without it. In the end the job shrinks.
pub async fn copies_outlive_a_lost_and_a_drained_node(ns: Namespace) -> Result<()> {
    const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

    let cluster = ns.cluster();
    let servers = prepare(&ns).await?;
    let load = light_load()?;
    let job = autoscaled(with(apart(totals(COSTLY, None)), "/storage/copies", json!(2)), 2);

    // It keeps its third worker until the faults are over.
    let job = start_with(&ns, with(job, "/autoscale/scaleDownDelaySeconds", json!(3600)), 2).await?;
    grow(&job, &load, 3).await?;
    lighten(&load);
    until_copied(&job, "totals-1").await?;

    let get_volume = ["-n", ns.name(), "get", "pvc", "work-totals-0", "-o", "jsonpath={.spec.volumeName}"];
    let node = node_of(&pod(&job, "totals-0").await?)?;
    let volume = cluster.kubectl(&get_volume).await?.trim().to_owned();

    cluster.run(&["node", "kill", &node]).await?;
    let outcome = async {
        taken_over(&job, "totals-0").await?;
        until_copied(&job, "totals-1").await?;

        // Otherwise the operator would wait five minutes for the node.
        cluster.kubectl(&["taint", "node", &node, &format!("{OUT_OF_SERVICE}:NoExecute")]).await?;
        until("the operator has deleted the volume", RECOVERY, async || {
            let found = cluster.kubectl(&["get", "pv", &volume, "--ignore-not-found", "-o", "name"]).await?;
            ensure!(found.trim().is_empty(), "{volume} is still there");
            Ok(())
        })
        .await?;

        ns.event("totals", &["WorkerReplaced"], "work-totals-0").await
    }
    .await;
    cluster.run(&["node", "start", &node]).await?;

    // This fails if the taint was never set, and `outcome` then says why.
    let untainted = cluster.kubectl(&["taint", "node", &node, &format!("{OUT_OF_SERVICE}-")]).await;
    until_schedulable(cluster, &node).await?;
    outcome?;
    untainted?;
    handed_back(&job).await?;
    flows(&job, "totals-0").await?;
    until_copied(&job, "totals-0").await?;

    let node = node_of(&pod(&job, "totals-0").await?)?;
    let outcome = async {
        cluster.kubectl(&["drain", &node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=120s"]).await?;
        taken_over(&job, "totals-0").await?;
        until_copied(&job, "totals-1").await?;
        until_vnodes(&job, [0.0, 128.0, 128.0]).await?;
        flows(&job, "totals-1").await?;

        let before = pod(&job, "totals-1").await?.uid();
        job.patch(json!({"resources": {"memory": "600Mi"}})).await?;
        settled(&job, "Checkpoint").await?;
        ensure!(pod(&job, "totals-1").await?.uid() != before, "the change was not applied");

        flows(&job, "totals-1").await?;
        Ok(())
    }
    .await;

    cluster.kubectl(&["uncordon", &node]).await?;
    outcome?;
    until_vnodes(&job, [85.0, 85.0, 85.0]).await?;
    until_copied(&job, "totals-0").await?;

    until("the state from before the change is a snapshot", RECOVERY, async || {
        let phases =
            cluster.kubectl(&["-n", ns.name(), "get", "streamingsnapshots", "-o", "jsonpath={.items[*].status.phase}"]).await?;
        ensure!(!phases.is_empty() && phases.split_whitespace().all(|phase| phase == "Complete"), "the snapshots are {phases}");
        Ok(())
    })
    .await?;

    job.patch(json!({"autoscale": {"scaleDownDelaySeconds": 20}})).await?;
    rescaled(&job, 1, 2).await?;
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

    let job = apart(under_load(&sql, Some("isolated")));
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
pub(super) async fn handed_back(job: &Job) -> Result<()> {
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
    let cluster = ns.cluster();
    let servers = prepare(&ns).await?;
    servers.run("postgres start", "").await?;
    servers.run("postgres sql", SCHEMA).await?;

    let load = Load::start()?;
    let job = start(&ns, to_postgres()).await?;
    let node = node_of(&pod(&job, "totals-0").await?)?;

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
