//! `tiderace read`, and jobs that read another job's view.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use postgres_protocol::message::frontend;

use super::{Client, PASSWORD, Served, block_on, holds, send, until};

const SHOP: &str = "SET 'checkpoint.interval' = '300ms';
    CREATE TABLE orders (customer STRING, amount BIGINT) WITH ('connector' = 'webhook', 'format' = 'json');
    CREATE MATERIALIZED VIEW totals AS SELECT customer, sum(amount) AS total FROM orders GROUP BY customer;";

/// Below the range from which the kernel picks, so that it stays free between two processes.
pub(super) fn fixed_port(first: u16) -> u16 {
    (first..).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap()
}

/// Its `console` is its health port.
pub(super) fn start_reader(folder: &Path, job: &str) -> Served {
    start_reader_with(folder, job, folder, &[])
}

pub(super) fn start_reader_with(folder: &Path, job: &str, disk: &Path, flags: &[&str]) -> Served {
    let log = folder.join("reader");
    let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
    command.args(["read", job, "--memory=16Mi", "--log=json"]).args(flags).env("TIDERACE_PASSWORD", PASSWORD).env("TMPDIR", disk);

    let child = command.stdin(Stdio::null()).stderr(File::create(&log).unwrap()).spawn().unwrap();
    let mut reader = Served { child, log, url: String::new(), sql_port: 0, http: String::new(), console: String::new() };
    let line = until("the reader's views", || {
        reader.log().lines().find(|line| line.contains("listening")).map(str::to_owned).ok_or_else(|| reader.log())
    });
    let address = |name| format!("http://{}", serde_json::from_str::<serde_json::Value>(&line).unwrap()[name].as_str().unwrap());
    reader.http = address("http");
    reader.console = address("health");
    reader.sql_port = reqwest::Url::parse(&address("sql")).unwrap().port().unwrap();
    reader
}

fn health(reader: &Served, path: &str) -> (u16, String) {
    send(reqwest::Client::builder().no_proxy().build().unwrap().get(format!("{}{path}", reader.console))).unwrap()
}

fn staleness(reader: &Served) -> f64 {
    let (_, page) = health(reader, "/metrics");
    page.lines().find_map(|line| line.strip_prefix("tiderace_reader_staleness_seconds ")).unwrap().parse().unwrap()
}

/// Sends the `nth` order of 1, and reads the total at once.
fn order(server: &Served, client: &mut Client, nth: u32) {
    let token = until("the order to be accepted", || {
        let request = server
            .request("POST", "/v1/tables/orders")
            .header("Idempotency-Key", nth)
            .body(r#"{"customer": "ann", "amount": 1}"#);
        let response = block_on(async { request.send().await }).unwrap();
        response.headers().get("tiderace-token").map(|token| token.to_str().unwrap().to_owned()).ok_or(response.status())
    });
    assert_eq!(client.query(&format!("SET tiderace.after = '{token}'; SELECT total FROM totals")).unwrap(), [nth.to_string()]);
}

#[test]
fn a_read_waits_for_the_write_of_its_token() {
    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), SHOP, &["--checkpoint-dir=c", "--cores=2"]);
    let mut client = job.connect().unwrap();
    for nth in 1..=10 {
        order(&job, &mut client, nth);
    }

    client.query("SET tiderace.read = committed").unwrap();
    for nth in 11..=13 {
        order(&job, &mut client, nth);
    }

    assert!(client.query("SET tiderace.after = 'soon'").unwrap_err().starts_with("22023"));
    assert!(
        client.query("SET statement_timeout = 100; SET tiderace.after = 'f.1'; TABLE totals").unwrap_err().starts_with("57014")
    );
}

