//! Which ports open, who may use them, and what happens when roles, certificates and workers change.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tiderace_crds::admin::v1::{StartOrder, StatePolicy};

use super::{Client, PATIENCE, Served, holds, send, until};
use crate::workers::failover::{self, ON_S3};
use crate::workers::pods::{HTTPS_PORT, Pods, SQL_PORT};
use crate::workers::{copies, in_place};
use crate::{root, tiderace_with};

const SHOP: &str = include_str!("../../../../examples/shop.sql");
const ORDER: &str = r#"{"customer": "ann", "amount": 12.50}"#;
const TOTALS: &str = "SELECT * FROM totals";
const ENDLESS: &str = "CREATE TABLE t (id INT) WITH (connector = 'datagen', 'rows-per-second' = '10');
    CREATE MATERIALIZED VIEW n AS SELECT count(*) AS n FROM t;";

#[track_caller]
fn assert_refused<T>(result: Result<T, String>, expected: &str) {
    let error = result.err().unwrap_or_default();
    assert!(error.contains(expected), "expected an error with {expected}, got '{error}'");
}

/// The addresses on which a process listens, in the notation of `/proc/net/tcp`.
fn listening(process: u32) -> Vec<String> {
    let files = std::fs::read_dir(format!("/proc/{process}/fd")).unwrap().flatten();
    let open: BTreeSet<_> = files.filter_map(|file| Some(file.path().read_link().ok()?.display().to_string())).collect();
    let table = ["tcp", "tcp6"].map(|name| std::fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default()).concat();
    let sockets = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    sockets
        .filter(|fields| fields[3] == "0A" && open.contains(&format!("socket:[{}]", fields[9])))
        .map(|fields| fields[1].to_owned())
        .collect()
}

