//! Real PostgreSQL clients, sessions, subscriptions, and the limits of a connection.

use std::io::Read;
use std::net::TcpStream;
use std::process::Command;

use bytes::BufMut;
use postgres_protocol::message::frontend;
use tempfile::TempDir;

use super::{Client, PATIENCE, Served, block_on, holds, send, until};

const E2E: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../e2e");
/// It needs no memory, so only a timeout can end it.
const ENDLESS: &str = "SELECT max(n % 7) FROM generate_series(1, 1000000000000) g (n)";

/// The job is last, so that it ends before its folder is removed.
fn start(workers: usize) -> (TempDir, Served) {
    let folder = tempfile::tempdir().unwrap();
    let sql = std::fs::read_to_string(format!("{E2E}/clients/job.sql")).unwrap();
    let flags = [&format!("--workers={workers}"), "--checkpoint-dir=c", "--serving-memory=64MiB"];
    let job = Served::start(folder.path(), &sql, &flags);
    job.await_rows("SELECT count(*) FROM items", &["3000"]);
    (folder, job)
}

/// Its output; `None` if this machine cannot install the client.
fn run_client(name: &str, job: &Served, arguments: &[&str]) -> Option<String> {
    let output = Command::new(format!("{E2E}/services/sql-clients.sh")).args([name, &job.url]).args(arguments).output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(matches!(output.status.code(), Some(0 | 77)), "{name} {arguments:?} failed");
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[track_caller]
fn assert_fails(client: &mut Client, sql: &str, expected: &str) {
    let outcome = client.query(sql);
    assert!(outcome.as_ref().is_err_and(|error| error.starts_with(expected)), "{sql:.100}: {outcome:?}");
}

fn order(job: &Served, amount: u32, total: u32) {
    assert_eq!(job.post("orders", &format!(r#"{{"customer": "ann", "amount": {amount}}}"#)).0, 200);
    job.await_rows("SET tiderace.read = committed; TABLE totals", &[&format!("ann|{total}")]);
}

#[test]
fn drivers_pass_their_checks() {
    let (_folder, job) = start(1);
    for driver in ["psycopg", "jdbc"].into_iter().chain(cfg!(feature = "full").then_some("pgx")) {
        run_client(driver, &job, &[]);
    }
}

#[test]
fn libraries_pass_their_checks() {
    let (_folder, job) = start(1);
    run_client("libraries", &job, &[]);
    if cfg!(feature = "full") {
        run_client("node", &job, &[]);
    }
    if cfg!(feature = "flight") {
        run_client("flight", &job, &[]);
    }
}

#[test]
fn superset_makes_a_dataset_and_a_chart() {
    let (folder, job) = start(1);
    run_client("superset", &job, &[folder.path().to_str().unwrap()]);
}

#[test]
fn psql_describes_the_job() {
    let (_folder, job) = start(1);
    let cases = [
        (r"\d", "public|Kinds|view|tiderace\npublic|items|"),
        (r"\dv+ public.tot*", "public|totals|view|tiderace|permanent|"),
        (r"\dm+ public.tot*", "public|totals|materialized view|tiderace|permanent|"),
        (r"\dt", ""),
        (r"\df+", "|Result data type|"),
        (r"\dp", "public|items|view|"),
        (r"\du", "Role name|"),
        (r"\d+ items", "price|numeric(10,2)|"),
        (r"\d items_by_name", "name|text|yes|name\nprice|numeric(10,2)|"),
        (r"\d Kinds", "document|jsonb|"),
        (r"\di", "public|items_by_name|index|tiderace|items\n"),
        (r"\l", "job|tiderace|UTF8|"),
        (r"\dn", "public|tiderace\n(1 row)"),
        (r"\copy (SELECT * FROM items WHERE id = 2) TO STDOUT CSV HEADER", "id,name,price\n2,item 2,0.50\n"),
        ("SHOW SOURCES", "numbers\norders\n"),
        ("SHOW MATERIALIZED VIEWS", "items|served|3000|"),
        ("SHOW INDEXES", "items_by_name|items|name, price|f"),
        ("DESCRIBE orders", "amount|BIGINT|t"),
        ("SHOW JOB", "name|value\n"),
    ];

    let commands = cases.iter().flat_map(|(command, _)| ["-c", command]);
    let arguments: Vec<_> = ["--no-align", "--set=ON_ERROR_STOP=1"].into_iter().chain(commands).collect();
    let Some(output) = run_client("psql", &job, &arguments) else { return };

    for (command, expected) in cases {
        assert!(output.contains(expected), "{command}: no {expected:?} in\n{output}");
    }
}

/// Reads a stream of events until it contains `wanted`.
fn events(request: reqwest::RequestBuilder, wanted: &str) -> String {
    block_on(async {
        let mut response = request.send().await.unwrap();
        let mut text = String::new();
        while !text.contains(wanted) {
            let chunk = response.chunk().await.unwrap().unwrap_or_else(|| panic!("no {wanted} in {text}"));
            text += &String::from_utf8_lossy(&chunk);
        }
        text
    })
}

#[test]
fn transactions_keep_a_version_and_subscriptions_resume() {
    let (_folder, job) = start(2);
    let [mut repeatable, mut plain, mut subscriber] = [(); 3].map(|()| job.connect().unwrap());
    order(&job, 5, 5);
    assert_eq!(repeatable.query("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE totals").unwrap(), ["ann|5"]);

    plain.query("BEGIN; DECLARE c CURSOR FOR TABLE totals").unwrap();
    subscriber.query("SET tiderace.read = committed; BEGIN; DECLARE s CURSOR FOR SUBSCRIBE totals WITH (PROGRESS)").unwrap();

    let first = subscriber.query("FETCH s; FETCH s").unwrap();
    assert!(first[0].ends_with("|1|f|NULL|ann|5"), "{first:?}");
    let token = first[1].split('|').nth(3).unwrap();

    order(&job, 2, 7);
    assert_eq!(repeatable.query("TABLE totals; COMMIT; TABLE totals").unwrap(), ["ann|5", "ann|7"]);
    assert_eq!(plain.query("TABLE totals; FETCH c").unwrap(), ["ann|7", "ann|5"]);

    plain.query(&format!("DECLARE s CURSOR FOR SUBSCRIBE totals AFTER '{token}'")).unwrap();
    let changes = plain.query("FETCH s; FETCH ALL s; FETCH s WITH (TIMEOUT = '10ms')").unwrap();
    assert_eq!(changes.iter().map(|row| row.split_once('|').unwrap().1).collect::<Vec<_>>(), ["-1|ann|5", "1|ann|7"]);

    let request = |query: &str| job.request("GET", &format!("/v1/views/totals/changes{query}"));
    let old = r#""diff":-1,"row":{"customer":"ann","total":5}}"#;
    let new = r#""diff":1,"row":{"customer":"ann","total":7}}"#;
    assert!(events(request("?read=committed"), "event: progress\nid: ").contains(new));
    assert!(events(request("").header("Last-Event-ID", token), new).contains(old));
    assert_eq!(["?after=0-0", "?snapshots=false"].map(|query| send(request(query)).unwrap().0), [410, 400]);

    job.kill_worker(1);
    until("the subscription to fail", || plain.query("FETCH s").err().ok_or("no error"));
    until("the connection to close", || repeatable.query("SELECT 1").err().ok_or("no error"));
}

#[test]
fn subscriptions_take_a_condition() {
    let (_folder, job) = start(1);
    let mut client = job.connect().unwrap();
    order(&job, 5, 5);
    client.query("BEGIN; DECLARE s CURSOR FOR SUBSCRIBE Totals WHERE totals.total IN (5, 8) WITH (SNAPSHOT = false)").unwrap();
    order(&job, 2, 7);
    order(&job, 1, 8);
    let changes = client.query("FETCH s; FETCH s; FETCH s WITH (TIMEOUT = '10ms'); COMMIT").unwrap();
    assert_eq!(changes.iter().map(|row| row.split_once('|').unwrap().1).collect::<Vec<_>>(), ["-1|ann|5", "1|ann|8"]);

    let request = |condition: &str| job.request("GET", &format!("/v1/views/items/changes?where={condition}"));
    assert_eq!(events(request("name = 'item 2' AND price < 1"), "event: progress").matches("event: change").count(), 1);
    for wrong in ["", "missing = 1", "true) UNION (TABLE items", "name ~ 'a'", "id = $1", "true; SELECT 1"] {
        assert_eq!(send(request(wrong)).unwrap().0, 400, "{wrong}");
    }
}

#[test]
fn a_client_can_only_read_and_stays_within_its_limits() {
    let (folder, job) = start(1);
    let mut silent = TcpStream::connect(("127.0.0.1", job.sql_port)).unwrap();
    let mut client = job.connect().unwrap();
    check_refusals(&mut client);
    assert!(!folder.path().join("out.csv").exists());
    check_statement_limits(&mut client);
    check_large_values(&mut client);
    check_large_plans(&mut client);
    check_session_limits(client);
    check_connection_limit(&job);

    let mut answer = Vec::new();
    silent.set_read_timeout(Some(PATIENCE)).and_then(|()| silent.read_to_end(&mut answer)).unwrap();
    assert!(String::from_utf8_lossy(&answer).contains("TR-6003: the login took longer"));
    order(&job, 1, 1);
}

fn check_refusals(client: &mut Client) {
    for (sql, expected) in [
        ("INSERT INTO orders VALUES ('x', 1)", "25006 TR-6002"),
        ("DROP MATERIALIZED VIEW items", "25006 TR-6002"),
        ("SELECT * INTO other FROM items", "0A000"),
        ("COPY items TO 'out.csv'", "25006 TR-6002"),
        ("COPY orders FROM STDIN", "25006 TR-6002"),
        ("SELECT * FROM 'job.sql'", "42P01"),
        ("SELECT * FROM read_csv('job.sql')", "42"),
        ("SHOW CREATE TABLE orders", "0A000"),
        ("SET 'parallelism.default' = '4'", "42704"),
        ("SET DateStyle = German", "22023"),
        ("SELECT '{bad'::json", "22P02 TR-2003"),
        ("SELECT jsonb_array_length(to_jsonb(id)) FROM items", "22023"),
        ("SELECT (repeat('[', 200) || repeat(']', 200))::jsonb", "5"),
        ("SELECT '1e999999999'::jsonb", "22003"),
    ] {
        assert_fails(client, sql, expected);
    }
}

fn check_statement_limits(client: &mut Client) {
    assert_fails(client, &format!("SET statement_timeout = 50; {ENDLESS}"), "57014 TR-6004");
    assert_eq!(client.query("SET statement_timeout = '1h'; SHOW statement_timeout").unwrap(), ["30s"]);
    assert_fails(client, "SELECT repeat(name, 2000) AS x FROM items ORDER BY x", "53000 TR-6003");
    assert_fails(client, &format!("SELECT '{}'", "x".repeat(300_000)), "54000 TR-6003");
    assert_fails(client, "SELECT * FROM pg_type a, pg_type b, pg_type c, pg_type d", "54000 TR-6003");

    assert_fails(
        client,
        "WITH RECURSIVE t (s) AS (SELECT version() UNION ALL SELECT s || s FROM t) SELECT * FROM t",
        "54000 TR-6003",
    );

    for (part, count) in [("(", 50), ("+1", 200), (" OR true", 3000), (" UNION SELECT 1,1", 3000)] {
        assert_fails(client, &format!("SELECT 1{}", part.repeat(count)), "54001 TR-6003");
    }
}

/// Each of the refused queries would allocate at least several times the serving memory.
fn check_large_values(client: &mut Client) {
    for sql in [
        "SELECT a, unnest(a) FROM (SELECT range(10000) AS a)",
        "SELECT array_agg(name) OVER () FROM items",
        "SELECT id, range(50000) FROM items",
        "SELECT id, (SELECT range(count(*) * 20) FROM items) FROM items",
        "SELECT id, a FROM items, (SELECT range(count(*) * 20) AS a FROM items)",
        "SELECT name || (SELECT repeat(max(name), 50000) FROM items) FROM items",
    ] {
        assert_fails(client, sql, "53000 TR-6003");
    }

    let random_size = client.query("SELECT repeat('x', 300000000 + CAST(random() AS INT))");
    assert!(random_size.is_err_and(|error| error.contains("TR-2000")));

    for (sql, expected) in [
        ("SELECT sum(octet_length(name || repeat('x', 10000))) FROM items WHERE id > 1000", "20018000"),
        ("SELECT count(DISTINCT substr(name || (SELECT repeat('x', 10000)), 1, 20)) FROM items", "3000"),
        ("SELECT max(cardinality(a)) FROM (SELECT array_agg(name) OVER (PARTITION BY id / 10) AS a FROM items)", "10"),
        ("SELECT max(cardinality(a)) FROM (SELECT array_agg(name) OVER (ORDER BY id ROWS 2 PRECEDING) AS a FROM items)", "3"),
        ("SELECT max(id) FROM items GROUP BY id / 5000 ORDER BY 1 DESC LIMIT 100000000000", "3000"),
    ] {
        assert_eq!(client.query(sql).unwrap(), [expected], "{sql}");
    }
}

fn check_large_plans(client: &mut Client) {
    let nested = |form: &str, start: &str| (0..18).fold(start.to_owned(), |inner, _| form.replace('@', &inner));
    for sql in [
        format!("SELECT {} FROM items", nested("coalesce(@, id)", "id")),
        format!("SELECT {} FROM items", nested("(@ BETWEEN false AND true)", "(id > 1)")),
        format!("SELECT 1 FROM {}", nested("(SELECT *, * FROM @)", "items")),
        format!("SELECT 1 FROM {}", nested("(SELECT row(id, id) AS id FROM @)", "items")),
        format!("SELECT 1 FROM items GROUP BY CUBE (name{})", ", id".repeat(14)),
        "SELECT approx_percentile_cont(id, 0.5, 1000000000) FROM items".to_owned(),
        "SELECT * FROM generate_series(1, length(repeat('x', 300000000)))".to_owned(),
    ] {
        assert_fails(client, &sql, "53000 TR-6003");
    }

    assert_fails(client, &format!("SELECT 1 FROM items GROUP BY CUBE ({})", nested("@, id", "name")), "54001 TR-1525");
}

fn check_session_limits(mut client: Client) {
    client.query("SET tiderace.snapshot_timeout = 20; BEGIN ISOLATION LEVEL REPEATABLE READ").unwrap();
    let expired = until("the snapshot to expire", || client.query("TABLE totals").err().ok_or("no error"));
    assert!(expired.starts_with("72000 TR-6003"), "{expired}");
    let cursors: String = (0..33).map(|n| format!("DECLARE c{n} CURSOR FOR SUBSCRIBE totals;")).collect();
    assert_fails(&mut client, &format!("ROLLBACK; BEGIN; {cursors}"), "54000 TR-6003: the connection already has 32");
    client.query("ROLLBACK").unwrap();

    client.send(|out| (0..1001).try_for_each(|n| frontend::parse(&format!("s{n}"), "BEGIN", [], out))).unwrap();
    assert_eq!(std::iter::repeat_with(|| client.receive().unwrap().0).position(|kind| kind == b'E'), Some(1000));

    // The header alone is refused.
    let header = |out: &mut bytes::BytesMut| {
        out.put_u8(b'Q');
        out.put_u32(500 << 20);
        Ok(())
    };
    client.send(header).unwrap();
    assert_fails(&mut client, "", "54000 TR-6003: a message of");
}

/// Event streams count as connections, and are cheaper to open.
fn check_connection_limit(job: &Served) {
    let mut subscriber = job.connect().unwrap();
    subscriber.send(|out| frontend::query("SUBSCRIBE totals", out)).unwrap();

    let request = job.request("GET", "/v1/views/totals/changes");
    let open = || {
        let response = block_on(async { request.try_clone().unwrap().send().await }).unwrap();
        holds(response.status() == 200, response.status()).map(|()| response)
    };
    let _streams: Vec<_> = (0..99).map(|_| until("a free slot", open)).collect();
    assert!(job.connect().is_err_and(|error| error.starts_with("53300 TR-6003")));

    drop(subscriber);
    until("the subscriber's slot", || job.connect());
}
