//! Machine-generated SQL: thousands of terms, columns, branches and views. Planning time grows no faster than the text, and the
//! rows are those of the same query written by hand.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use tiderace_engine::error::Code;
use tiderace_engine::plan::Planner;

use crate::data::{Rng, Table, cut, run};
use crate::slt::batch_rows;

/// `count` texts, joined.
fn list(count: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(separator)
}

fn table(columns: usize, kind: &str) -> String {
    format!(
        "CREATE TABLE t (id BIGINT, k STRING, {}) WITH ('connector' = 'datagen');\n",
        list(columns, ", ", |n| format!("c{n} {kind}"))
    )
}

/// `count` views, each on the one before; `{}` in `query` is what it reads.
fn views(count: usize, query: &str) -> String {
    let mut sql = table(5, "BIGINT");
    for n in 0..count {
        let below = if n == 0 { "t".to_owned() } else { format!("v{}", n - 1) };
        let _ = writeln!(sql, "CREATE VIEW v{n} AS {};", query.replace("{}", &below));
    }
    sql + &format!("SELECT * FROM v{};", count - 1)
}

/// A kind of SQL that can be generated at any length.
type Kind = (&'static str, usize, fn(usize) -> String);

/// The name, a length that takes measurable time, and the generator.
const KINDS: &[Kind] = &[
    ("OR over one column", 200, |n| {
        table(1, "BIGINT") + "SELECT k FROM t WHERE " + &list(n, " OR ", |n| format!("id = {n}")) + ";"
    }),
    ("OR of patterns", 100, |n| {
        table(1, "BIGINT") + "SELECT id FROM t WHERE " + &list(n, " OR ", |n| format!("k LIKE '%x{n}%'")) + ";"
    }),
    ("AND", 100, |n| table(2, "BIGINT") + "SELECT k FROM t WHERE " + &list(n, " AND ", |n| format!("c{} <> {n}", n % 2)) + ";"),
    ("a sum of products", 100, |n| {
        table(2, "BIGINT") + "SELECT " + &list(n, " + ", |n| format!("c{} * {n}", n % 2)) + " AS x FROM t;"
    }),
    ("texts joined", 100, |n| table(2, "STRING") + "SELECT " + &list(n, " || ", |n| format!("c{}", n % 2)) + " AS x FROM t;"),
    ("functions in each other", 40, |n| {
        format!(
            "{}SELECT {}k{} AS x FROM t;",
            table(1, "BIGINT"),
            "replace(".repeat(n),
            list(n, "", |n| format!(", 'a{n}', 'b')"))
        )
    }),
    ("CASE in each other", 40, |n| {
        let cases = list(n, "", |n| format!("CASE WHEN id = {n} THEN {n} ELSE "));
        format!("{}SELECT {cases}0{} AS x FROM t;", table(1, "BIGINT"), " END".repeat(n))
    }),
    ("branches of a CASE", 100, |n| {
        table(1, "BIGINT") + "SELECT CASE " + &list(n, " ", |n| format!("WHEN id = {n} THEN 'v{n}'")) + " END AS x FROM t;"
    }),
    ("equal items", 400, |n| table(1, "BIGINT") + "SELECT " + &list(n, ", ", |_| "id + 1".into()) + " FROM t;"),
    ("NOT IN", 400, |n| table(1, "BIGINT") + "SELECT k FROM t WHERE id NOT IN (" + &list(n, ", ", |n| n.to_string()) + ");"),
    ("UNION ALL", 30, |n| table(20, "BIGINT") + &list(n, " UNION ALL ", |n| format!("SELECT * FROM t WHERE id = {n}")) + ";"),
    ("views on each other", 20, |n| views(n, "SELECT id + 1 AS id, k, c0 FROM {} WHERE c0 > 1")),
    ("statements", 15, |n| {
        list(n, "\n", |n| {
            format!(
                "CREATE TABLE s{n} (a BIGINT) WITH ('connector' = 'datagen'); CREATE TABLE o{n} (a BIGINT) WITH ('connector' = 'blackhole');
                 INSERT INTO o{n} SELECT a + 1 FROM s{n};"
            )
        })
    }),
    ("computed columns on each other", 100, |n| {
        let columns = list(n, "", |n| format!(", c{} AS c{n} + 1", n + 1));
        format!("CREATE TABLE t (c0 BIGINT{columns}) WITH ('connector' = 'datagen'); SELECT c{n} FROM t;")
    }),
];

fn time(sql: &str) -> Duration {
    let start = Instant::now();
    Planner::new().plan(sql).unwrap_or_else(|errors| panic!("{errors}"));
    start.elapsed()
}

#[test]
fn planning_takes_time_by_the_length_of_the_text() {
    for (name, length, text) in KINDS {
        let short = text(*length);
        let long = text(4 * length);
        // Four times the text should take four times as long; a quadratic pass would take sixteen. Measure repeatedly, since the
        // machine may be busy at times.
        let ratios = (0..20).map(|_| time(&long).as_secs_f64() / time(&short).as_secs_f64());
        let mut seen = Vec::new();
        let is_right = ratios.inspect(|ratio| seen.push(*ratio)).any(|ratio| ratio < 9.0);
        assert!(is_right, "{name}: {length} and {} take times whose ratio is {seen:.1?}", 4 * length);
    }
}

#[test]
fn views_that_double_with_each_level_are_refused_at_once() {
    let start = Instant::now();
    let errors = Planner::new().plan(&views(60, "SELECT * FROM {} UNION ALL SELECT * FROM {}")).unwrap_err();
    assert_eq!(errors.0[0].code, Code::QueryTooLarge, "{errors}");
    assert!(start.elapsed() < Duration::from_secs(60), "{:?}", start.elapsed());
}

#[test]
fn what_stands_for_itself_twice_is_planned_once() {
    // Written out, the last of each has 2^50 terms.
    let columns = list(50, "", |n| format!(", c{} AS c{n} % 7 + c{n} % 5", n + 1));
    time(&format!("CREATE TABLE t (c0 BIGINT{columns}) WITH ('connector' = 'datagen'); SELECT c50 FROM t WHERE c50 > 3;"));
    time(&views(50, "SELECT c0 % 7 + c0 % 5 AS c0 FROM {}").replace("FROM v49;", "FROM v49 WHERE c0 > 3;"));
}

/// Equivalent long and short queries over `t (k, v, s, d)`.
fn same() -> Vec<(&'static str, String, String)> {
    let nested = |count: usize, last: &str| {
        list(count, "", |n| format!("CASE WHEN v = {n} THEN {n} * 2 ELSE ")) + last + &" END".repeat(count)
    };
    let one_of = |count: usize| format!("v >= 0 AND v < {count}");

    vec![
        ("a sum", list(300, " + ", |_| "v".into()), "v * 300".into()),
        (
            "a sum of other things",
            list(300, " + ", |n| format!("coalesce(v, {n}) - {n}")),
            "CASE WHEN v IS NULL THEN 0 ELSE v * 300 - 44850 END".into(),
        ),
        ("a sum of doubles", list(200, " + ", |_| "CAST(v AS DOUBLE)".into()), "CAST(v AS DOUBLE) * 200".into()),
        ("texts", list(100, " || ", |_| "s".into()), "CASE WHEN s IS NULL THEN NULL ELSE repeat(s, 100) END".into()),
        ("texts and numbers", list(100, " || ", |n| if n % 2 == 0 { "s".into() } else { "v".into() }), {
            "CASE WHEN v IS NULL OR s IS NULL THEN NULL ELSE repeat(concat(s, CAST(v AS STRING)), 50) END".into()
        }),
        ("functions", "abs(-".repeat(100) + "v" + &")".repeat(100), "abs(v)".into()),
        ("CASE", nested(120, "-1"), format!("CASE WHEN {} THEN v * 2 ELSE -1 END", one_of(120))),
        // A branch is not evaluated for rows that don't take it: here it would divide by zero.
        ("CASE over what may fail", nested(120, "CASE WHEN v < 0 THEN 100 / v ELSE NULL END"), {
            format!("CASE WHEN {} THEN v * 2 WHEN v < 0 THEN 100 / v ELSE NULL END", one_of(120))
        }),
        ("OR", list(100, " OR ", |n| format!("v = {n}")), one_of(100)),
        (
            "OR over what may fail",
            format!("v = 0 OR 100 / v > 200 OR {}", list(100, " OR ", |n| format!("v = {n} AND k > 1"))),
            { format!("v = 0 OR {} AND k > 1", one_of(100)) },
        ),
        ("AND", list(100, " AND ", |n| format!("v <> {n}")), format!("NOT ({})", one_of(100))),
    ]
}

#[test]
fn long_expressions_have_the_values_of_short_ones() {
    let columns = ["k BIGINT 0..5 null=5", "v BIGINT -40..150 null=5", "s STRING words=5 null=5", "d DOUBLE -40..40 null=5"];
    let tables = [Table::parse("t rows=300 seed=3", &columns.map(str::to_owned))];

    let mut rng = Rng::new(17);
    for (at, (name, long, short)) in same().into_iter().enumerate() {
        for (form, query) in [
            ("selected", "SELECT k, {} AS x FROM t"),
            ("grouped", "SELECT {} AS x, count(*) AS n FROM t GROUP BY {}"),
            ("counted", "SELECT k, count({}) AS n FROM t GROUP BY k"),
        ] {
            let expected = batch_rows(&tables, &query.replace("{}", &short).replace("STRING", "VARCHAR"))
                .unwrap_or_else(|e| panic!("{name}: {e}"));
            let sql = query.replace("{}", &format!("({long})"));
            let got = run(&tables, vec![cut(&tables[0], &mut rng)], &sql, 2, 70_000 + at as u64)
                .unwrap_or_else(|e| panic!("{name}, {form}: {e}"));
            assert_eq!(got, expected, "{name}, {form}");
        }
    }
}
