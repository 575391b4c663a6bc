//! Measures the resource use and latency of one operator with a thousand jobs, on a real API server with simulated pods.
//!
//! The cluster has no nodes and its scheduler is paused. This program simulates the kubelet (marks pods ready, completes
//! plan-check pods) and the workers (serves the admin API over mTLS with each job's certificate, on one loopback address per
//! pod). The operator is a local process.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Client, ResourceExt};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use serde_json::{Value, json};
use tiderace_crds::admin::{ADMIN_PORT, HEALTH_PORT as WORKER_HEALTH_PORT};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::{Cluster, cache};
use crate::job::{API_VERSION, endless, http_get, manifest, with};
use crate::namespace::resource;
use crate::wait::{secs, until};

const NAMESPACE: &str = "e2e-scale";
const HEALTH_PORT: u16 = 28080;
/// Number of jobs applied concurrently.
const PARALLEL: usize = 16;
/// How long the steady state is measured.
const STEADY: Duration = secs(60);

/// How many jobs the rollout changes at a time.
const ROLLOUT_CONCURRENCY: usize = 20;
const IMAGE: &str = "localhost/tiderace:e2e";
const NEXT_IMAGE: &str = "localhost/tiderace:next";

/// The measurements.
#[derive(Debug, serde::Serialize)]
pub struct Measurements {
    /// Jobs.
    pub jobs: usize,
    /// From the first `apply` until the last is Ready.
    pub all_ready_s: f64,
    /// Resident memory of the operator in the steady state, MiB.
    pub memory_mib: f64,
    /// Share of a core in the steady state, percent.
    pub steady_cpu_percent: f64,
    /// API server writes per second in the steady state, including the Lease.
    pub steady_writes_per_s: f64,
    /// Writes to job objects while a restarted operator reconciled all jobs.
    pub resync_writes: f64,
    /// Duration of that reconciliation.
    pub resync_s: f64,
    /// Resident memory of the restarted operator after it, MiB.
    pub(crate) resync_memory_mib: f64,
    /// From a change of a job until the operator has observed it, milliseconds, the median and the worst of twenty.
    pub reaction_ms: (u128, u128),
    /// Duration of a rollout of another image to all jobs, and the writes for it.
    pub(crate) rollout_s: f64,
    pub(crate) rollout_writes: f64,
}

/// A child process that is killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The child may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Process {
    /// Seconds of processor time so far, and resident bytes.
    fn usage(&self) -> Result<(f64, f64)> {
        let pid = self.0.id();
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let fields: Vec<_> = stat.rsplit_once(')').context("no ')'")?.1.split_whitespace().collect();
        let number = |at: usize| fields.get(at).and_then(|f| f.parse::<f64>().ok()).context("a short /proc/PID/stat");
        // utime and stime, fields 14 and 15 of all, in ticks of 10 ms; rss, field 24, in pages of 4 KiB.
        Ok(((number(11)? + number(12)?) / 100.0, number(21)? * 4096.0))
    }
}

/// Certificates by the server name that the client requests.
#[derive(Debug, Default)]
struct Certificates(Mutex<HashMap<String, Arc<CertifiedKey>>>);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(hello.server_name()?).cloned()
    }
}

