//! The target judges each sink: after random changes, kills and rescales, it must hold PostgreSQL's own answer to the query.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::Signal;
use serde_json::Value;
use tiderace_testing::rounds;

use super::alerts::clickhouse::{ClickHouse, UPSERTS};
use super::alerts::http;
use super::kafka::Broker;
use super::postgres::Server;
use super::redis::Redis;
use super::{holds, signal, until};

/// Each has the columns `id` and `v`. The last two give many rows for a key, all equal; `statements` has an INSERT for each branch.
const QUERIES: [(&str, &str); 4] = [
    ("copy", "SELECT id, v FROM t WHERE k > 0"),
    ("totals", "SELECT k AS id, sum(v) AS v FROM t GROUP BY k"),
    ("united", "SELECT id, 0 AS v FROM t WHERE v = 0 UNION ALL SELECT k, 0 FROM t WHERE v = 1"),
    ("statements", "SELECT id, 0 AS v FROM t WHERE v = 0 UNION ALL SELECT k AS id, 0 AS v FROM t WHERE v = 1"),
];
/// Name, options, and whether rows appear only with a checkpoint.
const SINKS: [(&str, &str, bool); 9] = [
    ("jdbc", "'connector' = 'jdbc'", true),
    ("jdbc_buffered", "'connector' = 'jdbc', 'sink.buffer-flush.interval' = '50 ms'", false),
    ("redis", "'connector' = 'redis', 'data-type' = 'hash'", true),
    ("clickhouse", "'sink.batch-size' = '20'", true),
    ("http", "'connector' = 'http', 'format' = 'debezium-json', 'http.sink.writer.request.mode' = 'single'", true),
    ("upsert", "'connector' = 'upsert-kafka', 'value.format' = 'json'", false),
    ("upsert_none", "'connector' = 'upsert-kafka', 'value.format' = 'json', 'sink.delivery-guarantee' = 'none'", false),
    ("upsert_once", "'connector' = 'upsert-kafka', 'value.format' = 'json', 'sink.delivery-guarantee' = 'exactly-once'", true),
    ("debezium", "'connector' = 'kafka', 'value.format' = 'debezium-json', 'key.fields' = 'target;id'", false),
];

/// By target and ID.
pub(super) type Rows = BTreeMap<(String, i64), i64>;

/// The program, and the file with its stderr.
pub(super) struct Run(Child, PathBuf);

impl Run {
    pub fn start(folder: &Path, arguments: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        let notes = folder.join("stderr");
        command.args(arguments.split(' ')).current_dir(folder).stdin(Stdio::null()).stdout(Stdio::null());
        Self(command.stderr(File::create(&notes).unwrap()).spawn().unwrap(), notes)
    }

    pub fn notes(&self) -> String {
        std::fs::read_to_string(&self.1).unwrap()
    }

    pub fn wait(&mut self) -> ExitStatus {
        until("the exit", || self.0.try_wait().unwrap().ok_or_else(|| self.notes()))
    }

