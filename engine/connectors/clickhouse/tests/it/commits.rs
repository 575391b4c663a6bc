//! Lost requests and answers, crashes, and tables that change behind the job's back.

use std::process::Command;

use crate::job::{INPUT, add, assert_fails, await_status, crash, hand_over_a_row, resume, resume_with, until};
use crate::server::{APPENDS, ClickHouse, UPSERTS};

const ROWS: &str = "INTO `test`.`o`";
const RECORD: &str = "INTO `test`.`tiderace_commits`";

fn appends(server: &ClickHouse, options: &str) -> String {
    format!("{INPUT} CREATE TABLE o (k INT, v BIGINT) WITH ({options} {}); INSERT INTO o SELECT * FROM t;", server.options("o"))
}

/// Leaves the rows in the outbox, after two tries.
fn crash_while_losing(server: &ClickHouse, sql: &str, part: &str, statement: &str, rows: &[(i32, i64)]) {
    let job = resume(sql, server.home.path()).unwrap();
    let before = server.losses();
    job.checkpoint().unwrap();
    server.lose(part, statement);
    add(&job, rows.iter().copied());
    until(&job, || server.losses() >= before + 2);
    await_status(&job, "ClickHouse at");
    crash(job);

    // A last try may still be on its way.
    server.sql("SELECT 1");
    server.lose(part, "");
}

#[test]
fn equal_rows_are_appended_once_whatever_is_lost() {
    let server = ClickHouse::start();
    let mut expected = 0;
    server.sql(&format!("CREATE TABLE test.o (k Int32, v Int64) {APPENDS}"));
    std::fs::write(server.home.path().join("clickhouse/profile"), "deduplicate_insert=disable&insert_deduplicate=0").unwrap();

    for (part, statement) in [("request", RECORD), ("answer", RECORD), ("request", ROWS), ("answer", ROWS)] {
        crash_while_losing(&server, &appends(&server, "'sink.batch-size' = '2',"), part, statement, &[(1, 1); 5]);
        if part == "answer" && statement == ROWS {
            server.script(&["kill"]);
            server.script(&["start"]);
        }
        resume_with(&appends(&server, ""), server.home.path(), &[(1, 1); 2]).unwrap();
        expected += 7;
        assert_eq!(server.sql("SELECT count() FROM test.o"), expected.to_string(), "{part} of {statement}");
    }

    hand_over_a_row("clickhouse", &[("url", &server.url), ("database-name", "test"), ("table-name", "o")]);
    assert_eq!(server.sql("SELECT count() FROM test.o WHERE k = 7"), "1");
}

#[test]
fn an_insert_is_not_repeated_if_a_view_would_get_it_twice() {
    let server = ClickHouse::start();
    let resume = |options, rows: &[_]| resume_with(&appends(&server, options), server.home.path(), rows);
    let by = |key: &str| APPENDS.replace("ORDER BY", &format!("PARTITION BY {key} ORDER BY"));

    let fill = |definition: &str, values: &str| {
        server.sql(&format!(
            "DROP VIEW IF EXISTS test.filler; CREATE OR REPLACE TABLE test.filled (k Int32, {definition};
             CREATE MATERIALIZED VIEW test.filler TO test.filled AS SELECT {values} FROM test.o"
        ))
    };

    server.sql(&format!("CREATE TABLE test.o (k Int32, v Int64) {APPENDS}"));
    for (definition, values, why) in [
        ("t DateTime) ENGINE = Memory".to_owned(), "k", "engine Memory"),
        (format!("t DateTime DEFAULT now()) {}", by("t")), "k", "partitioned by 't'"),
        (format!("t DateTime, d Date DEFAULT t) {}", by("d")), "k, now() AS t", "partitioned by 't'"),
    ] {
        fill(&definition, values);
        server.lose("answer", ROWS);
        assert_fails(resume("", &[(1, 1)]), "TR-3204", why);
        server.lose("answer", "");
        resume("'sink.on-unknown-commit' = 'was-sent',", &[]).unwrap();
        assert_eq!(server.sql("SELECT count() FROM test.filled"), "1", "{definition}");
    }

    fill(&format!("t DateTime DEFAULT now(), seen DateTime) {}", by("t")), "k, toDateTime(v) AS t, now() AS seen");
    crash_while_losing(&server, &appends(&server, ""), "answer", ROWS, &[(1, 1)]);
    resume("", &[]).unwrap();
    assert_eq!(server.sql("SELECT count() FROM test.filled; SELECT count() FROM test.o"), "1\n4");
}

#[test]
fn an_insert_is_not_repeated_outside_the_window() {
    let server = ClickHouse::start();
    let resume = |options, rows: &[_]| resume_with(&appends(&server, options), server.home.path(), rows);
    let count = || server.sql("SELECT count() FROM test.o WHERE v = 1");
    server.sql("CREATE TABLE test.o (k Int32, v Int64) ENGINE = MergeTree PARTITION BY k ORDER BY () SETTINGS non_replicated_deduplication_window = 2");

    for (part, answer, expected) in
        [("answer", "'sink.on-unknown-commit' = 'was-sent',", "1"), ("request", "'sink.on-unknown-commit' = 'send-again',", "2")]
    {
        crash_while_losing(&server, &appends(&server, ""), part, ROWS, &[(1, 1)]);
        server.sql(&format!("INSERT INTO test.o SELECT number, -{expected} FROM numbers(3)"));
        assert_fails(resume("", &[]), "TR-3204", "may or may not");
        resume(answer, &[]).unwrap();
        assert_eq!(count(), expected);
    }

    assert_fails(resume("", &(0..120).map(|k| (k, 1)).collect::<Vec<_>>()), "TR-3270", "a part for each partition");
    server.sql("ALTER TABLE test.o MODIFY SETTING non_replicated_deduplication_window = 1000");
    resume("", &[]).unwrap();
    assert_eq!(count(), "122");
}

