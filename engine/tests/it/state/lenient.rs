//! Under `consistency = lenient` results are those of the input without its deletes of rows that never existed.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use tiderace_engine::error::Code;
use tiderace_engine::{InputBatch, Pipeline, PipelineBuilder};

use super::{lines, pairs};

const SQL: &str = "SET 'engine.tick' = '5 ms';
    CREATE TABLE t (k BIGINT, v BIGINT, ts AS TO_TIMESTAMP_LTZ(v, 0), WATERMARK FOR ts AS ts - INTERVAL '1' DAY) WITH ('connector' = 'memory');
    CREATE MATERIALIZED VIEW plain AS SELECT k, v FROM t;
    CREATE MATERIALIZED VIEW sums AS SELECT k, sum(v) AS s, max(v) AS m FROM t GROUP BY k;
    CREATE MATERIALIZED VIEW hours AS SELECT k, sum(v) AS s, max(v) AS m FROM TUMBLE(t, ts, INTERVAL '1' HOUR) GROUP BY window_start, k EMIT CHANGES;";

fn job(sql: &str, consistency: &str) -> PipelineBuilder {
    Pipeline::builder(sql).changelog("t").setting("consistency", consistency)
}

#[test]
fn a_count_below_zero_fails_unless_the_job_is_lenient() {
    let sql = "CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory'); CREATE MATERIALIZED VIEW n AS SELECT count(*) AS n FROM t";
    for (consistency, expected) in [("strict", Err(Code::NegativeWeight)), ("lenient", Ok(vec!["0".to_owned()]))] {
        let job = job(sql, consistency).cores(2).start().unwrap();
        job.input("t").unwrap().push(InputBatch::new(pairs([(1, 1)])).weights(vec![-1])).unwrap();
        assert_eq!(job.finish().map(|_| lines(&job.rows("n").unwrap())).map_err(|error| error.code), expected);
    }
}

#[test]
fn a_delete_of_an_unknown_row_fails_also_in_memory_and_with_a_time_to_live() {
    const TTL: &str = "SET 'table.exec.state.ttl' = '1 h';";

    for (settings, query) in [
        ("", "SELECT sum(v) AS s FROM t"),
        ("", "SELECT v % 2 AS odd, sum(v) AS s FROM t GROUP BY v % 2"),
        ("", "SELECT v FROM t"),
        (TTL, "SELECT sum(v) AS s FROM t"),
        (TTL, "SELECT v, count(*) AS n FROM t GROUP BY v"),
        ("", "SELECT /*+ STATE_TTL('t' = '1 h') */ v, count(*) AS n FROM t GROUP BY v"),
        (TTL, "SELECT /*+ STATE_TTL('t' = '0') */ v, count(*) AS n FROM t GROUP BY v"),
        ("SET 'join.state-ttl' = '1 h';", "SELECT v, count(*) AS n FROM t GROUP BY v"),
    ] {
        let table = "CREATE TABLE t (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'memory');";
        let sql = format!("{settings} {table} CREATE MATERIALIZED VIEW n AS {query}");
        // The deleted row differs from a known one only by its key.
        let run = |version: &str| {
            let job = job(&sql, "strict").setting("plan.version", version).start().unwrap();
            job.input("t").unwrap().push(InputBatch::new(pairs([(1, 5), (2, 5), (3, 5)])).weights(vec![1, 1, -1])).unwrap();
            job.finish().map(drop).map_err(|error| error.code)
        };
        assert_eq!([run("1"), run("2")], [Ok(()), Err(Code::NegativeWeight)], "{sql}");
    }
}

#[test]
fn a_total_over_a_changelog_is_not_bounded() {
    let start = |query: &str| {
        let sql = format!(
            "SET 'state.require_bound' = 'true'; CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory'); {query}"
        );
        job(&sql, "strict").start().map(drop).map_err(|error| error.to_string())
    };

    let refusal = start("SELECT sum(v) FROM t").unwrap_err();
    assert!(refusal.contains("TR-1515") && refusal.contains("KnownRows"), "{refusal}");
    assert_eq!(start("SET 'plan.version' = '1'; SELECT sum(v) FROM t"), Ok(()));
    assert_eq!(start("SELECT v + 1 FROM t"), Ok(()));

    let expiring = "SET 'table.exec.state.ttl' = '1 h'; CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory');";
    for (query, keeps_all) in [("SELECT k, sum(v) FROM t GROUP BY k", false), ("SELECT sum(v) FROM t", true)] {
        let job = job(&format!("{expiring} {query}"), "strict").start().unwrap();
        let warns = job.plan().notes.iter().any(|note| note.message.contains("despite the time to live"));
        assert_eq!([job.explain().contains("KnownRows"), warns], [keeps_all; 2], "{query}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, max_shrink_iters: 4, ..ProptestConfig::default() })]

    #[test]
    fn such_deletes_are_counted_and_have_no_effect(
        cores in 1_usize..4,
        runs in vec(vec(((0_i64..4, 0_i64..5), prop_oneof![-2_i64..0, 1_i64..3]), 1..40), 3),
    ) {
        let folder = tempfile::tempdir().unwrap();
        let mut model = BTreeMap::<(i64, i64), i64>::new();
        for (run, changes) in runs.into_iter().enumerate() {
            let job = job(SQL, "lenient").cores(cores).checkpoints(folder.path()).start().unwrap();
            for (row, weight) in &changes {
                *model.entry(*row).or_default() += weight;
            }

            let missing: i64 = model.values().map(|weight| (-weight).max(0)).sum();
            model.retain(|_, weight| *weight > 0);
            let (rows, weights): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
            job.input("t").unwrap().push(InputBatch::new(pairs(rows)).weights(weights).at(run)).unwrap();
            job.flush().unwrap();

            let nodes = job.stop().unwrap().progress.nodes;
            let counted: u64 = nodes.iter().flat_map(|node| &node.rejected).map(|(_, rows)| rows).sum();
            prop_assert_eq!(counted, missing as u64, "once, behind the source");

            let rows: Vec<_> = model.iter().flat_map(|(row, weight)| vec![*row; *weight as usize]).collect();
            let sums = rows.chunk_by(|a, b| a.0 == b.0).map(|group| {
                format!("{} {} {}", group[0].0, group.iter().map(|row| row.1).sum::<i64>(), group[group.len() - 1].1)
            });
            let sums: Vec<String> = sums.collect();
            let shown = ["plain", "sums", "hours"].map(|view| lines(&job.rows(view).unwrap()));
            prop_assert_eq!(shown, [lines(&pairs(rows)), sums.clone(), sums]);
        }
    }
}

#[test]
fn a_temporal_filter_does_not_hide_such_a_delete() {
    let sql = "CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
        CREATE MATERIALIZED VIEW n AS SELECT count(*) AS n FROM t WHERE TO_TIMESTAMP_LTZ(v, 0) > now() - INTERVAL '1' HOUR";
    let job = job(sql, "lenient").start().unwrap();
    job.input("t").unwrap().push(InputBatch::new(pairs([(1, 9_000_000_000), (2, 9_000_000_001)])).weights(vec![-1, 1])).unwrap();
    job.finish().unwrap();
    assert_eq!(lines(&job.rows("n").unwrap()), ["1"]);
}
