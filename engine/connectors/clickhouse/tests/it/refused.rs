//! Rows that the table refuses.

use std::time::Duration;

use tiderace_engine::connect::Connectors;

use crate::job::{INPUT, add, assert_fails, builder, resume, resume_with, until};
use crate::refusal_suite::{self, Refusing};
use crate::server::{APPENDS, ClickHouse, UPSERTS};
use crate::sink_suite::parse_values;

impl Refusing for ClickHouse {
    fn connectors(&self) -> Connectors {
        crate::register(Connectors::default())
    }

    fn create(&self, name: &str) -> String {
        self.sql(&format!("CREATE TABLE test.{name} (k Int64, v Int64, CONSTRAINT no_sevens CHECK v % 7 != 0) {APPENDS}"));
        self.options(name)
    }

    fn values(&self, name: &str) -> Vec<i64> {
        parse_values(&self.sql(&format!("SELECT v FROM test.{name}")))
    }
}

#[test]
fn refused_rows_follow_the_rule() {
    refusal_suite::check(&ClickHouse::start());
}

#[test]
fn the_other_rows_are_one_insert_which_a_lost_answer_does_not_repeat() {
    let server = ClickHouse::start();
    server.sql(&format!("CREATE TABLE test.o (k Int32, v Int64, share Int64 MATERIALIZED intDiv(100, v)) {APPENDS}"));
    let sql = format!(
        "{INPUT} CREATE TABLE o (k INT, v BIGINT) WITH (on_error = 'skip', {}); INSERT INTO o SELECT k, v FROM t;",
        server.options("o")
    );

    server.lose("answer-if-accepted", "INSERT INTO `test`.`o` ");
    let job = resume(&sql, server.home.path()).unwrap();
    add(&job, (0..9).map(|k| (k, i64::from(k % 3))));
    until(&job, || server.losses() >= 2);
    server.lose("answer-if-accepted", "");
    job.stop().unwrap();
    assert_eq!(server.sql("SELECT count(), sum(v) FROM test.o"), "6|9");
}

#[test]
fn an_error_of_a_view_skips_no_row() {
    let server = ClickHouse::start();
    server.sql(&format!(
        "CREATE TABLE test.o (k Int32, v Int64, {UPSERTS} ORDER BY k;
         CREATE MATERIALIZED VIEW test.shares ENGINE = Memory AS SELECT intDiv(100, v - 3) AS share FROM test.o"
    ));
    let sql = format!(
        "{INPUT} CREATE TABLE o (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH (on_error = 'skip', {});
         INSERT INTO o SELECT k, sum(v) FROM t GROUP BY k;",
        server.options("o")
    );
    assert_fails(resume_with(&sql, server.home.path(), &[(1, 1), (2, 3)]), "TR-3270", "materialized view");
}

#[test]
fn a_key_whose_update_was_refused_is_still_deleted() {
    let server = ClickHouse::start();
    server.sql(&format!("CREATE TABLE test.o (k Int32, v Int64, CONSTRAINT positive CHECK v > 0, {UPSERTS} ORDER BY k"));
    let sql = format!(
        "{INPUT} CREATE TABLE o (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH (on_error = 'skip', {});
         INSERT INTO o SELECT k, sum(v) FROM t GROUP BY k HAVING sum(v) <> 0;",
        server.options("o")
    );

    // All in one insert. Key 2 comes back after its delete, and key 3 is never stored.
    let job = builder(&sql).checkpoints(server.home.path().join("state")).checkpoint_interval(Duration::from_secs(60));
    let job = job.start().unwrap();
    for rows in [&[(1, 1), (2, 1), (3, -5), (4, 1)][..], &[(1, -6), (2, -6), (4, -6)], &[(1, 5), (2, 5), (3, 5)], &[(2, 9)]] {
        add(&job, rows.iter().copied());
        job.flush().unwrap();
    }
    job.stop().unwrap();
    assert_eq!(server.sql("SELECT k, v FROM test.o FINAL ORDER BY k"), "2|9\n4|1");
}