/// The job, epoch and state of each fake worker, by pod address.
type Workers = Arc<Mutex<HashMap<Ipv4Addr, (String, u64, &'static str)>>>;

/// Runs the benchmark and prints the results.
pub async fn run(jobs: usize) -> Result<Measurements> {
    let cluster = Cluster::up(0).await?;
    let measurements = measure(&cluster, jobs).await;
    Cluster::down()?;

    let measurements = measurements?;
    println!("{} jobs, one operator ({})", measurements.jobs, if cfg!(debug_assertions) { "not optimized" } else { "release" });
    println!("  all ready after         {:8.1} s", measurements.all_ready_s);
    println!("  memory, steady          {:8.1} MiB", measurements.memory_mib);
    println!("  CPU, steady             {:8.2} % of a core", measurements.steady_cpu_percent);
    println!("  writes, steady          {:8.2} a second, the Lease's included", measurements.steady_writes_per_s);
    println!("  writes of a resync      {:8.0}", measurements.resync_writes);
    println!("  resync                  {:8.1} s", measurements.resync_s);
    println!("  memory after it         {:8.1} MiB", measurements.resync_memory_mib);
    println!("  a change is seen after  {:8} ms, at worst {} ms", measurements.reaction_ms.0, measurements.reaction_ms.1);
    println!("  rollout, {ROLLOUT_CONCURRENCY} at a time    {:8.1} s", measurements.rollout_s);
    println!("  writes of it            {:8.0}", measurements.rollout_writes);
    Ok(measurements)
}

async fn measure(cluster: &Cluster, jobs: usize) -> Result<Measurements> {
    cluster.kubectl(&["apply", "--server-side", "-f", &cluster.root().join("crds/yaml").display().to_string()]).await?;
    cluster.kubectl(&["create", "namespace", NAMESPACE]).await?;
    until("the definitions are served", secs(30), async || {
        cluster.kubectl(&["get", "streamingjobs", "-n", NAMESPACE]).await.map(drop)
    })
    .await?;

    // With no nodes, the scheduler would keep marking the simulated pods unschedulable.
    cluster.on_node("control", &["pkill", "-STOP", "-f", "^[^ ]*kube-scheduler"]).await.context("stopping the scheduler")?;
    let workers = Workers::default();
    let certificates = Arc::new(Certificates::default());
    let helpers = [
        tokio::task::spawn_local(log_end("kubelet", simulate_kubelet(cluster.client(), workers.clone()))),
        tokio::task::spawn_local(log_end("certificates", follow_certificates(cluster.client(), certificates.clone()))),
        tokio::task::spawn_local(log_end("workers", simulate_workers(certificates, workers))),
        tokio::task::spawn_local(log_end("probes", simulate_probes())),
    ];

    let outcome = async {
        let operator = start_operator(cluster, IMAGE).await?;
        let start = Instant::now();
        apply_all(cluster, jobs).await?;
        until_ready(cluster, jobs).await?;
        let all_ready_s = start.elapsed().as_secs_f64();
        println!("  {jobs} jobs are ready after {all_ready_s:.0} s");

        // Let the work left over from the last job starts finish first.
        let mut before = writes().await?;
        until("the operator is idle", secs(120), async || {
            tokio::time::sleep(secs(5)).await; // an interval that is measured, not a wait for something
            let now = writes().await?;
            let rate = (now - before) / 5.0;
            before = now;
            ensure!(rate < 5.0, "{rate} writes a second");
            Ok(())
        })
        .await?;

        let writes_then = writes().await?;
        let (cpu_then, _) = operator.usage()?;
        let then = Instant::now();
        tokio::time::sleep(STEADY).await;

        let (cpu_now, memory) = operator.usage()?;
        let passed = then.elapsed().as_secs_f64();
        let steady_cpu_percent = (cpu_now - cpu_then) / passed * 100.0;
        let steady_writes_per_s = (writes().await? - writes_then) / passed;

        let reaction_ms = reactions(cluster, jobs).await?;
        until_ready(cluster, jobs).await?;

        // On startup, the operator reconciles every job.
        drop(operator);
        let operator = start_operator(cluster, IMAGE).await?;
        let start = Instant::now();

        until("the new operator has reconciled every job", secs(180), async || {
            let passes = metric_sum("tiderace_operator_reconcile_total", "StreamingJob").await?;
            ensure!(passes >= jobs as f64, "{passes} passes");
            Ok(())
        })
        .await?;

        let resync_s = start.elapsed().as_secs_f64();
        let resync_writes = writes().await?;
        let resync_memory_mib = operator.usage()?.1 / f64::from(1 << 20);

        drop(operator);
        let (rollout_s, rollout_writes) = rollout(cluster, jobs).await?;
        anyhow::Ok(Measurements {
            jobs,
            all_ready_s,
            memory_mib: memory / f64::from(1 << 20),
            steady_cpu_percent,
            steady_writes_per_s,
            resync_writes,
            resync_s,
            resync_memory_mib,
            reaction_ms,
            rollout_s,
            rollout_writes,
        })
    }
    .await;

    for helper in helpers {
        helper.abort();
    }

    outcome
}

/// Starts an operator with another default image. Returns the seconds and the writes until every job has proven that.
async fn rollout(cluster: &Cluster, jobs: usize) -> Result<(f64, f64)> {
    let _operator = start_operator(cluster, NEXT_IMAGE).await?;
    let start = Instant::now();
    until("the rollout is complete", secs(3600), async || {
        tokio::time::sleep(secs(5)).await; // a list of all jobs is dear
        let list = api(cluster).list(&ListParams::default().match_any()).await?;
        let done = list.items.iter().filter(|job| job.data["status"]["stableImage"] == NEXT_IMAGE).count();
        ensure!(done == jobs, "{done} jobs have the image");
        Ok(())
    })
    .await?;

    Ok((start.elapsed().as_secs_f64(), writes().await?))
}

async fn log_end(what: &str, task: impl Future<Output = Result<()>>) {
    if let Err(error) = task.await {
        eprintln!("bench: the fake {what} ended: {error:#}");
    }
}

async fn start_operator(cluster: &Cluster, image: &str) -> Result<Process> {
    let programs = std::env::current_exe()?.parent().context("the executable has no parent directory")?.to_path_buf();
    let log = std::fs::File::create(cache()?.join("bench-operator.log"))?;
    let kubeconfig = cluster.run(&["kubeconfig"]).await?;
    let operator = Command::new(programs.join("tiderace-operator"))
        .args(["run", "--default-image", image, "--lease-namespace", NAMESPACE, "--identity", "bench"])
        .args(["--health-port", &HEALTH_PORT.to_string(), "--log-format", "json"])
        .args(["--rollout-max-concurrent", &ROLLOUT_CONCURRENCY.to_string()])
        .env("KUBECONFIG", kubeconfig.trim())
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("cannot start the operator")?;

    let operator = Process(operator);
    until("the operator leads", secs(60), async || {
        let text = http_get("127.0.0.1", HEALTH_PORT, "/metrics").await?;
        ensure!(text.lines().any(|l| l == "tiderace_operator_leader 1"), "not yet");
        Ok(())
    })
    .await?;

    Ok(operator)
}

/// Sums an operator counter over all series whose labels contain `part`.
async fn metric_sum(name: &str, part: &str) -> Result<f64> {
    let text = http_get("127.0.0.1", HEALTH_PORT, "/metrics").await?;
    let series = text.lines().filter(|l| l.starts_with(name) && l.contains(part));
    Ok(series.filter_map(|l| l.rsplit_once(' ')?.1.parse::<f64>().ok()).sum())
}

/// Counts the operator's write requests.
async fn writes() -> Result<f64> {
    let mut sum = 0.0;
    for verb in
        ["\"create\"", "\"patch\"", "\"update\"", "\"delete\"", "\"POST\"", "\"PATCH\"", "\"PUT\"", "\"DELETE\"", "\"apply\""]
    {
        sum += metric_sum("tiderace_operator_api_requests_total", &format!("verb={verb}")).await?;
    }
    Ok(sum)
}

fn name_of(index: usize) -> String {
    format!("job-{index:04}")
}

fn api(cluster: &Cluster) -> Api<kube::api::DynamicObject> {
    Api::namespaced_with(cluster.client(), NAMESPACE, &resource(API_VERSION, "StreamingJob"))
}

async fn apply_all(cluster: &Cluster, jobs: usize) -> Result<()> {
    let api = api(cluster);
    futures::stream::iter((0..jobs).map(anyhow::Ok))
        .try_for_each_concurrent(PARALLEL, |index| {
            let api = api.clone();
            async move {
                let name = name_of(index);
                // A rollout would otherwise leave out a job without a volume.
                let job = with(manifest(&name, &endless(1)), "/upgrade/mode", json!("Stateless"));
                api.patch(&name, &PatchParams::apply("bench"), &Patch::Apply(&job)).await?;
                Ok(())
            }
        })
        .await
}

async fn until_ready(cluster: &Cluster, jobs: usize) -> Result<()> {
    let api = api(cluster);
    until(format!("{jobs} jobs are ready"), secs(900), async || {
        let list = api.list(&ListParams::default().match_any()).await?;
        let ready = list.items.iter().filter(|job| serde_json::to_value(job).is_ok_and(|job| is_ready(&job))).count();
        if ready < jobs {
            tokio::time::sleep(secs(2)).await; // a list of a thousand jobs costs the API server more than a look elsewhere
            bail!("{ready} are");
        }
        Ok(())
    })
    .await
}

fn is_ready(job: &Value) -> bool {
    job.pointer("/status/observedGeneration") == job.pointer("/metadata/generation")
        && crate::job::condition(job, "Ready").is_some_and(|c| c.status == "True")
}

/// Changes some jobs in turn and measures how soon the operator observes each change.
async fn reactions(cluster: &Cluster, jobs: usize) -> Result<(u128, u128)> {
    let api = api(cluster);
    let mut times = Vec::new();
    for round in 0..20 {
        let name = name_of(round * jobs / 20);
        let start = Instant::now();
        let changed = api
            .patch(
                &name,
                &PatchParams::default(),
                &Patch::Merge(&json!({"spec": {"sql": {"inline": endless(100 + round as u64)}}})),
            )
            .await?;

        let generation = changed.metadata.generation;
        loop {
            let job = serde_json::to_value(api.get(&name).await?)?;
            if job.pointer("/status/observedGeneration").and_then(Value::as_i64) == generation {
                break;
            }
            ensure!(start.elapsed() < secs(60), "{name} was not reconciled");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        times.push(start.elapsed().as_millis());
    }

    times.sort_unstable();
    Ok((times[times.len() / 2], times[times.len() - 1]))
}

/// Simulates the kubelet: marks workers ready and plan checks succeeded, and removes deleted pods.
async fn simulate_kubelet(client: Client, workers: Workers) -> Result<()> {
    let pods: Api<Pod> = Api::namespaced(client, NAMESPACE);
    let stream = watcher(pods.clone(), watcher::Config::default()).default_backoff().applied_objects();

    // Uids of the pods that have an address; a watch event may predate the assignment.
    let seen = RefCell::new(HashSet::new());
    stream
        .for_each_concurrent(PARALLEL, |pod| {
            let pods = pods.clone();
            let workers = workers.clone();
            let seen = &seen;
            async move {
                match pod {
                    Ok(pod) => update_pod(&pods, &workers, seen, &pod).await,
                    Err(error) => eprintln!("bench: watching pods: {error}"),
                }
            }
        })
        .await;

    Ok(())
}

async fn update_pod(pods: &Api<Pod>, workers: &Workers, seen: &RefCell<HashSet<String>>, pod: &Pod) {
    let name = pod.name_any();
    if pod.metadata.deletion_timestamp.is_some() {
        let now = kube::api::DeleteParams { grace_period_seconds: Some(0), ..kube::api::DeleteParams::default() };
        match pods.delete(&name, &now).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => eprintln!("bench: deleting {name}: {error}"),
        }
        return;
    }

    if !seen.borrow_mut().insert(pod.uid().unwrap_or_default()) {
        return;
    }

    let [_, b, c, d] = (seen.borrow().len() as u32 + 256).to_be_bytes();
    let address = Ipv4Addr::new(127, b, c, d);
    let is_check = pod.owner_references().iter().any(|o| o.kind == "Job");
    if !is_check {
        let epoch = pod.labels().get("tiderace.dev/epoch").and_then(|e| e.parse().ok()).unwrap_or_default();
        let job = pod.labels().get("tiderace.dev/job").cloned().unwrap_or_default();
        workers.lock().unwrap_or_else(PoisonError::into_inner).insert(address, (job, epoch, "Running"));
    }

    let patch = Patch::Merge(json!({"status": pod_status(pod, address, is_check)}));
    for _ in 0..5 {
        match pods.patch_status(&name, &PatchParams::default(), &patch).await {
            Ok(_) => return,
            // A plan check that is no longer needed may be deleted before it is marked complete.
            Err(kube::Error::Api(status)) if status.code == 404 => return,
            Err(error) => eprintln!("bench: status of {name}: {error}"),
        }
    }
}

fn pod_status(pod: &Pod, address: Ipv4Addr, is_check: bool) -> Value {
    let now = jiff::Timestamp::now().to_string();
    let container = pod.spec.as_ref().and_then(|s| s.containers.first()).map(|c| c.name.clone()).unwrap_or_default();
    let condition = |kind: &str, status: &str| json!({"type": kind, "status": status, "lastTransitionTime": now});
    let answer = json!({"valid": true, "planHash": "sha256:0", "engineVersion": env!("CARGO_PKG_VERSION")}).to_string();
    let (phase, state, ready) = if is_check {
        let end = json!({"exitCode": 0, "reason": "Completed", "startedAt": now, "finishedAt": now, "message": answer, "containerID": "fake://1"});
        ("Succeeded", json!({"terminated": end}), "False")
    } else {
        ("Running", json!({"running": {"startedAt": now}}), "True")
    };

    json!({
        "phase": phase, "podIP": address.to_string(), "podIPs": [{"ip": address.to_string()}], "startTime": now,
        "conditions": [condition("PodScheduled", "True"), condition("Initialized", "True"), condition("ContainersReady", ready), condition("Ready", ready)],
        "containerStatuses": [{
            "name": container, "image": "localhost/tiderace:e2e", "imageID": "fake", "containerID": "fake://1",
            "ready": !is_check, "started": !is_check, "restartCount": 0, "state": state,
        }],
    })
}

/// Tracks the worker certificates that the operator issues, by server name.
async fn follow_certificates(client: Client, certificates: Arc<Certificates>) -> Result<()> {
    let provider = tiderace_tls::provider();
    let secrets: Api<Secret> = Api::namespaced(client, NAMESPACE);
    let config = watcher::Config::default().labels("tiderace.dev/job");

    let mut stream = Box::pin(watcher(secrets, config).default_backoff().applied_objects());
    while let Some(secret) = stream.next().await {
        let Ok(secret) = secret else { continue };
        let name = secret.name_any();
        let Some(job) = name.strip_suffix("-worker-tls") else { continue };
        let data = secret.data.unwrap_or_default();
        let (Some(chain), Some(key)) = (data.get("tls.crt"), data.get("tls.key")) else { continue };
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&chain.0).collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(&key.0)?;
        let key = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
        let mut all = certificates.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(format!("{job}-api.{NAMESPACE}.svc"), Arc::new(key));
    }

    Ok(())
}

