//! `ORDER BY`: the order in which rows are emitted or shown.

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::{Job, JobOptions};

/// The first column of a query over the numbers from 1 to `count`.
fn shown(count: usize, query: &str) -> Vec<i64> {
    let sql = format!(
        "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{count}'); {query}"
    );
    let job = Planner::new().cores(3).collect_results(true).plan(&sql).unwrap();
    Job::start(job.graph.clone(), JobOptions { cores: 3, pin: false, interval_ms: 5, ..JobOptions::default() }).wait().unwrap();

    let rows = job.results[0].ordered_rows().unwrap().unwrap();
    let values = rows.rows.column(0).as_primitive::<Int64Type>().values().iter();
    values.enumerate().flat_map(|(at, value)| vec![*value; rows.weights.get(at) as usize]).collect()
}

#[test]
fn bounded_input_is_sorted_when_it_has_ended() {
    assert!(shown(20_000, "SELECT n FROM t ORDER BY n DESC").into_iter().eq((1..=20_000).rev()));
    assert_eq!(shown(5, "SELECT n % 3 FROM t ORDER BY 1 DESC"), [2, 2, 1, 1, 0]);
    assert_eq!(shown(10, "SELECT n % 3 FROM t GROUP BY 1 ORDER BY sum(n)"), [2, 0, 1]);
    assert_eq!(shown(5, "SELECT n FROM t ORDER BY -n OFFSET 2"), [3, 2, 1]);
    assert_eq!(shown(5, "SELECT n FROM t WHERE n > 9 ORDER BY n"), [0_i64; 0]);
}

#[test]
fn a_top_n_is_shown_in_its_order() {
    assert_eq!(shown(9, "SELECT n, n % 2 AS odd FROM t ORDER BY odd, n DESC LIMIT 5"), [8, 6, 4, 2, 9]);
}

#[test]
fn input_that_never_ends_may_have_an_order_that_needs_no_sort() {
    for query in [
        "SELECT n FROM t ORDER BY n FETCH FIRST 3 ROWS WITH TIES",
        "SELECT n FROM t ORDER BY PROCTIME()",
        "CREATE MATERIALIZED VIEW v AS SELECT n FROM t GROUP BY n ORDER BY count(*)",
    ] {
        let sql = format!("CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen'); {query}");
        let job = Planner::new().plan(&sql).unwrap_or_else(|e| panic!("{query}: {e}"));
        assert!(job.graph.nodes.iter().all(|node| !node.name.contains("Sort")), "{query}");
    }
}
