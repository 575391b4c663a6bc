//! Redis on three real processes beside another writer, read by `redis-cli`.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::{Command, Output};

use tempfile::TempDir;

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, next_port_slot, until};

pub(super) struct Redis {
    home: TempDir,
    pub port: u16,
}

impl Redis {
    pub fn start() -> Self {
        let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
        let port = std::iter::repeat_with(|| 17_000 + next_port_slot()).find(is_free).unwrap();
        let redis = Self { home: tempfile::tempdir().unwrap(), port };
        let started = redis.script("start").unwrap();
        assert!(started.status.success(), "{started:?}");
        redis
    }

    fn script(&self, verb: &str) -> std::io::Result<Output> {
        let mut script = Command::new(crate::root().join("e2e/services/redis.sh"));
        script.arg(verb).env("TIDERACE_E2E_HOME", self.home.path()).env("TIDERACE_REDIS_PORT", self.port.to_string()).output()
    }

    fn call(&self, command: &[&str]) -> String {
        let output = Command::new("redis-cli").args(["-e", "-p", &self.port.to_string()]).args(command).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// The field `v` of the hashes `<target>:<id>` that begin with `prefix`.
    pub fn rows(&self, prefix: &str) -> BTreeMap<(String, i64), i64> {
        let script = "local keys = redis.call('KEYS', ARGV[1] .. '*')
                      for at, key in ipairs(keys) do keys[at] = key .. ':' .. redis.call('HGET', key, 'v') end
                      return keys";
        let row = |line: &str| {
            let cells: Vec<_> = line.split(':').collect();
            ((cells[0].to_owned(), cells[1].parse().unwrap()), cells[2].parse().unwrap())
        };
        self.call(&["EVAL", script, "0", prefix]).lines().map(row).collect()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        drop(self.script("kill"));
    }
}

#[test]
fn totals_of_lookups_are_right_after_each_worker_is_killed() {
    let redis = Redis::start();
    let mut pods = Pods::new(3);
    let mut expected = BTreeMap::new();
    let input = pods.root().join("in");
    std::fs::create_dir(&input).unwrap();
    redis.call(&["MSET", "price:0", "-1", "price:1", "0", "price:2", "1"]);

    let table = format!(
        "(id INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH (connector = 'redis', url = 'redis://127.0.0.1:{}'",
        redis.port
    );
    pods.set_job(&format!(
        "{FAST_CHECKPOINTS}
         CREATE TABLE t (k INT, item INT, seen AS PROCTIME())
           WITH (connector = 'filesystem', path = '{}', format = 'csv', 'source.monitor-interval' = '50 ms');
         CREATE TABLE prices {table}, 'key-prefix' = 'price:', format = 'raw');
         CREATE TABLE totals {table}, 'key-prefix' = 'total:', 'data-type' = 'hash');
         INSERT INTO totals SELECT k, sum(v) FROM t JOIN prices FOR SYSTEM_TIME AS OF t.seen ON id = item
           GROUP BY k HAVING sum(v) <> 0;",
        input.display()
    ));

    pods.start_all();
    for round in 1..=4_i64 {
        let before = redis.call(&["HGET", "total:0", "v"]);
        let rows = (0..3000).map(|k| (k, (k * round + 2) % 3));
        for (k, item) in rows.clone() {
            *expected.entry(("total".to_owned(), k)).or_insert(0) += item - 1;
        }
        std::fs::write(input.join(".next"), rows.map(|(k, item)| format!("{k},{item}\n")).collect::<String>()).unwrap();
        std::fs::rename(input.join(".next"), input.join(format!("{round}.csv"))).unwrap();

        until("a part of the file's rows", || {
            let count = redis.call(&["HINCRBY", "total:-1", "v", "1"]);
            expected.insert(("total".to_owned(), -1), count.parse().unwrap());
            holds(redis.call(&["HGET", "total:0", "v"]) != before, pods.log(0))
        });

        if round <= 3 {
            pods.kill(round as usize - 1);
            pods.start(round as usize - 1);
        }
    }

    expected.retain(|_, total| *total != 0);
    until("the totals", || holds(redis.rows("total:") == expected, pods.log(0)));
}
