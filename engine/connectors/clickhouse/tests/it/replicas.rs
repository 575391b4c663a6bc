//! Replicated tables, as the stand-in for the server imitates them.

use crate::job::{INPUT, assert_fails, resume_with};
use crate::server::ClickHouse;

#[test]
fn the_record_is_replicated_with_its_target_and_outlasts_a_replica() {
    for has_cluster in [true, false] {
        let server = ClickHouse::start();
        std::fs::write(server.home.path().join("clickhouse/replicas"), if has_cluster { "2" } else { "1" }).unwrap();
        server.sql("CREATE TABLE test.o ON CLUSTER `both` (k Int32, v Int64) ENGINE = ReplicatedMergeTree ORDER BY ()");
        let sql =
            format!("{INPUT} CREATE TABLE o (k INT, v BIGINT) WITH ({}); INSERT INTO o SELECT k, v FROM t;", server.options("o"));
        resume_with(&sql, server.home.path(), &[(1, 1)]).unwrap();

        server.sql("SYSTEM CHANGE REPLICA");
        let resumed = resume_with(&sql, server.home.path(), &[(2, 2)]);
        if has_cluster {
            resumed.unwrap();
            assert_eq!(server.sql("SELECT count(), sum(v) FROM test.o"), "2|3");
        } else {
            assert_fails(resumed, "TR-3274", "tiderace_commits");
        }
    }
}
