//! Views over views are one graph.

use tiderace_engine::Pipeline;
use tiderace_engine::error::Code;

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

#[test]
fn a_subquery_that_stands_twice_runs_once() {
    let bids = "CREATE VIEW bid AS SELECT k AS auction, ts AS dateTime FROM t;";
    let job = Pipeline::start(&format!("{VIEWS}{bids}{}", include_str!("../../../../examples/nexmark/q5.sql"))).unwrap();
    assert_eq!(nodes(&job, "WindowAggregate"), 2, "the counts and their maximum: {}", job.explain());
}

#[test]
fn a_join_of_two_views_never_shows_half_an_update() {
    // Each row adds 3, so the views agree after each whole epoch. One is an exchange further from the table.
    let sql = format!(
        "{VIEWS} CREATE VIEW counted AS SELECT k + 100 AS j, sum(n) AS n FROM totals GROUP BY k + 100;
         SELECT a.total - 3 * b.n AS gap, b.n FROM totals AS a FULL JOIN counted AS b ON a.k + 100 = b.j"
    );
    let job = Pipeline::builder(&sql).cores(3).start().unwrap();
    assert_eq!(nodes(&job, "GroupAggregate"), 2, "{}", job.explain());

    let input = job.input("t").unwrap();
    let changes = job.results().unwrap();

    for round in 0..100 {
        input.push(pairs((0..20).map(|k| (k, 3)))).unwrap();
        if round % 5 == 0 {
            job.flush().unwrap();
        }
    }

    job.finish().unwrap();
    let shown: Vec<String> = changes.flat_map(|batch| lines(&batch.unwrap().rows)).collect();
    assert!(shown.len() > 400 && shown.contains(&"0 100".to_owned()), "{shown:?}");
    assert_eq!(shown.iter().find(|row| !row.starts_with("0 ")), None);
}

#[test]
fn a_bound_can_be_required_of_every_operator() {
    for (is_bounded, query) in [
        (false, "SELECT * FROM low"),
        (false, "SELECT a.v FROM t AS a JOIN t AS b ON a.k = b.k"),
        (false, "SELECT k, v FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) = 1"),
        (true, "SELECT k, v FROM t ORDER BY v LIMIT 3"),
        (true, "SELECT a.v FROM t AS a JOIN t AS b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' MINUTE"),
        (
            true,
            "SELECT a.n, b.total FROM minutes AS a JOIN minutes AS b ON a.window_start = b.window_start AND a.window_end = b.window_end",
        ),
    ] {
        let started = Pipeline::builder(&format!("{VIEWS}{query}")).setting("state.require_bound", "true").start();
        assert_eq!(started.err().map(|errors| errors.0[0].code), (!is_bounded).then_some(Code::UnboundedState), "{query}");
    }
}
