//! Instants around clock changes, through SQL, against PostgreSQL's results: `data/clocks/postgresql.tsv`, written by `make`
//! there.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::Int64Type;
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::MemoryInput;
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::{Job, JobOptions};

fn read(file: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/clocks").join(file)).unwrap()
}

/// The values of `exprs` for each instant (µs) of `at`, in a session with that zone.
fn values(name: &str, zone: &str, at: &[i64], exprs: &[String]) -> Vec<Vec<i64>> {
    let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..at.len() as i64));
    let times: ArrayRef = Arc::new(TimestampMicrosecondArray::from(at.to_vec()).with_timezone("UTC"));
    let rows = RecordBatch::try_from_iter([("id", ids), ("at", times)]).unwrap();
    let input = MemoryInput::new(rows.schema(), vec![DeltaBatch::append(rows)]).unwrap();
    let _name = input.register(name).unwrap();
    let columns: String = exprs.iter().enumerate().map(|(i, expr)| format!(", CAST({expr} AS BIGINT) AS v{i}")).collect();
    let sql = format!(
        "SET 'table.local-time-zone' = '{zone}';
         CREATE TABLE t (id BIGINT, at TIMESTAMP_LTZ(6)) WITH ('connector' = 'memory', 'name' = '{name}');
         SELECT id{columns} FROM t;"
    );

    let options = Planner::new().collect_results(true);
    let job = options.plan(&sql).unwrap_or_else(|e| panic!("{zone}: {e}"));
    Job::start(job.graph, JobOptions { pin: false, ..JobOptions::default() }).wait().unwrap();

    let found = job.results[0].rows().unwrap().rows;
    let mut out = vec![Vec::new(); at.len()];
    let column = |i: usize| found.column(i).as_primitive::<Int64Type>();
    for row in 0..found.num_rows() {
        out[column(0).value(row) as usize] = (1..found.num_columns()).map(|i| column(i).value(row)).collect();
    }

    out
}

#[test]
fn instants_are_cut_and_moved_as_in_postgresql() {
    let expressions = read("expressions.sql");
    let names: Vec<&str> = expressions.lines().filter_map(|line| line.strip_prefix("-- ")).collect();
    let exprs: Vec<String> = names.iter().map(|e| format!("unix_timestamp({e}) - unix_timestamp(at)")).collect();

    let table = read("postgresql.tsv");
    let mut zones: BTreeMap<&str, Vec<Vec<i64>>> = BTreeMap::new();
    for line in table.lines() {
        let (zone, numbers) = line.split_once('\t').unwrap();
        zones.entry(zone).or_default().push(numbers.split('\t').map(|n| n.parse().unwrap()).collect());
    }
    assert!(zones.len() > 10);

    let mut wrong = Vec::new();
    for (zone, rows) in &zones {
        let at: Vec<i64> = rows.iter().map(|row| row[0] * 1_000_000).collect();
        for (row, found) in rows.iter().zip(values(&format!("clocks-{zone}"), zone, &at, &exprs)) {
            for ((name, expected), found) in names.iter().zip(&row[1..]).zip(found) {
                if *expected != found {
                    wrong.push(format!("{zone} at {}: {name} is {expected} s away, not {found}", row[0]));
                }
            }
        }
    }

    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong[..wrong.len().min(40)].join("\n"));
}