#[test]
fn no_port_opens_unless_asked_for() {
    let mut pods = Pods::new(1);
    pods.set_job(&format!("{ENDLESS} SELECT id FROM t;"));
    pods.start_all();
    pods.await_state("Running");
    assert!([SQL_PORT, HTTPS_PORT].iter().all(|port| TcpStream::connect(pods.address(0, *port)).is_err()));

    // The manifest's `serving` is for a cluster.
    pods.spec = json!({"serving": {}});
    pods.set_job(&format!("{ENDLESS} SELECT id FROM t;"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
    let mut local = command.arg("run").arg(pods.path(0, "job")).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let has_rows = std::io::Read::read_exact(local.stdout.as_mut().unwrap(), &mut [0]).is_ok();
    let addresses = listening(local.id());
    local.kill().and_then(|()| local.wait()).unwrap();
    assert!(has_rows && addresses.is_empty(), "{addresses:?}");
}

#[test]
fn the_example_listens_on_loopback_and_keeps_its_totals_on_more_workers() {
    let folder = tempfile::tempdir().unwrap();
    let mut job = Served::start_with(folder.path(), SHOP, &["--checkpoint-dir=c"], &[("TIDERACE_PASSWORD", "a@b/c:%41 d")]);
    let addresses = listening(job.child.id());
    assert!(!addresses.is_empty() && addresses.iter().all(|address| address.starts_with("0100007F:")), "{addresses:?}");
    let url = job.event("listening").unwrap()["tables"][0].as_str().unwrap().to_owned();
    let sent = Command::new("curl").args(["-sS", "--noproxy", "*", &url, "--data-binary", ORDER]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&sent.stdout).trim(), r#"{"rows":1}"#);
    assert_refused(job.connect(), "28P01");
    assert_eq!(job.stop(), 0);
    assert!(job.log().contains("login failed"));

    let job = Served::start(folder.path(), SHOP, &["--checkpoint-dir=c", "--workers=2"]);
    assert_eq!(job.post("orders", ORDER).0, 200);
    job.await_rows(TOTALS, &["ann|2|25.00"]);
    for worker in [1, 0] {
        let mut client = job.connect().unwrap();
        job.kill_worker(worker);
        until("the end of the run to close the connection", || client.query("SELECT 1").err().ok_or(worker));
        job.await_rows(TOTALS, &["ann|2|25.00"]);
    }
}

#[test]
fn a_finished_job_is_served_until_it_is_interrupted() {
    let folder = tempfile::tempdir().unwrap();
    let sql = ENDLESS.replace("'rows-per-second' = '10'", "'number-of-rows' = '50'");

    // The later starts find the job finished.
    for flags in [&["--checkpoint-dir=c"][..], &["--checkpoint-dir=c"], &["--checkpoint-dir=c", "--workers=2"]] {
        let mut job = Served::start(folder.path(), &sql, flags);
        job.await_finished();
        job.await_rows("SELECT * FROM n", &["50"]);
        assert_eq!(job.stop(), 0);
    }
}

#[test]
fn what_cannot_be_served_is_refused_before_the_job_starts() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!("--sql-port={}", taken.local_addr().unwrap().port());
    let manifest = std::fs::read_to_string(root().join("examples/kubernetes/shop.yaml")).unwrap();
    assert_eq!(tiderace_with(&["check", "-"], &manifest).exit, 0);

    for (arguments, job, expected) in [
        (&["run", "-", "--listen", &port][..], ENDLESS, "--sql-port"),
        (&["run", "-", &port], ENDLESS, "--listen"),
        (&["run", "-"], SHOP, "--listen"),
        (&["run", "-", "--listen", "--workers=2"], SHOP, "TR-4005"),
        (&["check", "-"], manifest.split("  serving:").next().unwrap(), "spec.serving"),
        (&["check", "-"], &manifest.replace("  storage:\n", "#"), "spec.storage"),
        (&["check", "-"], &format!("{manifest}    memory: 512Mi\n"), "spec.serving.memory"),
    ] {
        let out = tiderace_with(&[&["--log=json"], arguments].concat(), job);
        assert!(out.exit != 0 && out.notes.contains(expected), "{arguments:?}: {}", out.notes);
    }
}

/// Pods with `spec.serving`, and the files that the operator keeps for them.
pub(super) struct Deployed {
    pub pods: Pods,
    /// Trusts only the newest certificate.
    tls: Arc<ClientConfig>,
    /// The pod that the Service would select.
    pub selected: usize,
}

impl Deployed {
    fn start(pods: Pods, sql: &str) -> Self {
        Self::start_with_copies(pods, 1, sql)
    }

    pub fn start_with_copies(mut pods: Pods, copies: usize, sql: &str) -> Self {
        pods.spec = json!({"storage": {"size": "1Gi", "copies": copies}, "serving": {"memory": "3Mi"}});
        std::fs::create_dir(pods.root().join("serving")).unwrap();
        write(&pods, "roles.json", &roles().to_string());
        let mut this = Self { tls: issue_certificate(&pods), pods, selected: 0 };
        this.deploy(sql, 0);
        this
    }

    pub fn deploy(&mut self, sql: &str, previous_workers: u32) {
        self.pods.epoch += 1;
        let mut order = StartOrder::new(format!("change-{}", self.pods.epoch), StatePolicy::Keep);
        order.has_volume = true;
        order.previous_workers = previous_workers;
        failover::order(&mut self.pods, json!(order));
        self.pods.set_job(sql);
        self.pods.start_all();
        self.pods.await_state("Running");
    }

    pub fn connect(&self, login: (&str, &str)) -> Result<Client, String> {
        Client::connect(&self.pods.address(self.selected, SQL_PORT), login, "orders", Some(self.tls.clone()))
    }

    /// Sends an order once the job accepts it.
    #[track_caller]
    fn send_order(&self) {
        until("the order to be accepted", || {
            let (status, text) = self.https(WRITER, INSERT, ORDER);
            holds(status == 200, text)
        });
    }

    #[track_caller]
    fn await_totals(&self, login: (&str, &str), expected: &str) {
        until(expected, || self.connect(login)?.query(TOTALS).and_then(|rows| holds(rows == [expected], format!("{rows:?}"))));
    }

    /// A POST if there is a body.
    #[track_caller]
    pub fn https(&self, (role, password): (&str, &str), path: &str, body: &str) -> (u16, String) {
        let client =
            reqwest::Client::builder().no_proxy().timeout(PATIENCE).use_preconfigured_tls(ClientConfig::clone(&self.tls));
        let client = client.resolve("localhost", self.pods.address(self.selected, HTTPS_PORT).parse().unwrap()).build().unwrap();
        let url = format!("https://localhost:{HTTPS_PORT}{path}");
        let request = if body.is_empty() { client.get(url) } else { client.post(url).body(body.to_owned()) };
        send(request.basic_auth(role, Some(password))).unwrap()
    }
}

/// Atomically, as the kubelet does.
fn write(pods: &Pods, name: &str, text: &str) {
    std::fs::write(pods.root().join("next"), text).unwrap();
    std::fs::rename(pods.root().join("next"), pods.root().join("serving").join(name)).unwrap();
}

fn issue_certificate(pods: &Pods) -> Arc<ClientConfig> {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    write(pods, "tls.crt", &issued.cert.pem());
    write(pods, "tls.key", &issued.signing_key.serialize_pem());
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(tiderace_tls::provider()));
    Arc::new(builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth())
}

pub(super) const READER: (&str, &str) = ("reader", "hunter-r");
pub(super) const WRITER: (&str, &str) = ("writer", "hunter-w");
pub(super) const INSERT: &str = "/v1/tables/orders";
const STATUS: &str = "/console/api/status";

fn roles() -> Value {
    json!([
        {"name": READER.0, "password": READER.1, "select": ["totals"]},
        {"name": WRITER.0, "password": WRITER.1, "insert": ["orders"], "monitor": true},
    ])
}

