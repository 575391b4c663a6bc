//! Rows sent over HTTP: what is accepted, and that no acknowledged row is lost or repeated.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use flate2::write::GzEncoder;
use reqwest::RequestBuilder;
use serde_json::{Value, json};

use super::{Served, send};
use crate::workers::{holds, until};

const CHECKPOINTS: &str = "--checkpoint-dir=c";
/// With this interval, a run has checkpoints only at its start and when it is stopped.
const NEVER: &str = "1 h";
const BATCH_ROWS: u64 = 20;

fn batches_sql(interval: &str, options: &str) -> String {
    format!(
        "SET 'checkpoint.interval' = '{interval}';
         CREATE TABLE t (batch BIGINT, n BIGINT) WITH ('connector' = 'webhook', 'format' = 'csv' {options});
         CREATE MATERIALIZED VIEW batches AS SELECT batch, count(*) AS n, sum(n) AS total FROM t GROUP BY batch;"
    )
}

fn to(job: &Served, table: &str) -> RequestBuilder {
    job.request("POST", &format!("/v1/tables/{table}"))
}

/// Even batches have an idempotency key.
fn batch(request: RequestBuilder, number: u64) -> RequestBuilder {
    let request = request.body(String::from_iter((0..BATCH_ROWS).map(|row| format!("{number},{}\n", 1 << row))));
    if number.is_multiple_of(2) { request.header("Idempotency-Key", number) } else { request }
}

/// Sends a request until the job is running.
fn answer(request: RequestBuilder) -> (u16, Value) {
    until("the table to accept requests", || match send(request.try_clone().unwrap()).unwrap() {
        (503, body) => Err(body),
        (status, body) => Ok((status, serde_json::from_str(&body).unwrap())),
    })
}

/// The status, the code and the line of an error.
fn refusal(request: RequestBuilder) -> String {
    let (status, body) = answer(request);
    let line = body.get("line").map(|line| format!(" line {line}")).unwrap_or_default();
    format!("{status} {}{line}", body["code"].as_str().unwrap_or_default())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn tiderace(folder: &Path, arguments: &[&str]) -> Output {
    // A job that is wrongly started would never end.
    Command::new("timeout").args(["120", env!("CARGO_BIN_EXE_tiderace")]).args(arguments).current_dir(folder).output().unwrap()
}

/// The error of a job that doesn't start.
fn failed_start(folder: &Path, sql: &str, flags: &[&str]) -> String {
    std::fs::write(folder.join("job.sql"), sql).unwrap();
    let output = tiderace(folder, &[&["run", "job.sql", "--cores=1", "--no-pin", "--log=json"], flags].concat());
    String::from_utf8(output.stderr).unwrap()
}

/// Clients, and what they were told.
#[derive(Default)]
struct Clients {
    sent: AtomicU64,
    acknowledged: Mutex<BTreeSet<u64>>,
}

impl Clients {
    /// Sends batches from several threads, until `interrupt` has ended the job.
    fn load(&self, job: Served, interrupt: impl FnOnce(Served)) {
        let goal = self.acknowledged().len() + 60;
        std::thread::scope(|scope| {
            for request in [(); 4].map(|()| to(&job, "t")) {
                scope.spawn(move || {
                    loop {
                        let number = self.sent.fetch_add(1, Ordering::Relaxed);
                        if !matches!(send(batch(request.try_clone().unwrap(), number)), Ok((200, _))) {
                            break;
                        }
                        self.acknowledged.lock().unwrap().insert(number);
                    }
                });
            }

            until("the job to read", || holds(stored(&job).is_ok_and(|all| all.len() >= goal), job.log()));
            interrupt(job);
        });
    }

    fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().unwrap().clone()
    }

    /// Sends a batch, and returns whether it was a duplicate.
    fn deliver(&self, job: &Served, number: u64) -> bool {
        let (status, body) = answer(batch(to(job, "t"), number));
        assert_eq!((status, &body["rows"]), (200, &json!(BATCH_ROWS)), "{body}");
        self.acknowledged.lock().unwrap().insert(number);
        body["duplicate"] == true
    }

    /// The acknowledged batches that the job lacks, once it has read everything.
    fn missing(&self, job: &Served) -> Vec<u64> {
        let last = self.sent.fetch_add(1, Ordering::Relaxed);
        self.deliver(job, last);
        let stored = until("the last batch", || stored(job).ok().filter(|all| all.contains(&last)).ok_or(last));
        self.acknowledged().difference(&stored).copied().collect()
    }
}

