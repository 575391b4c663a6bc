//! Which rows an expression sees, and in which order: partial expressions, empty totals, set-returning functions, and
//! `first_value` and `last_value`.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use serde::Serialize;
use tempfile::TempDir;
use tiderace_engine::Pipeline;
use tiderace_engine::error::Code;
use tiderace_engine::plan::batch::{BatchOptions, BatchSession, Reply};
use tiderace_engine::plan::{Planner, PreviousJob};
use tiderace_engine::runtime::{Job, JobOptions};

/// In `t`, row 2 has no number in `s` and a zero in `j`; `u` has no partner for it. `timed` has the rows of `steps`.
fn tables() -> (TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let table = |name: &str, columns: &str, format: &str, rows: &[&str]| {
        let path = folder.path().join(name);
        std::fs::write(&path, rows.join("\n")).unwrap();
        format!(
            "CREATE TABLE {name} ({columns}) WITH (connector = 'filesystem', path = '{}', format = '{format}');",
            path.display()
        )
    };

    let numbers = "id INT, j INT, s STRING, k STRING";
    let step = "id INT, state STRING, ts TIMESTAMP(3)";
    let steps = [
        "1,packed,2026-03-02 09:00:00",
        "1,shipped,2026-03-02 09:20:00",
        "1,delivered,2026-03-02 09:20:00",
        "1,arrived,2026-03-02 09:10:00",
    ];

    let changes = [r#"{"after":{"id":1,"v":8},"op":"c"}"#, r#"{"before":{"id":1,"v":8},"after":{"id":1,"v":5},"op":"u"}"#];
    let sql = [
        table("t", numbers, "csv", &["1,2,7,num", "2,0,x,text", "3,3,12,num"]),
        table("u", numbers, "csv", &["1,5,7,num", "3,6,12,num"]),
        table("steps", step, "csv", &steps),
        table("timed", &format!("{step}, WATERMARK FOR ts AS ts - INTERVAL '1' HOUR"), "csv", &steps),
        table("changes", "id INT, v INT, PRIMARY KEY (id) NOT ENFORCED", "debezium-json", &changes),
    ];

    let sql = sql.concat();
    (folder, sql)
}

fn lines(rows: &RecordBatch) -> impl Iterator<Item = String> {
    let line = |at| rows.columns().iter().map(|column| array_value_to_string(column, at).unwrap()).collect::<Vec<_>>().join(",");
    (0..rows.num_rows()).map(line)
}

fn sorted(lines: impl Iterator<Item = String>) -> String {
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines.join(";")
}

pub(super) fn in_job(sql: &str, cores: usize) -> Result<String, String> {
    let plan = Planner::new().cores(cores).collect_results(true).plan(sql).map_err(|error| error.to_string())?;
    // One epoch: a row that passes a condition only until the other table is read would reach the expression.
    let options = JobOptions { cores, pin: false, interval_ms: 3_600_000, ..JobOptions::default() };
    Job::start(plan.graph, options).wait().map_err(|error| error.to_string())?;
    let result = plan.results[0].rows().unwrap();
    let copies = |(at, line)| vec![line; usize::try_from(result.weights.get(at)).unwrap()];
    Ok(sorted(lines(&result.rows).enumerate().flat_map(copies)))
}

pub(super) fn in_query(sql: &str) -> Result<String, String> {
    let options = BatchOptions { cores: 1, memory_bytes: 256 << 20, home: None, stdin: None, config: Default::default() };
    let mut session = BatchSession::new(options).unwrap();
    let mut rows = Vec::new();
    for statement in session.parse(sql).map_err(|error| error.to_string())? {
        if let Reply::Rows(mut answer) = session.execute(&statement, &Arc::default()).map_err(|error| error.to_string())? {
            while let Some(batch) = answer.next_batch().map_err(|error| error.to_string())? {
                rows.extend(lines(&batch));
            }
        }
    }

    Ok(sorted(rows.into_iter()))
}

/// Runs each query over [`tables`], and reports all that have other rows.
fn check(cases: &[(&str, &str)], run: impl Fn(&str) -> Result<String, String>) {
    let (_files, tables) = tables();
    let failure = |(query, expected): &(&str, &str)| {
        let actual = run(&format!("{tables} {query}"));
        (actual.as_deref() != Ok(*expected)).then(|| format!("{query}\nexpected {expected}, got {actual:?}"))
    };
    let failures: Vec<String> = cases.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[rustfmt::skip]
const GUARDED: &[(&str, &str)] = &[
    ("SELECT id FROM t WHERE k = 'num' AND CAST(s AS INT) > 8", "3"),
    ("SELECT id FROM t WHERE j = 0 OR 6 / j > 2", "1;2"),
    ("SELECT j <> 0 AND 6 / j > 2 AS p FROM t", "false;false;true"),
    ("SELECT CASE WHEN j <> 0 THEN 6 / j > 2 ELSE false END AS p FROM t", "false;false;true"),
    ("SELECT 6 / j AS p FROM t WHERE upper(k) = 'NUM' AND 6 / j BETWEEN 1 AND 2", "2"),
    // Conditions above a step that drops rows.
    ("SELECT t.id FROM t JOIN u ON t.id = u.id WHERE CAST(t.s AS INT) > 8", "3"),
    ("SELECT n FROM (SELECT CAST(t.s AS INT) AS n FROM t JOIN u ON t.id = u.id) v WHERE n > 8", "12"),
    ("SELECT u.id, t.id AS other FROM u LEFT JOIN t ON t.id = u.id AND CAST(t.s AS INT) > 8", "1,;3,3"),
    ("SELECT t.id FROM t JOIN u ON t.id >= u.id WHERE (t.k = u.k AND CAST(t.s AS INT) > 8) OR (u.j = 9 AND t.s = 'y')", "3;3"),
    ("SELECT n FROM (SELECT CAST(s AS INT) AS n FROM t WHERE id IN (SELECT id FROM u)) v WHERE n > 8", "12"),
    ("SELECT s FROM (SELECT s FROM t GROUP BY s HAVING min(k) = 'num') v WHERE CAST(s AS INT) > 8", "12"),
    ("SELECT s FROM (SELECT s, max(j) OVER (PARTITION BY s) AS top FROM t) v WHERE top > 0 AND CAST(s AS INT) > 8", "12"),
    ("SELECT s FROM (SELECT s, generate_series(1, j) AS g FROM t) v WHERE CAST(s AS INT) < 8", "7;7"),
    ("SELECT t.id, u.id AS other FROM t LEFT JOIN u ON t.k = 'num' AND CAST(t.s AS INT) = u.j + 2", "1,1;2,;3,"),
    ("SELECT t.id FROM t LEFT JOIN u z ON z.j = t.j JOIN u ON t.id = u.id WHERE CAST(t.s AS INT) > 8", "3"),
    // Equalities that would become keys.
    ("SELECT t.id FROM t JOIN u ON t.id = u.id WHERE CAST(t.s AS INT) = u.j + 2", "1"),
    ("SELECT t.id FROM t JOIN u ON t.id = u.id JOIN u z ON z.id = u.id WHERE CAST(t.s AS INT) = u.j + 2", "1"),
    ("SELECT id FROM (SELECT t.id, CAST(t.s AS INT) AS n, u.j FROM t JOIN u ON t.id = u.id) v WHERE n = j + 2", "1"),
    ("SELECT t.id FROM t JOIN u ON t.j > u.j - 4 JOIN u z ON CAST(t.s AS INT) = z.j + 2", "1"),
    // Keys, and conditions that exclude rows.
    ("SELECT t.id FROM t JOIN u ON CAST(t.s AS INT) = u.j + 2 WHERE t.k = 'num'", "1"),
    ("SELECT t.id FROM t JOIN u ON CAST(t.s AS INT) = u.j + 2 AND t.k = u.k WHERE u.k = 'num'", "1"),
    ("SELECT t.id FROM t JOIN u ON CAST(t.s AS INT) = u.j + 2 WHERE t.j <> 0 AND 6 / t.j > 2", "1"),
    ("SELECT t.id FROM t JOIN u ON CAST(t.s AS INT) = u.j + 2 WHERE t.id IN (SELECT id FROM u)", "1"),
    ("SELECT t.id FROM t, u WHERE CAST(t.s AS INT) = u.j + 2 AND EXISTS (SELECT 1 FROM u z WHERE z.k = t.k)", "1"),
    ("SELECT t.id, u.id AS other FROM t LEFT JOIN u ON CAST(t.s AS INT) = u.j + 2 WHERE t.id NOT IN (SELECT id + 1 FROM u)", "1,1;3,"),
    ("SELECT t.id FROM t JOIN u ON CAST(t.s AS INT) = u.j + 2 JOIN u z ON z.id = u.id WHERE t.k IN (SELECT k FROM u)", "1"),
    ("SELECT t.id FROM u LEFT JOIN t ON CAST(t.s AS INT) = u.j + 2 WHERE t.k = 'num'", "1"),
    ("SELECT t.id FROM t FULL JOIN u ON CAST(t.s AS INT) = u.j + 2 WHERE t.k = 'num'", "1;3"),
    ("SELECT count(*) FROM t FULL JOIN u ON t.k = 'num' AND CAST(t.s AS INT) = u.j + 2", "4"),
    // The padded side of an outer join.
    ("SELECT v.id FROM (SELECT x.id, t.s FROM t x LEFT JOIN t ON t.id = x.id) v JOIN u ON u.id = v.id WHERE CAST(v.s AS INT) > 8", "3"),
    ("SELECT x.id FROM t x LEFT JOIN t ON t.id = x.id JOIN u ON u.id = x.id WHERE coalesce(CAST(t.s AS INT), 0) > 8", "3"),
    ("SELECT x.id FROM t x LEFT JOIN t ON t.j = x.id JOIN u ON u.id = x.id WHERE 6 / t.j IS NULL", "1"),
    // Subqueries.
    ("SELECT (SELECT max(n) FROM (SELECT id, CAST(s AS INT) AS n FROM t) v WHERE v.id = u.id) AS p FROM u", "12;7"),
    ("SELECT id FROM u WHERE EXISTS (SELECT 1 FROM t WHERE t.id = u.id AND CAST(t.s AS INT) = u.j + 2)", "1"),
    ("SELECT id FROM u WHERE EXISTS (SELECT 1 FROM t WHERE t.id = u.id GROUP BY t.j HAVING 6 / t.j > 2)", "1"),
    ("SELECT n FROM u, LATERAL (SELECT CAST(s AS INT) AS n FROM t WHERE t.id = u.id) v WHERE n > 8", "12"),
    ("SELECT CASE WHEN j <> 0 THEN (SELECT max(u.j / t.j) FROM u) END AS p FROM t", ";2;3"),
    ("SELECT CASE WHEN j <> 0 THEN (SELECT max(u.j) FROM u WHERE u.id = 6 / t.j) END AS p FROM t", ";;6"),
    ("SELECT CASE WHEN k = 'num' THEN CAST(s AS INT) IN (SELECT j + 2 FROM u) END AS p FROM t", ";false;true"),
    ("SELECT CASE WHEN j > 9 THEN (SELECT max(CAST(s AS INT)) FROM t) END AS p FROM u", ";"),
    ("SELECT CASE WHEN j > 5 THEN (SELECT max(CAST(s AS INT)) FROM u) END AS p FROM u", ";12"),
    ("SELECT coalesce(nullif(j, 2), (SELECT max(CAST(x.s AS INT)) FROM t x WHERE x.id = t.id)) AS p FROM t", "0;3;7"),
    ("SELECT id FROM t WHERE k = 'text' OR CAST(s AS INT) IN (SELECT j + 2 FROM u)", "1;2"),
    ("SELECT sum((SELECT max(CAST(x.s AS INT)) FROM t x WHERE x.id = t.id)) FILTER (WHERE k = 'num') AS p FROM t", "19"),
    ("SELECT id FROM t WHERE (SELECT max(CAST(x.s AS INT)) FROM t x WHERE x.id = t.id) > 8 AND id IN (SELECT id FROM u)", "3"),
    ("SELECT id FROM u WHERE EXISTS (SELECT 1 FROM t WHERE t.id = u.id
                                     AND (SELECT max(CAST(x.s AS INT)) FROM t x WHERE x.id = t.id) > 8)", "3"),
];

#[test]
fn a_job_casts_and_divides_only_the_rows_that_the_query_gives_it() {
    check(GUARDED, |sql| in_job(sql, 2));
}

#[test]
fn a_batch_query_casts_and_divides_only_the_rows_that_it_gives_it() {
    check(GUARDED, in_query);
}

#[test]
fn a_computed_nan_in_values_is_above_every_number() {
    let cases = [("SELECT p FROM (VALUES (-CAST('NaN' AS DOUBLE) > 0)) v(p)", "true")];
    check(&cases, |sql| in_job(sql, 1));
    check(&cases, in_query);
}

#[test]
fn the_select_list_is_computed_only_for_the_rows_within_the_limit() {
    let cases = [
        ("SELECT CAST(s AS INT) AS n FROM t ORDER BY j DESC LIMIT 2", "12;7"),
        ("SELECT j, 6 / j, CAST(s AS INT) + id FROM t ORDER BY 1 DESC LIMIT 1 OFFSET 1", "2,3,8"),
        ("SELECT sum(n) FROM (SELECT CAST(s AS INT) AS n FROM t ORDER BY k, id LIMIT 2) v", "19"),
        ("SELECT 6 / sum(j) AS p FROM t GROUP BY id ORDER BY sum(j) DESC LIMIT 2", "2;3"),
        ("SELECT j, CAST(s AS INT) + id FROM t ORDER BY j DESC LIMIT 1", "3,15"),
        ("SELECT CAST(s AS INT) + j AS n FROM t WHERE id < 3 LIMIT 1", "9"),
    ];
    check(&cases, |sql| in_job(sql, 1));
    check(&cases, in_query);
}

#[test]
fn a_job_tests_an_equality_that_can_fail_on_pairs_if_the_other_keys_are_unique() {
    let query =
        "SELECT t.id FROM t JOIN (SELECT id, max(j) AS j FROM u GROUP BY id) g ON t.id = g.id AND CAST(t.s AS INT) = g.j + 2";
    check(&[(query, "1")], |sql| in_job(sql, 2));
}

#[test]
fn a_key_that_fails_for_a_row_without_a_partner_names_a_rewrite() {
    let (_files, tables) = tables();
    let run = |query: &str| {
        let plan = Planner::new().collect_results(true).plan(&format!("{tables} {query}")).unwrap();
        Job::start(plan.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait().map(drop).unwrap_err()
    };

    let equality = "CAST(t.s AS INT) = u.j + 2";
    for (query, rows) in [
        ("SELECT t.id FROM t JOIN u ON t.k = u.k AND {}", "1"),
        ("SELECT t.id, u.id AS other FROM t LEFT JOIN u ON t.k = u.k AND {}", "1,1;2,;3,"),
        ("SELECT id FROM t WHERE NOT EXISTS (SELECT 1 FROM u WHERE t.k = u.k AND {})", "2;3"),
    ] {
        let failing = query.replace("{}", equality);
        for hint in [run(&failing).hint.unwrap(), in_query(&format!("{tables} {failing}")).unwrap_err()] {
            assert!(hint.contains("AS INT)` also for rows without a partner") && hint.contains("(a = b) IS TRUE"), "{hint}");
        }
        let rewritten = query.replace("{}", &format!("({equality}) IS TRUE"));
        check(&[(&rewritten, rows)], |sql| in_job(sql, 2));
        check(&[(&rewritten, rows)], in_query);
    }

    let unrelated = "SELECT CAST(t.s AS INT) FROM t JOIN u ON t.j <= u.j";
    for hint in [run(unrelated).hint.unwrap(), in_query(&format!("{tables} {unrelated}")).unwrap_err()] {
        assert!(!hint.contains("partner"), "{hint}");
    }
}

#[test]
fn a_division_on_the_padded_side_still_makes_an_inner_join() {
    let (_files, tables) = tables();
    let sink = "CREATE TABLE o (id INT) WITH (connector = 'filesystem', path = 'unused', format = 'csv');";
    let query = "SELECT x.id FROM t x LEFT JOIN t ON t.id = x.id JOIN u ON u.id = x.id WHERE 6 / t.j > 1 OR t.j / t.id = 1";
    // The sink takes only inserts.
    Planner::new().plan(&format!("{tables} {sink} INSERT INTO o {query}")).unwrap();
}

#[test]
fn a_decimal_that_is_never_null_keeps_its_type_and_its_fraction() {
    let cases = [
        ("SELECT coalesce(j * 0.25, 0.5) % 1 AS p FROM t", "0.00;0.50;0.75"),
        ("SELECT id FROM t WHERE NOT (coalesce(j * 0.25, 2.0) * 0 > 2.0)", "1;2;3"),
    ];
    check(&cases, |sql| in_job(sql, 1));
    check(&cases, in_query);
}

#[test]
fn a_row_that_the_query_gives_an_expression_still_fails() {
    let (_files, tables) = tables();
    let join = "SELECT t.id FROM t JOIN u ON t.id <= u.id WHERE CAST(t.s AS INT) > 8";
    for query in [join, "SELECT CASE WHEN j > 5 THEN (SELECT max(CAST(s AS INT)) FROM t) END AS p FROM u"] {
        let sql = format!("{tables} {query}");
        for result in [in_job(&sql, 1), in_query(&sql)] {
            assert!(result.as_ref().is_err_and(|error| error.contains("TR-2003")), "{query}: {result:?}");
        }
    }

    let skipping = tables.replacen("format = 'csv'", "format = 'csv', on_error = 'skip'", 1);
    assert_eq!(in_job(&format!("{skipping} {join}"), 1).unwrap(), "3");
}

#[test]
fn computed_columns_and_watermarks_can_call_conditional_functions() {
    let (_files, tables) = tables();
    let computed =
        "id INT, state STRING, ts TIMESTAMP(3), a AS coalesce(nullif(state, 'packed'), 'none'), b AS ifnull(nullif(id, 1), 0),
        c AS nvl2(state, 1, 6 / (id - 1)), at AS coalesce(ts, TIMESTAMP '2026-01-01 00:00:00'), WATERMARK FOR at AS coalesce(at, ts)";
    let tables = tables.replacen("id INT, state STRING, ts TIMESTAMP(3)", computed, 1);

    let sql = format!("{tables} SELECT a, b, c, minute(at) FROM steps WHERE state > 'e'");
    for result in [in_job(&sql, 1), in_query(&sql)] {
        assert_eq!(result.as_deref(), Ok("none,0,1,0;shipped,0,1,20"));
    }
}

#[test]
fn ifnull_and_nvl2_have_the_type_of_their_values() {
    let cases = [
        ("SELECT sum(ifnull(nullif(j, 0) * 0.1, 0)) + 0.1 + 0.00000000000000000001 AS p FROM t", "0.60000000000000000001"),
        ("SELECT max(nvl2(s, id * 5, 0)) AS p FROM t", "15"),
        ("SELECT max(ifnull(ts, TIMESTAMP '2026-01-01 00:00:00')) AS p FROM steps", "2026-03-02T09:20:00"),
    ];
    check(&cases, |sql| in_job(sql, 1));
    check(&cases, in_query);
}

#[test]
fn two_lists_on_one_value_keep_their_nulls_despite_a_cast() {
    let cases = [
        ("SELECT id NOT IN (j, NULL) AND id IN (1, 2) AS p FROM t", ";;false"),
        ("SELECT id NOT IN (NULL) OR id NOT IN (1, 2) AS p FROM t", ";;true"),
        ("SELECT id FROM t WHERE id IN (3, 1) AND id IN (j)", "3"),
        ("SELECT id FROM t WHERE id NOT IN (j) OR id NOT IN (3)", "1;2"),
    ];
    check(&cases, |sql| in_job(sql, 1));
    check(&cases, in_query);
}

#[test]
fn set_returning_functions_give_rows() {
    #[rustfmt::skip]
    let cases = [
        ("SELECT abs(generate_series(-1, 1))", "0;1;1"),
        ("SELECT 'n' || CAST(GENERATE_SERIES(1, 2) AS STRING), generate_series(1, 2) > 1", "n1,false;n2,true"),
        ("SELECT generate_series(1, 2), generate_series(1, 3)", ",3;1,1;2,2"),
        ("SELECT generate_series(1, generate_series(1, 2)) AS g", "1;1;2"),
        ("SELECT generate_series(1, id), count(*) FROM u GROUP BY generate_series(1, id)", "1,2;2,1;3,1"),
        ("SELECT generate_series(1, id) FROM u ORDER BY generate_series(1, id) LIMIT 3", "1;1;2"),
        ("SELECT id FROM u WHERE 2 IN (SELECT generate_series(1, id))", "3"),
        ("SELECT json_object_keys('{\"a\":1,\"b\":2}')", "a;b"),
        ("SELECT * FROM json_object_keys('{\"a\":1,\"b\":2}')", "a;b"),
        ("SELECT * FROM generate_series(3, 4) WITH ORDINALITY", "3,1;4,2"),
        ("SELECT * FROM TABLE(generate_series(3, 4))", "3;4"),
        ("SELECT cardinality(generate_series(1, 3)), generate_series(4, 5)[2], unnest(generate_series(6, 6))", "3,5,6"),
    ];
    check(&cases, |sql| in_job(sql, 1));
    check(&cases, in_query);
}

#[test]
fn first_and_last_values_follow_event_time_and_then_arrival() {
    #[rustfmt::skip]
    let cases = [
        ("SELECT first_value(state), last_value(state) FROM steps GROUP BY id", "packed,arrived"),
        ("SELECT first_value(state), last_value(state) FROM timed GROUP BY id", "packed,delivered"),
        ("SELECT last_value(nullif(state, 'arrived')) FROM steps", "delivered"),
        ("SELECT last_value(state ORDER BY PROCTIME()) FROM steps", "arrived"),
        ("SELECT last_value(state) FROM TUMBLE(timed, ts, INTERVAL '1' HOUR) GROUP BY window_start, window_end", "delivered"),
        ("SELECT last_value(state) FROM steps GROUP BY ROLLUP (id)", "arrived;arrived"),
        ("SELECT last_value(state) FROM u JOIN steps ON u.id = steps.id GROUP BY u.id", "arrived"),
        ("SELECT last_value(state) FROM u LEFT JOIN timed ON u.id = timed.id GROUP BY u.k", "delivered"),
        ("SELECT first_value(state), last_value(state) FROM (SELECT state FROM timed WHERE state < 'e'
                                                             UNION ALL SELECT state FROM timed WHERE state = 'packed') v", "packed,delivered"),
        ("CREATE STREAM s AS SELECT state, ts FROM timed; SELECT last_value(state) FROM s", "delivered"),
        ("SELECT (SELECT last_value(state) FROM steps WHERE steps.id = u.id) FROM u", ";arrived"),
        ("SELECT last_value(top) FROM (SELECT window_end, min(state) AS top FROM TUMBLE(timed, ts, INTERVAL '10' MINUTE)
                                       GROUP BY window_start, window_end) v", "delivered"),
        ("SELECT last_value(v) FROM changes GROUP BY id", "5"),
    ];

    for cores in [1, 3] {
        check(&cases, |sql| in_job(sql, cores));
    }
}

#[test]
fn first_and_last_values_of_rows_without_an_order_are_refused() {
    let (_files, tables) = tables();
    for query in [
        "SELECT last_value(v) FROM changes",
        "SELECT first_value(n) FROM (SELECT count(*) AS n FROM t GROUP BY k) v",
        "SELECT last_value(u.s) FROM t JOIN u ON t.id = u.id GROUP BY t.k",
    ] {
        assert_eq!(Planner::new().plan(&format!("{tables} {query}")).unwrap_err().0[0].code, Code::NoRowOrder, "{query}");
        Planner::new().plan(&format!("SET 'plan.version' = '1'; {tables} {query}")).unwrap();
    }
}

#[derive(Serialize)]
struct Number {
    x: i64,
}

const QUIET: &str =
    "CREATE TABLE a (x BIGINT) WITH (connector = 'memory'); CREATE TABLE b (x BIGINT) WITH (connector = 'memory');";

/// Pushes a row, and returns the rows of the view `v`.
fn push(pipeline: &Pipeline, table: &str, x: i64) -> String {
    let pushed = pipeline.input(table).unwrap().push_rows(&[Number { x }]).and_then(|()| pipeline.flush());
    pushed.map_or_else(|error| error.to_string(), |()| sorted(lines(&pipeline.rows("v").unwrap())))
}

#[test]
fn arrival_goes_on_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let sql = format!("{QUIET} CREATE MATERIALIZED VIEW v AS SELECT first_value(x) AS f, last_value(x) AS l FROM a");
    let builder = || Pipeline::builder(&sql).cores(1).checkpoint_interval(Duration::from_millis(200));
    let start = || builder().checkpoints(directory.path()).start().unwrap();
    let first = start();
    assert_eq!([push(&first, "a", 5), push(&first, "a", 9)], ["5,5", "5,9"]);

    first.checkpoint().unwrap();
    first.stop().unwrap();
    drop(first);
    assert_eq!(push(&start(), "a", 1), "5,1");
}

#[test]
fn a_total_without_input_fails_no_expression() {
    // Each view reads `a`, which gets the row 6, and `b`, which is quiet until it gets the row 2.
    #[rustfmt::skip]
    let cases = [
        ("SELECT x FROM a UNION ALL SELECT count(*) FROM b HAVING 6 / count(*) > 1", "6", "1;6"),
        ("SELECT x / (SELECT count(*) FROM b) AS p FROM a", "", "6"),
        ("SELECT (SELECT 12 / count(*) FROM b) AS p FROM a", "", "12"),
        ("SELECT 1.5 / (x * (SELECT count(*) FROM b)) > 0 AS p FROM a", "", "true"),
        ("SELECT x FROM a WHERE x / (SELECT count(*) FROM b) > 1", "", "6"),
        ("SELECT x / (SELECT n FROM counted) AS p FROM a", "", "6"),
        ("SELECT 6 / n AS p FROM (SELECT count(*) AS n FROM b UNION ALL SELECT x FROM a) v", "1", "1;6"),
        ("SELECT 6 / min(n) AS p FROM (SELECT count(*) AS n FROM b UNION ALL SELECT x FROM a) v", "1", "6"),
        ("SELECT x FROM a UNION ALL SELECT 6 / n FROM (SELECT count(*) AS n FROM b ORDER BY n LIMIT 1) v", "6", "6;6"),
        ("SELECT 6 / ((SELECT count(*) FROM b) + (SELECT count(*) FROM b WHERE x > 1)) AS p FROM a", "", "3"),
        // These can't fail, so nothing is withheld.
        ("SELECT (SELECT count(*) FROM b) / x AS p FROM a", "0", "0"),
        ("SELECT CASE WHEN n > 0 THEN x / n ELSE -1 END AS p FROM a, (SELECT count(*) AS n FROM b) v", "-1", "6"),
        ("SELECT x / nullif((SELECT count(*) FROM b), 0) IS NULL AS p FROM a", "true", "false"),
    ];

    for (at, (query, before, after)) in cases.into_iter().enumerate() {
        let view = if query.contains("counted") { "CREATE STREAM counted AS SELECT count(*) AS n FROM b;" } else { "" };
        let sql = format!("{QUIET} {view} CREATE MATERIALIZED VIEW v AS {query}");
        let pipeline = Pipeline::builder(&sql).cores(1 + at % 2).start().unwrap_or_else(|error| panic!("{query}: {error}"));
        pipeline.flush().unwrap_or_else(|error| panic!("{query}: {error}"));
        assert_eq!([push(&pipeline, "a", 6), push(&pipeline, "b", 2)], [before, after], "{query}");
    }
}

#[test]
fn a_row_that_divides_by_a_missing_group_waits_for_it() {
    const COUNT: &str = "(SELECT count(*) FROM b WHERE b.x = a.x)";

    let start = |query: &str, cores| {
        let sql = format!("{QUIET} CREATE MATERIALIZED VIEW v AS {}", query.replace('#', COUNT));
        Pipeline::builder(&sql).cores(cores).start().unwrap_or_else(|error| panic!("{query}: {error}"))
    };

    // `a` gets the row 6, and then `b`.
    #[rustfmt::skip]
    let cases = [
        ("SELECT x / # AS p FROM a", "", "6"),
        ("SELECT x FROM a WHERE x / # > 1", "", "6"),
        ("SELECT (SELECT 12 / count(*) FROM b WHERE b.x = a.x) AS p FROM a", "", "12"),
        ("SELECT x / #, (SELECT max(x) FROM b WHERE b.x = a.x + 1) IS NULL AS q FROM a", "", "6,true"),
        ("SELECT a.x / coalesce(n, 0) AS p FROM a LEFT JOIN (SELECT x, count(*) AS n FROM b GROUP BY x) c ON c.x = a.x", "", "6"),
        // These don't fail for that row, so it doesn't wait.
        ("SELECT CASE WHEN x > 9 THEN x / # ELSE -1 END AS p FROM a", "-1", "-1"),
        ("SELECT nullif(x, 6) / # IS NULL AS p FROM a", "true", "true"),
    ];

    for (at, (query, before, after)) in cases.into_iter().enumerate() {
        let pipeline = start(query, 1 + at % 2);
        assert_eq!([push(&pipeline, "a", 6), push(&pipeline, "b", 6)], [before, after], "{query}");
        pipeline.finish().unwrap_or_else(|error| panic!("{query}: {error}"));
    }

    let never = start("SELECT x / # AS p FROM a", 1);
    assert_eq!(push(&never, "a", 6), "");
    assert_eq!(never.finish().unwrap_err().code, Code::DivisionByZero);
}

#[test]
fn a_volatile_computed_column_has_one_value() {
    let table = "CREATE FUNCTION twice(x DOUBLE) RETURNS DOUBLE RETURN x + x;
        CREATE TABLE r (a AS id * 2, b AS random() + a, c AS twice(b), d AS -c, e AS b, p AS PROCTIME()) LIKE t;";
    let cases = [
        ("SELECT count(DISTINCT b - a), bool_and(c = 2 * b AND d = -c AND e = b), count(p) FROM r", "3,true,3"),
        ("SELECT id FROM r WHERE d = -2 * e", "1;2;3"),
    ];
    let declared = |sql: &str| sql.replace("SELECT", &format!("{table} SELECT"));
    check(&cases, |sql| in_job(&declared(sql), 2));
    check(&cases, |sql| in_query(&declared(sql)));
    check(&[(cases[1].0, "")], |sql| in_job(&format!("SET 'plan.version' = '1'; {}", declared(sql)), 1));
}

#[test]
fn listagg_has_the_same_order_in_jobs_and_queries() {
    let cases = [
        (
            "SELECT LISTAGG(s), listagg(DISTINCT k, '|'), listagg(s, '-') WITHIN GROUP (ORDER BY k DESC) FROM t",
            "12,7,x,num|text,x-12-7",
        ),
        ("SELECT coalesce(listagg(nullif(s, 'x')) FILTER (WHERE id < 3 OR j = 9), 'none') FROM t GROUP BY k", "7;none"),
        ("SELECT listagg(nullif(s, 'x'), '-') OVER (ORDER BY id) FROM t", "7;7;7-12"),
        ("SELECT listagg(s, '-') OVER (ORDER BY id ROWS 1 PRECEDING) FROM t", "7;7-x;x-12"),
    ];
    check(&cases, |sql| in_job(sql, 2));
    check(&cases, in_query);
}

#[test]
fn queries_count_a_distinct_pair_once() {
    let cases = [
        ("SELECT covar_samp(DISTINCT t.id, t.j), covar_samp(t.id, t.j) FROM t, u", "0.5,0.4"),
        ("SELECT covar_samp(DISTINCT t.id, t.j) FROM t, u GROUP BY t.k", ";1.0"),
        ("SELECT covar_samp(DISTINCT t.id, t.j) OVER (ORDER BY t.id RANGE 1 PRECEDING) FROM t, u", ";;-1.0;-1.0;1.5;1.5"),
    ];
    check(&cases, in_query);
}

#[test]
fn json_functions_keep_every_digit() {
    let (calls, values): (Vec<&str>, Vec<&str>) = [
        ("JSON_VALUE(d, '$.a' RETURNING DECIMAL(38, 0))", "123456789012345678901"),
        ("JSON_VALUE(d, '$.z[1]' RETURNING DECIMAL(20, 9) ERROR ON ERROR)", "123456789.987654321"),
        ("JSON_QUERY(d, '$.z')", "[10.50,123456789.987654321,-1E+999]"),
        ("JSON_QUERY(d, '$.z[0]' WITH WRAPPER)", "[10.50]"),
        ("JSON_QUERY(d, '$.z[0:2]' RETURNING ARRAY<STRING>)", "[10.50, 123456789.987654321]"),
        ("PARSE_JSON(d)['a']", "123456789012345678901"),
    ]
    .into_iter()
    .unzip();

    let json = r#"'{"z": [10.50, 123456789.987654321, -1E+999], "a": 12345678901234567890' || id || '}'"#;
    let query = format!("SELECT {} FROM (SELECT {json} AS d FROM t WHERE id = 1)", calls.join(", "));
    let values = values.join(",");
    let cases = [(query.as_str(), values.as_str())];
    check(&cases, |sql| in_job(sql, 1));
    check(&cases, |sql| in_job(&format!("SET 'sql.functions' = 'flink'; {sql}"), 1));
    check(&cases, in_query);
}

#[test]
fn plan_version_1_reads_json_as_serde_does() {
    let whole = r#" {"é\"" : [10.50,-0, 1e2 ,123456789012345678901,true,null,{ },[]],"":"\ud83d\ude00\/\n\\","k":1,"k":"],"} "#;
    let without_one = whole.char_indices().map(|(at, ch)| [&whole[..at], &whole[at + ch.len_utf8()..]].concat());
    let nested = [127, 128].map(|levels| "[".repeat(levels) + &"]".repeat(levels));
    let texts: Vec<String> = without_one.chain(nested).chain(["1e999", "7", ""].map(String::from)).collect();
    let parsed = |text: &String| text.parse::<serde_json::Value>().map(|value| value.to_string()).unwrap_or_default();
    let sql = format!("SET 'plan.version' = '1'; SELECT try_parse_json(d) FROM (VALUES ('{}')) v (d)", texts.join("'), ('"));
    assert_eq!(in_job(&sql, 1).unwrap(), sorted(texts.iter().map(parsed)));
}

#[test]
fn state_with_rounded_json_numbers_keeps_its_plan_version() {
    let (_files, tables) = tables();
    let sql = format!("{tables} SELECT json_value(s, '$') AS n, count(*) FROM t GROUP BY 1");
    let previous = PreviousJob::new(Planner::new().setting("plan.version", "1"), &sql);
    let resumed = Planner::new().diff(&sql, &previous).unwrap();
    assert!(resumed.is_unchanged());
    assert_eq!(resumed.plan.withheld_rules()[0].name(), "exact-json-numbers");
}
