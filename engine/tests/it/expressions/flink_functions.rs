//! Flink's built-in functions, against the answers of Flink itself in `data/flink_functions/calls.txt`.

use std::collections::BTreeSet;
use std::time::Duration;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::DataType;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tiderace_engine::error::Code;
use tiderace_engine::plan::{Planner, ViewQuery};
use tiderace_engine::runtime::{Job, JobOptions};
use tiderace_engine::time::Zone;

const CALLS: &str = include_str!("../../data/flink_functions/calls.txt");
const GUIDE: &str = include_str!("../../../../docs/reference/flink-functions.md");
const AS_IN_FLINK: &str = "SET 'sql.functions' = 'flink';";
const CALLS_PER_JOB: usize = 60;

#[derive(Clone)]
struct Call {
    function: &'static str,
    query: String,
    sql: String,
    answers: Vec<Value>,
    needs_setting: bool,
}

impl Call {
    fn is_refused(&self) -> bool {
        GUIDE.split_once("## Not supported").unwrap().1.contains(&format!("\n| `{}` |", self.function))
    }
}

fn calls() -> Vec<Call> {
    let mut function = "";
    let mut query = "";
    let mut calls = Vec::new();
    for line in CALLS.lines() {
        function = line.strip_prefix("# ").unwrap_or(function);
        query = line.strip_prefix("query ").unwrap_or(query);
        if let Some(call) = line.strip_prefix("  ") {
            let parts: Vec<&str> = call.split('\t').collect();
            let answers = serde_json::from_str(parts.get(1).expect("run `record` first")).unwrap();
            calls.push(Call { function, query: query.into(), sql: parts[0].into(), answers, needs_setting: parts.len() > 2 });
        }
    }

    calls
}

fn supported() -> Vec<Call> {
    calls().into_iter().filter(|call| !call.is_refused()).collect()
}

/// Each column's name, type and values, the longest names first.
fn columns() -> Vec<(&'static str, &'static str, Vec<Value>)> {
    let column = |line: &'static str| {
        let (name, rest) = line.strip_prefix("column ")?.split_once(' ')?;
        let (kind, values) = rest.split_once(" = ")?;
        Some((name, kind, serde_json::from_str(values).unwrap()))
    };
    let mut columns: Vec<_> = CALLS.lines().filter_map(column).collect();
    columns.sort_by_key(|(name, ..)| std::cmp::Reverse(name.len()));
    columns
}

/// The folder with the rows, and the statement that declares them.
fn table(name: &str) -> (TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let columns = columns();
    let row = |at: usize| columns.iter().map(|(name, _, values)| ((*name).to_owned(), values[at].clone())).collect::<Map<_, _>>();
    let rows: Vec<String> = (0..columns[0].2.len()).map(|at| Value::Object(row(at)).to_string()).collect();
    std::fs::write(folder.path().join("rows.json"), rows.join("\n")).unwrap();
    let list = columns.iter().map(|(name, kind, _)| format!("{name} {kind}")).collect::<Vec<_>>().join(", ");
    let options = format!("connector = 'filesystem', path = '{}', format = 'json'", folder.path().display());
    (folder, format!("CREATE TABLE {name} ({list}, WATERMARK FOR rt AS rt) WITH ({options});"))
}

/// A value in the recorder's notation.
fn cell(column: &dyn Array, row: usize) -> Value {
    if column.logical_nulls().is_some_and(|nulls| nulls.is_null(row)) {
        return Value::Null;
    }

    let options = FormatOptions::default()
        .with_timestamp_format(Some("%F %T%.6f"))
        .with_timestamp_tz_format(Some("%F %T%.6fZ"))
        .with_time_format(Some("%T%.6f"));

    let text = |column: &dyn Array, row| ArrayFormatter::try_new(column, &options).unwrap().value(row).to_string();
    match column.data_type() {
        DataType::List(_) => {
            let items = column.as_list::<i32>().value(row);
            (0..items.len()).map(|at| cell(&items, at)).collect()
        }
        DataType::Map(..) => {
            let entries = column.as_map().value(row);
            let object: Map<_, _> =
                (0..entries.len()).map(|at| (text(entries.column(0), at), cell(entries.column(1), at))).collect();
            assert_eq!(object.len(), entries.len(), "duplicate keys");
            Value::Object(object)
        }
        DataType::Struct(_) => column.as_struct().columns().iter().map(|field| cell(field, row)).collect(),
        DataType::Binary => format!("x'{}'", text(column, row)).into(),
        kind if kind.is_numeric() || *kind == DataType::Boolean => {
            let text = text(column, row);
            serde_json::from_str(&text).unwrap_or_else(|_| text.replace("inf", "Infinity").into())
        }
        _ => text(column, row).into(),
    }
}

/// The columns after the first, sorted by the first.
fn values(rows: &RecordBatch) -> Vec<Value> {
    let mut order: Vec<usize> = (0..rows.num_rows()).collect();
    order.sort_by_key(|row| cell(rows.column(0), *row).as_i64());
    rows.columns()[1..].iter().map(|column| order.iter().map(|row| cell(column, *row)).collect()).collect()
}