#[test]
fn too_many_parts_are_waited_out_and_an_altered_column_is_noticed() {
    let server = ClickHouse::start();
    server.sql(&format!(
        "CREATE TABLE test.o (k Int32, v Int64) {APPENDS}, parts_to_throw_insert = 1; INSERT INTO test.o SELECT 0, 0"
    ));

    let job = resume(&appends(&server, ""), server.home.path()).unwrap();
    add(&job, [(1, 1)]);
    await_status(&job, "Too many parts");
    server.sql("ALTER TABLE test.o RESET SETTING parts_to_throw_insert");
    until(&job, || server.sql("SELECT sum(v) FROM test.o") == "1");
    server.sql("ALTER TABLE test.o MODIFY COLUMN v UInt8");
    add(&job, [(2, 300)]);
    assert_fails(job.wait(), "TR-3270", "was altered");

    drop(job);
    server.sql("ALTER TABLE test.o MODIFY COLUMN v Int64");
    resume_with(&appends(&server, ""), server.home.path(), &[]).unwrap();
    assert_eq!(server.sql("SELECT sum(v) FROM test.o"), "301");
}

#[test]
fn upserts_notice_lost_rows_and_old_checkpoints() {
    let server = ClickHouse::start();
    let sql = |options: &str| {
        format!(
            "{INPUT} CREATE TABLE o (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH ({options} {});
             INSERT INTO o SELECT k, sum(v) FROM t GROUP BY k HAVING sum(v) <> 0;",
            server.options("o")
        )
    };

    let resume = |options: &str, rows: &[_]| resume_with(&sql(options), server.home.path(), rows);
    let shell = |line| assert!(Command::new("sh").args(["-c", line]).current_dir(&server.home).status().unwrap().success());

    // Another writer's version is centuries ahead.
    let create = format!(
        "CREATE OR REPLACE TABLE test.o (k Int32, v Int64, {UPSERTS} PARTITION BY k % 2 ORDER BY k; INSERT INTO test.o SELECT 1, 9, 9e18, 0"
    );
    server.sql(&create);
    crash_while_losing(&server, &sql(""), "answer", ROWS, &[(1, 1), (2, 2)]);
    server.sql("CREATE TABLE test.late ENGINE = Memory AS SELECT * FROM test.o");
    shell("cp -r state old");
    resume("", &[(1, 1), (2, -2)]).unwrap();
    assert_eq!(server.sql("INSERT INTO test.o SELECT * FROM test.late; SELECT k, v FROM test.o FINAL"), "1|2");

    shell("mv state new && mv old state");
    assert_fails(resume("", &[]), "TR-3274", "old copy");
    shell("rm -r state && mv new state");

    let mut accepted = String::new();
    for (loss, text) in
        [("TRUNCATE test.o", "truncated"), (&create, "created again"), ("DROP TABLE test.tiderace_commits", "restored")]
    {
        server.sql(loss);
        let error = assert_fails(resume(&accepted, &[]), "TR-3274", text);
        accepted =
            format!("'sink.accept-loss' = '{}',", error.split_once("accept-loss' = '").unwrap().1.split_once('\'').unwrap().0);
        resume(&accepted, &[(1, 1)]).unwrap();
    }

    assert_eq!(server.sql("SELECT k, v FROM test.o FINAL"), "1|5");
}

#[test]
fn a_delete_keeps_its_values_only_if_the_table_refuses_defaults() {
    let server = ClickHouse::start();
    for (table, rule, deleted) in [
        ("plain", "", "0"),
        ("computed", "share Int64 MATERIALIZED intDiv(100, v),", "5"),
        ("checked", "CONSTRAINT positive CHECK v > 0,", "5"),
    ] {
        server.sql(&format!("CREATE TABLE test.{table} (k Int32, v Int64, {rule} {UPSERTS} ORDER BY k"));
        let sql = format!(
            "{INPUT} CREATE TABLE o (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH ({});
             INSERT INTO o SELECT k, sum(v) FROM t GROUP BY k HAVING sum(v) <> 0;",
            server.options(table)
        );

        let folder = tempfile::tempdir().unwrap();
        resume_with(&sql, folder.path(), &[(1, 5), (2, 6)]).unwrap();
        resume_with(&sql, folder.path(), &[(1, -5)]).unwrap();
        assert_eq!(server.sql(&format!("SELECT k, v FROM test.{table} FINAL")), "2|6");
        assert_eq!(server.sql(&format!("SELECT v FROM test.{table} WHERE deleted = 1")), deleted);
    }
}

#[test]
fn a_null_table_feeds_its_views_once() {
    let server = ClickHouse::start();
    server.sql(&format!(
        "CREATE TABLE test.o (k Int32, v Int64) ENGINE = Null; CREATE TABLE test.sums (total Int64) {APPENDS};
         CREATE MATERIALIZED VIEW test.adding TO test.sums AS SELECT sum(v) AS total FROM test.o"
    ));

    let sql = appends(&server, "");
    crash_while_losing(&server, &sql, "answer", ROWS, &[(1, 1), (2, 2)]);
    resume_with(&sql, server.home.path(), &[(3, 3)]).unwrap();
    assert_eq!(server.sql("SELECT sum(total) FROM test.sums"), "6");
}
