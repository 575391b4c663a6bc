//! State that is larger than memory, and results of many slices.

use tiderace_engine::runtime::JobOptions;

use super::generated::sessions;
use crate::data::{Rng, Table, cut, run_with};
use crate::larger_than_memory::check;

/// The watermark never advances, so all rows wait until the end.
fn table(noise: usize) -> Table {
    let columns = ["k BIGINT 0..4000", "v BIGINT 0..1000000000", "ts TIMESTAMP step=5ms", "watermark ts 90s"].map(str::to_owned);
    Table::parse(&format!("t rows=17000 noise={noise}"), &columns)
}

/// Few rows fill the memory if they are wide.
const WIDE: &str = "(SELECT *, repeat(CAST(v AS VARCHAR), 60) AS s FROM t)";

#[test]
fn top_n() {
    let sql = format!(
        "SELECT k, right(s, 9), n FROM (SELECT *, rank() OVER (PARTITION BY k ORDER BY v) AS n FROM {WIDE}) WHERE n <= 2"
    );
    check(table(3000), &sql, None, 1, 31);
}

#[test]
fn over() {
    let sql = format!(
        "SELECT right(s, 9), sum(v) OVER (PARTITION BY k % 50 ORDER BY ts, v ROWS BETWEEN 2 PRECEDING AND 300 FOLLOWING) FROM {WIDE}"
    );
    check(table(0), &sql, None, 1, 32);
    check(table(0), &format!("SELECT right(s, 9), lag(v) OVER (PARTITION BY k ORDER BY v) FROM {WIDE}"), None, 1, 33);
}

#[test]
fn sessions_that_keep_their_rows() {
    let columns = "SELECT right(s, 9), window_start, window_end FROM";
    let gap = "INTERVAL '20' SECOND";
    let sql = format!("CREATE VIEW w AS {WIDE}; {columns} SESSION(TABLE w PARTITION BY k, DESCRIPTOR(ts), {gap})");
    check(table(0), &sql, Some(&format!("{columns} {}", sessions(WIDE, "k", gap))), 1, 34);
}

#[test]
fn temporal_filter() {
    // Nothing is pushed below a stream, so the filter keeps the wide rows.
    let sql = format!("CREATE STREAM w AS {WIDE}; SELECT right(s, 9) FROM w WHERE ts > now()");
    check(table(1000), &sql, Some(&format!("SELECT right(s, 9) FROM {WIDE}")), 1, 35);
}

/// Each row has a long key of its own, so whatever is left of a key fills the memory.
#[test]
fn what_the_watermark_bounds_is_forgotten() {
    let columns = ["v BIGINT 100000000..999999999", "ts TIMESTAMP step=1s", "watermark ts 1s"].map(str::to_owned);
    let tables = [Table::parse("t rows=5000", &columns)];
    let view = "SET 'state.require_bound' = 'true'; CREATE VIEW w AS SELECT *, repeat(CAST(v AS VARCHAR), 200) AS s FROM t";
    for query in [
        "SELECT sum(v) OVER (PARTITION BY s ORDER BY ts RANGE INTERVAL '5' SECOND PRECEDING) FROM w",
        "SELECT sum(v) OVER (PARTITION BY s, window_end) FROM TUMBLE(w, ts, INTERVAL '5' SECOND)",
        "SELECT v FROM TUMBLE(w, ts, INTERVAL '5' SECOND) QUALIFY rank() OVER (PARTITION BY s, window_end ORDER BY v) = 1",
        "SELECT sum(DISTINCT v) FROM w GROUP BY s, SESSION(ts, INTERVAL '5' SECOND) ALLOW LATENESS INTERVAL '5' SECOND",
    ] {
        let options = JobOptions { memory_bytes: 8 << 20, interval_ms: 1, poll_rows: 1, ..JobOptions::default() };
        let input = vec![cut(&tables[0], &mut Rng::new(1))];
        let (rows, _) =
            run_with(&tables, input, &format!("{view}; {query}"), 36, options).unwrap_or_else(|e| panic!("{query}: {e}"));
        assert_eq!(rows.values().sum::<i64>(), 5000, "{query}");
    }
}
