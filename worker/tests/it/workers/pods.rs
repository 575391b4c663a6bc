//! Processes of `tiderace serve`, started and called as the operator and the kubelet do.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustix::process::Signal;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

use super::{PATIENCE, holds, signal, until};

const PEER_PORT: u16 = 18444;
const ADMIN_PORT: u16 = 18443;
const HEALTH_PORT: u16 = 18080;
pub const SQL_PORT: u16 = 18432;
pub const HTTPS_PORT: u16 = 18445;

/// The pods of one job. Each has a loopback address of its own, so that all can use the same ports.
pub struct Pods {
    folder: tempfile::TempDir,
    /// A pod's address, without its ordinal as the last digit.
    host: String,
    operator: Arc<ClientConfig>,
    processes: Vec<Option<Child>>,
    pub epoch: u64,
    pub uid: &'static str,
    /// Passed to every process when it starts.
    pub environment: Vec<(String, String)>,
    pub arguments: Vec<&'static str>,
    /// Of each worker.
    pub cores: usize,
    /// How many of the last pods are not workers.
    pub donors: usize,
    /// Further fields of the manifest's spec.
    pub spec: Value,
}

impl Pods {
    pub fn new(workers: usize) -> Self {
        static JOBS: AtomicU32 = AtomicU32::new(1);

        let process = std::process::id();
        let folder = tempfile::tempdir().unwrap();
        let job = JOBS.fetch_add(1, Ordering::Relaxed);
        let host = format!("127.{}.{}.{}", 1 + (process / 256 + job / 24 * 50) % 250, process % 256, 1 + job % 24);
        std::fs::create_dir(folder.path().join("tls")).unwrap();

        let operator = issue_certificates(&folder.path().join("tls"), &host);
        let processes = (0..workers).map(|_| None).collect();
        Self {
            folder,
            host,
            operator,
            processes,
            epoch: 1,
            uid: "uid",
            environment: Vec::new(),
            arguments: Vec::new(),
            cores: 1,
            donors: 0,
            spec: json!({}),
        }
    }

    /// Replaces the CA and all certificates.
    pub fn rotate_certificates(&mut self) {
        self.operator = issue_certificates(&self.root().join("tls"), &self.host);
    }

    /// Changes the number of workers; none may be running.
    pub fn resize(&mut self, workers: usize) {
        assert!(self.processes.iter().all(Option::is_none));
        self.processes.resize_with(workers, || None);
    }

    /// Forgets the last pods, which must not be running.
    pub fn shrink(&mut self, workers: usize) {
        assert!(self.processes.drain(workers..).all(|process| process.is_none()));
    }

    pub fn root(&self) -> PathBuf {
        self.folder.path().to_owned()
    }

    /// A file of one pod, whose current directory is `""`.
    pub fn path(&self, worker: usize, name: &str) -> PathBuf {
        self.root().join(format!("pod-{worker}/{name}"))
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.processes.len()
    }

    fn workers(&self) -> usize {
        self.processes.len() - self.donors
    }

    pub fn admin_address(&self, worker: usize) -> String {
        self.address(worker, ADMIN_PORT)
    }

    pub fn address(&self, worker: usize, port: u16) -> String {
        format!("{}{worker}:{port}", self.host)
    }

    pub fn set_job(&self, sql: &str) {
        for worker in self.all() {
            self.set_job_of(worker, sql);
        }
    }

    pub fn set_job_of(&self, worker: usize, sql: &str) {
        let mut job = json!({
            "apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "orders"},
            "spec": {"sql": {"inline": sql}, "resources": {"cpu": self.cores}, "replicas": self.workers()},
        });
        job["spec"].as_object_mut().unwrap().extend(self.spec.as_object().unwrap().clone());
        std::fs::create_dir_all(self.path(worker, "job")).unwrap();
        std::fs::write(self.path(worker, "job/job.yaml"), job.to_string()).unwrap();
    }

    pub fn start(&mut self, worker: usize) {
        assert!(self.processes[worker].is_none());
        std::fs::write(self.path(worker, "termination"), "").unwrap();

        let log = File::options().create(true).append(true).open(self.path(worker, "log")).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_tiderace"))
            .args(["serve", "--job-directory=job", "--tls-directory=../tls", "--secrets-directory=secrets"])
            .args([
                "--work-directory=work",
                "--termination-log=termination",
                &format!("--job-uid={}", self.uid),
                "--drain-seconds=120",
            ])
            .arg(format!("--listen-address={}{worker}", self.host))
            .args([format!("--admin-port={ADMIN_PORT}"), format!("--health-port={HEALTH_PORT}")])
            .args(["--serving-directory=../serving", &format!("--sql-port={SQL_PORT}"), &format!("--https-port={HTTPS_PORT}")])
            .args([format!("--deploy-epoch={}", self.epoch), format!("--workers={}", self.workers())])
            .arg(format!("--peers={}{{ordinal}}:{PEER_PORT}", self.host))
            .args(&self.arguments)
            .env("TIDERACE_POD_NAME", format!("orders-{worker}"))
            .env("TIDERACE_POD_IP", format!("{}{worker}", self.host))
            .envs(self.environment.iter().cloned())
            .current_dir(self.path(worker, ""))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        self.processes[worker] = Some(child.unwrap());
    }

    pub fn start_all(&mut self) {
        for worker in self.all() {
            self.start(worker);
        }
    }

