//! What `tiderace verify` finds in a copied database, and how much it reads for that.

use serde_json::Value;

use super::databases::Server;
use super::{holds, until};
use crate::commands::command;
use crate::savepoints::Site;

const ROWS: usize = 4000;

/// Copies the source's tables, and stops the job.
fn copy(source: &Server, target: &Server) -> Site {
    let site = Site::new();
    let statements = format!("{} {}", target.catalog("t"), source.copy("x", "t.copy", "ALL TABLES"));
    site.write_sql("job", &format!("SET 'checkpoint.interval' = '300 ms'; {statements}"));

    let mut job = site.start("run job.sql --checkpoint-dir state --cores 1");
    job.until("equal tables", || command(&site, &["verify", "job.sql", "--wait", "1ms"]).exit == 0);
    job.stop();
    site
}

/// For each table: its rows, and how many are missing, extra and differing.
fn differences(site: &Site) -> Vec<String> {
    let out = command(site, &["verify", "job.sql", "--wait", "1ms"]);
    assert_eq!(out.exit, 1, "{}{}", out.rows, out.notes);
    assert!(!out.notes.contains("reading whole tables"), "{}", out.notes);

    let lines = out.rows.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let counts = |line: Value| ["rows", "missing", "extra", "differing"].map(|key| line[key].to_string()).join(" ");
    lines.filter(|line| line["event"] == "table").map(counts).collect()
}

/// By the server's own counters.
fn rows_read(server: &Server, database: &str) -> usize {
    let query = match server {
        Server::Mysql(_) => "SHOW GLOBAL STATUS LIKE 'Innodb_rows_read'",
        Server::Postgres(_) => {
            // A session reports its counts when it ends.
            let sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'cdc' AND backend_type = 'client backend'";
            until("the end of the sessions", || holds(server.sql(sessions) == ["0"], sessions));
            "SELECT sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) FROM pg_stat_user_tables"
        }
    };
    server.sql_in(database, query).concat().rsplit('|').next().unwrap().parse().unwrap()
}

/// `keys` has the columns of each table's key, and their values for the number `i`.
fn later_rounds_read_only_suspects(source: &Server, target: &Server, keys: &[(&str, &str)]) {
    let numbers = Vec::from_iter((1..=ROWS).map(|i| format!("({i})"))).join(",");
    let mut setup = format!("CREATE TABLE numbers (i INT PRIMARY KEY); INSERT INTO numbers VALUES {numbers};");
    let mut changes = String::new();
    for (at, (columns, values)) in keys.iter().enumerate() {
        let names = Vec::from_iter(columns.split(", ").map(|column| &column[..1])).join(", ");
        let key_of = |i: usize| format!("{values} FROM (SELECT {i} AS i) n");
        setup += &format!(
            "CREATE TABLE t{at} (v INT, {columns}, PRIMARY KEY ({names})); INSERT INTO t{at} SELECT i, {values} FROM numbers;"
        );
        changes += &format!(
            "UPDATE t{at} SET v = 0 WHERE ({names}) = (SELECT {}); DELETE FROM t{at} WHERE ({names}) = (SELECT {});
             INSERT INTO t{at} SELECT 0, {};",
            key_of(7),
            key_of(2000),
            key_of(ROWS + 1)
        );
    }

    source.sql(&format!("{setup} DROP TABLE numbers"));
    let site = copy(source, target);
    source.sql(&changes);

    let read = || [rows_read(source, "shop"), rows_read(target, "copy")];
    let before = read();
    assert_eq!(differences(&site), vec![format!("{ROWS} 1 1 1"); keys.len()]);

    // One table that every round reads whole would double the count.
    for (before, after) in before.into_iter().zip(read()) {
        assert!(after - before < 2 * ROWS * keys.len(), "{} rows were read", after - before);
    }
}

#[test]
fn later_rounds_read_only_suspects_from_mysql() {
    let Some(mysql) = Server::mysql() else { return };
    let keys = [
        ("k BIGINT", "i"),
        ("k VARCHAR(40) COLLATE utf8mb4_0900_ai_ci", r"concat('O''B\\ %', i)"),
        ("a INT, b VARCHAR(40)", "i % 2, concat('b', i)"),
        ("k DECIMAL(10,2)", "i + 0.25"),
        ("k DATETIME(3)", "TIMESTAMP '2026-01-01 00:00:00.5' + INTERVAL i SECOND"),
        ("k VARBINARY(16)", "concat(x'00275cff', i)"),
    ];
    later_rounds_read_only_suspects(&mysql, &Server::postgres(), &keys);
}

#[test]
fn later_rounds_read_only_suspects_from_postgres() {
    let Some(mysql) = Server::mysql() else { return };
    let keys = [
        ("k uuid", "md5(i::text)::uuid"),
        (r#"k varchar(40) COLLATE "C""#, r"'O''B\ é' || i"),
        ("a int, b date", "i % 2, DATE '2026-01-01' + i"),
        ("k numeric(10,2)", "i + 0.25"),
        ("k timestamp(3)", "TIMESTAMP '2026-01-01 00:00:00.5' + i * INTERVAL '1 s'"),
        ("k bytea", r"'\x00275cff'::bytea || int4send(i)"),
    ];
    later_rounds_read_only_suspects(&Server::postgres(), &mysql, &keys);
}

#[test]
fn a_table_without_a_key_must_have_each_row_equally_often() {
    let Some(mysql) = Server::mysql() else { return };
    let postgres = Server::postgres();
    let table = "CREATE TABLE journal (id INT, v INT); INSERT INTO journal VALUES (1, 1), (1, 1), (2, NULL), (3, 3), (3, 3)";
    mysql.sql(table);
    postgres.sql(&format!("{table}; ALTER TABLE journal REPLICA IDENTITY FULL"));

    for (source, target) in [(&mysql, &postgres), (&postgres, &mysql)] {
        let site = copy(source, target);
        source.sql("INSERT INTO journal VALUES (1, 1)");
        target.sql_in("copy", "INSERT INTO journal (id, v) VALUES (2, NULL), (4, 4)");
        assert_eq!(differences(&site), ["6 1 2 0"]);
    }
}

#[test]
fn numbers_that_a_copy_keeps_as_numeric_are_compared() {
    let server = Server::postgres();
    server.sql("CREATE TABLE t (id numeric PRIMARY KEY, n numeric); INSERT INTO t VALUES (1.50, 1), (2, 2.000)");
    let site = copy(&server, &server);
    server.sql_in("copy", "UPDATE t SET n = 999 WHERE id = 2");
    assert_eq!(differences(&site), ["2 0 0 1"]);
}
