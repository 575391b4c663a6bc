//! Views over views are one graph.

use tiderace_engine::Pipeline;

use super::{lines, pairs};

const VIEWS: &str = "SET 'engine.tick' = '2 ms';
    CREATE TABLE t (k BIGINT, v BIGINT, ts AS TO_TIMESTAMP_LTZ(v, 0), WATERMARK FOR ts AS ts - INTERVAL '1' DAY) WITH ('connector' = 'memory');
    CREATE VIEW totals AS SELECT k, sum(v) AS total, count(*) AS n FROM t GROUP BY k;
    CREATE VIEW sizes AS SELECT n, count(*) AS members, max(total) AS most FROM totals GROUP BY n;
    CREATE VIEW low AS SELECT k, total FROM totals WHERE k < 3;
    CREATE VIEW minutes AS SELECT window_start, window_end, k, sum(v) AS total, count(*) AS n
      FROM TUMBLE(t, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end, k;";

fn nodes(job: &Pipeline, kind: &str) -> usize {
    job.plan().graph.nodes.iter().filter(|node| node.name.starts_with(kind)).count()
}

#[test]
fn a_shared_view_runs_once_and_gives_the_same_rows() {
    let readers = [
        "SELECT * FROM low",
        "SELECT members FROM sizes",
        "SELECT s.most FROM sizes AS s WHERE s.n > 28",
        "SELECT k, n FROM minutes WHERE k = 1",
        "SELECT max(total) AS most FROM minutes GROUP BY window_start, window_end",
    ];
    let sql: String =
        readers.iter().enumerate().map(|(at, query)| format!("CREATE MATERIALIZED VIEW r{at} AS {query};")).collect();
    let [shared, apart] = [("always", (2, 2)), ("auto", (5, 3))].map(|(sharing, expected)| {
        let job = Pipeline::builder(&format!("{VIEWS}{sql}")).cores(2).setting("engine.share-views", sharing).start().unwrap();
        assert_eq!((nodes(&job, "GroupAggregate"), nodes(&job, "WindowAggregate")), expected, "{}", job.explain());
        job.input("t").unwrap().push(pairs((0..200).map(|v| (v % 7, v)))).unwrap();
        job.finish().unwrap();
        (0..readers.len()).map(|at| lines(&job.rows(&format!("r{at}")).unwrap())).collect::<Vec<_>>()
    });
    assert!(shared.iter().all(|rows| !rows.is_empty()));
    assert_eq!(shared, apart);
}
