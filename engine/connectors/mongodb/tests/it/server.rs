//! A server for one test. The worker's tests use it, too.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use mongodb::bson::{Bson, Document, doc};
use mongodb::sync::{Client, Collection};
use tempfile::TempDir;

const ARGUMENTS: &str = "--setParameter enableTestCommands=1";

pub struct Server {
    pub home: TempDir,
    pub port: u16,
    pub client: Client,
    oplog_mb: u32,
}

/// Below the ephemeral ports, so that it stays free while its server restarts.
fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let next = || 15_000 + ((std::process::id() * 32 + NEXT.fetch_add(1, Ordering::Relaxed)) % 1000) as u16;
    std::iter::repeat_with(next).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap()
}

fn script() -> Command {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = || variable("XDG_CACHE_HOME").unwrap_or_else(|| variable("HOME").unwrap().join(".cache"));
    let home = variable("TIDERACE_E2E_HOME").unwrap_or_else(|| cache().join("tiderace-e2e"));
    let mut paths = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|folder| folder.join("e2e/services/mongodb.sh"));
    let mut script = Command::new(paths.find(|path| path.exists()).unwrap());
    // All servers share one download.
    script.env("TIDERACE_E2E_DIST", variable("TIDERACE_E2E_DIST").unwrap_or_else(|| home.join("dist")));
    script
}

impl Server {
    /// `None` if the test has to be skipped.
    pub fn start() -> Option<Self> {
        Self::with(256, "")
    }

    pub fn with(oplog_mb: u32, arguments: &str) -> Option<Self> {
        if !script().arg("available").status().unwrap().success() {
            assert!(std::env::var_os("CI").is_none(), "CI needs mongod or micromamba");
            eprintln!("skipped: neither mongod nor micromamba is installed");
            return None;
        }

        let port = free_port();
        let client = Client::with_uri_str(format!("mongodb://127.0.0.1:{port}/?directConnection=true")).unwrap();
        let server = Self { home: tempfile::tempdir().unwrap(), port, client, oplog_mb };
        server.script(&format!("start {ARGUMENTS} {arguments}"));
        Some(server)
    }

    pub fn script(&self, arguments: &str) {
        let mut script = script();
        script.env("TIDERACE_MONGODB_OPLOG_MB", self.oplog_mb.to_string());
        script.env("TIDERACE_E2E_HOME", self.home.path()).env("TIDERACE_MONGODB_PORT", self.port.to_string());
        let output = script.args(arguments.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub fn run(&self, database: &str, command: Document) -> Document {
        self.client.database(database).run_command(command).run().unwrap()
    }

    pub fn collection(&self, name: &str) -> Collection<Document> {
        self.client.database("shop").collection(name)
    }

    pub fn create(&self, name: &str, has_images: bool) -> Collection<Document> {
        self.run("shop", doc! { "create": name, "changeStreamPreAndPostImages": { "enabled": has_images } });
        self.collection(name)
    }

    /// Makes the job's `commands`, separated by spaces, fail with an error that it retries.
    pub fn fail(&self, commands: &str, mode: impl Into<Bson>) {
        let data = doc! { "failCommands": commands.split(' ').collect::<Vec<_>>(), "errorCode": 50, "appName": "tiderace" };
        self.run("admin", doc! { "configureFailPoint": "failCommand", "mode": mode.into(), "data": data });
    }

    /// The options of a table that reads a collection.
    pub fn options(&self, name: &str, has_images: bool) -> String {
        format!(
            "connector = 'mongodb-cdc', hosts = '127.0.0.1:{}', 'database' = 'shop', 'collection' = '{name}',
             'scan.full-changelog' = '{has_images}'",
            self.port
        )
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The script would also wait until init has reaped the process, which may take seconds.
        drop(Command::new("sh").args(["-c", "read pid _ <mongodb/pid && kill -9 $pid"]).current_dir(&self.home).output());
    }
}
