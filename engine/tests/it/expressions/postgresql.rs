//! Expressions as people write them, in a job and in a query over its view, against PostgreSQL's results:
//! `data/postgresql/values.tsv` has a zone, an expression, and its value for each row of `rows.json`. `groups.txt` has queries
//! with their rows.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int32Type;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::plan::{Planner, ViewQuery};
use tiderace_engine::runtime::{Job, JobOptions};
use tiderace_engine::time::Zone;

const TABLE: &str =
    "CREATE TABLE t (id INT, i INT, n BIGINT, d DECIMAL(10, 2), m DECIMAL(12, 4), r REAL, x DOUBLE, y DOUBLE, s STRING,
    b BOOLEAN, ts TIMESTAMP(6), at TIMESTAMP_LTZ(6), dt DATE, xs ARRAY<DOUBLE>, ns ARRAY<INT>, u STRING)";

/// The cells of each column after the first, keyed by the number in the first.
fn cells(rows: &RecordBatch) -> Vec<BTreeMap<i32, String>> {
    let options = FormatOptions::default().with_null("NULL");
    let ids = rows.column(0).as_primitive::<Int32Type>();
    let column = |at: usize| {
        let shown = ArrayFormatter::try_new(rows.column(at), &options).unwrap();
        (0..ids.len()).map(|row| (ids.value(row), shown.value(row).to_string())).collect()
    };
    (1..rows.num_columns()).map(column).collect()
}

/// PostgreSQL writes `t` for true, and times without trailing zeros; a quotient may have more digits on either side.
fn is_same(ours: &str, theirs: &str) -> bool {
    if ours == theirs {
        return true;
    }

    let is_time = |text: &str| text.as_bytes().get(4) == Some(&b'-') && text.contains(':');
    if is_time(ours) && is_time(theirs) {
        let plain = ours.replace('T', " ");
        let plain = plain.trim_end_matches('Z');
        return plain == theirs || plain.contains('.') && plain.trim_end_matches('0').trim_end_matches('.') == theirs;
    }

    let (Ok(a), Ok(b)) = (ours.parse::<f64>(), theirs.parse::<f64>()) else {
        return matches!((ours, theirs), ("true", "t") | ("false", "f"));
    };

    let digits = |text: &str| text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let has_exponent = ours.contains('e') || theirs.contains('e');
    let last = if has_exponent { 0.0 } else { 10f64.powi(-(digits(ours).min(digits(theirs)) as i32)) };
    a == b || (a - b).abs() <= (a.abs() * 1e-12).max(if last <= 1e-6 { last } else { 0.0 }) || a.is_nan() && b.is_nan()
}

#[test]
fn expressions_have_the_values_of_postgresql() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/postgresql");
    let table = std::fs::read_to_string(folder.join("values.tsv")).unwrap();
    let mut zones: BTreeMap<&str, Vec<(&str, Vec<&str>)>> = BTreeMap::new();
    for line in table.lines() {
        let mut parts = line.split('\t');
        let zone = parts.next().unwrap();
        let expr = parts.next().unwrap();
        zones.entry(zone).or_default().push((expr, parts.collect()));
    }

    let mut wrong = Vec::new();
    for (zone, lines) in &zones {
        let list: Vec<String> = lines.iter().enumerate().map(|(at, (expr, _))| format!("{expr} AS c{at}")).collect();
        let list = list.join(", ");
        let sql = format!(
            "SET 'table.local-time-zone' = '{zone}';
             {TABLE} WITH (connector = 'filesystem', path = '{}', format = 'json');
             CREATE MATERIALIZED VIEW v AS SELECT * FROM t;
             SELECT id, {list} FROM t;",
            folder.join("rows.json").display()
        );

        let options = Planner::new().cores(1).collect_results(true);
        let job = options.plan(&sql).unwrap_or_else(|e| panic!("{zone}: {e}"));
        let done = Job::start(job.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait();
        done.unwrap_or_else(|e| panic!("{zone}: {e}"));

        let streamed = cells(&job.results[0].rows().unwrap().rows);
        let query = ViewQuery::plan(&job.views, Zone::parse(zone).unwrap(), &format!("SELECT id, {list} FROM v"));
        let asked = cells(&query.unwrap_or_else(|e| panic!("{zone}: {e}")).run(Duration::from_secs(30)).unwrap());
        for (place, found) in [("job", &streamed), ("query", &asked)] {
            for ((expr, values), column) in lines.iter().zip(found) {
                for (theirs, (id, ours)) in values.iter().zip(column) {
                    if !is_same(ours, theirs) {
                        wrong.push(format!("{zone}, {place}, row {id}: {expr} is {ours}, not {theirs}"));
                    }
                }
            }
        }
    }

    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong[..wrong.len().min(40)].join("\n"));
}

#[test]
fn groups_have_the_rows_of_postgresql() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/postgresql");
    let text = std::fs::read_to_string(folder.join("groups.txt")).unwrap();
    let mut wrong = Vec::new();
    for block in text.trim_end().split("\n\n") {
        let (query, rows) = block.split_once('\n').unwrap_or((block, ""));
        let sql = format!(
            "{} WITH (connector = 'filesystem', path = '{}', format = 'json');
             CREATE MATERIALIZED VIEW t AS SELECT * FROM all_rows;
             {query};",
            TABLE.replacen("TABLE t", "TABLE all_rows", 1),
            folder.join("rows.json").display()
        );

        let job = match Planner::new().cores(1).collect_results(true).plan(&sql) {
            Ok(job) => job,
            Err(e) => {
                wrong.push(format!("{query}\n{e}"));
                continue;
            }
        };
        Job::start(job.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait().unwrap();

        let streamed = job.results[0].rows().unwrap();
        let asked = ViewQuery::plan(&job.views, Zone::UTC, query).and_then(|query| query.run(Duration::from_secs(30)));
        match asked.map(|found| difference(&DeltaBatch::append(found), rows)) {
            Ok(None) => {}
            Ok(Some(ours)) => wrong.push(format!("{query}\nis, asked of a view, {ours}, not\n{rows}")),
            Err(e) => wrong.push(format!("{query}\n{e}")),
        }

        if let Some(ours) = difference(&streamed, rows) {
            wrong.push(format!("{query}\nis {ours}, not\n{rows}"));
        }
    }

    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n\n"));
}

/// Describes `found` if it differs from `rows`, ignoring order.
fn difference(found: &DeltaBatch, rows: &str) -> Option<String> {
    let options = FormatOptions::default().with_null("NULL");
    let columns: Vec<_> = found.rows.columns().iter().map(|c| ArrayFormatter::try_new(c, &options).unwrap()).collect();
    let row = |at: usize| columns.iter().map(|column| column.value(at).to_string()).collect::<Vec<_>>();
    let times = |at: usize| found.weights.get(at) as usize;
    let mut ours: Vec<Vec<String>> = (0..found.rows.num_rows()).flat_map(|at| vec![row(at); times(at)]).collect();
    let all = format!("{ours:?}");

    let is_there = rows.lines().all(|row| {
        let theirs: Vec<&str> = row.split('|').collect();
        let is_it = |ours: &Vec<String>| ours.len() == theirs.len() && ours.iter().zip(&theirs).all(|(a, b)| is_same(a, b));
        ours.iter().position(is_it).map(|at| ours.swap_remove(at)).is_some()
    });
    (!is_there || !ours.is_empty()).then_some(all)
}
