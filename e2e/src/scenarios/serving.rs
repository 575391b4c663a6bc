//! The example with `spec.serving`, through real curl and psql.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::chaos::node_of;
use super::failover::{handed_back, pod, until_copied};
use super::plugin;
use crate::cluster::{cache, checkout, output};
use crate::job::Job;
use crate::namespace::Namespace;
use crate::wait::{secs, until};

const ORDER: &str = r#"{"customer": "ann", "amount": 12.50}"#;

/// A client that verifies the server against the job's CA.
struct Client<'a> {
    ns: &'a Namespace,
    host: String,
    ca: PathBuf,
    password: &'static str,
}

impl Client<'_> {
    /// This machine has no route to Services, so it connects to the Service's only endpoint.
    async fn address(&self) -> Result<String> {
        let selector = format!("kubernetes.io/service-name={}", self.host.split('.').next().unwrap_or_default());
        let slices = self.ns.list("discovery.k8s.io/v1", "EndpointSlice", &selector).await?;
        let endpoints: Vec<&Value> = slices.iter().filter_map(|slice| slice["endpoints"].as_array()).flatten().collect();
        ensure!(endpoints.len() == 1, "the Service's endpoints are {endpoints:?}");
        Ok(endpoints[0]["addresses"][0].as_str().context("the endpoint has no address")?.to_owned())
    }

    async fn curl(&self, path: &str, more: &[&str]) -> Result<String> {
        let mut command = Command::new("curl");
        command.args(["-sS", "--fail-with-body", "--max-time", "30", "--noproxy", "*", "--cacert"]).arg(&self.ca).args(more);
        command.args(["--resolve", &format!("{}:8445:{}", self.host, self.address().await?)]);
        command.args(["-u", &format!("shop:{}", self.password), &format!("https://{}:8445{path}", self.host)]);
        tokio::task::spawn_blocking(move || output(&mut command)).await?
    }

    async fn psql(&self, sql: &str) -> Result<String> {
        let mut command = self.psql_command().await?;
        command.args(["-c", sql]);
        tokio::task::spawn_blocking(move || output(&mut command)).await?
    }

    async fn psql_command(&self) -> Result<Command> {
        let mut command = Command::new("psql");
        let server = format!("host={} hostaddr={} port=5432 connect_timeout=10", self.host, self.address().await?);
        command.args(["-XAtw", &format!("{server} user=shop dbname=shop sslmode=verify-full")]);
        command.env("PGSSLROOTCERT", &self.ca).env("PGPASSWORD", self.password);
        Ok(command)
    }

    /// Sends the `nth` order, and waits until the totals have exactly that many.
    async fn order(&self, nth: u32) -> Result<()> {
        let key = format!("Idempotency-Key: {nth}");
        let expected = format!("ann|{nth}|{:.2}", 12.5 * f64::from(nth));
        until(format!("the totals are {expected}"), secs(120), async || {
            self.curl("/v1/tables/orders", &["-H", &key, "-d", ORDER]).await?;
            let totals = self.psql("SELECT * FROM totals").await?;
            ensure!(totals.trim() == expected, "they are {totals}");
            Ok(())
        })
        .await
    }
}

/// What the console shows through `kubectl tiderace console`.
async fn console_status(ns: &Namespace) -> Result<String> {
    let mut plugin = plugin::command(ns, &["console", "shop", "--no-open"]).await?.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(plugin.stdout.take().context("no stdout")?).lines();
    let status = tokio::task::spawn_blocking(move || {
        let line = lines.next().context("the plugin has printed nothing")??;
        let address = line.split_once("http://").and_then(|(_, rest)| rest.split_once("/#user=kubectl&password="));
        let (server, token) = address.with_context(|| format!("the plugin has printed {line}"))?;
        let url = format!("http://kubectl:{token}@{server}/console/api/status");
        output(Command::new("curl").args(["-sS", "--max-time", "30", "--noproxy", "*", &url]))
    })
    .await;

    // Unlike SIGKILL, this lets it end its port-forward.
    output(Command::new("kill").arg(plugin.id().to_string()))?;
    tokio::task::spawn_blocking(move || plugin.wait()).await??;
    status?
}

async fn set_password(ns: &Namespace, password: &str) -> Result<()> {
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "shop-login"}, "stringData": {"password": password}});
    ns.apply(&secret).await.map(drop)
}

