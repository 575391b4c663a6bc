//! A server for one test, with the database `shop` and the user `reader`. The worker's tests use it, too.

use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

pub struct Server {
    pub home: tempfile::TempDir,
    pub port: u16,
}

impl Server {
    /// `None` if the test has to be skipped.
    pub fn start() -> Option<Self> {
        let server = Self::empty()?;
        server.sql(
            "CREATE DATABASE shop; CREATE USER reader IDENTIFIED BY 'secret';
             GRANT SELECT ON shop.* TO reader; GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader",
        );
        Some(server)
    }

    pub fn empty() -> Option<Self> {
        // Below the ephemeral ports, so that it stays free while its server restarts.
        static NEXT: AtomicU32 = AtomicU32::new(0);

        let next = || 19_000 + ((std::process::id() * 32 + NEXT.fetch_add(1, Ordering::Relaxed)) % 1000) as u16;
        let port = std::iter::repeat_with(next).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap();
        let server = Self { home: tempfile::tempdir().unwrap(), port };
        if !server.command().arg("available").status().unwrap().success() {
            assert!(std::env::var_os("CI").is_none(), "CI needs micromamba");
            eprintln!("SKIPPED: micromamba is not installed");
            return None;
        }

        server.script("start", "");
        Some(server)
    }

    fn command(&self) -> Command {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let cache = || variable("XDG_CACHE_HOME").unwrap_or_else(|| variable("HOME").unwrap().join(".cache"));
        let home = variable("TIDERACE_E2E_HOME").unwrap_or_else(|| cache().join("tiderace-e2e"));
        let mut paths = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|folder| folder.join("e2e/services/mysql.sh"));
        let mut script = Command::new(paths.find(|path| path.exists()).unwrap());
        script.env("TIDERACE_E2E_DIST", variable("TIDERACE_E2E_DIST").unwrap_or_else(|| home.join("dist")));
        script.env("TIDERACE_E2E_HOME", self.home.path()).env("TIDERACE_MYSQL_PORT", self.port.to_string());
        script
    }

    #[track_caller]
    pub fn script(&self, arguments: &str, input: &str) -> Vec<String> {
        let mut script = self.command();
        script.args(arguments.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = script.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().lines().map(|line| line.replace('\t', "|")).collect()
    }

    /// The rows of all statements, with `|` between their values.
    #[track_caller]
    pub fn sql(&self, statements: &str) -> Vec<String> {
        self.script("sql", statements)
    }

    /// Declares a table of `shop`. Each of the further `options` follows a comma.
    pub fn table(&self, name: &str, columns: &str, options: &str) -> String {
        format!(
            "CREATE TABLE {name} ({columns}) WITH (connector = 'mysql-cdc', hostname = '127.0.0.1', port = '{}', username = 'reader',
               password = 'secret', 'database-name' = 'shop', 'table-name' = '{name}' {options});",
            self.port
        )
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The script would also wait until init has reaped the process, which may take seconds.
        drop(Command::new("sh").args(["-c", "read pid _ <mysql/pid && kill -9 $pid"]).current_dir(&self.home).output());
    }
}
