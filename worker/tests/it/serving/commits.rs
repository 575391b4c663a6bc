//! Reads that wait for a commit of PostgreSQL or MySQL.

use std::time::{Duration, Instant};

use super::readers::start_reader;
use super::{Client, Served};
use crate::workers::postgres::Server;

/// No checkpoint moves a position, and a read that doesn't wait is too early.
const SLOW: &str = "SET 'checkpoint.interval' = '1 h'; SET 'engine.tick' = '200 ms';";
const TOTAL: &str = "CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM (SELECT n FROM a UNION ALL SELECT n FROM b) u;";
/// Less than the heartbeats of the tests' tables, and than the 15 s after which PostgreSQL logs something by itself.
const PROMPT: Duration = Duration::from_secs(8);

#[track_caller]
fn total_after(client: &mut Client, position: &str) -> String {
    let began = Instant::now();
    let rows = client.query(&format!("SET tiderace.after = '{position}'; SELECT n FROM total")).unwrap();
    assert!(began.elapsed() < PROMPT, "the read after {position} took {:?}", began.elapsed());
    rows.concat()
}

#[track_caller]
fn assert_waits(client: &mut Client, position: &str) {
    let error =
        client.query(&format!("SET statement_timeout = 500; SET tiderace.after = '{position}'; TABLE total")).unwrap_err();
    assert!(error.starts_with("57014"), "{error}");
    client.query("RESET statement_timeout").unwrap();
}

/// Has the tables `a` and `b`, with a total of 2000, and `other`.
struct Postgres {
    server: Server,
    client: Client,
}

impl Postgres {
    fn start() -> Self {
        let server = Server::start();
        let mut client = Self::connect(&server, "tiderace");
        let tables =
            "CREATE TABLE a (id serial PRIMARY KEY, n bigint); CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE other (n int);
             ALTER TABLE a REPLICA IDENTITY FULL; ALTER TABLE b REPLICA IDENTITY FULL;
             INSERT INTO a (n) SELECT 1 FROM generate_series(1, 1000); INSERT INTO b TABLE a";
        client.query(tables).unwrap();
        Self { server, client }
    }

    fn connect(server: &Server, database: &str) -> Client {
        Client::connect(&format!("127.0.0.1:{}", server.port), ("tiderace", "tiderace"), database, None).unwrap()
    }

    fn table(&self, name: &str, slot: &str) -> String {
        format!(
            "CREATE TABLE {name} (id INT, n BIGINT) WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{}',
               'username' = 'tiderace', 'password' = 'tiderace', 'database-name' = 'tiderace', 'schema-name' = 'public',
               'table-name' = '{name}', 'slot.name' = '{slot}', 'heartbeat.interval.ms' = '30000',
               'scan.incremental.snapshot.chunk.size' = '10');",
            self.server.port
        )
    }

    /// Returns the insert LSN after the statements.
    fn commit(&mut self, sql: &str) -> String {
        self.client.query(sql).unwrap();
        self.client.query("SELECT pg_current_wal_insert_lsn()").unwrap().concat()
    }
}

#[test]
fn a_read_waits_for_an_lsn_through_the_snapshot_and_a_restart() {
    let mut postgres = Postgres::start();
    let folder = tempfile::tempdir().unwrap();
    let sql = format!("{SLOW} {} {} {TOTAL}", postgres.table("a", "shop"), postgres.table("b", "shop"));
    let start = || Served::start(folder.path(), &sql, &["--checkpoint-dir=c", "--workers=2"]);

    let lsn = postgres.commit("SELECT 1");
    let mut job = start();
    let mut client = job.connect().unwrap();
    assert_eq!(total_after(&mut client, &lsn), "2000");

    for (nth, table) in (2001..).zip(["a", "b", "a"]) {
        postgres.commit(&format!("INSERT INTO {table} (n) VALUES (1)"));
        let lsn = postgres.client.query("SELECT pg_current_wal_lsn()").unwrap().concat();
        assert_eq!(total_after(&mut client, &lsn), nth.to_string());
    }
    assert_waits(&mut client, "FF/0");

    assert_eq!(job.stop(), 0);
    let lsn = postgres.commit("DELETE FROM b");
    let job = start();
    let reader = start_reader(folder.path(), &job.http);
    assert_eq!(total_after(&mut job.connect().unwrap(), &lsn), "1002");
    let lsn = postgres.commit("INSERT INTO b (n) VALUES (1)");
    assert_eq!(total_after(&mut reader.connect().unwrap(), &lsn), "1003");
}

