//! Numbers: which type and value an expression has, in a job and in a query over a view. The types are those of the guide's own table.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Decimal128Array, Float32Array, Float64Array, Int32Array, Int64Array, RecordBatch, StringViewArray};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::MemoryInput;
use tiderace_engine::error::Code;
use tiderace_engine::plan::{Edition, Planner, ViewQuery};
use tiderace_engine::runtime::{Job, JobOptions};
use tiderace_engine::sql::types::sql_name;
use tiderace_engine::time::Zone;

use crate::data::{Rng, cut, run};
use crate::random::table;
use crate::slt::batch_rows;

const GUIDE: &str = include_str!("../../../../docs/reference/numbers.md");

/// The row that the guide's table is about, and a text.
fn row() -> RecordBatch {
    let d = Decimal128Array::from(vec![250]).with_precision_and_scale(10, 2).unwrap();
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("i", Arc::new(Int32Array::from(vec![7]))),
        ("n", Arc::new(Int64Array::from(vec![3]))),
        ("d", Arc::new(d)),
        ("r", Arc::new(Float32Array::from(vec![0.1]))),
        ("x", Arc::new(Float64Array::from(vec![0.25]))),
        ("s", Arc::new(StringViewArray::from(vec![" 1.5e1 "]))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true))).unwrap()
}

/// Type and value of each column of one row.
fn cells(rows: &RecordBatch) -> Vec<(String, String)> {
    assert_eq!(rows.num_rows(), 1, "{rows:?}");
    let options = FormatOptions::default().with_null("NULL");
    let shown = |column: &ArrayRef| ArrayFormatter::try_new(column, &options).unwrap().value(0).to_string();
    rows.schema().fields().iter().zip(rows.columns()).map(|(field, column)| (sql_name(field), shown(column))).collect()
}

