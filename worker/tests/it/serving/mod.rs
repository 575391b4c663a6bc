//! Jobs that clients query, send rows to and watch while they run.

mod access;
#[cfg(feature = "flight")]
mod chains;
mod clients;
#[cfg(feature = "postgres")]
mod commits;
mod console;
mod dialect;
#[cfg(feature = "postgres")]
mod documents;
mod oracle;
mod readers;
mod released;
mod signatures;
mod sql_client;
mod views;
mod webhook;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use rustix::process::Signal;
use serde_json::Value;

use self::sql_client::Client;
use crate::workers::{PATIENCE, holds, signal, until};

const ROLE: &str = "tiderace";
const PASSWORD: &str = "test-password";

/// Runs the HTTP clients of all tests. Their connections make progress between two calls.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<tokio::runtime::Runtime> =
        LazyLock::new(|| tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
    RUNTIME.block_on(future)
}

/// A process of `tiderace run --listen`; killed on drop.
struct Served {
    child: Child,
    log: PathBuf,
    /// `postgresql://ROLE:PASSWORD@127.0.0.1:PORT/job`
    url: String,
    sql_port: u16,
    /// `http://127.0.0.1:PORT`
    http: String,
    /// The console's address, with the login.
    console: String,
}

impl Served {
    /// Runs `sql` in `folder`, and waits until clients can connect. Each worker has one core unless `flags` says otherwise.
    #[track_caller]
    fn start(folder: &Path, sql: &str, flags: &[&str]) -> Self {
        Self::start_with(folder, sql, flags, &[])
    }

    #[track_caller]
    fn start_with(folder: &Path, sql: &str, flags: &[&str], environment: &[(&str, &str)]) -> Self {
        std::fs::write(folder.join("job.sql"), sql).unwrap();
        let log = folder.join("stderr");
        let child = Command::new(env!("CARGO_BIN_EXE_tiderace"))
            .args(["run", "job.sql", "--listen", "--no-pin", "--log=json"])
            .args((!flags.iter().any(|flag| flag.starts_with("--cores"))).then_some("--cores=1"))
            .args(flags)
            .env("TIDERACE_PASSWORD", PASSWORD)
            .env("TMPDIR", folder)
            .envs(environment.iter().copied())
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(File::create(folder.join("stdout")).unwrap())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();

        let mut this = Self { child, log, url: String::new(), sql_port: 0, http: String::new(), console: String::new() };
        let event = until("the job to listen", || {
            assert!(this.child.try_wait().unwrap().is_none(), "the job has exited: {}", this.log());
            this.event("listening").ok_or_else(|| this.log())
        });
        [this.url, this.http, this.console] = ["sql", "http", "console"].map(|key| event[key].as_str().unwrap().to_owned());
        this.sql_port = reqwest::Url::parse(&this.url).unwrap().port().unwrap();

        if event["running"] == false {
            let password = environment.iter().find(|(name, _)| *name == "TIDERACE_PASSWORD").map_or(PASSWORD, |(_, value)| value);
            until("the job to run", || {
                let rows = this.connect_with(password)?.query("SHOW JOB")?;
                holds(rows.iter().all(|row| row != "state|waiting"), this.log())
            });
        }

        this
    }

    /// Its stderr so far: JSON lines.
    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    fn event(&self, name: &str) -> Option<Value> {
        self.log().lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).find(|line| line["event"] == name)
    }

    /// Waits until a bounded job has read all its input.
    #[track_caller]
    fn await_finished(&self) {
        until("the end of the input", || holds(self.log().contains("the job has finished"), self.log()));
    }

    fn connect(&self) -> Result<Client, String> {
        self.connect_with(PASSWORD)
    }

    fn connect_with(&self, password: &str) -> Result<Client, String> {
        Client::connect(&format!("127.0.0.1:{}", self.sql_port), (ROLE, password), "job", None)
    }

    /// [`Client::query`] on a new connection.
    fn query(&self, sql: &str) -> Result<Vec<String>, String> {
        self.connect()?.query(sql)
    }

    #[track_caller]
    fn await_rows(&self, sql: &str, expected: &[&str]) {
        until(sql, || self.query(sql).and_then(|rows| holds(rows == expected, format!("{rows:?}"))));
    }

    /// A request that is logged in; pass it to [`send`].
    fn request(&self, method: &str, path: &str) -> reqwest::RequestBuilder {
        let client = reqwest::Client::builder().no_proxy().tls_built_in_root_certs(false).timeout(PATIENCE).build().unwrap();
        client.request(method.parse().unwrap(), format!("{}{path}", self.http)).basic_auth(ROLE, Some(PASSWORD))
    }

    /// Sends rows to a webhook table.
    #[track_caller]
    fn post(&self, table: &str, body: &str) -> (u16, String) {
        send(self.request("POST", &format!("/v1/tables/{table}")).body(body.to_owned())).unwrap()
    }

    /// Sends SIGKILL to the current process of a worker, which the parent then restarts.
    #[track_caller]
    fn kill_worker(&self, ordinal: usize) {
        let is_wanted = |process: &u32| {
            let command = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
            command.ends_with(format!("run-worker\0{ordinal}\0").as_bytes())
        };
        signal(until("the worker's process", || self.workers().into_iter().find(is_wanted).ok_or(ordinal)), Signal::KILL);
    }

    fn workers(&self) -> Vec<u32> {
        let all = std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        all.filter(|process| process_status(*process).contains(&format!("\nPPid:\t{}\n", self.child.id()))).collect()
    }

    /// Sends Ctrl-C, and returns the exit code.
    #[track_caller]
    fn stop(&mut self) -> i32 {
        signal(self.child.id(), Signal::INT);
        until("the job to exit", || self.child.try_wait().unwrap().ok_or_else(|| self.log())).code().unwrap()
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let workers = self.workers();
        let _has_exited = self.child.kill();
        let _reaped = self.child.wait();

        // They die with their parent, and hold their locks until their last thread has ended.
        let is_gone = |status: String| status.is_empty() || status.contains("(zombie)") && status.contains("\nThreads:\t1\n");
        until("the workers to exit", || holds(workers.iter().copied().map(process_status).all(is_gone), &workers));
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

fn process_status(process: u32) -> String {
    std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default()
}

/// The status and the body of the response.
fn send(request: reqwest::RequestBuilder) -> reqwest::Result<(u16, String)> {
    block_on(async {
        let response = request.send().await?;
        Ok((response.status().as_u16(), response.text().await?))
    })
}
