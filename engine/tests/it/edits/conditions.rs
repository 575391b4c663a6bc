//! Conditions and expressions count where they are written, not where the optimizer runs them.

use super::verdicts::{check, ends_like_the_last};

const TOTALS: &str = "o: SELECT k, sum(v) AS a FROM t GROUP BY k";
const HAVING: &str = "o: SELECT k, sum(v) AS a FROM t WHERE v > 0 GROUP BY k HAVING k <> 1";

#[test]
fn a_condition_after_a_grouping_is_not_removed_or_replaced_without_consent() {
    let outer = |inner: &str| format!("o: SELECT * FROM ({inner}) WHERE k <> 1");
    let windows = "SELECT k, sum(v) AS a FROM TUMBLE(t, ts, INTERVAL '5' SECOND) GROUP BY k, window_end";
    let branches =
        "o: SELECT k, sum(v) AS a FROM t GROUP BY k HAVING k <> 1 UNION ALL SELECT k, sum(x) FROM u GROUP BY k HAVING k<>1";

    check(&[
        (HAVING, " HAVING k <> 1", "", "keep partial partial"),
        (HAVING, "k <> 1", "k <> 2", "keep partial partial"),
        (HAVING, "v > 0 GROUP BY k HAVING k <> 1", "v > 1 GROUP BY k", "keep partial partial"),
        (&outer("SELECT * FROM g"), " WHERE k <> 1", "", "keep partial partial"),
        (&outer(windows), " WHERE k <> 1", "", "keep partial partial"),
        (&outer("SELECT DISTINCT k, v FROM t"), " WHERE k <> 1", "", "keep partial partial"),
        (&outer("SELECT k FROM t UNION SELECT k FROM u"), " WHERE k <> 1", "", "keep keep partial partial"),
        (&outer("SELECT * FROM g"), "CREATE VIEW g", "CREATE MATERIALIZED VIEW g", "keep partial partial partial"),
        (branches, " HAVING k<>1", "", "keep keep keep partial partial"),
        (
            "o: SELECT k, v, count(*) AS n FROM t GROUP BY k, v HAVING k <> 1",
            "GROUP BY k, v HAVING k",
            "GROUP BY v, k HAVING v",
            "keep partial partial",
        ),
    ]);
}

#[test]
fn a_condition_before_a_grouping_still_applies_from_now_on() {
    let before = "o: SELECT k, sum(v) AS a FROM t WHERE k <> 1 GROUP BY k";
    check(&[
        (before, " WHERE k <> 1", "", "keep forward forward"),
        (TOTALS, "GROUP BY", "WHERE k <> 1 GROUP BY", "keep forward forward"),
        (HAVING, "v > 0", "k > 0", "keep forward forward"),
        (HAVING, "v > 0 GROUP BY k HAVING k <> 1", "v > 1 AND k <> 1 GROUP BY k", "keep forward forward"),
        (
            HAVING,
            "t WHERE v > 0 GROUP BY k HAVING k <> 1",
            "t AS x WHERE x.k > 0 GROUP BY x.k HAVING 1 <> x.k",
            "keep forward forward",
        ),
        (before, "WHERE k <> 1 GROUP BY k", "GROUP BY k HAVING k <> 1", "keep keep keep"),
    ]);
}

#[test]
fn an_added_condition_leaves_the_state_before_it_as_it_is() {
    let windows = "o: SELECT k, sum(v) AS a FROM TUMBLE(t, ts, INTERVAL '5' SECOND) GROUP BY k, window_end";
    check(&[
        (TOTALS, "GROUP BY k", "GROUP BY k HAVING k <> 1", "keep keep rebuild"),
        (HAVING, "k <> 1", "k <> 1 AND k <> 2", "keep keep rebuild"),
        (windows, "window_end", "window_end HAVING k <> 1", "keep keep forward"),
        ("o: SELECT * FROM g", "FROM g", "FROM g; p: SELECT * FROM g WHERE k <> 1", "keep keep keep rebuild"),
    ]);
}

#[test]
fn an_added_condition_gives_the_rows_of_the_new_sql() {
    let having = format!("{TOTALS} HAVING k > 3");
    let inferred = "o: SELECT g.k, total, s FROM g JOIN t ON g.k = t.k";
    let of_joins = "o: SELECT a.k, count(*) AS n FROM t a JOIN t b ON a.k = b.v GROUP BY a.k";
    let top = "o: SELECT * FROM (SELECT k, v FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) <= 2)";
    let stricter =
        |query: &str, condition: &str| [query.to_owned(), format!("{query} {condition}"), format!("{query} {condition}")];

    for queries in [
        [TOTALS.to_owned(), having.clone(), TOTALS.to_owned()],
        [having.clone(), format!("{having} AND k <> 7"), format!("{having} AND k <> 9")],
        stricter(inferred, "WHERE t.k > 3"),
        stricter(of_joins, "HAVING a.k > 3"),
        stricter(top, "WHERE k > 3"),
    ] {
        ends_like_the_last(queries.each_ref().map(String::as_str), [2, 1, 2]);
    }
}

#[test]
fn an_aggregate_keeps_its_value_only_if_the_steps_after_it_stay() {
    let least = "o: SELECT k, min(v) * 100 AS a FROM t GROUP BY k";
    let above = "o: SELECT k, sum(v) AS a FROM t GROUP BY k HAVING sum(v) > 5";
    let nested = "o: SELECT sum(total) * 2 AS a FROM g";
    let narrow =
        "CREATE TABLE r (k INT, a INT) WITH ('connector' = 'blackhole'); INSERT INTO r SELECT k, min(v) FROM t GROUP BY k";

    check(&[
        (least, "min(v) * 100", "min(v * 100)", "keep partial partial"),
        (least, "min(v) * 100", "min(v * 10) * 10", "keep partial partial"),
        (
            above,
            "sum(v) AS a FROM t GROUP BY k HAVING sum(v) > 5",
            "sum(v * 2) AS a FROM t GROUP BY k HAVING sum(v * 2) > 10",
            "keep partial partial",
        ),
        (
            nested,
            "* 2 AS a FROM g",
            "AS a FROM (SELECT k, sum(v * 2) AS total FROM t GROUP BY k)",
            "keep partial partial partial",
        ),
        (least, "min(v)", "min(v + 1)", "keep forward forward"),
        (above, "sum(v)", "sum(v * 2)", "keep forward forward"),
        (nested, "sum(v)", "sum(v + 1)", "keep forward forward forward"),
        (narrow, "min(v)", "min(v + w)", "keep forward forward"),
        ("o: SELECT k, sum(v) - max(v) AS a FROM t GROUP BY k", "(v)", "(v * 2)", "keep forward forward"),
    ]);
}