/// The results of expressions in a job, and in a query over its view.
fn both(name: &str, exprs: &[&str]) -> (Vec<(String, String)>, Vec<(String, String)>) {
    let input = MemoryInput::with_splits(row().schema(), vec![vec![DeltaBatch::append(row())]]).unwrap();
    let _name = input.register(name).unwrap();
    let list: Vec<String> = exprs.iter().enumerate().map(|(at, expr)| format!("{expr} AS c{at}")).collect();
    let list = list.join(", ");
    let sql = format!(
        "CREATE TABLE t (i INT, n BIGINT, d DECIMAL(10, 2), r REAL, x DOUBLE, s STRING) WITH (connector = 'memory', 'name' = '{name}');
         CREATE MATERIALIZED VIEW v AS SELECT * FROM t;
         SELECT {list} FROM t;"
    );

    let job = Planner::new().cores(1).collect_results(true).plan(&sql).unwrap_or_else(|e| panic!("{sql}\n{e}"));
    Job::start(job.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait().unwrap_or_else(|e| panic!("{e}"));

    let query = ViewQuery::plan(&job.views, Zone::UTC, &format!("SELECT {list} FROM v")).unwrap_or_else(|e| panic!("{e}"));
    let asked = query.run(Duration::from_secs(10)).unwrap_or_else(|e| panic!("{e}"));
    (cells(&job.results[0].rows().unwrap().rows), cells(&asked))
}

fn check(name: &str, expected: &[(&str, &str, &str)]) {
    let exprs: Vec<&str> = expected.iter().map(|(expr, ..)| *expr).collect();
    let (job, query) = both(name, &exprs);
    let mut wrong = Vec::new();
    for (at, (expr, kind, value)) in expected.iter().enumerate() {
        for (place, (have, shown)) in [("job", &job[at]), ("query", &query[at])] {
            if !kind.is_empty() && have != kind || shown != value {
                wrong.push(format!("{place}: {expr} is {have} {shown}, not {kind} {value}"));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn types_and_values_are_those_of_the_guide() {
    let lines = GUIDE.lines().filter(|line| line.starts_with("| `"));
    let rows: Vec<(&str, &str, &str)> = lines
        .map(|line| {
            let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(|cell| cell.trim().trim_matches('`')).collect();
            let [expr, kind, value] = cells.as_slice() else { panic!("{line}") };
            (*expr, *kind, *value)
        })
        .collect();
    assert!(rows.len() > 40, "the table is there");

    let is_aggregate = |row: &&(&str, &str, &str)| ["sum(", "avg("].iter().any(|name| row.0.starts_with(name));
    check("numbers-guide", &rows.iter().filter(|row| !is_aggregate(row)).copied().collect::<Vec<_>>());
    check("numbers-guide-aggregates", &rows.iter().filter(is_aggregate).copied().collect::<Vec<_>>());
}

#[test]
fn the_sign_of_a_nan_or_a_zero_does_not_matter_in_comparisons() {
    for (name, column, kind) in [("double", "x", "DOUBLE"), ("real", "r", "REAL"), ("constant", "CAST(2 AS DOUBLE)", "DOUBLE")] {
        let nan = format!("({column} * CAST('NaN' AS {kind}))");
        let minus_nan = format!("(-{nan})");
        let minus_zero = format!("(-({column} - {column}))");
        let holding = [
            format!("{minus_nan} > {column}"),
            format!("{minus_nan} = {nan}"),
            format!("{minus_nan} NOT BETWEEN CAST('-Infinity' AS {kind}) AND 1 AND {minus_nan} BETWEEN 1 AND {nan}"),
            format!("[{minus_nan}] = [{nan}]"),
            format!("least({minus_nan}, {column}) = {column}"),
            format!("greatest({minus_nan}, {column}) = {nan}"),
            format!("{minus_nan} IN (1, 2, 3, CAST('NaN' AS {kind}))"),
            format!("{minus_zero} IN (1, 2, 3, 0)"),
            format!("NULLIF({minus_zero}, 0) IS NULL"),
            format!("CASE {minus_zero} WHEN 1 THEN false WHEN 0 THEN true END"),
            format!("array_contains([{nan}], {minus_nan}) AND array_position([{column} - {column}], {minus_zero}) = 1"),
            format!("array_sort([{minus_nan}, {column}])[1] = {column} AND array_max([{minus_nan}, {column}]) = {nan}"),
            format!("cardinality(array_remove(array_distinct([{nan}, {minus_nan}, {minus_zero}]), {column} - {column})) = 1"),
        ];
        check(&format!("numbers-signs-{name}"), &Vec::from_iter(holding.iter().map(|expr| (expr.as_str(), "", "true"))));
    }
}

/// Values of PostgreSQL, or of exact arithmetic.
#[test]
fn values_are_those_of_postgresql() {
    check(
        "numbers-values",
        &[
            // A double combined with a decimal literal.
            ("x * 1e-20 > 0.0", "", "true"),
            ("x * 1e-20 = 0.0", "", "false"),
            ("x * 1e-20 BETWEEN 0.0 AND 0.1", "", "true"),
            ("x NOT IN (0.1, 0.25)", "", "false"),
            ("x * 1e-300 > 1e-301", "", "true"),
            ("NULLIF(x * 1e-20, 0.0) IS NULL", "", "false"),
            ("GREATEST(x * 1e-20, 0.0) > 0", "", "true"),
            ("CASE x WHEN 0.25 THEN 'a' ELSE 'b' END", "", "a"),
            ("CASE WHEN i = 7 THEN x * 1e-20 ELSE 0.5 END > 0", "", "true"),
            ("MAP['a', x, 'b', 0.5]['b']", "DOUBLE", "0.5"),
            ("d / x", "DOUBLE", "10.0"),
            ("d > x", "", "true"),
            ("x * 12e9 = 3e9", "", "true"),
            ("x * 12e9 / 1e9", "DOUBLE", "3.0"),
            // Exponent literals combined with integers and decimals.
            ("CAST(n * 1e3 AS BIGINT)", "BIGINT", "3000"),
            ("n < 1e1", "", "true"),
            ("n + 1E2", "", "103"),
            ("d * 1e2", "DECIMAL(14, 2)", "250.00"),
            ("d / 1e2", "", "0.025000"),
            ("d / CASE WHEN n > 1 THEN 1e2 END", "", "0.025000"),
            ("x / 1e50 > 0.0", "", "true"),
            ("-1.5e2", "", "-150"),
            ("1e38", "DOUBLE", "1e38"),
            ("1e-400", "DOUBLE", "0.0"),
            (".5", "DECIMAL(1, 1)", "0.5"),
            ("5.", "DECIMAL(1, 0)", "5"),
            ("123456789012345678901234567890123456789 > 1", "", "true"),
            ("0x10 + n", "BIGINT", "19"),
            ("9223372036854775808 - 1", "", "9223372036854775807"),
            // Quotients.
            ("n * 1.0 / 1000000", "", "0.0000030000000000"),
            ("round(n * 2.0 / 9, 6)", "", "0.666667"),
            ("round(-n * 2.0 / 9, 6)", "", "-0.666667"),
            ("d / 0.03", "", "83.333333"),
            ("(d / 3) * (d / 3) < 1", "", "true"),
            ("round(d / i / i / i / i, 10)", "", "0.0010412328"),
            ("d / i * n", "", "1.0714285714287"),
            // Casts.
            ("CAST(2.7 AS INT)", "INT", "3"),
            ("CAST(-2.5 AS BIGINT)", "BIGINT", "-3"),
            ("CAST(d AS INT)", "INT", "3"),
            ("CAST(x * 6 AS INT)", "INT", "2"),
            ("CAST(x * 14 AS SMALLINT)", "SMALLINT", "4"),
            ("CAST(s AS DOUBLE)", "DOUBLE", "15.0"),
            ("CAST(s AS DECIMAL(5, 1))", "DECIMAL(5, 1)", "15.0"),
            ("CAST(' 42 ' AS INT)", "INT", "42"),
            ("TRY_CAST('1e3' AS INT)", "INT", "NULL"),
            ("TRY_CAST(1e300 AS DECIMAL(5, 1))", "DECIMAL(5, 1)", "NULL"),
            ("CAST(CAST(0.1 AS DOUBLE) + CAST(0.2 AS DOUBLE) AS DECIMAL(20, 17))", "", "0.30000000000000000"),
            ("CAST(r AS DECIMAL(10, 8))", "", "0.10000000"),
            ("CAST(123456789.123456789 AS DOUBLE)", "DOUBLE", "123456789.12345679"),
            ("d = '2.5'", "", "true"),
            ("d = '2.501'", "", "false"),
            // Functions.
            ("ceil(99.99)", "DECIMAL(3, 0)", "100"),
            ("floor(-0.5)", "DECIMAL(1, 0)", "-1"),
            ("ceil(-0.5)", "", "0"),
            ("trunc(-12.99)", "", "-12"),
            ("trunc(1299.5, -2)", "", "1200"),
            ("round(2.5)", "", "3"),
            ("round(-2.45, 1)", "", "-2.5"),
            ("mod(-5.5, 2)", "", "-1.5"),
            ("power(2.0, -1)", "DOUBLE", "0.5"),
            ("sqrt(6.25)", "DOUBLE", "2.5"),
        ],
    );
}

#[test]
fn unions_and_values_have_one_type_for_a_column() {
    for (sql, expected) in [
        ("SELECT min(y) AS y FROM (SELECT x * 1e-20 AS y FROM t UNION ALL SELECT 0.5 AS y FROM t) u", "0.0000000000000000000025"),
        ("SELECT min(y) AS y FROM (SELECT 0.5 AS y FROM t UNION ALL SELECT x * 1e-20 AS y FROM t) u", "0.0000000000000000000025"),
        ("SELECT min(y) AS y FROM (VALUES (0.5), (CAST('1e-20' AS DOUBLE))) AS u (y)", "1e-20"),
        ("SELECT max(y) AS y FROM (VALUES (0.5), (1e3)) AS u (y)", "1000.0"),
        ("SELECT count(*) AS y FROM t HAVING sum(x * 1e-20) > 0.0", "1"),
        ("SELECT count(*) FILTER (WHERE x * 1e-20 > 0.0) AS y FROM t", "1"),
    ] {
        let name = format!("numbers-union-{}", sql.len());
        let input = MemoryInput::with_splits(row().schema(), vec![vec![DeltaBatch::append(row())]]).unwrap();
        let _name = input.register(&name).unwrap();
        let sql = format!(
            "CREATE TABLE t (i INT, n BIGINT, d DECIMAL(10, 2), r REAL, x DOUBLE, s STRING) WITH (connector = 'memory', 'name' = '{name}'); {sql};"
        );
        let job = Planner::new().cores(1).collect_results(true).plan(&sql).unwrap_or_else(|e| panic!("{sql}\n{e}"));
        Job::start(job.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait().unwrap();

        let shown = &cells(&job.results[0].rows().unwrap().rows)[0].1;
        let same = shown == expected || shown.parse::<f64>().ok().is_some_and(|v| Some(v) == expected.parse::<f64>().ok());
        assert!(same, "{sql}: {shown}");
    }
}

/// Unrepresentable numbers are rejected at planning time with an error code; nothing panics.
#[test]
fn numbers_without_a_type_are_refused() {
    for (expr, code) in [
        ("1e400", Code::InvalidArgument),
        ("CAST(2147483647.5 AS INT)", Code::TypeMismatch),
        ("CAST('1e3' AS INT)", Code::TypeMismatch),
        ("CAST('1e400' AS DOUBLE)", Code::TypeMismatch),
        ("CAST(1e300 AS DECIMAL(38, 0))", Code::Overflow),
        ("1.0 / 0", Code::DivisionByZero),
        ("99999999999999999999999999999999999999 * 10.0", Code::Overflow),
    ] {
        let errors = Planner::new().plan(&format!("SELECT {expr} AS y;")).unwrap_err();
        assert_eq!(errors.0[0].code, code, "{expr}: {errors}");
    }
}

/// Arithmetic with decimals and doubles, written for a job, and as doubles alone for the oracle.
fn fraction(rng: &mut Rng, depth: u64) -> (String, String) {
    let pick = |rng: &mut Rng, from: &[&str]| from[rng.below(from.len() as u64) as usize].to_owned();
    if depth == 0 || rng.below(4) == 0 {
        let leaf = pick(rng, &["m", "m", "d", "(v * 1.0)", "0.25", "7.5", "1e2", "3.0", "2.5e-1"]);
        return (leaf.clone(), format!("CAST({leaf} AS DOUBLE)"));
    }

    let (a, b) = (fraction(rng, depth - 1), fraction(rng, depth - 1));
    match rng.below(7) {
        0 => (format!("({} + {})", a.0, b.0), format!("({} + {})", a.1, b.1)),
        1 => (format!("({} - {})", a.0, b.0), format!("({} - {})", a.1, b.1)),
        2 => (format!("({} * {})", a.0, b.0), format!("({} * {})", a.1, b.1)),
        3 => {
            let by = pick(rng, &["4", "2.5", "1e3", "0.5"]);
            (format!("({} / {by})", a.0), format!("({} / CAST({by} AS DOUBLE))", a.1))
        }
        4 => (format!("COALESCE({}, {})", a.0, b.0), format!("COALESCE({}, {})", a.1, b.1)),
        5 => (format!("GREATEST({}, {})", a.0, b.0), format!("GREATEST({}, {})", a.1, b.1)),
        _ => {
            let than = pick(rng, &["0.0", "1.5", "1e1"]);
            let case = |a: &str, b: &str, than: &str| format!("CASE WHEN {a} > {than} THEN {a} ELSE {b} END");
            (case(&a.0, &b.0, &than), case(&a.1, &b.1, &format!("CAST({than} AS DOUBLE)")))
        }
    }
}

#[test]
fn random_arithmetic_is_that_of_doubles() {
    let mut compared = 0;
    for seed in 1..=40u64 {
        let mut rng = Rng::new(seed * 104_729);
        let tables = [table(seed, false)];
        let (ours, theirs) = fraction(&mut rng, 2);
        let (filter, oracle) = fraction(&mut rng, 1);
        let sql = |expr: &str, filter: &str| format!("SELECT k, sum({expr}) AS a FROM t WHERE {filter} > 1 GROUP BY k");
        let Ok(expected) = batch_rows(&tables, &sql(&theirs, &oracle)) else { continue };

        let input = cut(&tables[0], &mut rng);
        let ours = sql(&ours, &filter);
        let got = run(&tables, vec![input], &ours, 2, 2_000_000 + seed).unwrap_or_else(|e| panic!("seed {seed}: {ours}\n{e}"));
        let parsed = |rows: &std::collections::BTreeMap<String, i64>| -> Vec<Vec<Option<f64>>> {
            rows.keys().map(|row| row.split('|').map(|cell| cell.parse().ok()).collect()).collect()
        };
        let mut got = parsed(&got);
        let mut expected = parsed(&expected);
        let order = |a: &Vec<Option<f64>>, b: &Vec<Option<f64>>| a[0].partial_cmp(&b[0]).unwrap();
        got.sort_by(order);
        expected.sort_by(order);

        let near = |a: &Option<f64>, b: &Option<f64>| match (a, b) {
            (Some(a), Some(b)) => (a - b).abs() <= 1e-6 * (1.0 + a.abs()),
            (a, b) => a == b,
        };
        let is_same =
            got.len() == expected.len() && got.iter().zip(&expected).all(|(a, b)| a.iter().zip(b).all(|(a, b)| near(a, b)));
        assert!(is_same, "seed {seed}: {ours}\n{got:?}\n{expected:?}");
        compared += 1;
    }

    assert!(compared > 30, "{compared} compared");
}

/// A job that resumes from older state keeps its types.
#[test]
fn the_first_edition_keeps_its_types() {
    let sql = "CREATE TABLE t (a DECIMAL(10, 2)) WITH (connector = 'datagen'); SELECT a / 3 AS y, a FROM t;";
    let kind = |edition| {
        let job = Planner::new().collect_results(true).edition(edition).plan(sql).unwrap();
        sql_name(job.results[0].schema.field(0))
    };
    assert_eq!(kind(Edition::First), "DECIMAL(14, 6)");
    assert_eq!(kind(Edition::default()), "DECIMAL(31, 23)");
}
