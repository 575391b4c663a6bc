//! State through edits, rescaling, rollbacks, lost nodes, snapshots and restores.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};

use super::chaos::{node_of, until_schedulable};
use super::load::{Load, tables};
use super::plugin::{has, printed};
use super::servers::{KAFKA_BROKERS, Servers};
use super::workers::{RECOVERY, delete, metric};
use crate::cluster::{Cluster, cache};
use crate::install::{self, OPERATOR_NAMESPACE};
use crate::job::{API_VERSION, Job, condition, manifest, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// The nodes of the jobs under load. A worker with two cores may need a whole one.
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// An image that passes the plan check and then cannot run the job.
const BAD_IMAGE: &str = "localhost/tiderace:crashes";

pub(super) fn stateful(name: &str, sql: &str) -> Value {
    let job = with(manifest(name, sql), "/storage", json!({"size": "1Gi", "retention": "Delete"}));
    with(with(job, "/upgrade/mode", json!("Savepoint")), "/config", json!({"checkpoint.interval": "1 s"}))
}

/// Counts the numbers from 1 on, so the count equals the maximum unless state was lost.
fn counter(name: &str, clauses: &str) -> Value {
    let sql = format!(
        "CREATE TABLE numbers (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '10', 'fields.n.kind' = 'sequence',
           'fields.n.start' = '1', 'fields.n.end' = '1000000000');
         CREATE TABLE out (c BIGINT, m BIGINT) WITH (connector = 'print');
         INSERT INTO out SELECT count(*), max(n) FROM numbers {clauses};"
    );
    stateful(name, &sql)
}

/// The first and the last count that the current worker has printed, once it has printed a few.
async fn counts(job: &Job) -> Result<(u64, u64)> {
    let rows = until(format!("the job {} counts", job.name()), RECOVERY, async || {
        let row = |line: &str| {
            let (count, maximum) = line.split_once("+I[")?.1.strip_suffix(']')?.split_once(", ")?;
            Some((count.parse::<u64>().ok()?, maximum.parse::<u64>().ok()?))
        };
        let rows: Vec<_> = job.log().await?.lines().filter_map(row).collect();
        ensure!(rows.len() >= 3, "it has printed {} rows", rows.len());
        Ok(rows)
    })
    .await?;
    ensure!(rows.iter().all(|(count, maximum)| count == maximum), "rows were lost or repeated: {rows:?}");

    Ok((rows[0].0, rows[rows.len() - 1].0))
}

/// Waits until the job runs with a checkpoint of its latest change, and its snapshots are complete.
pub(super) async fn settled(job: &Job, source: &str) -> Result<Value> {
    job.ready_within("Running", RECOVERY).await?;
    let job = job
        .until("has finished its change", RECOVERY, |job| {
            let state = &job["status"]["state"];
            ensure!(state["order"]["stage"] == "Done" && state["lastCheckpoint"].is_object(), "not yet");
            Ok(job.clone())
        })
        .await?;

    let state = &job["status"]["state"];
    ensure!(state["resumedFrom"]["source"] == source && state["dropped"].is_null(), "expected a start from {source}: {state}");
    Ok(job)
}

/// The snapshots with this trigger, which must all be complete.
async fn snapshots(ns: &Namespace, trigger: &str) -> Result<Vec<Value>> {
    let found = ns.list(API_VERSION, "StreamingSnapshot", &format!("tiderace.dev/trigger={trigger}")).await?;
    ensure!(!found.is_empty(), "there is no snapshot with the trigger {trigger}");
    ensure!(found.iter().all(|snapshot| snapshot["status"]["phase"] == "Complete"), "the snapshots are {}", json!(found));
    Ok(found)
}

/// Argo CD deletes in the foreground, where the garbage collector doesn't wait for the job's finalizer.
pub async fn foreground_deletion_takes_a_snapshot(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &with(counter("counter", ""), "/snapshots", json!({"onDeletion": true}))).await?;
    settled(&job, "Empty").await?;

    // The operator writes the StatefulSet again after the first checkpoint.
    until("the StatefulSet is settled", RECOVERY, async || {
        let get = ["-n", ns.name(), "get", "statefulset", "counter", "-o", "jsonpath={.metadata.generation}"];
        ensure!(ns.cluster().kubectl(&get).await?.trim() != "1", "it has its first generation");
        Ok(())
    })
    .await?;

    let delete = ["-n", ns.name(), "delete", "streamingjob", "counter", "--cascade=foreground", "--timeout=180s"];
    ns.cluster().kubectl(&delete).await?;
    snapshots(&ns, "Deletion").await.map(drop)
}