/// The batches in the view. Each must have each of its rows once.
fn stored(job: &Served) -> Result<BTreeSet<u64>, String> {
    let whole = format!("|{BATCH_ROWS}|{}", (1 << BATCH_ROWS) - 1);
    let number = |row: &String| row.strip_suffix(&whole).unwrap_or_else(|| panic!("wrong rows: {row}")).parse().unwrap();
    Ok(job.query("SELECT * FROM batches")?.iter().map(number).collect())
}

/// Kills a job under load, once with each checkpoint interval and size. Returns the batches that were lost.
fn lost_by_kills(options: &str, runs: &[(&str, &str)]) -> Vec<u64> {
    let folder = tempfile::tempdir().unwrap();
    let clients = Clients::default();
    let start =
        |(interval, size): (&str, &str)| Served::start(folder.path(), &batches_sql(interval, options), &[CHECKPOINTS, size]);
    for run in runs {
        let job = start(*run);
        clients.missing(&job);
        clients.load(job, drop);
    }

    let job = start((NEVER, "--cores=1"));
    let lost = clients.missing(&job);
    if lost.is_empty() {
        // Clients retry what got no answer, and some of the rest.
        let acknowledged = clients.acknowledged();
        for number in (0..clients.sent.load(Ordering::Relaxed)).step_by(2).filter(|n| n % 10 == 0 || !acknowledged.contains(n)) {
            assert!(clients.deliver(&job, number) || !acknowledged.contains(&number), "the key of {number} was forgotten");
        }
        return clients.missing(&job);
    }

    lost
}

#[test]
fn every_acknowledged_row_is_there_once_after_kills_and_rescaling() {
    let runs = [
        ("100 ms", "--cores=1"),
        (NEVER, "--cores=2"),
        ("100 ms", "--workers=3"),
        (NEVER, "--workers=3"),
        ("100 ms", "--cores=2"),
    ];
    assert_eq!(lost_by_kills("", &runs), [0; 0]);
}

#[test]
fn a_kill_loses_acknowledged_rows_with_the_log_switched_off() {
    assert_ne!(lost_by_kills(", 'log.enabled' = 'false'", &[(NEVER, "--cores=1")]), [0; 0]);
}

#[test]
fn a_replay_after_the_loss_of_a_worker_closes_the_same_windows() {
    let folder = tempfile::tempdir().unwrap();
    let sql = format!(
        "SET 'checkpoint.interval' = '{NEVER}';
         CREATE TABLE t (s BIGINT, ts AS TO_TIMESTAMP_LTZ(s, 0), WATERMARK FOR ts AS ts) WITH ('connector' = 'webhook', 'format' = 'csv');
         CREATE MATERIALIZED VIEW closed AS SELECT min(s) AS s, count(*) AS n
         FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY window_start, window_end;"
    );

    let job = Served::start(folder.path(), &sql, &[CHECKPOINTS, "--workers=2"]);
    let mut expected = Vec::new();
    for (start, victim) in [(0, None), (10, Some(1)), (20, Some(0))] {
        // Rows of one request never make each other late.
        let rows = format!("{}\n{}\n{start}\n", start + 10, start + 9);
        let request = || to(&job, "t").header("Idempotency-Key", start).body(rows.clone());
        until("the rows to be accepted", || holds(matches!(send(request()), Ok((200, _))), job.log()));
        if let Some(worker) = victim {
            job.kill_worker(worker);
        }
        expected.push(format!("{start}|{}", if start == 0 { 2 } else { 3 }));
        job.await_rows("SELECT * FROM closed ORDER BY s", &Vec::from_iter(expected.iter().map(String::as_str)));
    }
}

