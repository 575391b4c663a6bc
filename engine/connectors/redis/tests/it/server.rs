//! A server for one test.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use redis::{FromRedisValue, Value};
use tempfile::TempDir;

/// How long anything may take on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let since = Instant::now();
    while !holds() {
        assert!(since.elapsed() < TIMEOUT, "timeout waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Below the ephemeral ports, so that it stays free while its server restarts.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let next = || 18_000 + ((std::process::id() * 64 + NEXT.fetch_add(1, Ordering::Relaxed)) % 1000) as u16;
    std::iter::repeat_with(next).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap()
}

pub struct Server {
    pub home: TempDir,
    pub port: u16,
}

impl Server {
    pub fn start() -> Self {
        Self::with("")
    }

    pub fn with(arguments: &str) -> Self {
        let server = Self { home: tempfile::tempdir().unwrap(), port: free_port() };
        server.script(&format!("start {arguments}"));
        server
    }

    pub fn script(&self, arguments: &str) {
        let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../e2e/services/redis.sh"))
            .args(arguments.split_whitespace())
            .env("TIDERACE_E2E_HOME", self.home.path())
            .env("TIDERACE_REDIS_PORT", self.port.to_string())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// The options that name this server.
    pub fn options(&self) -> String {
        format!("connector = 'redis', url = '{}'", self.url())
    }

    /// Runs commands that are separated by `;`, and returns the last reply. `''` is the empty string.
    pub fn query<T: FromRedisValue>(&self, commands: &str) -> T {
        let mut pipeline = redis::pipe();
        for command in commands.split(';') {
            let words: Vec<_> = command.split_whitespace().map(|word| word.trim_matches('\'')).collect();
            pipeline.cmd(words[0]).arg(&words[1..]);
        }
        let mut connection = redis::Client::open(self.url()).unwrap().get_connection().unwrap();
        T::from_redis_value(pipeline.query::<Vec<Value>>(&mut connection).unwrap().pop().unwrap()).unwrap()
    }

    pub fn run(&self, commands: &str) {
        self.query::<Value>(commands);
    }

    /// Empty if the key is missing.
    pub fn get(&self, key: &str) -> String {
        self.query::<Option<String>>(&format!("GET {key}")).unwrap_or_default()
    }

    pub fn hash(&self, key: &str) -> String {
        let fields: BTreeMap<String, String> = self.query(&format!("HGETALL {key}"));
        fields.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    }

    pub fn keys(&self, pattern: &str) -> Vec<String> {
        let mut keys: Vec<String> = self.query(&format!("KEYS {pattern}"));
        keys.sort();
        keys
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The script would also wait until init has reaped the process, which may take seconds.
        drop(Command::new("sh").args(["-c", "read pid _ <redis/pid && kill -9 $pid"]).current_dir(&self.home).output());
    }
}