/// Responds as the worker of the pod that owns the address. Clients aren't authenticated: only the operator is measured.
async fn simulate_workers(certificates: Arc<Certificates>, workers: Workers) -> Result<()> {
    let builder =
        rustls::ServerConfig::builder_with_provider(tiderace_tls::provider().into()).with_safe_default_protocol_versions()?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];

    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, ADMIN_PORT)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let acceptor = acceptor.clone();
        let workers = workers.clone();
        let std::net::IpAddr::V4(address) = stream.local_addr()?.ip() else { continue };

        tokio::spawn(async move {
            let Ok(mut stream) = acceptor.accept(stream).await else { return };
            let mut request = vec![0; 8192];
            let Ok(length) = stream.read(&mut request).await else { return };

            let request = String::from_utf8_lossy(&request[..length]);
            let (code, body) = match workers.lock().unwrap_or_else(PoisonError::into_inner).get_mut(&address) {
                Some((job, epoch, state)) if request.starts_with("GET /v1/status") => {
                    ("200 OK", status_reply(job, *epoch, state))
                }
                Some((.., state)) if request.starts_with("POST /v1/stop") => {
                    *state = "Stopped";
                    ("202 Accepted", json!({}))
                }
                _ => ("404 Not Found", json!({})),
            };

            let body = body.to_string();
            let answer = format!(
                "HTTP/1.1 {code}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                body.len()
            );

            // A client that has gone away needs no answer.
            let _ = stream.write_all(answer.as_bytes()).await;
            let _ = stream.shutdown().await;
        });
    }
}