fn is_same(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs, ours.as_f64().zip(theirs.as_f64())) {
        (Value::Array(a), Value::Array(b), _) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        (.., Some((a, b))) => (a - b).abs() <= b.abs() * 1e-12,
        _ => ours == theirs,
    }
}

fn job_options() -> JobOptions {
    JobOptions { cores: 1, pin: false, ..JobOptions::default() }
}

fn run(sql: &str) -> Result<RecordBatch, String> {
    let job = Planner::new().collect_results(true).plan(sql).map_err(|error| error.to_string())?;
    Job::start(job.graph, job_options()).wait().map_err(|error| error.to_string())?;
    Ok(job.results[0].rows().unwrap().rows)
}

fn query(calls: &[Call]) -> String {
    let items: Vec<String> =
        calls.iter().enumerate().map(|(at, call)| format!("{} AS c{at}", call.sql.replace('@', ""))).collect();
    calls[0].query.replace("{}", &items.join(", "))
}

fn differences(calls: &[Call], run: &dyn Fn(&str) -> Result<RecordBatch, String>) -> Vec<String> {
    match (run(&query(calls)), calls) {
        (Ok(rows), _) => {
            let wrong = calls.iter().zip(values(&rows)).filter(|(call, ours)| !is_same(ours, &json!(call.answers)));
            wrong.map(|(call, ours)| format!("{} is {ours}, not {}", call.sql, json!(call.answers))).collect()
        }
        (Err(error), [call]) => vec![format!("{}: {error}", call.sql)],
        (Err(error), _) => {
            let found: Vec<String> = calls.chunks(calls.len().div_ceil(2)).flat_map(|half| differences(half, run)).collect();
            if found.is_empty() { vec![error] } else { found }
        }
    }
}