/// An edit keeps the state, one that would drop it waits, and a second job starts from the snapshot that the first edit left.
pub async fn edit_snapshot_and_restore(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &counter("counter", "")).await?;
    let first = settled(&job, "Empty").await?["status"]["deployed"]["revision"].clone();
    let (_, before) = counts(&job).await?;

    Job::apply(&ns, &counter("counter", "WHERE n > 0")).await?;
    settled(&job, "Checkpoint").await?;
    ensure!(counts(&job).await?.0 > before, "the edited job began to count again");

    let snapshot = until("the snapshot is complete", RECOVERY, async || snapshots(&ns, "Upgrade").await).await?.remove(0);
    ensure!(snapshot["status"]["source"]["revision"] == first, "the snapshot is of another revision: {snapshot}");

    let waits = async {
        let pod = job.incarnation().await?;
        let lossy = counter("counter", "GROUP BY n % 2");
        let text = printed(&ns, &["diff", "-f", "-"], Some(lossy.to_string()), 3).await?;
        let revision = text.trim_end().rsplit(' ').next().context("no revision")?;
        Job::apply(&ns, &lossy).await?;
        job.stalled(&["StateWouldBeDropped"], revision).await?;
        ensure!(job.incarnation().await? == pod, "the worker was replaced");
        Ok(())
    };

    let restores = async {
        let from = json!({"snapshot": snapshot["metadata"]["name"], "mode": "Fork"});
        // The pod that serves the snapshot must run on its volume's node, which two whole cores may fill.
        let copy = with(counter("copy", ""), "/resources/cpuRequest", json!("500m"));
        let copy = Job::apply(&ns, &with(copy, "/restoreFrom", from)).await?;
        settled(&copy, "Savepoint").await?;
        ensure!(counts(&copy).await?.0 > before, "the restored job began to count again");
        anyhow::Ok(())
    };
    futures::try_join!(waits, restores)?;

    let folder = cache()?.join(ns.name());
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    printed(&ns, &["cp", "counter:/etc/tiderace/previous", &folder.display().to_string()], None, 0).await?;
    ensure!(folder.is_dir(), "cp created nothing");

    has(&printed(&ns, &["snapshot", "list"], None, 0).await?, &["Upgrade", "Complete"])
}

/// Checkpoints and a snapshot go to Azure. The snapshot is restored, and its files are deleted with it.
pub async fn snapshots_on_azure(ns: Namespace) -> Result<()> {
    const CONTAINER: &str = "abfss://tiderace@tide.dfs.core.windows.net";

    let servers = Servers;
    start_store(&ns, &servers, "azurite").await?;

    let on_azure = |name: &str, clauses: &str| {
        let mut job = with(counter(name, clauses), "/snapshots", json!({"uri": format!("{CONTAINER}/snapshots")}));
        job["spec"]["config"]["checkpoint.directory"] = json!(format!("{CONTAINER}/{name}"));
        job["spec"]["template"]["spec"]["containers"] =
            json!([{"name": "worker", "envFrom": [{"secretRef": {"name": "azurite"}}]}]);
        job
    };

    let job = Job::apply(&ns, &on_azure("counter", "")).await?;
    settled(&job, "Empty").await?;

    let (_, before) = counts(&job).await?;
    Job::apply(&ns, &on_azure("counter", "WHERE n > 0")).await?;
    settled(&job, "Checkpoint").await?;

    let snapshot = until("the snapshot is complete", RECOVERY, async || snapshots(&ns, "Upgrade").await).await?.remove(0);
    let name = snapshot["metadata"]["name"].as_str().context("the snapshot has no name")?;

    let copy = Job::apply(&ns, &with(on_azure("copy", ""), "/restoreFrom", json!({"snapshot": name, "mode": "Fork"}))).await?;
    settled(&copy, "Savepoint").await?;
    ensure!(counts(&copy).await?.0 > before, "the restored job began to count again");

    has(&servers.run("azurite list", "").await?, &["<Name>snapshots/"])?;
    ns.cluster().kubectl(&["-n", ns.name(), "delete", "streamingsnapshot", name, "--timeout=180s"]).await?;
    let left = servers.run("azurite list", "").await?;
    ensure!(!left.contains("<Name>snapshots/"), "files of the snapshot are left: {left}");

    for job in [job, copy] {
        job.delete().await?;
        job.gone(RECOVERY).await?;
    }

    Ok(())
}