/// Stops a thread, also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_readers_clients_see_no_error_while_the_job_is_killed_rescaled_and_edited() {
    let folder = tempfile::tempdir().unwrap();
    let port = format!("--http-port={}", fixed_port(21_500));
    let start = |sql: &str, shape| Served::start(folder.path(), sql, &[shape, &port, "--checkpoint-dir=c"]);
    let job = start(SHOP, "--cores=1");
    let reader = start_reader(folder.path(), &job.http);
    let is_done = AtomicBool::new(false);

    let [mut busy, mut writer, mut subscriber] = [(); 3].map(|()| reader.connect().unwrap());
    writer.query("SET tiderace.read = committed").unwrap();
    order(&reader, &mut writer, 1);
    subscriber.query("SET tiderace.read = committed; BEGIN; DECLARE s CURSOR FOR SUBSCRIBE totals; FETCH s").unwrap();

    let token = reader.query(
        "SET tiderace.read = committed; BEGIN; DECLARE s CURSOR FOR SUBSCRIBE totals WITH (SNAPSHOT = false, PROGRESS); FETCH s",
    );
    let changes = |rows: Vec<String>| Vec::from_iter(rows.iter().map(|row| row.split_once('|').unwrap().1.to_owned()));
    busy.send(|out| frontend::parse("total", "SELECT total FROM totals WHERE customer = 'ann'", [], out)).unwrap();

    std::thread::scope(|scope| {
        let stop = Stop(&is_done);
        let queries = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(busy.execute("total").unwrap().len(), 1);
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
            busy.execute("total").unwrap()
        });

        drop(job);
        until("the reader to be stale", || holds(staleness(&reader) > 1.0, ()));
        assert_eq!(reader.post("orders", "{}").0, 503);

        let mut job = start(SHOP, "--workers=2");
        order(&reader, &mut writer, 2);
        job.kill_worker(0);
        order(&reader, &mut writer, 3);
        assert_eq!(changes(subscriber.query(&"FETCH s;".repeat(4)).unwrap()), ["-1|ann|1", "1|ann|2", "-1|ann|2", "1|ann|3"]);

        assert_eq!(job.stop(), 0);
        let more = "CREATE INDEX by_total ON totals (total); CREATE TABLE t (s STRING) WITH (connector = 'datagen', 'number-of-rows' = '1000');
            CREATE MATERIALIZED VIEW wide AS SELECT rpad(s, 20000, 'x') AS s FROM t;";
        let _job = start(&format!("{SHOP}{more}"), "--cores=1");
        order(&reader, &mut writer, 4);
        reader.await_rows("SELECT count(*), min(length(s)) FROM wide", &["1000|20000"]);
        assert!(subscriber.query("FETCH s").is_err_and(|error| error.contains("TR-6005")));

        let resume = format!(
            "BEGIN; DECLARE s CURSOR FOR SUBSCRIBE totals AFTER '{}'; MOVE s; FETCH s",
            token.unwrap()[0].split('|').nth(3).unwrap()
        );
        assert_eq!(changes(reader.query(&resume).unwrap()), ["1|ann|2"]);

        until("the reader to be up to date", || holds(staleness(&reader) < 1.0, ()));
        drop(stop);
        assert_eq!(queries.join().unwrap(), ["4"]);
    });
}

/// Each order adds 1 MB to `wide`.
const WIDE: &str = "CREATE MATERIALIZED VIEW wide AS SELECT amount, rpad(CAST(digit AS STRING), 100000, 'x') AS padded
    FROM orders, (VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)) AS digits (digit);";

fn post_orders(job: &Served, amounts: std::ops::Range<u32>) {
    for amount in amounts {
        let body = format!(r#"{{"customer": "ann", "amount": {amount}}}"#);
        until("the order to be accepted", || holds(job.post("orders", &body).0 == 200, job.log()));
    }
}

/// Overwrites the rows that a process has moved to its file without a name.
fn damage_served_rows(server: &Served, folder: &Path) {
    for entry in std::fs::read_dir(format!("/proc/{}/fd", server.child.id())).unwrap().flatten() {
        let target = std::fs::read_link(entry.path()).unwrap_or_default();
        if target.starts_with(folder.canonicalize().unwrap()) && target.to_string_lossy().ends_with("(deleted)") {
            let bytes = entry.path().metadata().unwrap().len();
            File::options().write(true).open(entry.path()).unwrap().write_all(&vec![1; bytes as usize]).unwrap();
        }
    }
}

#[test]
fn a_reader_without_room_is_not_ready_until_it_has_loaded_the_views_again() {
    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), &format!("{SHOP}{WIDE}"), &["--checkpoint-dir=c"]);
    let disk = folder.path().join("missing");
    let reader = start_reader_with(folder.path(), &job.http, &disk, &[]);
    assert_eq!(health(&reader, "/readyz").0, 200);

    post_orders(&job, 0..14);
    until("the reader to be unready", || holds(health(&reader, "/readyz").0 == 503, reader.log()));
    assert!(reader.query("TABLE totals").is_err_and(|error| error.contains("TR-6005")));

    std::fs::create_dir(&disk).unwrap();
    reader.await_rows("TABLE totals", &["ann|91"]);
    assert_eq!(health(&reader, "/readyz").0, 200);
}

