//! Jobs with a real broker and a real PostgreSQL beside the cluster.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::servers::{KAFKA_BROKERS, Servers};
use crate::cluster::checkout;
use crate::job::{Job, condition, manifest, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// Copies a table to a topic. The source isn't Kafka, so rows can arrive while the broker is down.
fn copy(added: u32) -> Value {
    let sql = format!(
        "SET 'checkpoint.directory' = 'checkpoints'; SET 'checkpoint.interval' = '1 s';
         CREATE TABLE t (n INT) WITH ('connector' = 'postgres-cdc', 'hostname' = '10.210.0.1', 'port' = '25432', 'slot.name' = 'copy',
           'username' = 'tiderace', 'password' = 'tiderace', 'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = 't');
         CREATE TABLE copies (n INT) WITH ('connector' = 'kafka', {KAFKA_BROKERS}, 'topic' = 'copies', 'format' = 'debezium-json', 'sink.delivery-guarantee' = 'exactly-once');
         INSERT INTO copies SELECT n + {added} FROM t;"
    );

    let job = with(manifest("copy", &sql), "/storage", json!({"size": "1Gi", "retention": "Delete"}));
    with(job, "/deletion/timeoutSeconds", json!(5))
}

async fn has_condition(job: &Job, kind: &str, text: &str) -> Result<()> {
    job.until(&format!("has {kind} with {text:?}"), secs(120), |job| {
        condition(job, kind).filter(|found| found.status == "True" && found.message.contains(text)).map(drop).context("it hasn't")
    })
    .await
}

async fn has_unsent(job: &Job, rows: u32) -> Result<()> {
    until(format!("the sink has {rows} unsent rows"), secs(60), async || {
        let page = job.http("/metrics").await?;
        let line = page.lines().find(|line| line.starts_with(r#"tiderace_connector_behind_records{kind="sink",node="copies"}"#));
        ensure!(line.is_some_and(|line| line.ends_with(&format!(" {rows}"))), "{line:?}");
        Ok(())
    })
    .await
}

/// One scenario, as a broker is costly to start.
pub async fn topics_outboxes_and_slots(ns: Namespace) -> Result<()> {
    let servers = Servers::start(&ns).await?;
    let orders = [("ann", 5), ("bob", 3), ("ann", 7)].map(|(who, amount)| json!({"customer": who, "amount": amount}).to_string());
    servers.run("write orders", &orders.join("\n")).await?;

    let sql = format!(
        "CREATE TABLE input (amount BIGINT, ts TIMESTAMP(3) METADATA FROM 'timestamp', WATERMARK FOR ts AS ts)
           WITH ('connector' = 'kafka', {KAFKA_BROKERS}, 'topic' = 'orders', 'format' = 'json', 'scan.startup.mode' = 'earliest-offset');
         CREATE TABLE out (total BIGINT) WITH ('connector' = 'print');
         INSERT INTO out SELECT sum(amount) FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
           GROUP BY window_start, window_end;"
    );

    let windows = Job::apply(&ns, &manifest("windows", &sql)).await?;
    example_sums_orders(&ns, &servers).await?;

    servers.run("kafka topic copies", "").await?;
    servers.run("postgres start", "").await?;
    servers.run("postgres sql", "CREATE TABLE t (n int PRIMARY KEY); ALTER TABLE t REPLICA IDENTITY FULL").await?;

    let job = Job::apply(&ns, &copy(10)).await?;
    job.ready("Running").await?;
    has_condition(&job, "ReplicationSlot", "slot 'copy'").await?;
    ensure!(job.http("/metrics").await?.contains("tiderace_slot_retained_bytes{source=\"t\"}"), "no metric for the slot");

    has_condition(&windows, "WatermarkHeld", "orders/").await?;
    windows.ready("Running").await?;
    windows.delete().await?;
    windows.gone(secs(60)).await?;

    change_sends_the_old_outbox_first(&ns, &servers, &job).await?;
    deletion_reports_unsent_rows(&ns, &servers, &job).await
}

/// The published manifest: TLS and SCRAM from within the image, configured through Secrets.
async fn example_sums_orders(ns: &Namespace, servers: &Servers) -> Result<()> {
    let path = checkout().join("examples/kubernetes/orders-from-kafka.yaml").display().to_string();
    ns.cluster().kubectl(&["-n", ns.name(), "apply", "-f", &path]).await?;
    let job = Job::named(ns, "orders-from-kafka");
    job.ready("Running").await?;

    let is_whole = |totals: &str| totals.contains(r#""ann","total":12"#) && totals.contains(r#""bob","total":3"#);
    let mut totals = servers.run("read totals 2", "").await?;
    if !is_whole(&totals) {
        // An epoch may end between Ann's orders.
        totals = servers.run("read totals 3", "").await?;
    }
    ensure!(is_whole(&totals), "the totals are {totals}");

    job.delete().await
}

async fn change_sends_the_old_outbox_first(ns: &Namespace, servers: &Servers, job: &Job) -> Result<()> {
    servers.run("pause", "").await?;
    servers.run("postgres sql", "INSERT INTO t VALUES (1), (2), (3)").await?;

    let pod = job.worker().await?;
    let node = pod.spec.and_then(|spec| spec.node_name).context("the pod has no node")?;
    let grep = ["grep", "-rqF", "--include=v*.json", ".out:3:", "/var/lib/volumes"];
    until("a checkpoint names a piece of three rows", secs(60), async || ns.cluster().on_node(&node, &grep).await).await?;
    Job::apply(ns, &copy(20)).await?;
    has_condition(job, "Reconciling", "the worker is draining").await?;

    // Avoids waiting a minute for a drain that can't succeed.
    ns.cluster().kubectl(&["-n", ns.name(), "delete", "pod", "copy-0", "--grace-period=1", "--wait=false"]).await?;
    has_condition(job, "Reconciling", "a worker is being started").await?;
    servers.run("resume", "").await?;
    job.ready("Running").await?;

    let records = servers.run("read copies 6", "").await?;
    let number = |line: &str| serde_json::from_str::<Value>(line).ok()?["after"]["n"].as_u64();
    let mut numbers: Vec<u64> = records.lines().filter_map(number).collect();
    for chunk in numbers.chunks_mut(3) {
        chunk.sort_unstable();
    }
    ensure!(numbers == [11, 12, 13, 21, 22, 23], "the topic has {records}");

    has_unsent(job, 0).await
}

async fn deletion_reports_unsent_rows(ns: &Namespace, servers: &Servers, job: &Job) -> Result<()> {
    servers.run("pause", "").await?;
    servers.run("postgres sql", "INSERT INTO t VALUES (4), (5)").await?;
    has_unsent(job, 2).await?;

    let began = std::time::Instant::now();
    job.delete().await?;
    ns.event("copy", &["RowsNotSent"], "2 rows of sink `copies`").await?;

    // Status timestamps have one-second resolution.
    ensure!(began.elapsed() >= secs(4), "it waited only {:?}", began.elapsed());
    ns.event("copy", &["SlotDropped"], "slot 'copy'").await?;
    job.gone(secs(60)).await?;

    let left = servers.run("postgres sql", "TABLE pg_replication_slots; TABLE pg_publication").await?;
    ensure!(left.trim().is_empty(), "the database still has {left}");
    Ok(())
}