/// Starts the example, and sends its first order.
async fn start(ns: &Namespace) -> Result<(Job, Client<'_>)> {
    set_password(ns, "first").await?;
    let path = checkout().join("examples/kubernetes/shop.yaml").display().to_string();
    ns.cluster().kubectl(&["-n", ns.name(), "apply", "-f", &path]).await?;

    let job = Job::named(ns, "shop");
    let status = job.ready("Running").await?["status"]["serving"].take();
    let text = |value: &Value| value.as_str().map(str::to_owned).with_context(|| format!("status.serving is {status}"));
    let client = Client { ns, host: text(&status["host"])?, ca: cache()?.join("shop-ca.crt"), password: "first" };
    std::fs::write(&client.ca, text(&ns.get("v1", "ConfigMap", &text(&status["caConfigMap"])?).await?["data"]["ca.crt"])?)?;
    client.order(1).await?;
    Ok((job, client))
}

/// While the node of worker 0 is drained, the Service leads to its standby.
pub async fn clients_follow_a_failover(ns: Namespace) -> Result<()> {
    let (job, client) = start(&ns).await?;
    let cluster = ns.cluster();
    job.patch(json!({"replicas": 3, "storage": {"copies": 2}})).await?;
    job.ready_within("Running", secs(180)).await?;
    until_copied(&job, "shop-1").await?;
    client.order(2).await?;

    let node = node_of(&pod(&job, "shop-0").await?)?;
    cluster.kubectl(&["cordon", &node]).await?;

    let outcome = async {
        cluster.kubectl(&["-n", ns.name(), "delete", "pod", "shop-0"]).await?;
        client.order(3).await?;
        ensure!(job.get().await?["status"]["serving"]["standbyPod"].is_string(), "the status names no standby");
        ensure!(console_status(&ns).await?.contains("shop"), "the plugin doesn't reach the console");
        Ok(())
    }
    .await;

    cluster.kubectl(&["uncordon", &node]).await?;
    outcome?;
    handed_back(&job).await?;
    client.order(4).await?;
    job.delete().await?;
    job.gone(secs(90)).await
}

/// Orders go in and totals come out, through a change of password, a kill and a rescale.
pub async fn serving(ns: Namespace) -> Result<()> {
    let (job, mut client) = start(&ns).await?;
    let worker = job.incarnation().await?;
    set_password(&ns, "second").await?;

    until("the old password is refused", secs(120), async || {
        let answer = client.psql("SELECT 1").await.unwrap_or_else(|error| format!("{error:#}"));
        ensure!(answer.contains("TR-6000"), "psql prints {answer}");
        Ok(())
    })
    .await?;

    client.password = "second";
    client.order(2).await?;
    ensure!(job.incarnation().await? == worker, "the new password has restarted the worker");

    ns.cluster().kill_in_pod(&worker.0, "tiderace")?;
    client.order(3).await?;
    job.patch(json!({"replicas": 2})).await?;
    job.ready_within("Running", secs(180)).await?;
    client.order(4).await?;

    until("the console shows both workers", secs(60), async || {
        let status: Value = serde_json::from_str(&console_status(&ns).await?)?;
        ensure!((0..2).all(|worker| status["job"]["workers"][worker]["raft"].is_object()), "it shows {status}");
        Ok(())
    })
    .await?;

    job.delete().await?;
    job.gone(secs(90)).await
}

/// One connection to a reader queries without a pause while the job is edited, rescaled and loses a worker.
pub async fn readers_answer_through_changes(ns: Namespace) -> Result<()> {
    let (job, mut client) = start(&ns).await?;
    job.patch(json!({"serving": {"replicas": 1, "resources": {"memory": "256Mi"}}})).await?;
    client.host = until("the reader is ready", secs(120), async || {
        let status = job.get().await?["status"]["serving"].take();
        ensure!(status["readyReaders"] == 1, "status.serving is {status}");
        Ok(status["readerHost"].as_str().context("no readerHost")?.to_owned())
    })
    .await?;
    client.order(2).await?;
    // It ends with its first error.
    let mut busy = client.psql_command().await?.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    busy.stdin.take().context("no stdin")?.write_all(b"SELECT total FROM totals WHERE customer = 'ann' \\watch 0.05\n")?;

    let sql = job.get().await?["spec"]["sql"]["inline"].as_str().context("no SQL")?.to_owned();
    job.patch(json!({"replicas": 2, "sql": {"inline": sql + "CREATE INDEX by_total ON totals (total);"}})).await?;
    job.ready_within("Running", secs(180)).await?;
    client.order(3).await?;
    ensure!(client.psql("SHOW INDEXES").await?.contains("by_total"), "the reader lacks the new index");
    ns.cluster().kill_in_pod(&pod(&job, "shop-0").await?.metadata.uid.context("no uid")?, "tiderace")?;
    client.order(4).await?;
    ensure!(busy.try_wait()?.is_none(), "a query has failed");
    busy.kill().and_then(|()| busy.wait())?;
    job.delete().await?;
    job.gone(secs(90)).await
}