/// Simulates a running worker's plain port: `/readyz`, and `/metrics` with increasing row counts.
async fn simulate_probes() -> Result<()> {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, WORKER_HEALTH_PORT)).await?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        tokio::spawn(async move {
            let mut request = vec![0; 4096];
            let Ok(length) = stream.read(&mut request).await else { return };
            let body = match &request[..length] {
                [] => return,
                asked if asked.starts_with(b"GET /metrics") => {
                    let rows = rows_by_now();
                    format!(
                        "tiderace_rows_in_total{{source=\"s\"}} {rows}\ntiderace_rows_out_total{{sink=\"t\"}} {}\n",
                        rows / 100
                    )
                }
                _ => "Running\n".to_owned(),
            };

            let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
            // A client that has gone away needs no answer.
            let _ = stream.write_all(answer.as_bytes()).await;
            let _ = stream.shutdown().await;
        });
    }
}

/// A thousand rows per second for every job.
fn rows_by_now() -> i64 {
    jiff::Timestamp::now().as_millisecond() % 100_000_000_000
}

fn status_reply(job: &str, epoch: u64, state: &str) -> Value {
    let rows = rows_by_now();
    json!({
        "job": job, "epoch": epoch, "state": state, "planHash": "sha256:0", "cores": 1, "rowsIn": rows, "rowsOut": rows / 100,
        "rowsDropped": 0, "stateBytes": 0, "stateBudgetBytes": 1_000_000, "startedMs": 0, "checkpointsCompleted": 1,
    })
}