#[test]
fn a_job_and_a_reader_load_their_rows_again_when_these_are_damaged_on_disk() {
    const ALL_ROWS: &str = "SELECT count(*), min(length(padded)) FROM wide";
    let folder = tempfile::tempdir().unwrap();
    let ports = [format!("--http-port={}", fixed_port(21_700)), format!("--sql-port={}", fixed_port(21_750))];
    let flags = [&ports[0], &ports[1], "--checkpoint-dir=c", "--serving-memory=16Mi"];
    let job = Served::start(folder.path(), &format!("{SHOP}{WIDE}"), &flags);
    let reader = start_reader(folder.path(), &job.http);
    post_orders(&job, 0..8);

    for server in [&reader, &job] {
        server.await_rows(ALL_ROWS, &["80|100000"]);
        until("a damaged block", || {
            damage_served_rows(server, folder.path());
            holds(server.query(ALL_ROWS).is_err(), server.log())
        });
        server.await_rows(ALL_ROWS, &["80|100000"]);
    }
    post_orders(&job, 8..9);
    reader.await_rows("TABLE totals", &["ann|36"]);
}

#[cfg(feature = "flight")]
#[test]
fn committed_rows_stay_until_the_snapshot_of_a_resync_is_whole() {
    let [first_folder, second_folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let port = fixed_port(21_800);
    let start_first = || Served::start(first_folder.path(), SHOP, &[&format!("--sql-port={port}"), "--checkpoint-dir=c"]);

    let sql = format!(
        "SET 'checkpoint.interval' = '200ms';
        CREATE TABLE totals (customer STRING, total BIGINT)
          WITH (connector = 'tiderace', url = 'grpc://127.0.0.1:{port}', view = 'totals', password = '{PASSWORD}');
        CREATE MATERIALIZED VIEW copied AS SELECT * FROM totals;"
    );

    let ports = [format!("--http-port={}", fixed_port(21_850)), format!("--sql-port={}", fixed_port(21_900))];
    let first = start_first();
    post_orders(&first, 5..6);

    let second = Served::start(second_folder.path(), &sql, &[&ports[0], &ports[1], "--checkpoint-dir=c"]);
    let reader = start_reader(second_folder.path(), &second.http);
    reader.await_rows("SET tiderace.read = committed; TABLE copied", &["ann|5"]);

    let mut subscriber = reader.connect().unwrap();
    subscriber.query("SET tiderace.read = committed; BEGIN; DECLARE s CURSOR FOR SUBSCRIBE copied; FETCH s").unwrap();

    // Without its source, the job takes checkpoints of an empty view.
    drop(first);
    let resync = crate::tiderace_with(&["resync", second_folder.path().join("c").to_str().unwrap(), "totals"], "");
    assert_eq!(resync.exit, 0, "{}", resync.notes);

    reader.await_rows("TABLE copied", &[]);
    let checkpoint = || {
        let rows = second.query("SHOW JOB")?;
        rows.iter().find_map(|row| row.strip_prefix("last checkpoint|")?.parse::<u64>().ok()).ok_or(format!("{rows:?}"))
    };
    let before = until("a checkpoint", checkpoint);
    until("more checkpoints", || holds(checkpoint()? > before + 2, second.log()));
    assert_eq!(reader.query("SET tiderace.read = committed; TABLE copied").unwrap(), ["ann|5"]);

    let first = start_first();
    post_orders(&first, 2..3);
    let changes = subscriber.query("FETCH s; FETCH s").unwrap();
    assert_eq!(Vec::from_iter(changes.iter().map(|row| row.split_once('|').unwrap().1)), ["-1|ann|5", "1|ann|7"]);
}

#[cfg(feature = "flight")]
#[test]
fn a_job_over_another_jobs_view_equals_the_batch_answer_after_both_were_killed() {
    const ROWS: u64 = 1500;

    let [first_folder, second_folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let port = fixed_port(21_600);
    let first_sql = format!(
        "SET 'checkpoint.interval' = '200ms';
        CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '100', 'fields.id.kind' = 'sequence',
          'fields.id.start' = '1', 'fields.id.end' = '{ROWS}');
        CREATE MATERIALIZED VIEW sums AS SELECT id % 50 AS k, count(*) AS n, sum(id) AS total,
          named_struct('low', min(id), 'high', max(id)) AS ids FROM t GROUP BY id % 50;"
    );

    let second_sql = format!(
        "SET 'checkpoint.interval' = '700ms';
        CREATE TABLE sums (total BIGINT, K INT) WITH (connector = 'tiderace', url = 'grpc://127.0.0.1:{port}', view = 'sums', password = '{PASSWORD}');
        CREATE MATERIALIZED VIEW halves AS SELECT k % 2 AS half, count(*) AS n, sum(total) AS total FROM sums GROUP BY k % 2;"
    );

    let start_first =
        |shape| Served::start(first_folder.path(), &first_sql, &[shape, &format!("--sql-port={port}"), "--checkpoint-dir=c"]);
    let start_second = |shape| Served::start(second_folder.path(), &second_sql, &[shape, "--checkpoint-dir=c"]);
    let all = ROWS * (ROWS + 1) / 2;

    let mut seen = 0;
    for (first_shape, second_shape) in [("--cores=1", "--cores=2"), ("--cores=2", "--workers=2"), ("--workers=2", "--cores=1")] {
        let _first = start_first(first_shape);
        let second = start_second(second_shape);
        seen = until("a checkpoint with more rows", || {
            let sum: u64 =
                second.query("SET tiderace.read = committed; SELECT coalesce(sum(total), 0) FROM halves")?[0].parse().unwrap();
            holds(sum > seen || sum == all, second.log()).map(|()| sum)
        });
    }

    let second = start_second("--cores=1");
    let _first = start_first("--cores=1");
    let expected = [0, 1].map(|half| format!("{half}|25|{}", (1..=ROWS).filter(|id| id % 2 == half).sum::<u64>()));
    second.await_rows("SELECT * FROM halves ORDER BY half", &[&expected[0], &expected[1]]);

    // Columns that a job doesn't read are not checked.
    let reads_all = format!("{second_sql} SELECT * FROM sums;");
    for (right, wrong, expected) in [
        ("total BIGINT", "total FLOAT", "declare it as BIGINT"),
        ("K INT", "K INT, ids ROW<high BIGINT, other BIGINT>", "declare it as ROW<low"),
        ("view = 'sums'", "view = 'sum'", "does not exist"),
        (PASSWORD, "x", "TR-6000"),
    ] {
        let out = crate::tiderace_with(&["run", "-", "--log=json"], &reads_all.replace(right, wrong));
        assert!(out.exit != 0 && out.notes.contains(expected), "{wrong}: {}", out.notes);
    }
}

#[cfg(feature = "flight")]
#[test]
fn a_job_notices_that_the_job_of_its_view_is_silent_and_goes_on_afterwards() {
    use rustix::process::Signal;

    let [first_folder, second_folder] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let port = fixed_port(21_700);
    let first = Served::start(first_folder.path(), SHOP, &[&format!("--sql-port={port}"), "--checkpoint-dir=c"]);
    post_orders(&first, 5..6);

    let sql = format!(
        "CREATE TABLE totals (total BIGINT)
          WITH (connector = 'tiderace', url = 'grpc://127.0.0.1:{port}', view = 'totals', password = '{PASSWORD}');
        CREATE MATERIALIZED VIEW copied AS SELECT * FROM totals;"
    );
    let second = Served::start(second_folder.path(), &sql, &[]);
    second.await_rows("TABLE copied", &["5"]);

    super::signal(first.child.id(), Signal::STOP);
    until("a warning", || holds(second.log().contains("waiting for view `totals`"), second.log()));
    super::signal(first.child.id(), Signal::CONT);
    post_orders(&first, 2..3);
    second.await_rows("TABLE copied", &["7"]);
}

#[test]
fn readers_subscribers_and_running_queries_are_listed_while_they_last() {
    const LISTED: &str = "SELECT kind, subject FROM tiderace.clients ORDER BY kind";

    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), SHOP, &["--checkpoint-dir=c"]);
    let reader = start_reader(folder.path(), &job.http);
    let mut client = job.connect().unwrap();
    let long = "SELECT * FROM generate_series(1, 100000000)";
    client.query(&format!("BEGIN; DECLARE s CURSOR FOR SUBSCRIBE totals; DECLARE q CURSOR FOR {long}; FETCH q")).unwrap();

    let listed = |kinds: &[&str]| {
        until("the list of clients", || {
            let rows = job.query(LISTED)?;
            holds(
                rows.len() == kinds.len() && rows.iter().zip(kinds).all(|(row, kind)| row.starts_with(kind)),
                format!("{rows:?}"),
            )
        });
    };
    listed(&["query|SELECT * FROM generate_series(?, ?)", "reader|", "subscription|totals"]);
    drop((client, reader));
    listed(&[]);
}