    pub fn end(&mut self, end: Signal) {
        signal(self.0.id(), end);
        assert!(self.wait().success() || end == Signal::KILL, "{}", self.notes());
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

fn job(postgres: u16, kafka: u16, redis: u16, clickhouse: &ClickHouse, receiver: &http::Server) -> String {
    let login = "'username' = 'tiderace', 'password' = 'tiderace'";
    let jdbc = format!("'url' = 'jdbc:postgresql://127.0.0.1:{postgres}/tiderace', {login}, 'table-name' = 'targets'");
    let topic = format!("'topic' = 'targets', 'properties.bootstrap.servers' = '127.0.0.1:{kafka}', 'key.format' = 'json'");
    let keys = format!("'url' = 'redis://127.0.0.1:{redis}'");

    // Checkpoints are taken only at a start and a stop, so every kill loses changes that were written.
    let mut sql = format!(
        "SET 'checkpoint.interval' = '1 h';
         CREATE TABLE t (id INT, k INT, v BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'postgres-cdc',
           'hostname' = '127.0.0.1', 'port' = '{postgres}', {login}, 'database-name' = 'tiderace', 'schema-name' = 'public',
           'table-name' = 't', 'slot.name' = 'targets');"
    );

    for (sink, options, _) in SINKS {
        for (name, query) in QUERIES {
            let address = match sink {
                "jdbc" | "jdbc_buffered" => &jdbc,
                "redis" => &keys,
                "clickhouse" => &clickhouse.options("targets"),
                "http" => &format!("'url' = '{}'", receiver.url),
                _ => &topic,
            };

            write!(
                sql,
                "CREATE TABLE {sink}_{name} (target STRING, id INT, v BIGINT, PRIMARY KEY (target, id) NOT ENFORCED)
                   WITH ({options}, {address});"
            )
            .unwrap();

            for query in if name == "statements" { query.split("UNION ALL").collect() } else { vec![query] } {
                write!(sql, "INSERT INTO {sink}_{name} SELECT '{sink}_{name}', id, v FROM ({query});").unwrap();
            }
        }
    }

    sql
}

/// Inserts, updates, deletes and key moves over so few values that many undo each other.
pub(super) fn changes(seed: &mut u64) -> String {
    let mut below = |limit: u64| {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (*seed >> 33) % limit
    };
    let change = |_| {
        let id = below(16);
        let other = below(16);
        let k = below(8);
        let v = below(2);
        match below(4) {
            0 | 1 => format!("INSERT INTO t VALUES ({id}, {k}, {v}) ON CONFLICT (id) DO UPDATE SET v = {v};"),
            2 => format!("DELETE FROM t WHERE id = {id} OR k = {k};"),
            _ => format!("UPDATE t SET id = {other} WHERE id = {id} AND NOT EXISTS (SELECT FROM t WHERE id = {other});"),
        }
    };
    (0..40).map(change).collect()
}

pub(super) fn parsed(lines: &str) -> Rows {
    let row = |line: &str| {
        let cells: Vec<_> = line.split('|').collect();
        ((cells[0].to_owned(), cells[1].parse().unwrap()), cells[2].parse().unwrap())
    };
    lines.lines().map(row).collect()
}

/// The topic as compaction would leave it.
pub(super) fn compacted(records: &Path) -> Rows {
    let text = std::fs::read_to_string(records).unwrap();
    let mut rows = Rows::new();
    for line in text.split_inclusive('\n').filter(|line| line.starts_with('{') && line.ends_with('\n')) {
        let (key, value) = line.split_once('\t').unwrap();
        let [key, value] = [key, value].map(|text| serde_json::from_str::<Value>(text).unwrap());
        let key = (key["target"].as_str().unwrap().to_owned(), key["id"].as_i64().unwrap());
        match value.get("after").unwrap_or(&value)["v"].as_i64() {
            Some(v) => rows.insert(key, v),
            None => rows.remove(&key),
        };
    }

    rows
}

/// What a receiver has that applies each idempotency key once.
fn received(receiver: &http::Server) -> Rows {
    let mut rows = Rows::new();
    for change in receiver.distinct().iter().map(http::Request::json) {
        let key = |side: &str| Some((change[side]["target"].as_str()?.to_owned(), change[side]["id"].as_i64()?));
        assert_eq!(key("before").and_then(|key| rows.remove(&key)), change["before"]["v"].as_i64(), "{change}");
        rows.extend(key("after").zip(change["after"]["v"].as_i64()));
    }
    rows
}

#[test]
fn every_target_equals_the_batch_answer_after_kills() {
    let server = Server::start();
    let mut broker = Broker::start();
    let redis = Redis::start();
    let folder = server.home.path();
    let mut seed = 1;

    let clickhouse = ClickHouse::start();
    let receiver = http::Server::start(|_| http::reply(200, ""));
    clickhouse.sql(&format!("CREATE TABLE test.targets (target String, id Int32, v Int64, {UPSERTS} ORDER BY (target, id)"));
    broker.create_topics(["targets"]);

    let consumer = "consumer.ConsoleConsumer --topic targets --from-beginning --isolation-level read_committed \
                    --formatter-property print.key=true --timeout-ms 600000";
    broker.tool(consumer, File::create(folder.join("records")).unwrap().into());

    server.run(
        "sql",
        "CREATE TABLE t (id int PRIMARY KEY, k int, v bigint); ALTER TABLE t REPLICA IDENTITY FULL;
         CREATE TABLE targets (target text, id int, v bigint, PRIMARY KEY (target, id))",
    );

    std::fs::write(folder.join("job.sql"), job(server.port, broker.port, redis.port, &clickhouse, &receiver)).unwrap();
    let notes = || std::fs::read_to_string(folder.join("stderr")).unwrap();
    let await_targets = |has_checkpoint: bool| {
        let sinks = SINKS.iter().filter(|(.., needs_checkpoint)| has_checkpoint || !needs_checkpoint);
        let targets: Vec<_> =
            sinks.flat_map(|(sink, ..)| QUERIES.map(|(name, query)| (format!("{sink}_{name}"), query))).collect();
        let answers = targets.iter().map(|(target, query)| format!("SELECT '{target}', id, v FROM ({query}) q;"));
        let expected = parsed(&server.run("sql", &answers.collect::<String>()));
        until("the targets to equal the batch answer", || {
            let mut found = compacted(&folder.join("records"));
            found.extend(parsed(&server.run("sql", "TABLE targets")));
            found.extend(parsed(&clickhouse.sql("SELECT target, id, v FROM test.targets FINAL")));
            found.extend(received(&receiver));
            found.extend(redis.rows("redis_"));
            found.retain(|(target, _), _| targets.iter().any(|(judged, _)| judged == target));
            let wrong = found.keys().chain(expected.keys()).filter(|key| found.get(key) != expected.get(key));
            holds(found == expected, (format!("{:?}", wrong.collect::<Vec<_>>()), notes()))
        });
    };

    let runs = [
        ("--cores=2", Signal::KILL),
        ("--cores=2", Signal::TERM),
        ("--cores=2", Signal::KILL),
        ("--cores=1", Signal::KILL),
        ("--cores=1 --workers=2", Signal::KILL),
        ("--cores=1 --workers=3", Signal::KILL),
        ("--cores=1 --workers=3 --copies=2", Signal::KILL),
        ("--cores=1 --workers=3 --copies=2", Signal::KILL),
        ("--cores=1 --workers=3", Signal::TERM),
        ("--cores=2", Signal::TERM),
    ];

    for (round, (shape, end)) in runs.into_iter().take(rounds(2, runs.len())).enumerate() {
        server.run("sql", &changes(&mut seed));
        let mut run = Run::start(folder, &format!("run job.sql --checkpoint-dir state {shape}"));

        // A row that no earlier run has written shows that this one has caught up.
        server.run("sql", &format!("{} INSERT INTO t VALUES (100 + {round}, 100, 1)", changes(&mut seed)));
        await_targets(false);
        server.run("sql", &format!("{} INSERT INTO t VALUES (200 + {round}, 200, 1)", changes(&mut seed)));
        await_targets(false);
        run.end(end);

        if shape.contains("--copies") {
            // With its undo logs, and for worker 0 its place in the slot.
            until("a folder to go", || std::fs::remove_dir_all(folder.join(format!("state/worker-{}", round % 2))));
        }

        if end == Signal::TERM {
            await_targets(true);
        }
    }
}