/// A running total, and a copy of the input, both exactly once.
pub(super) fn totals(filter: &str, in_s3: Option<&str>) -> Value {
    let sql = format!(
        "{}
         CREATE TABLE copies (id BIGINT) WITH ('connector' = 'kafka', {KAFKA_BROKERS}, 'topic' = 'copies', 'format' = 'json',
           'sink.delivery-guarantee' = 'exactly-once');
         INSERT INTO totals SELECT customer, count(*), sum(id) FROM orders {filter} GROUP BY customer;
         INSERT INTO copies SELECT id FROM orders;",
        tables()
    );
    under_load(&sql, in_s3)
}

/// The job `totals` on [`NODES`], with its checkpoints on volumes or in this folder of the bucket.
pub(super) fn under_load(sql: &str, in_s3: Option<&str>) -> Value {
    let nodes = json!([{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": NODES}]}]);
    let mut job = with(stateful("totals", sql), "/resources/memory", json!("512Mi"));
    let spec = &mut job["spec"];
    spec["snapshots"] = json!({"onDeletion": true, "keep": 2});
    spec["template"]["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"] =
        nodes;

    if let Some(folder) = in_s3 {
        spec["config"]["checkpoint.directory"] = json!(format!("s3://tiderace/{folder}"));
        spec["snapshots"]["uri"] = json!("s3://tiderace/snapshots");
        spec["template"]["spec"]["containers"] = json!([{"name": "worker", "envFrom": [{"secretRef": {"name": "s3"}}]}]);
    }

    job
}

/// Starts an object store, and puts its variables into a Secret of the same name.
async fn start_store(ns: &Namespace, servers: &Servers, store: &str) -> Result<()> {
    let exports = servers.run(&format!("{store} start"), "").await?;
    let variables = exports.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
    let variables: serde_json::Map<String, Value> = variables.map(|(name, value)| (name.to_owned(), json!(value))).collect();
    ns.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": store}, "stringData": variables})).await.map(drop)
}

/// Starts the servers, and moves Tiderace's own pods off [`NODES`].
pub(super) async fn prepare(ns: &Namespace) -> Result<Servers> {
    let cluster = ns.cluster();
    let servers = Servers::start(ns).await?;
    servers.run("kafka topic copies 2", "").await?;
    start_store(ns, &servers, "s3").await?;

    cluster.kubectl(&[&["cordon"], &NODES[..]].concat()).await?;
    let pods = Api::<Pod>::namespaced(cluster.client(), OPERATOR_NAMESPACE);
    let moved = until("Tiderace's pods are on other nodes", RECOVERY, async || {
        for pod in pods.list(&ListParams::default()).await? {
            if NODES.contains(&node_of(&pod)?.as_str()) {
                pods.delete(&pod.name_any(), &Default::default()).await?;
                anyhow::bail!("{} is not", pod.name_any());
            }
        }
        install::leader(cluster).await
    })
    .await;
    cluster.kubectl(&[&["uncordon"], &NODES[..]].concat()).await?;
    moved.map(|_| servers)
}

/// Waits until the pod has written more rows and completed another checkpoint.
pub(super) async fn flows(job: &Job, pod: &str) -> Result<()> {
    advances(job, pod, "tiderace_rows_out_total").await
}

/// Waits until the pod's metric `rows` has grown, and it has completed another checkpoint.
pub(super) async fn advances(job: &Job, pod: &str, rows: &str) -> Result<()> {
    let read = async || {
        let pod = job.pods().await?.into_iter().find(|found| found.name_any() == pod).context("the pod is missing")?;
        anyhow::Ok((metric(&pod, rows).await?, metric(&pod, "tiderace_checkpoint_version").await?))
    };
    let before = until(format!("{pod} has metrics"), RECOVERY, &read).await?;

    until(format!("rows flow through {pod}"), RECOVERY, async || {
        let now = read().await?;
        ensure!(now.0 != before.0 && now.1 > before.1 + 1.0, "rows and checkpoint were {before:?} and are {now:?}");
        Ok(())
    })
    .await
}

/// Makes a change, waits until the job runs with its state on `workers` pods and volumes, and prints how long that took.
async fn step<T>(ns: &Namespace, job: &Job, what: &str, workers: usize, change: impl Future<Output = Result<T>>) -> Result<()> {
    let began = Instant::now();
    let done = async {
        change.await?;
        settled(job, "Checkpoint").await?;
        flows(job, "totals-0").await?;
        until(format!("{workers} pods and claims are left"), RECOVERY, async || {
            let counts =
                (job.pods().await?.len(), ns.list("v1", "PersistentVolumeClaim", "tiderace.dev/job=totals").await?.len());
            ensure!(counts == (workers, workers), "there are {counts:?}");
            Ok(())
        })
        .await
    };

    done.await.with_context(|| format!("in the step '{what}'"))?;
    println!("        {what}: {:.1} s", began.elapsed().as_secs_f64());
    Ok(())
}

async fn load_bad_image(cluster: &Cluster) -> Result<()> {
    let reply = json!({"valid": true, "engineVersion": "9.9.9", "checkpointFormat": tiderace_crds::admin::v1::CHECKPOINT_FORMAT});
    let script = format!("[ \"$1\" = check ] && echo '{reply}' >/dev/termination-log");
    let archive = cache()?.join("images/crashes.tar").display().to_string();
    let build =
        ["image", "build", "--user", "65532", BAD_IMAGE, &archive, "/bin/sh=/bin/sh", "--", "/bin/sh", "-c", &script, "sh"];
    cluster.run(&build).await?;
    cluster.run(&["image", "load", &archive]).await.map(drop)
}

/// Switches off the node of a worker while `meanwhile` runs, and then gives up its pod and its volume, as an administrator would.
pub(super) async fn lose_node(ns: &Namespace, job: &Job, pod: &str, meanwhile: impl Future<Output = Result<()>>) -> Result<()> {
    let cluster = ns.cluster();
    let claim = format!("work-{pod}");
    let node = node_of(job.pods().await?.iter().find(|found| found.name_any() == pod).context("the pod is missing")?)?;
    cluster.run(&["node", "kill", &node]).await?;

    let outcome = async {
        meanwhile.await?;
        cluster.kubectl(&["cordon", &node]).await?;
        ns.delete_object("v1", "PersistentVolumeClaim", &claim).await?;
        cluster.kubectl(&["-n", ns.name(), "delete", "pod", pod, "--force", "--grace-period=0"]).await?;
        flows(job, pod).await
    }
    .await;

    cluster.run(&["node", "start", &node]).await?;
    cluster.kubectl(&["uncordon", &node]).await?;
    until_schedulable(cluster, &node).await?;
    outcome
}

/// Ends the load. Every total must be right, and every order must be in the topic `copies` once.
pub(super) async fn check(load: Load, servers: &Servers) -> Result<()> {
    let orders = load.check(servers).await?;
    let mut ids = until("the last order is copied", RECOVERY, async || {
        let id = |line: &str| serde_json::from_str::<Value>(line).ok()?["id"].as_u64();
        let ids: Vec<u64> = servers.run("dump copies", "").await?.lines().filter_map(id).collect();
        ensure!(ids.len() as u64 >= orders, "there are {} of {orders}", ids.len());
        Ok(ids)
    })
    .await?;
    ids.sort_unstable();

    let wrong = ids.iter().zip(1..).find(|(id, expected)| **id != *expected);
    ensure!(
        wrong.is_none() && ids.len() as u64 == orders,
        "{} copies of {orders} orders; found and expected: {wrong:?}",
        ids.len()
    );

    println!("        {orders} orders, each counted and copied once");
    Ok(())
}

async fn every_change(ns: &Namespace, is_in_s3: bool) -> Result<()> {
    let cluster = ns.cluster();
    let servers = prepare(ns).await?;
    load_bad_image(cluster).await?;

    let load = Load::start()?;
    let job = Job::apply(ns, &totals("", is_in_s3.then_some("first"))).await?;
    settled(&job, "Empty").await?;
    flows(&job, "totals-0").await?;

    let edited = totals("WHERE id > 0", is_in_s3.then_some("first"));
    has(&printed(ns, &["diff", "-f", "-"], Some(edited.to_string()), 0).await?, &["keeps all state"])?;
    step(ns, &job, "edit the SQL", 1, Job::apply(ns, &edited)).await?;

    for workers in [3, 2] {
        let count = workers.to_string();
        let scale = ["-n", ns.name(), "scale", "sj", "totals", "--replicas", &count];
        step(ns, &job, &format!("scale to {workers}"), workers, cluster.kubectl(&scale)).await?;
    }
    step(ns, &job, "change cpu", 2, job.patch(json!({"resources": {"cpu": "2"}}))).await?;

    let roll_back = async {
        job.patch(json!({"image": BAD_IMAGE})).await?;
        job.until("fails with the bad image", RECOVERY, |job| {
            let status = &job["status"];
            ensure!(status["deployed"]["image"] == BAD_IMAGE && status["restarts"]["windowCount"].as_u64() > Some(0), "not yet");
            Ok(())
        })
        .await?;
        has(&printed(ns, &["history", "totals"], None, 0).await?, &[BAD_IMAGE, "replaced"])?;
        printed(ns, &["rollback", "totals"], None, 0).await
    };
    step(ns, &job, "a bad image and a rollback", 2, roll_back).await?;

    if is_in_s3 {
        // One of two workers is no majority, so the job waits for the replacement.
        let waits = job.until("says that it waits", RECOVERY, |job| condition(job, "WorkerMissing").map(drop).context("not yet"));
        step(ns, &job, "lose a node with its volume", 2, lose_node(ns, &job, "totals-1", waits)).await?;
    }
    printed(ns, &["snapshot", "create", "totals", "--name", "by-hand"], None, 0).await?;

    until("retention has left two snapshots of upgrades", RECOVERY, async || {
        let count = snapshots(ns, "Upgrade").await?.len();
        ensure!(count == 2, "there are {count}");
        Ok(())
    })
    .await?;

    delete(&job).await?;
    let last = snapshots(ns, "Deletion").await?.remove(0);
    let restored =
        with(totals("WHERE id > 0", is_in_s3.then_some("second")), "/restoreFrom/snapshot", last["metadata"]["name"].clone());
    let job = Job::apply(ns, &with(with(restored, "/replicas", json!(2)), "/snapshots/onDeletion", json!(false))).await?;
    settled(&job, "Savepoint").await?;
    flows(&job, "totals-0").await?;
    check(load, &servers).await?;
    delete(&job).await?;

    // Without their job, snapshots still remove their data.
    cluster.kubectl(&["-n", ns.name(), "delete", "streamingsnapshots", "--all", "--timeout=120s"]).await?;
    let kept: Vec<_> = ns.events().await?.into_iter().filter(|event| event.reason.as_deref() == Some("DataKept")).collect();
    ensure!(kept.is_empty(), "data was kept: {:?}", kept.iter().map(|event| &event.message).collect::<Vec<_>>());

    until("no claim is left", secs(60), async || {
        let claims = ns.list("v1", "PersistentVolumeClaim", "").await?;
        ensure!(claims.is_empty(), "there are {}", claims.len());
        Ok(())
    })
    .await
}

/// Under load: an edit, 1 → 3 → 2 workers, more cores, a bad image and a rollback, a snapshot, a deletion and a restore.
pub async fn every_change_with_volumes(ns: Namespace) -> Result<()> {
    every_change(&ns, false).await
}

/// The same with checkpoints and snapshots in S3, where the job also survives the loss of a node with its volume.
pub async fn every_change_with_s3(ns: Namespace) -> Result<()> {
    every_change(&ns, true).await
}