fn check(calls: &[Call], run: &dyn Fn(&str) -> Result<RecordBatch, String>) {
    let jobs = calls.chunk_by(|a, b| a.query == b.query).flat_map(|calls| calls.chunks(CALLS_PER_JOB));
    let wrong: Vec<String> = jobs.flat_map(|calls| differences(calls, run)).collect();
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn nearly_all_functions_give_the_answers_of_flink() {
    let (_folder, table) = table("t");
    check(&supported(), &|query| run(&format!("{AS_IN_FLINK} {table} {query}")));

    let count = |has: fn(&Call) -> bool| calls().into_iter().filter(has).map(|call| call.function).collect::<BTreeSet<_>>().len();
    let all = count(|_| true);
    let passed = count(|call| !call.is_refused());
    let needing = count(|call| call.needs_setting);
    assert!(passed * 100 >= all * 97, "{passed} of {all}");

    for figure in [format!("{passed} of the {all} "), format!("{needing} of them")] {
        assert!(GUIDE.contains(&figure), "the guide should say: {figure}");
    }
}

#[test]
fn constants_give_the_same_answers() {
    fn literal(value: &Value) -> String {
        match value {
            Value::String(text) => format!("'{}'", text.replace('\'', "''")),
            Value::Array(items) => format!("ARRAY[{}]", items.iter().map(literal).collect::<Vec<_>>().join(", ")),
            other => other.to_string(),
        }
    }

    let (_folder, table) = table("t");
    let columns = columns();
    let mut constant = Vec::new();

    // The row with negative numbers and non-ASCII text, and the one with NULLs.
    for row in [1, 5] {
        for mut call in supported().into_iter().filter(|call| call.sql.contains('@')) {
            for (name, kind, values) in &columns {
                call.sql = call.sql.replace(&format!("@{name}"), &format!("CAST({} AS {kind})", literal(&values[row])));
            }
            let query = format!("{} WHERE id = {}", call.query, row + 1);
            constant.push(Call { query, answers: vec![call.answers[row].clone()], ..call });
        }
    }

    check(&constant, &|query| run(&format!("{AS_IN_FLINK} {table} {query}")));
}

#[test]
fn most_calls_need_no_setting_in_jobs_or_queries() {
    let (_folder, table) = table("t");
    let mut calls = supported();
    calls.retain(|call| !call.needs_setting);
    check(&calls, &|query| run(&format!("{table} {query}")));

    let only_in_jobs = ["CURRENT_WATERMARK", "CURRENT_DATABASE", "PRINTF", "FIRST_VALUE", "LAST_VALUE", "DESCRIPTOR"];
    calls.retain(|call| !only_in_jobs.contains(&call.function));
    let (_folder, table) = self::table("all_rows");
    let job = Planner::new().plan(&format!("{table} CREATE MATERIALIZED VIEW t AS SELECT * FROM all_rows")).unwrap();
    Job::start(job.graph, job_options()).wait().unwrap();
    let ask = |query: &str| ViewQuery::plan(&job.views, Zone::UTC, query)?.run(Duration::from_secs(120));
    check(&calls, &|query| ask(query).map_err(|error| error.to_string()));
}

#[test]
fn the_others_are_refused_with_a_reason() {
    let (_folder, table) = table("t");
    for call in calls().into_iter().filter(Call::is_refused) {
        let errors = Planner::new().plan(&format!("{AS_IN_FLINK} {table} {}", query(&[call]))).err().unwrap();
        let said = format!("{} {}", errors.0[0].message, errors.0[0].hint.as_ref().unwrap());
        assert!(said.contains("is not supported: "), "{said}");
    }
}

#[test]
fn a_bad_value_fails_only_its_row() {
    let (_folder, table) = table("t");
    for (expr, code) in [
        ("FROM_BASE64(IF(id = 2, '!', 'YQ'))", "TR-2003"),
        ("JSON(IF(id = 2, '{', '1'))", "TR-2003"),
        ("JSON_VALUE(IF(id = 2, '[]', '[1]'), 'lax $[0]' ERROR ON EMPTY)", "TR-2003"),
        ("JSON_VALUE(IF(id = 2, '[true]', '[1]'), '$[0]' RETURNING INT ERROR ON ERROR)", "TR-2003"),
        ("JSON_QUERY(IF(id = 2, '{', '{}'), '$' ERROR ON ERROR)", "TR-2003"),
        ("JSON_QUERY(IF(id = 2, repeat('[', 99) || repeat(']', 99), '1'), '$..*..*..*..*..*')", "TR-2000"),
        ("MAP_FROM_ARRAYS(ARRAY[NULLIF(id, 2)], ARRAY[1])", "TR-2000"),
        ("MAP_FROM_ARRAYS(SPLIT(IF(id = 2, 'ab', 'a'), ''), ARRAY[1])", "TR-2000"),
        ("CONVERT_TZ('2024-01-01 00:00:00', 'UTC', IF(id = 2, 'Mars', 'UTC'))", "TR-1009"),
        ("BITMAP_FROM_BYTES(IF(id = 2, x'00', NULL))", "TR-2003"),
        ("PRINTF(IF(id = 2, '%999999999d', '%d'), id)", "TR-2000"),
        ("s LIKE IF(id = 2, 'a!', 'a') ESCAPE '!'", "TR-2000"),
        (r"repeat('a', IF(id = 2, 40, 1)) ~ '^(a|aa)+\1(?=b)'", "TR-2000"),
        (r"regexp_replace(repeat('a', IF(id = 2, 20000, 1)), '(?=(.*))', repeat('\1', 400), 'g')", "TR-2000"),
    ] {
        let sql = format!("{table} SELECT id, id AS kept, {expr} AS x FROM t");
        let error = run(&sql).err().unwrap_or_else(|| panic!("{expr} did not fail"));
        assert!(error.starts_with(code), "{expr}: {error}");
        let rows = run(&format!("SET 'on_error' = 'skip'; {sql}")).unwrap();
        assert_eq!(values(&rows)[0], json!([1, 3, 4, 5, 6]), "{expr}");
    }
}

#[test]
fn the_setting_applies_to_the_statements_after_it() {
    let sql = format!(
        "CREATE VIEW earlier AS SELECT concat('a', NULL) AS a;
         {AS_IN_FLINK}
         CREATE FUNCTION whole(x DOUBLE) RETURNS INT RETURN CAST(x AS INT);
         CREATE TABLE t (n INT, b AS substr('abc', -1)) WITH (connector = 'datagen', 'number-of-rows' = '1');
         CREATE VIEW later AS SELECT b, whole(2.7) AS c, log(1) AS d FROM t;"
    );

    let rows = run(&format!("{sql} RESET; SELECT 1, a, b, c, CAST(2.7 AS INT) FROM earlier, later")).unwrap();
    assert_eq!(json!(values(&rows)), json!([["a"], ["c"], [2], [3]]));

    let (_folder, table) = table("t");
    let plan = Planner::new().plan(&format!("{AS_IN_FLINK} {table} SELECT greatest(i, k), CAST(x AS INT) FROM t")).unwrap();
    assert!(plan.notes.iter().all(|note| note.code != Code::OtherInFlink), "{:?}", plan.notes);
}

#[test]
fn by_default_a_period_excludes_its_end() {
    let periods = ["'08:00', TIME '09:00'", "'09:30', TIME '08:00'", "'09:00', TIME '09:00'", "'09:30', NULL", "'08:00', NULL"];
    let items = periods.map(|period| format!("(TIME {period}) OVERLAPS (TIME '09:00', INTERVAL '1' HOUR)"));
    let rows = run(&format!("SELECT 1, ARRAY[{}]", items.join(", "))).unwrap();
    assert_eq!(values(&rows)[0], json!([[false, true, true, true, null]]));
}

#[test]
fn the_example_runs() {
    let rows = run(include_str!("../../../../examples/flink-functions.sql")).unwrap();
    let times = ["2024-07-01 14:00:00", "2024-12-01 13:00:00"];
    assert_eq!(json!(values(&rows)), json!([["green tea", null], [["A1", "B2"], []], times, ["#green tea", null]]));
}
