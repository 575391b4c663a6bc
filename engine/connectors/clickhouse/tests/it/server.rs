//! A ClickHouse for one test, with the database `test`.

use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;

pub const APPENDS: &str = "ENGINE = MergeTree ORDER BY () SETTINGS non_replicated_deduplication_window = 100";
/// Ends a list of columns.
pub const UPSERTS: &str = "version UInt64, deleted UInt8) ENGINE = ReplacingMergeTree(version, deleted)";

pub struct ClickHouse {
    pub home: TempDir,
    pub url: String,
    port: u16,
}

impl ClickHouse {
    pub fn start() -> Self {
        // Below the ephemeral ports, so that it stays free while the server restarts.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let next = || 11_000 + ((std::process::id() * 16 + NEXT.fetch_add(1, Ordering::Relaxed)) % 1000) as u16;
        let port = std::iter::repeat_with(next).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap();
        let server = Self { home: tempfile::tempdir().unwrap(), url: format!("http://127.0.0.1:{port}"), port };
        server.script(&["start"]);
        server.sql("CREATE DATABASE test");
        server
    }

    pub fn script(&self, arguments: &[&str]) -> String {
        let line = r#"TIDERACE_E2E_DIST=${TIDERACE_E2E_DIST:-${XDG_CACHE_HOME:-$HOME/.cache}/tiderace-e2e/dist} exec "$0" "$@""#;
        let mut script = Command::new("sh");
        script.args(["-c", line]).arg(crate::root().join("e2e/services/clickhouse.sh")).args(arguments);

        let output = script
            .env("TIDERACE_E2E_HOME", self.home.path())
            .env("TIDERACE_CLICKHOUSE_PORT", self.port.to_string())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");

        String::from_utf8(output.stdout).unwrap()
    }

    /// Lines with `|` between their values.
    pub fn sql(&self, statements: &str) -> String {
        self.script(&["sql", statements]).trim_end().replace('\t', "|")
    }

    pub fn options(&self, table: &str) -> String {
        format!("connector = 'clickhouse', url = '{}', 'database-name' = 'test', 'table-name' = '{table}'", self.url)
    }

    /// Loses the `request`, the `answer` or the `answer-if-accepted` of each statement that contains `text`; none if that is empty.
    pub fn lose(&self, part: &str, text: &str) {
        std::fs::write(self.home.path().join(format!("clickhouse/lose-{part}")), text).unwrap();
    }

    pub fn losses(&self) -> usize {
        std::fs::read_to_string(self.home.path().join("clickhouse/lost")).unwrap_or_default().lines().count()
    }
}

impl Drop for ClickHouse {
    fn drop(&mut self) {
        // The script would also wait until init has reaped the process, which may take seconds.
        drop(Command::new("sh").args(["-c", "read pid _ <clickhouse/pid && kill -9 $pid"]).current_dir(&self.home).output());
    }
}
