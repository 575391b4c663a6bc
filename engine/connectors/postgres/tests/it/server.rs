//! A dedicated server for one test.

use std::io::Write;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use arrow::datatypes::{Field, Schema};
use tempfile::TempDir;
use tiderace_engine::connect::{ConnectorSpec, Connectors, Options, TableSpec};

pub struct Server {
    pub home: TempDir,
    pub port: u32,
}

pub fn connectors() -> Connectors {
    tiderace_postgres::register(Connectors::default())
}

pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(300), "waited in vain for {what}");
        std::thread::sleep((began.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_secs(1)));
    }
}

impl Server {
    pub fn start() -> Self {
        static INSTALL: Once = Once::new();
        static NEXT: AtomicU32 = AtomicU32::new(0);

        // Below the ephemeral port range, so it is still free after a kill.
        let mut ports =
            std::iter::repeat_with(|| 14_000 + (std::process::id() * 16 + NEXT.fetch_add(1, Ordering::Relaxed)) % 2000);
        let port = ports.find(|port| TcpListener::bind(format!("127.0.0.1:{port}")).is_ok()).unwrap();
        let server = Self { home: tempfile::tempdir().unwrap(), port };
        INSTALL.call_once(|| drop(server.run("install", "")));
        server.run("start", "");

        // The same password with few rounds of SCRAM: tests log in hundreds of times, unoptimized.
        server.sql(
            "ALTER ROLE tiderace PASSWORD 'SCRAM-SHA-256$16:dGlkZXJhY2UtdGVzdGluZw==$\
            Wc3zSGa+q0oYryGkxsfhCwMWCU4jIq0ZvkJoS/nKIBo=:9nxF7Ry/yPFD/VJKNlz/iC+tWYqI++SA5SdMZCh2L6s='",
        );
        server
    }

    /// Its standard input stays open.
    pub fn spawn(&self, verb: &str, input: &str) -> Child {
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../e2e/services/postgres.sh"));
        script.arg(verb).env("TIDERACE_E2E_HOME", self.home.path()).env("TIDERACE_PG_PORT", self.port.to_string());
        script.env("TIDERACE_E2E_WAIT", "240");
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
        child
    }

    pub fn run(&self, verb: &str, input: &str) -> String {
        let output = self.spawn(verb, input).wait_with_output().unwrap();
        assert!(output.status.success(), "{verb} {input}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Runs SQL with `psql`.
    pub fn sql(&self, sql: &str) -> String {
        self.run("sql", sql)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.spawn("stop", "").wait_with_output());
    }
}

/// Plans a table without a job around it; `options` are `key=value` with blanks between them.
pub fn plan<T>(connector: &str, columns: Vec<Field>, options: &str, make: impl Fn(&ConnectorSpec, &TableSpec<'_>) -> T) -> T {
    let pairs = options.split_whitespace().chain(["username=tiderace", "password=tiderace", "table-name=t"]);
    let options =
        &Options::new(pairs.map(|pair| pair.split_once('=').unwrap()).map(|(key, value)| (key.into(), value.into(), None)));
    let schema = Arc::new(Schema::new(columns));
    let table = TableSpec {
        name: "t",
        physical: schema.clone(),
        schema,
        metadata: vec![],
        primary_key: vec![],
        partitioned_by: vec![],
        options,
    };
    make(connectors().connector(connector).unwrap().spec(), &table)
}