#[test]
fn starts_that_would_lose_rows_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let clients = Clients::default();
    let folder = folder.path();
    let sql = batches_sql(NEVER, "");
    let refused = |sql: &str, flags: &[&str], code: &str, text: &str| {
        let error = failed_start(folder, sql, flags);
        assert!(error.contains(code) && error.contains(text), "{error}");
        error
    };

    refused(&sql, &[CHECKPOINTS], "TR-7002", "--listen");
    refused(&sql, &["--listen"], "TR-4005", "--checkpoint-dir");
    refused(&sql, &["--listen", "--workers=2"], "TR-4005", "--checkpoint-dir");

    // A stop reads all that was acknowledged, so its savepoint needs no log.
    let job = Served::start(folder, &sql, &["--checkpoint-dir=first"]);
    clients.missing(&job);
    clients.load(job, |mut job| _ = job.stop());
    assert!(tiderace(folder, &["savepoint", "first", "stopped"]).status.success());

    let job = Served::start(folder, &sql, &[CHECKPOINTS, "--restore-from=stopped"]);
    assert_eq!(clients.missing(&job), [0; 0]);
    assert!(!clients.deliver(&job, 1_000_000));
    drop(job);

    // That batch is now only in the log.
    let flags = ["--listen", CHECKPOINTS];
    refused(&batches_sql(NEVER, ", 'log.enabled' = 'false'"), &flags, "TR-6009", "no longer reads");
    refused(&sql.replace("batch BIGINT, n BIGINT", "n BIGINT, batch BIGINT"), &flags, "TR-6009", "format has changed");

    let table = std::fs::read_dir(folder.join("c/.ingest")).unwrap().next().unwrap().unwrap().path();
    for (lost, code) in [(table.join("core-0"), "TR-6008"), (table, "TR-6009")] {
        std::fs::rename(&lost, folder.join("away")).unwrap();
        refused(&sql, &flags, code, "missing");
        std::fs::remove_dir_all(&lost).unwrap();
        std::fs::rename(folder.join("away"), &lost).unwrap();
    }

    let mut job = Served::start(folder, &sql, &[CHECKPOINTS]);
    assert_eq!(clients.missing(&job), [0; 0]);
    job.stop();

    // After a rewind, the lost batch can be sent again with its old key.
    let rewind = ["--listen", CHECKPOINTS, "--restore-from=stopped", "--rewind"];
    let error = refused(&sql, &rewind, "TR-6009", "lacks 3 acknowledged");
    let (consent, _) = error.split_once("again, set ").unwrap().1.split_once(" on the table").unwrap();
    let job = Served::start(folder, &batches_sql(NEVER, &format!(", {consent}")), &rewind[1..]);
    assert!(!clients.deliver(&job, 1_000_000));
    assert_eq!(clients.missing(&job).len(), 2);
}

const TABLES: &str = "
SET 'checkpoint.interval' = '1 h';
SET 'time.max_future' = '1 h';
CREATE TABLE j (v STRING NOT NULL, unused INT) WITH ('connector' = 'webhook', 'format' = 'json');
CREATE TABLE c (n INT, v STRING) WITH ('connector' = 'webhook', 'format' = 'csv', 'csv.header' = 'true', 'on_error' = 'skip');
CREATE TABLE small (v STRING) WITH ('connector' = 'webhook', 'format' = 'raw', 'log.max-size' = '100 B');
CREATE TABLE timed (v STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'webhook', 'format' = 'csv');
CREATE TABLE hook (v STRING, headers MAP<STRING, STRING> METADATA, arrived TIMESTAMP_LTZ(3) METADATA FROM 'timestamp')
WITH ('connector' = 'webhook', 'format' = 'raw', 'signature.secret' = 'Jefe', 'idempotency.header' = 'X-Delivery');
CREATE MATERIALIZED VIEW texts AS SELECT v FROM j UNION ALL SELECT v FROM c UNION ALL SELECT v FROM small UNION ALL SELECT v FROM timed;
CREATE MATERIALIZED VIEW hooks AS
SELECT headers['x-delivery'] AS id, headers['authorization'] AS login, headers['x-hub-signature-256'] AS mac, arrived FROM hook;
";