/// The writer may monitor the job, and the reader may not. Neither can interrupt the other.
fn check_connections_of_roles(job: &Deployed, reader: &mut Client, writer: &mut Client) {
    let mut other = job.connect(READER).unwrap();
    let pid = other.query("SELECT pg_backend_pid() WHERE 'secret' <> ''").unwrap().remove(0);
    let statement = format!("SELECT query FROM pg_stat_activity WHERE pid = {pid}");
    assert_eq!(reader.query(&statement).unwrap(), ["SELECT pg_backend_pid() WHERE 'secret' <> ''"]);
    assert_eq!(writer.query(&statement).unwrap(), ["SELECT pg_backend_pid() WHERE ? <> ?"]);
    assert_eq!(reader.query("SELECT DISTINCT usename FROM pg_stat_activity").unwrap(), [READER.0]);

    let interrupt = format!("SELECT pg_cancel_backend({pid}), pg_terminate_backend({pid})");
    assert_eq!(writer.query(&interrupt).unwrap(), ["f|f"]);
    other.query("SELECT 1").unwrap();
    assert_eq!(reader.query(&interrupt).unwrap(), ["t|t"]);
    until("the terminated connection to close", || other.query("SELECT 1").err().ok_or(()));
}

#[test]
fn a_pod_requires_tls_and_a_grant_and_reloads_both() {
    let mut job = Deployed::start(Pods::new(1), &format!("{SHOP}{ENDLESS}"));
    assert_refused(Client::connect(&job.pods.address(0, SQL_PORT), READER, "orders", None), "28000");
    let plain = reqwest::Client::builder().no_proxy().tls_built_in_root_certs(false).build().unwrap();
    assert!(send(plain.get(format!("http://{}/", job.pods.address(0, HTTPS_PORT)))).is_err());

    assert_eq!([READER, (WRITER.0, READER.1), WRITER].map(|login| job.https(login, INSERT, ORDER).0), [403, 401, 200]);
    assert_eq!([READER, WRITER].map(|login| job.https(login, STATUS, "").0), [403, 200]);
    assert_eq!(job.https(WRITER, "/v1/views/totals/changes", "").0, 403);
    assert_eq!(job.https(WRITER, "/v1/status", "").0, 404, "the admin API is on another port");

    job.await_totals(READER, "ann|1|12.50");
    let mut reader = job.connect(READER).unwrap();
    let mut writer = job.connect(WRITER).unwrap();
    for sql in ["SELECT * FROM n", "SELECT (SELECT max(n) FROM n) FROM totals", "SUBSCRIBE n", "SHOW JOB"] {
        assert_refused(reader.query(sql), "42501");
    }

    for list in
        ["relname FROM pg_class WHERE relkind = 'v'", "table_name FROM information_schema.columns", "name FROM tiderace.views"]
    {
        assert_eq!(reader.query(&format!("SELECT DISTINCT {list}; SHOW TABLES")).unwrap(), ["totals"]);
    }

    check_connections_of_roles(&job, &mut reader, &mut writer);

    // A broken certificate neither replaces the good one, nor holds up the roles.
    write(&job.pods, "tls.key", "broken");
    let mut changed = roles();
    changed[0]["select"] = json!(["totals", "n"]);
    changed[1]["password"] = json!("hunter-2");

    write(&job.pods, "roles.json", &changed.to_string());
    until("the grant to reach the open connection", || reader.query("SELECT * FROM n"));
    until("the revoked connection to close", || writer.query("SELECT 1").err().ok_or(()));
    assert_eq!([WRITER, (WRITER.0, "hunter-2")].map(|login| job.https(login, INSERT, ORDER).0), [401, 200]);
    job.pods.await_metric(0, "tiderace_serving_reload_failing", |value| value == 1.0);

    write(&job.pods, "roles.json", r#"[{"name": "a", "select": "hunter-3"}]"#);
    job.tls = issue_certificate(&job.pods);
    job.await_totals(READER, "ann|2|25.00");
    assert_eq!(job.https(READER, "/", "").0, 200);
    assert_eq!(reader.query(TOTALS).unwrap(), ["ann|2|25.00"], "the run is still the first one");

    until("wrong passwords to be throttled", || holds(job.https((WRITER.0, "hunter-4"), STATUS, "").0 == 429, ()));
    assert_refused(job.connect((WRITER.0, "hunter-2")), "TR-6003");
    job.connect(READER).unwrap();
    until("the broken roles to be logged", || holds(job.pods.log(0).contains("roles.json is invalid"), ()));

    let log = job.pods.log(0);
    assert!(
        log.contains("login failed") && log.contains("login succeeded") && !log.contains("hunter") && !log.contains("0.0.0.0")
    );
}

#[test]
fn acknowledged_rows_survive_a_kill_an_edit_and_a_rescale_of_pods() {
    // No checkpoint will have the second order.
    let sql = format!("SET 'checkpoint.interval' = '1 h'; {SHOP}");
    let mut job = Deployed::start(Pods::new(1), &sql);
    assert_eq!(job.https(WRITER, INSERT, ORDER).0, 200);

    job.pods.terminate_all();
    job.pods.start_all();
    job.pods.await_state("Running");
    assert_eq!(job.https(WRITER, INSERT, ORDER).0, 200);
    job.pods.kill(0);

    job.pods.resize(2);
    let too_large =
        "CREATE TABLE t (s STRING) WITH (connector = 'datagen', 'number-of-rows' = '3000', 'fields.s.length' = '1000');
        CREATE MATERIALIZED VIEW large AS SELECT s FROM t;";
    job.deploy(&format!("{sql}{too_large}"), 1);
    job.await_totals(READER, "ann|2|25.00");
    job.pods.await_metric(0, "tiderace_view_disk_bytes{view=\"large\"}", |bytes| bytes > 1e6);
    until("worker 1 to take webhooks", || TcpStream::connect(job.pods.address(1, HTTPS_PORT)));
    job.selected = 1;
    job.send_order();
    assert_eq!([("writer", "wrong"), READER].map(|login| job.https(login, INSERT, ORDER).0), [401, 403]);

    job.selected = 0;
    job.await_totals(READER, "ann|3|37.50");
    assert!(TcpStream::connect(job.pods.address(1, SQL_PORT)).is_err());

    until("the console to hear from both workers", || {
        let status: Value = serde_json::from_str(&job.https(WRITER, STATUS, "").1).unwrap();
        holds((0..2).all(|worker| status["job"]["workers"][worker]["raft"].is_object()), status)
    });
}

#[test]
fn a_process_serves_its_clients_again_after_a_rescale() {
    let mut pods = Pods::new(3);
    in_place::annotate(&mut pods, "");
    let mut job = Deployed::start(pods, &format!("SET 'checkpoint.interval' = '1 s'; {SHOP}"));
    job.send_order();

    for (workers, expected) in [(2, "ann|2|25.00"), (3, "ann|3|37.50")] {
        in_place::rescale(&mut job.pods, workers);
        job.send_order();
        job.await_totals(READER, expected);
    }
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn only_the_worker_with_the_log_takes_over_from_others() {
    let Some((_s3, pods)) = failover::pods_with_s3(3) else { return };
    let mut job = Deployed::start(pods, &format!("{ON_S3} SET 'checkpoint.interval' = '1 s'; {SHOP}"));
    failover::await_all_at_home(&job.pods);
    let has_obstacle = |worker| job.pods.status(worker)["cluster"]["takeoverObstacle"].to_string().contains("`orders`");
    assert_eq!([0, 1, 2].map(has_obstacle), [false, true, true]);
    job.send_order();
    job.pods.kill(2);
    assert_eq!(failover::await_takeover(&job.pods, 2), 0);
    job.send_order();
    job.await_totals(READER, "ann|2|25.00");

    job.send_order();
    job.pods.kill(0);
    for worker in [0, 2] {
        job.pods.start(worker);
    }
    job.await_totals(READER, "ann|3|37.50");
}

#[test]
fn with_copies_acknowledged_rows_outlive_the_volume_of_worker_0() {
    let mut job = Deployed::start_with_copies(Pods::new(3), 2, &format!("SET 'checkpoint.interval' = '1 h'; {SHOP}"));
    copies::await_copies(&job.pods, 0);
    job.send_order();
    job.send_order();

    // No checkpoint has these orders until the standby has taken over.
    failover::lose_with_volume(&mut job.pods, 0);
    let standby = failover::await_takeover(&job.pods, 0);
    job.selected = standby;
    job.await_totals(READER, "ann|2|25.00");
    job.send_order();
    job.await_totals(READER, "ann|3|37.50");
    until("the standby's console to hear from the third worker", || {
        let status: Value = serde_json::from_str(&job.https(WRITER, STATUS, "").1).unwrap();
        holds(status["job"]["workers"][3 - standby]["raft"].is_object(), status)
    });

    job.pods.start(0);
    job.selected = 0;
    job.await_totals(READER, "ann|3|37.50");
    job.send_order();
    job.await_totals(READER, "ann|4|50.00");
    until("the standby to close its SQL port", || holds(TcpStream::connect(job.pods.address(standby, SQL_PORT)).is_err(), ()));

    job.pods.await_state("Running");
    copies::await_copies(&job.pods, 0);
    job.pods.kill(1);
    until("the console to name the takeover", || {
        let status = job.https(WRITER, STATUS, "").1;
        holds(status.contains("worker 2 does the work of worker 1"), status)
    });
}