    pub fn signal(&self, worker: usize, which: Signal) {
        signal(self.processes[worker].as_ref().unwrap().id(), which);
    }

    /// SIGKILL, if it runs.
    pub fn kill(&mut self, worker: usize) {
        if let Some(mut child) = self.processes[worker].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Waits for a process to exit. Returns its exit code and its termination log.
    #[track_caller]
    pub fn exit(&mut self, worker: usize) -> (i32, String) {
        let child = self.processes[worker].as_mut().unwrap();
        let status = until("an exit", || child.try_wait().unwrap().ok_or(worker));
        self.processes[worker] = None;
        (status.code().unwrap(), std::fs::read_to_string(self.path(worker, "termination")).unwrap())
    }

    /// Sends SIGTERM to all, as when the pods are deleted.
    #[track_caller]
    pub fn terminate_all(&mut self) {
        // A process that has just started has no signal handler yet; it listens only once it has.
        for worker in self.all() {
            self.get(worker, "/livez");
        }

        for worker in self.all() {
            self.signal(worker, Signal::TERM);
        }

        for worker in self.all() {
            assert_eq!(self.exit(worker), (0, String::new()));
        }
    }

    pub fn log(&self, worker: usize) -> String {
        std::fs::read_to_string(self.path(worker, "log")).unwrap_or_default()
    }

    fn connect(&self, worker: usize, port: u16) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(self.address(worker, port))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(stream)
    }

    /// A probe, or the metrics.
    #[track_caller]
    pub fn get(&self, worker: usize, path: &str) -> (u16, String) {
        until(path, || request(self.connect(worker, HEALTH_PORT)?, "GET", path, ""))
    }

    /// The value of a series, or 0 if it is absent.
    #[track_caller]
    pub fn metric(&self, worker: usize, series: &str) -> f64 {
        let page = self.get(worker, "/metrics").1;
        page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok()).unwrap_or(0.0)
    }

    #[track_caller]
    pub fn await_metric(&self, worker: usize, series: &str, condition: impl Fn(f64) -> bool) {
        until(series, || {
            let value = self.metric(worker, series);
            holds(condition(value), value)
        });
    }

    #[track_caller]
    pub fn try_call(&self, worker: usize, method: &str, path: &str, body: &str) -> (u16, String) {
        until(path, || {
            let tls = ClientConnection::new(self.operator.clone(), "tiderace-worker".try_into().unwrap()).unwrap();
            request(StreamOwned::new(tls, self.connect(worker, ADMIN_PORT)?), method, path, body)
        })
    }

    #[track_caller]
    pub fn call(&self, worker: usize, method: &str, path: &str, body: &str) -> Value {
        let (status, reply) = self.try_call(worker, method, path, body);
        assert!(status < 300, "{reply}");
        serde_json::from_str(&reply).unwrap()
    }

    #[track_caller]
    pub fn status(&self, worker: usize) -> Value {
        self.call(worker, "GET", "/v1/status", "")
    }

    #[track_caller]
    pub fn order_stop(&self, worker: usize) {
        self.call(
            worker,
            "POST",
            "/v1/stop",
            &json!({"operationId": "stop-1", "epoch": self.epoch, "mode": "Drain"}).to_string(),
        );
    }

    /// Waits for a status that satisfies `condition`.
    #[track_caller]
    pub fn await_status(&self, worker: usize, condition: impl Fn(&Value) -> bool) -> Value {
        until("a status", || {
            let status = self.status(worker);
            holds(condition(&status), status.clone()).map(|()| status)
        })
    }

    #[track_caller]
    pub fn await_state(&self, state: &str) {
        for worker in self.all() {
            self.await_status(worker, |status| status["state"] == state);
        }
    }

    /// The leader, by its own account.
    #[track_caller]
    pub fn leader(&self) -> usize {
        until("a leader", || self.all().find(|worker| self.status(*worker)["cluster"]["leader"] == *worker).ok_or(()))
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        for worker in self.all() {
            self.kill(worker);
            if std::thread::panicking() {
                println!("log of worker {worker}:\n{}", self.log(worker));
            }
        }
    }
}

/// Writes a new CA and a worker's certificate to `folder`, and returns the operator's configuration.
fn issue_certificates(folder: &Path, host: &str) -> Arc<ClientConfig> {
    let ca_key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::new(Vec::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "test CA");

    let root = ca.self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(ca, ca_key);
    let issue = |name: &str| {
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = (0..10).map(|worker| format!("{host}{worker}")).chain([name.to_owned()]).collect();
        (CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap(), key)
    };

    let (worker, worker_key) = issue("tiderace-worker");
    let (operator, operator_key) = issue("tiderace-operator");
    for (name, text) in [("ca.crt", root.pem()), ("tls.crt", worker.pem()), ("tls.key", worker_key.serialize_pem())] {
        std::fs::write(folder.join(name), text).unwrap();
    }

    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone()).unwrap();

    let operator = ClientConfig::builder_with_provider(Arc::new(tiderace_tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![operator.der().clone()], PrivateKeyDer::Pkcs8(operator_key.serialize_der().into()));
    Arc::new(operator.unwrap())
}

fn request(mut stream: impl Read + Write, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let length = body.len();
    stream.write_all(
        format!("{method} {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes(),
    )?;

    let mut text = String::new();
    stream.read_to_string(&mut text)?;

    let reply =
        text.split_once("\r\n\r\n").and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned())));
    reply.ok_or_else(|| io::Error::other(text))
}