#[test]
fn a_wait_for_an_lsn_ends_though_no_row_of_the_job_follows() {
    let mut postgres = Postgres::start();
    let folder = tempfile::tempdir().unwrap();
    let view = "CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM a;";
    let job = Served::start(folder.path(), &format!("{SLOW} {} {view}", postgres.table("a", "shop")), &[]);
    let mut client = job.connect().unwrap();
    assert_eq!(total_after(&mut client, &postgres.commit("SELECT 1")), "1000");
    assert_eq!(total_after(&mut client, &postgres.commit("INSERT INTO other VALUES (1)")), "1000");

    Postgres::connect(&postgres.server, "postgres").query("CREATE TABLE elsewhere ()").unwrap();
    assert_eq!(total_after(&mut client, &postgres.commit("SELECT 1")), "1000");

    // The LSN is then past the header of an empty page.
    assert_eq!(total_after(&mut client, &postgres.commit("SELECT pg_switch_wal()")), "1000");

    // The server doesn't flush the record of an open transaction.
    let mut open = Postgres::connect(&postgres.server, "tiderace");
    postgres.commit("INSERT INTO a (n) VALUES (1)");
    open.query("BEGIN; INSERT INTO other VALUES (2)").unwrap();
    assert_eq!(total_after(&mut client, &postgres.commit("SELECT 1")), "1001");
}

#[test]
fn a_committed_read_waits_for_an_lsn_in_all_slots() {
    let mut postgres = Postgres::start();
    let folder = tempfile::tempdir().unwrap();
    let tables = [postgres.table("a", "first"), postgres.table("b", "second")].concat();
    let job =
        Served::start(folder.path(), &format!("SET 'checkpoint.interval' = '300 ms'; {tables} {TOTAL}"), &["--checkpoint-dir=c"]);
    let mut client = job.connect().unwrap();
    client.query("SET tiderace.read = committed").unwrap();

    for (nth, table) in (2001..).zip(["a", "b", "b"]) {
        let lsn = postgres.commit(&format!("INSERT INTO {table} (n) VALUES (1)"));
        assert_eq!(total_after(&mut client, &lsn), nth.to_string());
    }
}

#[test]
fn a_position_that_is_malformed_or_of_no_table_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE a (n BIGINT) WITH ('connector' = 'webhook', 'format' = 'json');
         CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM a;";
    let job = Served::start(folder.path(), sql, &["--checkpoint-dir=c"]);
    let error = |position: &str| job.query(&format!("SET tiderace.after = '{position}'; SELECT n FROM total")).unwrap_err();

    let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    for malformed in ["0/", "0/G", "100000000/0", uuid, &format!("{uuid}:5-1"), "3e11fa47:1"] {
        assert!(error(malformed).starts_with("22023"), "{malformed}");
    }

    let long_set = vec![format!("{uuid}:1-5"); 20].join(",\n");
    for (position, connector) in [("0/16B3748", "'postgres-cdc'"), (&long_set, "'mysql-cdc'")] {
        let error = error(position);
        assert!(error.starts_with("0A000") && error.contains(connector), "{error}");
    }
}

#[cfg(feature = "mysql")]
#[test]
fn a_read_waits_for_gtids_through_the_snapshot_and_a_restart() {
    let Some(server) = crate::workers::mysql::server::Server::start() else { return };
    let commit = |sql: &str| server.sql(&format!("USE shop; {sql}; SELECT replace(@@gtid_executed, '\\n', '')")).concat();
    let gtids = commit(
        "CREATE TABLE a (id INT AUTO_INCREMENT PRIMARY KEY, n BIGINT); CREATE TABLE b LIKE a; CREATE TABLE other LIKE a;
         INSERT INTO a WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 500) SELECT i, 2 FROM s;
         INSERT INTO b SELECT * FROM a",
    );

    let options = ", 'heartbeat.interval' = '30 s', 'scan.incremental.snapshot.chunk.size' = '5'";
    let [a, b] = ["a", "b"].map(|name| server.table(name, "id INT, n BIGINT", options));
    let folder = tempfile::tempdir().unwrap();
    let start = || Served::start(folder.path(), &format!("{SLOW} {a} {b} {TOTAL}"), &["--checkpoint-dir=c"]);
    let mut job = start();
    let mut client = job.connect().unwrap();
    assert_eq!(total_after(&mut client, &gtids), "2000");

    for (nth, table) in (2001..).zip(["a", "b", "a"]) {
        // The last transaction has no row of the job, and nothing follows it.
        let gtids = commit(&format!("INSERT INTO {table} (n) VALUES (1); DO SLEEP(0.05); INSERT INTO other (n) VALUES (1)"));
        assert_eq!(total_after(&mut client, &gtids), nth.to_string());
    }

    let gtids = commit("DELETE FROM b");
    assert_eq!(total_after(&mut client, &gtids), "1002");
    assert_waits(&mut client, &format!("{gtids}:1000000"));

    // Nothing is written after the restart, so only the checkpoint has the position.
    assert_eq!(job.stop(), 0);
    let job = start();
    assert_eq!(total_after(&mut job.connect().unwrap(), &gtids), "1002");
}
