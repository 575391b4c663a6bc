//! User functions give the same rows in a job on several workers and in a query.

use std::collections::BTreeMap;
use std::fs;

use crate::{root, tiderace, tiderace_with};

/// The definitions, a statement for each case, and all rows as `case:value`.
fn cases() -> (&'static str, String, Vec<String>) {
    let (definitions, cases) = include_str!("../data/user_functions.sql").split_once("\n\n").unwrap();
    let mut queries = String::new();
    let mut rows = Vec::new();
    for (case, (query, expected)) in cases.lines().map(|line| line.split_once(" -- ").unwrap()).enumerate() {
        queries += &format!("SELECT '{case}:' || coalesce(CAST(x AS STRING), 'NULL') AS x FROM ({query}) AS q (x);\n");
        rows.extend(expected.split(' ').map(|value| format!("{case}:{value}")));
    }
    rows.sort();
    (definitions, queries, rows)
}

/// The sorted rows that remain of the output of `--changes`.
fn net_rows(changes: &str) -> Vec<&str> {
    let mut counts = BTreeMap::<&str, isize>::new();
    for (kind, row) in changes.lines().filter_map(|line| line.strip_suffix(']')?.split_once('[')) {
        *counts.entry(row).or_default() += if kind.contains('+') { 1 } else { -1 };
    }
    counts.into_iter().flat_map(|(row, count)| vec![row; usize::try_from(count).unwrap()]).collect()
}

#[test]
fn a_job_on_two_workers_has_the_expected_rows() {
    let (definitions, queries, expected) = cases();
    let out = tiderace_with(&["run", "-", "--changes", "--workers=2", "--cores=1"], &format!("{definitions}\n{queries}"));
    assert_eq!(out.exit, 0, "{}", out.notes);
    assert_eq!(net_rows(&out.rows), expected);
}

#[test]
fn a_query_has_the_expected_rows() {
    let (definitions, queries, expected) = cases();
    let out = tiderace(&["query", "--format=table", "--", &format!("{definitions}\n{queries}")]);
    assert_eq!(out.exit, 0, "{}", out.notes);
    let mut rows: Vec<&str> = out.rows.lines().map(str::trim).filter(|line| line.contains(':')).collect();
    rows.sort_unstable();
    assert_eq!(rows, expected);
}

#[test]
fn functions_are_replaced_dropped_and_shown() {
    let sql = "CREATE FUNCTION kept_one() RETURNS INT RETURN 101; CREATE FUNCTION dropped_one() RETURNS INT RETURN 1;
        CREATE OR REPLACE FUNCTION kept_one() RETURNS INT RETURN 202; CREATE FUNCTION IF NOT EXISTS kept_one() RETURNS INT RETURN 303;
        DROP FUNCTION dropped_one; DROP FUNCTION IF EXISTS dropped_one; SHOW FUNCTIONS; SHOW USER FUNCTIONS; SELECT kept_one() AS x";
    for out in [tiderace(&["query", sql]), tiderace_with(&["run", "-"], sql)] {
        let counts = ["kept_one", "dropped_one", "split_index", "202"].map(|word| out.rows.matches(word).count());
        assert_eq!(counts, [2, 0, 1, 1], "{}", out.notes);
    }
}

#[test]
fn the_example_runs_and_its_manifest_is_valid() {
    let out = tiderace(&["run", "examples/functions/card-numbers.sql", "--changes", "-D", "module=examples/functions/text.wat"]);
    assert_eq!(
        net_rows(&out.rows),
        ["10, 3, ************0010", "2, 3, ************0002", "28, 3, ************0028"],
        "{}",
        out.notes
    );

    let manifest = fs::read_to_string(root().join("examples/functions/streaming-job.yaml")).unwrap();
    let out = tiderace_with(&["check", "-"], &manifest.replace("'/functions/", "'examples/functions/"));
    assert_eq!(out.exit, 0, "{}", out.notes);
}