fn check_formats(job: &Served) {
    let rows = |count: u64| (200, json!({"rows": count}));
    // `curl -d @file` removes line ends, and calls its body a form.
    let bodies = [
        "{\"v\":\"a\"}\r\n\n{\"v\":\"b\"}",
        "[{\"v\":\"c\"},\n {\"v\":\"d\"}]",
        "{\"v\":\"e\"}{\"v\":\"f\"}",
        "{\n \"v\": \"g\"\n}\n",
        "[]",
        "",
    ];

    for (body, count) in bodies.into_iter().zip([2, 2, 2, 1, 0, 0]) {
        assert_eq!(
            answer(to(job, "j").header("Content-Type", "application/x-www-form-urlencoded").body(body)),
            rows(count),
            "{body}"
        );
    }

    assert_eq!(
        answer(to(job, "j").header("Content-Encoding", "gzip").header("Idempotency-Key", "k").body(gzip(br#"{"v":"h"}"#))),
        rows(1)
    );
    assert_eq!(answer(to(job, "c").body("v,n\ni,1\nx,one\n")), (200, json!({"rows": 1, "rejected": 1})));
    assert_eq!(answer(to(job, "small").body("j\nk")), rows(2));
}

fn check_refusals(job: &Served) {
    let good = r#"{"v":"x"}"#;
    let huge = vec![b' '; (4 << 20) + 1];
    let encoded = |encoding: &str, body: Vec<u8>| to(job, "j").header("Content-Encoding", encoding).body(body);
    for (request, expected) in [
        (to(job, "j").body(format!("{good}\n{good}\n{{\"v\"")), "400 TR-3100 line 3"),
        (to(job, "j").body(format!("[{good},\n{{}}]")), "400 TR-3103 line 2"),
        (to(job, "j").body(format!("[{good}")), "400 TR-3107 line 1"),
        (to(job, "j").body(r#"{"v":"x","unused":"one"}"#), "400 TR-3105 line 1"),
        (to(job, "timed").body("x,2020-01-01 00:00:00\nx,"), "400 TR-2004 line 2"),
        (to(job, "timed").body("x,2999-01-01 00:00:00"), "400 TR-2005 line 1"),
        (encoded("gzip", gzip(good.as_bytes())[..22].to_vec()), "400 TR-3100"),
        (anonymous(job, "j").body(good), "401 TR-6000"),
        (anonymous(job, "nowhere").basic_auth(super::ROLE, Some("wrong")), "401 TR-6000"),
        (to(job, "j").header("Origin", "https://example.org").body(good), "403 TR-6001"),
        (to(job, "j").header("Sec-Fetch-Site", "same-site").body(good), "403 TR-6001"),
        (to(job, "texts").header("Origin", &job.http).body(good), "404 TR-1001"),
        (job.request("GET", "/v1/tables/j"), "405 TR-6002"),
        (encoded("gzip", gzip(&huge)), "413 TR-6003"),
        (to(job, "j").body(huge), "413 TR-6003"),
        (to(job, "small").body("x\n".repeat(100_001)), "413 TR-6003"),
        (encoded("br", good.into()), "415 TR-3100"),
        (to(job, "j").header("Idempotency-Key", "k").body(good), "422 TR-2008"),
        (to(job, "small").body("x"), "429 TR-6007"),
    ] {
        assert_eq!(refusal(request), expected);
    }

    assert_eq!(answer(to(job, "j").body("v=1")).1["message"], "table `j`, line 1: not JSON: expected a value at byte 1");
}

fn anonymous(job: &Served, table: &str) -> RequestBuilder {
    to(job, table).build_split().0.post(format!("{}/v1/tables/{table}", job.http))
}

fn check_signatures(job: &Served) {
    let printed = job.event("listening").unwrap();
    assert!(printed["tables"].as_array().unwrap().contains(&json!(format!("{}/v1/tables/hook", job.http))), "{printed}");

    // Test case 2 of RFC 4231.
    let body = "what do ya want for nothing?";
    let hex = "sha256=5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
    let signed = |request: RequestBuilder, id: u64, mac: &str| {
        request.header("X-Delivery", id).header("X-Hub-Signature-256", mac).body(body)
    };
    assert_eq!(answer(signed(anonymous(job, "hook"), 1, hex)), (200, json!({"rows": 1})));
    assert_eq!(answer(signed(anonymous(job, "hook"), 1, hex)), (200, json!({"rows": 1, "duplicate": true})));
    assert_eq!(answer(signed(to(job, "hook"), 2, "W9zBRr9gdU5qBCQmCJV1x1oAPwidJzmDnexYuWTsOEM=")).0, 200);
    assert_eq!(refusal(signed(to(job, "hook"), 3, hex).body(format!("{body}\n"))), "401 TR-6000");
    assert_eq!(refusal(to(job, "hook").body(body)), "401 TR-6000");
}

#[test]
fn requests_are_accepted_or_refused_as_a_whole_and_replayed_alike() {
    let folder = tempfile::tempdir().unwrap();
    let arrivals = |job: &Served| {
        job.await_rows("SELECT v FROM texts ORDER BY v", &["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k"]);
        job.await_rows(
            "SELECT id, login, mac FROM hooks WHERE arrived > now() - INTERVAL '1' DAY ORDER BY id",
            &["1|NULL|NULL", "2|NULL|NULL"],
        );
        job.query("SELECT arrived FROM hooks ORDER BY id").unwrap()
    };

    let job = Served::start(folder.path(), TABLES, &[CHECKPOINTS]);
    check_formats(&job);
    check_refusals(&job);
    check_signatures(&job);

    let before = arrivals(&job);
    drop(job);

    let job = Served::start(folder.path(), &TABLES.replacen(NEVER, "200 ms", 1), &[CHECKPOINTS]);
    assert_eq!(arrivals(&job), before);
    until("a checkpoint to make room", || holds(job.post("small", "l").0 == 200, job.log()));
}

#[test]
fn no_record_is_dropped_or_read_as_nulls_unnoticed() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "
        CREATE TABLE j (a INT, b STRING, r ROW<x INT>) WITH ('connector' = 'webhook', 'format' = 'json');
        CREATE TABLE c (a INT, b STRING) WITH ('connector' = 'webhook', 'format' = 'csv', 'csv.header' = 'true', 'csv.allow-comments' = 'true');
        CREATE TABLE s (a INT, b STRING) WITH ('connector' = 'webhook', 'format' = 'csv', 'csv.ignore-first-line' = 'true', 'on_error' = 'skip');
        CREATE MATERIALIZED VIEW v AS SELECT a FROM j UNION ALL SELECT a FROM c UNION ALL SELECT a FROM s;";

    let job = Served::start(folder.path(), sql, &[CHECKPOINTS]);
    for (table, body, expected) in [
        ("j", r#"[{"insert":{"a":9}},{"insert":{"a":9}}]"#, "400 TR-3103 line 1"),
        ("j", "{\"x\":9,\"a\":9}\n{\"x\":9}", "400 TR-3103 line 2"),
        ("j", "{\"a\":9}\n[{\"a\":9},{}]", "400 TR-3103 line 2"),
        ("j", "{\"a\":9}\n{\"A\":9,\"a\":9}{\"a\":9}", "400 TR-3100 line 2"),
        ("c", "9,p\na,b\n9,q", "400 TR-3103 line 1"),
        ("c", "9,b\n9,q", "400 TR-3103 line 1"),
        ("c", "a,b9,x9,y", "400 TR-3100"),
        ("c", "a,b,other9,x,y", "400 TR-3100"),
        ("s", "a,b9,x9,y", "400 TR-3100"),
    ] {
        assert_eq!(refusal(to(&job, table).body(body)), expected, "{body}");
    }

    for (table, body, rows) in [
        ("j", r#"[{"A":1,"x":0},{"b":null},{"r":{}}]"#, 3),
        ("c", "\r\n# note\r\nother,B,a\r\nx,y,2", 1),
        ("c", "a\n4", 1),
        ("c", "a,b\n8,x\n,\n", 2),
        ("c", "a,b\n", 0),
        ("c", "", 0),
    ] {
        assert_eq!(answer(to(&job, table).body(body)), (200, json!({"rows": rows})), "{body}");
    }

    job.await_rows("SELECT count(*), sum(a) FROM v", &["7|15"]);
}

#[test]
fn following_the_hint_for_a_row_that_fails_a_query_loses_no_row() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE t (a INT, unread STRING) WITH ('connector' = 'webhook', 'format' = 'csv');
               CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n, sum(100 / a) AS total FROM t;";
    let mut job = Served::start(folder.path(), &format!("SET 'on_error' = 'fail'; {sql}"), &[CHECKPOINTS]);
    assert_eq!(answer(to(&job, "t").body("1")).0, 200);
    let _may_fail_before_answering = send(to(&job, "t").body("4,x\n0,y\n5,z"));
    until("the job to fail", || job.child.try_wait().unwrap().ok_or_else(|| job.log()));
    assert!(job.log().contains("TR-2002") && job.log().contains("'on_error' = 'dead_letter("), "{}", job.log());

    let sql = format!(
        "SET 'on_error' = 'dead_letter(bad)'; CREATE TABLE bad (code STRING, `raw` STRING) WITH ('connector' = 'print'); {sql}"
    );
    let mut job = Served::start(folder.path(), &sql, &[CHECKPOINTS]);
    job.await_rows("SELECT * FROM v", &["3|145"]);
    job.stop();
    assert_eq!(std::fs::read_to_string(folder.path().join("stdout")).unwrap(), "+I[TR-2002, 0,y]\n");
}

#[test]
fn idempotency_keys_outlast_the_truncation_of_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let clients = Clients::default();
    let sql = batches_sql(NEVER, ", 'on_error' = 'skip'");
    let mut job = Served::start(folder.path(), &sql, &[CHECKPOINTS]);
    assert!(!clients.deliver(&job, 2));

    let table = std::fs::read_dir(folder.path().join("c/.ingest")).unwrap().next().unwrap().unwrap().path();
    let first_segment = table.join(format!("core-0/wal-{:020}.seg", 0));
    for _ in 0..2 {
        assert_eq!(answer(to(&job, "t").body(vec![b'x'; 4 << 20])), (200, json!({"rows": 0, "rejected": 1})));
    }
    assert!(first_segment.exists());

    job.stop();
    assert!(!first_segment.exists());
    assert!(clients.deliver(&Served::start(folder.path(), &sql, &[CHECKPOINTS]), 2));
}

#[test]
fn the_example_counts_clicks() {
    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), include_str!("../../../../examples/webhook.sql"), &[CHECKPOINTS]);
    assert_eq!(answer(to(&job, "clicks").body(r#"{"page": "/home"}"#)), (200, json!({"rows": 1})));
    job.await_rows("SELECT page, clicks FROM pages", &["/home|1"]);
}

#[test]
fn the_log_and_the_idempotency_keys_of_a_release_are_read() {
    for format in crate::released::FORMATS {
        let folder = tempfile::tempdir().unwrap();
        crate::released::unpack(format, "webhook", folder.path());
        let sql = std::fs::read_to_string(folder.path().join("job.sql")).unwrap();

        // The keys date from the recording.
        let sql = sql.replace("'csv'", "'csv', 'idempotency.retention' = '36500 d'");
        let job = Served::start(folder.path(), &sql, &["--checkpoint-dir=checkpoints"]);
        for (n, is_duplicate) in [(1, true), (100, true), (1000, false)] {
            let (status, body) = answer(to(&job, "t").header("Idempotency-Key", n).body(n.to_string()));
            assert_eq!((status, body["duplicate"] == true), (200, is_duplicate), "{body}");
        }
        job.await_rows("SELECT * FROM totals", &["4|1111"]);
    }
}

#[cfg(feature = "http")]
#[test]
fn the_http_sink_delivers_once_although_it_runs_twice() {
    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), &batches_sql(NEVER, ""), &[CHECKPOINTS]);
    let request = to(&job, "t").build().unwrap();
    let sql = format!(
        "CREATE TABLE t (batch BIGINT, n BIGINT) WITH (connector = 'http', url = '{}', format = 'csv',
           'http.sink.header.Authorization' = '{}', 'http.sink.writer.request.mode' = 'single',
           'http.sink.header.Idempotency-Key' = 'row-{{{{n}}}}');",
        request.url(),
        request.headers()["authorization"].to_str().unwrap()
    );

    for rows in ["(1, 1), (1, 2)", "(1, 1), (1, 2), (1, 4)"] {
        std::fs::write(folder.path().join("sender.sql"), format!("{sql} INSERT INTO t VALUES {rows};")).unwrap();
        let sender =
            Command::new(env!("CARGO_BIN_EXE_tiderace")).args(["run", "sender.sql"]).current_dir(&folder).output().unwrap();
        assert!(sender.status.success(), "{sender:?}");
    }

    job.await_rows("SELECT total FROM batches WHERE n = 3", &["7"]);
}
