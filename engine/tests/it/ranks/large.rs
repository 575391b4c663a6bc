//! State that is larger than memory, and results of many slices.

use super::generated::sessions;
use crate::data::Table;
use crate::larger_than_memory::check;

/// The watermark never comes, so all rows wait until the end.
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
    let (columns, gap) = ("SELECT right(s, 9), window_start, window_end FROM", "INTERVAL '20' SECOND");
    let sql = format!("CREATE VIEW w AS {WIDE}; {columns} SESSION(TABLE w PARTITION BY k, DESCRIPTOR(ts), {gap})");
    check(table(0), &sql, Some(&format!("{columns} {}", sessions(WIDE, "k", gap))), 1, 34);
}

#[test]
fn temporal_filter() {
    // Nothing is pushed below a stream, so the filter keeps the wide rows.
    let sql = format!("CREATE STREAM w AS {WIDE}; SELECT right(s, 9) FROM w WHERE ts > now()");
    check(table(1000), &sql, Some(&format!("SELECT right(s, 9) FROM {WIDE}")), 1, 35);
}
